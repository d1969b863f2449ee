//! Decides whether a snapshot can be restored without harm, and at which index the cluster continues.

use std::sync::Arc;

use crate::api::auth::identity::Signer;
use crate::api::var::encryption::VariableCipher;
use crate::base::time::WallTime;
use crate::state::State;
use crate::state::first_index::{first_index, is_postdated};
use crate::state::keyring::SigningKey;
use crate::wire::entry::Command;
use crate::wire::entry::restore::RestoreEnd;
use crate::wire::raft::KeyFile;

use super::Unpacked;

/// The cluster into which a snapshot is restored.
pub(in crate::server) struct Target<'a> {
    pub(in crate::server) state: &'a State,
    pub(in crate::server) wall: WallTime,
    pub(in crate::server) clocks_disagree: bool,
    /// The keys that the leader has loaded.
    pub(in crate::server) cipher: Option<&'a VariableCipher>,
    /// The leader's name.
    pub(in crate::server) leader: &'a str,
}

/// The checks that remain for a restore, and its last command.
pub(super) struct Plan {
    /// The least index to continue at.
    min_index: u64,
    /// The harm that the restore may do.
    pub(super) warnings: Vec<String>,
    /// The snapshot's keys that are not in use in this cluster.
    foreign_keys: Vec<Arc<SigningKey>>,
    leader: String,
}

impl Plan {
    /// Plans a restore.
    pub(super) fn new(snapshot: &Unpacked, target: &Target<'_>) -> Plan {
        let Target { state, wall, cipher, .. } = *target;
        let is_in_use = |key: &SigningKey| {
            cipher.is_some_and(|cipher| cipher.has(&key.key_id))
                && state.signing_keys().iter().any(|own| own.key_id == key.key_id)
        };
        let warning = match is_postdated(snapshot.date, wall) {
            true => Some(doubt("the snapshot is dated after the leader's clock")),
            false => target.clocks_disagree.then(|| doubt("the servers' clocks disagree")),
        };
        Plan {
            min_index: first_index(snapshot.index, snapshot.date, wall),
            warnings: warning.into_iter().collect(),
            foreign_keys: snapshot.keys.iter().filter(|key| !is_in_use(key)).cloned().collect(),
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
        Command::RestoreFinish { end, min_index: self.min_index }
    }
}

/// Words the warning that the new index may come from a wrong clock.
fn doubt(why: &str) -> String {
    format!("{why}, and the new index comes from that clock; see \"Indexes after a restore\" in holdfast-cluster(7)")
}
