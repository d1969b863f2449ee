//! Tests of who may command a relay, on a server without I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::rig::{Rig, settings};
use crate::api::auth::certificates::{CertificatePolicy, Role};
use crate::base::id::ConnId;
use crate::config::RelayConfig;
use crate::conn::Refusal;
use crate::forward::servers::Neighbour;
use crate::server::forwarding::Purpose;
use crate::server::io::{Input, Listener, Relay, Settings};
use crate::state::State;
use crate::wire::body::acl::{AclToken, AuthenticatedIdentity, WhoAmIResponse};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::msgpack::{Msg, Raw};
use crate::wire::rpc::RequestHead;

/// Returns a relay in front of one Nomad server with mTLS, and its connection to that server.
fn relay() -> (Rig, ConnId) {
    let relay = Some(Relay::from(RelayConfig { servers: vec!["a:1".to_owned()], ..RelayConfig::default() }));
    let certificates = CertificatePolicy { dials_as: Role::Node, servers_check_names: true, ..Default::default() };
    let mut rig = Rig::with(Settings { relay, audit: true, certificates, ..settings() }, State::new(), BTreeMap::new());
    let server = Neighbour { address: "a:1".into(), is_alive: true, ..Neighbour::default() };
    rig.server.forwarding.servers.set_neighbours(vec![server]);
    rig.server.forwarding.servers.are_nomad = true;
    let (upstream, now) = (rig.dial(6), rig.now);
    rig.server.at_outbound(now, |calls, conns| calls.on_ready(now, conns, upstream, &Arc::from("a:1")));
    (rig, upstream)
}

/// Sends a command over the Unix socket, as a user who is neither root nor the relay's.
fn command(rig: &mut Rig, method: &str) -> ConnId {
    let conn = rig.accept(Listener::Local, "127.0.0.1:0");
    let query = QueryOptions { auth_token: "s3cret".to_owned(), ..QueryOptions::default() };
    let head = RequestHead { seq: 1, service_method: method.to_owned() };
    rig.say(conn, &[vec![1], head.to_bytes(), GenericRequest { query }.to_bytes()].concat());
    conn
}

/// Checks that the relay has asked the server with `method`, and answers that.
fn reply(rig: &mut Rig, upstream: ConnId, method: &str, result: Result<Vec<u8>, &str>) {
    let sent = String::from_utf8_lossy(&rig.received(upstream)).into_owned();
    assert!(sent.contains(method) && sent.contains("s3cret") && sent.contains("global"), "{sent:?}");
    let request = rig.server.forwarding.outbound.under_way().find(|(purpose, ..)| matches!(purpose, Purpose::Call(_)));
    let ((conn, stream), now) = (request.and_then(|(.., at)| at).unwrap(), rig.now);
    let result = result.map(Vec::into_boxed_slice).map_err(Refusal::from);
    rig.server.at_outbound(now, |calls, _| calls.on_answer(now, conn, stream, result));
    rig.feed(Input::Timeout);
}

#[test]
fn a_nomad_server_judges_the_token_in_the_relays_region() {
    let token = AclToken { accessor_id: "acc".to_owned(), kind: "client".to_owned(), ..AclToken::default() };
    let identity = Some(AuthenticatedIdentity { acl_token: Some(token), ..AuthenticatedIdentity::default() });
    let who = WhoAmIResponse { identity, ..WhoAmIResponse::default() }.to_bytes();
    for (verdict, result) in
        [(Ok(vec![0x80]), "ok"), (Err("Permission denied"), "refused"), (Err("something else"), "refused")]
    {
        let (mut rig, upstream) = relay();
        let conn = command(&mut rig, "Holdfast.Drain");
        reply(&mut rig, upstream, "ACL.WhoAmI", Ok(who.clone()));
        assert!(rig.received(conn).is_empty() && rig.audited.is_empty());
        reply(&mut rig, upstream, "Agent.Profile", verdict);
        assert_eq!(rig.answer::<Raw>(conn).is_ok(), result == "ok");
        let [line] = rig.audited.as_slice() else { panic!("{:?}", rig.audited) };
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        assert_eq!([&line["method"], &line["accessor"], &line["result"]], ["Holdfast.Drain", "acc", result]);
    }
}

#[test]
fn another_machine_is_refused_and_audited() {
    let (mut rig, _) = relay();
    let conn = rig.call("Holdfast.Drain", &GenericRequest::default());
    assert!(rig.answer::<Raw>(conn).unwrap_err().contains("only from its own machine"));
    assert_eq!(rig.audited.len(), 1);
}
