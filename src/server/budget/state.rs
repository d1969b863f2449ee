//! Refuses the growth of a state that takes half of `limits.memory`. The other half is for work in flight.
//!
//! The size is estimated from the state. The resident size would not do: it rises with the load, and need not fall after
//! a deletion.

use crate::api::memory::state_bytes;
use crate::api::{Ctx, ServerEntry};
use crate::base::health::Condition;
use crate::state::State;

const MEMORY: &str = "memory";
/// Bytes of writes after which the state is measured again, and the least that a write counts as.
const MEASURE_AFTER_BYTES: usize = 256 * 1024;
const WRITE_BYTES_MIN: usize = 1024;

/// The memory that the state takes, here and at the other servers.
#[derive(Default)]
pub(in crate::server) struct StateMemory {
    is_short: bool,
    /// The reason why a leader refuses growth.
    cause: Option<String>,
    unmeasured_bytes: usize,
}

impl StateMemory {
    /// Measures the state, and returns the health condition if memory is short.
    pub(in crate::server) fn check(&mut self, state: &State, ctx: &Ctx) -> Option<Condition> {
        let (bytes, most) = (state_bytes(state), ctx.memory_bytes / 2);
        self.is_short = bytes > if self.is_short { most - most / 20 } else { most };
        self.unmeasured_bytes = 0;
        let voters = || ctx.servers.iter().filter(|server| server.voter);
        let is_short =
            |server: &&ServerEntry| server.id != ctx.server.id && server.conditions.iter().any(|it| it.name == MEMORY);
        let short = voters().filter(is_short).count();
        let (name, cause) = if self.is_short {
            (
                MEMORY,
                format!(
                    "the data takes about {} MiB of memory, and {} MiB, half of limits.memory, is the most",
                    bytes >> 20,
                    most >> 20
                ),
            )
        } else if ctx.is_leader && short > 0 && short * 2 >= voters().count() {
            ("writes_refused", "the servers that have memory for more data are no majority".to_owned())
        } else {
            self.cause = None;
            return None;
        };
        let effect = if ctx.is_leader { "; only deletions, lock renewals and heartbeats go on" } else { "" };
        let cause = format!("{}{effect}", self.cause.insert(cause));
        Some(Condition::degraded(name, cause, "delete variables or keys, or restart the servers with more memory"))
    }

    /// Returns the error for a write of `bytes` that may enlarge the state, if it is refused.
    pub(in crate::server) fn refusal(&mut self, state: &State, ctx: &Ctx, bytes: usize) -> Option<String> {
        self.unmeasured_bytes += bytes.max(WRITE_BYTES_MIN);
        if self.cause.is_some() || self.unmeasured_bytes >= MEASURE_AFTER_BYTES {
            self.check(state, ctx);
        }
        self.cause.as_ref().map(|cause| format!("writes are refused: {cause}"))
    }
}
