//! A site without a link can do nothing but use an invitation, once and within the hour. (R7.19)

use std::time::Duration;

use holdfast::internal::sim::context::Nemesis;
use holdfast::internal::sim::sites::{SiteKey, methods};
use serde_json::{Value, json};

use super::hostile::{assert_refused, management, read, share};
use super::operator::{Answer, EAST, Operator, Rig, WEST, with};

const GUEST: SiteKey = SiteKey([201; 32]);
const OTHER_GUEST: SiteKey = SiteKey([202; 32]);
const USED_UP: &str = "has been used, or has expired";

/// Returns the greeting of a site whose only server is at an address that no host of the simulation has.
pub fn hello(name: &str) -> Value {
    json!({ "Name": name, "Servers": ["10.0.0.99:4647"], "ACLs": true, "Named": false })
}

pub fn invited(invitation: SiteKey, key: SiteKey, name: &str) -> Value {
    with(hello(name), &json!({ "Invitation": invitation.public(), "Signature": invitation.vouch(key, name) }))
}

fn greet(rig: &mut Rig, key: SiteKey, body: Value) -> Answer {
    let conn = rig.sites.connect_as_site(0, key);
    rig.call(conn, "Holdfast.SiteHello", body)
}

#[test]
fn key_without_a_link_is_refused_every_method() {
    let mut rig = Rig::linked(&[1, 1], |_| {});
    // A refusal ends the connection, so each call needs its own.
    for (name, _) in methods().filter(|(name, crosses)| *crosses || name.contains("Site") || name.contains("Status")) {
        let conn = rig.sites.connect_as_site(0, GUEST);
        let body = with(hello("guest"), &json!({ "AuthToken": management() }));
        assert_refused(&rig.call(conn, name, body), "no link", name);
    }
    assert_eq!(rig.statuses(EAST, "guest"), [""; 0]);
    rig.finish();
}

#[test]
fn public_key_of_a_linked_site_is_not_enough() {
    let mut rig = Rig::linked(&[1, 1], |_| {});
    share(&mut rig, EAST, WEST);
    let key = rig.sites.key_of(WEST).unwrap();
    let conn = rig.sites.connect_as_impostor(0, key, GUEST);
    assert_refused(&rig.call(conn, "Variables.Read", read("open", &management())), "connection has ended", "impostor");
    rig.finish();
}

#[test]
fn invitation_needs_its_signature_and_works_once() {
    let mut rig = Rig::linked(&[1, 1], |_| {});
    share(&mut rig, EAST, WEST);
    let invitation = rig.invite(EAST);
    let named = json!({ "Invitation": invitation.public() });
    for (case, body, text) in [
        ("no signature", with(hello("guest"), &named), "no link"),
        ("an invitation of its own", invited(OTHER_GUEST, GUEST, "guest"), USED_UP),
        ("another key's signature", with(invited(OTHER_GUEST, GUEST, "guest"), &named), USED_UP),
        ("a signature for another site", invited(invitation, OTHER_GUEST, "guest"), USED_UP),
        ("another name", with(invited(invitation, GUEST, "other"), &json!({ "Name": "guest" })), USED_UP),
        ("a claim of admission", with(hello("guest"), &json!({ "AuthToken": "admitted", "Admission": {} })), "no link"),
        ("the name of a linked site", invited(invitation, GUEST, "WEST"), "linked to another site"),
        ("this site's name", invited(invitation, GUEST, "east"), "both sites are named"),
    ] {
        assert_refused(&greet(&mut rig, GUEST, body), text, case);
    }
    greet(&mut rig, GUEST, with(hello("west"), &json!({ "Ended": true }))).unwrap();
    assert_eq!((rig.statuses(EAST, "guest").len(), rig.statuses(EAST, "west")), (0, vec!["up".to_owned()]));

    assert_eq!(greet(&mut rig, GUEST, invited(invitation, GUEST, "guest")).unwrap()["Name"], "east");
    assert_refused(&greet(&mut rig, OTHER_GUEST, invited(invitation, OTHER_GUEST, "other")), USED_UP, "a second site");
    let conn = rig.sites.connect_as_site(0, GUEST);
    assert!(rig.call(conn, "Node.List", json!({ "AuthToken": management() })).is_ok());
    assert_refused(&rig.call(conn, "Variables.Read", read("open", &management())), "denied", "another site's grant");

    rig.manage(EAST, "Holdfast.SiteUnlink", json!({ "Name": "guest" }));
    assert_refused(&greet(&mut rig, GUEST, invited(invitation, GUEST, "guest")), USED_UP, "after an unlinking");
    rig.finish();
}

#[test]
fn invitation_expires_after_an_hour() {
    let mut rig = Rig::linked(&[1, 1], |_| {});
    let invitations = [rig.invite(EAST), rig.invite(EAST)];
    let mut greet_after = |seconds: i64, nth: usize, key, name| {
        rig.sites.inject(0, Nemesis::SetCalendar(seconds * 1_000_000_000));
        rig.wait(Duration::from_millis(100));
        greet(&mut rig, key, invited(invitations[nth], key, name))
    };
    greet_after(3590, 0, GUEST, "early").unwrap();
    assert_refused(&greet_after(3602, 1, OTHER_GUEST, "late"), USED_UP, "after an hour");
    rig.finish();
}
