//! Compares this server's wall clock with those of the other members, which send theirs in every heartbeat.

use crate::base::health::Condition;

use super::Peers;

const SECOND: u64 = 1_000_000_000;
/// Largest difference between two clocks that is not reported, in nanoseconds. It includes the heartbeat's delay.
const TOLERANCE: u64 = 3 * SECOND;

impl Peers {
    /// Reports that the clock of a linked member differs from this server's.
    pub(in crate::server) fn clock_condition(&self) -> Option<Condition> {
        let peers = self.machine.peer_table.peers();
        let linked = peers.filter(|(id, peer)| self.is_member(peer.server.replica) && self.machine.links.is_linked(id));
        condition(&linked.filter_map(|(_, peer)| peer.clock_ahead).collect::<Vec<_>>())
    }
}

/// Words the condition, given the nanoseconds by which each other clock is ahead.
fn condition(ahead: &[i64]) -> Option<Condition> {
    let differing = || ahead.iter().copied().filter(|nanos| nanos.unsigned_abs() > TOLERANCE);
    let worst = differing().max_by_key(|nanos| nanos.unsigned_abs())?;
    let (amount, direction) = (rounded(worst.unsigned_abs()), if worst > 0 { "behind" } else { "ahead of" });
    let (count, all) = (differing().count(), ahead.len());
    let cause = format!(
        "this server's clock differs from that of {count} of {all} other servers, and is {amount} {direction} the \
         furthest; dates and the expiry of tokens depend on which server answers"
    );
    Some(Condition::degraded("clocks_disagree", cause, "correct the clocks, and check that NTP runs on every server"))
}

/// Formats a duration in the largest unit of which it has two, so that the text seldom changes.
fn rounded(nanos: u64) -> String {
    let units = [(86_400 * SECOND, "days"), (3_600 * SECOND, "hours"), (60 * SECOND, "minutes")];
    let (unit, name) = units.into_iter().find(|(unit, _)| nanos >= 2 * unit).unwrap_or((SECOND, "seconds"));
    format!("{} {name}", (nanos + unit / 2) / unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_reported_with_its_size_and_direction() {
        let cause = |seconds: &[i64]| {
            let ahead: Vec<i64> = seconds.iter().map(|seconds| seconds.saturating_mul(1_000_000_000)).collect();
            condition(&ahead).map(|condition| condition.cause).unwrap_or_default()
        };
        assert_eq!((cause(&[]), cause(&[3, -3])), (String::new(), String::new()));
        assert!(cause(&[0, 40]).contains("1 of 2 other servers, and is 40 seconds behind"));
        assert!(cause(&[-31_535_999, -600]).contains("2 of 2 other servers, and is 365 days ahead of"));
        assert!(cause(&[i64::MIN]).contains("106752 days ahead of"));
    }
}
