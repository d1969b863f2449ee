//! Checks that `cluster.election_timeout` suits the round trip to another server.

use std::time::{Duration, Instant};

use crate::base::time::format_duration;
use crate::wire::body::query::GenericRequest;
use crate::wire::methods::{self};

use super::InspectedServer;
use super::finding::Finding;

/// Number of pings, of which the fastest counts. The first also opens the connection.
const PINGS: usize = 4;
/// Round trips that an election timeout must hold. With fewer, a leader's lease lapses after one late heartbeat.
const ROUND_TRIPS_MIN: u32 = 5;
/// Round trips in the recommended election timeout.
const ROUND_TRIPS_ADVISED: u32 = 10;

/// Measures the round trip to a server of this region. Returns `None` without raft, or if the server does not answer.
pub(super) fn check(server: &InspectedServer, address: &str) -> Option<Finding> {
    if server.config.relay.is_some() || server.config.postgres.is_some() {
        return None;
    }
    let client = server.client(address, &server.config.region).ok()?;
    let ping = |_| {
        let began = Instant::now();
        client.invoke(methods::StatusPing, &GenericRequest::default()).ok().map(|_| began.elapsed())
    };
    Some(check_round_trip(address, (0..PINGS).map_while(ping).min()?, server.config.election_timeout))
}

fn check_round_trip(address: &str, round_trip: Duration, election_timeout: Duration) -> Finding {
    let what = format!("round trip to {address}");
    let millis = round_trip.as_secs_f64() * 1000.0;
    let detail = format!("{millis:.1} ms, cluster.election_timeout is {}", format_duration(election_timeout));
    if round_trip * ROUND_TRIPS_MIN <= election_timeout {
        return Finding::ok(what, detail);
    }
    // Rounded to half a second.
    let halves = (round_trip * ROUND_TRIPS_ADVISED * 2 + Duration::from_millis(500)).as_secs().max(1);
    let advised = format_duration(Duration::from_millis(halves * 500));
    Finding::warn(what, detail, format!("set cluster.election_timeout = \"{advised}\" on all servers"))
}

#[cfg(test)]
mod tests {
    use super::super::finding::Verdict;
    use super::*;

    #[test]
    fn a_long_round_trip_needs_a_longer_election_timeout() {
        for (round_trip, timeout, advised) in
            [(1, 500, ""), (53, 500, ""), (204, 2000, ""), (204, 500, "2s"), (110, 500, "1s"), (21, 100, "500ms")]
        {
            let found = check_round_trip("a:1", Duration::from_millis(round_trip), Duration::from_millis(timeout));
            assert_eq!(found.verdict == Verdict::Ok, advised.is_empty(), "{found:?}");
            assert!(advised.is_empty() || found.hint.contains(&format!("= \"{advised}\"")), "{found:?}");
        }
    }
}
