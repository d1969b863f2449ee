//! `holdfast join` on machines that are out of sync with their cluster, or whose cluster is unreachable.

use super::rebuilds::back_up;
use super::*;

fn until_written(fleet: &Fleet, path: &str) {
    until("a write", || {
        let ran = fleet.holdfast(&["var", "put", "--force", path, "a=b"]);
        require(ran.status == Some(0), ran)
    });
}

#[test]
fn only_a_valid_join_token_replaces_a_deleted_acl_token() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let used = fleet.token(&["--agent"]);
    let mut web = fleet.join("web", &used);
    web.register("web", 200);
    let row = fleet.enrolments().into_iter().find(|row| row["name"] == "web").unwrap();
    fleet.ok(&["acl", "token", "delete", row["accessor_id"].as_str().unwrap()]);
    assert_eq!(fleet.status_of("web"), "no-token");
    assert!(web.holdfast(&fleet, &["join"]).failed(1).contains("ACL token has been deleted"));
    assert!(web.holdfast(&fleet, &["join", &used]).failed(1).contains("has been used"));

    let narrow = fleet.token(&["--agent", "--service", "web"]);
    let first = web.holdfast(&fleet, &["join", &narrow]);
    assert!(first.err.contains("it has a new one") && first.out.contains("\"restart\": true"), "{first:?}");
    web.kill();
    let changes = [first, web.holdfast(&fleet, &["join", &narrow])];
    web.start();
    // The service `web` still resolves, although it was registered with the deleted token.
    web.until_found("web");
    web.register("db", 403);
    assert_eq!(changes.map(|ran| serde_json::from_str::<Value>(&ran.out).unwrap()["changed"] == true), [true, false]);
    assert_eq!((fleet.status_of("web"), fleet.enrolments().len()), (json!("running"), 3));
}

#[test]
#[ignore = "takes long"]
fn a_playbook_with_old_tokens_changes_nothing_after_the_ca_is_replaced() {
    let ((fleet, hf1), (other, _elsewhere)) = (Fleet::init(&[]), Fleet::init(&[]));
    let machines =
        [("hf2", &fleet.server_tokens[0]), ("web", &fleet.agent_token)].map(|(it, token)| fleet.join(it, token));
    fleet.until_voters(2);
    let unused = fleet.token(&["--agent"]);
    fleet.ok(&["ca", "rotate", "--compromised"]);
    let [hf2, web] = &machines;
    for (machine, token) in [(hf2, &fleet.server_tokens[0]), (web, &fleet.agent_token), (web, &unused)] {
        let ran = machine.holdfast(&fleet, &["join", token]);
        assert_eq!(ran.status, Some(0), "{ran:?}");
        assert_eq!(serde_json::from_str::<Value>(&ran.out).unwrap()["changed"], false);
    }
    assert!(web.holdfast(&fleet, &["join", &other.agent_token]).failed(1).contains("in another cluster"));
    let repeated = hf1.holdfast(&fleet, &["init"]).json();
    assert_eq!((&repeated["changed"], repeated["server_tokens"].as_array().unwrap().len()), (&json!(false), 2));
}

#[test]
#[ignore = "takes long"]
fn a_new_token_leads_to_a_cluster_that_was_rebuilt_at_another_address() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let [mut hf2, mut web] =
        [("hf2", &fleet.server_tokens[0]), ("web", &fleet.agent_token)].map(|(it, token)| fleet.join(it, token));
    fleet.until_voters(2);
    let (_kept, [snapshot, key_ring]) = back_up(&fleet, &hf1);
    [&mut hf1, &mut hf2, &mut web].into_iter().for_each(Machine::kill);
    let (rebuilt, mut new) = (Fleet::default(), Machine::new("hf1"));
    let ran = new.holdfast(&rebuilt, &["init", "--restore", &snapshot, "--keyring", &key_ring]);
    assert!(ran.err.contains("replaces the snapshot's hf1"), "{ran:?}");
    // While the rebuilt server is down, its join token must not start a server of the old cluster.
    let token = serde_json::from_str::<Value>(&ran.out).unwrap()["server_tokens"][0].take();
    let early = hf2.holdfast(&rebuilt, &["join", "--wait", "0s", token.as_str().unwrap()]);
    assert!(early.failed(3).contains("leave the token out"));
    new.start();
    rebuilt.until_voters(1);

    assert_eq!(web.holdfast(&rebuilt, &["join", &rebuilt.token(&["--agent"])]).json()["changed"], true);
    assert!(!fs::read_to_string(web.config()).unwrap().contains(&hf1.rpc.to_string()));
    web.start();
    web.register("after", 200);
    web.until_found("after");
    // The rebuilt cluster has no record of the old join token, but recognises the bootstrap server that it names.
    assert_eq!(web.holdfast(&rebuilt, &["join", &fleet.agent_token]).json()["changed"], false);
    assert!(hf2.holdfast(&rebuilt, &["join", &rebuilt.token(&["--server"])]).failed(1).contains("is no member"));
}

#[test]
fn a_lone_server_moves_and_a_first_boot_waits_for_it() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let mut web = fleet.join("web", &fleet.agent_token);
    hf1.kill();
    hf1.rpc = Machine::new("").rpc;
    assert_eq!(hf1.holdfast(&fleet, &["join"]).json()["changed"], true);
    let late = Machine::new("late");
    let mut joining = fleet.cli();
    joining
        .args(["join", "--name", "late", "--peer", &hf1.rpc.to_string(), &fleet.agent_token, "--dir"])
        .arg(late.dir());
    let mut joining = Follow::start(&mut joining);
    joining.err.until("trying again");
    hf1.start();
    assert_eq!(joining.status(), Some(0));
    until_written(&fleet, "moved");

    web.kill();
    web.holdfast(&fleet, &["join", "--peer", &hf1.rpc.to_string()]).json();
    web.start();
    web.register("web", 200);
}

#[test]
#[ignore = "takes long"]
fn a_cluster_whose_servers_all_have_new_addresses_comes_back() {
    let (fleet, mut servers) = Fleet::of_three(&[]);
    fleet.until_voters(3);
    servers.iter_mut().for_each(Machine::kill);
    let first = Machine::new("").rpc;
    for (nth, server) in servers.iter_mut().enumerate() {
        server.rpc = if nth == 0 { first } else { Machine::new("").rpc };
        let ran = server.holdfast(&fleet, &["join", "--peer", &first.to_string()]);
        assert_eq!(ran.status, Some(0), "{ran:?}");
    }
    servers.iter_mut().rev().for_each(Machine::start);
    until_written(&fleet, "renumbered");
    fleet.until_voters(3);
    // The other servers keep working without the server that they were given as `--peer`.
    servers[0].kill();
    until_written(&fleet, "without-the-first");
}

#[test]
fn an_agent_uses_only_the_fixed_addresses_of_its_token() {
    let (fleet, hf1) = Fleet::init(&[]);
    let tunnel = Tunnel::to(hf1.rpc);
    let token = fleet.token(&["--agent", "--reusable", "--fixed-address", &tunnel.address.to_string()]);
    let web = fleet.join("web", &token);
    web.register("web", 200);
    web.until_found("web");
    fleet.ok(&["ca", "rotate", "--compromised"]);
    assert_eq!(web.holdfast(&fleet, &["join", &token]).json()["changed"], false);
    assert_eq!(web.stored_servers(), [tunnel.address.to_string()]);
    web.register("after", 200);
    drop(tunnel);
    web.log().until("no_servers");
}
