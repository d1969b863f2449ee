//! Tests of a follower that is shown a token before it has applied the entry that created it.

use super::*;
use crate::base::id::CallId;
use crate::consensus;
use crate::wire::body::acl::AclToken;
use crate::wire::entry::Command;

const SECRET: &str = "00000000-aaaa-bbbb-cccc-00000000000f";
const TARGETS: [&str; 3] = ["/v1/event/stream", "/v1/agent/monitor", "/v1/vars?stale"];

/// Sends a request with an unknown token to a follower. Returns the ID of the read index that it asks for.
fn ask(target: &str, leader: Option<u64>) -> (Rig, ConnId, CallId) {
    let mut rig = rig_with(settings().with(|it| it.acl_enabled = true));
    follow(&mut rig, leader);
    let conn = rig.dial_http();
    rig.say(conn, format!("GET {target} HTTP/1.1\r\nHost: a\r\nX-Nomad-Token: {SECRET}\r\n\r\n").as_bytes());
    assert_eq!(String::from_utf8_lossy(&rig.received(conn)), "", "{target}");
    let Some(consensus::Input::ReadIndex { id }) = rig.inputs.pop() else { panic!("no read index for {target}") };
    (rig, conn, id)
}

fn status(rig: &mut Rig, conn: ConnId) -> String {
    String::from_utf8_lossy(&rig.received(conn)).chars().skip(9).take(3).collect()
}

#[test]
fn a_follower_catches_up_before_it_judges_an_unknown_token() {
    for target in TARGETS {
        for (exists, expected) in [(true, "200"), (false, "403")] {
            let (mut rig, conn, id) = ask(target, Some(2));
            if exists {
                let (accessor_id, secret_id, kind) = ("new".to_owned(), SECRET.to_owned(), "management".to_owned());
                let tokens = vec![AclToken { accessor_id, secret_id, kind, ..AclToken::default() }];
                rig.apply(Command::AclUpsertTokens { tokens });
            }
            rig.feed(Input::Notices(vec![Notice::ReadReady { id, ok: true }]));
            assert_eq!(status(&mut rig, conn), expected, "{target}");
        }
    }
}

#[test]
fn a_follower_that_cannot_catch_up_does_not_deny_an_unknown_token() {
    for (target, leader) in TARGETS.into_iter().flat_map(|target| [(target, Some(2)), (target, None)]) {
        let (mut rig, conn, id) = ask(target, leader);
        rig.feed(Input::Notices(vec![Notice::ReadReady { id, ok: false }]));
        rig.wait(Duration::from_secs(6));
        assert_eq!(status(&mut rig, conn), "500", "{target}");
    }
}
