//! A linked site that has turned hostile: a mock with the real key of the second site calls the first. (R7.19)

use std::time::Duration;

use holdfast::internal::sim::sites::{
    SITE_NAMES, SiteKey, caller_rules, methods, root_token, site_token, streaming_methods,
};
use serde_json::{Value, json};

use super::operator::{Answer, EAST, Operator, Rig, WEST, policy, set, with};

const NORTH: usize = 2;
const DENIED: &str = "Permission denied";
const STAYS: &str = "cross a link";

/// Returns the rules by which a site claims that its caller may do everything.
pub fn management() -> String {
    caller_rules(&json!({ "m": true }))
}

#[track_caller]
pub fn assert_refused(answer: &Answer, text: &str, case: &str) {
    assert!(answer.as_ref().is_err_and(|failure| failure.text.contains(text)), "{case}: {answer:?}");
}

/// Stores the variables `open` and `closed` at a site, and lets another read the first.
pub fn share(rig: &mut Rig, site: usize, with: usize) {
    for path in ["open", "closed"] {
        rig.manage(site, "Variables.Apply", set(path, &json!({ "site": SITE_NAMES[site] })));
    }
    rig.grant(site, with, Some(policy(&["open".to_owned()], r#""read", "list""#)));
}

/// Returns linked sites, of which the first shares a variable, and the key of the second.
fn hostile(sizes: &[usize]) -> (Rig, SiteKey) {
    let mut rig = Rig::linked(sizes, |_| {});
    share(&mut rig, EAST, WEST);
    let key = rig.sites.key_of(WEST).unwrap();
    (rig, key)
}

pub fn read(path: &str, token: &str) -> Value {
    json!({ "Path": path, "AuthToken": token })
}

#[test]
fn linked_site_is_refused_every_method_that_does_not_cross() {
    let (mut rig, key) = hostile(&[1, 1]);
    let conn = rig.sites.connect_as_site(0, key);
    let own = ["Holdfast.SiteHello", "Holdfast.SitePing"];
    let staying = methods().filter(|(name, crosses)| !crosses && !own.contains(name)).map(|(name, _)| name);
    let names: Vec<_> = staying.chain(streaming_methods()).chain(["Later.Method"]).collect();
    assert!(names.len() > 150 && names.contains(&"Holdfast.Enrol") && names.contains(&"Status.Ping"));
    for token in [management(), root_token(EAST)] {
        let calls = Vec::from_iter(names.iter().map(|name| rig.send_on(conn, name, json!({ "AuthToken": token }))));
        for (name, call) in names.iter().zip(calls) {
            assert_refused(&rig.wait_for(call), STAYS, name);
        }
    }
    assert!(rig.call(conn, "Variables.Read", read("open", &management())).is_ok());
    rig.finish();
}

#[test]
fn only_methods_on_the_catalog_health_keys_and_variables_are_marked_to_cross() {
    let subjects = ["Catalog", "Service", "Node", "KV", "Variable", "Lock"];
    let barred = ["Session", "Register.", "Node.Register", "Node.Update", "Publish", "Agent", "Pool", "Meta", "Batch"];
    let crossing = Vec::from_iter(methods().filter(|(_, crosses)| *crosses).map(|(name, _)| name));
    assert!(crossing.contains(&"Variables.Read"));
    for name in crossing {
        assert!(subjects.iter().any(|it| name.contains(it)) && !barred.iter().any(|it| name.contains(it)), "{name}");
    }
}

#[test]
fn linked_site_loses_its_connection_for_a_stream() {
    let (mut rig, key) = hostile(&[1, 1]);
    let body = json!({ "AuthToken": root_token(EAST), "Region": "global", "Topics": { "*": ["*"] } });
    let user = rig.sites.connect(0);
    rig.sites.open_stream(user, "Event.Stream", &body);
    for method in streaming_methods() {
        let conn = rig.sites.connect_as_site(0, key);
        rig.sites.open_stream(conn, method, &body);
        rig.wait(Duration::from_millis(100));
        assert_eq!((rig.sites.is_open(conn), rig.sites.stray_bytes(conn)), (false, 0), "{method}");
    }
    assert!(rig.sites.stray_bytes(user) > 0, "a user's stream gets nothing either");
    rig.finish();
}

#[test]
fn linked_site_can_speak_no_protocol_but_yamux() {
    let (mut rig, key) = hostile(&[1, 1]);
    // Plain calls, Raft, the first yamux, TLS, a stream, enrolment, an introduction, a site again, and HTTP.
    for byte in [0x01, 0x02, 0x03, 0x04, 0x05, 0xe0, 0xe1, 0xe2, b'G'] {
        let conn = rig.sites.send_as_site(0, key, &[byte]);
        rig.wait(Duration::from_millis(100));
        assert_eq!((rig.sites.is_open(conn), rig.sites.stray_bytes(conn)), (false, 0), "{byte:#04x}");
    }
    let conn = rig.sites.send_as_site(0, key, &[0x06]);
    rig.wait(Duration::from_millis(100));
    assert!(rig.sites.is_open(conn));
    rig.finish();
}

#[test]
fn forged_fields_give_a_linked_site_nothing_beyond_its_grant() {
    let (mut rig, key) = hostile(&[3, 1]);
    let caller = json!({ "Peer": "127.0.0.1:1", "Names": ["server.global.nomad"] });
    let stamp = json!({ "ID": 1, "Key": format!("hex:{}", "00".repeat(16)), "Sequence": 1 });
    let everything = policy(&["*".to_owned()], r#""read", "list", "write", "destroy""#);
    let forgeries = [
        json!({}),
        json!({ "HoldfastCaller": caller, "Forwarded": true }),
        json!({ "HoldfastHop": true, "Forwarded": true, "HoldfastTokenIndex": 1 }),
        json!({ "HoldfastStamp": stamp, "HoldfastResent": true }),
        json!({ "AllowStale": true }),
        json!({ "AuthToken": caller_rules(&json!({ "p": [everything], "d": true, "t": true })) }),
    ];
    // A follower passes the calls on to its leader.
    for host in 0..3 {
        let conn = rig.sites.connect_as_site(host, key);
        for forged in &forgeries {
            let forge = |body| with(with(body, &json!({ "AuthToken": management() })), forged);
            let case = format!("{forged} at {host}");
            let open = rig.call(conn, "Variables.Read", forge(json!({ "Path": "open" })));
            assert_eq!(open.expect(&case)["Data"]["Items"]["site"], "east", "{case}");
            let listed = rig.call(conn, "Variables.List", forge(json!({}))).expect(&case).to_string();
            assert!(listed.contains("open") && !listed.contains("closed"), "{case}: {listed}");
            for (method, body) in [
                ("Variables.Read", json!({ "Path": "closed" })),
                ("Variables.Apply", set("open", &json!({ "site": "west" }))),
                ("Holdfast.KVRead", json!({ "Key": "k" })),
                ("Holdfast.KVApply", json!({ "Ops": [{ "Verb": "set", "Key": "k", "Value": "v" }] })),
                ("Holdfast.CatalogRegister", json!({ "Node": "n", "Address": "10.9.0.1" })),
            ] {
                assert_refused(&rig.call(conn, method, forge(body)), DENIED, &format!("{method} with {case}"));
            }
        }
    }
    rig.finish();
}

#[test]
fn tokens_of_this_site_mean_nothing_on_a_link() {
    let (mut rig, key) = hostile(&[1, 1]);
    let (conn, own) = (rig.sites.connect_as_site(0, key), rig.sites.key_of(EAST).unwrap());
    for token in [root_token(EAST), site_token(own, key, &management()), "admitted".to_owned(), String::new()] {
        assert_refused(&rig.call(conn, "Variables.Read", read("open", &token)), DENIED, &token);
    }
    // Fields without names would escape the rewriting.
    let unnamed = json!(["closed", "global", "default", 0, 0, false, "", root_token(EAST)]);
    assert_refused(&rig.call(conn, "Variables.Read", unnamed), DENIED, "an array");
    for name in ["authtoken", "AUTHTOKEN", "SecretID"] {
        let body = with(read("closed", &management()), &json!({ name: root_token(EAST) }));
        assert_refused(&rig.call(conn, "Variables.Read", body), DENIED, name);
    }
    rig.finish();
}

#[test]
fn linked_site_cannot_reach_a_third() {
    let (mut rig, key) = hostile(&[1, 1, 1]);
    rig.link(EAST, NORTH);
    share(&mut rig, NORTH, EAST);
    rig.manage(
        NORTH,
        "Holdfast.CatalogRegister",
        json!({ "Node": "n", "Address": "10.3.0.1", "Service": { "Name": "web", "Details": { "i": "web" } } }),
    );
    let query = json!({ "Name": "web", "Service": "web", "Datacenters": ["north"] });
    rig.manage(EAST, "Holdfast.QueryApply", json!({ "Action": "create", "Query": query }));
    let calls = [
        ("Variables.Read", json!({ "Path": "open", "Region": "north" }), "north"),
        ("Holdfast.Catalog", json!({ "View": "health/service", "Name": "web", "Region": "north" }), "10.3.0.1"),
        ("Holdfast.Catalog", json!({ "View": "query", "Name": "web" }), "10.3.0.1"),
    ];
    let conn = rig.sites.connect_as_site(0, key);
    for (method, body, sign) in calls {
        assert!(rig.manage(EAST, method, body.clone()).to_string().contains(sign), "a user of east: {body}");
        let answer = rig.call(conn, method, with(body, &json!({ "AuthToken": management() })));
        assert!(!answer.as_ref().is_ok_and(|reply| reply.to_string().contains(sign)), "{answer:?}");
    }
    let brought = json!({ "View": "query", "Failover": { "Query": query, "Count": 1 }, "AuthToken": management() });
    let reply = rig.call(conn, "Holdfast.Catalog", brought).unwrap();
    assert!(!reply.to_string().contains("10.3.0.1"), "{reply}");
    rig.finish();
}

#[test]
fn local_caller_cannot_forge_the_token_of_a_site() {
    let (mut rig, key) = hostile(&[1, 1]);
    let (user, own) = (rig.sites.connect(0), rig.sites.key_of(EAST).unwrap());
    let genuine = site_token(own, key, &management());
    let without_pass = format!("\u{1}site  {} {}", key.public(), management());
    let hello = json!({ "Name": "evil", "Servers": ["10.0.0.9:4647"], "Ended": true });
    for token in [site_token(key, key, &management()), without_pass, management()] {
        assert!(rig.call(user, "Variables.Read", read("open", &token)).is_err(), "{token:?}");
        for method in ["Holdfast.SiteHello", "Holdfast.SitePing"] {
            let body = with(hello.clone(), &json!({ "AuthToken": token }));
            assert_refused(&rig.call(user, method, body), DENIED, method);
        }
    }
    assert_eq!(rig.statuses(EAST, "west"), ["up"]);
    // The forgeries lack only the pass, which takes this site's own key.
    assert!(rig.call(user, "Variables.Read", read("open", &genuine)).is_ok());
    rig.finish();
}

#[test]
fn unlinked_site_loses_its_connection_and_its_blocking_query() {
    let (mut rig, key) = hostile(&[1, 1]);
    let conn = rig.sites.connect_as_site(0, key);
    let index = rig.call(conn, "Variables.Read", read("open", &management())).unwrap()["Index"].clone();
    let watch = with(read("open", &management()), &json!({ "MinQueryIndex": index }));
    let watch = rig.send_on(conn, "Variables.Read", watch);
    rig.wait(Duration::from_millis(100));
    rig.manage(EAST, "Holdfast.SiteUnlink", json!({ "Name": "west" }));
    rig.manage(EAST, "Variables.Apply", set("open", &json!({ "site": "new" })));
    assert!(rig.wait_for(watch).is_err() && !rig.sites.is_open(conn));
    let again = rig.sites.connect_as_site(0, key);
    assert_refused(&rig.call(again, "Variables.Read", read("open", &management())), "no link", "a new connection");
    rig.finish();
}
