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
    /// Whether every member supports [`Command::RestoreFinish`], or why not.
    pub(in crate::server) support: Result<(), String>,
    /// The keys that the leader has loaded.
    pub(in crate::server) cipher: Option<&'a VariableCipher>,
    /// The leader's name.
    pub(in crate::server) leader: &'a str,
}

/// The checks that remain for a restore, and its last command.
pub(super) struct Plan {
    /// The least index to continue at, or `None` if the restore ends with [`Command::RestoreEnd`].
    min_index: Option<u64>,
    /// The harm that the restore may do.
    pub(super) warnings: Vec<String>,
    /// The snapshot's keys that are not in use in this cluster.
    foreign_keys: Vec<Arc<SigningKey>>,
    leader: String,
}

impl Plan {
    /// Plans a restore.
    ///
    /// # Errors
    /// Without `force`, fails if the restore would have to drop live locks or lower indexes.
    pub(super) fn new(snapshot: &Unpacked, target: &Target<'_>, force: bool) -> Result<Plan, String> {
        let Target { state, wall, cipher, .. } = *target;
        if let Err(why) = &target.support
            && !force
            && (state.lock_count() > 0 || snapshot.index > state.api_index().0)
        {
            return Err(format!(
                "{why}; until then a restore drops the locks that are held and may lower indexes. Upgrade or remove \
                 that server"
            ));
        }
        let is_in_use = |key: &SigningKey| {
            cipher.is_some_and(|cipher| cipher.has(&key.key_id))
                && state.signing_keys().iter().any(|own| own.key_id == key.key_id)
        };
        let warning = match &target.support {
            Err(why) => Some(format!("fences are those of the snapshot, and watchers may miss the restore: {why}")),
            Ok(()) if is_postdated(snapshot.date, wall) => {
                Some(doubt("the snapshot is dated after the leader's clock"))
            }
            Ok(()) => target.clocks_disagree.then(|| doubt("the servers' clocks disagree")),
        };
        Ok(Plan {
            min_index: target.support.is_ok().then(|| first_index(snapshot.index, snapshot.date, wall)),
            warnings: warning.into_iter().collect(),
            foreign_keys: snapshot.keys.iter().filter(|key| !is_in_use(key)).cloned().collect(),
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
        match self.min_index {
            Some(min_index) => Command::RestoreFinish { end, min_index },
            None => Command::RestoreEnd(end),
        }
    }
}

/// Words the warning that the new index may come from a wrong clock.
fn doubt(why: &str) -> String {
    format!("{why}, and the new index comes from that clock; see \"Indexes after a restore\" in holdfast-cluster(7)")
}
