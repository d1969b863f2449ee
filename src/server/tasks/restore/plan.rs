//! Decides whether a snapshot can be restored without harm, what it brings back, and at which index the cluster continues.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::api::auth::identity::Signer;
use crate::api::operator::carried_keys;
use crate::api::operator::recovery_key::RecoveryKey;
use crate::api::var::encryption::VariableCipher;
use crate::base::time::WallTime;
use crate::state::State;
use crate::state::first_index::{first_index, is_postdated};
use crate::state::keyring::SigningKey;
use crate::state::restore::Scope;
use crate::wire::entry::Command;
use crate::wire::entry::restore::RestoreEnd;
use crate::wire::raft::KeyFile;

use super::{Options, Unpacked};

/// Number of tokens that a warning names.
const NAMED_MAX: usize = 100;
const ALL: &str = "--all, or ?all=true over HTTP,";
const BRINGS_ALL: &str = "also brings back the snapshot's policies, roles, tokens and history";

/// The cluster into which a snapshot is restored.
pub(in crate::server) struct Target<'a> {
    pub(in crate::server) state: &'a State,
    pub(in crate::server) wall: WallTime,
    pub(in crate::server) clocks_disagree: bool,
    /// The keys that the leader has loaded.
    pub(in crate::server) cipher: Option<&'a VariableCipher>,
    /// The leader's name.
    pub(in crate::server) leader: &'a str,
    /// The reason why not all members can apply [`Command::RestoreKeepingAcls`], if there is one.
    pub(in crate::server) lacks_command: Option<String>,
}

/// The checks that remain for a restore, and its last command.
pub(super) struct Plan {
    /// The least index to continue at.
    min_index: u64,
    /// The harm that the restore may do.
    pub(super) warnings: Vec<String>,
    /// The snapshot's keys that are not in use in this cluster.
    foreign_keys: Vec<Arc<SigningKey>>,
    /// The keys that the snapshot carries and the leader has not loaded.
    pub(super) carried: Vec<(String, KeyFile)>,
    /// The reason why the keys that the snapshot carries cannot be opened, if there is one.
    locked: Option<String>,
    scope: Scope,
    leader: String,
}

impl Plan {
    /// Plans a restore.
    ///
    /// # Errors
    /// The restore would bring back tokens although the caller has not asked for that, or reopen the ACL bootstrap.
    pub(super) fn new(snapshot: &Unpacked, target: &Target<'_>, options: &Options) -> Result<Plan, String> {
        let Target { state, wall, cipher, .. } = *target;
        let reopens_bootstrap = !snapshot.has_acls && state.acl_bootstrap_index().0 > 0;
        let only_data = !options.all && is_own(snapshot, state);
        let scope = scope(only_data, reopens_bootstrap, target.lacks_command.as_deref())?;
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
            Scope::Data | Scope::DataAndHistory => left_out(snapshot, state),
            // A new cluster has only the token that restores.
            Scope::All => (!options.all && state.tokens_from("").nth(1).is_some()).then(|| {
                format!(
                    "the snapshot is of another cluster, so it has replaced all policies, roles, tokens and history. To \
                     undo that, restore a snapshot of this cluster with {}",
                    ALL.trim_end_matches(',')
                )
            }),
        };
        Ok(Plan {
            min_index: first_index(snapshot.meta.index, snapshot.date, wall),
            warnings: warning.into_iter().chain(of_access).collect(),
            foreign_keys: snapshot.keys.iter().filter(|key| !is_in_use(key)).cloned().collect(),
            locked: opened.as_ref().err().cloned(),
            carried: opened.into_iter().flatten().filter(is_wanted).map(|(id, file)| (id, KeyFile(file))).collect(),
            scope,
            leader: target.leader.to_owned(),
        })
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

    /// Returns the command that ends the restore.
    pub(super) fn last_command(&self, end: RestoreEnd) -> Command {
        let min_index = self.min_index;
        match self.scope {
            Scope::All => Command::RestoreFinish { end, min_index },
            Scope::DataAndHistory => Command::RestoreKeepingAcls { end, min_index },
            Scope::Data => Command::RestoreOwn { end, min_index },
        }
    }
}

/// Chooses what a restore brings back. Fails if a member lacks the command for that.
fn scope(only_data: bool, reopens_bootstrap: bool, lacks_command: Option<&str>) -> Result<Scope, String> {
    match lacks_command {
        Some(why) if reopens_bootstrap => Err(format!(
            "{why}. Until then, a snapshot without ACLs cannot be restored, because anybody could bootstrap the ACLs \
             afterwards. Nothing was changed"
        )),
        Some(why) if only_data => {
            Err(format!("{why}. Until then, a restore {BRINGS_ALL}. Nothing was changed; {ALL} accepts that"))
        }
        _ if only_data => Ok(Scope::Data),
        _ if reopens_bootstrap => Ok(Scope::DataAndHistory),
        _ => Ok(Scope::All),
    }
}

/// Returns whether a snapshot is of this cluster. Where either has no name, they must share a key. A key that was only
/// copied into a new cluster has another date there.
fn is_own(snapshot: &Unpacked, state: &State) -> bool {
    if let Some(own) = state.recovery().filter(|_| !snapshot.meta.cluster.is_empty()) {
        return own.cluster == snapshot.meta.cluster;
    }
    snapshot.listed_keys.iter().any(|key| {
        let is_same = |own: &Arc<SigningKey>| own.key_id == key.key_id && own.create_time == key.create_time;
        state.signing_keys().iter().any(is_same) || state.is_key_removed(&key.key_id)
    })
}

/// Words the warning that names the snapshot's tokens which the cluster no longer has.
fn left_out(snapshot: &Unpacked, state: &State) -> Option<String> {
    // No restore brings back the token of an enrolment.
    let enrolled: BTreeSet<&String> = state.enrolments().map(|row| &row.accessor_id).collect();
    let gone: Vec<_> =
        snapshot.tokens.iter().filter(|(id, _)| state.token(id).is_none() && !enrolled.contains(id)).collect();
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
    format!("{why}, and the new index comes from that clock; see \"Indexes after a restore\" in holdfast-cluster(7)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_restore_reopens_the_bootstrap_while_a_member_is_old() {
        let old = Some("hf3 is old");
        for only_data in [false, true] {
            let refusal = scope(only_data, true, old).err().unwrap();
            assert!(refusal.contains("without ACLs cannot be restored") && !refusal.contains("--all"), "{refusal}");
        }
        assert!(scope(true, false, old).err().unwrap().contains("--all"));
        assert!(matches!(scope(false, false, old), Ok(Scope::All)));
        assert!(matches!(scope(false, true, None), Ok(Scope::DataAndHistory)));
    }
}
