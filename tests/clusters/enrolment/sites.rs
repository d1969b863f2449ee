//! Two clusters from `holdfast init` that `holdfast site` links.

use super::rebuilds::{back_up, rebuild};
use super::*;

/// Runs a command until it succeeds with an output that contains `wanted`.
#[track_caller]
fn until_prints(fleet: &Fleet, line: &str, wanted: &str) {
    until(line, || {
        let ran = fleet.holdfast(&line.split(' ').collect::<Vec<_>>());
        require(ran.status == Some(0) && ran.out.contains(wanted), ran)
    });
}

/// Waits until the only link of a site has this status.
#[track_caller]
fn until_link_is(fleet: &Fleet, status: &str) {
    until_prints(fleet, "site list --json", &format!("\"status\": \"{status}\""));
}

/// Links two sites, and returns the used invitation.
#[track_caller]
fn link(inviting: &Fleet, linking: &Fleet) -> String {
    let invitation = inviting.ok(&["site", "invite"]);
    assert!(linking.ok(&["site", "link", &invitation]).contains("may read services and nodes"));
    until_link_is(inviting, "up");
    invitation
}

#[test]
fn two_sites_are_linked_share_what_is_granted_and_part_again() {
    let ((one, mut hf1), (two, _hf2)) = (Fleet::init(&[]), Fleet::init(&["--datacenter", "dc2"]));
    let (db, web) = (one.join("db", &one.agent_token), two.join("web", &two.token(&["--agent", "--consul-keys"])));
    // This server never starts, so its cluster keeps one voter.
    let spare = Machine::new("spare");
    assert_eq!(spare.holdfast(&two, &["join", &two.server_tokens[0]]).status, Some(0));
    for machine in [&web, &spare] {
        assert!(fs::read_to_string(machine.config()).unwrap().contains("datacenter = \"dc2\""), "{}", machine.name);
    }
    db.register("db", 200);
    one.ok(&["kv", "put", "k", "first"]);
    let consul = web.consul();
    assert!(consul.put("k?dc=dc2", "second"));
    assert_eq!(consul.request("PUT", "kv/k?dc=dc1", "stray").status, 500);

    let own = one.ok(&["site", "invite"]);
    assert!(one.holdfast(&["site", "link", &own]).failed(1).contains("use it at the other site"));
    let (namesake, _its_server) = Fleet::init(&[]);
    let refusal = namesake.holdfast(&["site", "link", &own]).failed(1);
    assert!(refusal.contains("datacenter") && !refusal.contains(own.trim()), "{refusal}");
    assert!(!one.ok(&["status"]).contains("Round trip"));
    link(&one, &two);
    assert!(one.ok(&["status"]).contains("dc2   up"));

    // The default grant reads services and nodes.
    until("the other site's catalog", || {
        let reply = consul.get("catalog/service/db?dc=dc1");
        require(reply.json_or_null()[0]["Datacenter"] == "dc1", reply.text())
    });
    until("the other site's address", || require(web.resolves("db.service.dc1.consul"), ()));
    assert!(two.ok(&["service", "list", "--region", "dc1"]).contains("db"));
    assert!(!two.ok(&["node", "status", "--region", "dc1", "db"]).contains("Host statistics"));
    assert!(two.holdfast(&["kv", "get", "--region", "dc1", "k"]).failed(1).contains("holdfast site grant"));
    assert_eq!(consul.request("PUT", "kv/k?dc=dc1", "stray").status, 403);

    one.ok(&["site", "grant", "--write-keys", "k", "--write-variables", "app/", "dc2"]);
    assert_eq!(two.ok(&["kv", "get", "--recursive", "--region", "dc1", "k"]), "k:first\n");
    assert!(consul.put("k?dc=dc1", "third"));
    assert_eq!([&one, &two].map(|site| site.ok(&["kv", "get", "k"])), ["third", "second"]);
    assert_eq!(two.ok(&["kv", "get", "--region", "dc2", "k"]), "second");
    two.ok(&["var", "put", "--region", "dc1", "app/db", "user=ann"]);
    assert!(two.ok(&["var", "export", "--region", "dc1", "app/"]).contains("ann"));
    assert_eq!(two.json(&["var", "list"]), json!([]));

    one.ok(&["ca", "rotate"]);
    until_prints(&two, "kv get --region dc1 k", "third");
    let rotated = one.holdfast(&["ca", "rotate", "--compromised"]);
    assert!(rotated.status == Some(0) && rotated.err.contains("holdfast site invite"), "{rotated:?}");
    until_link_is(&one, "ended");
    let used = link(&one, &two);
    assert_eq!(one.json(&["site", "grant", "dc2"])["default_grant"], true);

    one.ok(&["site", "grant", "--read-keys", "k", "dc2"]);
    let (_kept, files) = back_up(&one, &hf1);
    one.ok(&["site", "grant", "--default", "dc2"]);
    assert!(rebuild(&one, &mut hf1, &files).contains("site link --resume"));
    until_link_is(&one, "off");
    assert_eq!(one.json(&["site", "grant", "dc2"])["default_grant"], true);
    one.holdfast(&["service", "list", "--region", "dc2"]).failed(1);
    assert_eq!(one.json(&["site", "link", "--resume"])["resumed"], json!(["dc2"]));
    until_prints(&one, "node list --region dc2", "web");

    one.ok(&["site", "unlink", "dc2"]);
    assert_eq!(one.json(&["site", "list"]), json!([]));
    assert_ne!(two.holdfast(&["service", "list", "--region", "dc1"]).status, Some(0));
    assert!(two.holdfast(&["site", "link", &used]).failed(1).contains("invitation"));
    assert!(!two.ok(&["site", "list"]).contains("refused"));
}
