//! A disk that has bytes left but no inodes.

use std::fs::{self, File};
use std::path::Path;

use super::start_pair;
use crate::rig::cluster::SmallDisk;
use crate::rig::consul::Consul;
use crate::rig::{HttpClient, Setup, eventually};

const SIZE: &str = "2g,nr_inodes=500";

fn use_up_inodes(folder: &Path) {
    fs::create_dir(folder).unwrap();
    assert!((0..500).any(|nth| File::create(folder.join(nth.to_string())).is_err()));
}

#[test]
#[ignore = "needs the right to mount a file system"]
fn a_server_without_inodes_says_so_and_refuses_writes_until_it_has_some() {
    let setup = Setup::new("");
    let _disk = SmallDisk::at(&setup.data_dir(), SIZE);
    let daemon = setup.start();
    let write = || HttpClient::dial(daemon.http).request("PUT", "/v1/var/a", &[], br#"{"Items":{"k":"v"}}"#);
    let is_reported = || daemon.http("GET /v1/holdfast/health").text().contains("disk_inodes");
    eventually("a write", || (write().status == 200).then_some(()));
    let ballast = setup.data_dir().join("ballast");
    use_up_inodes(&ballast);
    eventually("the condition", || is_reported().then_some(()));
    let refusal = write().text();
    assert!(refusal.contains("writes are refused") && refusal.contains("only 0 inodes"), "{refusal}");
    fs::remove_dir_all(ballast).unwrap();
    eventually("a recovery", || (write().status == 200 && !is_reported()).then_some(()));
}

#[test]
#[ignore = "needs the right to mount a file system"]
fn an_agent_reports_a_state_directory_without_inodes() {
    let dir = tempfile::tempdir().unwrap();
    let state_dir = dir.path().join("state");
    let _disk = SmallDisk::at(&state_dir, SIZE);
    let flags = ["-ui", "--set", &format!("node.state_dir={}", state_dir.display())];
    let agent = start_pair("true", dir.path(), &flags);
    let consul = Consul::of(&agent).ready();
    use_up_inodes(&state_dir.join("ballast"));
    let health = || HttpClient::dial(consul.address).get("/ui/api/v1/holdfast/health").text();
    eventually("the condition", || health().contains("disk_inodes").then_some(()));
}
