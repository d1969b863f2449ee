//! Tests of which servers a relay asks, and which tables it adopts.

use super::*;
use crate::base::metric::Metrics;
use crate::server::relay::role::RelayRole;
use crate::server::tests::rig::settings;

fn configured() -> Discovery {
    let servers = ["a:1".to_owned(), "b:1".to_owned(), "c:1".to_owned()];
    Discovery::new(&servers)
}

#[test]
fn two_servers_are_asked_at_a_time_and_a_failed_one_is_followed_by_another() {
    let mut discovery = configured();
    let now = Instant::ZERO;
    let one = discovery.pop_due(now, &[], false);
    let other = discovery.pop_due(now, &[], false);
    assert!(one.is_some() && other.is_some() && one.as_ref().map(|one| &one.1) != other.as_ref().map(|one| &one.1));
    assert_eq!((discovery.pop_due(now, &[], false), discovery.next()), (None, None));
    assert!(discovery.watches.iter().all(|watch| watch.limit() == Some(REPLY_LIMIT)));
    discovery.end(now, 0, None);
    assert!(discovery.next().is_some_and(|at| (now + RETRY_MIN / 2..=now + RETRY_MIN).contains(&at)));
    let again = discovery.pop_due(now + RETRY_MIN, &[], false);
    assert!(again.is_some_and(|again| other.is_some_and(|other| again.1 != other.1)));
    assert!(RelayRole::new(now, Default::default(), &settings()).is_none());
}

#[test]
fn server_that_replied_is_watched_for_its_next_table() {
    let mut discovery = configured();
    let now = Instant::ZERO;
    let _other = discovery.pop_due(now, &[], false);
    for mark in 0..5 {
        let Some((nth, to, known)) = discovery.pop_due(now, &[], false) else { panic!("nobody is asked") };
        assert!(mark == 0 || (&*to, mark) == ("b:1", known), "{to} {mark}");
        discovery.end(now, nth, Some(Duration::ZERO));
        discovery.watches[nth].mark = mark + 1;
    }
}

#[test]
fn a_lone_server_is_asked_once() {
    let mut discovery = Discovery::new(&["a:1".to_owned()]);
    assert!(discovery.pop_due(Instant::ZERO, &[], false).is_some());
    assert_eq!(discovery.pop_due(Instant::ZERO, &[], false), None);
    assert_eq!(discovery.watches[1].next_at, Instant::ZERO + LOOK_AGAIN);
}

// A relay that begins while one server runs, and one whose only witness is cut off from the others.
#[test]
fn server_reported_silent_is_tried_last() {
    let server = |address: &str, is_alive| Neighbour {
        address: address.into(),
        id: address.to_owned(),
        name: address.to_owned(),
        leads: false,
        is_alive,
    };
    let mut discovery = configured();
    let mut next_server = |known: &[Neighbour]| {
        let due = discovery.pop_due(Instant::ZERO, known, false);
        due.map(|(_, to, _)| to.to_string())
    };
    assert_eq!(next_server(&[server("a:1", true), server("b:1", false)]).as_deref(), Some("a:1"));
    assert_eq!(next_server(&[server("a:1", true), server("b:1", false)]).as_deref(), Some("b:1"));
    assert_eq!(next_server(&[server("a:1", true), server("b:1", false)]), None);
}

#[test]
fn outdated_server_table_is_ignored() {
    let table = |term, leader: &str| ServersResponse { term, leader: leader.to_owned(), ..Default::default() };
    let mut discovery = configured();
    assert!(discovery.is_news(&table(0, "")));
    (discovery.term, discovery.leader) = (5, "a:1".into());
    for (term, leader, is_news) in [(4, "b:1", false), (5, "", false), (5, "a:1", true), (6, "", true)] {
        assert_eq!(discovery.is_news(&table(term, leader)), is_news, "{term} {leader}");
    }
}

/// The behaviour of a simulated server.
#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "a test has few servers")]
enum Server {
    Dead,
    Stalled,
    /// A cluster of one Nomad server.
    Nomad,
    Answers(ServersResponse),
}

/// Returns a server whose table lists `a` to `e`, of which those in `alive` are alive.
fn answers(term: u64, leader: &str, alive: &str) -> Server {
    let row = |name| ServerRow {
        id: format!("{name}"),
        address: format!("{name}:1"),
        alive: alive.contains(name),
        ..ServerRow::default()
    };
    let (mark, servers) = (term * 10 + u64::from(leader.is_empty()), "abcde".chars().map(row).collect());
    Server::Answers(ServersResponse { mark, term, leader: leader.to_owned(), servers, ..Default::default() })
}

/// A relay's discovery among the servers `a` to `e`.
#[derive(Default)]
struct Rig {
    discovery: Discovery,
    table: Vec<Neighbour>,
    servers: Servers,
    now: Instant,
    /// For each watch, the time at which its server stops holding the query.
    held_until: [Option<Instant>; WATCHES],
    /// For each watch, the deadline of its outbound call.
    deadlines: [Option<Instant>; WATCHES],
    queries: usize,
    log_lines: usize,
}

impl Rig {
    /// Returns a relay that has adopted the table of these servers.
    fn knowing(servers: &[Server]) -> Rig {
        let mut rig = Rig { discovery: configured(), ..Rig::default() };
        rig.run(1, servers);
        assert!(!rig.table.is_empty());
        rig
    }

    /// Runs for some seconds, and returns the leader that the relay then knows. Servers that are not given are dead.
    fn run(&mut self, seconds: u64, servers: &[Server]) -> &str {
        let mut outputs = Outputs::new(Metrics::default());
        for _ in 0..seconds * 100 {
            self.now += Duration::from_millis(10);
            while let Some((nth, ..)) = self.discovery.pop_due(self.now, &self.table, false) {
                self.held_until[nth] = self.discovery.watches[nth].wait().map(|wait| self.now + wait);
                self.deadlines[nth] = self.discovery.watches[nth].limit().map(|limit| self.now + limit);
                self.queries += 1;
            }
            for nth in 0..WATCHES {
                let watch = &self.discovery.watches[nth];
                let Some((to, _)) = watch.in_flight.clone() else { continue };
                let is_held = self.held_until[nth].is_none_or(|until| self.now < until);
                let result = match servers.get(usize::from(to.as_bytes()[0] - b'a')) {
                    _ if self.deadlines[nth].is_some_and(|at| at <= self.now) => Err("no answer in time".into()),
                    None | Some(Server::Dead) => Err("connection refused".into()),
                    Some(Server::Stalled) => continue,
                    Some(_) if self.discovery.is_nomad(&to, &self.servers) => {
                        Ok(vec![to.to_string()].to_bytes().into())
                    }
                    Some(Server::Nomad) => Err("rpc: can't find service Holdfast.Servers".into()),
                    Some(Server::Answers(table)) if table.mark == watch.mark && is_held => continue,
                    Some(Server::Answers(table)) => Ok(table.to_bytes().into()),
                };
                if let Some(table) =
                    self.discovery.on_table(self.now, &mut outputs, &mut self.servers, (nth, &to), result)
                {
                    self.discovery.listed.clone_from(&table);
                    self.table = table;
                }
            }
        }
        self.log_lines += std::iter::from_fn(|| outputs.poll_output()).count();
        &self.discovery.leader
    }
}

#[test]
fn the_leader_is_found_after_the_only_live_server_of_the_table_has_died() {
    let mut rig = Rig::knowing(&[answers(5, "a:1", "a")]);
    let led = answers(6, "c:1", "bc");
    assert_eq!(rig.run(5, &[Server::Dead, led.clone(), led]), "c:1");
}

#[test]
fn stalled_servers_do_not_end_the_search() {
    let mut rig = Rig::knowing(&[answers(5, "a:1", "a")]);
    let servers = [Server::Dead, Server::Stalled, Server::Stalled, Server::Stalled, answers(6, "e:1", "e")];
    assert_eq!(rig.run(30, &servers), "e:1");
}

#[test]
fn the_majority_is_found_when_both_watched_servers_are_cut_off_from_it() {
    let (led, cut_off, majority) = (answers(5, "a:1", "ab"), answers(5, "", "ab"), answers(6, "d:1", "cde"));
    let mut rig = Rig::knowing(&[led.clone(), led]);
    assert_eq!(rig.run(10, &[cut_off.clone(), cut_off, majority.clone(), majority.clone(), majority]), "d:1");
}

#[test]
fn a_configured_server_is_asked_when_all_servers_of_the_table_are_gone() {
    let mut rig = Rig::knowing(&[answers(5, "a:1", "abcde")]);
    rig.discovery.configured.push("f:1".into());
    let mut servers = vec![Server::Dead; 5];
    servers.push(answers(6, "f:1", ""));
    assert_eq!(rig.run(15, &servers), "f:1");
}

#[test]
fn a_rebuilt_cluster_is_followed_although_its_term_is_lower() {
    let mut rig = Rig::knowing(&vec![answers(50, "a:1", "abc"); 3]);
    assert_eq!(rig.run(5, &vec![answers(2, "b:1", "abc"); 3]), "b:1");
}

#[test]
fn a_server_that_lags_does_not_outrank_one_that_names_the_current_leader() {
    let mut rig = Rig::knowing(&vec![answers(6, "a:1", "abc"); 3]);
    let servers = [answers(6, "a:1", "abc"), answers(5, "b:1", "abc"), answers(5, "b:1", "abc")];
    for _ in 0..20 {
        assert_eq!(rig.run(1, &servers), "a:1");
    }
}

#[test]
fn servers_that_name_the_leader_are_not_polled() {
    let servers = vec![answers(5, "a:1", "abc"); 3];
    let mut rig = Rig::knowing(&servers);
    let queries = rig.queries;
    rig.run(60, &servers);
    assert_eq!((rig.queries, rig.discovery.next()), (queries, None));
}

#[test]
fn a_configured_address_outside_the_table_is_left_alone_while_a_server_names_the_leader() {
    let mut servers = vec![Server::Dead; 5];
    servers[0] = answers(5, "a:1", "a");
    let mut rig = Rig::knowing(&servers);
    rig.discovery.configured.push("f:1".into());
    servers.push(answers(9, "f:1", ""));
    assert_eq!(rig.run(60, &servers), "a:1");
}

/// Returns a relay that knows the cluster of `a`, `b` and `c`, and its servers. `f` is configured too, and is a stranger.
fn beside_another_cluster() -> (Rig, Vec<Server>) {
    let mut servers = vec![Server::Dead; 5];
    servers[..3].fill(answers(5, "a:1", "abc"));
    let mut rig = Rig::knowing(&servers);
    rig.discovery.configured.push("f:1".into());
    let row = ServerRow { id: "f".to_owned(), address: "f:1".to_owned(), alive: true, ..ServerRow::default() };
    servers.push(Server::Answers(ServersResponse {
        mark: 1,
        term: 9,
        leader: "f:1".to_owned(),
        servers: vec![row],
        ..Default::default()
    }));
    assert_eq!(rig.run(60, &servers), "a:1");
    (rig, servers)
}

fn configure(rig: &mut Rig, servers: &str) {
    let addresses: Vec<String> = servers.chars().map(|name| format!("{name}:1")).collect();
    rig.discovery.set_configured(&addresses);
}

#[test]
fn an_outage_does_not_move_a_relay_to_another_cluster() {
    let (mut rig, mut servers) = beside_another_cluster();
    // Neither a change while the cluster answers nor a reload without a change names a replacement.
    configure(&mut rig, "abf");
    servers[..3].fill(Server::Dead);
    assert_eq!(rig.run(60, &servers), "a:1");
    configure(&mut rig, "fba");
    assert_eq!(rig.run(60, &servers), "a:1");
    // Nor does a change that only happens to keep the other cluster's address.
    configure(&mut rig, "acf");
    assert_eq!(rig.run(60, &servers), "a:1");
    configure(&mut rig, "gf");
    assert_eq!(rig.run(600, &servers), "a:1");
    assert!(rig.discovery.refuses_another_cluster());
    servers[..3].fill(answers(6, "b:1", "abc"));
    assert_eq!(rig.run(30, &servers), "b:1");
}

#[test]
fn an_address_that_is_added_beside_the_old_servers_does_not_replace_them() {
    // `g` may be another name of an old server.
    for edits in [&["abcgf"][..], &["gf"], &["f", "af"]] {
        let (mut rig, mut servers) = beside_another_cluster();
        configure(&mut rig, "abcg");
        servers[..3].fill(Server::Dead);
        rig.run(15, &servers);
        edits.iter().for_each(|edit| configure(&mut rig, edit));
        assert_eq!(rig.run(60, &servers), "a:1", "{edits:?}");
        assert!(rig.discovery.refuses_another_cluster());
        let log_lines = rig.log_lines;
        rig.run(60, &servers);
        assert_eq!(rig.log_lines, log_lines, "a warning was repeated");
    }
}

#[test]
fn another_cluster_is_followed_after_a_change_of_the_configuration() {
    for is_before_outage in [true, false] {
        let (mut rig, mut servers) = beside_another_cluster();
        if is_before_outage {
            configure(&mut rig, "f");
            assert_eq!(rig.run(60, &servers), "a:1");
        }
        servers[..3].fill(Server::Dead);
        assert_eq!(rig.run(15, &servers), "a:1", "a short outage of all servers");
        if !is_before_outage {
            configure(&mut rig, "a");
            configure(&mut rig, "fg");
        }
        assert_eq!(rig.run(35, &servers), "f:1");
        assert!(!rig.discovery.refuses_another_cluster());
    }
}

#[test]
fn another_cluster_at_a_known_address_is_followed_once_the_known_one_is_gone() {
    let (mut rig, mut servers) = beside_another_cluster();
    servers[..3].fill(Server::Dead);
    servers[1] = servers[5].clone();
    servers[0] = answers(6, "", "ab");
    assert_eq!(rig.run(120, &servers), "", "a lasting loss of the quorum");
    servers[0] = Server::Dead;
    assert_eq!(rig.run(35, &servers), "f:1");
}

#[test]
fn the_servers_count_as_nomads_only_while_a_nomad_cluster_is_followed() {
    let (mut rig, mut servers) = beside_another_cluster();
    servers.fill(Server::Dead);
    servers[5] = Server::Nomad;
    rig.run(120, &servers);
    assert!(rig.discovery.refuses_another_cluster() && !rig.servers.are_nomad);
    configure(&mut rig, "f");
    rig.run(60, &servers);
    assert!(rig.servers.are_nomad && rig.table.len() == 1);

    let rig = Rig::knowing(&[Server::Nomad, answers(5, "b:1", "b")]);
    assert_eq!((&*rig.discovery.leader, rig.servers.are_nomad), ("b:1", false));
}

/// Returns the only server of a cluster, at the address of `name`.
fn alone(name: char, cluster: &str, datacenter: &str) -> ServersResponse {
    let (id, address) = (format!("{cluster}-{name}"), format!("{name}:1"));
    let servers = vec![ServerRow { id, address: address.clone(), alive: true, ..ServerRow::default() }];
    let (cluster, datacenter) = (cluster.to_owned(), datacenter.to_owned());
    ServersResponse { mark: 77, term: 2, leader: address, servers, cluster, datacenter, ..Default::default() }
}

#[test]
fn an_address_that_was_only_learned_leads_to_no_other_cluster() {
    let mut rig = Rig::knowing(&vec![answers(5, "a:1", "abcde"); 5]);
    let mut servers = vec![Server::Dead; 5];
    servers[3] = Server::Answers(alone('d', "other", "dc1"));
    assert_eq!(rig.run(120, &servers), "a:1");
    servers[2] = Server::Answers(alone('c', "new", "dc1"));
    assert_eq!(rig.run(30, &servers), "c:1");
}

#[test]
fn an_agent_follows_only_a_cluster_with_its_datacenter_and_its_key() {
    use crate::api::operator::status::gossip_proof;
    let key = |byte| crate::wire::raft::KeyFile(vec![byte; 32]);
    for (datacenter, its_key, is_followed) in [("DC1", 1, true), ("dc2", 1, false), ("dc1", 2, false), ("", 2, false)] {
        let mut rig = Rig { discovery: configured(), ..Rig::default() };
        rig.discovery.terms =
            Terms { datacenter: Some("dc1".to_owned()), secret: Some((key(1), "c".to_owned())), is_enrolled: false };
        let table = ServersResponse { proof: gossip_proof(&key(its_key), "c", "one"), ..alone('a', "one", datacenter) };
        assert_eq!(rig.run(30, &[Server::Answers(table)]) == "a:1", is_followed, "{datacenter} {its_key}");
    }
}
