//! The rules of enrolment: what a join token, a key and a certificate can and cannot get.

mod administrators;
mod grants;
mod names;

use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::*;
use crate::api::enrolment::authority::new_authority;
use crate::wire::body::query::GenericResponse;
use crate::wire::certificate::{enrolment_id, key_pair, new_key, signing_request, sponsorship};
use crate::wire::enrolment::{EnrolRequest, EnrolmentListResponse, IssuedCertificate, RenewRequest};
use crate::wire::entry::enrolment::{EnrolledRole, JoinTokenRecord};
use crate::wire::entry::liveness::{Contact, LivenessUpdate};
use crate::wire::msgpack::Bytes;
use crate::wire::{join_token, pem};

const SECONDS: i64 = NOW / 1_000_000_000;

/// Returns a cluster with the join secrets "agent" and "server".
fn cluster() -> World {
    let mut world = World::new();
    let info = Arc::make_mut(&mut world.ctx.server);
    (info.is_enrolled, info.config.acl_enabled, info.config.verify_tls_names) = (true, true, true);
    world.write(Command::AuthorityReplace(new_authority(None, 600, SECONDS, 0, 1).unwrap()));
    for role in [EnrolledRole::Agent, EnrolledRole::Server] {
        let policy = crate::api::enrolment::admin::agent_policy("default", &[], "default", false).unwrap();
        let (digest, is_reusable) = (join_token::digest_of(role.word()), role == EnrolledRole::Agent);
        let token = JoinTokenRecord {
            digest,
            role,
            is_reusable,
            policy: policy.name.clone(),
            expires: SECONDS + 3_600,
            ..Default::default()
        };
        world.write(Command::JoinTokenAdd { token, policy: Some(Box::new(policy)) });
    }
    world
}

fn request(key: &str, secret: &str, name: &str, (id, node_secret): (&str, &str)) -> EnrolRequest {
    EnrolRequest {
        signing_request: Bytes(signing_request(key).unwrap()),
        name: name.to_owned(),
        join_secret: secret.to_owned(),
        node_id: id.to_owned(),
        node_secret: node_secret.to_owned(),
        token_secret: crate::base::rng::Rng::from_seed(crate::base::crc32c::crc32c(key.as_bytes()).into()).uuid(),
        time: SECONDS,
        is_management: true,
        ..EnrolRequest::default()
    }
}

fn enrol(world: &mut World, request: &EnrolRequest) -> CallResult {
    world.ctx.seed += 1;
    world.call_bytes("Holdfast.Enrol", &request.to_bytes())
}

fn renew(world: &mut World, key: &str) -> CallResult {
    let (signing_request, hosts) = (Bytes(signing_request(key).unwrap()), vec!["server.global.nomad".to_owned()]);
    world.call_bytes(
        "Holdfast.EnrolmentRenew",
        &RenewRequest { signing_request, hosts, ..RenewRequest::default() }.to_bytes(),
    )
}

/// Enrols an agent for [`NODE`], and makes the caller's connection one with its certificate. Returns its key.
fn connect_as_agent(world: &mut World) -> String {
    let key = new_key().unwrap();
    enrol(world, &request(&key, "agent", "web", (NODE, SECRET))).body::<GenericResponse>();
    let chain = pem::certificates(renew(world, &key).body::<IssuedCertificate>().chain.as_bytes()).unwrap();
    let (_, parsed) = X509Certificate::from_der(&chain[0]).unwrap();
    assert!(!parsed.extended_key_usage().unwrap().unwrap().value.server_auth && !parsed.is_ca());
    let common = parsed.subject().iter_common_name().map(|name| name.as_str().unwrap().to_owned());
    let others =
        parsed.subject_alternative_name().unwrap().unwrap().value.general_names.iter().map(|name| match name {
            GeneralName::DNSName(name) => (*name).to_owned(),
            other => panic!("{other}"),
        });
    world.caller.tls_names = Some(common.chain(others).collect());
    key
}

/// The expiry of the certificate in [`with_agent`], which lives 600 seconds.
pub(crate) const AGENT_EXPIRES: i64 = SECONDS + 600;

pub(crate) fn with_agent(is_running: bool) -> State {
    let mut world = cluster();
    connect_as_agent(&mut world);
    if is_running {
        world.register(NODE, SECRET);
    }
    world.state
}

#[test]
fn an_agent_that_stays_silent_is_not_listed_as_running_unless_many_are_silent() {
    let mut world = World { state: with_agent(true), ..World::new() };
    world.ctx.server = Arc::new(ServerInfo { is_enrolled: true, ..ServerInfo::clone(&world.ctx.server) });
    let node_index = world.state.node(NODE).unwrap().create_index;
    for (contact, seconds, is_running) in [
        (Contact::Heard, 50, true),
        (Contact::Silent, 10, true),
        (Contact::Stopped, 50, false),
        (Contact::MassSilent, 50, true),
    ] {
        let update = LivenessUpdate { node_id: NODE.into(), node_index, contact, ..LivenessUpdate::default() };
        world.write(Command::LivenessSetAny { updates: vec![update] });
        let since = world.state.agent(NODE).unwrap().since;
        world.ctx.wall = WallTime::from_unix_nanos(since + seconds * 1_000_000_000);
        let list: EnrolmentListResponse = world.call("Holdfast.EnrolmentList", &[]).body();
        assert_eq!(list.enrolments[0].is_running, is_running, "{contact:?}");
    }
}

#[test]
fn an_agent_gets_no_more_than_its_own_node_whatever_it_asks_for() {
    let mut world = cluster();
    let key = connect_as_agent(&mut world);
    let names = world.caller.tls_names.clone().unwrap();
    assert_eq!(names[1..], ["client.global.nomad".to_owned(), format!("{NODE}.node.holdfast")]);
    let row = world.state.enrolment_named(&names).unwrap();
    assert!(!world.state.token(&row.accessor_id).unwrap().is_management());
    assert!(world.register(OTHER, OTHER_SECRET).error().contains("bound to node"));
    assert!(matches!(world.register(NODE, SECRET), CallResult::Body(_)));

    let thief = new_key().unwrap();
    let taken = enrol(&mut world, &request(&thief, "agent", "thief", (NODE, OTHER_SECRET)));
    assert!(taken.error().contains("belongs to another machine"));
    assert!(renew(&mut world, &thief).error().contains("does not know this key"));
    let sponsorship = Bytes(sponsorship(&key, &enrolment_id(&key_pair(&thief).unwrap())).unwrap());
    assert_eq!(
        enrol(&mut world, &EnrolRequest { sponsorship, ..request(&thief, "", "a", ("", "")) }).error(),
        "Permission denied"
    );
    assert_eq!(enrol(&mut world, &request(&thief, "", "a", ("", ""))).error(), "Permission denied");
}

#[test]
fn a_server_sponsors_one_key_at_a_time_and_only_until_it_is_revoked() {
    let (mut world, [server, admin, other]) = (cluster(), [(); 3].map(|()| new_key().unwrap()));
    let id = |key: &str| enrolment_id(&key_pair(key).unwrap());
    let late = EnrolRequest { time: SECONDS - 301, ..request(&server, "server", "hf2", ("", "")) };
    assert!(enrol(&mut world, &late).error().contains("set the clock"));
    for _ in 0..2 {
        enrol(&mut world, &EnrolRequest { time: SECONDS, ..late.clone() }).body::<GenericResponse>();
    }
    let sponsored = |key: &str, named: &str| EnrolRequest {
        sponsorship: Bytes(sponsorship(&server, &id(named)).unwrap()),
        ..request(key, "", "admin", ("", ""))
    };
    enrol(&mut world, &sponsored(&admin, &admin)).body::<GenericResponse>();
    assert_eq!(enrol(&mut world, &sponsored(&other, &admin)).error(), "Permission denied");
    world.write(Command::EnrolmentRevoke { id: id(&server) });
    assert!(enrol(&mut world, &sponsored(&other, &other)).error().contains("revoked"));
    assert!(
        renew(&mut world, &server).error().contains("revoked") && enrol(&mut world, &late).error().contains("revoked")
    );
}

#[test]
fn an_enrolment_outlasts_its_node() {
    let mut world = cluster();
    let key = connect_as_agent(&mut world);
    world.register(NODE, SECRET);
    world.write(Command::NodeDeregister { node_ids: vec![NODE.to_owned()] });
    let entries = world.written.len();
    renew(&mut world, &key).body::<IssuedCertificate>();
    assert_eq!(world.written.len(), entries, "a repeated renewal is not recorded");
}

#[test]
fn an_agent_cannot_register_under_the_name_of_another_node() {
    let mut world = cluster();
    world.caller.tls_names = Some(Arc::from(["client.global.nomad".to_owned()]));
    world.register(OTHER, OTHER_SECRET);
    connect_as_agent(&mut world);
    assert!(world.register(NODE, SECRET).error().contains("another node is called"));
}
