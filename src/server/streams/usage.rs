//! Attributes the bytes of a stream to its client.

use std::sync::Arc;

use crate::base::slab::Key;
use crate::server::usage::{Account, Usage};

use super::context::StreamContext;
use super::{ServedStream, ServedStreams};

impl ServedStreams {
    pub(in crate::server) fn set_account(&mut self, key: Key, account: Arc<Account>) {
        if let Some(served) = self.by_key.get_mut(key) {
            served.account = Some(account);
        }
    }
}

impl ServedStream {
    pub(super) fn charge(&self, cx: &mut StreamContext<'_>, bytes_in: usize, bytes_out: usize) {
        if let Some(account) = self.account.as_ref().filter(|_| bytes_in > 0 || bytes_out > 0) {
            cx.outputs.usage.add(cx.now, account, Usage { bytes_in, bytes_out, ..Usage::default() });
        }
    }
}
