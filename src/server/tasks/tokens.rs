//! Acts on the expiry of ACL tokens, which goes by the wall clock.
//!
//! Every server ends the streams and blocking queries of an expired token by itself. The leader also deletes the token,
//! but later if the calendar has just made a large step: a deletion cannot be undone when the clock is corrected.

use std::time::Duration;

use crate::base::backoff::Backoff;
use crate::base::time::{Instant, SteadyTime, WallTime};
use crate::state::watch::WatchKey;
use crate::wire::entry::Command;

use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// Maximum number of tokens named in one entry (R8.22).
const NAMES_AN_ENTRY: usize = 256;
/// Minimum interval between two rechecks, and between two deletions.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// Maximum interval between two checks while a token has an expiration time. It bounds the effect of setting the clock.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// The schedule of token expiry.
#[derive(Debug, Default)]
pub(in crate::server) struct TokenExpiry {
    next: Option<Instant>,
    /// Date up to which permissions have been rechecked, in nanoseconds since the Unix epoch.
    rechecked: i64,
    recheck_not_before: Instant,
    /// An estimate of log time, extrapolated from the last entry.
    time: SteadyTime,
    /// The earliest expiration time when the deletion in flight was proposed.
    in_flight: Option<i64>,
    delete_not_before: Instant,
    /// Counts the deletions since the last one that had an effect.
    backoff: Backoff,
}

impl TokenExpiry {
    /// Returns the time of the next check.
    pub(super) fn next(&self) -> Option<Instant> {
        self.next
    }

    /// Acts on the tokens that have expired and schedules the next check. Cheap if none has.
    pub(super) fn check(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        self.next = at.state.next_token_expiry().and_then(|first| {
            let recheck = self.recheck(at, actions);
            recheck.into_iter().chain(self.delete(at, first, actions)).min()
        });
    }

    fn recheck(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) -> Option<Instant> {
        let date = at.wall.unix_nanos();
        self.rechecked = self.rechecked.min(date);
        if at.state.next_token_expiry_after(self.rechecked)? <= date && self.recheck_not_before <= at.now {
            actions.push_back(TaskAction::RecheckPermissions(at.state.keys_of_expired_tokens(self.rechecked, date)));
            (self.rechecked, self.recheck_not_before) = (date, at.now + MIN_PAUSE);
        }
        let due = at.state.next_token_expiry_after(self.rechecked)?;
        Some(after(at.now, due.saturating_sub(date)).max(self.recheck_not_before))
    }

    fn delete(&mut self, at: &TaskContext<'_>, first: i64, actions: &mut TaskActions) -> Option<Instant> {
        if !at.leads() || self.in_flight.is_some() {
            return None;
        }
        let time = self.time.read(at.now, WallTime::default(), at.state.time_unix_nanos(), false);
        let date = at.wall.unix_nanos().saturating_sub(at.state.untrusted_step(time));
        if first > date || at.now < self.delete_not_before {
            return Some(after(at.now, first.saturating_sub(date)).max(self.delete_not_before));
        }
        self.in_flight = Some(first);
        let accessor_ids = at.state.tokens_expired(date, NAMES_AN_ENTRY);
        // Readers with one of these tokens must be told that it has expired, not that it is unknown.
        actions.push_back(TaskAction::RecheckPermissions(accessor_ids.iter().map(|id| WatchKey::token(id)).collect()));
        // An entry has tokens of one table, and the next round takes the rest.
        let is_consuls = accessor_ids.first().is_some_and(|first| at.state.is_consul_token(first));
        let of_consul = at.state.deletion_of_consul_tokens(&accessor_ids).filter(|_| is_consuls);
        let command = of_consul.unwrap_or(Command::AclExpireTokens { accessor_ids });
        actions.push_back(TaskAction::Propose(command, WritePurpose::TokensExpired));
        None
    }

    /// Schedules the next deletion, once the last one is resolved.
    pub(super) fn on_settled(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        let was_in_vain = self.in_flight.take() == at.state.next_token_expiry();
        if !was_in_vain {
            self.backoff.reset();
        }
        self.delete_not_before = at.now + self.backoff.next_nominal(MIN_PAUSE..=MAX_PAUSE);
        self.time = SteadyTime::default();
        self.check(at, actions);
    }
}

/// Returns the time `nanos` after `now`, but no more than [`MAX_PAUSE`] after it.
fn after(now: Instant, nanos: i64) -> Instant {
    now + Duration::from_nanos(u64::try_from(nanos).unwrap_or(0)).min(MAX_PAUSE)
}
