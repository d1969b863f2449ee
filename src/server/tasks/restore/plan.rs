//! Decides whether a snapshot can be restored without harm, what it brings back, and at which index the cluster continues.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::api::auth::identity::Signer;
use crate::api::operator::carried_keys;
use crate::api::operator::recovery_key::RecoveryKey;
use crate::api::var::encryption::VariableCipher;
use crate::base::time::WallTime;
use crate::state::State;
use crate::state::first_index::{first_index, is_postdated};
use crate::state::keyring::SigningKey;
use crate::wire::archive::Meta;
use crate::wire::body::operator::SnapshotBeforeRestore;
use crate::wire::entry::Command;
use crate::wire::entry::restore::{RestoreEnd, Scope};
use crate::wire::raft::KeyFile;

use super::{Options, Unpacked};

/// Number of tokens that a warning names.
const NAMED_MAX: usize = 100;
const ALL: &str = "--all, or ?all=true over HTTP,";
const BRINGS_ALL: &str = "also brings back the snapshot's policies, roles, tokens and history";
const REPLACES_ACLS: &str =
    "the snapshot is of another cluster, so it has replaced all policies, roles, tokens and history";
const MERGES_ACLS: &str = "the snapshot is newer than the one from which this cluster was rebuilt, so it has brought its \
                           policies, roles and tokens, except those that have been changed or deleted since the rebuild";

/// The cluster into which a snapshot is restored.
pub(in crate::server) struct Target<'a> {
    pub(in crate::server) state: &'a State,
    pub(in crate::server) wall: WallTime,
    pub(in crate::server) clocks_disagree: bool,
    /// The keys that the leader has loaded.
    pub(in crate::server) cipher: Option<&'a VariableCipher>,
    /// The leader's name.
    pub(in crate::server) leader: &'a str,
    /// Whether all members can apply [`Command::RestoreScoped`] and [`Command::AclDeletionsRecord`].
    pub(in crate::server) has_command: bool,
}

/// The relation of a snapshot to the cluster that restores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// The snapshot is of this cluster's past, which includes the past of a cluster from which it was rebuilt.
    Own,
    /// The cluster was rebuilt from an earlier snapshot of the same cluster.
    Later,
    Foreign,
}

/// The checks that remain for a restore, and its last command.
pub(super) struct Plan {
    /// The least index to continue at.
    min_index: u64,
    /// The harm that the restore may do.
    warnings: Vec<String>,
    /// The snapshot's keys that are not in use in this cluster.
    foreign_keys: Vec<Arc<SigningKey>>,
    /// The keys that the snapshot carries and the leader has not loaded.
    pub(super) carried: Vec<(String, KeyFile)>,
    /// The reason why the keys that the snapshot carries cannot be opened, if there is one.
    locked: Option<String>,
    scope: Scope,
    /// The `cluster` of [`Command::RestoreScoped`], or `None` if a member lacks that command.
    cluster: Option<String>,
    /// The names of the snapshot's tokens by accessor, unless they all come back.
    tokens: BTreeMap<String, String>,
    pub(super) leader: String,
}

impl Plan {
    /// Plans a restore.
    pub(super) fn new(snapshot: &Unpacked, target: &Target<'_>, options: &Options) -> Plan {
        let Target { state, wall, cipher, .. } = *target;
        let reopens_bootstrap = !snapshot.has_acls && state.acl_bootstrap_index().0 > 0;
        let origin = origin(&snapshot.meta, &snapshot.listed_keys, state);
        let scope = match origin {
            Origin::Later if !options.all && !reopens_bootstrap && target.has_command => Scope::DataAndLaterAcls,
            Origin::Own | Origin::Later if !options.all => Scope::Data,
            _ if reopens_bootstrap => Scope::DataAndHistory,
            _ => Scope::All,
        };
        let cluster = if origin == Origin::Own || scope == Scope::Data { "" } else { &snapshot.meta.cluster };
        let present = state.recovery().zip(cipher).and_then(|(record, cipher)| RecoveryKey::open(record, cipher).ok());
        let candidates = options.recovery_key.iter().chain(&present);
        let opened = snapshot.meta.keyring.as_ref().map_or(Ok(Vec::new()), |it| carried_keys::unpack(it, candidates));
        let is_wanted = |(key_id, file): &(String, Vec<u8>)| {
            let is_needed = !state.is_key_removed(key_id) || snapshot.keys.iter().any(|key| key.key_id == *key_id);
            // A key that differs from the public key in the state would only block the right one.
            let listed = snapshot.listed_keys.iter().find(|key| key.key_id == *key_id);
            let is_sound =
                Signer::new(key_id, file).is_ok_and(|it| listed.is_none_or(|key| it.public_key() == key.public_key));
            is_needed && is_sound && !cipher.is_some_and(|cipher| cipher.has(key_id))
        };
        let is_in_use = |key: &SigningKey| {
            cipher.is_some_and(|cipher| cipher.has(&key.key_id))
                && state.signing_keys().iter().any(|own| own.key_id == key.key_id)
        };
        let warning = match is_postdated(snapshot.date, wall) {
            true => Some(doubt("the snapshot is dated after the leader's clock")),
            false => target.clocks_disagree.then(|| doubt("the servers' clocks disagree")),
        };
        let of_access = match scope {
            Scope::Data | Scope::DataAndHistory => None,
            Scope::DataAndLaterAcls => snapshot.has_acls.then(|| MERGES_ACLS.to_owned()),
            // A new cluster has only the token that restores.
            Scope::All => (!options.all && state.tokens_from("").nth(1).is_some()).then(|| REPLACES_ACLS.to_owned()),
        };
        Plan {
            min_index: first_index(snapshot.meta.index, snapshot.date, wall),
            warnings: warning.into_iter().chain(of_access).collect(),
            foreign_keys: snapshot.keys.iter().filter(|key| !is_in_use(key)).cloned().collect(),
            locked: opened.as_ref().err().cloned(),
            carried: opened.into_iter().flatten().filter(is_wanted).map(|(id, file)| (id, KeyFile(file))).collect(),
            scope,
            cluster: target.has_command.then(|| cluster.to_owned()),
            tokens: if scope == Scope::All { BTreeMap::new() } else { snapshot.tokens.clone() },
            leader: target.leader.to_owned(),
        }
    }

    /// Returns the IDs of the keys whose files [`Plan::check_keys`] needs.
    pub(super) fn keys_to_read(&self) -> Vec<String> {
        self.foreign_keys.iter().map(|key| key.key_id.clone()).collect()
    }

    /// Checks that `files` are the snapshot's keys.
    ///
    /// # Errors
    /// Without `force`, names the keys that are missing.
    pub(super) fn check_keys(&mut self, files: &[(String, KeyFile)], force: bool) -> Result<(), String> {
        let is_there = |key: &SigningKey| {
            let mut signers = files.iter().filter_map(|(id, file)| Signer::new(id, &file.0).ok());
            signers.any(|signer| signer.key_id() == key.key_id && signer.public_key() == key.public_key)
        };
        let missing: Vec<&str> =
            self.foreign_keys.iter().filter(|key| !is_there(key)).map(|key| &*key.key_id).collect();
        let (leader, missing) = (&self.leader, missing.join(", "));
        if !missing.is_empty() && !force {
            if let Some(why) = &self.locked {
                return Err(format!(
                    "{why}: give \"holdfast operator snapshot restore\" a file with that key in --keyring"
                ));
            }
            return Err(format!(
                "the leader, {leader}, lacks keys that encrypt the snapshot's variables or secrets: {missing}. Copy \
                 the file ID.pk8 of each into the directory keyring of its data directory (a removed key is ID.pk8.deleted)"
            ));
        }
        let warning = || {
            format!(
                "variables cannot be read until these keys are copied in and reloaded, nor can secrets, except that a \
                 server which still has ID.pk8.deleted takes that key into use again: {missing}"
            )
        };
        self.warnings.extend((!missing.is_empty()).then(warning));
        Ok(())
    }

    /// Returns the command that must precede a rebuild.
    pub(super) fn first_command(&self) -> Option<Command> {
        self.cluster.as_ref().filter(|cluster| !cluster.is_empty()).map(|_| Command::AclDeletionsRecord)
    }

    /// Returns the command that ends the restore.
    pub(super) fn last_command(&self, end: RestoreEnd) -> Command {
        let Plan { min_index, scope, .. } = *self;
        match (self.cluster.clone(), scope) {
            (Some(cluster), _) => Command::RestoreScoped { end, min_index, scope, cluster },
            (None, Scope::All) => Command::RestoreFinish { end, min_index },
            (None, Scope::DataAndHistory) => Command::RestoreKeepingAcls { end, min_index },
            (None, Scope::Data | Scope::DataAndLaterAcls) => Command::RestoreOwn { end, min_index },
        }
    }

    /// Describes the `file` in which the leader has saved the state that this restore replaces.
    pub(super) fn way_back(&self, file: String) -> SnapshotBeforeRestore {
        SnapshotBeforeRestore { server: self.leader.clone(), file, needs_all: self.scope != Scope::Data }
    }

    /// Returns the harm that the restore, which has led to `state`, may have done.
    pub(super) fn warnings(&self, state: &State) -> Vec<String> {
        self.warnings.iter().cloned().chain(left_out(&self.tokens, state)).chain(state.links_off_notice()).collect()
    }
}

/// Judges a snapshot by its metadata and its keys.
fn origin(meta: &Meta, keys: &[Arc<SigningKey>], state: &State) -> Origin {
    let (cluster, index) = (&meta.cluster, meta.index);
    let has_own_name = state.recovery().is_some_and(|own| !cluster.is_empty() && own.cluster == *cluster);
    match state.rebuild_from(cluster) {
        // `holdfast init` gives a rebuilt cluster the name of the lost one, whose indexes were all lower.
        Some(it) if index > it.saved_index && (!has_own_name || index < it.first_index) => Origin::Later,
        Some(_) => Origin::Own,
        None if has_own_name || shares_key(keys, state) => Origin::Own,
        None => Origin::Foreign,
    }
}

/// Returns whether a snapshot and this cluster have a common past, although no name or recorded rebuild says so. A key
/// that was only copied into a new cluster has another date there.
fn shares_key(keys: &[Arc<SigningKey>], state: &State) -> bool {
    keys.iter().any(|key| {
        let is_same = |own: &Arc<SigningKey>| own.key_id == key.key_id && own.create_time == key.create_time;
        state.signing_keys().iter().any(is_same) || state.is_key_removed(&key.key_id)
    })
}

/// Words the warning that names the snapshot's tokens which the cluster no longer has.
fn left_out(tokens: &BTreeMap<String, String>, state: &State) -> Option<String> {
    // No restore brings back the token of an enrolment.
    let enrolled: BTreeSet<&String> = state.enrolments().map(|row| &row.accessor_id).collect();
    let gone: Vec<_> = tokens.iter().filter(|(id, _)| state.token(id).is_none() && !enrolled.contains(id)).collect();
    let mut names: Vec<_> = gone.iter().take(NAMED_MAX).map(|(id, name)| format!("{name:?} ({id})")).collect();
    names.extend((gone.len() > NAMED_MAX).then(|| format!("and {} more", gone.len() - NAMED_MAX)));
    let text = || {
        let names = names.join(", ");
        format!(
            "these tokens have been deleted or have expired, and were left out: {names}. With {ALL} a restore {BRINGS_ALL}"
        )
    };
    (!gone.is_empty()).then(text)
}

/// Words the warning that the new index may come from a wrong clock.
fn doubt(why: &str) -> String {
    format!("{why}, and the new index comes from that clock; see \"Indexes after a restore\" in holdfast-backup(7)")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{Index, Term};
    use crate::wire::entry::Entry;
    use crate::wire::entry::key::RecoveryRecord;

    #[test]
    fn only_the_lost_clusters_snapshots_after_the_restored_one_are_later() {
        use Origin::{Foreign, Later, Own};
        let apply = |state: &mut State, index, command| {
            state.apply(Index(index), Term(1), &Entry { time_unix_nanos: 1, session: None, command });
        };
        // `holdfast init` keeps the name, and a container has a new one.
        for (name, expected) in [("lost", [Own, Own, Later, Own, Foreign]), ("new", [Own, Own, Later, Later, Own])] {
            let mut saved = State::new();
            apply(&mut saved, 10, Command::Noop);
            let mut state = State::rebuilt_from(saved, "lost", 1, 1000).unwrap();
            let record = RecoveryRecord { cluster: name.to_owned(), ..RecoveryRecord::default() };
            apply(&mut state, 2, Command::RecoveryKeySet { record, replaces: String::new() });
            let snapshots = [("lost", 9), ("lost", 10), ("lost", 11), ("lost", 1001), ("new", 11)];
            let origins = snapshots.map(|(cluster, index)| {
                origin(&Meta { cluster: cluster.to_owned(), index, ..Meta::default() }, &[], &state)
            });
            assert_eq!(origins, expected, "{name}");
        }
    }
}
