//! Describes a lack of disk space as health conditions. All of them are degraded, because reads go on.

use crate::base::health::Condition;
use crate::base::size;
use crate::wire::raft::DiskStatus;
use crate::wire::raft::disk::Shortage;

use super::{Refusal, SpaceMonitor};

const FREE_SPACE: &str = "enlarge the disk, remove other files from it, or delete variables";

impl SpaceMonitor {
    /// Returns the health conditions that concern disk space.
    pub(in crate::server) fn conditions(&self) -> Vec<Condition> {
        let mut found: Vec<Condition> = self.leader_refusal.iter().map(cluster_condition).collect();
        let disk = self.own.unwrap_or_default();
        if let Some(inodes) = self.few_inodes() {
            let cause = format!("the disk of this process's files has only {inodes} free inodes");
            found.push(Condition::degraded("disk_inodes", cause, "remove other files from the disk, or enlarge it"));
        } else if disk.is_short {
            found.push(self.own_condition(&self.once_caught_up(disk)));
        } else if !disk.fits_once_surplus_is_gone(self.leader_snapshot_bytes) && self.own.is_some() {
            let (free, leaders) = (size::at_least(disk.free_bytes), size::at_least(self.leader_snapshot_bytes));
            let cause =
                format!("the data disk has {free} free, too little for the leader's snapshot of about {leaders}");
            found.push(Condition::degraded("disk_space", cause, FREE_SPACE));
        }
        if self.is_postponed {
            let (free, snapshot) = (size::at_least(disk.free_bytes), size::at_least(disk.snapshot_bytes));
            let cause = format!(
                "a snapshot of about {snapshot} does not fit on the data disk, which reports {free} free, so the log \
                 cannot be shortened"
            );
            let remedy = format!("{FREE_SPACE}; if the disk has a quota, raise it");
            found.push(Condition::degraded("snapshot_postponed", cause, remedy));
        }
        found
    }

    fn own_condition(&self, disk: &DiskStatus) -> Condition {
        let (free, floor, snapshot) =
            (size::at_least(disk.free_bytes), size::at_least(disk.floor_bytes), size::at_least(disk.snapshot_bytes));
        let needed = disk.reserve_bytes().saturating_add(disk.floor_bytes / 10);
        let behind = if self.reported.is_full { "; this server accepts no log entries and falls behind" } else { "" };
        let cause = format!(
            "the data disk has {free} free and needs {floor} (cluster.min_free_space) plus {snapshot} for a \
             snapshot{behind}"
        );
        let remedy = match needed.saturating_sub(disk.usable_bytes()) {
            0 => FREE_SPACE.to_owned(),
            missing => format!("free {}: {FREE_SPACE}", size::at_least(missing)),
        };
        Condition::degraded("disk_space", cause, remedy)
    }
}

/// Describes what the leader refuses, which callers of every server notice.
fn cluster_condition(refusal: &Refusal) -> Condition {
    let (name, effect, remedy) = match refusal.shortage {
        Shortage::Reserve => ("writes_refused", "deletions, lock renewals and heartbeats go on", FREE_SPACE),
        Shortage::Critical => {
            ("renewals_refused", "only deletions and failed checks go on, and no lock expires", FREE_SPACE)
        }
        Shortage::Exhausted => (
            "renewals_refused",
            "deletions are refused too, and no lock expires; lookups of services are out of date",
            "enlarge the disk or remove other files from it",
        ),
    };
    Condition::degraded(name, format!("{}; {effect}", refusal.text), remedy)
}
