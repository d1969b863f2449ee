//! Checks the calls on locks: at most one holder at a time, growing fences, and no loss of a lock within its TTL.
//!
//! A claim certainly holds its lock from the reply that granted it until it sends a release, or until the TTL has passed
//! since it sent its last successful acquisition or renewal. A call of unknown outcome can only make the real tenure
//! longer, or end it after a release was sent, so it adds nothing that is certain.
//!
//! A restore in place excuses nothing. A new cluster cannot know the locks that were granted after its snapshot, so
//! these may be lost or have a second holder, but fences must still grow.

use std::collections::BTreeMap;

use crate::bench::check::history::{Kind, NOT_HOLDER, Outcome, Record};
use crate::bench::check::restores::Restores;
use crate::client::Class;

/// The last 1/n of a TTL is not relied on, because the servers measure it with other clocks.
const TTL_MARGIN_DIVISOR: u64 = 20;

/// Counts of the calls on locks, and of the violations among them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LockFindings {
    pub(crate) acquired: u64,
    pub(crate) renewals: u64,
    pub(crate) released: u64,
    /// Locks that their holder neither renewed nor released, and that were granted again.
    pub(crate) expired: u64,
    /// Acquisitions that found the lock taken.
    pub(crate) conflicts: u64,
    /// Calls that failed or have an unknown outcome.
    pub(crate) failed: u64,
    /// Locks that were lost after their TTL, as happens during an outage.
    pub(crate) lapsed: u64,
    /// Locks that were lost after their TTL because the servers refused a timely renewal.
    pub(crate) denied: u64,
    /// Locks that were lost within their TTL.
    pub(crate) lost_early: u64,
    /// Locks that were granted while another claim held them.
    pub(crate) two_holders: u64,
    /// Locks that were granted with a fence that is not above every earlier one.
    pub(crate) fence_not_grown: u64,
    /// Losses and second holders that a restore into a new cluster excuses.
    pub(crate) forgotten: u64,
}

impl LockFindings {
    /// Returns whether any guarantee was violated.
    pub(crate) fn is_broken(&self) -> bool {
        self.denied + self.lost_early + self.two_holders + self.fence_not_grown > 0
    }
}

/// The time during which a claim certainly held its lock. It starts at the reply to `grant`.
struct Tenure<'a> {
    grant: &'a Record,
    /// The end, which is before the start if the reply came later than the TTL.
    until: u64,
    /// Whether the holder stopped calling while it held the lock.
    is_abandoned: bool,
}

impl Tenure<'_> {
    fn is_empty(&self) -> bool {
        self.until < self.grant.return_ns
    }
}

/// Names a claim and its lock for a finding.
fn claim(record: &Record) -> String {
    format!("{} (fence {})", record.value.as_deref().unwrap_or_default(), record.fence)
}

/// Checks the calls on locks in a history, and passes a description of each violation to `say`.
pub(crate) fn check(records: &[Record], restores: &Restores<'_>, say: &mut dyn FnMut(String)) -> LockFindings {
    let mut findings = LockFindings::default();
    let mut by_lock: BTreeMap<&str, BTreeMap<Option<&str>, Vec<&Record>>> = BTreeMap::new();
    for record in records.iter().filter(|record| record.kind.is_of_lock()) {
        match (record.kind, record.outcome) {
            (Kind::Acquire, Outcome::Ok) => findings.acquired += 1,
            (Kind::Renew, Outcome::Ok) => findings.renewals += 1,
            (_, Outcome::Ok) => findings.released += 1,
            _ if record.is_conflict() => findings.conflicts += 1,
            _ => findings.failed += u64::from(record.class != NOT_HOLDER),
        }
        by_lock.entry(&record.key).or_default().entry(record.value.as_deref()).or_default().push(record);
    }
    for claims in by_lock.into_values() {
        let mut tenures: Vec<Tenure<'_>> =
            claims.into_values().filter_map(|calls| tenure(calls, restores, &mut findings, say)).collect();
        tenures.sort_by_key(|tenure| tenure.grant.return_ns);
        findings.expired += tenures.iter().rev().skip(1).filter(|tenure| tenure.is_abandoned).count() as u64;
        exclusion(&tenures, restores, &mut findings, say);
        fences(&tenures, &mut findings, say);
    }
    findings
}

/// Follows the calls of one claim, and counts the loss of its lock. Returns `None` unless it was told that it has the
/// lock.
fn tenure<'a>(
    mut calls: Vec<&'a Record>,
    restores: &Restores<'_>,
    into: &mut LockFindings,
    say: &mut dyn FnMut(String),
) -> Option<Tenure<'a>> {
    calls.sort_by_key(|call| call.call_ns);
    let grant = *calls.iter().find(|call| call.kind == Kind::Acquire && call.outcome == Outcome::Ok)?;
    let valid_until = |call: &Record| call.call_ns.saturating_add(grant.ttl_ns - grant.ttl_ns / TTL_MARGIN_DIVISOR);
    let mut tenure = Tenure { grant, until: valid_until(grant), is_abandoned: true };
    // Whether the last renewal that was answered within the TTL was refused.
    let mut is_denied = false;
    for call in calls.iter().filter(|call| call.kind != Kind::Acquire) {
        let is_timely = call.return_ns < tenure.until;
        let is_lost = call.outcome == Outcome::Fail && call.class == NOT_HOLDER;
        if is_lost && restores.may_forget_lock(grant, call.return_ns) {
            into.forgotten += 1;
        } else if is_lost && is_timely {
            into.lost_early += 1;
            let early = (tenure.until - call.return_ns) / 1_000_000;
            say(format!("{} lost the lock {} at least {early} ms before its TTL ended", claim(grant), grant.key));
        } else if is_lost && is_denied {
            into.denied += 1;
            say(format!("{} lost the lock {} because its timely renewal was refused", claim(grant), grant.key));
        } else if is_lost && !call.is_final {
            into.lapsed += 1;
        }
        if is_lost || call.kind == Kind::Release {
            // A final release is the cleanup after a lock that was left to expire.
            tenure.is_abandoned = call.is_final;
            tenure.until = tenure.until.min(call.call_ns);
            break;
        }
        if call.outcome == Outcome::Ok {
            (tenure.until, is_denied) = (tenure.until.max(valid_until(call)), false);
        } else if is_timely && !restores.may_change_cluster(call) {
            // Until its restore, a new cluster refuses the holder's token.
            is_denied = call.outcome == Outcome::Fail && call.class == Class::Refused.word();
        }
    }
    Some(tenure)
}

/// Counts the tenures that begin within an earlier one. `tenures` are ordered by their start.
fn exclusion(tenures: &[Tenure<'_>], restores: &Restores<'_>, into: &mut LockFindings, say: &mut dyn FnMut(String)) {
    let mut longest: Option<&Tenure<'_>> = None;
    for tenure in tenures {
        let grant = tenure.grant;
        // A claim whose reply came too late held the lock at some time during its call.
        let overlaps = |held: &&Tenure<'_>| {
            grant.return_ns < held.until && (!tenure.is_empty() || held.grant.return_ns < grant.call_ns)
        };
        match longest.filter(overlaps) {
            // Either the first grant is forgotten, or the second is and the snapshot revives the first.
            Some(held) if [held.grant, grant].iter().any(|one| restores.may_forget_lock(one, held.until)) => {
                into.forgotten += 1;
            }
            Some(held) => {
                into.two_holders += 1;
                let (one, other) = (claim(held.grant), claim(grant));
                say(format!("{one} and {other} both held the lock {} at {} ns", grant.key, grant.return_ns));
            }
            None => {}
        }
        if longest.is_none_or(|longest| longest.until < tenure.until) {
            longest = Some(tenure);
        }
    }
}

/// Counts the grants whose fence repeats another or is below that of an earlier grant. `tenures` are ordered by their
/// start.
fn fences(tenures: &[Tenure<'_>], into: &mut LockFindings, say: &mut dyn FnMut(String)) {
    // Nomad's servers have no fences.
    if tenures.iter().all(|tenure| tenure.grant.fence == 0) {
        return;
    }
    // For each position, the grant with the highest fence up to there.
    let mut highest: Vec<&Record> = Vec::new();
    let mut by_fence: BTreeMap<u64, &Record> = BTreeMap::new();
    for tenure in tenures {
        let grant = tenure.grant;
        // A claim that still holds the lock at its reply was granted after every grant that was answered earlier.
        let after = if tenure.is_empty() { grant.call_ns } else { grant.return_ns };
        let earlier = tenures.partition_point(|other| other.grant.return_ns < after);
        let higher = earlier.checked_sub(1).and_then(|at| highest.get(at)).filter(|other| other.fence > grant.fence);
        if let Some(other) = by_fence.insert(grant.fence, grant).or(higher.copied()) {
            into.fence_not_grown += 1;
            say(format!("{} got the lock {} after {}", claim(grant), grant.key, claim(other)));
        }
        highest.push(highest.last().copied().filter(|last| last.fence > grant.fence).unwrap_or(grant));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::rng::Rng;
    use crate::bench::check::checker::check as check_history;
    use crate::bench::check::history::CONFLICT;

    const TTL: u64 = 100;

    fn call(kind: Kind, claim: &str, times: (u64, u64)) -> Record {
        let request = Record::new(0, kind, "lock", Some(claim.to_owned()), times.0);
        Record { return_ns: times.1, outcome: Outcome::Ok, ..request }
    }

    fn acquire(claim: &str, times: (u64, u64), fence: u64) -> Record {
        Record { ttl_ns: TTL, fence, ..call(Kind::Acquire, claim, times) }
    }

    fn renew(times: (u64, u64)) -> Record {
        call(Kind::Renew, "a", times)
    }

    fn release(times: (u64, u64)) -> Record {
        call(Kind::Release, "a", times)
    }

    fn failed(call: Record, class: &str) -> Record {
        Record { outcome: Outcome::Fail, class: class.to_owned(), fence: 0, ..call }
    }

    fn unknown(call: Record) -> Record {
        Record { outcome: Outcome::Unknown, ..failed(call, "broken") }
    }

    /// Returns the counts of two holders, fences that did not grow, early losses and denied renewals.
    fn violations(history: &[Record]) -> [u64; 4] {
        let findings = check_history(history);
        let locks = &findings.locks;
        let counts = [locks.two_holders, locks.fence_not_grown, locks.lost_early, locks.denied];
        assert_eq!((findings.is_broken(), !findings.examples.is_empty()), (counts != [0; 4], counts != [0; 4]));
        counts
    }

    // R2.34
    #[test]
    fn correct_lock_histories_are_accepted() {
        let (a, b) = (|| acquire("a", (0, 2), 5), |times| acquire("b", times, 9));
        let lost = |times| failed(renew(times), NOT_HOLDER);
        for (what, history) in [
            ("handover", vec![a(), failed(acquire("c", (3, 4), 0), CONFLICT), release((5, 6)), b((7, 8))]),
            ("the release is answered late", vec![a(), release((5, 20)), b((3, 8))]),
            ("expiry", vec![a(), renew((50, 52)), b((149, 151))]),
            ("an unknown release", vec![a(), unknown(release((5, 6))), b((7, 8))]),
            ("a repeated release", vec![a(), unknown(release((5, 6))), failed(release((7, 8)), NOT_HOLDER)]),
            ("an unknown renewal", vec![a(), unknown(renew((50, 52))), b((100, 102)), lost((103, 104))]),
            ("an unknown acquisition", vec![unknown(a()), failed(release((3, 4)), NOT_HOLDER), b((5, 6))]),
            ("a grant that is answered after its TTL", vec![acquire("a", (0, 130), 5), b((110, 112))]),
            ("an outage", vec![a(), failed(renew((50, 52)), "not-leader"), lost((200, 202))]),
            ("a slow renewal", vec![a(), lost((50, 120))]),
            ("one refusal", vec![a(), failed(renew((30, 32)), "refused"), renew((40, 42)), lost((200, 202))]),
            ("a late refusal", vec![a(), failed(renew((130, 132)), "refused"), lost((200, 202))]),
            ("another lock", vec![a(), Record { key: "other".to_owned(), ..acquire("b", (3, 4), 2) }]),
            ("no fences", vec![acquire("a", (0, 2), 0), release((3, 4)), acquire("b", (5, 6), 0)]),
        ] {
            assert_eq!(violations(&history), [0; 4], "{what}");
        }
    }

    // R2.34
    #[test]
    fn each_violation_of_a_lock_is_found() {
        let (a, b) = (|| acquire("a", (0, 2), 5), |times| acquire("b", times, 9));
        let lost = |times| failed(renew(times), NOT_HOLDER);
        for (what, history, expected) in [
            ("two holders", vec![a(), b((50, 52))], [1, 0, 0, 0]),
            ("two grants at once", vec![a(), b((0, 3)), release((9, 10))], [1, 0, 0, 0]),
            ("a renewal is ignored", vec![a(), renew((80, 82)), b((120, 122))], [1, 0, 0, 0]),
            ("a lost lock is renewed", vec![a(), b((120, 122)), renew((130, 132))], [1, 0, 0, 0]),
            ("a slow second grant", vec![a(), renew((90, 91)), b((10, 150))], [1, 0, 0, 0]),
            ("a repeated fence", vec![a(), release((3, 4)), acquire("b", (5, 6), 5)], [0, 1, 0, 0]),
            ("a lower fence", vec![a(), release((3, 4)), acquire("b", (1, 6), 4)], [0, 1, 0, 0]),
            ("a fence is missing", vec![a(), acquire("b", (200, 202), 0)], [0, 1, 0, 0]),
            ("a renewal finds it lost", vec![a(), renew((80, 82)), lost((150, 152))], [0, 0, 1, 0]),
            ("a release finds it lost", vec![a(), failed(release((50, 52)), NOT_HOLDER)], [0, 0, 1, 0]),
            ("lost after an unknown renewal", vec![a(), unknown(renew((10, 12))), lost((50, 52))], [0, 0, 1, 0]),
            ("a full disk", vec![a(), failed(renew((50, 52)), "refused"), lost((200, 202))], [0, 0, 0, 1]),
        ] {
            assert_eq!(violations(&history), expected, "{what}");
        }
    }

    // R2.34
    #[test]
    fn only_a_new_cluster_may_forget_a_lock_and_only_one_that_its_snapshot_lacks() {
        let (saved, later) = (|| acquire("a", (0, 2), 5), || acquire("a", (20, 22), 5));
        let (b, lost) = (|times| acquire("b", times, 900), |times| failed(renew(times), NOT_HOLDER));
        let (two_holders, fence, early) = ([1, 0, 0, 0], [0, 1, 0, 0], [0, 0, 1, 0]);
        let refused = failed(renew((52, 54)), "refused");
        for (what, calls, in_place, in_new_cluster) in [
            ("a later lock is granted again", vec![later(), b((70, 72))], two_holders, [0; 4]),
            ("a later lock is lost", vec![later(), lost((70, 72))], early, [0; 4]),
            ("a saved lock returns", vec![saved(), b((30, 32)), renew((70, 72))], two_holders, [0; 4]),
            ("the token is refused", vec![saved(), refused, lost((200, 202))], [0, 0, 0, 1], [0; 4]),
            ("a saved lock is granted again", vec![saved(), b((70, 72))], two_holders, two_holders),
            ("a saved lock is lost", vec![saved(), lost((70, 72))], early, early),
            ("a loss before the restore", vec![later(), lost((30, 32))], early, early),
            ("both come after it", vec![acquire("a", (65, 66), 5), b((70, 72))], two_holders, two_holders),
            ("a fence falls", vec![later(), release((23, 24)), acquire("b", (70, 72), 4)], fence, fence),
        ] {
            for (new_cluster, expected) in [(false, in_place), (true, in_new_cluster)] {
                let restore = Record { snapshot_ns: [10, 12], new_cluster, ..call(Kind::Restore, "", (50, 60)) };
                let history = [calls.clone(), vec![restore]].concat();
                assert_eq!(violations(&history), expected, "{what}, new cluster: {new_cluster}");
            }
        }
    }

    #[test]
    fn the_ends_of_tenures_are_counted() {
        let history = [
            acquire("a", (0, 2), 5),
            renew((3, 4)),
            failed(acquire("b", (5, 6), 0), CONFLICT),
            acquire("c", (200, 202), 6),
            unknown(call(Kind::Renew, "c", (210, 212))),
            failed(call(Kind::Renew, "c", (400, 402)), NOT_HOLDER),
            acquire("d", (500, 502), 7),
            call(Kind::Release, "d", (503, 504)),
        ];
        let ends = LockFindings { released: 1, expired: 1, lapsed: 1, ..LockFindings::default() };
        let expected = LockFindings { acquired: 3, renewals: 1, conflicts: 1, failed: 1, ..ends };
        assert_eq!(check(&history, &Restores::default(), &mut drop), expected);
    }

    /// Returns the history of three holders at a correct server, with slow calls and lost replies.
    fn model(seed: u64) -> Vec<Record> {
        let (mut rng, mut history) = (Rng::from_seed(seed), Vec::new());
        // The claim that has the lock, and its deadline.
        let mut lock: Option<(String, u64)> = None;
        // For each holder, the claim that it believes to hold, and the time of its last reply.
        let mut holders: [(Option<String>, u64); 3] = Default::default();
        for now in 1..3000 {
            let (held, free_at) = &mut holders[rng.below(3) as usize];
            if now <= *free_at || rng.chance(2, 3) {
                continue;
            }
            lock = lock.filter(|(_, deadline)| now <= *deadline);
            let slowest = if rng.chance(1, 10) { 2 * TTL } else { 5 };
            let times = (now - rng.below(now - *free_at), now + rng.below(slowest));
            let name = held.clone().unwrap_or_else(|| now.to_string());
            let mut record = match held {
                None => acquire(&name, times, now),
                Some(_) => call(if rng.chance(1, 3) { Kind::Release } else { Kind::Renew }, &name, times),
            };
            if lock.as_ref().map(|(holder, _)| holder) != held.as_ref() {
                record = failed(record, if held.is_some() { NOT_HOLDER } else { CONFLICT });
            } else if rng.chance(1, 10) {
                record = unknown(record);
            } else {
                lock = (record.kind != Kind::Release).then(|| (name.clone(), now + TTL));
                record = if rng.chance(1, 10) { unknown(record) } else { record };
            }
            let keeps =
                record.outcome == Outcome::Ok || (record.kind, record.outcome) == (Kind::Renew, Outcome::Unknown);
            *held = (keeps && record.kind != Kind::Release && rng.chance(9, 10)).then_some(name);
            *free_at = times.1;
            history.push(record);
        }
        history
    }

    proptest! {
        #[test]
        fn the_locks_of_a_correct_server_are_accepted(seed: u64) {
            let history = model(seed);
            prop_assert!(history.iter().any(|call| call.fence > 0));
            prop_assert_eq!(violations(&history), [0; 4]);
        }
    }
}
