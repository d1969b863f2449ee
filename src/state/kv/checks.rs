//! Consul sessions that name checks of one node. The entry that makes such a check critical, or removes it, ends them.
//!
//! A snapshot has the checks of an earlier time. A session whose checks a restore fails gets a grace period instead, which
//! ends early if one of them is reported as critical.
//!
//! **Invariant:** a binding's session exists. Outside a grace period, all of its checks exist and none has failed.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet, Vector};

use crate::base::id::Index;
use crate::state::restore::Restoring;
use crate::state::section::{Section, tag};
use crate::state::service::Scope;
use crate::state::table::{EntryPosition, Table};
use crate::state::var::locks::Locks;
use crate::state::watch::WatchKey;
use crate::state::weight::Weight;
use crate::state::{Applied, State, refused};
use crate::wire::entry::check::CheckRecord;
use crate::wire::entry::kv::{KvSessionChecks, KvSessionSpec};
use crate::wire::entry::{Command, CommandTag};
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};
use crate::wire_structs;

use super::ties::{NEVER, RESTORE_GRACE};

pub(in crate::state) const MALFORMED: &str =
    "the checks of a Consul session are out of order, or the session is unknown";

/// Number of ended sessions that are kept for the leader's log.
const ENDINGS_MAX: usize = 256;

/// Returns Consul's error for a check that a node lacks.
pub(crate) fn missing_check(id: &str) -> String {
    format!("Missing check '{id}' registration")
}

fn critical_check(id: &str) -> String {
    format!("Check '{id}' is in critical state")
}

/// The end of a session by one of its checks.
#[derive(Clone, Debug)]
pub(crate) struct Ending {
    index: Index,
    pub(crate) spec: KvSessionSpec,
    pub(crate) held_keys: usize,
    pub(crate) cause: String,
}

wire_structs! {
    /// The binding of a session to checks. This is also its form in snapshots.
    pub struct Binding {
        /// ID of the session.
        session: Arc<str> = "s",
        /// The checks that end the session.
        checks: KvSessionChecks = "c",
        /// Log time until which the checks may recover from a restore, in nanoseconds.
        grace_end: Option<i64> = "g",
    }
}

/// The bindings, by session and by node.
#[derive(Clone, Debug, Default)]
pub(super) struct Bindings {
    by_session: Table<Binding>,
    /// The sessions by the key that every change to the instances or checks of their node touches.
    pub(super) by_node: OrdMap<WatchKey, OrdSet<Arc<str>>>,
    /// The ends of the grace periods, by session.
    pub(super) graces: Locks,
    weight: usize,
    /// The last sessions that their checks have ended. No snapshot has them, and no command depends on them.
    endings: Vector<Ending>,
}

impl Bindings {
    /// Adds or replaces a binding.
    fn put(&mut self, index: Index, binding: Binding) {
        let session = Arc::clone(&binding.session);
        self.remove(index, &session);
        self.by_node.entry(Scope::node(&binding.checks.node_id).watch_key()).or_default().insert(Arc::clone(&session));
        if let Some(end) = binding.grace_end {
            self.graces.put(Arc::clone(&session), end);
        }
        self.weight += binding.checks.weight();
        self.by_session.put(index, session, Arc::new(binding));
    }

    pub(super) fn remove(&mut self, index: Index, session: &str) {
        let Some(binding) = self.by_session.remove(index, session) else { return };
        self.graces.remove(session);
        self.weight -= binding.checks.weight();
        let key = Scope::node(&binding.checks.node_id).watch_key();
        if let Some(sessions) = self.by_node.get_mut(&key) {
            sessions.remove(session);
            if sessions.is_empty() {
                self.by_node.remove(&key);
            }
        }
    }
}

/// The checks of one node by ID, each with whether it has failed.
struct NodeChecks<'a>(BTreeMap<Cow<'a, str>, bool>);

impl<'a> NodeChecks<'a> {
    /// Collects the checks of a node and of its instances. Configured ones may share an ID, and then fail together.
    fn of(node_id: &str, state: &'a State, has_failed: fn(&CheckRecord<'_>) -> bool) -> NodeChecks<'a> {
        let of_node = state.node_report(node_id).map(|report| (None, &report.checks));
        let of_instances = state.instances_on(node_id).map(|it| (Some(it.consul_id()), &it.checks));
        let mut checks = BTreeMap::new();
        for (owner, list) in of_node.into_iter().chain(of_instances) {
            for record in list.iter() {
                *checks.entry(record.consul_id(owner)).or_default() |= has_failed(&record);
            }
        }
        NodeChecks(checks)
    }

    /// Collects the checks for the sessions that exist. A check that only lacks a result does not end one, or a short
    /// silence of its agent would.
    fn for_review(node_id: &str, state: &'a State) -> NodeChecks<'a> {
        NodeChecks::of(node_id, state, |record| record.is_critical() && !record.is_presumed)
    }

    /// Returns Consul's error for the first of the named checks that is missing or has failed.
    fn fault(&self, named: &KvSessionChecks) -> Option<String> {
        named.ids().find_map(|id| match self.0.get(id) {
            None => Some(missing_check(id)),
            Some(true) => Some(critical_check(id)),
            Some(false) => None,
        })
    }
}

impl State {
    /// Returns the checks that end a Consul session, if it names any.
    pub(crate) fn kv_session_checks(&self, session: &str) -> Option<&KvSessionChecks> {
        self.kv.bindings.by_session.row(session).map(|binding| &binding.checks)
    }

    /// Returns the weight of the checks that all Consul sessions name.
    pub(in crate::state) fn kv_checks_weight(&self) -> usize {
        self.kv.bindings.weight
    }

    /// Applies `KvSessionBind`. A known ID changes nothing.
    pub(in crate::state) fn bind_kv_session(
        &mut self,
        at: EntryPosition,
        spec: &KvSessionSpec,
        checks: &KvSessionChecks,
        is_tied: bool,
    ) -> Applied {
        if self.kv_session(&spec.id).is_some() {
            return Applied::default();
        }
        if checks.ids().next().is_some()
            && let Some(text) = NodeChecks::of(&checks.node_id, self, |record| record.is_critical()).fault(checks)
        {
            return refused(text);
        }
        let applied = match spec.lifetime {
            NEVER => self.open_kv_session(at, spec, is_tied.then_some(&checks.node_id)),
            _ => self.kv.create_session(at, spec),
        };
        if !applied.result.is_refusal() {
            let binding = Binding { session: Arc::clone(&spec.id), checks: checks.clone(), grace_end: None };
            self.kv.bindings.put(at.index, binding);
        }
        applied
    }

    /// Ends the sessions whose checks an entry has failed or removed, and the grace of those whose checks are back.
    pub(in crate::state) fn review_bindings(&mut self, at: EntryPosition, command: &Command, applied: &mut Applied) {
        let Bindings { by_session, by_node, .. } = &self.kv.bindings;
        let touched: BTreeSet<&Arc<str>> =
            applied.touched.keys.iter().filter_map(|key| by_node.get(key)).flatten().collect();
        let bindings = touched.into_iter().filter_map(|id| by_session.row(id));
        let verdicts = self.check(bindings.filter(|binding| binding.checks.ids().next().is_some()));
        let floor = self.kv.highest_floor();
        for (binding, fault) in verdicts {
            let cause = match (fault, binding.grace_end) {
                (fault, None) => fault,
                (Some(_), Some(_)) => self.reported_failure(command, &binding.checks),
                (None, Some(_)) => {
                    self.kv.bindings.put(at.index, Binding { grace_end: None, ..Binding::clone(&binding) });
                    None
                }
            };
            if let Some(cause) = cause {
                self.note_ending(at.index, &binding.session, cause);
                self.kv.end_session(at, &binding.session, applied);
            }
        }
        self.kv.wake_if_floor_rose(floor, applied);
    }

    /// Returns Consul's error for the first of the named checks that is critical by the word of this command.
    fn reported_failure(&self, command: &Command, named: &KvSessionChecks) -> Option<String> {
        let is_reported = |id: &&str| match command {
            // An agent publishes all its checks together.
            Command::ServicesCheck { update, .. } => update.node_id == named.node_id,
            _ => command.catalog_registrations().flat_map(|new| &new.checks).any(|it| it.id == *id),
        };
        let checks = NodeChecks::for_review(&named.node_id, self);
        named.ids().filter(is_reported).find(|id| checks.0.get(*id) == Some(&true)).map(critical_check)
    }

    /// Applies `KvSessionsExpire`, and notes the sessions whose grace periods end them.
    pub(in crate::state) fn expire_kv_sessions(&mut self, at: EntryPosition, ids: &[Arc<str>]) -> Applied {
        for id in ids {
            let is_over = |it: &&Arc<Binding>| it.grace_end.is_some_and(|end| end <= at.time_unix_nanos);
            if let Some((_, Some(cause))) =
                self.check(self.kv.bindings.by_session.row(id).filter(is_over).into_iter()).pop()
            {
                self.note_ending(at.index, id, cause);
            }
        }
        self.kv.expire(at, ids)
    }

    pub(super) fn note_ending(&mut self, index: Index, id: &Arc<str>, cause: String) {
        let (spec, held_keys) = (self.kv_session(id).map(|it| it.spec.clone()), self.kv_held_count(Some(id)));
        let endings = &mut self.kv.bindings.endings;
        endings.extend(spec.map(|spec| Ending { index, spec, held_keys, cause }));
        if endings.len() > ENDINGS_MAX {
            endings.pop_front();
        }
    }

    /// Returns the sessions that their checks have ended after an index, the last one first.
    pub(crate) fn kv_endings_after(&self, index: Index) -> impl Iterator<Item = &Ending> {
        self.kv.bindings.endings.iter().rev().take_while(move |ending| ending.index > index)
    }

    /// Returns each binding with the reason why its checks end the session, if they do.
    fn check<'a>(&self, bindings: impl Iterator<Item = &'a Arc<Binding>>) -> Vec<(Arc<Binding>, Option<String>)> {
        let (mut nodes, mut verdicts) = (BTreeMap::new(), Vec::new());
        for binding in bindings {
            let node_id = &binding.checks.node_id;
            let checks = nodes.entry(node_id).or_insert_with(|| NodeChecks::for_review(node_id, self));
            verdicts.push((Arc::clone(binding), checks.fault(&binding.checks)));
        }
        verdicts
    }
}

pub(in crate::state) const SECTION: Section = Section {
    tag: tag::KV_CHECKS,
    name: "checks of Consul sessions",
    introduced_with: Some(CommandTag::KvSessionBind),
    index: |state| state.kv.bindings.by_session.index(),
    rows: |state| Box::new(state.kv.bindings.by_session.rows().map(|binding| Binding::to_bytes(binding))),
    restore_row,
    restore_index: |state, index| state.kv.bindings.by_session.touch(index),
    reconcile,
    on_restore: |restored, current, _| restored.kv.bindings.by_session.touch(current.kv.bindings.by_session.index()),
    lower_indexes: |state, most| state.kv.bindings.by_session.lower(most, |_| None),
    listed_rows: |_| 0,
    nomad_rows: None,
};

/// Adds the bindings of the live sessions, which the section of the keys has carried over, and starts grace periods.
fn reconcile(restored: &mut State, current: &State, Restoring { at, .. }: Restoring) {
    let bindings = restored.kv.bindings.by_session.rows().chain(current.kv.bindings.by_session.rows());
    for (binding, fault) in restored.check(bindings) {
        let grace_end = fault.map(|_| at.time_unix_nanos.saturating_add(RESTORE_GRACE));
        restored.kv.bindings.put(at.index, Binding { grace_end, ..Binding::clone(&binding) });
    }
}

fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error(MALFORMED);
    let binding = Binding::decode(d)?;
    let is_in_order = state.kv.bindings.by_session.last().is_none_or(|(last, _)| *last < binding.session);
    if !is_in_order || state.kv_session(&binding.session).is_none() {
        return Err(malformed);
    }
    state.kv.bindings.put(Index(0), binding);
    Ok(())
}
