//! The encrypted copies of the secrets that the servers need again: those of tokens, one-time tokens and locks, the
//! URLs of auth methods, and the keys of the cluster's own CA and of the site.
//!
//! The state has no keys. A copy that it makes itself, during the conversion, is unencrypted until the leader's
//! re-encryption reaches it.
//!
//! **Invariants:** each copy belongs to a holder whose row has the same digest; each key is counted once per copy.

use std::sync::Arc;

use imbl::OrdMap;

use crate::base::id::Index;
use crate::state::section::{Section, tag};
use crate::state::var::table::KeyUseCounts;
use crate::state::{Applied, State};
use crate::wire::entry::secret::SecretCopy;
use crate::wire::entry::var::{EncryptedItems, VarOpKind};
use crate::wire::entry::{Command, CommandTag};
use crate::wire::msgpack::{Msg, SharedBytes};

/// The key ID of a copy that awaits its encryption.
pub(crate) const UNENCRYPTED: &str = "";

/// An object that has a secret.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Holder<'a> {
    /// The token with this accessor.
    Token(&'a str),
    /// The one-time token of the token with this accessor.
    OneTime(&'a str),
    /// The lock on the variable with this namespace and path.
    Lock(&'a str, &'a str),
    /// The cluster's own CA.
    Authority,
    /// This site, as other sites know it.
    Site,
    /// The auth method with this name, in any letter case.
    Method(&'a str),
}

impl<'a> Holder<'a> {
    /// Returns the key of the holder's copy, in the log and in snapshots.
    pub(super) fn key(self) -> String {
        match self {
            Holder::Token(accessor) => ["t", accessor].concat(),
            Holder::OneTime(accessor) => ["o", accessor].concat(),
            Holder::Lock(namespace, path) => ["l", namespace, "\0", path].concat(),
            Holder::Authority => "a".to_owned(),
            Holder::Site => "s".to_owned(),
            Holder::Method(name) => ["m", &name.to_ascii_lowercase()].concat(),
        }
    }

    /// Returns a copy of the holder's secret that awaits its encryption.
    pub(in crate::state) fn unencrypted_copy(self, digest: &str, secret: &str) -> SecretCopy {
        SecretCopy { holder: self.key().into(), digest: digest.into(), encrypted: unencrypted(secret) }
    }

    fn from_key(key: &'a str) -> Option<Holder<'a>> {
        match key.split_at_checked(1)? {
            ("t", accessor) => Some(Holder::Token(accessor)),
            ("o", accessor) => Some(Holder::OneTime(accessor)),
            ("l", place) => place.split_once('\0').map(|(namespace, path)| Holder::Lock(namespace, path)),
            ("s", "") => Some(Holder::Site),
            ("a", "") => Some(Holder::Authority),
            ("m", name) => Some(Holder::Method(name)),
            _ => None,
        }
    }
}

/// Returns the copy of a secret that awaits its encryption.
pub(super) fn unencrypted(secret: &str) -> EncryptedItems {
    EncryptedItems { key_id: UNENCRYPTED.into(), bytes: SharedBytes(secret.as_bytes().into()) }
}

/// The copies by the keys of their holders.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct SecretCopies {
    rows: OrdMap<Arc<str>, SecretCopy>,
    pub(in crate::state) key_uses: KeyUseCounts,
    /// Index of the conversion to digests; 0 before it.
    pub(super) index: Index,
}

impl SecretCopies {
    pub(super) fn put(&mut self, mut copy: SecretCopy) {
        let old = self.rows.get(&copy.holder).map(|old| &old.encrypted);
        copy.encrypted = self.key_uses.replace(old, Some(&copy.encrypted)).unwrap_or_default();
        self.rows.insert(Arc::clone(&copy.holder), copy);
    }

    fn remove(&mut self, key: &str) {
        if let Some(old) = self.rows.remove(key) {
            self.key_uses.replace(Some(&old.encrypted), None);
        }
    }

    pub(in crate::state) fn len(&self) -> usize {
        self.rows.len()
    }
}

impl State {
    /// Returns whether the state has been converted to digests of secrets.
    pub(crate) fn stores_digests(&self) -> bool {
        self.secret_copies.index != Index(0)
    }

    /// Returns the index of the conversion, or of the last restore since; 0 before it.
    pub(crate) fn conversion_index(&self) -> Index {
        self.secret_copies.index
    }

    /// Returns whether a copy awaits its encryption.
    pub(crate) fn has_unencrypted_copies(&self) -> bool {
        self.secret_copies.key_uses.all().next().is_some_and(|(first, _)| first == UNENCRYPTED)
    }

    /// Returns whether a snapshot of this state may show a secret.
    pub(crate) fn has_readable_secrets(&self) -> bool {
        if self.stores_digests() {
            // The archive of a restore may be from before the conversion.
            return self.has_unencrypted_copies() || self.has_readable_urls() || self.restore_under_way().is_some();
        }
        self.node_count() + self.lock_count() + self.session_count() > 0 || self.all_tokens_index() != Index(0)
    }

    /// Returns the copy of a holder's secret, if that secret has this digest.
    pub(crate) fn secret_copy(&self, holder: Holder<'_>, digest: &str) -> Option<&SecretCopy> {
        self.secret_copies.rows.get(&*holder.key()).filter(|copy| *copy.digest == *digest)
    }

    /// Returns the copies that are encrypted under one of these keys, which may include [`UNENCRYPTED`].
    pub(crate) fn secret_copies_under<'a>(&'a self, key_ids: &'a [&str]) -> impl Iterator<Item = &'a SecretCopy> {
        // The count ends the search at once if there is nothing to find, as in most batches of a rotation.
        let count = self.secret_copies.key_uses.total_under(key_ids);
        self.secret_copies.rows.values().filter(|copy| key_ids.contains(&&*copy.encrypted.key_id)).take(count)
    }

    /// Returns whether the holder of a copy has that secret now.
    fn is_held(&self, copy: &SecretCopy) -> bool {
        let stored = Holder::from_key(&copy.holder).and_then(|holder| match holder {
            Holder::Token(accessor) => Some(&*self.token(accessor)?.body.secret_id),
            Holder::OneTime(accessor) => Some(&*self.one_time_token(accessor)?.one_time_secret_id),
            Holder::Lock(namespace, path) => Some(&*self.var(namespace, path)?.lock.as_ref()?.id),
            Holder::Authority => Some(&*self.authorities()?.key),
            Holder::Site => Some(&*self.site_identity()?.seed),
            Holder::Method(name) => Some(&*self.consul_acl().method(name)?.url_copy),
        });
        stored == Some(&*copy.digest)
    }

    /// Stores those of the copies whose holders have these secrets. Applies `SecretsReseal`.
    pub(in crate::state) fn keep_copies(&mut self, copies: &[SecretCopy]) -> Applied {
        for copy in copies {
            if self.stores_digests() && self.is_held(copy) {
                self.secret_copies.put(copy.clone());
            }
        }
        Applied::default()
    }

    /// Gives a token of an archive another digest, and the copy of its secret for that digest. No index changes.
    pub(crate) fn replace_token_digest(&mut self, accessor_id: &str, digest: &str, encrypted: EncryptedItems) {
        self.acl.replace_digest(accessor_id, digest);
        let holder = Holder::Token(accessor_id).key().into();
        self.keep_copies(&[SecretCopy { holder, digest: digest.into(), encrypted }]);
    }

    /// Drops the copies of the secrets that a command has just ended.
    pub(in crate::state) fn drop_ended_copies(&mut self, command: &Command) {
        if self.secret_copies.rows.is_empty() {
            return;
        }
        let keys: Vec<String> = match command {
            Command::VarApply(apply) => {
                let releases = apply.ops.iter().filter(|op| op.kind == VarOpKind::LockRelease);
                releases.map(|op| Holder::Lock(&op.namespace, &op.path).key()).collect()
            }
            Command::LocksExpire { locks } => {
                locks.iter().map(|name| Holder::Lock(&name.namespace, &name.path).key()).collect()
            }
            Command::SitesEnd => vec![Holder::Site.key()],
            Command::LockBreak { namespace, path } => vec![Holder::Lock(namespace, path).key()],
            Command::AclDeleteTokens { accessor_ids } | Command::AclExpireTokens { accessor_ids } => {
                accessor_ids.iter().flat_map(|id| [Holder::Token(id).key(), Holder::OneTime(id).key()]).collect()
            }
            _ if let Some(changes) = command.consul_acl_changes() => match changes.deleted_methods.is_empty() {
                true => {
                    let deleted = changes.deleted_tokens.iter().flat_map(|id| [Holder::Token(id), Holder::OneTime(id)]);
                    deleted.chain(changes.methods.iter().map(|it| Holder::Method(&it.name))).map(Holder::key).collect()
                }
                false => {
                    let kinds = [Holder::Token(""), Holder::OneTime(""), Holder::Method("")];
                    kinds.into_iter().flat_map(|kind| self.keys_of_copies(kind)).collect()
                }
            },
            Command::OneTimeTokenUpsert { .. } | Command::OneTimeTokenTake { .. } | Command::OneTimeTokensExpire => {
                self.keys_of_copies(Holder::OneTime("")).collect()
            }
            _ => return,
        };
        self.drop_unheld(keys);
    }

    /// Returns the keys of the copies whose holders are of the kind of `unnamed`.
    fn keys_of_copies(&self, unnamed: Holder<'_>) -> impl Iterator<Item = String> + use<'_> {
        let first: Arc<str> = unnamed.key().into();
        let keys = self.secret_copies.rows.range(Arc::clone(&first)..).map(|(key, _)| key.to_string());
        keys.take_while(move |key| key.starts_with(&*first))
    }

    /// Drops the copies of a token that has been deleted.
    pub(in crate::state) fn drop_copies_of_token(&mut self, accessor_id: &str) {
        self.drop_unheld(vec![Holder::Token(accessor_id).key(), Holder::OneTime(accessor_id).key()]);
    }

    fn drop_unheld(&mut self, keys: Vec<String>) {
        for key in keys {
            if self.secret_copies.rows.get(&*key).is_some_and(|copy| !self.is_held(copy)) {
                self.secret_copies.remove(&key);
            }
        }
    }

    /// Converts a restored snapshot if either state is converted, and matches its copies with the locks that the
    /// restore has carried over or dropped.
    fn restore_copies(&mut self, current: &State, index: Index) {
        if self.stores_digests() || current.stores_digests() {
            self.convert_secrets(index);
            self.match_copies(current);
        }
    }

    /// Gives a restored snapshot the copies of exactly the secrets that it now has.
    pub(in crate::state) fn match_copies(&mut self, current: &State) {
        self.drop_unheld(self.secret_copies.rows.keys().map(ToString::to_string).collect());
        // Where both states have a copy, this cluster is sure to have the key of its own.
        self.keep_copies(&current.secret_copies.rows.values().cloned().collect::<Vec<_>>());
    }

    /// Panics unless exactly the secrets that the API returns have copies.
    #[cfg(test)]
    pub(crate) fn check_secret_copies(&self) {
        let tokens = || self.tokens_from("").chain(self.consul_acl().views_from(""));
        let one_time = tokens().filter(|token| self.one_time_token(&token.body.accessor_id).is_some());
        let holders = tokens().count() + one_time.count() + self.lock_count();
        let methods = self.consul_acl().methods().filter(|method| !method.url_copy.is_empty());
        let holders = holders
            + methods.count()
            + usize::from(self.authorities().is_some())
            + usize::from(self.site_identity().is_some());
        let copies = &self.secret_copies;
        assert!(copies.rows.values().all(|copy| self.is_held(copy)));
        assert_eq!(copies.len(), if self.stores_digests() { holders } else { 0 });
        assert_eq!(copies.key_uses.all().map(|(_, count)| count).sum::<u64>(), copies.len() as u64);
    }
}

/// Snapshot section of the copies, in the order of their holders.
pub(in crate::state) const SECTION: Section = Section {
    tag: tag::SECRET_COPIES,
    name: "secrets",
    introduced_with: Some(CommandTag::WithSecrets),
    index: |state| state.secret_copies.index,
    rows: |state| Box::new(state.secret_copies.rows.values().map(Msg::to_bytes)),
    restore_row: |state, d| {
        let disorder = d.error("secrets are out of order");
        let copy = SecretCopy::decode(d)?;
        if state.secret_copies.rows.get_max().is_some_and(|(last, _)| *last >= copy.holder) {
            return Err(disorder);
        }
        state.secret_copies.put(copy);
        Ok(())
    },
    restore_index: |state, index| state.secret_copies.index = index,
    reconcile: |_, _, _| {},
    on_restore: State::restore_copies,
    lower_indexes: |state, most| state.secret_copies.index = most,
    listed_rows: |_| 0,
    nomad_rows: None,
};
