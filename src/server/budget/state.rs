//! Refuses the growth of a state that takes 3/8 of any member's `limits.memory`. The rest is for work in flight.
//!
//! The size is estimated from the state. The resident size would not do: it rises with the load, and need not fall after
//! a deletion.
//!
//! While the data is full, a write that adds nothing passes, and a small one may use a reserve of another eighth. Only
//! the leader knows who has used the reserve, so a new leader divides what is left of it.

use std::time::Duration;

use crate::api::memory::{agent_bytes, data_bytes, is_smallest_down, smallest_limit};
use crate::api::reserve::{Claim, InstanceReserve, Lack, Part, Writer};
use crate::api::{Ctx, portions};
use crate::base::health::Condition;
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::state::State;

use super::growth::{Growth, Purpose, Write};

const MEMORY: &str = "memory";
const AGENTS_REMEDY: &str = "purge the nodes that you do not know and require client certificates, delete variables \
                             or keys, or restart the servers with more memory";
/// Bytes of writes after which the state is measured again, and the least that a write counts as.
const MEASURE_AFTER_BYTES: usize = 256 * 1024;
const WRITE_BYTES_MIN: usize = 1024;
/// Bytes by which a known node can grow without being refused: its own events, a drain, and slightly longer attributes.
const NODE_RESERVE_BYTES: usize = 4096;
/// Size of a part of the reserve when nothing is left to divide, as after a restart with a lower limit, in bytes.
const PART_BYTES_MIN: usize = 64 * 1024;
/// Maximum size of a part, in bytes. It bounds the time for settling the part's account.
const PART_BYTES_MAX: usize = 8 << 20;
/// Minimum interval at which the accounts of the reserve are compared with the state.
const SETTLE_INTERVAL: Duration = Duration::from_secs(1);

/// The memory that the state takes.
#[derive(Default)]
pub(in crate::server) struct StateMemory {
    /// The size of the data when it was last measured.
    pub(in crate::server) data_bytes: usize,
    /// The reason why the data may not grow.
    all: Option<String>,
    /// With ACLs, the same for the data that needs no token. It may take two thirds of what the rest leaves, so that
    /// strangers who register nodes leave room for the other writes.
    of_agents: Option<String>,
    /// The size of that data when it last fitted its share, which other data can make smaller. It is 0 after a start
    /// during a shortage, or each restart would grant more room.
    agent_bytes_before: usize,
    /// The parts of the reserve. Each exists at the leader while the writes that it is for are short of memory.
    locks: Option<Part>,
    nodes: Option<Part>,
    administration: Option<Part>,
    /// The sizes up to which all data, and that of agents, may grow without a charge. Writes that overtake each other
    /// or offset one row against another can cause such growth, so beyond these sizes they are judged more strictly.
    tolerated_bytes: usize,
    tolerated_agent_bytes: usize,
    settled_at: Instant,
    unmeasured_bytes: usize,
}

/// Records whether some data is above `most`. `describe` explains a shortage, given the size at which it ends.
fn measure(cause: &mut Option<String>, bytes: usize, most: usize, describe: impl FnOnce(usize) -> String) {
    let resumes_at = most - most / 20;
    let allowed = if cause.is_some() { resumes_at } else { most };
    *cause = (bytes > allowed).then(|| describe(resumes_at));
}

/// Makes a part of the reserve exist exactly while it is needed.
fn provide(part: &mut Option<Part>, is_needed: bool, purpose: &'static str, bytes: usize) {
    *part = is_needed.then(|| part.take().unwrap_or_else(|| Part::new(purpose, 0)));
    // Deletions may have left more to divide.
    part.iter_mut().for_each(|part| part.bytes_max = part.bytes_max.max(bytes));
}

impl StateMemory {
    /// Measures the state, and returns the health condition if memory is short.
    pub(in crate::server) fn check(&mut self, state: &State, ctx: &Ctx) -> Option<Condition> {
        let (limit, server) = smallest_limit(ctx);
        let (note, remedy) = if state.restore_under_way().is_some() {
            (", counting the snapshot that is being restored", "wait until the restore has ended")
        } else if is_smallest_down(ctx) {
            let remedy = "start that server with more memory, remove it with \"holdfast operator raft remove-peer\", \
                          or delete variables, keys or nodes";
            (", which is down", remedy)
        } else {
            ("", "delete variables, keys or nodes, or restart the servers one at a time with more memory")
        };
        let cause = |what: &str, bytes: usize, part: &str, resumes_at: usize| {
            let ([mib, resumes_at], limit) =
                ([bytes, resumes_at].map(|it| it as f64 / f64::from(1 << 20)), limit >> 20);
            format!(
                "{what} takes about {mib:.1} MiB of memory; it has reached {part} of limits.memory ({limit} MiB) at server \
                 {server}{note}, and must shrink to {resumes_at:.1} MiB"
            )
        };
        let (bytes, most) = (data_bytes(state), portions::DATA.of(limit));
        self.data_bytes = bytes;
        measure(&mut self.all, bytes, most, |to| cause("the data", bytes, "3/8", to));
        let own = if ctx.server.acl_enabled { agent_bytes(state) } else { 0 };
        let share = most.saturating_sub(bytes.saturating_sub(own)) / 3 * 2;
        let own = if own > 0 { own + state.node_count() * NODE_RESERVE_BYTES } else { 0 };
        measure(&mut self.of_agents, own, share, |to| cause("the data of nodes and services", own, "its share", to));
        if self.of_agents.is_none() {
            self.agent_bytes_before = own;
        }
        let agent_excess = own.saturating_sub(share.max(self.agent_bytes_before));
        // The slack also covers the writes that are in flight when a shortage begins.
        let slack_bytes = most / 12;
        if self.locks.is_none() {
            self.tolerated_bytes = bytes + slack_bytes;
        }
        if self.nodes.is_none() {
            self.tolerated_agent_bytes = agent_bytes(state) + slack_bytes;
        }
        self.divide_reserve(ctx.is_leader, [bytes, most], agent_excess);
        self.unmeasured_bytes = 0;
        let (cause, effect, remedy) = match (&self.all, &self.of_agents) {
            (Some(cause), _) => (
                cause,
                "; writes that add data are refused, except small ones for locks, services and administration",
                remedy,
            ),
            (None, Some(cause)) => (cause, "; nodes and instances grow only from a small reserve", AGENTS_REMEDY),
            (None, None) => return None,
        };
        let parts = [&self.locks, &self.nodes, &self.administration].into_iter().flatten();
        let used_up = parts.filter(|part| part.is_used_up()).map(|part| format!("; {}", part.explain(Lack::UsedUp)));
        let cause =
            if ctx.is_leader { format!("{cause}{effect}{}", String::from_iter(used_up)) } else { cause.clone() };
        Some(Condition::degraded(MEMORY, cause, remedy))
    }

    /// Creates and drops the parts of the reserve. The data has `bytes` and may have `most`, and that of agents exceeds
    /// its share by `agent_excess`.
    fn divide_reserve(&mut self, is_leader: bool, [bytes, most]: [usize; 2], agent_excess: usize) {
        let third = (most + most / 8).saturating_sub(bytes.max(most)) / 3;
        let bounded = |part: usize| part.clamp(PART_BYTES_MIN, PART_BYTES_MAX);
        // Each new leader may grant the least size once more. That must end before the memory does.
        let for_tokens = |part| if bytes / 2 < most { bounded(part) } else { 0 };
        let is_full = is_leader && self.all.is_some();
        provide(&mut self.locks, is_full, "locks and sessions", for_tokens(third));
        provide(&mut self.administration, is_full, "administration", bounded(third));
        let of_nodes = if is_full { third } else { third.saturating_sub(agent_excess) };
        let is_short = is_full || (is_leader && self.of_agents.is_some());
        provide(&mut self.nodes, is_short, "nodes and instances", for_tokens(of_nodes));
    }

    /// Measures the state if a write of `bytes` may make a difference, and gives back to the reserve what is free again.
    pub(in crate::server) fn update(
        &mut self,
        now: Instant,
        state: &State,
        ctx: &Ctx,
        bytes: usize,
        is_unresolved: impl Fn(CallId) -> bool,
    ) {
        self.unmeasured_bytes += bytes.max(WRITE_BYTES_MIN);
        let is_short = self.all.is_some() || self.of_agents.is_some();
        if is_short || self.unmeasured_bytes >= MEASURE_AFTER_BYTES {
            self.check(state, ctx);
        }
        if is_short && now >= self.settled_at + SETTLE_INTERVAL {
            self.settled_at = now;
            for part in [&mut self.locks, &mut self.nodes, &mut self.administration].into_iter().flatten() {
                part.settle(state, &is_unresolved);
            }
        }
    }

    /// Returns the room for the handler of a publication, if instances may not grow freely.
    pub(in crate::server) fn instance_reserve(&mut self, state: &State) -> Option<InstanceReserve> {
        let (cause, part) = self.all.as_ref().or(self.of_agents.as_ref()).zip(self.nodes.as_mut())?;
        let allows_exchange = agent_bytes(state) <= self.tolerated_agent_bytes + part.used_bytes;
        if !allows_exchange {
            part.forget_removed();
        }
        Some(InstanceReserve { refusal: refusal(cause).into(), part: part.clone(), allows_exchange })
    }

    /// Charges a publication. Returns `false` if its handler must run again, because it counted on more room than there
    /// is now. `claims` is `None` if it knew of no shortage.
    pub(in crate::server) fn admit_publication(
        &mut self,
        call: CallId,
        write: Write<'_>,
        claims: Option<&[Claim]>,
        state: &State,
    ) -> bool {
        self.nodes.as_mut().is_none_or(|part| match claims {
            Some(claims) => part.take(claims, part.bytes_max, call).is_ok(),
            None => !write.may_grow(state),
        })
    }

    /// Charges any other write.
    ///
    /// # Errors
    /// The write adds more than there is room for.
    pub(in crate::server) fn admit(
        &mut self,
        call: CallId,
        write: Write<'_>,
        state: &State,
        ctx: &Ctx,
    ) -> Result<(), String> {
        let purpose = write.purpose();
        let is_of_agent = purpose == Purpose::Nodes && write.command.catalog_registrations().next().is_none();
        let cause = self.all.as_ref().or(self.of_agents.as_ref().filter(|_| is_of_agent));
        let Some(cause) = cause.filter(|_| write.may_grow(state)) else { return Ok(()) };
        let parts = [&self.locks, &self.nodes, &self.administration].into_iter().flatten();
        let is_wary = data_bytes(state) > self.tolerated_bytes + parts.map(|part| part.used_bytes).sum::<usize>();
        if is_wary && write.has_large_result() {
            return Err(refusal(cause));
        }
        let Growth { writer, claims } = write.growth(state, ctx, is_wary);
        if claims.is_empty() {
            return Ok(());
        }
        let own = match purpose {
            Purpose::Locks => self.locks.as_mut(),
            Purpose::Nodes => self.nodes.as_mut(),
            Purpose::Data | Purpose::Settings | Purpose::Access => None,
        };
        // Programs with a management token leave room for people, and those leave room for getting in.
        let quarters = match (purpose, writer) {
            (Purpose::Access, _) => 4,
            (Purpose::Settings, Writer::Administrator | Writer::Anybody) => 3,
            (_, Writer::Administrator) => 2,
            _ => 0,
        };
        let administration = self.administration.as_mut().filter(|_| quarters > 0).map(|part| (part, quarters));
        let mut error = refusal(cause);
        for (part, quarters) in own.map(|part| (part, 4)).into_iter().chain(administration) {
            match part.check_small(&claims).and_then(|()| part.take(&claims, part.bytes_max / 4 * quarters, call)) {
                Ok(()) => return Ok(()),
                Err(lack) => error = format!("{}; {}", refusal(cause), part.explain(lack)),
            }
        }
        Err(error)
    }
}

fn refusal(cause: &str) -> String {
    format!("writes are refused: {cause}")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::ServerEntry;
    use crate::api::tests::World;
    use crate::server::tests::rig::{Rig, registration};
    use crate::wire::entry::kv::{KvOp, KvVerb};
    use crate::wire::raft::disk::Shortage;

    #[test]
    fn a_follower_reports_data_that_is_too_large_for_it() {
        let (mut rig, mut ctx) = (Rig::new(), World::new().ctx);
        rig.call("Node.Register", &registration(1, "node"));
        (ctx.memory_bytes, ctx.is_leader) = (1024, false);
        let condition = StateMemory::default().check(&rig.current_state.load_full(), &ctx);
        assert_eq!(condition.map(|condition| condition.name), Some(MEMORY));
    }

    #[test]
    fn results_that_sessions_store_stop_growing_beyond_the_tolerated_size() {
        let (mut rig, ctx) = (Rig::new(), World::new().ctx);
        rig.call("Node.Register", &registration(1, "node"));
        let op = |verb| KvOp { verb, key: "a".into(), ..KvOp::default() };
        let command = crate::wire::entry::Command::KvTransact { ops: vec![op(KvVerb::GetTree), op(KvVerb::Delete)] };
        let write = Write { command: &command, level: Shortage::Reserve, body: &[], is_alone: true };
        for (tolerated_bytes, is_admitted) in [(1 << 20, true), (0, false)] {
            let mut memory = StateMemory { all: Some("full".to_owned()), tolerated_bytes, ..StateMemory::default() };
            assert_eq!(memory.admit(CallId(1), write, &rig.current_state.load(), &ctx).is_ok(), is_admitted);
        }
    }

    #[test]
    fn the_smallest_member_limits_growth() {
        let (mut rig, mut ctx) = (Rig::new(), World::new().ctx);
        rig.call("Node.Register", &registration(1, "node"));
        let (state, mut memory) = (rig.current_state.load_full(), StateMemory::default());
        for (is_member, memory_bytes, is_refused) in [(true, 100, true), (true, 0, false), (false, 100, false)] {
            let other = ServerEntry { name: "tiny".to_owned(), is_member, memory_bytes, ..ServerEntry::default() };
            ctx.servers = Arc::from([other]);
            memory.check(&state, &ctx);
            let cause = memory.all.as_ref();
            assert_eq!(cause.map(|text| text.contains("(0 MiB) at server tiny")), is_refused.then_some(true));
        }
    }
}
