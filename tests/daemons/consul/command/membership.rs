//! Clusters whose servers get recycled addresses, new names and empty volumes.

use tempfile::TempDir;

use super::*;
use crate::rig::cli::{self, Ran};
use crate::rig::throughout;

pub(super) const OTHER_KEY: &str = "-encrypt=YW5vdGhlciBrZXkgZm9yIHRoZXNlIHRlc3RzIDMyYi4=";

/// A process with its volume.
pub(super) struct Container {
    pub(super) daemon: Daemon,
    pub(super) volume: TempDir,
    pub(super) flags: Vec<String>,
}

impl Container {
    pub(super) fn at(rpc: SocketAddr, flags: &[&str]) -> Container {
        Container::on(tempfile::tempdir().unwrap(), rpc, flags)
    }

    pub(super) fn on(volume: TempDir, rpc: SocketAddr, flags: &[&str]) -> Container {
        let daemon = start(rpc, volume.path(), flags);
        Container { daemon, volume, flags: flags.iter().map(|flag| (*flag).to_owned()).collect() }
    }

    pub(super) fn start_again(&mut self) {
        let flags: Vec<_> = self.flags.iter().map(String::as_str).collect();
        self.daemon = start(self.daemon.rpc, self.volume.path(), &flags);
    }

    pub(super) fn consul(&self) -> Consul {
        Consul::of(&self.daemon)
    }

    pub(super) fn holdfast(&self, line: &[&str]) -> Ran {
        Ran::of(cli::program().args(line).args(["--address", &self.daemon.rpc.to_string()]).output().unwrap())
    }

    #[track_caller]
    pub(super) fn until_voters(&self, wanted: &[&Container]) {
        let mut wanted: Vec<_> = wanted.iter().map(|one| one.daemon.rpc.to_string()).collect();
        wanted.sort();
        until("the voters", || {
            let answer = self.consul().get("operator/raft/configuration").text();
            let members: serde_json::Value = serde_json::from_str(&answer).unwrap_or_default();
            let voters = members["Servers"].as_array().into_iter().flatten().filter(|member| member["Voter"] == true);
            let mut peers: Vec<_> = voters.map(|voter| voter["Address"].as_str().unwrap()).collect();
            peers.sort();
            require(peers == wanted, answer)
        });
    }
}

/// Returns three servers that name each other, and the flags for more of them.
pub(super) fn three() -> ([Container; 3], Vec<String>) {
    let addresses = [(); 3].map(|()| own_address());
    let mut flags = vec!["-server".to_owned(), "-bootstrap-expect=3".to_owned(), KEY.to_owned()];
    flags.extend(addresses.map(|address| format!("-retry-join={address}")));
    let servers = addresses.map(|address| another(address, &flags));
    assert!(servers[0].consul().ready().put("a", "kept"));
    let mut http = HttpClient::dial(servers[0].consul().address);
    let path = "/ui/api/v1/operator/autopilot/configuration";
    let config = json!({ "CleanupDeadServers": true, "ServerStabilizationTime": "200ms", "MaxTrailingLogs": 250 });
    let set = http.request("PUT", path, &[], config.to_string().as_bytes());
    assert_eq!(set.status, 200, "{}", set.text());
    (servers, flags)
}

pub(super) fn another(rpc: SocketAddr, flags: &[String]) -> Container {
    Container::at(rpc, &flags.iter().map(String::as_str).chain(["-ui"]).collect::<Vec<_>>())
}

#[test]
fn a_client_follows_only_a_cluster_with_its_datacenter_and_its_key() {
    let server = Container::at(own_address(), &["-server", "-bootstrap", KEY]);
    assert!(server.consul().ready().put("a", "production"));
    let join = format!("-retry-join={}", server.daemon.rpc);
    let client = |flag| Container::at(own_address(), &[&join, flag]);
    let [same_key, no_key, other_key, other_datacenter] =
        [KEY, "-datacenter=DC1", OTHER_KEY, "-datacenter=dc2"].map(client);
    for member in [&same_key, &no_key] {
        assert_eq!(member.consul().ready().get("kv/a?raw").text(), "production");
    }
    for (stranger, why) in [(&other_key, "does not have this agent's key"), (&other_datacenter, "its datacenter is")] {
        stranger.daemon.log.until(why);
        assert!(stranger.consul().request("PUT", "kv/a", "staging").status >= 500);
    }
    assert_eq!(server.consul().get("kv/a?raw").text(), "production");
    assert_eq!(server.consul().get("catalog/nodes").json().as_array().unwrap().len(), 3);
}

#[test]
fn a_client_writes_nothing_into_a_cluster_that_has_got_its_servers_address() {
    let mut own = Container::at(own_address(), &["-server", "-bootstrap"]);
    let client = Container::at(own_address(), &[&format!("-retry-join={}", own.daemon.rpc)]);
    assert!(client.consul().ready().put("a", "own"));
    own.daemon.kill();
    let other = Container::at(own.daemon.rpc, &["-server", "-bootstrap", "-datacenter=dc2"]);
    assert!(other.consul().ready().put("a", "other"));
    assert!(client.consul().request("PUT", "kv/a", "own").status >= 500);
    client.daemon.log.until("its datacenter is");
    assert_eq!(other.consul().get("kv/a?raw").text(), "other");
}

#[test]
fn a_first_server_that_lost_its_volume_joins_instead_of_founding() {
    let addresses = [(); 3].map(|()| own_address());
    let joins = addresses.map(|address| format!("-retry-join={address}"));
    let flags = |first: &'static str| ["-server", first, KEY, &joins[0], &joins[1], &joins[2]];
    let mut first = Container::at(addresses[0], &flags("-bootstrap"));
    let others = [1, 2].map(|nth| Container::at(addresses[nth], &flags("-server")));
    assert!(first.consul().ready().put("a", "kept"));
    first.until_voters(&[&first, &others[0], &others[1]]);
    first.daemon.kill();
    let first = Container::at(addresses[0], &flags("-bootstrap"));
    let consul = first.consul();
    until("the cluster's data", || {
        let read = consul.get("kv/a?raw&stale");
        assert_ne!(read.status, 404, "it has answered from an empty state");
        require(read.text() == "kept", read.text())
    });
    assert!(consul.ready().put("b", "one cluster"));
    assert_eq!(others[0].consul().get("kv/b?raw").text(), "one cluster");
}

#[test]
fn a_server_without_a_cluster_answers_no_stale_read() {
    let server = Container::at(own_address(), &["-server", "-bootstrap-expect=3"]);
    let read = server.consul().get("kv/?recurse&stale");
    assert!(read.status >= 500, "{} {}", read.status, read.text());
}

#[test]
fn new_servers_take_the_places_of_missing_ones_which_may_return() {
    let ([mut s1, mut s2, mut s3], flags) = three();
    let client = Container::at(own_address(), &[&format!("-retry-join={}", s1.daemon.rpc), KEY]);
    let consul = client.consul().ready();
    s1.daemon.stop();
    let s4 = another(own_address(), &flags);
    s3.until_voters(&[&s2, &s3, &s4]);
    s2.daemon.kill();
    assert!(consul.put("b", "after the second stop"));
    let s5 = another(own_address(), &flags);
    s3.until_voters(&[&s3, &s4, &s5]);
    s3.daemon.stop();
    assert!(consul.put("c", "after the third stop"));

    // The first knows none of the present servers, and finds them through one that it names.
    s3.start_again();
    s1.start_again();
    s4.until_voters(&[&s1, &s3, &s4, &s5]);
    assert_eq!(s1.consul().get("kv/c?raw").text(), "after the third stop");

    // As a fourth voter that is missing, it would let the next stop end all writes.
    s1.daemon.stop();
    s4.until_voters(&[&s3, &s4, &s5]);
}

#[test]
fn a_server_that_was_removed_fails_its_probes_until_its_next_start() {
    let ([s1, s2, mut s3], _) = three();
    let removal = s1.holdfast(&["operator", "raft", "remove-peer", &format!("n{}", s3.daemon.rpc.port())]);
    assert_eq!(removal.status, Some(0), "{removal:?}");
    s1.until_voters(&[&s1, &s2]);
    let has_leader = |server: &Container| {
        ["", "?dc=dc1"].iter().any(|query| server.consul().get(&format!("status/leader{query}")).status == 200)
    };
    until("a failing probe", || require(!has_leader(&s3), ()));
    throughout(Duration::from_secs(2), || assert!(!has_leader(&s3), "it has returned without a start"));
    s3.daemon.stop();
    s3.start_again();
    s1.until_voters(&[&s1, &s2, &s3]);
    until("a passing probe", || require(has_leader(&s3), ()));
}

#[test]
fn a_server_without_a_vote_names_no_dead_leader() {
    let mut first = Container::at(own_address(), &["-server", "-bootstrap"]);
    first.consul().ready();
    let second = Container::at(own_address(), &["-server", &format!("-retry-join={}", first.daemon.rpc)]);
    let consul = second.consul().ready();
    first.daemon.kill();
    until("no leader", || {
        let leader = consul.get("status/leader").text();
        require(!leader.contains(&first.daemon.rpc.to_string()), leader)
    });
}
