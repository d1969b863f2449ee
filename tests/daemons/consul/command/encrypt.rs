//! The key in `encrypt`, and the one in Consul's key ring: whom they admit, and whom a change shuts out.

use super::membership::{Container, OTHER_KEY, three};
use super::*;
use crate::rig::throughout;

const THIRD_KEY: &str = "-encrypt=YSB0aGlyZCBrZXkgZm9yIHRoZXNlIHRlc3RzIDMyYi4=";
const REFUSED: &str = "another server refused this one";

impl Container {
    /// Starts a process on the volume of a Consul agent whose primary key is that of this flag.
    fn after_consul(primary: &str, flags: &[&str]) -> Container {
        let volume = tempfile::tempdir().unwrap();
        write_ring(volume.path(), primary);
        Container::on(volume, own_address(), flags)
    }

    fn restart_with(&mut self, key: &str) {
        self.daemon.kill();
        self.flags.retain(|flag| !flag.starts_with("-encrypt"));
        self.flags.push(key.to_owned());
        self.start_again();
    }

    fn secret(&self) -> String {
        let file = fs::read_to_string(self.volume.path().join("holdfast/cluster-secret")).unwrap_or_default();
        file.lines().filter(|line| line.contains("hfs1-")).collect()
    }

    /// Asserts that a new client follows this server with one key, and not with another.
    #[track_caller]
    fn assert_key(&self, present: &str, retired: &str) {
        let join = format!("-retry-join={}", self.daemon.rpc);
        let [member, stranger] = [present, retired].map(|key| Container::at(own_address(), &[&join, key]));
        assert!(member.consul().ready().put("a", ""));
        stranger.daemon.log.until("does not have this agent's key");
    }
}

fn write_ring(volume: &Path, primary: &str) {
    fs::create_dir_all(volume.join("serf")).unwrap();
    fs::write(volume.join("serf/local.keyring"), json!([&primary["-encrypt=".len()..]]).to_string()).unwrap();
}

#[test]
#[ignore = "takes over ten seconds"]
fn a_removed_server_returns_only_with_the_present_key() {
    let ([mut s1, mut s2, mut lost], _) = three();
    s1.until_voters(&[&s1, &s2, &lost]);
    eventually("the secret", || (!lost.secret().is_empty()).then_some(()));
    lost.daemon.kill();
    let path = format!("agent/force-leave/n{}", lost.daemon.rpc.port());
    eventually("the removal", || (s1.consul().request("PUT", &path, "").status == 200).then_some(()));
    s1.until_voters(&[&s1, &s2]);
    for server in [&mut s1, &mut s2] {
        server.restart_with(OTHER_KEY);
        assert!(server.consul().ready().put("later", "not for the lost one"));
    }

    lost.start_again();
    lost.daemon.log.until(REFUSED);
    throughout(Duration::from_secs(2), || assert_ne!(lost.consul().get("kv/later?stale").status, 200));
    assert_eq!(lost.daemon.log.count("node registered"), 0);
    s1.until_voters(&[&s1, &s2]);
    eventually("a new secret", || (s1.secret() == s2.secret() && !s1.secret().contains("before")).then_some(()));
    assert_ne!(s1.secret(), lost.secret());

    lost.restart_with(OTHER_KEY);
    s1.until_voters(&[&s1, &s2, &lost]);
    eventually("the new secret", || (lost.secret() == s1.secret()).then_some(()));
    assert_eq!(lost.consul().ready().get("kv/later?raw").text(), "not for the lost one");
}

#[test]
fn the_key_ring_of_consul_supersedes_encrypt_until_that_changes() {
    let mut server = Container::after_consul(OTHER_KEY, &["-server", "-bootstrap", KEY]);
    server.consul().ready();
    let join = format!("-retry-join={}", server.daemon.rpc);
    Container::at(own_address(), &["-server", &join, KEY]).daemon.log.until(REFUSED);
    let mut client = Container::after_consul(OTHER_KEY, &[&join, KEY]);
    assert!(client.consul().ready().put("a", ""));

    for process in [&mut server, &mut client] {
        fs::remove_dir_all(process.volume.path().join("serf")).unwrap();
        process.restart_with(KEY);
        assert!(process.consul().ready().put("a", ""));
    }
    server.assert_key(OTHER_KEY, KEY);

    let secret = server.secret();
    for process in [&mut server, &mut client] {
        process.restart_with(THIRD_KEY);
        assert!(process.consul().ready().put("a", ""));
    }
    server.assert_key(THIRD_KEY, OTHER_KEY);
    eventually("a new secret", || (!server.secret().contains(&secret["secret ".len()..])).then_some(()));
}

#[test]
fn a_volume_in_use_keeps_its_key_and_warns_of_another_in_the_key_ring() {
    let mut server = Container::at(own_address(), &["-server", "-bootstrap", KEY]);
    server.consul().ready();
    write_ring(server.volume.path(), OTHER_KEY);
    server.restart_with(KEY);
    let warning = server.daemon.log.until("serf/local.keyring");
    assert!(warning.contains("WARN") && !warning.contains(&OTHER_KEY["-encrypt=".len()..]), "{warning}");
    server.assert_key(KEY, OTHER_KEY);
}
