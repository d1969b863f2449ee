//! One-time tokens: secrets that a client, such as a browser, exchanges once for an ACL token.
//!
//! **Invariants:** an ACL token has at most one, and the secret index has exactly those that are in the table.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::secret::conversion::Conversion;
use crate::state::secret::copies::Holder;
use crate::state::secret::{Presented, SecretIndex, same_secret_text};
use crate::state::table::{EntryPosition, Table};
use crate::state::{Applied, State, refused};
use crate::wire::body::acl::OneTimeToken;
use crate::wire::body::node::go_time_unix_nanos;

/// Error text for every failed exchange, as in Nomad.
const DENIED: &str = "Permission denied";

/// The one-time tokens, by the accessor of their ACL token.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct OneTimeTokens {
    table: Table<OneTimeToken>,
    secrets: SecretIndex,
}

/// Returns whether the token has expired at `unix_nanos`.
fn is_expired(token: &OneTimeToken, unix_nanos: i64) -> bool {
    go_time_unix_nanos(&token.expires_at.0).is_none_or(|end| end <= unix_nanos)
}

impl OneTimeTokens {
    /// Returns all one-time tokens in accessor order.
    pub(super) fn rows(&self) -> impl ExactSizeIterator<Item = &Arc<OneTimeToken>> + DoubleEndedIterator {
        self.table.rows()
    }

    /// Adds a one-time token, replacing any other for the same ACL token.
    pub(super) fn put(&mut self, index: Index, token: OneTimeToken) {
        self.remove(index, &token.accessor_id);
        let accessor: Arc<str> = token.accessor_id.as_str().into();
        self.secrets.add(&token.one_time_secret_id, &accessor);
        self.table.put(index, accessor, Arc::new(token));
    }

    /// Removes the one-time token of the ACL token with this accessor.
    pub(super) fn remove(&mut self, index: Index, accessor_id: &str) {
        if let Some(token) = self.table.remove(index, accessor_id) {
            self.secrets.remove(&token.one_time_secret_id, accessor_id);
        }
    }

    pub(super) fn convert_secrets(&mut self, conversion: &mut Conversion) {
        self.table.rewrite(|accessor, token| {
            let one_time_secret_id = conversion.digest(&token.one_time_secret_id, Some(Holder::OneTime(accessor)))?;
            Some(OneTimeToken { one_time_secret_id, ..token.clone() })
        });
    }

    /// Returns the token whose row has this secret or digest.
    fn by_secret(&self, secret_id: &str) -> Option<&Arc<OneTimeToken>> {
        let candidates = self.secrets.candidates(secret_id).iter().filter_map(|id| self.table.row(id));
        candidates.into_iter().find(|token| same_secret_text(&token.one_time_secret_id, secret_id))
    }

    pub(in crate::state) fn upsert(&mut self, at: EntryPosition, token: &OneTimeToken) -> Applied {
        self.expire(at);
        let (create_index, modify_index) = (at.index.0, at.index.0);
        self.put(at.index, OneTimeToken { create_index, modify_index, ..token.clone() });
        Applied::default()
    }

    pub(in crate::state) fn take(&mut self, at: EntryPosition, secret_id: &str) -> Applied {
        let good = self.by_secret(secret_id).filter(|token| !is_expired(token, at.date_unix_nanos)).cloned();
        let Some(token) = good else { return refused(DENIED) };
        self.remove(at.index, &token.accessor_id);
        Applied::default()
    }

    pub(in crate::state) fn expire(&mut self, at: EntryPosition) -> Applied {
        let over = self.table.rows().filter(|token| is_expired(token, at.date_unix_nanos)).cloned();
        for token in over.collect::<Vec<_>>() {
            self.remove(at.index, &token.accessor_id);
        }
        Applied::default()
    }

    /// Panics unless the secret index matches the table.
    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        assert_eq!(self.secrets.pairs(), self.table.len());
        assert!(self.table.rows().all(|token| self.by_secret(&token.one_time_secret_id).is_some()));
    }
}

impl State {
    /// Returns the one-time token of the ACL token with this accessor.
    pub(crate) fn one_time_token(&self, accessor_id: &str) -> Option<&Arc<OneTimeToken>> {
        self.acl.one_time.table.row(accessor_id)
    }

    /// Returns the one-time token with this secret, even if it has expired. Looks it up by hash and compares in
    /// constant time.
    pub(crate) fn one_time_token_by_secret(&self, secret_id: &str) -> Option<&Arc<OneTimeToken>> {
        let presented = Presented::new(secret_id);
        let candidates = self.acl.one_time.secrets.candidates_for(&presented).iter();
        candidates.filter_map(|id| self.one_time_token(id)).find(|token| presented.is(&token.one_time_secret_id))
    }

    /// Returns the index of the last change to the one-time tokens, or 0 if there was none.
    pub(crate) fn one_time_tokens_index(&self) -> Index {
        self.acl.one_time.table.index()
    }

    /// Sets the table's index from a snapshot.
    pub(super) fn touch_one_time_tokens(&mut self, index: Index) {
        self.acl.one_time.table.touch(index);
    }
}
