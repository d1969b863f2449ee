//! Disaster recovery: restarts a cluster that has permanently lost its majority from one surviving server (R8.20).
//!
//! Works on the data directory of a stopped server, and holds its lock meanwhile. The server's log becomes its state,
//! it becomes the only voter, and the cluster gets a new ID. A member of the old cluster that returns is therefore a
//! stranger, and can neither outvote this server nor be outvoted.
//!
//! **What is kept.** All log entries, including those not known to be committed: a server learns of a commit only with
//! the next entry, so its newest entries have usually been acknowledged. Entries that only the lost servers had are
//! lost, so the new cluster's first entry raises the API index above the indexes and fences that they had.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::base::id::{Index, ReplicaId, Term};
use crate::consensus::raft::stored_members::Members;
use crate::consensus::raft::{Log, Persist};
use crate::consensus::{LogEntry, SnapshotMeta};
use crate::server::io::ClusterFile;
use crate::state::State;
use crate::state::first_index::first_index;
use crate::wire::entry::{Command, Entry};

use crate::edge::daemon;
use crate::edge::storage::data_dir::DataDir;
use crate::edge::storage::files::{DataFolder, unusable};
use crate::edge::storage::owner::OwnerGuard;
use crate::edge::storage::{cluster_file, log_store};
use crate::edge::sys::{clock, entropy};

/// A planned recovery of a data directory.
pub(crate) struct Plan {
    /// ID of the server that owns the directory.
    pub server_id: String,
    /// The server's Raft replica ID.
    pub replica: ReplicaId,
    /// ID of the old cluster; empty if the server never learned it.
    pub cluster_id: String,
    /// Index of the last entry known to be committed.
    pub committed: Index,
    /// Index of the last log entry. Everything up to it is kept.
    pub last: Index,
    /// Term of the last log entry.
    pub last_term: Term,
    /// Members that will be removed, voters first.
    pub dropped: Vec<Dropped>,
    /// Warnings about the directory, one sentence each.
    pub warnings: Vec<String>,
    data_dir: PathBuf,
    dir: DataDir,
    state: State,
    /// Declared after `dir`, so that it is dropped once the log is closed.
    owner: OwnerGuard,
}

/// A member that recovery removes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Dropped {
    /// The member's Raft replica ID.
    pub replica: ReplicaId,
    /// Whether the member is a voter.
    pub voter: bool,
    /// The member's server ID; empty if unknown.
    pub server_id: String,
    /// The member's name; empty if unknown.
    pub name: String,
    /// The member's RPC address; empty if unknown.
    pub rpc_addr: String,
}

/// The result of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Recovery {
    /// The id of the new cluster.
    pub cluster_id: String,
    /// Index of the last entry in the new cluster's first snapshot.
    pub index: Index,
}

impl Plan {
    /// Returns the number of entries that are kept but not known to be committed.
    pub(crate) fn uncertain(&self) -> u64 {
        self.last.0.saturating_sub(self.committed.0)
    }
}

impl std::fmt::Debug for Plan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Plan").field("server_id", &self.server_id).field("last", &self.last).finish_non_exhaustive()
    }
}

/// Plans the recovery of a stopped server's data directory, which stays locked until the plan is dropped or performed.
/// Changes nothing that a normal start would not.
///
/// # Errors
/// The directory is in use, was never a server's, or is damaged. The message names the directory or the file.
pub(crate) fn plan(data_dir: &Path) -> Result<Plan, String> {
    let nothing = || format!("{} has no log and no snapshot: there is nothing to recover", data_dir.display());
    plan_unless_empty(data_dir)?.ok_or_else(nothing)
}

fn plan_unless_empty(data_dir: &Path) -> Result<Option<Plan>, String> {
    let id_file = data_dir.join("server-id");
    match fs::metadata(&id_file) {
        // If there is a log, the next step reports the missing ID.
        Err(error) if error.kind() == ErrorKind::NotFound && !data_dir.join(log_store::FOLDER).exists() => {
            return Err(format!("{} is not the data directory of a server", data_dir.display()));
        }
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(unusable("reading", &id_file, &error)),
        _ => {}
    }
    let owner = OwnerGuard::new(data_dir);
    let server_id = DataFolder::open(data_dir)?.server_id()?;
    let mut dir = DataDir::open(data_dir)?;
    let cluster = cluster_file::read(data_dir)?;
    let mut recovered = std::mem::take(&mut dir.recovered);
    let snapshot = recovered.snapshot.as_ref().map(|(meta, _)| (meta.index, meta.term));
    let entry = recovered.entries.last().map(|entry| (entry.index, entry.term));
    let Some((last, last_term)) = entry.or(snapshot).filter(|(index, _)| index.0 > 0) else { return Ok(None) };
    let committed = recovered.hard_state.commit.max(snapshot.map_or(Index(0), |(index, _)| index));
    if committed > last {
        return Err(format!("the log ends at entry {last}, but entry {committed} was committed"));
    }
    let members = Members::of(&recovered)?;
    let replica = daemon::replica_of_disk(&server_id, &recovered)?;
    recovered.apply_first(recovered.entries.len())?;
    let (_, state) = recovered.snapshot.unwrap_or_default();
    let mut warnings = std::mem::take(&mut dir.warnings);
    if !members.voters.contains(&replica) {
        let text = "this server has no vote in the group as its log knows it: another may know more. If it was removed, \
                    recovering it undoes all later revocations, its own included";
        warnings.push(text.to_owned());
    }
    let dropped = dropped(&members, replica, &state);
    let cluster_id = cluster.cluster_id;
    let data_dir = data_dir.to_owned();
    Ok(Some(Plan {
        server_id,
        replica,
        cluster_id,
        committed,
        last,
        last_term,
        dropped,
        warnings,
        data_dir,
        dir,
        state,
        owner,
    }))
}

/// Whether a stopped server's data directory has anything that a user has stored, or that belongs to other servers too.
///
/// # Errors
/// As [`plan`].
pub(crate) fn holds_data(data_dir: &Path) -> Result<bool, String> {
    if !data_dir.join(log_store::FOLDER).exists() {
        return Ok(["snapshots", "keyring"].iter().any(|name| data_dir.join(name).exists()));
    }
    let Some(Plan { dropped, state, .. }) = plan_unless_empty(data_dir)? else { return Ok(false) };
    Ok(!dropped.is_empty() || state.row_count() > State::new().row_count() || state.authorities().is_some())
}

/// Returns the state in a stopped server's data directory, if it has one.
///
/// # Errors
/// As [`plan`].
pub(crate) fn stored_state(data_dir: &Path) -> Result<Option<State>, String> {
    let has_files = [log_store::FOLDER, "snapshots"].iter().any(|name| data_dir.join(name).exists());
    Ok(if has_files { plan_unless_empty(data_dir)?.map(|plan| plan.state) } else { None })
}

fn dropped(members: &Members, own: ReplicaId, state: &State) -> Vec<Dropped> {
    let all = members.voters.iter().map(|id| (*id, true)).chain(members.learners.iter().map(|id| (*id, false)));
    let others = all.filter(|(id, _)| *id != own);
    let known = |id: ReplicaId| state.servers().find(|record| record.replica == id.0);
    let of = |(replica, voter)| {
        let record = known(replica).map(|record| (record.id.clone(), record.name.clone(), record.rpc_addr.clone()));
        let (server_id, name, rpc_addr) = record.unwrap_or_default();
        Dropped { replica, voter, server_id, name, rpc_addr }
    };
    others.map(of).collect()
}

/// Carries out a plan. On return everything is durable and the directory is unlocked.
///
/// # Errors
/// A file cannot be written; the message names it. Recovery can then be planned and tried again.
pub(crate) fn perform(plan: Plan) -> Result<Recovery, String> {
    let Plan { server_id, replica, last, last_term, data_dir, owner: _owner, mut dir, mut state, .. } = plan;
    // Remove the other servers from the state too. These entries follow the last one and exist only in the snapshot.
    let gone: Vec<String> =
        state.servers().filter(|record| record.id != server_id).map(|record| record.id.clone()).collect();
    let mut index = last;
    for id in gone {
        index = Index(index.0 + 1);
        let time_unix_nanos = state.time_unix_nanos();
        let entry = Entry { time_unix_nanos, session: None, command: Command::ServerRemove { id } };
        state.apply(index, last_term, &entry);
    }
    // First the id: should the rest fail, this server knows nobody and leads nothing, and can be recovered again. The
    // other way round it would lead, and the dead could come back to it.
    let cluster_id = entropy::uuid()?;
    let cluster = ClusterFile { cluster_id: cluster_id.clone(), ..ClusterFile::default() };
    cluster_file::keep(&data_dir, &cluster)?;
    let meta = SnapshotMeta { index, term: last_term, voters: vec![replica], ..SnapshotMeta::default() };
    dir.snapshots.write(&meta, &state)?;
    dir.log.compact(index)?;
    let min_index = first_index(state.api_index().0, state.date_unix_nanos(), clock::wall());
    // The raise is a log entry, so that the server applies it and tells the clients that wait at a lost index.
    let command = Command::IndexSkip { min_index };
    let data = Entry { time_unix_nanos: state.time_unix_nanos(), session: None, command }.encode();
    let entries = vec![LogEntry { index: Index(index.0 + 1), term: last_term, kind: 0, data }];
    dir.log.persist(&Persist { ticket: 0, entries, hard_state: None }).map_err(|error| error.to_string())?;
    Ok(Recovery { cluster_id, index })
}

#[cfg(test)]
mod tests;
