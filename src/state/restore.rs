//! Snapshot restores through the log.
//!
//! Every replica collects a restore chunk by chunk. At the last entry, the snapshot replaces the state entirely or not
//! at all. Rule: R1.95.
//!
//! **Invariant:** a restored state has no index above the API index of the entry that ended the restore.

pub(crate) mod rebuilds;

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::Vector;
use ring::digest::{Context, SHA256};

use crate::base::id::Index;
use crate::state::operator::row;
use crate::state::section::{Rows, Section, fields, tag};
use crate::state::snapshot::StateReader;
use crate::state::table::EntryPosition;
use crate::state::watch::Touched;
use crate::state::{Applied, ApplyResult, State, refused};
use crate::wire::archive::MAX_STATE_BYTES;
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment};
use crate::wire::entry::restore::{RestoreBegin, RestoreChunk, RestoreEnd, Scope};
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded, owned};

/// Highest API index to which a restore may lead. The writes that follow stay below 2^53, up to which JSON numbers are
/// exact.
const MAX_RESTORED_INDEX: u64 = (1 << 53) - (1 << 50);

const NOT_UNDER_WAY: &str = "this restore is not under way any more";

/// The restore in progress, if any.
#[derive(Clone, Debug, Default)]
pub(super) struct Restore(Option<Staged>);

/// The part of a snapshot received so far. A clone shares the bytes.
#[derive(Clone)]
struct Staged {
    id: u64,
    total_bytes: u64,
    received_bytes: u64,
    chunks: Vector<Arc<[u8]>>,
}

impl std::fmt::Debug for Staged {
    /// Shows only the progress, never the contents.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Staged({} of {} bytes)", self.received_bytes, self.total_bytes)
    }
}

/// The entry that finishes a restore, as the tables need it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restoring {
    pub(super) at: EntryPosition,
    /// Whether the snapshot is newer than the current state, which then does not show what clients have seen.
    pub(super) is_ahead: bool,
}

impl Restoring {
    /// Returns a restored row with the index of the restore, unless clients can only have seen it as it is.
    pub(super) fn marked<T: Clone + PartialEq>(
        self,
        restored: &T,
        current: Option<&T>,
        modify_index: fn(&mut T) -> &mut u64,
    ) -> Option<T> {
        (self.is_ahead || current != Some(restored)).then(|| {
            let mut row = restored.clone();
            *modify_index(&mut row) = self.at.index.0;
            row
        })
    }
}

impl State {
    /// Returns the ID of the restore in progress, if any.
    pub(crate) fn restore_under_way(&self) -> Option<u64> {
        self.restore.0.as_ref().map(|staged| staged.id)
    }

    /// Returns the size of the snapshot that is being restored, or 0.
    pub(crate) fn restore_bytes(&self) -> u64 {
        self.restore.0.as_ref().map_or(0, |staged| staged.total_bytes)
    }

    /// Returns the part of that snapshot that the state holds already, in bytes.
    pub(crate) fn staged_restore_bytes(&self) -> u64 {
        self.restore.staged_bytes()
    }

    /// Applies `RestoreEnd`: replaces the state with the staged snapshot, if that is complete and valid.
    pub(super) fn end_restore(&mut self, end: &RestoreEnd) -> Applied {
        match self.restore.take(end) {
            Ok(restored) => self.replace_with(restored),
            Err(why) => return refused(why),
        }
        replaced()
    }

    /// Applies `RestoreFinish` and its variants. The entry's API index is raised to `min_index`, and above that of the
    /// snapshot.
    pub(super) fn finish_restore(
        &mut self,
        at: EntryPosition,
        end: &RestoreEnd,
        min_index: u64,
        scope: Scope,
    ) -> Applied {
        self.restore.take(end).map_or_else(refused, |restored| self.take_over(at, restored, min_index, scope, ""))
    }

    /// Applies `RestoreScoped`.
    pub(super) fn finish_scoped_restore(
        &mut self,
        at: EntryPosition,
        end: &RestoreEnd,
        min_index: u64,
        scope: Scope,
        cluster: &str,
    ) -> Applied {
        self.restore.take(end).map_or_else(refused, |mut restored| {
            let mut next = self.clone();
            if next.rebuild_from(cluster).is_some() {
                next.take_revocations(at, &restored);
            }
            restored.drop_revoked_nodes(&next, at, cluster.is_empty());
            let applied = next.take_over(at, restored, min_index, scope, cluster);
            if !applied.result.is_refusal() {
                *self = next;
            }
            applied
        })
    }

    /// Removes from a snapshot the nodes and instances of the agents that the `current` state has revoked. If the
    /// snapshot `is_own`, those include the agents whose enrolments have been removed since their revocation.
    fn drop_revoked_nodes(&mut self, current: &State, at: EntryPosition, is_own: bool) {
        let is_agent = |row: &&Enrolment| row.role == EnrolledRole::Agent;
        let agents = || current.enrolments().filter(is_agent);
        let in_force: BTreeSet<_> =
            agents().filter(|row| row.revoked_at.is_none()).map(|row| &row.machine_id).collect();
        let saved = self.enrolments().filter(is_agent).filter(|_| is_own && current.authorities().is_some());
        let revoked = agents().chain(saved).filter(|row| !in_force.contains(&row.machine_id));
        let ids: Vec<_> = revoked.filter_map(|row| Some(self.node_of_agent(row)?.id.to_string())).collect();
        if !ids.is_empty() {
            let applied = self.nodes.deregister(at, &ids);
            self.liveness.follow_nodes(at.index, &applied);
            self.follow_nodes(at, applied);
        }
    }

    /// Returns the state of a new cluster whose first entry, of this time, has restored a snapshot of `cluster`.
    ///
    /// # Errors
    /// The index would be too high.
    pub(crate) fn rebuilt_from(
        snapshot: State,
        cluster: &str,
        unix_nanos: i64,
        min_index: u64,
    ) -> Result<State, String> {
        let mut state = State { index: Index(1), time_unix_nanos: unix_nanos, ..State::new() };
        state.acl.deletions.start(state.index);
        let at = EntryPosition { index: state.index, time_unix_nanos: unix_nanos, date_unix_nanos: unix_nanos };
        if snapshot.migration_may_grant_history() {
            state.begin_key_history(at);
        }
        match state.take_over(at, snapshot, min_index, Scope::All, cluster).result {
            ApplyResult::Refused(why) => Err(why),
            _ => Ok(state),
        }
    }

    /// Replaces the state with a snapshot. Unless `cluster` is empty, records that as a rebuild from the named cluster.
    fn take_over(
        &mut self,
        at: EntryPosition,
        mut restored: State,
        min_index: u64,
        scope: Scope,
        cluster: &str,
    ) -> Applied {
        let saved = restored.api_index();
        let index = at.index.max(Index(min_index.max(saved.0.saturating_add(1))));
        if index.0 > MAX_RESTORED_INDEX {
            return refused(format!("the index would rise to {index}, and the limit is {MAX_RESTORED_INDEX}"));
        }
        self.offsets.raise_index(at.index, index);
        let (is_ahead, at) = (saved >= at.index, EntryPosition { index, ..at });
        let merged = self.rebuild_from(cluster).filter(|_| scope == Scope::DataAndLaterAcls);
        let brings_acls = scope == Scope::All || merged.is_some();
        let keeps_history = matches!(scope, Scope::Data | Scope::DataAndLaterAcls);
        if !brings_acls {
            restored.acl = self.acl.clone();
        }
        if keeps_history {
            // The leader re-encrypts the rows under a key that is not listed.
            restored.signing_keys.retain(|key| !self.is_key_removed(&key.key_id));
        }
        let saved_keys = State { kv: restored.kv.clone(), key_history: restored.key_history.clone(), ..State::new() };
        restored.reconcile(self, Restoring { at, is_ahead });
        if let Some(rebuild) = merged {
            let later = std::mem::replace(&mut restored.acl, self.acl.clone());
            restored.acl.merge(&later, rebuild, index, self.policy_rewrite());
        }
        // In an entry of its own, the migration would pass for a change that was made after the rebuild.
        if !cluster.is_empty() && restored.has_policies() {
            restored.acl.migrate_policies(index, self.policy_rewrite());
        }
        restored.follow_restore([&saved_keys, &*self], at, keeps_history);
        if !cluster.is_empty() {
            self.rebuilds.note(index, cluster, saved, brings_acls);
        }
        self.replace_with(restored);
        replaced()
    }

    /// Applies `IndexRaise`.
    pub(super) fn raise_index(&mut self, at: EntryPosition, min_index: u64) -> Applied {
        if min_index > MAX_RESTORED_INDEX {
            return refused(format!("the index would rise to {min_index}, and the limit is {MAX_RESTORED_INDEX}"));
        }
        if min_index > at.index.0 {
            self.offsets.raise_index(at.index, Index(min_index));
        }
        Applied::default()
    }
}

impl Restore {
    /// Returns the bytes that a restore in progress has received.
    pub(super) fn staged_bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |staged| staged.received_bytes)
    }

    /// Frees the bytes received so far, for a reader that only checks the rows.
    pub(super) fn drop_chunks(&mut self) {
        self.0.iter_mut().for_each(|staged| staged.chunks.clear());
    }

    pub(super) fn begin(&mut self, begin: &RestoreBegin) -> Applied {
        if begin.total_bytes > MAX_STATE_BYTES {
            return refused(format!("state in snapshot is larger than {MAX_STATE_BYTES} bytes"));
        }
        self.0 =
            Some(Staged { id: begin.id, total_bytes: begin.total_bytes, received_bytes: 0, chunks: Vector::new() });
        Applied::default()
    }

    pub(super) fn add_chunk(&mut self, chunk: &RestoreChunk) -> Applied {
        let Some(staged) = self.0.as_mut().filter(|staged| staged.id == chunk.id) else {
            return refused(NOT_UNDER_WAY);
        };
        let after = staged.received_bytes.saturating_add(chunk.bytes.0.len() as u64);
        if chunk.offset != staged.received_bytes || after > staged.total_bytes {
            return refused("bytes of the snapshot are missing or too many");
        }
        staged.received_bytes = after;
        staged.chunks.push_back(chunk.bytes.0.as_slice().into());
        Applied::default()
    }

    /// Ends the restore, whether or not it is valid, and returns its state.
    fn take(&mut self, end: &RestoreEnd) -> Result<State, String> {
        let staged = self.0.take_if(|staged| staged.id == end.id).ok_or(NOT_UNDER_WAY)?;
        if staged.received_bytes != staged.total_bytes {
            return Err(format!("snapshot has {} of {} bytes", staged.received_bytes, staged.total_bytes));
        }
        let mut sum = Context::new(&SHA256);
        staged.chunks.iter().for_each(|chunk| sum.update(chunk));
        if sum.finish().as_ref() != end.sha256.0 {
            return Err("checksum of the snapshot is wrong".to_owned());
        }
        let mut reader = StateReader::new();
        let read = staged.chunks.into_iter().try_for_each(|chunk| reader.take(&chunk));
        read.and_then(|()| reader.finish()).map_err(|error| error.to_string())
    }
}

fn replaced() -> Applied {
    Applied { touched: Touched { everything: true, ..Touched::default() }, ..Applied::default() }
}

/// Tags of rows. Never reuse one.
const ROW_RESTORE: u64 = 3;
const ROW_CHUNK: u64 = 4;

/// Snapshot section of a restore in progress: its ID and size, then its chunks.
pub(super) const SECTION: Section = Section {
    tag: tag::RESTORE,
    name: "restore",
    introduced_with: None,
    index: |_| Index(0),
    rows,
    restore_row,
    restore_index: |_, _| {},
    reconcile: |_, _, _| {},
    on_restore: |restored, _, _| restored.restore = Restore::default(),
    lower_indexes: |_, _| {},
    listed_rows: |_| 0,
    nomad_rows: None,
};

fn rows(state: &State) -> Rows<'_> {
    let staged = || state.restore.0.iter();
    let begin =
        staged().map(|staged| row(ROW_RESTORE, &RestoreBegin { id: staged.id, total_bytes: staged.total_bytes }));
    let chunks = staged().flat_map(|staged| &staged.chunks).map(|chunk| {
        owned(|e| {
            e.array(2);
            e.u64(ROW_CHUNK);
            e.bytes(chunk);
        })
    });
    Box::new(begin.chain(chunks))
}

fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error("a row of a restore is malformed");
    let restore = &mut state.restore;
    let applied = fields(d, 2, |d| {
        Ok(match d.u64()? {
            ROW_RESTORE => restore.begin(&Msg::decode(d)?),
            ROW_CHUNK => {
                let Some(staged) = &restore.0 else { return Err(malformed.clone()) };
                let (id, offset) = (staged.id, staged.received_bytes);
                restore.add_chunk(&RestoreChunk { id, offset, bytes: Msg::decode(d)? })
            }
            _ => return Err(malformed.clone()),
        })
    })?;
    if applied.result == ApplyResult::Done { Ok(()) } else { Err(malformed) }
}
