//! The leader task that gives the cluster a recovery key, and keeps that encrypted under the newest key.

use std::time::Duration;

use crate::base::time::Instant;
use crate::consensus::Resolution;

use super::{TaskAction, TaskActions, TaskContext};

/// Delay after an attempt that has failed, as while a member lacks the command.
const RETRY: Duration = Duration::from_secs(1);

/// The state machine of the task.
#[derive(Debug, Default)]
pub(in crate::server) struct RecoveryKeyUpkeep {
    is_in_flight: bool,
    retry_at: Option<Instant>,
}

impl RecoveryKeyUpkeep {
    /// Returns the time of the next attempt after a failure.
    pub(super) fn next(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Asks for the entry if it is due.
    pub(super) fn check(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        self.retry_at.take_if(|retry_at| *retry_at <= at.now);
        let Some(newest) = at.state.signing_keys().last().filter(|_| at.keeps_recovery_key) else { return };
        let is_current = at.state.is_recovery_key_under(&newest.key_id);
        if !is_current && at.leads() && at.may_reencrypt && self.retry_at.is_none() && !self.is_in_flight {
            self.is_in_flight = true;
            actions.push_back(TaskAction::StoreRecoveryKey);
        }
    }

    pub(super) fn on_settled(&mut self, at: &TaskContext<'_>, resolution: &Resolution, actions: &mut TaskActions) {
        self.is_in_flight = false;
        self.retry_at = (!matches!(resolution, Resolution::Applied { .. })).then(|| at.now + RETRY);
        self.check(at, actions);
    }
}
