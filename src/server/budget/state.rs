//! Refuses the growth of a state that takes 3/8 of any member's `limits.memory`. The rest is for work in flight.
//!
//! The size is estimated from the state. The resident size would not do: it rises with the load, and need not fall after
//! a deletion.

use crate::api::memory::{smallest_limit, state_bytes};
use crate::api::{Ctx, ServerStatus, portions};
use crate::base::health::Condition;
use crate::state::State;

const MEMORY: &str = "memory";
/// Bytes of writes after which the state is measured again, and the least that a write counts as.
const MEASURE_AFTER_BYTES: usize = 256 * 1024;
const WRITE_BYTES_MIN: usize = 1024;

/// The memory that the state takes.
#[derive(Default)]
pub(in crate::server) struct StateMemory {
    /// The reason why a leader refuses growth.
    cause: Option<String>,
    /// Whether the state has grown by another eighth, so that favoured writes are refused too.
    is_overfull: bool,
    unmeasured_bytes: usize,
}

impl StateMemory {
    /// Measures the state, and returns the health condition if memory is short.
    pub(in crate::server) fn check(&mut self, state: &State, ctx: &Ctx) -> Option<Condition> {
        let (limit, server) = smallest_limit(ctx);
        let (bytes, most) = (state_bytes(state), portions::DATA.of(limit));
        let resumes_at = most - most / 20;
        let allowed = if self.cause.take().is_some() { resumes_at } else { most };
        (self.unmeasured_bytes, self.is_overfull) = (0, bytes > most + most / 8);
        if bytes <= allowed {
            return None;
        }
        let mut smallest = ctx.servers.iter().filter(|it| it.is_member && it.memory_bytes == limit as u64);
        let (note, remedy) = if smallest.any(|it| it.name == server && it.status != ServerStatus::Alive) {
            let remedy = "start that server with more memory, remove it with \"holdfast operator raft remove-peer\", \
                          or delete variables, keys or nodes";
            (", which is down", remedy)
        } else {
            ("", "delete variables, keys or nodes, or restart the servers with more memory")
        };
        let cause = format!(
            "the data takes about {} MiB of memory; it has reached 3/8 of limits.memory ({} MiB) at server \
             {server}{note}, and must shrink to {} MiB",
            bytes >> 20,
            limit >> 20,
            resumes_at >> 20
        );
        let effect = if ctx.is_leader { "; only deletions, lock renewals and heartbeats go on" } else { "" };
        let cause = format!("{}{effect}", self.cause.insert(cause));
        Some(Condition::degraded(MEMORY, cause, remedy))
    }

    /// Returns the error for a write of `bytes` that may enlarge the state, if it is refused. A write that keeps a
    /// known node or instance alive `is_favoured`.
    pub(in crate::server) fn refusal(
        &mut self,
        state: &State,
        ctx: &Ctx,
        bytes: usize,
        is_favoured: bool,
    ) -> Option<String> {
        self.unmeasured_bytes += bytes.max(WRITE_BYTES_MIN);
        if self.cause.is_some() || self.unmeasured_bytes >= MEASURE_AFTER_BYTES {
            self.check(state, ctx);
        }
        self.cause
            .as_ref()
            .filter(|_| !is_favoured || self.is_overfull)
            .map(|cause| format!("writes are refused: {cause}"))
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
            let refusal = memory.refusal(&state, &ctx, MEASURE_AFTER_BYTES, false);
            assert_eq!(refusal.map(|text| text.contains("(0 MiB) at server tiny")), is_refused.then_some(true));
        }
    }
}
