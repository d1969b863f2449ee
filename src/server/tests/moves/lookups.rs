//! Tests of a relay's lookups of services while its servers have no leader, lag, stall or are down.

use std::cell::Cell;

use super::*;
use crate::conn::RpcCall;
use crate::server::io::Listener;
use crate::server::tests::rig::START;
use crate::wire::body::acl::{AclToken, AuthenticatedIdentity, WhoAmIResponse};
use crate::wire::body::node::go_time;
use crate::wire::body::query::QueryMeta;
use crate::wire::body::service::ServiceByNameResponse;

/// The state from which the scripted servers answer lookups.
#[derive(Default)]
pub(super) struct Catalog {
    /// Part of the servers' IDs.
    pub(super) cluster: u8,
    indexes: [u64; 3],
    is_leaderless: bool,
    /// The token or namespace that is refused.
    refused: Option<&'static str>,
    reads: Cell<usize>,
}

impl Catalog {
    /// Returns a server's answer to a call with a token, unless it blocks. The token `brief` lasts a minute.
    pub(super) fn answer(&self, server: usize, call: &RpcCall) -> Option<Result<Vec<u8>, &'static str>> {
        let query = QueryOptions::from_bytes(&call.body).ok().filter(|query| !query.auth_token.is_empty())?;
        self.reads.set(self.reads.get() + 1);
        if self.is_leaderless && !query.allow_stale {
            return Some(Err(NO_LEADER));
        }
        if self.refused.is_some_and(|name| name == query.auth_token || name == query.namespace) {
            return Some(Err("Permission denied"));
        }
        if call.method == "ACL.WhoAmI" {
            let expiration_time = (query.auth_token == "brief").then(|| go_time(START + 60_000_000_000));
            let acl_token = Some(AclToken { expiration_time, ..AclToken::default() });
            let identity = Some(AuthenticatedIdentity { acl_token, ..AuthenticatedIdentity::default() });
            return Some(Ok(WhoAmIResponse { identity, ..WhoAmIResponse::default() }.to_bytes()));
        }
        let meta = QueryMeta { index: self.indexes[server], known_leader: !self.is_leaderless, ..QueryMeta::default() };
        (meta.index > query.min_query_index)
            .then(|| Ok(ServiceByNameResponse { services: Vec::new(), meta }.to_bytes()))
    }
}

/// The response to a lookup, with its index or status.
#[derive(Debug, PartialEq)]
enum Got {
    Nothing,
    Fresh(u64),
    Old(u64),
    Error(u16),
}

impl Fakes {
    /// Returns a relay that has looked up `web` with the token `one`, at index 10.
    fn warm(is_nomad: bool) -> Fakes {
        let mut fakes = Fakes::new(is_nomad);
        fakes.catalog.indexes = [10; 3];
        assert_eq!(fakes.look_up("one", "web"), Got::Fresh(10));
        fakes
    }

    fn script_all(&mut self, script: Script) {
        (0..3).for_each(|server| self.script(server, script));
    }

    fn ask(&mut self, token: &str, target: &str) -> ConnId {
        let request = format!("GET /v1/service/{target} HTTP/1.1\r\nHost: 127.0.0.1\r\nX-Nomad-Token: {token}\r\n\r\n");
        self.client_at(Listener::Http, request.as_bytes())
    }

    fn got_after(&mut self, conn: ConnId, seconds: u32) -> Got {
        self.wait(seconds * SECOND);
        let text = String::from_utf8_lossy(self.received(conn)).to_lowercase();
        match text.lines().find_map(|line| line.strip_prefix("x-nomad-index: ")?.parse().ok()) {
            Some(index) if text.contains("x-nomad-knownleader: true") => Got::Fresh(index),
            Some(index) => Got::Old(index),
            None => text.get(9..12).map_or(Got::Nothing, |status| Got::Error(status.parse().unwrap())),
        }
    }

    fn look_up(&mut self, token: &str, target: &str) -> Got {
        let conn = self.ask(token, target);
        self.got_after(conn, 2)
    }
}

#[test]
fn without_servers_only_an_equal_lookup_gets_the_last_result() {
    for (is_nomad, script) in
        [(false, Script::Down), (false, Script::Stalls), (true, Script::Down), (true, Script::Stalls)]
    {
        let mut fakes = Fakes::warm(is_nomad);
        fakes.script_all(script);
        assert_eq!(fakes.look_up("one", "web"), Got::Old(10), "{is_nomad} {script:?}");
        // Short lookups alone must show the relay that its servers are silent.
        fakes.wait(3 * SECOND);
        let conn = fakes.ask("one", "web?stale&pretty");
        assert_eq!(fakes.got_after(conn, 0), Got::Old(10), "{is_nomad} {script:?}");
        assert_eq!(fakes.look_up("two", "web"), Got::Error(500));
        for other in ["2", "?namespace=x", "?region=x", "?filter=x", "?per_page=1", "?next_token=x", "?choose=1%7Cx"] {
            assert_eq!(fakes.look_up("one", &format!("web{other}")), Got::Error(500), "{other}");
        }
        let conn = fakes.ask("one", "web?consistent");
        assert_eq!(fakes.got_after(conn, 120), Got::Error(500));
        fakes.script_all(Script::Works);
        fakes.wait(20 * SECOND);
        assert_eq!(fakes.look_up("one", "web"), Got::Fresh(10));
    }
}

#[test]
fn only_the_leader_takes_a_consumer_back_in_time() {
    for is_nomad in [false, true] {
        let mut fakes = Fakes::warm(is_nomad);
        (fakes.catalog.is_leaderless, fakes.catalog.indexes) = (true, [8, 12, 9]);
        assert_eq!(fakes.look_up("one", "web"), Got::Old(12));
        fakes.catalog.indexes = [8; 3];
        assert_eq!(fakes.look_up("one", "web"), Got::Old(12));
        assert_eq!(fakes.look_up("one", "web?stale"), Got::Old(12));
        assert_eq!(fakes.look_up("two", "db"), Got::Old(8));
        fakes.catalog.is_leaderless = false;
        assert_eq!(fakes.look_up("one", "web?stale"), Got::Fresh(8));
    }
}

#[test]
fn a_blocking_query_waits_through_an_outage() {
    for script in [Script::Works, Script::Down, Script::Stalls] {
        let mut fakes = Fakes::warm(false);
        fakes.catalog.is_leaderless = true;
        fakes.script_all(script);
        let [behind, current, ahead] =
            [9, 10, 11].map(|index| fakes.ask("one", &format!("web?index={index}&wait=60s")));
        assert_eq!(fakes.got_after(behind, 10), Got::Old(10), "{script:?}");
        assert_eq!(fakes.got_after(current, 49), Got::Nothing, "{script:?}");
        assert_eq!(fakes.got_after(current, 7), Got::Old(10), "{script:?}");
        assert_eq!(fakes.got_after(ahead, 7), Got::Error(500), "{script:?}");

        let conn = fakes.ask("one", "web?index=10");
        assert_eq!(fakes.got_after(conn, 30), Got::Nothing);
        (fakes.catalog.is_leaderless, fakes.catalog.indexes) = (false, [11; 3]);
        fakes.script_all(Script::Works);
        assert!(matches!(fakes.got_after(conn, 10), Got::Fresh(11) | Got::Old(11)), "{script:?}");
        assert_eq!(fakes.relay.relay.as_ref().unwrap().lookups.next(), None);
    }
}

#[test]
fn working_servers_get_one_call_for_each_lookup() {
    let mut fakes = Fakes::warm(false);
    fakes.catalog.reads.set(0);
    assert_eq!(fakes.look_up("one", "db"), Got::Fresh(10));
    let conn = fakes.ask("one", "web?index=10");
    assert_eq!((fakes.got_after(conn, 200), fakes.catalog.reads.get()), (Got::Nothing, 2));
    fakes.feed(Input::Failed { conn, error: "connection reset by peer".to_owned() });
    assert_eq!(fakes.relay.relay.as_ref().unwrap().lookups.next(), None);
}

#[test]
fn a_result_ends_with_its_token() {
    let mut fakes = Fakes::warm(false);
    assert_eq!(fakes.look_up("brief", "web"), Got::Fresh(10));
    fakes.script_all(Script::Down);
    assert_eq!(fakes.look_up("brief", "web"), Got::Old(10));
    fakes.wait(60 * SECOND);
    assert_eq!([fakes.look_up("brief", "web"), fakes.look_up("one", "web")], [Got::Error(500), Got::Old(10)]);
}

#[test]
fn a_refusal_ends_the_results_that_it_concerns() {
    for (refused, is_leaderless, elsewhere) in
        [("one", false, Got::Error(500)), ("one", true, Got::Error(500)), ("x", false, Got::Old(10))]
    {
        let mut fakes = Fakes::warm(false);
        let concerned = ["web?namespace=x", "web?namespace=*"];
        assert_eq!(concerned.map(|target| fakes.look_up("one", target)), [Got::Fresh(10), Got::Fresh(10)]);
        (fakes.catalog.refused, fakes.catalog.is_leaderless) = (Some(refused), is_leaderless);
        assert_eq!(fakes.look_up("one", "db?namespace=x"), Got::Error(403));
        fakes.script_all(Script::Down);
        assert_eq!(concerned.map(|target| fakes.look_up("one", target)), [Got::Error(500), Got::Error(500)]);
        assert_eq!(fakes.look_up("one", "web"), elsewhere);
    }
}

#[test]
fn results_end_when_the_cluster_is_rebuilt() {
    for (cluster, expected) in [(0, Got::Old(10)), (1, Got::Error(500))] {
        let mut fakes = Fakes::warm(false);
        fakes.catalog.cluster = cluster;
        for script in [Script::Down, Script::Works, Script::Down] {
            fakes.script_all(script);
            fakes.wait(10 * SECOND);
        }
        assert_eq!(fakes.look_up("one", "web"), expected);
    }
}
