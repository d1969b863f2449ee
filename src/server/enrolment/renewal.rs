//! Decides when an enrolled process renews its certificate.
//!
//! A process renews when its certificate is due, when the CA or the set of servers changes, and when cut off, since
//! the cause may be a CA that it has missed. It also asks the leader once after every start and every certificate that
//! it got elsewhere, so that the cluster's record is current and a revoked machine learns of that.
//! A server also asks after a reload that changes its further names.

use std::time::Duration;

use crate::base::backoff::Backoff;
use crate::base::health::Condition;
use crate::base::rng::Rng;
use crate::base::time::{Instant, WallTime};
use crate::server::io::{HeldCertificate, RenewalError, RenewalErrorKind};

/// Bounds of the delay between two attempts. Short-lived certificates lower the upper one.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Upper bound of that delay after the leader has refused the key.
const REFUSED_RETRY_MAX: Duration = Duration::from_secs(600);
/// Time without contact after which the process asks whether its certificate is the cause.
const CUT_OFF: Duration = Duration::from_secs(5);
/// The times over which the agents of a fleet spread their renewals after a change of the CA, and of the servers.
const NEW_AUTHORITY_SPREAD: Duration = Duration::from_secs(5);
const NEW_SERVERS_SPREAD: Duration = Duration::from_secs(30);
/// Longest sleep, which bounds the effect of a change of the wall clock.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// The cluster as this process sees it.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct ClusterView {
    /// Generation of the CA; 0 if unknown.
    pub(in crate::server) generation: u64,
    /// RPC addresses of the members, sorted.
    pub(in crate::server) servers: Vec<String>,
    pub(in crate::server) has_leader: bool,
    /// Whether a server reaches no leader, or an agent no server.
    pub(in crate::server) is_cut_off: bool,
    /// Whether the servers close the connections of an agent that is cut off, as they do once it is revoked.
    pub(in crate::server) is_turned_away: bool,
    /// Whether this is a server that answers stale reads from its own state.
    pub(in crate::server) serves_state: bool,
}

/// The source of a new certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Source {
    /// The CA in this server's own state, which needs no other machine.
    OwnState,
    Servers,
}

/// The state machine of renewal.
#[derive(Debug)]
pub(in crate::server) struct Renewer {
    pub(in crate::server) held: HeldCertificate,
    /// `tls.http_names` in force. Those of `held` are older if a reload has overtaken a renewal.
    pub(in crate::server) further_names: Vec<String>,
    is_server: bool,
    rng: Rng,
    /// Chooses this process's time within the period for renewals.
    jitter: u64,
    /// Whether the leader has issued the certificate to this process, for the names in force.
    is_recorded: bool,
    /// Whether a leader has refused the key, and none has accepted it since.
    pub(in crate::server) is_refused: bool,
    /// Whether this process has made an attempt.
    has_requested: bool,
    is_in_flight: bool,
    /// Whether the further names have changed since the last attempt began.
    has_new_names: bool,
    backoff: Backoff,
    /// Earliest time of the next attempt.
    retry_at: Instant,
    /// The times of the renewals for a new CA, for new servers, and for being cut off, while each of these holds.
    planned: [Option<Instant>; 3],
    next: Option<Instant>,
    /// The error of the last attempt, while there is a reason for another.
    error: Option<RenewalErrorKind>,
}

impl Renewer {
    pub(super) fn new(held: HeldCertificate, seed: u64, is_server: bool) -> Renewer {
        Renewer {
            is_refused: held.is_refused,
            further_names: held.further_names.clone(),
            held,
            is_server,
            rng: Rng::from_seed(!seed),
            jitter: seed,
            is_recorded: false,
            has_requested: false,
            is_in_flight: false,
            has_new_names: false,
            backoff: Backoff::default(),
            retry_at: Instant::ZERO,
            planned: [None; 3],
            next: Some(Instant::ZERO),
            error: None,
        }
    }

    /// Returns the time at which [`Renewer::step`] must next be called.
    pub(in crate::server) fn next(&self) -> Option<Instant> {
        self.next
    }

    /// Returns the source to get a certificate from, if an attempt is to start now.
    pub(in crate::server) fn step(&mut self, now: Instant, wall: WallTime, view: &ClusterView) -> Option<Source> {
        self.next = None;
        if self.is_in_flight {
            return None;
        }
        let has_new_authority = view.generation > self.held.generation;
        if has_new_authority && self.planned[0].is_none() {
            // The failures of the old CA must not delay a server that has to trust the new one first.
            (self.backoff, self.retry_at) = (Backoff::default(), now);
        }
        let has_new_servers = view.has_leader && !view.servers.is_empty() && view.servers != self.held.servers;
        let mut spread = |over| if self.is_server { Duration::ZERO } else { self.rng.jitter(over) };
        let delays = [
            has_new_authority.then(|| spread(NEW_AUTHORITY_SPREAD)),
            has_new_servers.then(|| spread(NEW_SERVERS_SPREAD)),
            view.is_cut_off.then_some(CUT_OFF),
        ];
        for (planned, delay) in self.planned.iter_mut().zip(delays) {
            *planned = delay.map(|delay| planned.unwrap_or(now + delay));
        }
        let (validity, seconds) = (self.held.validity, wall.unix_seconds());
        let (is_due, renewal_time) = match self.held.kept_until {
            Some(until) => (seconds > until, until + 1),
            None => (validity.is_due(seconds, self.jitter), validity.renewal_time(self.jitter)),
        };
        let left = if is_due { 0 } else { (renewal_time - seconds).unsigned_abs() };
        // A server that was revoked while it was down finds no leader, and must not wait to learn why.
        let may_be_revoked = self.is_refused || view.is_turned_away || (view.serves_state && !self.has_requested);
        let check_in = (may_be_revoked || (!self.is_recorded && view.has_leader)).then_some(now);
        let due_at = now + Duration::from_secs(left).min(SLEEP_MAX);
        let wanted_at = self.planned.into_iter().flatten().chain(check_in).fold(due_at, Instant::min);
        if wanted_at > now {
            (self.backoff, self.error) = (Backoff::default(), None);
            self.retry_at = self.retry_at.min(now + RETRY_MIN);
        }
        let start_at = wanted_at.max(self.retry_at);
        if start_at > now {
            self.next = Some(start_at);
            return None;
        }
        (self.is_in_flight, self.has_requested, self.has_new_names) = (true, true, false);
        // A state that is older than the certificate has a CA that may no longer be trusted.
        let can_sign = self.is_server && view.generation >= self.held.generation;
        Some(if can_sign && (is_due || has_new_authority) { Source::OwnState } else { Source::Servers })
    }

    /// Records the certificate and the names that a reload has read.
    pub(in crate::server) fn on_reload(&mut self, now: Instant, held: HeldCertificate) {
        // A renewal in flight will install settings from before this reload, so another must follow.
        if self.is_in_flight || held.lacks_name || held.further_names != self.further_names {
            self.further_names.clone_from(&held.further_names);
            (self.is_recorded, self.has_new_names, self.next) = (false, true, Some(now));
        }
        self.held = held;
    }

    /// Records a new certificate. If it is due already, this machine's clock differs from the issuer's.
    pub(in crate::server) fn on_renewed(
        &mut self,
        now: Instant,
        wall: WallTime,
        held: HeldCertificate,
        is_recorded: bool,
    ) {
        let is_due = held.kept_until.is_none() && held.validity.is_due(wall.unix_seconds(), 0);
        let error = is_due.then_some(RenewalErrorKind::Clock);
        (self.held, self.is_recorded, self.error) = (held, is_recorded && !self.has_new_names, error);
        self.is_refused &= !is_recorded;
        self.end_attempt(now);
    }

    /// Records a failed attempt. Returns whether the error is new, and more than an outage that others report.
    pub(in crate::server) fn on_failed(&mut self, now: Instant, wall: WallTime, error: &RenewalError) -> bool {
        self.is_refused |= error.kind == RenewalErrorKind::NotEnrolled;
        let matters = error.kind != RenewalErrorKind::Unreachable || self.held.validity.is_due(wall.unix_seconds(), 0);
        let former = std::mem::replace(&mut self.error, matters.then_some(error.kind));
        self.end_attempt(now);
        matters && former != self.error
    }

    fn end_attempt(&mut self, now: Instant) {
        let longest = match self.error {
            Some(RenewalErrorKind::NotEnrolled) => REFUSED_RETRY_MAX,
            _ => (Duration::from_secs(self.held.validity.seconds().unsigned_abs()) / 20).clamp(RETRY_MIN, RETRY_MAX),
        };
        self.retry_at = now + self.backoff.next_delay(RETRY_MIN..=longest, &mut self.rng);
        (self.is_in_flight, self.next) = (false, Some(now));
    }

    /// Returns the condition of a machine that cannot return without an operator.
    pub(in crate::server) fn condition(&self) -> Option<Condition> {
        let cause = match self.is_refused.then_some(RenewalErrorKind::NotEnrolled).or(self.error)? {
            RenewalErrorKind::NotEnrolled => "the cluster has revoked this machine's enrolment, or does not know it",
            RenewalErrorKind::Untrusted => "no server has a certificate from a CA that this machine trusts",
            RenewalErrorKind::Clock => {
                let cause = "the servers' certificates, or new ones from them, are not valid by this machine's clock";
                return Some(Condition::degraded("certificate_clock", cause, "set the clock here or on the servers"));
            }
            kind @ RenewalErrorKind::Expired => {
                let cause = "the servers' certificates have expired by this machine's clock";
                return Some(Condition::degraded("certificate_clock", cause, kind.remedy()?));
            }
            _ => return None,
        };
        Some(Condition::degraded("enrolment_refused", cause, "run \"holdfast join --reset\" with a new join token"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::certificate::Validity;

    const DAY: i64 = 86_400;

    fn held(begins: i64, generation: u64) -> HeldCertificate {
        HeldCertificate {
            validity: Validity { begins, ends: begins + 90 * DAY },
            generation,
            servers: vec!["a:1".into()],
            ..HeldCertificate::default()
        }
    }

    fn calm() -> ClusterView {
        ClusterView { generation: 5, servers: vec!["a:1".into()], has_leader: true, ..ClusterView::default() }
    }

    fn at(seconds: i64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds.unsigned_abs())
    }

    fn wall(seconds: i64) -> WallTime {
        WallTime::from_unix_nanos(seconds * 1_000_000_000)
    }

    /// Follows the deadlines from `from` on, and returns the time and the source of the next attempt.
    fn attempt(renewer: &mut Renewer, from: i64, view: &ClusterView) -> (i64, Source) {
        let mut now = at(from);
        loop {
            let wall = WallTime::from_unix_nanos(i64::try_from(now.as_nanos()).unwrap());
            if let Some(source) = renewer.step(now, wall, view) {
                return (wall.unix_seconds(), source);
            }
            assert!(renewer.next().unwrap() > now);
            now = renewer.next().unwrap();
        }
    }

    fn checked_in(seed: u64, is_server: bool) -> Renewer {
        let mut renewer = Renewer::new(held(0, 5), seed, is_server);
        assert_eq!(attempt(&mut renewer, 0, &calm()), (0, Source::Servers));
        renewer.on_renewed(at(0), wall(0), held(0, 5), true);
        renewer
    }

    #[test]
    fn a_fleet_renews_spread_before_two_thirds_of_the_lifetime() {
        let days = [0, 100_000, 250_000].map(|seed| attempt(&mut checked_in(seed, false), 1, &calm()).0 / DAY);
        assert_eq!(days, [60, 58, 57]);
    }

    #[test]
    fn an_expired_server_signs_at_once_and_asks_the_leader_once_there_is_one() {
        let alone = ClusterView { has_leader: false, ..calm() };
        let mut renewer = Renewer::new(held(0, 5), 0, true);
        assert_eq!(attempt(&mut renewer, 100 * DAY, &alone), (100 * DAY, Source::OwnState));
        renewer.on_renewed(at(100 * DAY), wall(100 * DAY), held(100 * DAY, 5), false);
        assert_eq!(attempt(&mut renewer, 100 * DAY + 9, &calm()), (100 * DAY + 9, Source::Servers));
        let behind = ClusterView { generation: 4, ..alone };
        assert_eq!(attempt(&mut Renewer::new(held(0, 5), 0, true), 100 * DAY, &behind).1, Source::Servers);
    }

    #[test]
    fn a_new_ca_new_servers_and_a_lost_connection_each_cause_a_renewal() {
        let views = [
            (ClusterView { generation: 6, ..calm() }, 10..=15),
            (ClusterView { servers: vec!["b:1".into()], ..calm() }, 10..=40),
            (ClusterView { is_cut_off: true, ..calm() }, 15..=15),
        ];
        for (view, times) in views {
            assert!(times.contains(&attempt(&mut checked_in(1, false), 10, &view).0), "{view:?}");
        }
    }

    #[test]
    fn names_that_change_during_a_renewal_cause_one_more() {
        let named = |name: &str| HeldCertificate { further_names: vec![name.to_owned()], ..held(0, 5) };
        let mut renewer = checked_in(0, true);
        renewer.on_reload(at(10), named("a"));
        assert_eq!(attempt(&mut renewer, 10, &calm()), (10, Source::Servers));
        renewer.on_reload(at(10), named("b"));
        // The certificate was ordered for the old name, and is read under the new configuration.
        renewer.on_renewed(at(10), wall(10), named("b"), true);
        assert_eq!(attempt(&mut renewer, 20, &calm()), (20, Source::Servers));
        renewer.on_renewed(at(20), wall(20), named("b"), true);
        renewer.on_reload(at(30), named("b"));
        assert_eq!(attempt(&mut renewer, 30, &calm()).0, 60 * DAY);
    }

    #[test]
    fn a_certificate_from_the_future_is_blamed_on_the_clock() {
        let mut renewer = checked_in(1, false);
        renewer.on_renewed(at(1), wall(1), held(DAY, 5), true);
        assert_eq!(renewer.condition().unwrap().name, "certificate_clock");
    }

    #[test]
    fn a_new_ca_ends_the_pause_after_the_failures_of_the_old_one() {
        let (mut renewer, mut now) = (Renewer::new(held(0, 5), 0, true), 0);
        for _ in 0..20 {
            now = attempt(&mut renewer, now + 1, &calm()).0;
            renewer.on_failed(at(now), wall(now), &String::new().into());
        }
        assert_eq!(attempt(&mut renewer, now, &ClusterView { generation: 6, ..calm() }), (now, Source::OwnState));
    }

    #[test]
    fn a_kept_certificate_is_reported_to_the_leader_and_not_due_before_the_handover_ends() {
        let (mut renewer, kept) = (checked_in(1, true), HeldCertificate { kept_until: Some(100 * DAY), ..held(0, 5) });
        renewer.on_renewed(at(95 * DAY), wall(95 * DAY), kept.clone(), false);
        assert_eq!(renewer.condition(), None);
        assert_eq!(attempt(&mut renewer, 95 * DAY, &calm()), (95 * DAY, Source::Servers));
        renewer.on_renewed(at(95 * DAY), wall(95 * DAY), kept, true);
        assert_eq!(attempt(&mut renewer, 95 * DAY, &calm()), (100 * DAY + 1, Source::OwnState));
    }

    #[test]
    fn a_server_with_data_asks_at_its_start_although_it_has_no_leader() {
        for (serves_state, at) in [(true, 0), (false, 5)] {
            let alone = ClusterView { has_leader: false, is_cut_off: true, serves_state, ..calm() };
            assert_eq!(attempt(&mut Renewer::new(held(0, 5), 0, true), 0, &alone), (at, Source::Servers));
        }
    }

    #[test]
    fn a_refusal_lasts_until_a_leader_accepts_the_key() {
        let mut renewer = Renewer::new(HeldCertificate { is_refused: true, ..held(0, 5) }, 0, true);
        let alone = ClusterView { has_leader: false, ..calm() };
        assert_eq!(attempt(&mut renewer, 0, &alone), (0, Source::Servers));
        renewer.on_failed(at(0), wall(0), &RenewalError { kind: RenewalErrorKind::Unreachable, text: String::new() });
        renewer.on_renewed(at(1), wall(1), held(0, 5), false);
        assert_eq!((renewer.is_refused, renewer.condition().unwrap().name), (true, "enrolment_refused"));
        renewer.on_renewed(at(2), wall(2), held(0, 5), true);
        assert_eq!((renewer.is_refused, renewer.condition()), (false, None));
    }

    #[test]
    fn a_refused_machine_says_so_and_asks_seldom() {
        let (mut renewer, view) = (checked_in(1, false), ClusterView { is_cut_off: true, ..calm() });
        let error = RenewalError { kind: RenewalErrorKind::NotEnrolled, text: String::new() };
        let (mut now, mut lines) = (0, 0);
        for _ in 0..20 {
            now = attempt(&mut renewer, now + 1, &view).0;
            lines += usize::from(renewer.on_failed(at(now), wall(0), &error));
        }
        assert_eq!((now > 2000, lines, renewer.condition().unwrap().name), (true, 1, "enrolment_refused"));
    }
}
