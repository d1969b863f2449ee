//! The backup from which a cluster is rebuilt, and the revocations that are known to have followed it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::edge::storage::files::read_whole;
use crate::edge::storage::wrapping::WrappingKeys;
use crate::edge::workers::snapshot_keys::SnapshotKeys;
use crate::state::enrolment::Authority;
use crate::state::secret::copies::Holder;
use crate::state::{State, snapshot};
use crate::wire::archive;
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment, Grant};

/// The contents of a snapshot and of the key ring that belongs to it.
pub(crate) struct Backup {
    pub(crate) state: State,
    /// The RPC addresses of the servers at the time of the snapshot.
    pub(crate) servers: Vec<String>,
    pub(super) keys: SnapshotKeys,
    /// The name of the snapshot's cluster, if it has one.
    pub(super) cluster: String,
    /// The IDs of the keys that the snapshot needs and the key ring lacks. None of them encrypts the CA's key.
    pub(crate) missing_keys: Vec<String>,
    /// The enrolments that are in force in the snapshot, and are revoked before the cluster starts, by ID.
    pub(crate) revoked: BTreeMap<String, Enrolment>,
    /// Like `revoked`, for those that a newer enrolment of their server has replaced.
    pub(crate) outdated: BTreeSet<String>,
    /// The permissions that are left to the machines which have lost some since the snapshot, by the agent's ID.
    pub(crate) narrowed: BTreeMap<String, Grant>,
    /// As [`State::cas_retired_before`], for the snapshot and all former data.
    pub(super) cas_retired_before: i64,
    /// Whether a server has been revoked since the snapshot, which may not even have it.
    pub(crate) has_revoked_server: bool,
}

/// Returns the error for a copy of the key ring that does not fit the snapshot.
pub(crate) fn lacks_keys(missing: &[String]) -> String {
    let missing = missing.join(", ");
    format!("the snapshot needs the missing keys {missing}; give its recovery key or a newer copy of the key ring")
}

impl Backup {
    /// Reads a snapshot, and its keys as [`SnapshotKeys::find`] does.
    ///
    /// # Errors
    /// One of them is damaged, or the key ring lacks the key that encrypts the CA's key. The message names the file.
    pub(crate) fn read(
        snapshot_file: &Path,
        key_ring: Option<&Path>,
        wrapping: &WrappingKeys,
    ) -> Result<Backup, String> {
        let wrong = |why: &dyn std::fmt::Display| format!("{}: {why}", snapshot_file.display());
        let bytes = read_whole(snapshot_file, archive::MAX_STATE_BYTES).map_err(|error| wrong(&error))?;
        let (meta, bytes) = archive::read(&bytes).map_err(|error| wrong(&error))?;
        let state = snapshot::read(&bytes).map_err(|error| wrong(&error))?;
        let keys = SnapshotKeys::find(&meta, key_ring, wrapping)?;
        let used = state.signing_keys().iter().map(|key| key.key_id.as_str()).filter(|id| state.is_key_used(id));
        let missing_keys: Vec<String> =
            used.filter(|id| keys.files.iter().all(|(known, _)| known != id)).map(str::to_owned).collect();
        let of_ca = state.authorities().and_then(|present| state.secret_copy(Holder::Authority, &present.key));
        if of_ca.is_some_and(|copy| missing_keys.iter().any(|id| **id == *copy.encrypted.key_id)) {
            return Err(lacks_keys(&missing_keys));
        }
        // The state may lack the row of a server that has been alone so far.
        let members = meta.configuration.servers.into_iter().map(|server| server.address).filter(|it| !it.is_empty());
        let servers = state.servers().map(|server| server.rpc_addr.clone()).chain(members).collect();
        let (revoked, outdated) = Default::default();
        let cas_retired_before = state.cas_retired_before();
        Ok(Backup {
            state,
            servers,
            keys,
            cluster: meta.cluster,
            missing_keys,
            revoked,
            outdated,
            narrowed: BTreeMap::new(),
            cas_retired_before,
            has_revoked_server: false,
        })
    }

    /// Whether the cluster has stopped trusting the snapshot's CA, which ends all enrolments.
    pub(crate) fn is_ca_retired(&self) -> bool {
        self.is_retired(self.state.authorities().and_then(|saved| saved.all.first()))
    }

    /// Whether the cluster has stopped trusting one of the CAs that the snapshot trusts.
    pub(crate) fn has_retired_ca(&self) -> bool {
        self.is_retired(self.state.authorities().and_then(|saved| saved.all.last()))
    }

    fn is_retired(&self, ca: Option<&Authority>) -> bool {
        ca.is_some_and(|ca| ca.expiry() < self.cas_retired_before)
    }

    /// Returns the region of the snapshot's cluster, if `init` has made it.
    pub(crate) fn region(&self) -> Option<&str> {
        self.state.origin().map(|origin| origin.region.as_str())
    }

    /// Returns the datacenter of the snapshot's servers. A server that has always run alone may not be listed.
    pub(crate) fn datacenter(&self) -> Option<&str> {
        let latest = self.state.servers().max_by_key(|server| server.modify_index)?;
        Some(latest.datacenter.as_str()).filter(|name| !name.is_empty())
    }

    /// Returns the datacenter of the snapshot's nodes, if they all have the same.
    pub(crate) fn datacenter_of_nodes(&self) -> Option<&str> {
        let mut names = self.state.nodes_from("").map(|node| &*node.datacenter);
        names.next().filter(|first| names.all(|name| name == *first))
    }

    /// Revokes the enrolments that have this name or ID. Returns whether there is one.
    pub(crate) fn revoke(&mut self, name: &str) -> bool {
        let named: Vec<&Enrolment> = self.state.enrolments().filter(|row| row.name == name || row.id == name).collect();
        let in_force = named.iter().filter(|row| row.revoked_at.is_none());
        self.revoked.extend(in_force.map(|row| (row.id.clone(), Enrolment::clone(row))));
        self.has_revoked_server |= self.revoked.values().any(|row| row.role == EnrolledRole::Server);
        !named.is_empty()
    }

    /// Shuts out the enrolments, the CA and the sites that `former` has shut out, if it is a state of the same cluster.
    pub(crate) fn keep_revocations_of(&mut self, former: &State) {
        self.state.take_later_links(former);
        if former.enrolments().all(|row| self.state.enrolment(&row.id).is_none()) {
            return;
        }
        // An earlier rebuild may have used another snapshot. What it found outdated is judged anew.
        let rebuild = former.origin().filter(|origin| self.state.origin() != Some(origin));
        let is_revoked = |row: &&Enrolment| row.revoked_at.is_some() && !rebuild.is_some_and(|it| it.has_outdated(row));
        for row in former.enrolments().filter(is_revoked) {
            let (saved, is_server) = (self.state.enrolment(&row.id), row.role == EnrolledRole::Server);
            // The entry that enrols a namesake ends the former enrolment, and clears its server ID.
            let replaces = |new: &Enrolment| {
                new.id != row.id
                    && (new.role, Some(new.enrolled_at)) == (row.role, row.revoked_at)
                    && new.name.eq_ignore_ascii_case(&row.name)
            };
            let is_replaced = is_server && row.machine_id.is_empty() && former.enrolments().any(replaces);
            self.has_revoked_server |= is_server && !is_replaced && saved.is_none_or(|it| it.revoked_at.is_none());
            match saved.filter(|saved| saved.revoked_at.is_none()) {
                Some(_) if is_replaced => drop(self.outdated.insert(row.id.clone())),
                Some(saved) => drop(self.revoked.insert(row.id.clone(), saved.clone())),
                None => {}
            }
        }
        // A later state lacks an enrolment only if it has revoked and then removed it.
        let is_later = former.enrolments_index() > self.state.enrolments_index();
        if rebuild.is_none() && is_later {
            let removed =
                self.state.enrolments().filter(|row| row.revoked_at.is_none() && former.enrolment(&row.id).is_none());
            self.revoked.extend(removed.map(|row| (row.id.clone(), row.clone())));
        }
        if is_later || rebuild.is_some_and(|it| it.at >= self.state.date_unix_nanos() / 1_000_000_000) {
            self.keep_narrowings_of(former);
        }
        self.cas_retired_before = self.cas_retired_before.max(former.cas_retired_before());
    }

    /// Takes from each machine the permissions that it lacks in a `later` state.
    fn keep_narrowings_of(&mut self, later: &State) {
        let grant_in = |state: &State, id: &str| state.grant_of(state.machine_profile(id)?);
        for row in self.state.enrolments().filter(|row| later.enrolment(&row.id).is_some()) {
            let Some(saved) = self.narrowed.get(&row.id).cloned().or_else(|| grant_in(&self.state, &row.id)) else {
                continue;
            };
            let left = saved.clone().within(&grant_in(later, &row.id).unwrap_or_default());
            if left != saved {
                self.narrowed.insert(row.id.clone(), left);
            }
        }
    }
}
