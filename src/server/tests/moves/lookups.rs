//! Tests of a relay's lookups of services while its servers have no leader, lag, stall or are down.

use std::cell::Cell;

use super::*;
use crate::conn::RpcCall;
use crate::server::io::{Listener, Token};
use crate::server::tests::rig::START;
use crate::wire::body::acl::{AclToken, AuthenticatedIdentity, WhoAmIResponse};
use crate::wire::body::catalog::Endpoints;
use crate::wire::body::node::go_time;
use crate::wire::body::query::QueryMeta;
use crate::wire::body::registration::ServicePermissions;
use crate::wire::body::service::ServiceByNameResponse;
use crate::wire::msgpack::{Encoder, Fields};

const MILLI: Duration = Duration::from_millis(1);
const SERVFAIL: Option<Result<u8, u8>> = Some(Err(2));

/// The state from which the scripted servers answer lookups.
#[derive(Default)]
pub(super) struct Catalog {
    /// Part of the servers' IDs.
    pub(super) cluster: u8,
    indexes: [u64; 3],
    is_leaderless: bool,
    /// The token or namespace that is refused.
    pub(super) refused: Option<&'static str>,
    reads: Cell<usize>,
    /// The index of the leader's next reply, which has been on its way since then.
    delayed_index: Cell<Option<u64>>,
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
        if call.method == "Holdfast.AgentService" {
            let writes_agent = query.auth_token == "writer";
            let reads_agent = writes_agent || query.auth_token == "reader";
            return Some(Ok(
                ServicePermissions { has_acls: true, reads_agent, writes_agent, ..Default::default() }.to_bytes()
            ));
        }
        if call.method == "ACL.WhoAmI" {
            let expiration_time = (query.auth_token == "brief").then(|| go_time(START + 60_000_000_000));
            let acl_token = Some(AclToken { expiration_time, ..AclToken::default() });
            let identity = Some(AuthenticatedIdentity { acl_token, ..AuthenticatedIdentity::default() });
            return Some(Ok(WhoAmIResponse { identity, ..WhoAmIResponse::default() }.to_bytes()));
        }
        let index = (!query.allow_stale).then(|| self.delayed_index.take()).flatten().unwrap_or(self.indexes[server]);
        let meta = QueryMeta { index, known_leader: !self.is_leaderless, ..QueryMeta::default() };
        if call.method == "Holdfast.Catalog" {
            return Some(Ok(endpoints(&meta)));
        }
        (meta.index > query.min_query_index)
            .then(|| Ok(ServiceByNameResponse { services: Vec::new(), meta }.to_bytes()))
    }
}

/// Returns a reply for DNS with one instance, whose address ends in the index.
fn endpoints(meta: &QueryMeta) -> Vec<u8> {
    let mut e = Encoder::new();
    e.map(1 + QueryMeta::COUNT);
    e.str(Endpoints::FIELD);
    e.array(Endpoints::VALUES);
    e.str(&format!("192.0.2.{}", meta.index));
    80u16.encode(&mut e);
    e.array(0);
    meta.encode_fields(&mut e);
    e.out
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

    /// Returns a relay whose DNS port has looked up `web` with the token `dns`, at index 10.
    fn warm_dns() -> Fakes {
        let mut fakes = Fakes::new(false);
        fakes.catalog.indexes = [10; 3];
        fakes.relay.settings.dns_token = Token("dns".to_owned());
        assert_eq!(fakes.dig("web"), Some(Ok(10)));
        fakes
    }

    fn ask_dns(&mut self, name: &str) {
        let mut bytes = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.').chain(["service", "consul", ""]) {
            bytes.push(label.len() as u8);
            bytes.extend(label.bytes());
        }
        bytes.extend([0, 1, 0, 1]);
        self.feed(Input::Datagram { socket: 0, peer: "127.0.0.1:4000".parse().unwrap(), asked: None, bytes: &bytes });
    }

    /// Returns the last byte of the address in the DNS response that arrives within this time, or its response code.
    fn resolved_after(&mut self, time: Duration) -> Option<Result<u8, u8>> {
        self.wait(time);
        let response = self.datagrams.pop()?;
        assert!(self.datagrams.is_empty(), "one question got several responses");
        Some(if response[3] == 0 { Ok(response[response.len() - 1]) } else { Err(response[3]) })
    }

    /// Asks a question, and waits until its read has ended.
    fn dig(&mut self, name: &str) -> Option<Result<u8, u8>> {
        self.ask_dns(name);
        self.resolved_after(2 * SECOND)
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
        assert_eq!(fakes.relay.lookups.next(), None);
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
    assert_eq!(fakes.relay.lookups.next(), None);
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

#[test]
fn without_the_leader_a_lookup_gets_the_newest_result_of_any_follower() {
    for script in [Script::Down, Script::Stalls] {
        for indexes in [[12, 12, 12], [12, 10, 12], [12, 12, 10], [12, 11, 12], [12, 12, 11], [12, 8, 12], [12, 12, 8]]
        {
            for (is_dns, mut fakes) in [(true, Fakes::warm_dns()), (false, Fakes::warm(false))] {
                (fakes.catalog.is_leaderless, fakes.catalog.indexes) = (true, indexes);
                fakes.script(0, script);
                if is_dns {
                    fakes.ask_dns("web");
                    assert_eq!(fakes.resolved_after(300 * MILLI), Some(Ok(12)), "{script:?} {indexes:?}");
                } else {
                    assert_eq!(fakes.look_up("one", "web"), Got::Old(12), "{script:?} {indexes:?}");
                }
            }
        }
    }
}

#[test]
fn only_the_leader_takes_dns_back_in_time() {
    let mut fakes = Fakes::warm_dns();
    (fakes.catalog.is_leaderless, fakes.catalog.indexes) = (true, [8, 12, 9]);
    assert_eq!(fakes.dig("web"), Some(Ok(12)));
    fakes.catalog.indexes = [8; 3];
    assert_eq!(fakes.dig("web"), Some(Ok(12)));
    // A restore has lowered the index.
    fakes.catalog.is_leaderless = false;
    assert_eq!(fakes.dig("web"), Some(Ok(8)));
    fakes.script_all(Script::Down);
    assert_eq!(fakes.dig("web"), Some(Ok(8)));
}

#[test]
fn a_reply_that_a_stale_read_has_overtaken_is_not_passed_on() {
    let mut fakes = Fakes::warm(false);
    fakes.script(0, Script::Stalls);
    fakes.catalog.indexes = [12; 3];
    let conn = fakes.ask("one", "web");
    fakes.wait(600 * MILLI);
    fakes.catalog.delayed_index.set(Some(10));
    fakes.script(0, Script::Works);
    assert_eq!((fakes.got_after(conn, 0), fakes.catalog.delayed_index.get()), (Got::Fresh(12), None));
}

#[test]
fn a_question_that_no_old_result_answers_waits_for_the_leader() {
    let mut fakes = Fakes::warm_dns();
    fakes.script(0, Script::Stalls);
    fakes.ask_dns("primary.web");
    assert_eq!(fakes.resolved_after(600 * MILLI), None);
    fakes.script(0, Script::Works);
    assert_eq!(fakes.resolved_after(MILLI), Some(Err(3)));
    fakes.script_all(Script::Down);
    assert_eq!(fakes.dig("primary.web"), SERVFAIL);
}

#[test]
fn a_stalled_agent_gives_stale_reads_their_time() {
    let mut fakes = Fakes::warm_dns();
    (fakes.catalog.is_leaderless, fakes.catalog.indexes) = (true, [12; 3]);
    fakes.ask_dns("web");
    fakes.now += 400 * MILLI;
    assert_eq!(fakes.resolved_after(200 * MILLI), Some(Ok(12)));
}

#[test]
fn dns_gets_no_result_of_another_token_or_after_a_refusal() {
    let mut fakes = Fakes::warm_dns();
    fakes.script_all(Script::Down);
    assert_eq!(fakes.dig("web"), Some(Ok(10)));
    fakes.relay.settings.dns_token = Token("other".to_owned());
    assert_eq!(fakes.dig("web"), SERVFAIL);

    let mut fakes = Fakes::warm_dns();
    (fakes.catalog.refused, fakes.catalog.is_leaderless) = (Some("dns"), true);
    assert_eq!(fakes.dig("web"), SERVFAIL);
}

#[test]
fn dns_gets_no_old_result_without_stale_lookups() {
    let mut fakes = Fakes::warm_dns();
    fakes.relay.settings.relay.as_mut().unwrap().keys.stale_lookups = false;
    fakes.catalog.is_leaderless = true;
    assert_eq!(fakes.dig("web"), SERVFAIL);
}
