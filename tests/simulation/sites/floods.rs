//! Other sites stay within caps however much they send, and this site's own callers are served meanwhile. (R7.19)

use std::time::Duration;

use holdfast::internal::sim::sites::{SiteKey, caller_rules, root_token};
use serde_json::json;

use super::guests::{hello, invited};
use super::hostile::{assert_refused, management, read, share};
use super::operator::{EAST, Operator, Rig, TICK, WEST, policy, set, with};

/// The most connections of one linked site, and of all sites without a link together.
const CONNS_MAX: usize = 64;

/// Returns linked sites with little memory, of which the first shares a variable, and the key of the second.
fn small() -> (Rig, SiteKey) {
    let mut rig = Rig::linked(&[1, 1], |settings| settings.memory_bytes = 32 << 20);
    share(&mut rig, EAST, WEST);
    let key = rig.sites.key_of(WEST).unwrap();
    (rig, key)
}

/// Asserts that a user of the first site can connect, write, and wait for a change.
#[track_caller]
fn assert_users_are_served(rig: &mut Rig) {
    let (conn, began, token) = (rig.sites.connect(0), rig.now(), json!({ "AuthToken": root_token(EAST) }));
    let write = |value| with(set("own", &json!({ "k": value })), &token);
    let index = rig.call(conn, "Variables.Apply", write("first")).unwrap()["Index"].clone();
    let watch = with(json!({ "Path": "own", "MinQueryIndex": index }), &token);
    let watch = rig.send_on(conn, "Variables.Read", watch);
    rig.tick();
    rig.call(conn, "Variables.Apply", write("second")).unwrap();
    assert_eq!(rig.wait_for(watch).unwrap()["Data"]["Items"]["k"], "second");
    assert!(rig.now() < began + Duration::from_secs(1));
}

/// Returns the index of the first site's log.
fn log_index(rig: &mut Rig) -> u64 {
    rig.manage(EAST, "Variables.Apply", set("mark", &json!({ "k": "v" })))["Index"].as_u64().unwrap()
}

#[test]
fn connections_of_a_linked_site_are_capped() {
    let (mut rig, key) = small();
    let conns = Vec::from_iter((0..CONNS_MAX + 20).map(|_| rig.sites.connect_as_site(0, key)));
    rig.wait(5 * TICK);
    let open = conns.iter().filter(|conn| rig.sites.is_open(**conn)).count();
    assert!((CONNS_MAX - 2..=CONNS_MAX).contains(&open), "{open} are open");
    assert_users_are_served(&mut rig);
    rig.finish();
}

#[test]
fn guests_are_capped_end_soon_and_displace_no_linked_site() {
    let (mut rig, key) = small();
    let linked = rig.sites.connect_as_site(0, key);
    let guests = Vec::from_iter((100..120 + CONNS_MAX as u8).map(|it| rig.sites.connect_as_site(0, SiteKey([it; 32]))));
    let open = |rig: &Rig| guests.iter().filter(|conn| rig.sites.is_open(**conn)).count();
    rig.wait(5 * TICK);
    assert_eq!(open(&rig), CONNS_MAX);
    assert_users_are_served(&mut rig);
    rig.wait(Duration::from_secs(32));
    assert_eq!(open(&rig), 0);
    assert!(rig.call(linked, "Variables.Read", read("open", &management())).is_ok());
    rig.finish();
}

#[test]
fn greetings_of_a_guest_are_few_and_small_and_write_nothing() {
    let (mut rig, _) = small();
    let (guest, before) = (SiteKey([100; 32]), log_index(&mut rig));
    let conn = rig.sites.connect_as_site(0, guest);
    let calls = Vec::from_iter((0..200).map(|_| rig.send_on(conn, "Holdfast.SiteHello", invited(guest, guest, "g"))));
    assert_users_are_served(&mut rig);
    let failures = Vec::from_iter(calls.into_iter().map(|call| rig.wait_for(call).unwrap_err()));
    let judged = failures.iter().filter(|failure| failure.text.contains("invitation")).count();
    assert!((1..=4).contains(&judged), "{judged} greetings were judged at once");
    let conn = rig.sites.connect_as_site(0, guest);
    let large = with(hello("g"), &json!({ "Padding": "x".repeat(40_000) }));
    let failure = rig.call(conn, "Holdfast.SiteHello", large).unwrap_err();
    assert!(!failure.text.contains("no link"), "a large greeting was judged: {failure:?}");
    // The user has written twice.
    assert_eq!(log_index(&mut rig), before + 3);
    rig.finish();
}

#[test]
fn greetings_of_a_linked_site_do_not_fill_the_log() {
    let (mut rig, key) = small();
    let (conn, before, began) = (rig.sites.connect_as_site(0, key), log_index(&mut rig), rig.now());
    for round in 0..4 {
        let moved = |nth| with(hello("west"), &json!({ "Servers": [format!("10.0.0.99:{}", 1 + round * 100 + nth)] }));
        let calls = Vec::from_iter((0..100).map(|nth| rig.send_on(conn, "Holdfast.SiteHello", moved(nth))));
        calls.into_iter().for_each(|call| drop(rig.wait_for(call)));
        rig.wait(Duration::from_millis(500));
    }
    let (entries, seconds) = (log_index(&mut rig) - before - 1, (rig.now() - began).as_secs());
    assert!((1..=4 * (seconds + 1)).contains(&entries), "{entries} entries in {seconds} s");
    rig.finish();
}

#[test]
fn huge_or_malformed_rules_are_refused() {
    let (mut rig, key) = small();
    let conn = rig.sites.connect_as_site(0, key);
    let allowing = policy(&["open".to_owned()], r#""read""#);
    let padded = |bytes| caller_rules(&json!({ "p": [format!("{allowing}# {}\n", "x".repeat(bytes))] }));
    assert!(rig.call(conn, "Variables.Read", read("open", &padded(1000))).is_ok());
    for (case, rules) in [
        ("just too large", padded(256 * 1024)),
        ("far too large", padded(400 * 1024)),
        ("deeply nested", caller_rules(&json!({ "p": ["a {".repeat(10_000)] }))),
        ("many empty policies", caller_rules(&json!({ "p": vec![""; 20_000] }))),
        ("an unknown kind of rule", caller_rules(&json!({ "m": true, "c": [{ "r": 200, "l": 200 }] }))),
        ("no Base64", "?".to_owned()),
    ] {
        assert_refused(&rig.call(conn, "Variables.Read", read("open", &rules)), "denied", case);
    }
    assert_users_are_served(&mut rig);
    rig.finish();
}

#[test]
fn blocking_queries_of_a_linked_site_stay_within_the_budget() {
    let (mut rig, key) = small();
    let conn = rig.sites.connect_as_site(0, key);
    let index = rig.call(conn, "Variables.Read", read("open", &management())).unwrap()["Index"].clone();
    let mut calls = Vec::new();
    // No two are alike, so they share nothing.
    for nth in 0..1000 {
        let rules = caller_rules(&json!({ "m": true, "padding": format!("{nth:04}").repeat(1500) }));
        calls.push(rig.sites.send(
            conn,
            "Variables.Read",
            with(read("open", &rules), &json!({ "MinQueryIndex": index })),
        ));
        if nth % 20 == 0 {
            rig.tick();
        }
    }
    rig.wait(5 * TICK);
    let refused = Vec::from_iter(calls.iter().filter_map(|call| rig.ended.get(call)));
    assert!((500..1000).contains(&refused.len()), "{} were refused", refused.len());
    refused.iter().for_each(|ended| assert_refused(&ended.result, "no memory to spare", "a query"));
    assert_users_are_served(&mut rig);
    rig.finish();
}
