//! Clusters that `holdfast init --restore` rebuilds.

use super::*;

/// Saves a snapshot and the key ring in a new folder.
pub fn back_up(fleet: &Fleet, hf1: &Machine) -> (tempfile::TempDir, [String; 2]) {
    let kept = tempfile::tempdir().unwrap();
    let [snapshot, key_ring] = ["snap", "keyring.tgz"].map(|name| kept.path().join(name).to_str().unwrap().to_owned());
    assert_eq!(fleet.holdfast(&["operator", "snapshot", "save", &snapshot]).status, Some(0));
    let tar = Command::new("tar").args(["-czf", &key_ring, "-C"]).arg(hf1.dir()).arg("data/keyring").status();
    assert!(tar.unwrap().success());
    (kept, [snapshot, key_ring])
}

#[test]
fn a_rebuild_is_refused_beside_the_only_server_of_a_new_cluster() {
    let (fleet, hf1) = Fleet::init(&[]);
    let (_kept, [snapshot, key_ring]) = back_up(&fleet, &hf1);
    let ran = Machine::new("new").holdfast(&fleet, &["init", "--restore", &snapshot, "--keyring", &key_ring]);
    assert!(ran.failed(1).contains("still has a leader"));
}

#[test]
fn a_rebuild_keeps_the_revocations_in_the_data_that_it_sets_aside() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let [_web, _gone] = ["web", "gone"].map(|name| fleet.join(name, &fleet.agent_token));
    let (_kept, [snapshot, key_ring]) = back_up(&fleet, &hf1);
    let saved_ca = fleet.ok(&["ca", "show"]);
    fleet.ok(&["enrolment", "revoke", "gone"]);
    let restore = ["init", "--reset", "--restore", &snapshot, "--keyring", &key_ring];
    for (nth, is_retired) in [false, false, true].into_iter().enumerate() {
        if is_retired {
            fleet.ok(&["ca", "rotate", "--compromised", "--force"]);
        }
        hf1.kill();
        if nth == 0 {
            // An earlier run was interrupted after it had moved the log.
            let aside = hf1.dir().join("data/set-aside-1");
            fs::create_dir(&aside).and_then(|()| fs::rename(hf1.dir().join("data/raft"), aside.join("raft"))).unwrap();
            fs::write(hf1.dir().join("enrolment/unfinished"), "set-aside-1").unwrap();
        }
        let ran = hf1.holdfast(&fleet, &restore);
        assert!(ran.err.contains("agent gone stays revoked") && ran.status == Some(0), "{ran:?}");
        hf1.start();
        assert_eq!(["gone", "web"].map(|name| fleet.status_of(name) == "revoked"), [true, is_retired], "{}", ran.err);
        assert_eq!(ran.err.contains("knew the CA's key"), is_retired);
        assert_eq!(fleet.ok(&["ca", "show"]).contains(saved_ca.trim()), !is_retired);
    }
}

#[test]
fn a_rebuild_keeps_the_region_and_can_be_repeated_with_a_newer_snapshot() {
    for options in [&[][..], &["--compromised"]] {
        let (fleet, mut hf1) = Fleet::init(&["--region", "eu"]);
        let older = back_up(&fleet, &hf1);
        fleet.colleague("ann", &["--admin"]);
        fleet.ok(&[&["ca", "rotate"], options].concat());
        let web = fleet.join("web", &fleet.token(&["--agent"]));
        for (is_older, (_kept, [snapshot, key_ring])) in [(true, older), (false, back_up(&fleet, &hf1))] {
            hf1.kill();
            let restore = ["init", "--reset", "--restore", &snapshot, "--keyring", &key_ring];
            let refusal = hf1.holdfast(&fleet, &[&restore[..], &["--region", "us"]].concat()).failed(2);
            assert!(refusal.contains("are of the region"), "{refusal}");
            let ran = hf1.holdfast(&fleet, &restore);
            assert_eq!(
                (ran.err.contains("retired"), ran.status),
                (is_older && !options.is_empty(), Some(0)),
                "{ran:?}"
            );
        }
        hf1.start();
        web.register("after", 200);
        web.until_found("after");
        assert_eq!(fleet.status_of("ann"), "valid");
    }
}

/// Rebuilds the cluster on `machine`, and returns the standard error output of `init --restore`.
pub fn rebuild(fleet: &Fleet, machine: &mut Machine, [snapshot, key_ring]: &[String; 2]) -> String {
    machine.kill();
    let ran = machine.holdfast(fleet, &["init", "--reset", "--restore", snapshot, "--keyring", key_ring]);
    assert_eq!(ran.status, Some(0), "{ran:?}");
    machine.start();
    fleet.until_voters(1);
    ran.err
}

#[test]
fn a_rebuild_trusts_no_earlier_ca_of_its_snapshot_that_has_been_retired() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let first_ca = fleet.ok(&["ca", "show"]);
    fleet.ok(&["ca", "rotate"]);
    let (second_ca, (_kept, files)) = (fleet.ok(&["ca", "show"]).replace(first_ca.trim(), ""), back_up(&fleet, &hf1));
    // A cluster keeps five CAs.
    (0..4).for_each(|_| drop(fleet.ok(&["ca", "rotate"])));
    assert!(rebuild(&fleet, &mut hf1, &files).contains("dropped an earlier CA"));
    assert_eq!(fleet.ok(&["ca", "show"]).trim(), second_ca.trim());
}

#[test]
fn a_rebuilt_cluster_remembers_which_cas_were_retired() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let (_kept, older) = back_up(&fleet, &hf1);
    fleet.ok(&["ca", "rotate"]);
    let (_kept, newer) = back_up(&fleet, &hf1);
    fleet.ok(&["ca", "rotate", "--compromised", "--force"]);
    assert!(rebuild(&fleet, &mut hf1, &older).contains("had retired the snapshot's CA"));
    let entries = fs::read_dir(hf1.dir().join("data")).unwrap().map(|entry| entry.unwrap().path());
    entries.filter(|path| path.to_string_lossy().contains("set-aside-")).try_for_each(fs::remove_dir_all).unwrap();
    assert!(rebuild(&fleet, &mut hf1, &newer).contains("had retired the snapshot's CA"));
}

#[test]
fn a_retired_ca_stays_so_after_a_rebuild_that_did_not_know() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let (_kept, older) = back_up(&fleet, &hf1);
    fleet.ok(&["ca", "rotate", "--compromised", "--force"]);
    hf1.kill();
    let (elsewhere, mut hf2) = (Fleet::default(), Machine::new("hf2"));
    assert!(!rebuild(&elsewhere, &mut hf2, &older).contains("retired"));
    let (_kept, newer) = back_up(&elsewhere, &hf2);
    hf2.kill();
    assert!(rebuild(&fleet, &mut hf1, &newer).contains("had retired the snapshot's CA"));
}

#[test]
fn a_rebuild_stops_at_data_whose_revocations_it_cannot_read() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let _gone = fleet.join("gone", &fleet.agent_token);
    let (kept, [snapshot, key_ring]) = back_up(&fleet, &hf1);
    fleet.ok(&["enrolment", "revoke", "gone"]);
    hf1.kill();
    fs::remove_dir_all(hf1.dir().join("data/raft")).unwrap();
    let restore = ["init", "--reset", "--restore", &snapshot, "--keyring", &key_ring];
    for _ in 0..2 {
        assert!(hf1.holdfast(&fleet, &restore).failed(1).contains("would be admitted again"));
    }
    let folders = fs::read_dir(hf1.dir().join("data")).unwrap().map(|entry| entry.unwrap().path());
    let damaged = folders.filter(|path| path.join("snapshots").exists());
    damaged.for_each(|path| fs::rename(path, kept.path().join("damaged")).unwrap());
    assert_eq!(hf1.holdfast(&fleet, &[&restore[..], &["--revoke", "gone"]].concat()).status, Some(0));
    hf1.start();
    assert_eq!(fleet.status_of("gone"), "revoked");
}

#[test]
fn a_rebuild_warns_of_a_revoked_server_that_has_a_namesake_or_is_not_in_the_snapshot() {
    for is_saved in [true, false] {
        let (fleet, mut hf1) = Fleet::init(&[]);
        let early = back_up(&fleet, &hf1);
        let hf2 = fleet.join("hf2", &fleet.server_tokens[0]);
        until("its ID", || {
            require(fleet.enrolments().iter().any(|row| row["name"] == "hf2" && row["status"] == "running"), ())
        });
        let (_kept, [snapshot, key_ring]) = if is_saved { back_up(&fleet, &hf1) } else { early };
        until("the revocation", || require(fleet.holdfast(&["enrolment", "revoke", "hf2"]).status == Some(0), ()));
        drop(hf2);
        assert_eq!(Machine::new("hf2").holdfast(&fleet, &["join", &fleet.server_tokens[1]]).status, Some(0));
        hf1.kill();
        let ran = hf1.holdfast(&fleet, &["init", "--reset", "--force", "--restore", &snapshot, "--keyring", &key_ring]);
        assert!(ran.err.contains("knew the CA's key") && ran.status == Some(0), "{ran:?}");
    }
}

#[test]
#[ignore = "takes long"]
fn a_restore_keeps_revocations_and_a_rebuilt_cluster_keeps_its_agents() {
    let (mut fleet, [mut hf1, mut hf2, mut hf3]) = Fleet::of_three(&[]);
    let [mut web, gone] = ["web", "gone"].map(|name| fleet.join(name, &fleet.agent_token));
    web.register("web", 200);
    fleet.ok(&["var", "put", "kept", "a=b"]);
    fleet.ok(&["operator", "keyring", "rotate", "--full"]);
    let (unused, reusable) = (fleet.token(&["--agent"]), fleet.token(&["--agent", "--reusable"]));
    let (_kept, [snapshot, key_ring]) = back_up(&fleet, &hf1);

    fleet.ok(&["enrolment", "revoke", "gone"]);
    let late = fleet.join("late", &unused);
    let restored = fleet.holdfast(&["operator", "snapshot", "restore", "--force", &snapshot]);
    assert_eq!(restored.status, Some(0), "{restored:?}");
    assert!(!fleet.ok(&["node", "list"]).contains("gone"));
    assert!(Machine::new("again").holdfast(&fleet, &["join", &unused]).failed(1).contains("has been used"));
    late.register("late", 200);
    web.until_found("late");
    gone.log().until("enrolment_refused");

    let restore = ["init", "--restore", &snapshot, "--keyring", &key_ring];
    let mut rebuilt = Machine::new("hf2");
    assert!(rebuilt.holdfast(&fleet, &restore).failed(1).contains("still has a leader"));
    until("the agent to know all servers", || require(web.stored_servers().len() == 3, ()));
    [&mut hf1, &mut hf2, &mut hf3, &mut web].into_iter().for_each(Machine::kill);
    rebuilt.rpc = hf2.rpc;
    assert!(rebuilt.holdfast(&fleet, &[&restore[..], &["--revoke", "typo"]].concat()).failed(2).contains("typo"));
    let ran = rebuilt.holdfast(&fleet, &[&restore[..], &["--revoke", "gone"]].concat());
    assert!(ran.err.contains("5 enrolments and the ACL tokens are valid") && ran.status == Some(0), "{ran:?}");
    rebuilt.start();
    web.start();
    web.register("after", 200);
    web.until_found("after");
    assert_eq!(fleet.status_of("gone"), "revoked");
    assert!(Machine::new("more").holdfast(&fleet, &["join", &reusable]).failed(1).contains("is unknown"));
    // The profile of the lost cluster works too.
    assert_eq!(fleet.ok(&["var", "get", "--item", "a", "kept"]).trim(), "b");
    assert_eq!(hf3.holdfast(&fleet, &["join", "--reset"]).status, Some(0));
    hf3.start();
    hf3.log().until("receiving a snapshot");
    fleet.profile = rebuilt.dir().join("profile.json");
    let is_server = |row: &&Value| row["role"] == "server" && row["status"] != "revoked";
    assert_eq!(fleet.enrolments().iter().filter(is_server).count(), 3, "the rebuilt server replaces its namesake");
}

#[test]
fn a_rebuild_gives_back_no_permission_that_the_former_data_has_taken() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let policy = fleet.json(&["acl", "policy", "list"])[0]["name"].take();
    let token = fleet.token(&["--agent", "--reusable", "--policy", policy.as_str().unwrap()]);
    let _machines = ["kept", "taken"].map(|name| fleet.join(name, &token));
    let (_kept, backup) = back_up(&fleet, &hf1);
    fleet.ok(&["enrolment", "grant", "--none", "taken"]);
    rebuild(&fleet, &mut hf1, &backup);
    let policies = |name| fleet.enrolments().into_iter().find(|row| row["name"] == name).unwrap()["policies"].take();
    assert_eq!(["kept", "taken"].map(policies), [json!([policy]), json!([])]);
    fleet.ok(&["enrolment", "grant", "--none", "kept"]);
    assert!(rebuild(&fleet, &mut hf1, &backup).contains("the machine kept stays without"));
    assert_eq!(["kept", "taken"].map(policies), [json!([]), json!([])]);
}
