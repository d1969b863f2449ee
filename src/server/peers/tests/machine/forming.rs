//! Tests of clusters that form as Consul's do: with servers that expect nothing, and with `cluster.admit`.

use super::*;
use crate::config::Admit;

const KEY: u8 = 1;
const OTHER_KEY: u8 = 2;
/// The server that comes after the three founders.
const LATE: usize = 3;

/// Returns servers that expect nothing and name only `hub`, which expects `expect` servers and names nobody.
fn star(count: usize, hub: usize, expect: u64, seed: u64) -> Net {
    let mut net = Net::new(count, 0, seed);
    for (n, host) in net.hosts.iter_mut().enumerate() {
        host.settings.counts_any = true;
        host.settings.admit = Admit::All;
        host.settings.join = if n == hub { Vec::new() } else { vec![address_of(hub)] };
    }
    net.hosts[hub].settings.bootstrap_expect = expect;
    net
}

/// Returns three founders that have their cluster's secret, and a fourth server that has not started.
fn founded(admit: Admit, key: Option<u8>) -> Net {
    let mut net = star(4, 0, 3, 1);
    (0..3).for_each(|n| net.restart_with(n, admit, key));
    net.lead(0, Duration::from_secs(5));
    assert!(net.kept(0).is_strict && (1..3).all(|n| net.kept(n) == net.kept(0)));
    net
}

impl Net {
    fn restart_with(&mut self, n: usize, admit: Admit, key: Option<u8>) {
        self.kill(n);
        let settings = &mut self.hosts[n].settings;
        settings.admit = admit;
        settings.cluster_secrets.given = KeyFile(key.map(|byte| vec![byte; 32]).unwrap_or_default());
        self.start(n);
    }

    /// Restarts the founders one by one with a key, and asserts that none is locked out meanwhile.
    fn roll_out(&mut self, key: u8) {
        for n in [1, 0, 2] {
            self.restart_with(n, Admit::File, Some(key));
            self.lead(0, Duration::from_secs(6));
            let machine = self.hosts[n].machine.as_ref().unwrap();
            let linked = (0..3).filter(|other| machine.links.to_server(&id_of(*other)).is_some());
            assert_eq!(linked.count(), 2, "server {n}: {:#?}", self.hosts[n].lines);
        }
    }

    /// Starts the late server with an empty disk and this key, and returns whether the founders let it join.
    fn admits(&mut self, key: Option<u8>) -> bool {
        self.hosts[LATE].file = ClusterFile::default();
        self.restart_with(LATE, if key.is_some() { Admit::File } else { Admit::All }, key);
        self.lead(0, Duration::from_secs(10));
        let is_admitted = self.hosts[0].machine.as_ref().unwrap().may_join(&id_of(LATE));
        assert!(!is_admitted || self.hosts[LATE].file.cluster_id == self.hosts[0].file.cluster_id);
        for host in &self.hosts[..3] {
            let machine = host.machine.as_ref().unwrap();
            let seen = (machine.may_join(&id_of(LATE)), machine.links.is_linked(&id_of(LATE)));
            assert_eq!(seen, (is_admitted, is_admitted), "{key:?}: {:#?}", host.lines);
        }
        is_admitted
    }

    /// Stops the third founder, and removes it from the cluster of the others.
    fn remove_third(&mut self) {
        self.kill(2);
        let members = Membership { voters: vec![ReplicaId(100), ReplicaId(101)], ..Membership::default() };
        for n in 0..2 {
            self.hosts[n].voters = Some(members.voters.clone());
            self.hosts[n].machine.as_mut().unwrap().on_members(self.now, &members);
            self.take(n);
        }
    }

    /// Starts the third founder with its disk and this key, and returns whether the others let it join.
    fn readmits(&mut self, key: Option<u8>) -> bool {
        self.restart_with(2, if key.is_some() { Admit::File } else { Admit::All }, key);
        self.lead(0, Duration::from_secs(10));
        let [first, second] = [0, 1].map(|n| self.hosts[n].machine.as_ref().unwrap());
        let seen = [first.may_join(&id_of(2)), first.links.is_linked(&id_of(2)), second.links.is_linked(&id_of(2))];
        assert_eq!(seen, [seen[0]; 3], "{key:?}: {:#?}", self.hosts[0].lines);
        seen[0]
    }

    /// Cuts or mends each path of a server at random. The server must be down, so that no open link loses frames.
    fn redraw_cuts(&mut self, n: usize) {
        for other in (0..self.hosts.len()).filter(|other| *other != n) {
            let pair = (n.min(other), n.max(other));
            self.cut.remove(&pair);
            if self.rng.chance(1, 3) {
                self.cut.insert(pair);
            }
        }
    }
}

#[test]
fn fewer_than_twice_the_expected_servers_found_one_cluster_whatever_fails() {
    let mut gave_way = 0;
    for seed in 0..150 {
        let mut rng = Rng::from_seed(seed);
        let (expect, count) = [(2, 2), (2, 3), (3, 3), (3, 4), (3, 4), (3, 5), (3, 5)][rng.below(7) as usize];
        let mut net = star(count, rng.below(count as u64) as usize, expect, seed);
        let names_all = rng.chance(2, 3);
        for n in 0..count {
            let settings = &mut net.hosts[n].settings;
            if rng.chance(1, 2) {
                settings.bootstrap_expect = expect;
            }
            if names_all {
                settings.join = (0..count).map(address_of).collect();
            }
            net.redraw_cuts(n);
        }
        if seed % 2 == 0 {
            // Servers that expect others and cannot see each other propose sets that overlap.
            let expects = |n: usize| net.hosts[n].settings.bootstrap_expect > 0;
            let pairs = (0..count).flat_map(|a| (a + 1..count).map(move |b| (a, b)));
            net.cut = pairs.filter(|(a, b)| expects(*a) && expects(*b)).collect();
        }
        net.loss = seed % 3 * 15;
        (0..count).for_each(|n| net.start(n));
        let mut at = Duration::ZERO;
        for _ in 0..rng.below(10) {
            let longest = Duration::from_millis(if rng.chance(1, 4) { 500 } else { 30 });
            at += rng.jitter(longest);
            net.run(at);
            let n = rng.below(count as u64) as usize;
            net.kill(n);
            net.redraw_cuts(n);
            at += rng.jitter(Duration::from_millis(20));
            net.run(at);
            net.start(n);
        }
        net.run(at + Duration::from_secs(2));
        assert!(net.clusters().len() <= 1, "seed {seed}: {:?}", net.clusters());
        net.cut.clear();
        net.loss = 0;
        net.run(at + Duration::from_secs(12));
        let lines: Vec<&Vec<String>> = net.hosts.iter().map(|host| &host.lines).collect();
        let founders = net.hosts.iter().filter(|host| host.voters.is_some()).count() as u64;
        assert_eq!((net.clusters().len(), net.joined(), founders), (1, count, expect), "seed {seed}: {lines:#?}");
        assert!(net.hosts.iter().all(|host| host.file.cluster_id == net.hosts[0].file.cluster_id), "seed {seed}");
        gave_way += lines.into_iter().flatten().filter(|line| line.contains("with others instead")).count();
    }
    assert!(gave_way > 0, "no seed had promises that overlap");
}

#[test]
fn an_empty_server_founds_nothing_while_members_dial_it_first() {
    for blocked_seconds in [4, 200] {
        let mut net = founded(Admit::All, None);
        for n in 0..3 {
            net.hosts[n].settings.join = (0..4).map(address_of).collect();
            net.restart_with(n, Admit::All, None);
        }
        let late = &mut net.hosts[LATE].settings;
        (late.bootstrap_expect, late.join) = (1, (0..4).map(address_of).collect());
        net.cannot_dial = Some(LATE);
        net.start(LATE);
        net.lead(0, Duration::from_secs(blocked_seconds));
        let late = &net.hosts[LATE];
        assert!(late.file.founders.is_empty(), "{:#?}", late.lines);
        assert!(late.lines.iter().any(|line| line.contains("has a cluster")), "{:#?}", late.lines);
        net.cannot_dial = None;
        net.lead(0, Duration::from_secs(10));
        assert_eq!(net.hosts[LATE].file.cluster_id, net.hosts[0].file.cluster_id);
    }
}

#[test]
fn servers_that_all_expect_nothing_found_nothing_and_say_why() {
    let mut net = star(3, 0, 0, 1);
    (0..3).for_each(|n| net.start(n));
    net.run(Duration::from_secs(5));
    assert_eq!(net.joined(), 0);
    for host in &net.hosts {
        assert!(host.lines.iter().any(|line| line.contains("a server with bootstrap_expect")), "{:?}", host.lines);
    }
}

#[test]
fn server_without_the_key_is_no_founder() {
    for key in [None, Some(OTHER_KEY)] {
        let mut net = star(3, 0, 3, 1);
        (0..2).for_each(|n| net.restart_with(n, Admit::File, Some(KEY)));
        net.restart_with(2, if key.is_some() { Admit::File } else { Admit::All }, key);
        net.run(Duration::from_secs(10));
        assert!(net.hosts.iter().all(|host| host.file.founders.is_empty()), "{key:?}");
        net.restart_with(2, Admit::File, Some(KEY));
        net.run(Duration::from_secs(15));
        assert_eq!((net.clusters().len(), net.joined()), (1, 3), "{key:?}");
    }
}

#[test]
fn later_server_is_admitted_only_with_the_key() {
    let mut net = founded(Admit::File, Some(KEY));
    assert_eq!([None, Some(OTHER_KEY), Some(KEY)].map(|key| net.admits(key)), [false, false, true]);
}

#[test]
fn former_key_admits_nobody_after_a_change() {
    let mut net = founded(Admit::File, Some(KEY));
    net.roll_out(OTHER_KEY);
    assert_eq!([Some(KEY), Some(OTHER_KEY)].map(|key| net.admits(key)), [false, true]);
}

#[test]
fn removed_server_needs_the_present_key_although_it_has_the_secret() {
    let mut net = founded(Admit::File, Some(KEY));
    net.remove_third();
    assert_eq!([None, Some(OTHER_KEY), Some(KEY)].map(|key| net.readmits(key)), [false, false, true]);
    net.kill(2);
    (0..2).for_each(|n| net.restart_with(n, Admit::File, Some(OTHER_KEY)));
    assert_eq!([Some(KEY), Some(OTHER_KEY)].map(|key| net.readmits(key)), [false, true]);
    assert!(net.hosts[2].lines.iter().any(|line| line.contains("refused this one") && line.contains("encrypt")));
}

#[test]
fn changed_key_ends_the_secret_with_which_a_removed_server_could_pose_as_a_member() {
    let mut net = founded(Admit::File, Some(KEY));
    net.remove_third();
    (0..2).for_each(|n| net.restart_with(n, Admit::File, Some(OTHER_KEY)));
    net.lead(0, Duration::from_secs(6));
    net.kill(1);
    let removed = &mut net.hosts[2].settings;
    (removed.server_id, removed.replica) = (id_of(1), ReplicaId(101));
    net.start(2);
    net.lead(0, Duration::from_secs(20));
    assert!(!net.hosts[0].machine.as_ref().unwrap().links.is_linked(&id_of(1)));
    assert_ne!(net.kept(2).secret, net.kept(0).secret);
}

#[test]
fn secret_changes_with_the_key_and_only_then() {
    for (admit, key) in [(Admit::File, Some(KEY)), (Admit::All, None)] {
        let mut net = founded(admit, key);
        let first = net.kept(0).secret.clone();
        net.roll_out(OTHER_KEY);
        let second = net.kept(0).clone();
        assert!(second.secret != first && second.before.0.is_empty() && (1..3).all(|n| *net.kept(n) == second));
        net.roll_out(OTHER_KEY);
        net.lead(1, Duration::from_secs(3));
        net.restart_with(2, Admit::File, None);
        net.lead(2, Duration::from_secs(6));
        assert!((0..3).all(|n| *net.kept(n) == second), "{admit:?}");
    }
}

#[test]
fn leader_names_the_member_that_a_change_of_the_key_has_left_out() {
    let mut net = founded(Admit::File, Some(KEY));
    net.hosts[0].lines.clear();
    let warning =
        format!("cluster.secret_file: names={}", net.hosts[2].machine.as_ref().unwrap().peer_table.own().name);
    for (restarted, wanted) in [(0..2, [1, 0]), (2..3, [1, 1]), (1..2, [1, 1])] {
        restarted.for_each(|n| net.restart_with(n, Admit::File, Some(OTHER_KEY)));
        net.lead(0, Duration::from_secs(10));
        let lines = &net.hosts[0].lines;
        let count = |text: &str| lines.iter().filter(|line| line.contains(text)).count();
        assert_eq!([count(&warning), count("all members have the same key")], wanted, "{lines:#?}");
    }
}

#[test]
fn member_that_misses_two_changes_of_the_key_is_not_locked_out() {
    let mut net = founded(Admit::File, Some(KEY));
    net.kill(2);
    let secrets = [OTHER_KEY, OTHER_KEY + 1].map(|key| {
        (0..2).for_each(|n| net.restart_with(n, Admit::File, Some(key)));
        net.lead(0, Duration::from_secs(6));
        net.kept(0).secret.clone()
    });
    net.start(2);
    net.lead(0, Duration::from_secs(10));
    let last = net.kept(0);
    assert!(!secrets.contains(&last.secret) && last.before.0.is_empty() && net.kept(2) == last);
}

#[test]
fn key_closes_a_cluster_that_admitted_all() {
    let mut net = founded(Admit::All, None);
    assert!(net.admits(None));
    net.roll_out(KEY);
    assert_eq!([None, Some(KEY)].map(|key| net.admits(key)), [false, true]);
}

#[test]
fn silent_names_are_reported_whether_or_not_the_server_has_moved() {
    for (own, has_moved) in [(address_of(1), false), (address_of(9), true)] {
        let mut settings = founded(Admit::All, None).hosts.remove(1).settings;
        (settings.advertise_rpc, settings.join) = (own, vec!["hub:8300".to_owned(), address_of(2)]);
        let machine = PeerMachine::new(&settings, BTreeMap::new(), Instant::ZERO, WallTime::from_unix_nanos(1));
        let text = machine.missing_names();
        assert!(text.ends_with("hub:8300"), "{text}");
        assert_eq!((text.contains("has changed"), text.contains(&address_of(2))), (has_moved, has_moved), "{text}");
    }
}
