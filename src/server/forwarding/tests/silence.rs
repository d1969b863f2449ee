//! Tests of a relay whose servers hang or die. The test answers for the three servers.

use std::collections::BTreeMap;

use super::*;
use crate::config::RelayConfig;
use crate::server::io::Relay;
use crate::server::relay::calls::table;
use crate::wire::body::node_call::{NodeUpdateResponse, NodeUpdateStatusRequest};
use crate::wire::body::query::WriteRequest;
use crate::wire::body::status::{ServerRow, ServersResponse};

const SERVERS: [&str; 3] = ["10.0.0.1:4647", SECOND, THIRD];
const STEP: Duration = Duration::from_millis(50);

struct Cluster {
    rig: Rig,
    is_nomad: bool,
    leader: &'static str,
    frozen: Vec<&'static str>,
    /// For each call that was seen, the leader at that time, to which a Nomad server has passed it.
    seen: BTreeMap<(ConnId, StreamId), &'static str>,
    /// The reply to clients' calls.
    reply: Vec<u8>,
}

impl Cluster {
    fn new(is_nomad: bool) -> Cluster {
        let servers = SERVERS.map(str::to_owned).to_vec();
        let relay = Some(Relay::from(RelayConfig {
            servers,
            migrate: true,
            transfer_timeout: Duration::from_secs(15),
            ..RelayConfig::default()
        }));
        let mut rig = Rig::with(Settings { relay, ..settings() }, State::new(), Default::default());
        rig.feed(Input::Notices(vec![Notice::Lease(Instant::ZERO), Notice::Leadership(Leadership::default())]));
        for address in SERVERS {
            connect(&mut rig, address);
        }
        let reply = "answered".to_owned().to_bytes();
        let mut cluster = Cluster { rig, is_nomad, leader: SECOND, frozen: Vec::new(), seen: BTreeMap::new(), reply };
        cluster.run(Duration::from_secs(1));
        cluster
    }

    /// Returns a server's answer to a call, or `None` if it gives none yet.
    fn answer(&self, purpose: &Purpose, to: &str, passed_to: &str) -> Option<Result<Vec<u8>, &'static str>> {
        let server = &self.rig.server;
        Some(Ok(match purpose {
            _ if self.frozen.contains(&to) => return None,
            Purpose::Table(_)
                if self.is_nomad && !server.relay.as_ref()?.discovery.is_nomad(to, &server.forwarding.servers) =>
            {
                return Some(Err("rpc: can't find service Holdfast.Servers"));
            }
            Purpose::Table(_) if self.is_nomad => {
                let mut peers = SERVERS.map(str::to_owned).to_vec();
                peers.sort_by_key(|peer| peer != to);
                peers.to_bytes()
            }
            Purpose::Table(_) if self.rig.server.forwarding.servers.neighbours().is_empty() => {
                let row = |address: &str| ServerRow { address: address.to_owned(), alive: true, ..Default::default() };
                let (leader, servers) = (self.leader.to_owned(), SERVERS.map(row).to_vec());
                ServersResponse { mark: 1, term: 1, leader, servers, ..Default::default() }.to_bytes()
            }
            Purpose::Liveness => self.leader.to_owned().to_bytes(),
            Purpose::Rules => return Some(Err("Permission denied")),
            Purpose::Call(_) if !(self.is_nomad && self.frozen.contains(&passed_to)) => self.reply.clone(),
            _ => return None,
        }))
    }

    fn run(&mut self, time: Duration) {
        let end = self.rig.now + time;
        while self.rig.now < end {
            let calls = self.rig.server.forwarding.outbound.under_way();
            let calls: Vec<_> =
                calls.filter_map(|(purpose, to, at)| Some((purpose.clone(), to.clone(), at?))).collect();
            for (purpose, to, (conn, stream)) in calls {
                let passed_to = *self.seen.entry((conn, stream)).or_insert(self.leader);
                if let Some(result) = self.answer(&purpose, &to, passed_to) {
                    let (now, result) = (self.rig.now, result.map(Vec::into_boxed_slice).map_err(Refusal::from));
                    self.rig.server.at_outbound(now, |calls, _| calls.on_answer(now, conn, stream, result));
                }
            }
            self.rig.wait(STEP);
        }
    }

    /// Returns the server that has the only call of a client.
    fn called(&self) -> &'static str {
        let mut calls = self.rig.server.forwarding.outbound.under_way();
        let (_, to, _) = calls.find(|(purpose, ..)| matches!(purpose, Purpose::Call(_))).unwrap();
        SERVERS.into_iter().find(|server| **server == **to).unwrap()
    }

    fn other_than(servers: &[&str]) -> &'static str {
        SERVERS.into_iter().find(|server| !servers.contains(server)).unwrap()
    }

    fn heartbeat(&mut self) -> ConnId {
        self.reply = NodeUpdateResponse::default().to_bytes();
        let write = WriteRequest { region: "global".to_owned(), ..WriteRequest::default() };
        self.rig.call("Node.UpdateStatus", &NodeUpdateStatusRequest { write, ..Default::default() })
    }

    /// Returns the servers that `operator relay` shows as dead, and those that it shows as leading.
    fn shown(&self) -> (Vec<String>, Vec<String>) {
        let server = &self.rig.server;
        let rows =
            table(&server.forwarding, &server.relay.as_ref().unwrap().node_sessions, &server.streams, &server.conns);
        let dead = rows.servers.iter().filter(|row| !row.alive).map(|row| row.address.clone()).collect();
        (dead, rows.servers.iter().filter(|row| row.leader).map(|row| row.address.clone()).collect())
    }
}

#[test]
fn a_read_leaves_a_silent_server_within_three_seconds_and_the_server_is_used_again_later() {
    for (is_nomad, stale) in [(true, true), (false, true), (false, false)] {
        let mut cluster = Cluster::new(is_nomad);
        let conn = read(&mut cluster.rig, "global", stale);
        let silent = cluster.called();
        if is_nomad {
            cluster.leader = Cluster::other_than(&[silent]);
        }
        cluster.frozen = vec![silent];
        cluster.run(Duration::from_secs(3));
        assert_eq!(cluster.rig.answer::<String>(conn), Ok("answered".to_owned()), "{is_nomad} {stale}");
        assert_eq!(cluster.shown().0, [silent]);

        cluster.frozen.clear();
        cluster.run(Duration::from_secs(1));
        assert!(cluster.shown().0.is_empty());
    }
}

#[test]
fn a_heartbeat_is_repeated_at_another_nomad_server_but_another_write_is_not() {
    let mut cluster = Cluster::new(true);
    let (heartbeat, other) = (cluster.heartbeat(), write(&mut cluster.rig));
    cluster.frozen = vec![cluster.called()];
    cluster.leader = Cluster::other_than(&cluster.frozen);
    cluster.run(Duration::from_secs(3));
    assert!(cluster.rig.answer::<NodeUpdateResponse>(heartbeat).is_ok());
    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.rig.answer::<NodeUpdateResponse>(other).unwrap_err(), LOST_AFTER_SENT);
}

#[test]
fn a_heartbeat_that_a_nomad_follower_passed_to_a_hung_leader_goes_to_the_next_leader() {
    let mut cluster = Cluster::new(true);
    let conn = cluster.heartbeat();
    let follower = cluster.called();
    cluster.leader = Cluster::other_than(&[follower]);
    cluster.frozen = vec![cluster.leader];
    cluster.run(Duration::from_secs(2));
    assert!(cluster.rig.received(conn).is_empty());
    cluster.leader = Cluster::other_than(&[follower, cluster.leader]);
    cluster.run(Duration::from_secs(1));
    assert!(cluster.rig.answer::<NodeUpdateResponse>(conn).is_ok());
}

#[test]
fn a_call_waits_for_its_server_if_no_other_answers() {
    let mut cluster = Cluster::new(true);
    cluster.frozen = SERVERS.to_vec();
    cluster.run(Duration::from_secs(18));
    assert_eq!(cluster.shown().0, SERVERS);
    let server = &cluster.rig.server;
    assert!(!server.relay.as_ref().unwrap().discovery.reaches_a_server(&server.forwarding.servers));
    let conn = write(&mut cluster.rig);
    cluster.run(Duration::from_secs(4));
    cluster.frozen.clear();
    cluster.run(STEP);
    assert_eq!(cluster.rig.answer::<String>(conn), Ok("answered".to_owned()));
}

#[test]
fn an_idle_relay_makes_few_calls_and_shows_nomads_leader_and_dead_servers() {
    let mut cluster = Cluster::new(true);
    assert_eq!(cluster.shown(), (Vec::new(), vec![SECOND.to_owned()]));
    let before = cluster.seen.len();
    cluster.run(Duration::from_secs(16));
    assert!((3..=8).contains(&(cluster.seen.len() - before)), "{} calls", cluster.seen.len() - before);

    (cluster.frozen, cluster.leader) = (vec![SECOND], THIRD);
    cluster.run(Duration::from_secs(18));
    assert_eq!(cluster.shown(), (vec![SECOND.to_owned()], vec![THIRD.to_owned()]));
}

#[test]
fn many_queries_leave_the_follower_that_took_them_during_an_election() {
    let mut cluster = Cluster::new(false);
    cluster.rig.server.forwarding.servers.note_failure(cluster.rig.now, SECOND);
    let query = QueryOptions { min_query_index: 5, ..query_options() };
    for _ in 0..200 {
        cluster.rig.call("Node.GetNode", &NodeSpecificRequest { query: query.clone(), ..Default::default() });
    }
    let follower = cluster.called();
    let leader = Cluster::other_than(&[SECOND, follower]);
    connect(&mut cluster.rig, follower);
    let row = |address: &str| ServerRow { address: address.to_owned(), alive: true, ..Default::default() };
    let servers = SERVERS.map(row).to_vec();
    let table = ServersResponse { mark: 2, term: 2, leader: leader.to_owned(), servers, ..Default::default() };
    let calls = cluster.rig.server.forwarding.outbound.under_way();
    let (conn, stream) = calls.filter(|(it, ..)| matches!(it, Purpose::Table(_))).find_map(|(.., at)| at).unwrap();
    let now = cluster.rig.now;
    cluster.rig.server.at_outbound(now, |calls, _| calls.on_answer(now, conn, stream, Ok(table.to_bytes().into())));
    let moved = |cluster: &Cluster| cluster.rig.server.forwarding.forwarded_to(|to| to == leader).len();
    assert!((1..200).contains(&moved(&cluster)), "one input moves only some");
    cluster.rig.wait_in_steps(10, Duration::from_millis(1));
    assert_eq!(moved(&cluster), 200);
}
