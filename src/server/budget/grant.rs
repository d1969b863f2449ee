//! The memory that a connection holds for a large message, and the count of the messages that never arrive in full.

use std::net::IpAddr;
use std::sync::Arc;

use crate::base::time::Instant;
use crate::conn::large::Granted;
use crate::server::usage::{Account, Usage, UsageMeter};

use super::pool::Claim;

/// The claim for an incoming message. No call counts the bytes of one that is lost, so this does when it is dropped.
#[derive(Debug)]
pub(in crate::server) struct MessageGrant {
    _claim: Claim,
    /// The sender's account, unless the message is another server's answer.
    account: Option<Arc<Account>>,
    unfinished_bytes: usize,
}

impl MessageGrant {
    pub(in crate::server) fn new(now: Instant, claim: Claim, client: Option<IpAddr>, meter: &mut UsageMeter) -> Self {
        let account = client.map(|client| meter.account_of_address(client, "(unfinished)"));
        if let Some(account) = &account {
            // After a quiet time, the meter's period may be one that is no longer reported.
            meter.add(now, account, Usage::default());
        }
        MessageGrant { _claim: claim, account, unfinished_bytes: 0 }
    }
}

impl Granted for MessageGrant {
    fn set_unfinished_bytes(&mut self, bytes: usize) {
        self.unfinished_bytes = bytes;
    }
}

impl Drop for MessageGrant {
    fn drop(&mut self) {
        if let Some(account) = &self.account {
            account.add_bytes_in(self.unfinished_bytes);
        }
    }
}
