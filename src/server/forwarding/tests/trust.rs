//! Tests of what a server believes about forwarded calls, of limits behind a relay, and of what a relay refuses.

use std::collections::BTreeSet;

use super::super::body::body_for;
use super::super::callers::Note;
use super::super::{effective_caller, is_on_loopback};
use super::*;
use crate::api::auth::certificates::{CertificatePolicy, Provenance, Role};
use crate::api::service::agentless::NOT_LOCAL;
use crate::api::{Caller, ProvenNode};
use crate::base::network::Network;
use crate::config::RelayConfig;
use crate::forward::servers::Neighbour;
use crate::server::conns::StreamUse;
use crate::server::context::ServerContext;
use crate::server::io::{Listener, Relay};
use crate::server::tables::calls::Destination;
use crate::server::tests::rig::{node_id, query_options, registration, write};
use crate::wire::body::agentless::DeregisterRequest;
use crate::wire::caller::CallerNote;
use crate::wire::class::with_status;
use crate::wire::entry::catalog::CatalogRemoval;
use crate::wire::msgpack::Raw;
use crate::wire::patch::{Patch, text_at};
use crate::wire::proxy;
use crate::wire::rpc::RequestHead;

const SERVER: &str = "server.global.nomad";
const CLIENT: &str = "client.global.nomad";
const RELAY: &str = "relay.global.nomad";
const CLI: &str = "cli.global.nomad";

fn caller(peer: &str, names: &[&str]) -> Caller {
    let tls_names = (!names.is_empty()).then(|| names.iter().map(ToString::to_string).collect());
    Caller { tls_names, ..Caller::at(peer.parse().unwrap()) }
}

fn relay_settings() -> Settings {
    let relay = Some(Relay::from(RelayConfig { servers: vec![SECOND.to_owned()], ..RelayConfig::default() }));
    Settings { relay, ..settings() }.with(|it| it.name = "web1".to_owned())
}

/// Returns `body` as a process with these settings forwards it for `caller`.
fn forwarded(by: &Settings, caller: &Caller, body: &[u8]) -> Vec<u8> {
    let note = Note { settings: by, caller, node: None, resumes: false, vouches: false };
    note.attach(body, &Patch { forwarded: true, ..Patch::default() }).unwrap()
}

/// Returns the caller that a server takes a request on this connection to be from.
fn believed(settings: &Settings, conn: &Caller, body: &[u8]) -> Caller {
    let mut rig = rig_with(settings.clone());
    let cx: &ServerContext<'_> = context!(rig.server, rig.now);
    Caller::clone(&effective_caller(cx, Arc::new(conn.clone()), body))
}

fn trusting(verify_tls_names: bool) -> Settings {
    let certificates = CertificatePolicy { trusted_relays: vec![RELAY.to_owned()], ..CertificatePolicy::default() };
    let proxy_protocol_from = vec![Network::parse("10.0.0.8").unwrap()];
    Settings { certificates, ..settings() }
        .with(|it| (it.verify_tls_names, it.proxy_protocol_from) = (verify_tls_names, proxy_protocol_from))
}

/// Sends a call on a new connection from `peer`, with a PROXY header if that is the listed relay.
fn send(rig: &mut Rig, peer: &str, method: &str, body: &[u8]) -> ConnId {
    let conn = rig.accept(Listener::Rpc, peer);
    if peer.starts_with("10.0.0.8:") {
        rig.say(conn, &proxy::header(None, SECOND.parse().unwrap()));
    }
    let head = RequestHead { seq: 1, service_method: method.to_owned() }.to_bytes();
    rig.say(conn, &[&[1][..], &head, body].concat());
    conn
}

fn call(rig: &mut Rig, peer: &str, method: &str, body: &[u8]) -> Result<(), String> {
    let conn = send(rig, peer, method, body);
    rig.answer::<Raw>(conn).map(|_| ())
}

#[test]
fn only_servers_and_trusted_relays_are_believed() {
    let real = caller("192.0.2.7:4000", &[CLI]);
    let body = forwarded(&relay_settings(), &real, b"");
    for (verify_tls_names, peer, names, is_believed) in [
        (false, "10.0.0.2:999", &[][..], true),
        (false, "[::ffff:10.0.0.3]:999", &[], true),
        (false, "10.0.0.8:999", &[], true),
        (false, "10.0.0.9:999", &[RELAY], true),
        (false, "10.0.0.9:4647", &[], false),
        // A server does not forward to itself.
        (false, "10.0.0.1:999", &[], false),
        (true, "10.0.0.9:999", &[SERVER], true),
        (true, "10.0.0.9:999", &[RELAY, CLIENT], true),
        (true, "10.0.0.2:999", &[], false),
        (true, "10.0.0.8:999", &[CLIENT], false),
        (true, "10.0.0.2:999", &["relay.west.nomad", CLIENT], false),
        (true, "10.0.0.2:999", &["server.west.nomad"], false),
    ] {
        let conn = caller(peer, names);
        let effective = believed(&trusting(verify_tls_names), &conn, &body);
        let expected = if is_believed { &real } else { &conn };
        assert_eq!((effective.peer, &effective.tls_names), (expected.peer, &expected.tls_names), "{peer} {names:?}");
        assert_eq!(
            effective.provenance.relay.map(|relay| relay.peer),
            is_believed.then_some(conn.peer),
            "{peer} {names:?}"
        );
    }
    let conn = caller("10.0.0.9:999", &[RELAY, CLIENT]);
    assert_eq!(believed(&settings().with(|it| it.verify_tls_names = true), &conn, &body), conn);
    // A relay does not believe even those whom a server would.
    let conn = caller("10.0.0.9:999", &[SERVER]);
    assert_eq!(believed(&relay_settings().with(|it| it.verify_tls_names = true), &conn, &body), conn);
}

#[test]
fn a_caller_without_a_certificate_does_not_borrow_that_of_an_untrusted_relay() {
    let certificates = CertificatePolicy { requires_certificate: true, ..CertificatePolicy::default() };
    let settings = Settings { certificates, ..settings() }.with(|it| it.verify_tls_names = true);
    for (names, is_refused) in [(&[][..], true), (&[CLI], false)] {
        let body = forwarded(&relay_settings(), &caller("192.0.2.7:4000", names), b"");
        let effective = believed(&settings, &caller("10.0.0.9:999", &[RELAY, CLIENT]), &body);
        assert_eq!(settings.certificates.refusal("Variables.Read", &effective, "global", false).is_some(), is_refused);
    }
}

#[test]
fn a_trusted_relay_cannot_claim_more_than_its_own_certificate_proves() {
    for (relay, claimed, role) in [
        (&[RELAY, CLIENT][..], SERVER, Role::Node),
        (&[RELAY, CLIENT], CLIENT, Role::Node),
        (&[RELAY, CLIENT], CLI, Role::User),
        (&[RELAY], SERVER, Role::User),
        (&[RELAY], CLIENT, Role::User),
    ] {
        let body = forwarded(&relay_settings(), &caller("192.0.2.7:4000", &[claimed]), b"");
        let effective = believed(&trusting(true), &caller("10.0.0.9:999", relay), &body);
        assert_eq!(Role::of(&effective, "global"), role, "{relay:?} {claimed}");
    }
}

#[test]
fn the_leader_learns_caller_relay_and_certificates_from_a_follower() {
    let provenance = Provenance { certificates: Some(Arc::from([[7; 16]])), ..Provenance::default() };
    let local = Caller { provenance, ..caller("127.0.0.1:4000", &[CLIENT]) };
    let body = forwarded(&relay_settings(), &local, b"");
    let at_follower = believed(&trusting(true), &caller("10.0.0.9:999", &[RELAY, CLIENT]), &body);
    assert_eq!(at_follower.peer.to_string(), "10.0.0.9:4000");
    assert_eq!(at_follower.provenance.certificates, local.provenance.certificates);

    let body = forwarded(&settings(), &at_follower, &body);
    assert_eq!(believed(&trusting(true), &caller("10.0.0.2:1", &[SERVER]), &body), at_follower);
    // Only a server may name another relay than itself.
    let effective = believed(&trusting(true), &caller("10.0.0.7:1", &[RELAY]), &body);
    assert_eq!(effective.provenance.relay.unwrap().peer.to_string(), "10.0.0.7:1");
}

#[test]
fn audit_lines_name_the_caller_and_its_relay_whatever_else_the_caller_sends() {
    let mut rig = rig_with(Settings { audit: true, ..trusting(false) }.with(|it| it.acl_enabled = true));
    let region = GenericRequest { query: query_options() };
    for (method, body) in [
        ("Node.List", region.to_bytes()),
        ("Node.List", b"\x81\xacHoldfastSeen\xa1x".to_vec()),
        ("Holdfast.Reload", region.to_bytes()),
    ] {
        let body = forwarded(&relay_settings(), &caller("127.0.0.1:4000", &[]), &body);
        assert_eq!(call(&mut rig, "10.0.0.8:999", method, &body), Err("Permission denied".to_owned()));
        let line = rig.audited.pop().unwrap();
        assert!(line.contains(r#""peer":"10.0.0.8:4000","relay":"10.0.0.8:999","relay_name":"web1""#), "{line}");
    }
}

#[test]
fn a_revoked_certificate_is_refused_through_any_relay() {
    let certificates = CertificatePolicy { revoked: Arc::new(BTreeSet::from([[7; 16]])), ..Default::default() };
    let mut rig = rig_with(Settings { certificates, ..settings() });
    for (id, expected) in [(7, Err("Permission denied".to_owned())), (8, Ok(()))] {
        let provenance = Provenance { certificates: Some(Arc::from([[1; 16], [id; 16]])), ..Provenance::default() };
        let agent = Caller { provenance, ..caller("192.0.2.7:4000", &[CLIENT]) };
        let body = forwarded(&relay_settings(), &agent, &registration(1, "a").to_bytes());
        assert_eq!(call(&mut rig, "10.0.0.9:999", "Node.Register", &body), expected);
    }
}

#[test]
fn new_nodes_count_against_their_real_address_through_a_relay_that_looks_like_a_server() {
    let mut rig = rig_with(settings().with(|it| it.quotas.new_nodes = 2));
    for (number, relay, agent, is_admitted) in [
        (1, "10.0.0.2:9", "127.0.0.1:1", true),
        (2, "10.0.0.2:9", "127.0.0.1:2", true),
        (3, "10.0.0.2:9", "127.0.0.1:3", false),
        (3, "10.0.0.3:9", "127.0.0.1:3", true),
        (4, "10.0.0.2:9", "192.0.2.7:4", true),
    ] {
        let body = forwarded(&relay_settings(), &caller(agent, &[]), &registration(number, "a").to_bytes());
        let result = call(&mut rig, relay, "Node.Register", &body);
        assert_eq!(result.is_ok(), is_admitted, "{number} {relay} {agent}: {result:?}");
    }
}

#[test]
fn a_trusted_relays_node_sessions_do_not_share_a_limit() {
    for (peer, admitted) in [("10.0.0.2:9", 40), ("10.0.0.8:9", 40), ("10.0.0.9:9", 26)] {
        let mut rig = rig_with(trusting(false).with(|it| it.rpc_max_conns_per_client = 26));
        let mut answered = 0;
        for number in 0..40 {
            let from = format!("192.0.2.{number}:1");
            assert_eq!(call(&mut rig, &from, "Node.Register", &registration(number, "a").to_bytes()), Ok(()));
            let (id, region) = (node_id(number), "global".to_owned());
            let query = QueryOptions { region, auth_token: id.clone(), ..QueryOptions::default() };
            let body = NodeSpecificRequest { node_id: id.clone(), secret_id: id, query }.to_bytes();
            let conn = send(&mut rig, peer, "Node.GetClientAllocs", &body);
            answered += usize::from(!rig.received(conn).is_empty());
        }
        assert_eq!(answered, admitted, "{peer}");
    }
}

#[test]
fn a_relay_admits_many_local_programs_and_limits_other_machines() {
    for (peer, admitted) in [("127.0.0.1:9", 200), ("[::1]:9", 200), ("192.0.2.7:9", 100)] {
        let mut rig = rig_with(relay_settings().with(|it| it.http_max_conns_per_client = 100));
        let is_admitted = |_: &u32| {
            let conn = rig.accept(Listener::Http, peer);
            rig.say(conn, b"GET /v1/nodes HTTP/1.1\r\nHost: localhost\r\n\r\n");
            !rig.received(conn).starts_with(b"HTTP/1.1 429") && rig.server.conns.is_busy(conn)
        };
        assert_eq!((0..200).filter(is_admitted).count(), admitted, "{peer}");
    }
}

/// Returns a relay that dials with a server's certificate and is connected to a server.
fn relay_as_server(servers_check_names: bool) -> Rig {
    let certificates = CertificatePolicy { dials_as: Role::Server, servers_check_names, ..Default::default() };
    let mut rig = Rig::with(Settings { certificates, ..relay_settings() }, State::new(), Default::default());
    let server = Neighbour { address: SECOND.into(), id: "a".into(), name: "a".into(), leads: true, is_alive: true };
    rig.server.forwarding.servers.set_neighbours(vec![server]);
    rig.server.forwarding.stamps.refuse();
    rig
}

/// Returns whether the relay passes a call on. Otherwise it must have denied it.
fn is_passed_on(rig: &mut Rig, method: &str, body: &[u8]) -> bool {
    let before = rig.server.forwarding.forwarded_to(|_| true).len();
    let conn = send(rig, "127.0.0.1:9", method, body);
    if rig.server.forwarding.forwarded_to(|_| true).len() > before {
        return true;
    }
    assert_eq!(rig.answer::<Raw>(conn).map(|_| ()), Err("Permission denied".to_owned()), "{method}");
    false
}

#[test]
fn a_relay_does_not_lend_its_certificate_to_callers_that_claim_to_be_servers() {
    let body = forwarded(&settings(), &caller("10.0.0.3:1", &[SERVER]), b"");
    for (method, when_names_are_checked, when_not) in [
        ("Keyring.Get", false, false),
        ("Eval.Reap", false, false),
        ("Later.Method", false, false),
        ("Node.Register", false, true),
        ("Alloc.SignIdentities", false, true),
        ("Job.Register", true, true),
        ("Node.List", true, true),
    ] {
        assert_eq!(is_passed_on(&mut relay_as_server(true), method, &body), when_names_are_checked, "{method}");
        assert_eq!(is_passed_on(&mut relay_as_server(false), method, &body), when_not, "{method}");
    }
}

#[test]
fn a_relay_never_runs_a_handler_for_a_request_that_it_cannot_forward() {
    let mut rig = relay_as_server(true);
    for method in ["Holdfast.Join", "Holdfast.ForceLeave", "Node.List"] {
        let error = call(&mut rig, "127.0.0.1:9", method, b"\x90").unwrap_err();
        assert!(error.contains("must be a map"), "{method}: {error}");
    }
}

#[test]
fn only_a_nodes_certificate_registers_a_node_through_an_untrusted_relay() {
    for (names, is_allowed) in [(&[CLIENT][..], true), (&[CLI], false), (&[], false)] {
        let mut rig = Rig::with(settings().with(|it| it.verify_tls_names = true), State::new(), Default::default());
        let body = forwarded(&relay_settings(), &caller("192.0.2.7:4000", names), &registration(1, "n").to_bytes());
        let (conn, method) = (rig.dial(1), crate::api::method("Node.Register").unwrap());
        let origin = crate::server::tables::calls::Origin::Rpc { conn, stream: StreamId(0), seq: 1 };
        let (server, relay) = (&mut rig.server, Arc::new(caller("10.0.0.9:999", &[CLIENT])));
        let id = handlers::begin(context!(server, rig.now), origin, method, body.into(), 0, relay);
        let next = server.forwarding.route_call(context!(server, rig.now), id);
        assert_eq!(matches!(next, crate::server::context::Next::Run), is_allowed, "{names:?}");
    }
}

#[test]
fn a_repeated_field_proves_only_the_node_that_the_leader_has_judged() {
    let mut rig = follower(2);
    connect(&mut rig, SECOND);
    let body = crate::wire::msgpack::owned(|e| {
        e.map(4);
        ["Region", "global", "NodeID", "victim", "SecretID", "x", "NodeID", "own"]
            .into_iter()
            .for_each(|text| e.str(text));
    });
    assert_eq!(NodeSpecificRequest::from_bytes(&body).unwrap().node_id, "own");
    let conn = send(&mut rig, "192.0.2.7:4000", "Node.GetClientAllocs", &body);
    answer(&mut rig, Ok(b"\x80".to_vec()));
    assert_eq!(&*rig.server.conns.caller_of(conn).unwrap().proven_node.as_ref().unwrap().id, "own");
}

#[test]
fn a_relay_binds_the_latest_secret_of_a_node_unless_it_contests_a_recent_registration() {
    let mut rig = Rig::with(relay_settings(), State::new(), Default::default());
    let (id, mut bound): (Arc<str>, _) = (node_id(1).into(), None);
    for (secret, registers, wins) in [(2, false, true), (3, false, true), (4, true, true), (5, false, false)] {
        let (conn, server, secret_id) = (rig.dial(6), &mut rig.server, node_id(secret).into());
        server.conns.bind_node(conn, &id, server.ctx.wall);
        server.conns.prove_node(conn, ProvenNode { id: id.clone(), secret_id, abroad: None });
        server.relay.as_mut().unwrap().node_sessions.ensure_session(context!(server, rig.now), conn, &id, registers);
        bound = wins.then_some(conn).or(bound);
        assert!(server.conns.nodes.of(&id).map(|(conn, _)| conn).eq(bound), "{secret}");
    }
}

#[test]
fn a_claim_to_an_unregistered_node_ends_although_its_connection_has_claimed_another() {
    let mut rig = rig_with(settings());
    let conn = rig.dial(6);
    rig.server.conns.bind_node(conn, &node_id(1).into(), rig.server.ctx.wall);
    rig.server.conns.prove_node(conn, ProvenNode { id: "other".into(), secret_id: "x".into(), abroad: None });
    assert_eq!(rig.server.conns.nodes.of(&node_id(1)).count(), 1);
    call(&mut rig, "192.0.2.7:4000", "Node.Register", &registration(1, "web").to_bytes()).unwrap();
    assert_eq!(rig.server.conns.nodes.of(&node_id(1)).count(), 0);
}

fn vouched(secret: &str, body: &[u8]) -> Vec<u8> {
    CallerNote { voucher: Some(secret.to_owned()), ..CallerNote::default() }.attach(body, &Patch::default()).unwrap()
}

#[test]
fn without_acls_only_machines_of_the_cluster_vouch_for_a_local_caller() {
    let removal = CatalogRemoval { node: "db".to_owned(), ..CatalogRemoval::default() };
    let claim = DeregisterRequest { has_own_token: false, removal, write: write() }.to_bytes();
    let mut rig = rig_with(trusting(false).with(|it| it.local_networks = vec![Network::parse("192.0.2.7").unwrap()]));
    let agent = registration(1, "web1");
    assert_eq!(call(&mut rig, "10.0.0.9:1", "Node.Register", &agent.to_bytes()), Ok(()));
    let known = text_at(&agent.to_bytes(), &["Node", "SecretID"]).unwrap().to_owned();
    for (peer, secret, is_accepted) in [
        ("192.0.2.7:1", "", false),
        ("192.0.2.7:1", "00000000-1111-4000-8000-222222222222", false),
        ("192.0.2.7:1", known.as_str(), true),
        ("10.0.0.9:1", known.as_str(), false),
        ("10.0.0.2:1", "", true),
        ("10.0.0.8:1", "", true),
    ] {
        let result = call(&mut rig, peer, "Holdfast.CatalogDeregister", &vouched(secret, &claim));
        let expected = if is_accepted { Ok(()) } else { Err(with_status(403, NOT_LOCAL)) };
        assert_eq!(result, expected, "{peer} {secret}");
    }
    let certified = caller("10.0.0.9:1", &["client.global.nomad"]);
    let cx: &ServerContext<'_> = context!(rig.server, rig.now);
    assert!(is_on_loopback(cx, &certified, false, &vouched(&known, &claim)));
    let passed_on = forwarded(&relay_settings(), &caller("192.0.2.7:1", &[]), &claim);
    assert_eq!(
        call(&mut rig, "127.0.0.1:1", "Holdfast.CatalogDeregister", &passed_on),
        Err(with_status(403, NOT_LOCAL))
    );
}

#[test]
fn a_forwarder_vouches_only_for_a_local_caller_that_may_change_the_catalog() {
    let plain = DeregisterRequest { write: write(), ..DeregisterRequest::default() }.to_bytes();
    let noted = vouched("", &plain);
    for (peer, method, body, by_follower_and_relay) in [
        ("127.0.0.1:1", "Holdfast.CatalogDeregister", &plain, [true, true]),
        ("127.0.0.1:1", "Node.Deregister", &plain, [true, true]),
        ("127.0.0.1:1", "Node.Evaluate", &plain, [false, false]),
        ("192.0.2.7:1", "Node.Deregister", &plain, [false, false]),
        ("192.0.2.7:1", "Node.Deregister", &noted, [false, false]),
        ("10.0.0.2:1", "Node.Deregister", &noted, [true, false]),
    ] {
        let vouches = [follower(2), Rig::with(relay_settings(), State::new(), Default::default())].map(|mut rig| {
            let conn = send(&mut rig, peer, method, body);
            let Some(StreamUse::Call(id)) = rig.server.conns.busy(conn, StreamId(0)) else { panic!("no call") };
            let active = rig.server.calls.active(id).unwrap();
            let sent = body_for(rig.now, active, &rig.server.settings, &State::new(), &Destination::Leader).unwrap();
            CallerNote::find(&sent).unwrap().voucher.is_some()
        });
        assert_eq!(vouches, by_follower_and_relay, "{peer} {method}");
    }
}

#[test]
fn a_link_from_the_same_address_identifies_a_server_unless_certificates_do() {
    let body = vouched("", b"");
    for (verify_tls_names, is_linked, may) in [(false, true, true), (false, false, false), (true, true, false)] {
        let mut rig = rig_with(trusting(verify_tls_names));
        let cx: &ServerContext<'_> = context!(rig.server, rig.now);
        assert_eq!(is_on_loopback(cx, &caller("192.0.2.7:1", &[]), is_linked, &body), may);
    }
}
