//! The oracle: reference copies of the log, kept apart from the disks and never compacted. Each host has one of the
//! entries it wrote, and the simulation has one of the entries that any server applied. A replay of the latter gives
//! the state that every server must have.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use crate::base::id::Index;
use crate::consensus::{LogEntry, Recovered};
use crate::state::State;
use crate::state::events::Events;
use crate::state::node::NodeStatus;
use crate::state::secret::commands::{Source, with_digests};
use crate::state::service::Instance;
use crate::state::watch::Touched;
use crate::state::{Applied, ApplyResult, snapshot};
use crate::wire::entry::session::SessionStamp;
use crate::wire::entry::{Command, Entry as WireEntry};

use super::clients::services::Listed;

/// A reference copy of the log.
#[derive(Clone, Debug, Default)]
pub struct Oracle {
    entries: BTreeMap<u64, LogEntry>,
    /// Entries overwritten since the last sync, which a crash may bring back.
    replaced: BTreeMap<u64, LogEntry>,
}

/// The effect of one entry in a replay of the log.
#[derive(Clone, Debug)]
pub struct Step {
    /// The entry's API index.
    pub index: u64,
    /// The entry's log time, in nanoseconds.
    pub time: i64,
    /// The entry's date, in nanoseconds since the Unix epoch.
    pub date: i64,
    /// If the entry ended a restore, the API index of the snapshot and the state after it.
    pub restored: Option<(u64, State)>,
    /// The entry's command, or a no-op if its session made the state skip it.
    pub command: Command,
    /// The tag of the command that the entry holds, even if it was skipped.
    pub tag: u64,
    /// The entry's session ID and sequence number.
    pub stamp: Option<SessionStamp>,
    /// The result of applying the entry.
    pub result: ApplyResult,
    /// The events that the entry produced.
    pub events: Events,
    /// Paths of variables that came, went, or have a new index.
    pub vars: Vec<String>,
    /// Names of the services whose listed instances changed.
    pub services: Vec<String>,
    /// The nodes table was written.
    pub touched_nodes: bool,
    /// IDs of the nodes that were created, deleted or modified.
    pub touched: Vec<String>,
    /// The nodes in `touched` that exist and are not down.
    pub alive: Vec<String>,
}

impl Oracle {
    /// Records written entries. Each replaces the entry at its index and all later ones.
    pub fn write(&mut self, entries: &[LogEntry]) {
        for entry in entries {
            self.replaced.append(&mut self.entries.split_off(&entry.index.0));
            self.entries.insert(entry.index.0, entry.clone());
        }
    }

    /// Records a sync, after which overwritten entries cannot come back.
    pub fn synced(&mut self) {
        self.replaced.clear();
    }

    /// Reconciles the log with what a starting process recovered, dropping entries that the disk lost.
    ///
    /// # Errors
    /// Fails if the disk returned an entry that was never written.
    pub fn recover(&mut self, recovered: &Recovered) -> Result<(), String> {
        let snapshot = recovered.snapshot.as_ref().map_or(0, |(meta, _)| meta.index.0);
        let last = recovered.entries.last().map_or(snapshot, |entry| entry.index.0);
        drop(self.entries.split_off(&(last + 1)));
        let replaced = std::mem::take(&mut self.replaced);
        for entry in &recovered.entries {
            // The entry that overwrote it was never synced.
            if replaced.get(&entry.index.0) == Some(entry) {
                self.entries.insert(entry.index.0, entry.clone());
            }
            if self.entries.get(&entry.index.0) != Some(entry) {
                return Err(format!("the disk gives another entry {} than was written", entry.index));
            }
        }
        Ok(())
    }

    /// Checks that a recovered snapshot matches a replay of the log.
    ///
    /// # Errors
    /// Names the snapshot that differs.
    pub fn check_snapshot(&self, recovered: &Recovered) -> Result<(), String> {
        match &recovered.snapshot {
            Some((meta, state)) if state.digest() != self.replay_to(meta.index.0).digest() => {
                Err(format!("the snapshot at {} is not what the log says", meta.index))
            }
            _ => Ok(()),
        }
    }

    /// Records that a server applied this entry.
    ///
    /// # Errors
    /// Fails if a different entry was applied at the same index.
    pub(crate) fn witness(&mut self, entry: &LogEntry) -> Result<(), String> {
        match self.entries.entry(entry.index.0) {
            Entry::Vacant(place) => drop(place.insert(entry.clone())),
            Entry::Occupied(known) if known.get() == entry => {}
            Entry::Occupied(known) => {
                let (index, first, second) = (entry.index, known.get().term, entry.term);
                return Err(format!("entry {index} of term {second} was applied, before it was one of term {first}"));
            }
        }
        Ok(())
    }

    /// The entry at an index, as it was written.
    pub fn get(&self, index: u64) -> Option<&LogEntry> {
        self.entries.get(&index)
    }

    /// Removes the entries after `last`, which a database has lost.
    pub(super) fn truncate(&mut self, last: u64) {
        drop(self.entries.split_off(&(last + 1)));
    }

    /// Removes all entries, after a snapshot has replaced them.
    pub fn clear(&mut self) {
        self.entries.clear();
        self.replaced.clear();
    }

    /// The last index.
    pub fn last(&self) -> u64 {
        self.entries.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// Decodes the entry at an index.
    pub fn entry(&self, index: u64) -> Option<WireEntry> {
        self.entries.get(&index).filter(|entry| entry.kind == 0).and_then(|entry| WireEntry::decode(&entry.data).ok())
    }

    /// The state after all entries up to an index.
    pub fn replay_to(&self, last: u64) -> State {
        let mut state = State::new();
        for entry in self.entries.range(..=last).map(|(_, entry)| entry) {
            apply(&mut state, entry);
        }
        state
    }

    /// Returns the log index of each entry, in the order of [`Oracle::replay`].
    pub(super) fn indexes(&self) -> impl Iterator<Item = u64> {
        self.entries.keys().copied()
    }

    /// Returns the state after each entry, in the order of [`Oracle::replay`].
    pub(super) fn states(&self) -> impl Iterator<Item = State> {
        self.entries.values().scan(State::new(), |state, entry| {
            apply(state, entry);
            Some(state.clone())
        })
    }

    /// Like [`Oracle::states`], each with the data that its entry has changed.
    pub(super) fn changes(&self) -> impl Iterator<Item = (State, Touched)> {
        self.entries.values().scan(State::new(), |state, entry| {
            let (.., applied) = apply(state, entry);
            Some((state.clone(), applied.touched))
        })
    }

    /// Replays the log and returns the effect of each entry, in order.
    pub fn replay(&self) -> Vec<Step> {
        let mut state = State::new();
        let (mut steps, mut staged) = (Vec::new(), Vec::new());
        for entry in self.entries.values() {
            let before = state.clone();
            let (command, stamp, applied) = apply(&mut state, entry);
            let is_passed_over = matches!(applied.result, ApplyResult::Repeated(_) | ApplyResult::OutOfPlace(_));
            let tag = command.tag();
            let command = if is_passed_over { Command::Noop } else { command };
            match &command {
                Command::RestoreBegin(_) => staged.clear(),
                Command::RestoreChunk(chunk) if !applied.result.is_refusal() => staged.extend(&chunk.bytes.0),
                _ => {}
            }
            let saved = applied.touched.everything.then(|| snapshot::read(&staged).ok()).flatten();
            let ids: BTreeSet<&str> = before.nodes_from("").chain(state.nodes_from("")).map(|node| &*node.id).collect();
            let modified = |state: &State, id: &str| state.node(id).map(|node| node.modify_index);
            let touched: Vec<String> =
                ids.into_iter().filter(|id| modified(&before, id) != modified(&state, id)).map(str::to_owned).collect();
            let vars = changed_vars(&before, &state);
            let is_alive = |id: &&String| state.node(id).is_some_and(|node| node.status != NodeStatus::Down);
            let alive = touched.iter().filter(is_alive).cloned().collect();
            steps.push(Step {
                alive,
                index: state.api_index().0,
                time: state.time_unix_nanos(),
                date: state.date_unix_nanos(),
                restored: saved.map(|saved| (saved.api_index().0, state.clone())),
                vars,
                services: changed_services(&before, &state),
                command,
                tag,
                stamp,
                result: applied.result,
                events: applied.events,
                touched_nodes: before.nodes_index() != state.nodes_index(),
                touched,
            });
        }
        steps
    }
}

fn changed_vars(before: &State, after: &State) -> Vec<String> {
    let indexes = |state: &State| -> BTreeMap<String, u64> {
        state.vars_from("", "").map(|var| (var.path.to_string(), var.modify_index)).collect()
    };
    let (before, after) = (indexes(before), indexes(after));
    let paths: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    paths.into_iter().filter(|path| before.get(*path) != after.get(*path)).cloned().collect()
}

/// Returns the results of the plain lookups by ID: the listed instances, or else a service's unconfirmed ones.
pub(super) fn listed(state: &State) -> BTreeMap<String, Listed> {
    let has_live = |one: &Instance| state.instances_beside(&one.spec.name).any(|other| other.is_listed());
    instances_where(state, |one| one.is_listed() || (one.is_unconfirmed() && !has_live(one)))
}

fn instances_where(state: &State, is_wanted: impl Fn(&Instance) -> bool) -> BTreeMap<String, Listed> {
    let seen = |Instance { spec, node, modify_index, .. }: &Instance| Listed {
        service: spec.name.service.to_string(),
        node_id: node.id.to_string(),
        address: spec.address.to_string(),
        port: spec.port.into(),
        tags: spec.tags.iter().map(ToString::to_string).collect(),
        modify_index: *modify_index,
    };
    state.instances_from("").filter(|one| is_wanted(one)).map(|one| (one.spec.name.id.to_string(), seen(one))).collect()
}

fn changed_services(before: &State, after: &State) -> Vec<String> {
    let [before, after] = [before, after].map(|state| instances_where(state, Instance::may_be_returned));
    let changed = before.iter().chain(&after).filter(|(id, _)| before.get(*id) != after.get(*id));
    changed.map(|(_, one)| one.service.clone()).collect()
}

fn apply(state: &mut State, entry: &LogEntry) -> (Command, Option<SessionStamp>, Applied) {
    let noop = WireEntry { time_unix_nanos: state.time_unix_nanos(), session: None, command: Command::Noop };
    let read = match entry.kind {
        0 if !entry.data.is_empty() => WireEntry::decode(&entry.data).unwrap_or_else(|_| noop.clone()),
        _ => noop,
    };
    let applied = state.apply(Index(entry.index.0), entry.term, &read);
    // The checkers see every command with digests, whether it precedes the conversion or follows it.
    let command = with_digests(read.command.inner().clone(), Source::Log, |_, _| None);
    (command.inner().clone(), read.session, applied)
}
