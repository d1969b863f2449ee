//! Tells the operator that the data grows large for `limits.memory`, while everything still works.
//!
//! The first thing to fail is the restore of a fresh snapshot, well before writes are refused (`state.rs`). The notice
//! therefore follows the memory that such a restore needs.

use crate::api::memory::{data_bytes, is_smallest_down, smallest_limit};
use crate::api::{Ctx, portions};
use crate::base::health::{Condition, Severity};
use crate::server::tasks::restore::free_space::{OWN_COPIES, limit_for, own_restore_bytes, usable_bytes};
use crate::state::State;

const MEMORY_FILLING: &str = "memory_filling";
/// The need of a restore at which the notice begins, that at which it ends, and that which its remedy aims at, each in
/// percent of what a restore may take.
const BEGINS_PERCENT: u64 = 83;
const ENDS_PERCENT: u64 = 78;
const ADVISED_PERCENT: u64 = 67;
/// The step in which the advised limit rises, in MiB.
const ADVICE_STEP_MIB: u64 = 32;

/// The notice, which stays until the data has shrunk clearly below the size at which it began.
#[derive(Default)]
pub(in crate::server) struct FillNotice(Option<Condition>);

impl FillNotice {
    /// Measures the state against the limit of the smallest member, and returns the notice if it applies.
    pub(in crate::server) fn check(&mut self, state: &State, ctx: &Ctx) -> Option<Condition> {
        // The snapshot that a restore brings counts as data only for a moment.
        if state.restore_under_way().is_none() {
            let percent = if self.0.is_some() { ENDS_PERCENT } else { BEGINS_PERCENT };
            let is_large = own_restore_bytes(state) > usable_bytes(smallest_limit(ctx).0) / 100 * percent;
            self.0 = is_large.then(|| notice(state, ctx));
        }
        self.0.clone()
    }
}

fn notice(state: &State, ctx: &Ctx) -> Condition {
    let (limit, server) = smallest_limit(ctx);
    let percent_of_room = |bytes: u64| bytes * 100 / portions::DATA.of(limit).max(1) as u64;
    let [percent, refused_percent] = [data_bytes(state) as u64, usable_bytes(limit) / OWN_COPIES].map(percent_of_room);
    let (effect, or_delete) = if percent >= refused_percent * ENDS_PERCENT / 100 {
        let effect = format!("from {refused_percent} % a restore may be refused, and at 100 % the data cannot grow");
        (effect, ", or delete variables, keys or nodes")
    } else {
        (format!("with the fences of {} removed variables, a restore may be refused", state.fence_count()), "")
    };
    let cause = format!(
        "the data takes {percent} % of the room that limits.memory ({} MiB) gives it at server {server}; {effect}",
        limit >> 20
    );
    let advised_bytes = limit_for(own_restore_bytes(state) * 100 / ADVISED_PERCENT);
    let mib = advised_bytes.div_ceil(1 << 20).next_multiple_of(ADVICE_STEP_MIB);
    let mut remedy =
        format!("restart the servers one at a time with at least {mib} MiB of memory and limits.memory{or_delete}");
    if is_smallest_down(ctx) {
        remedy += &format!("; if {server} is gone for good, remove it with \"holdfast operator raft remove-peer\"");
    }
    Condition { name: MEMORY_FILLING, severity: Severity::Notice, cause, remedy }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::tests::World;
    use crate::api::{ServerEntry, ServerStatus};
    use crate::server::tasks::restore::free_space::FreeSpace;
    use crate::server::tasks::restore::unpack;
    use crate::server::tests::rig::Rig;
    use crate::wire::entry::Command;
    use crate::wire::entry::restore::RestoreBegin;
    use crate::wire::entry::var::{EncryptedItems, VarApply, VarOp, VarOpKind};
    use crate::wire::msgpack::SharedBytes;

    /// Returns a server with `count` variables of `bytes` each. Those without bytes are removed, and leave a fence.
    fn filled(count: usize, bytes: usize) -> Rig {
        let mut rig = Rig::new();
        for nth in 0..count {
            let encrypted = Some(EncryptedItems { key_id: "key".into(), bytes: SharedBytes(vec![0; bytes].into()) });
            let path = format!("{nth:0128}").into();
            let op = VarOp { namespace: "default".into(), path, encrypted, fence: 1, ..VarOp::default() };
            let removal = (bytes == 0).then(|| VarOp { kind: VarOpKind::Delete, encrypted: None, ..op.clone() });
            for op in [Some(op), removal].into_iter().flatten() {
                rig.apply(Command::VarApply(VarApply { ops: vec![op] }));
            }
        }
        rig
    }

    #[test]
    fn the_notice_begins_well_before_a_fresh_snapshot_is_refused() {
        for (count, bytes) in [(10, 60_000), (500, 30), (1000, 0)] {
            let mut rig = filled(count, bytes);
            let (archive, state) = (rig.save(), rig.current_state.load_full());
            assert_eq!(state.var_count() + state.fence_count(), count);
            let mut ctx = World::new().ctx;
            let mut limits = (1..400).rev().map(|step| step << 14);
            let notice_at = |limit| {
                ctx.memory_bytes = limit;
                FillNotice::default().check(&state, &ctx)
            };
            let cause = limits.find_map(notice_at).unwrap().cause;
            assert!(cause.contains(if bytes == 0 { "fences of 1000" } else { "from 72 %" }), "{cause}");
            let begins_at = ctx.memory_bytes;
            let is_restored = |limit| unpack(&archive, None, &[], &FreeSpace::beside(&state, (limit, "s"))).is_ok();
            assert!(is_restored(begins_at / 8 * 7) && !is_restored(begins_at / 2), "{count} of {bytes} bytes");
        }
    }

    #[test]
    fn the_notice_follows_the_smallest_member_and_does_not_flap() {
        let (mut rig, mut notice) = (filled(10, 60_000), FillNotice::default());
        let mut check = |rig: &Rig, percent: u64| {
            let state = rig.current_state.load_full();
            let memory_bytes = portions::DATA.limit_for(data_bytes(&state) as u64 * 100 / percent);
            let (name, status) = ("small".to_owned(), ServerStatus::Failed);
            let other = ServerEntry { name, status, is_member: true, memory_bytes, ..ServerEntry::default() };
            notice.check(&state, &Ctx { servers: Arc::from([other]), ..World::new().ctx })
        };
        // The alert and the manual name these percentages.
        assert_eq!([59, 60, 57, 56, 59].map(|it| check(&rig, it).is_some()), [false, true, true, false, false]);
        let Condition { cause, remedy, .. } = check(&rig, 96).unwrap();
        assert!(cause.contains("at server small") && remedy.contains("remove-peer"), "{cause}; {remedy}");
        assert_eq!(check(&rig, 10), None);
        rig.apply(Command::RestoreBegin(RestoreBegin { id: 7, total_bytes: 100 }));
        assert_eq!(check(&rig, 96), None);
    }
}
