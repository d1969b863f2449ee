//! Makes a holder release the lease when it can renew it but cannot write, as after the role's password has changed or at
//! its connection limit. The replica claims the lease again only after a probe has passed.
//!
//! The probe is an append in epoch 0, which no lease has. It takes the path of every write and ends as fenced.

use crate::base::backoff::Backoff;
use crate::base::id::{Index, Term};
use crate::base::time::Instant;
use crate::consensus::{Append, AppendError, LogEntry, Notice, Output};

use super::{LeaseReplica, Role};

/// Ticket of a probe.
pub(super) const PROBE_TICKET: u64 = u64::MAX;
/// Longest delay before the first probe, in lease durations.
const PROBE_DELAY_MAX: u32 = 8;

/// The progress of a replica that has released the lease because it cannot write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    At(Instant),
    UnderWay,
}

/// A replica's failures to use the log.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// Time of the first failure since the last successful write or failed claim.
    since: Option<Instant>,
    /// Whether a failure has been logged since the last successful write.
    is_logged: bool,
    /// Number of releases since the last successful write.
    releases: Backoff,
    probe: Option<Probe>,
}

impl Failures {
    pub(super) fn cannot_write(&self) -> bool {
        self.probe.is_some()
    }

    pub(super) fn on_written(&mut self) {
        *self = Failures { probe: self.probe, ..Failures::default() };
    }

    /// Restarts the count after a failed claim: while the whole database is away, no other server would do better.
    pub(super) fn restart(&mut self) {
        self.since = None;
    }
}

impl LeaseReplica {
    /// Handles a holder's failure to write or read the log. Releases the lease after half a lease duration of them.
    pub(super) fn on_failure(&mut self, now: Instant, cause: &str) {
        if !matches!(self.role, Role::Winning | Role::Leading) {
            return;
        }
        let failures = &mut self.failures;
        if !std::mem::replace(&mut failures.is_logged, true) {
            self.applier.notify(Notice::Warning(format!("cannot write to the database: error={cause:?}")));
        }
        let since = *failures.since.get_or_insert(now);
        let is_renewed = self.until > since + self.times.duration.saturating_sub(self.times.refresh);
        if now.since(since) < self.times.duration / 2 || !is_renewed {
            return;
        }
        // Some refusals spare the probe, such as that of a full disk.
        let duration = self.times.duration;
        // Another server gets at least one lease duration to take over.
        let at = failures.releases.next_attempt(now, duration..=duration * PROBE_DELAY_MAX).max(now + duration);
        (failures.since, failures.probe) = (None, Some(Probe::At(at)));
        let text = format!("releasing the lease, because this server cannot write to the database: error={cause:?}");
        self.applier.notify(Notice::Warning(text));
        self.give_back(now, None, None);
    }

    /// Returns the time of the next probe. Only one append runs at a time.
    pub(super) fn probe_at(&self) -> Option<Instant> {
        match self.failures.probe {
            Some(Probe::At(at)) if self.tail.is_idle() && !self.stopping => Some(at),
            _ => None,
        }
    }

    /// Sends a probe if one is due.
    pub(super) fn probe(&mut self, now: Instant) {
        if self.probe_at().is_some_and(|at| at <= now) {
            self.failures.probe = Some(Probe::UnderWay);
            let entry = LogEntry { index: Index(0), term: Term(0), kind: 0, data: Vec::new() };
            self.outputs.push_back(Output::Append(Append { ticket: PROBE_TICKET, entries: vec![entry] }));
        }
    }

    pub(super) fn on_probed(&mut self, now: Instant, error: Option<AppendError>) {
        let has_passed = matches!(error, None | Some(AppendError::Fenced));
        self.failures.probe = (!has_passed).then(|| Probe::At(now + self.times.duration / 2));
    }
}
