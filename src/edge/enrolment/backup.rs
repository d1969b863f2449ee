//! The backup from which a cluster is rebuilt, and the revocations that are known to have followed it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::edge::storage::files::read_start;
use crate::edge::storage::wrapping::WrappingKeys;
use crate::edge::workers::keyring;
use crate::state::{State, snapshot};
use crate::wire::archive;
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment};

/// The contents of a snapshot and of the key ring that belongs to it.
pub(crate) struct Backup {
    pub(crate) state: State,
    /// The RPC addresses of the servers at the time of the snapshot.
    pub(crate) servers: Vec<String>,
    pub(super) keys: Vec<(String, Vec<u8>)>,
    /// The enrolments that are in force in the snapshot, and are revoked before the cluster starts, by ID.
    pub(crate) revoked: BTreeMap<String, Enrolment>,
    /// Like `revoked`, for those that a newer enrolment of their server has replaced, or whose CA is retired.
    pub(crate) outdated: BTreeSet<String>,
    /// Whether the cluster has stopped trusting the snapshot's CA.
    pub(crate) is_ca_retired: bool,
}

impl Backup {
    /// Reads a snapshot, and a key ring that is a directory or a tar archive.
    ///
    /// # Errors
    /// One of them is damaged, or the key ring lacks a key that the snapshot needs. The message names the file.
    pub(crate) fn read(snapshot_file: &Path, key_ring: &Path, wrapping: &WrappingKeys) -> Result<Backup, String> {
        let wrong = |why: &dyn std::fmt::Display| format!("{}: {why}", snapshot_file.display());
        let bytes = read_start(snapshot_file, archive::MAX_STATE_BYTES).map_err(|error| wrong(&error))?;
        let (_, bytes) = archive::read(&bytes).map_err(|error| wrong(&error))?;
        let state = snapshot::read(&bytes).map_err(|error| wrong(&error))?;
        let keys = keyring::read_keys(key_ring, wrapping)?;
        let used = state.signing_keys().iter().map(|key| key.key_id.as_str()).filter(|id| state.is_key_used(id));
        let missing: Vec<&str> = used.filter(|id| keys.iter().all(|(known, _)| known != id)).collect();
        if !missing.is_empty() {
            let (ring, missing) = (key_ring.display(), missing.join(", "));
            return Err(format!(
                "{ring} lacks the keys {missing}, which the snapshot needs; use a newer copy of the key ring"
            ));
        }
        let servers = state.servers().map(|server| server.rpc_addr.clone()).collect();
        let (revoked, outdated) = Default::default();
        Ok(Backup { state, servers, keys, revoked, outdated, is_ca_retired: false })
    }

    /// Revokes the enrolments that have this name or ID. Returns whether there is one.
    pub(crate) fn revoke(&mut self, name: &str) -> bool {
        let named: Vec<&Enrolment> = self.state.enrolments().filter(|row| row.name == name || row.id == name).collect();
        let in_force = named.iter().filter(|row| row.revoked_at.is_none());
        self.revoked.extend(in_force.map(|row| (row.id.clone(), Enrolment::clone(row))));
        !named.is_empty()
    }

    /// Shuts out the enrolments and the CA that `former` has shut out, if it is a state of the same cluster.
    pub(crate) fn keep_revocations_of(&mut self, former: &State) {
        for row in former.enrolments().filter(|row| row.revoked_at.is_some()) {
            let Ok(saved) = self.state.enrolment_in_force(&row.id) else { continue };
            let replaces = |new: &Enrolment| new.role == row.role && new.name == row.name && new.revoked_at.is_none();
            let is_replaced = row.role == EnrolledRole::Server && former.enrolments().any(replaces);
            if is_replaced {
                self.outdated.insert(row.id.clone());
            } else {
                self.revoked.insert(row.id.clone(), saved.clone());
            }
        }
        let Some((saved, later)) = self.state.authorities().zip(former.authorities()) else { return };
        let is_same_cluster = former.enrolments().any(|row| self.state.enrolment(&row.id).is_some());
        let is_kept = later.all.iter().any(|one| saved.all.first().is_some_and(|ca| ca.certificate == one.certificate));
        self.is_ca_retired |= is_same_cluster && later.generation > saved.generation && !is_kept;
        let in_force = self.state.enrolments().filter(|row| self.is_ca_retired && row.revoked_at.is_none());
        self.outdated.extend(in_force.map(|row| row.id.clone()));
    }
}
