//! Checks the other servers. Resolves, dials and queries each address of `cluster.join` and `[regions]` concurrently,
//! and checks the cluster as a whole through the first server that answers.

use std::net::ToSocketAddrs;
use std::time::{Duration, Instant};

use crate::base::time::{WallTime, format_duration};
use crate::cli::server::rpc_address;
use crate::cli::web;
use crate::client;
use crate::edge::sys::clock;
use crate::edge::tls::expiry::DAY_SECONDS;
use crate::wire::body::operator::OperatorHealthReply;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::status::Member;
use crate::wire::class::ErrorKind;
use crate::wire::methods::{self};

use super::finding::Finding;
use super::ports::own_rpc;
use super::{GROUP_MAX, InspectedServer, WAIT_MAX, round_trip, run_concurrently};

/// Hint for checks that need a token.
pub(super) const TOKEN_HINT: &str = "see --token-file and HOLDFAST_TOKEN";
/// Time limit for finding a server that answers for the cluster.
const LOOKING_MAX: Duration = Duration::from_secs(6);
/// Maximum number of addresses to check. Each uses a thread.
const ADDRESSES_MAX: usize = 64;
/// Largest clock difference that causes no warning, in milliseconds.
const CLOCK_DIFFERENCE_MAX_MILLIS: i64 = 1_000;

/// Checks every configured peer address.
pub(super) fn check_peers(server: &InspectedServer) -> Vec<Finding> {
    let config = &server.config;
    let own =
        |address: &String| config.advertise_rpc.as_ref() == Some(address) || *address == config.listen_rpc.to_string();
    let ours =
        server.servers().into_iter().filter(|address| !own(address)).map(|address| (config.region.clone(), address));
    let others = config.regions.iter().flat_map(|(region, list)| list.iter().map(|one| (region.clone(), one.clone())));
    let peers: Vec<(String, String)> = ours.chain(others).take(ADDRESSES_MAX).collect();
    let uses_tls = config.tls.rpc || config.tls.dials;
    if let Some(why) = uses_tls.then(|| server.tls(&config.region).err()).flatten().filter(|_| !peers.is_empty()) {
        return vec![Finding::note("peers", format!("cannot be asked with these files: {why}"), "")];
    }
    let deadline = Instant::now() + GROUP_MAX;
    let jobs = peers.iter().map(|(region, address)| {
        let (server, region, address) = (server.clone(), region.clone(), address.clone());
        move || look(&server, &region, &address)
    });
    let late = |address: &String| Finding::fail(address, "no answer in time", "is its name server slow?");
    peers
        .iter()
        .zip(run_concurrently(jobs, deadline))
        .flat_map(|((_, address), found)| found.unwrap_or_else(|| vec![late(address)]))
        .collect()
}

/// Checks one address: name resolution, the connection, the identity of the server, and its clock.
fn look(server: &InspectedServer, region: &str, address: &str) -> Vec<Finding> {
    let began = Instant::now();
    let resolved: Vec<_> = match address.to_socket_addrs() {
        Ok(found) => found.collect(),
        Err(error) => {
            return vec![Finding::fail(address, error.to_string(), "is the name correct, and does the DNS have it?")];
        }
    };
    let Some(first) = resolved.first() else {
        return vec![Finding::fail(address, "the name has no address", "is it right?")];
    };
    let resolving = began.elapsed();
    let dialling = Instant::now();
    if let Err(error) = client::connect(address, Instant::now() + WAIT_MAX) {
        let detail = format!("{first}: {}", web::describe_error(&error));
        // The host is up, so the server may just not have been started.
        return vec![if error.kind() == std::io::ErrorKind::ConnectionRefused {
            Finding::warn(address, detail, "is the server running, and does it listen on that address?")
        } else {
            Finding::fail(address, detail, "is the machine up, and does a firewall allow the connection?")
        }];
    }
    if server.config.relay.as_ref().is_some_and(|relay| relay.proxy_protocol) {
        return vec![Finding::note(address, "accepts connections; only the relay can send it a PROXY header", "")];
    }
    let (dialling, asking) = (dialling.elapsed(), Instant::now());
    let members = match server.fetch_members(address, region) {
        Ok(Some(members)) => members,
        Ok(None) => {
            return vec![Finding::note(address, "a server answers; a token is needed to identify it", TOKEN_HINT)];
        }
        Err(why) => return vec![Finding::fail(address, why, "do both sides have TLS on, and the same tls.ca_file?")],
    };
    let took = |time: Duration| format_duration(Duration::from_micros(u64::try_from(time.as_micros()).unwrap_or(0)));
    let times = format!("name {}, connection {}, answer {}", took(resolving), took(dialling), took(asking.elapsed()));
    let name = format!("{}.{}", members.server_name, members.server_region);
    if members.server_region != region {
        let detail = format!("{name} is of another region than {region}");
        let hint = match server.config.relay {
            Some(_) => "give the relay the region of its servers",
            None => "servers of other regions belong under [regions]",
        };
        return vec![Finding::fail(address, detail, hint)];
    }
    let member = members.members.iter().find(|member| member.name == name);
    let build = member.and_then(|member| member.tags.get("holdfast")).cloned().unwrap_or_default();
    let mut found = vec![check_build(address, &build, format!("{name}, {times}"))];
    if region == server.config.region {
        found.extend(round_trip::check(server, address));
    }
    if let Some(http) = member.and_then(|member| member.tags.get("http_addr")).filter(|http| !http.is_empty()) {
        found.push(look_at_clock(server, region, address, http));
    }
    found
}

fn check_build(address: &str, build: &str, detail: String) -> Finding {
    match build {
        env!("CARGO_PKG_VERSION") => Finding::ok(address, detail),
        "" => Finding::note(address, format!("{detail}: not a holdfast server"), ""),
        other => {
            let hint =
                format!("this is {}; run the same version on all servers of a cluster", env!("CARGO_PKG_VERSION"));
            Finding::note(address, format!("{detail}: version {other}"), hint)
        }
    }
}

fn look_at_clock(server: &InspectedServer, region: &str, address: &str, http: &str) -> Finding {
    let what = format!("clock of {address}");
    let reading = server.http_tls(region).and_then(|tls| {
        let before = clock::wall();
        let endpoint = web::Endpoint { address: http, tls: tls.as_ref(), token: "" };
        let answer = web::get(endpoint, "/livez", WAIT_MAX, 64 * 1024)?;
        Ok((answer.date, before, clock::wall()))
    });
    match reading {
        Ok((date, before, after)) => check_clock(&what, &date, before, after),
        Err(why) => Finding::note(what, format!("cannot be checked over HTTP at {http}: {why}"), ""),
    }
}

/// Compares a peer's HTTP `Date` with the local clock. The date has a resolution of one second, and was taken between
/// `before` and `after`.
fn check_clock(what: &str, date: &str, before: WallTime, after: WallTime) -> Finding {
    let millis = |time: WallTime| time.unix_nanos().div_euclid(1_000_000);
    let (from, to) = (millis(before), millis(after));
    let is_near = |seconds: &i64| seconds.abs_diff(before.unix_seconds()) < DAY_SECONDS.unsigned_abs();
    let Some(theirs) = WallTime::from_http_date(date).map(WallTime::unix_seconds).filter(is_near) else {
        let hint = "synchronize the clocks: locks, tokens and certificates depend on them";
        return Finding::fail(what, format!("it says {date:?}: more than a day from this machine's clock"), hint);
    };
    let (begins, ends) = (theirs.saturating_mul(1000), theirs.saturating_mul(1000).saturating_add(999));
    let difference = if begins > to { begins - to } else { (from - ends).max(0) };
    let direction = if begins > to { "ahead of" } else { "behind" };
    if difference > CLOCK_DIFFERENCE_MAX_MILLIS {
        let detail = format!("at least {difference} ms {direction} this machine's clock");
        return Finding::warn(what, detail, "synchronize the clocks: locks, tokens and certificates depend on them");
    }
    Finding::ok(what, format!("within {CLOCK_DIFFERENCE_MAX_MILLIS} ms of this machine's clock"))
}

/// Checks the cluster's members, leader and health, as reported by the first server that answers.
pub(super) fn check_cluster(server: &InspectedServer) -> Vec<Finding> {
    let (own, joined) = (own_rpc(server), server.servers().into_iter());
    let is_relay = server.config.relay.is_some();
    let query = QueryOptions {
        region: server.config.region.clone(),
        auth_token: server.token.clone(),
        allow_stale: true,
        ..QueryOptions::default()
    };
    let request = GenericRequest { query: query.clone() };
    let began = Instant::now();
    let mut last = "no server is configured".to_owned();
    let answers =
        std::iter::once(own).chain(joined).take_while(|_| began.elapsed() < LOOKING_MAX).find_map(|address| {
            let client = server.client(&address, &server.config.region).map_err(|why| last = why).ok()?;
            let leader = client.invoke(methods::StatusLeader, &request);
            leader.map_err(|error| last = error.to_string()).ok().map(|leader| (client, leader))
        });
    let Some((client, leader)) = answers else {
        return vec![Finding::note("cluster", format!("no server answers: {last}"), "")];
    };
    let mut found = match client.invoke(methods::StatusMembers, &request) {
        // A relay does not know how many servers to expect, and the postgres engine expects no number.
        Ok(members) if is_relay || server.config.postgres.is_some() => {
            check_members(&members.members, members.members.len() as u64)
        }
        Ok(members) => check_members(&members.members, server.config.bootstrap_expect),
        Err(client::Error::Answered { text, .. }) => vec![Finding::note("servers", text, TOKEN_HINT)],
        Err(error) => vec![Finding::note("servers", format!("cannot be checked: {error}"), "")],
    };
    found.push(match leader.as_str() {
        "" if server.config.postgres.is_some() => {
            Finding::fail("leader", "no leader is known", "one member must be up and able to write to the database")
        }
        "" => {
            Finding::fail("leader", "no leader is known", "a majority of the servers must be up and reach each other")
        }
        leader => Finding::ok("leader", leader),
    });
    let request = GenericRequest { query: QueryOptions { allow_stale: false, ..query } };
    found.push(match client.invoke(methods::OperatorServerHealth, &request) {
        Ok(reply) => check_health(&reply),
        Err(error) if error.kind() == ErrorKind::Denied => {
            Finding::note("health", "cannot be checked without a token", TOKEN_HINT)
        }
        Err(error) => Finding::note("health", format!("cannot be checked: {error}"), ""),
    });
    found
}

fn check_members(members: &[Member], expected: u64) -> Vec<Finding> {
    let mut found: Vec<Finding> = members
        .iter()
        .filter(|member| member.status != "alive")
        .map(|member| {
            let detail = format!("{} is {}", rpc_address(member), member.status);
            Finding::warn(&member.name, detail, "see \"holdfast server health\"")
        })
        .collect();
    let (count, alive) = (members.len(), members.iter().filter(|member| member.status == "alive").count());
    let detail = format!("{alive} of {count} alive, {expected} expected");
    found.insert(
        0,
        match u64::try_from(count) {
            Ok(count) if count < expected => {
                Finding::warn("servers", detail, "cluster.bootstrap_expect servers bootstrap the cluster")
            }
            _ => Finding::ok("servers", detail),
        },
    );
    found
}

fn check_health(reply: &OperatorHealthReply) -> Finding {
    let detail = format!("failure tolerance: {}", reply.failure_tolerance);
    if reply.healthy {
        return Finding::ok("health", format!("all servers are healthy; {detail}"));
    }
    let sick: Vec<&str> = reply.servers.iter().filter(|one| !one.healthy).map(|one| one.name.as_str()).collect();
    Finding::warn("health", format!("unhealthy: {}; {detail}", sick.join(", ")), "see \"holdfast server health\"")
}

#[cfg(test)]
mod tests {
    use super::super::finding::Verdict;
    use super::*;

    fn at(millis: i64) -> WallTime {
        WallTime::from_unix_nanos(1_700_000_000_000_000_000 + millis * 1_000_000)
    }

    #[test]
    fn a_clock_is_wrong_when_no_moment_between_question_and_answer_fits() {
        for (theirs, verdict) in [
            (0, Verdict::Ok),
            (1_000, Verdict::Ok),
            (-1_000, Verdict::Ok),
            (3_000, Verdict::Warn),
            (-3_000, Verdict::Warn),
            (40_000_000, Verdict::Warn),
            (100_000_000, Verdict::Fail),
        ] {
            let found = check_clock("clock", &at(theirs).http_date(), at(10), at(300));
            assert_eq!(found.verdict, verdict, "{theirs}: {found:?}");
        }
        let found = check_clock("clock", &at(5_000).http_date(), at(10), at(300));
        assert!(found.detail.contains("4700 ms ahead"), "{found:?}");
        assert_eq!(check_clock("clock", "yesterday", at(0), at(1)).verdict, Verdict::Fail);
    }

    #[test]
    fn versions_members_and_health_get_verdicts() {
        assert_eq!(check_build("a:1", env!("CARGO_PKG_VERSION"), String::new()).verdict, Verdict::Ok);
        assert_eq!(check_build("a:1", "9.9.9", String::new()).verdict, Verdict::Note);
        let member = |status: &str| Member { status: status.to_owned(), ..Member::default() };
        let verdicts =
            |members: &[Member]| -> Vec<Verdict> { check_members(members, 3).iter().map(|one| one.verdict).collect() };
        assert_eq!(verdicts(&[member("alive"), member("alive"), member("alive")]), [Verdict::Ok]);
        assert_eq!(verdicts(&[member("alive"), member("failed")]), [Verdict::Warn, Verdict::Warn]);
        assert_eq!(check_health(&OperatorHealthReply::default()).verdict, Verdict::Warn);
        let well = OperatorHealthReply { healthy: true, ..OperatorHealthReply::default() };
        assert_eq!(check_health(&well).verdict, Verdict::Ok);
    }
}
