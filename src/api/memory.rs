//! Estimates of memory, by which a server keeps its state and its largest replies within `limits.memory`.

use crate::state::State;
use crate::state::service::ServiceUsage;
use crate::wire::class::{ErrorKind, with_status};

use super::answer::{HandlerError, coded};
use super::{Ctx, ServerStatus, portions};

/// Memory that a row takes beyond its size in a snapshot, in bytes.
pub(crate) const ROW_OVERHEAD_BYTES: u64 = 320;
/// Size up to which a list is always built, in bytes.
pub(super) const SMALL_LIST_BYTES: usize = 4 * 1024 * 1024;
/// Size of the fixed fields of a row in a list, in bytes.
pub(super) const LISTED_ROW_BYTES: usize = 256;

/// Returns the estimated memory of the state.
pub(crate) fn state_bytes(state: &State) -> usize {
    let overhead = state.row_count() as u64 * ROW_OVERHEAD_BYTES + state.service_overhead_bytes() as u64;
    usize::try_from(state.bytes_about() + overhead).unwrap_or(usize::MAX)
}

/// Returns the part of [`state_bytes`] whose growth can be refused: all but the history of variables.
pub(crate) fn data_bytes(state: &State) -> usize {
    state_bytes(state).saturating_sub(usize::try_from(state.history_bytes()).unwrap_or(usize::MAX))
}

/// Returns the part of [`state_bytes`] that agents can write without a token: nodes, instances and checks.
pub(crate) fn agent_bytes(state: &State) -> usize {
    let instance_bytes = |usage: ServiceUsage| usage.instances * ROW_OVERHEAD_BYTES as usize + usage.tag_bytes;
    let instances: usize = state.service_namespaces().map(|(_, usage)| instance_bytes(usage)).sum();
    state.node_weight() + instances + state.service_overhead_bytes() + state.check_bytes()
}

/// Returns the smallest known `limits.memory` among the members, each of which holds the state, and that server's name.
pub(crate) fn smallest_limit(ctx: &Ctx) -> (usize, &str) {
    let known = ctx.servers.iter().filter(|server| server.is_member && server.memory_bytes > 0);
    let limits = known.map(|it| (usize::try_from(it.memory_bytes).unwrap_or(usize::MAX), it.name.as_str()));
    limits.min().filter(|(bytes, _)| *bytes < ctx.memory_bytes).unwrap_or((ctx.memory_bytes, ctx.server.name.as_str()))
}

/// Returns whether the server that [`smallest_limit`] names is down.
pub(crate) fn is_smallest_down(ctx: &Ctx) -> bool {
    let (limit, server) = smallest_limit(ctx);
    let mut smallest = ctx.servers.iter().filter(|it| it.is_member && it.memory_bytes == limit as u64);
    smallest.any(|it| it.name == server && it.status != ServerStatus::Alive)
}

fn list_bytes_max(memory_bytes: usize, taken_bytes: usize) -> usize {
    portions::LIST.of(memory_bytes, taken_bytes).max(2 * SMALL_LIST_BYTES)
}

/// Returns the size of the largest answer to forward: any list of a server with the same limit, with its framing.
pub(crate) fn answer_bytes_max(memory_bytes: usize, taken_bytes: usize) -> usize {
    list_bytes_max(memory_bytes, taken_bytes) / 8 * 9
}

/// The size of the largest list that there is memory for. It is computed once a list is large.
pub(super) struct ListLimit(usize);

impl ListLimit {
    pub(super) fn new() -> ListLimit {
        ListLimit(SMALL_LIST_BYTES)
    }

    /// Refuses a list that has reached `bytes`, if that is too much.
    pub(super) fn check(&mut self, bytes: usize, state: &State, ctx: &Ctx) -> Result<(), HandlerError> {
        if bytes > self.0 {
            self.0 = list_bytes_max(ctx.memory_bytes, ctx.taken_bytes.max(state_bytes(state)));
        }
        if bytes <= self.0 {
            return Ok(());
        }
        if bytes <= list_bytes_max(ctx.memory_bytes, state_bytes(state)) / 8 * 7 {
            let text = "no memory to spare: a snapshot or many connections take it; try again later, or a shorter list";
            return Err(HandlerError::new(ErrorKind::OverBudget, with_status(503, text)));
        }
        let mib = self.0 >> 20;
        Err(coded(
            400,
            format_args!(
                "the list is too large, limits.memory allows {mib} MiB: use a longer prefix, a filter or pages"
            ),
        ))
    }
}

/// Refuses a list of rows that there is no memory for, given their weights.
pub(super) fn check_list(weights: impl Iterator<Item = usize>, state: &State, ctx: &Ctx) -> Result<(), HandlerError> {
    ListLimit::new().check(weights.map(|weight| LISTED_ROW_BYTES + weight).sum(), state, ctx)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::World;

    #[test]
    fn a_list_that_only_a_snapshot_crowds_out_is_a_refusal_to_retry() {
        let ctx = Ctx { memory_bytes: 512 << 20, taken_bytes: 384 << 20, ..World::new().ctx };
        let refusal = ListLimit::new().check(20 << 20, &State::new(), &ctx);
        assert!(matches!(refusal, Err(HandlerError::Text(code, _)) if code.kind == ErrorKind::OverBudget));
    }
}
