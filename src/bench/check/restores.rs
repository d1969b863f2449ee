//! The restores in a history, and the calls that they excuse.
//!
//! The times of a restore and of its snapshot are known only as spans, so these questions are answered in favour of
//! the servers. [`super::order`] makes the exact check: each variable returns to its state at the time of the snapshot.

use crate::bench::check::history::{Kind, Outcome, Record};

/// The records of the restores in a history.
#[derive(Default)]
pub(crate) struct Restores<'a>(pub(crate) Vec<&'a Record>);

/// Returns whether a call can have taken effect between a restore's snapshot and the restore.
fn undoes(restore: &Record, call: &Record) -> bool {
    let is_after_snapshot = call.outcome == Outcome::Unknown || call.return_ns >= restore.snapshot_ns[0];
    is_after_snapshot && call.call_ns <= restore.return_ns
}

impl<'a> Restores<'a> {
    pub(crate) fn of(records: &'a [Record]) -> Restores<'a> {
        Restores(records.iter().filter(|record| record.kind == Kind::Restore).collect())
    }

    fn onto_new_clusters(&self) -> impl Iterator<Item = &&'a Record> {
        self.0.iter().filter(|restore| restore.new_cluster)
    }

    /// Returns whether a restore can have undone what the call wrote or saw.
    pub(crate) fn may_undo(&self, call: &Record) -> bool {
        self.0.iter().any(|restore| undoes(restore, call))
    }

    /// Returns whether a restore can have happened during or between two calls.
    pub(crate) fn may_separate(&self, one: &Record, other: &Record) -> bool {
        let (from_ns, until_ns) = (one.call_ns.min(other.call_ns), one.return_ns.max(other.return_ns));
        self.0.iter().any(|restore| restore.overlaps(from_ns, until_ns))
    }

    /// Returns whether a new cluster that lacks the lock of `grant` can have taken over by `time_ns`. A restore in
    /// place keeps the locks.
    pub(crate) fn may_forget_lock(&self, grant: &Record, time_ns: u64) -> bool {
        self.onto_new_clusters().any(|restore| undoes(restore, grant) && restore.call_ns <= time_ns)
    }

    /// Returns whether the call can have been under way while a new cluster replaced the old one.
    pub(crate) fn may_change_cluster(&self, call: &Record) -> bool {
        self.onto_new_clusters().any(|restore| restore.overlaps(call.call_ns, call.return_ns))
    }

    /// Returns whether a lost cluster can have applied a write before its session sent it again to the new cluster.
    pub(crate) fn may_repeat(&self, write: &Record) -> bool {
        let was_applied = write.outcome != Outcome::Fail || write.is_conflict();
        write.element().is_some() && was_applied && self.may_change_cluster(write)
    }
}
