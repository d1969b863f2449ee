//! Refuses the growth of a state that takes 3/8 of any member's `limits.memory`. The rest is for work in flight.
//!
//! The size is estimated from the state. The resident size would not do: it rises with the load, and need not fall after
//! a deletion.

use crate::api::memory::{agent_bytes, smallest_limit, state_bytes};
use crate::api::{Ctx, ServerStatus, portions};
use crate::base::health::Condition;
use crate::state::State;

const MEMORY: &str = "memory";
const AGENTS_REMEDY: &str = "purge the nodes that you do not know and require client certificates, delete variables \
                             or keys, or restart the servers with more memory";
/// Bytes of writes after which the state is measured again, and the least that a write counts as.
const MEASURE_AFTER_BYTES: usize = 256 * 1024;
const WRITE_BYTES_MIN: usize = 1024;
/// Bytes by which a known node can grow without being refused: its own events, a drain, and slightly longer attributes.
const NODE_RESERVE_BYTES: usize = 4096;

/// The memory that the state takes.
#[derive(Default)]
pub(in crate::server) struct StateMemory {
    all: Fill,
    /// With ACLs, the part that needs no token. It may take two thirds of what the rest leaves, so that strangers who
    /// register nodes leave room for the other writes.
    of_agents: Fill,
    /// The size of that part when it last fitted its share, which other data can make smaller. It is 0 after a start
    /// during a shortage, or each restart would grant more room.
    agent_bytes_before: usize,
    unmeasured_bytes: usize,
}

/// The fill level of some data against its cap.
#[derive(Default)]
struct Fill {
    /// The reason why a leader refuses growth.
    cause: Option<String>,
    /// Whether the data has grown by another eighth, so that favoured writes are refused too.
    is_overfull: bool,
}

impl Fill {
    /// Records the size of the data, and those above which it is full and overfull. `cause` describes a shortage, given the
    /// size at which it ends.
    fn measure(&mut self, bytes: usize, [most, utmost]: [usize; 2], cause: impl FnOnce(usize) -> String) {
        let resumes_at = most - most / 20;
        let allowed = if self.cause.is_some() { resumes_at } else { most };
        *self = Fill { cause: (bytes > allowed).then(|| cause(resumes_at)), is_overfull: bytes > utmost };
    }
}

/// A write that may enlarge the state.
#[derive(Clone, Copy)]
pub(in crate::server) struct Growth {
    pub(in crate::server) bytes: usize,
    /// Whether it keeps a known node or instance alive.
    pub(in crate::server) is_favoured: bool,
    /// Whether it writes a node or an instance.
    pub(in crate::server) is_of_agent: bool,
}

impl StateMemory {
    /// Measures the state, and returns the health condition if memory is short.
    pub(in crate::server) fn check(&mut self, state: &State, ctx: &Ctx) -> Option<Condition> {
        let (limit, server) = smallest_limit(ctx);
        let mut smallest = ctx.servers.iter().filter(|it| it.is_member && it.memory_bytes == limit as u64);
        let (note, remedy) = if smallest.any(|it| it.name == server && it.status != ServerStatus::Alive) {
            let remedy = "start that server with more memory, remove it with \"holdfast operator raft remove-peer\", \
                          or delete variables, keys or nodes";
            (", which is down", remedy)
        } else {
            ("", "delete variables, keys or nodes, or restart the servers with more memory")
        };
        let cause = |what: &str, bytes: usize, part: &str, resumes_at: usize| {
            let ([mib, resumes_at], limit) =
                ([bytes, resumes_at].map(|it| it as f64 / f64::from(1 << 20)), limit >> 20);
            format!(
                "{what} takes about {mib:.1} MiB of memory; it has reached {part} of limits.memory ({limit} MiB) at server \
                 {server}{note}, and must shrink to {resumes_at:.1} MiB"
            )
        };
        let (bytes, most) = (state_bytes(state), portions::DATA.of(limit));
        self.all.measure(bytes, [most, most + most / 8], |to| cause("the data", bytes, "3/8", to));
        let own = if ctx.server.acl_enabled { agent_bytes(state) } else { 0 };
        let share = most.saturating_sub(bytes.saturating_sub(own)) / 3 * 2;
        let own = if own > 0 { own + state.node_count() * NODE_RESERVE_BYTES } else { 0 };
        let base = share.max(self.agent_bytes_before);
        // A few small instances need more than an eighth of their size to get metadata.
        let utmost = base + (base / 8).max(most / 64);
        self.of_agents
            .measure(own, [share, utmost], |to| cause("the data of nodes and services", own, "its share", to));
        if self.of_agents.cause.is_none() {
            self.agent_bytes_before = own;
        }
        self.unmeasured_bytes = 0;
        let (cause, effect, remedy) = match (&self.all.cause, &self.of_agents.cause) {
            (Some(cause), _) => (cause, "; only deletions, lock renewals, heartbeats, checks and drains go on", remedy),
            (None, Some(cause)) => (cause, "; new nodes and instances are refused", AGENTS_REMEDY),
            (None, None) => return None,
        };
        let is_overfull = self.all.is_overfull || self.of_agents.is_overfull;
        let more = if is_overfull { ", and an instance that grows becomes unhealthy" } else { "" };
        let cause = if ctx.is_leader { format!("{cause}{effect}{more}") } else { cause.clone() };
        Some(Condition::degraded(MEMORY, cause, remedy))
    }

    /// Returns the error for a write, if it is refused.
    pub(in crate::server) fn refusal(&mut self, state: &State, ctx: &Ctx, growth: Growth) -> Option<String> {
        self.unmeasured_bytes += growth.bytes.max(WRITE_BYTES_MIN);
        let is_short = self.all.cause.is_some() || (growth.is_of_agent && self.of_agents.cause.is_some());
        if is_short || self.unmeasured_bytes >= MEASURE_AFTER_BYTES {
            self.check(state, ctx);
        }
        let fills = || [Some(&self.all), growth.is_of_agent.then_some(&self.of_agents)].into_iter().flatten();
        let cause = fills().find_map(|fill| fill.cause.as_ref())?;
        (!growth.is_favoured || fills().any(|fill| fill.is_overfull)).then(|| format!("writes are refused: {cause}"))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::ServerEntry;
    use crate::api::tests::World;
    use crate::server::tests::rig::{Rig, registration};

    #[test]
    fn a_follower_reports_data_that_is_too_large_for_it() {
        let (mut rig, mut ctx) = (Rig::new(), World::new().ctx);
        rig.call("Node.Register", &registration(1, "node"));
        (ctx.memory_bytes, ctx.is_leader) = (1024, false);
        let condition = StateMemory::default().check(&rig.current_state.load_full(), &ctx);
        assert_eq!(condition.map(|condition| condition.name), Some(MEMORY));
    }

    #[test]
    fn the_smallest_member_limits_growth() {
        let (mut rig, mut ctx) = (Rig::new(), World::new().ctx);
        rig.call("Node.Register", &registration(1, "node"));
        let (state, mut memory) = (rig.current_state.load_full(), StateMemory::default());
        for (is_member, memory_bytes, is_refused) in [(true, 100, true), (true, 0, false), (false, 100, false)] {
            let other = ServerEntry { name: "tiny".to_owned(), is_member, memory_bytes, ..ServerEntry::default() };
            ctx.servers = Arc::from([other]);
            let growth = Growth { bytes: MEASURE_AFTER_BYTES, is_favoured: false, is_of_agent: false };
            let refusal = memory.refusal(&state, &ctx, growth);
            assert_eq!(refusal.map(|text| text.contains("(0 MiB) at server tiny")), is_refused.then_some(true));
        }
    }
}
