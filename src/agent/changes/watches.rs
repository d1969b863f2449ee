//! The reads of one instance that wait until it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::agent::machine::Agent;
use crate::api::service::agent_call::{AgentCall, Read};
use crate::base::id::CallId;
use crate::base::service::{Definition, SERVICES_PER_NODE_MAX};
use crate::base::time::Instant;

use super::program::ProgramCall;

/// Maximum number of reads that wait.
const WATCHES_MAX: usize = 2 * SERVICES_PER_NODE_MAX;

struct Watch {
    call: Box<ProgramCall>,
    ends_at: Instant,
    /// The definition that was last found to have the caller's hash.
    seen: Option<Arc<Definition>>,
}

#[derive(Default)]
pub(super) struct Watches {
    all: BTreeMap<CallId, Watch>,
    ends: BTreeSet<(Instant, CallId)>,
    /// The agent's count of replacements when all watches were last compared.
    compared: u64,
}

impl Watches {
    pub(super) fn is_full(&self) -> bool {
        self.all.len() >= WATCHES_MAX
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.ends.first().map(|(at, _)| *at)
    }

    pub(super) fn add(&mut self, now: Instant, mut call: Box<ProgramCall>) {
        let ends_at = now + Duration::from_nanos(call.request.query.max_query_time.unsigned_abs());
        call.json = Vec::new();
        self.ends.insert((ends_at, call.id));
        self.all.insert(call.id, Watch { call, ends_at, seen: None });
    }

    pub(super) fn remove(&mut self, id: CallId) -> Option<Box<ProgramCall>> {
        let watch = self.all.remove(&id)?;
        self.ends.remove(&(watch.ends_at, id));
        Some(watch.call)
    }

    /// Ends the waits of the watches that `has_ended` selects.
    fn end(&mut self, now: Instant, mut has_ended: impl FnMut(&mut Watch) -> bool) {
        for (id, watch) in &mut self.all {
            if watch.ends_at > now && has_ended(watch) {
                self.ends.remove(&(std::mem::replace(&mut watch.ends_at, now), *id));
                self.ends.insert((now, *id));
            }
        }
    }

    pub(super) fn end_all(&mut self, now: Instant) {
        self.end(now, |_| true);
    }

    /// Returns up to `most` of the reads that must be answered now. Their permissions are to be checked anew.
    #[expect(clippy::vec_box, reason = "the calls stay in their boxes")]
    pub(super) fn take_ended(&mut self, now: Instant, agent: Option<&Agent>, most: usize) -> Vec<Box<ProgramCall>> {
        match agent {
            None => self.end_all(now),
            Some(agent) if agent.checks().replacements != self.compared => {
                self.compared = agent.checks().replacements;
                self.end(now, |watch| {
                    let present = agent.shown_as(&watch.call.request.id).map(|one| Arc::clone(&one.definition));
                    let is_same = present.as_ref().zip(watch.seen.as_ref()).is_some_and(|(a, b)| Arc::ptr_eq(a, b));
                    watch.seen = present;
                    !is_same && !watch.call.has_known_hash(agent)
                });
            }
            Some(_) => {}
        }
        let ended = Vec::from_iter(self.ends.iter().take_while(|(at, _)| *at <= now).take(most).map(|(_, id)| *id));
        let mut calls = Vec::from_iter(ended.into_iter().filter_map(|id| self.remove(id)));
        let at_once = || AgentCall::Read(Read::Service(String::new()));
        calls.iter_mut().for_each(|call| (call.request.call, call.permissions) = (at_once(), None));
        calls
    }
}
