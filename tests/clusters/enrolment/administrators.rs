//! The administrators' profiles that `init` and `profile admin` make for a server, and that end with its enrolment.

use std::io::Write;
use std::process::Stdio;

use super::leaving::leave;
use super::rebuilds::{back_up, rebuild};
use super::*;

/// Returns root on a server, with a profile from `profile admin`.
fn root_on(server: &Machine) -> Fleet {
    let root = Fleet::default();
    root.ok(&["profile", "admin", "--dir", server.dir().to_str().unwrap()]);
    root
}

#[track_caller]
fn assert_has_ended(user: &Fleet, name: &str, ran: &Ran) {
    user.assert_revoked();
    assert!(ran.err.contains(&format!("{name} has ended")) && ran.err.contains("holdfast profile admin"), "{ran:?}");
    assert_eq!(ran.status, Some(0), "{ran:?}");
}

/// Joins a server without starting it, so that the cluster's majority does not depend on it.
fn enrolled(fleet: &Fleet, name: &str) -> Machine {
    let server = Machine::new(name);
    let ran = server.holdfast(fleet, &["join", &fleet.token(&["--server"])]);
    assert_eq!(ran.status, Some(0), "{ran:?}");
    server
}

#[test]
fn a_profile_ends_when_its_server_is_revoked_or_replaced_or_leaves() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let hf2 = enrolled(&fleet, "hf2");
    let namesake = fleet.colleague("admin@hf2", &["--admin"]);
    let join_anew = || hf2.holdfast(&fleet, &["join", "--reset", &fleet.token(&["--server"])]);

    let root = root_on(&hf2);
    assert_has_ended(&root, "admin@hf2", &join_anew());

    let (root, second) = (root_on(&hf2), root_on(&hf2));
    let ran = root.holdfast(&["enrolment", "revoke", "hf2"]);
    [&root, &second].into_iter().for_each(|user| assert_has_ended(user, "admin@hf2", &ran));

    assert!(!join_anew().err.contains("admin@hf2"));
    let root = root_on(&hf2);
    assert_has_ended(&root, "admin@hf2", &leave(&hf2, &[]));
    namesake.ok(&["var", "list"]);
    fleet.ok(&["var", "list"]);
}

#[test]
fn a_rebuild_ends_the_profile_of_the_server_that_it_replaces() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let (former, (_kept, backup)) = (root_on(&hf1), back_up(&fleet, &hf1));
    let said = rebuild(&fleet, &mut hf1, &backup);
    former.assert_revoked();
    assert!(said.contains("admin@hf1 has ended"), "{said}");
}

#[test]
#[ignore = "needs the program script"]
fn a_terminal_is_asked_before_a_profile_ends() {
    let (fleet, _hf1) = Fleet::init(&[]);
    for (name, line) in [("hf2", "enrolment revoke hf2"), ("hf3", "leave --dir \"$DIR\"")] {
        let server = enrolled(&fleet, name);
        let root = root_on(&server);
        for (answer, status) in [("n\n", 1), ("y\n", 0)] {
            root.ok(&["var", "list"]);
            let screen = server.dir().join(format!("screen-{status}"));
            let mut script = Command::new("script");
            script.args(["-qefc", &format!("\"$PROGRAM\" {line}")]).arg(&screen).stdin(Stdio::piped());
            script.env("SHELL", "/bin/sh").env("PROGRAM", root.cli().get_program()).env("DIR", server.dir());
            let mut asking = Follow::start(script.env("HOLDFAST_PROFILE", &root.profile));
            until("the question", || {
                let shown = fs::read_to_string(&screen).unwrap_or_default();
                require(shown.contains(&format!("admin@{name}")) && shown.contains("[y/N]"), shown)
            });
            asking.child.stdin.as_mut().unwrap().write_all(answer.as_bytes()).unwrap();
            assert_eq!(asking.status(), Some(status));
        }
        root.assert_revoked();
    }
}

#[test]
#[ignore = "takes long"]
fn a_profile_outlasts_the_removal_of_its_silent_server_but_not_its_revocation() {
    let (fleet, [mut hf1, hf2, _hf3]) = Fleet::of_three(&[]);
    fleet.until_voters(3);
    hf1.kill();
    until("a leader", || require(fleet.holdfast(&["var", "put", "--force", "a", "k=v"]).status == Some(0), ()));
    let _hf4 = fleet.join("hf4", &fleet.token(&["--server"]));
    until("the replacement", || {
        let peers = fleet.holdfast(&["operator", "raft", "list-peers"]).out;
        require(peers.contains("hf4") && !peers.contains("hf1"), peers)
    });
    fleet.until_voters(3);
    assert_has_ended(&fleet, "admin@hf1", &fleet.holdfast(&["enrolment", "revoke", "hf1"]));

    // A member revokes itself with its own profile.
    let root = root_on(&hf2);
    assert_has_ended(&root, "admin@hf2", &root.holdfast(&["enrolment", "revoke", "hf2"]));
}
