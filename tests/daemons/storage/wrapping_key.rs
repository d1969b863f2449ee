//! A wrapping key encrypts the key ring on disk, and can be changed and removed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::rig::cli::{Ran, program};
use crate::rig::{Setup, eventually};

const FIRST: &str = "6b1d0c5e8f7a4d3c9e2b1a0f6b1d0c5e";
const SECOND: &str = "f0a1b2e9c3d4a7f8e5c0d1b6f0a1b2e9";

fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| if path.is_dir() { files(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() })
        .collect()
}

#[test]
fn the_key_ring_opens_only_with_its_wrapping_key() {
    let plain = Setup::new("").filter("info");
    let (file, ring) = (plain.folder().join("cluster.wrapping_key"), plain.data_dir().join("keyring"));
    let named = plain.clone().config(&format!("[cluster]\nwrapping_key_file = {file:?}"));
    let by_credential = plain.clone().env("CREDENTIALS_DIRECTORY", plain.folder().to_str().unwrap());
    let snapshot = plain.folder().join("saved.snap").to_str().unwrap().to_owned();
    // Starts a server with these keys, and returns for each file of the key ring whether it is encrypted.
    let serve = |setup: &Setup, keys: &str| -> Vec<bool> {
        fs::write(&file, keys).unwrap();
        setup.write_config();
        let mut daemon = setup.start().with_keys();
        assert_eq!(daemon.holdfast(&["var", "get", "--item", "user", "app/db"]).ok().trim_end(), "web");
        daemon.holdfast(&["operator", "keyring", "rotate"]).ok();
        daemon.stop();
        files(&ring).values().map(|bytes| bytes.starts_with(b"holdfast wrapped key 1\n")).collect()
    };
    plain.write_config();
    let mut daemon = plain.start().with_keys();
    daemon.holdfast(&["var", "put", "app/db", "user=web"]).ok();
    daemon.holdfast(&["operator", "snapshot", "save", &snapshot]).ok();
    daemon.stop();
    assert_eq!(serve(&named, FIRST), [true; 2]);

    let before = files(&plain.data_dir());
    fs::write(&file, SECOND).unwrap();
    for (setup, cause) in [(&plain, "no wrapping key is given"), (&named, "another wrapping key")] {
        setup.write_config();
        let mut daemon = setup.spawn();
        let line = daemon.log.until("could not start");
        assert!(line.contains(cause) && line.contains(".pk8") && !line.contains(SECOND), "{line}");
        assert_eq!(daemon.exit().code(), Some(2));
        assert!(files(&plain.data_dir()) == before);
    }
    assert!(Ran::of(named.command().arg("-t").output().unwrap()).failed(1).contains("another wrapping key"));
    let doctor = program().args(["doctor", "--config"]).arg(named.config_file()).output().unwrap();
    assert!(!doctor.status.success() && String::from_utf8_lossy(&doctor.stdout).contains("another wrapping key"));

    assert_eq!(serve(&by_credential, &format!("{SECOND}\r\n{FIRST}\r\n")), [true; 3]);
    assert_eq!(serve(&named, SECOND), [true; 4]);
    let export = |more: &[&str]| {
        let line = ["var", "export", "--snapshot", &snapshot, "--keyring", ring.to_str().unwrap()];
        Ran::of(program().args(line).args(more).output().unwrap())
    };
    assert!(export(&[]).failed(2).contains("--wrapping-key"));
    assert!(export(&["--wrapping-key", file.to_str().unwrap()]).ok().contains("web"));
    assert_eq!(serve(&named, &format!("none\n{SECOND}")), [false; 5]);
    assert_eq!(serve(&plain, ""), [false; 6]);
}

#[test]
fn the_cluster_secret_is_stored_encrypted_also_after_its_rotation() {
    let plain = Setup::new("");
    let (file, stored) = (plain.folder().join("wrapping-key"), plain.data_dir().join("cluster-secret"));
    let show = |more: &[&str]| {
        Ran::of(program().args(["operator", "secret", "show"]).arg(plain.data_dir()).args(more).output().unwrap())
    };
    let with_key = || show(&["--wrapping-key", file.to_str().unwrap()]).ok();
    let is_encrypted = || fs::read(&stored).unwrap().starts_with(b"holdfast wrapped key 1\n");
    let mut daemon = plain.start().with_keys();
    eventually("the stored secret", || stored.exists().then_some(()));
    daemon.stop();
    let first = show(&[]).ok();

    fs::write(&file, FIRST).unwrap();
    let named = plain.clone().config(&format!("[cluster]\nwrapping_key_file = {file:?}"));
    named.write_config();
    let doctor = program().args(["doctor", "--config"]).arg(named.config_file()).output().unwrap();
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("only from the next start"));
    let daemon = named.start().with_keys();
    assert!(is_encrypted() && with_key() == first);
    assert!(show(&[]).failed(1).contains("--wrapping-key"));
    daemon.holdfast(&["operator", "secret", "rotate"]).ok();
    eventually("the new secret", || (with_key() != first).then_some(()));
    assert!(is_encrypted());
}
