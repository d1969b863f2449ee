//! Tracks the upgrade after which the servers store checks, and not only their summaries.

use std::time::Duration;

use crate::base::time::WallTime;

/// Time within which every agent offers its checks again to servers that have not stored them.
const REPUBLISH_TIME: Duration = Duration::from_secs(35);

/// The progress of the upgrade to stored checks, as this server has observed it.
#[derive(Clone, Copy, Debug, Default)]
pub struct CheckUpgrade {
    is_pending: bool,
    ended_at: Option<WallTime>,
}

impl CheckUpgrade {
    /// Notes that an older server cannot store checks.
    pub(crate) fn on_unsupported(&mut self) {
        self.is_pending = true;
    }

    /// Notes that all members can store checks.
    pub(crate) fn on_supported(&mut self, wall: WallTime, has_instances: bool) {
        if std::mem::take(&mut self.is_pending) && has_instances {
            self.ended_at = Some(wall);
        }
    }

    /// Whether the upgrade is so recent that some checks may not have arrived.
    pub(super) fn is_recent(self, wall: WallTime) -> bool {
        let is_near = |at: WallTime| Duration::from_nanos(wall.unix_nanos().abs_diff(at.unix_nanos())) < REPUBLISH_TIME;
        self.ended_at.is_some_and(is_near)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_upgrade_with_instances_is_recent_and_only_briefly() {
        let at = |seconds: i64| WallTime::from_unix_nanos(seconds * 1_000_000_000);
        for (was_unsupported, has_instances) in [(true, true), (true, false), (false, true)] {
            let mut upgrade = CheckUpgrade::default();
            if was_unsupported {
                upgrade.on_unsupported();
            }
            [100, 120].into_iter().for_each(|time| upgrade.on_supported(at(time), has_instances));
            let found = [0, 130, 140].map(|time| upgrade.is_recent(at(time)));
            assert_eq!(found, [false, was_unsupported && has_instances, false]);
        }
    }
}
