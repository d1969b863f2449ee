//! The permissions of machines: who gets them, who changes them, and what ends them.

use super::*;
use crate::base::rng::Rng;
use crate::wire::body::acl::{AclPolicy, AclPolicyLink, AclRole, AclToken};
use crate::wire::body::query::WriteRequest;
use crate::wire::enrolment::{GrantRequest, JoinTokenRequest};

const ADMIN: &str = "ad000000-0001-0002-0003-00000000abcd";

fn id(key: &str) -> String {
    enrolment_id(&key_pair(key).unwrap())
}

fn token_id(secret: &str) -> String {
    JoinTokenRecord::id_of(&join_token::digest_of(secret)).to_owned()
}

fn by(token: &str) -> WriteRequest {
    WriteRequest { auth_token: token.to_owned(), ..WriteRequest::default() }
}

/// Returns a cluster with the policies "web" and "db". The join secrets "many" and "once" grant the first.
fn granting_cluster() -> World {
    let mut world = cluster();
    let (accessor_id, secret_id, kind) = ("admin".into(), ADMIN.into(), "management".into());
    world.write(Command::AclUpsertTokens {
        tokens: vec![AclToken { accessor_id, secret_id, kind, ..AclToken::default() }],
    });
    let policies = ["web", "db"].map(|name| AclPolicy { name: name.into(), ..AclPolicy::default() }).into();
    world.write(Command::AclUpsertPolicies { policies });
    for secret in ["many", "once"] {
        create(&mut world, secret, "web", ADMIN).body::<GenericResponse>();
    }
    world
}

fn create(world: &mut World, secret: &str, policy: &str, caller: &str) -> CallResult {
    let request = JoinTokenRequest {
        digest: join_token::digest_of(secret),
        role: EnrolledRole::Agent,
        is_reusable: secret == "many",
        ttl_secs: 3_600,
        is_ephemeral: true,
        policies: vec![policy.into()],
        write: by(caller),
        ..JoinTokenRequest::default()
    };
    world.call_bytes("Holdfast.JoinTokenCreate", &request.to_bytes())
}

/// Enrols the agent of the node with this number, and returns its key.
fn agent(world: &mut World, secret: &str, node: u64) -> String {
    let (key, mut rng) = (new_key().unwrap(), Rng::from_seed(node));
    enrol(world, &request(&key, secret, &format!("web{node}"), (&rng.uuid(), &rng.uuid()))).body::<GenericResponse>();
    key
}

/// Returns a request for a machine's profile that also asks for all that it must not get.
fn profile_request(agent: &str, secret: &str) -> EnrolRequest {
    let key = new_key().unwrap();
    let (sponsorship, policies) = (Bytes(sponsorship(agent, &id(&key)).unwrap()), vec!["db".into()]);
    EnrolRequest { is_machine_profile: true, sponsorship, policies, ..request(&key, secret, "other", ("", "")) }
}

/// Enrols a machine's profile, and returns the secret of its ACL token.
fn profile(world: &mut World, agent: &str, secret: &str) -> Result<String, String> {
    let request = profile_request(agent, secret);
    match enrol(world, &request) {
        CallResult::Body(_) => Ok(request.token_secret),
        other => Err(other.error().to_owned()),
    }
}

fn policies(world: &World, secret: &str) -> Option<String> {
    let token = world.state.token_by_secret(secret)?;
    assert!(!token.is_management());
    Some(token.body.policies.as_ref().unwrap().join(","))
}

fn grant(world: &mut World, request: GrantRequest, policy: &str) -> CallResult {
    let request = GrantRequest { policies: policy.split_terminator(',').map(str::to_owned).collect(), ..request };
    world.call_bytes("Holdfast.EnrolmentGrant", &request.to_bytes())
}

fn of_agent(key: &str) -> GrantRequest {
    GrantRequest { agents: vec![id(key)], write: by(ADMIN), ..GrantRequest::default() }
}

fn of_token(secret: &str) -> GrantRequest {
    GrantRequest { join_token: token_id(secret), write: by(ADMIN), ..GrantRequest::default() }
}

#[test]
fn a_profile_needs_both_the_agents_key_and_a_granting_token() {
    let mut world = granting_cluster();
    let (key, server) = (agent(&mut world, "many", 1), new_key().unwrap());
    enrol(&mut world, &request(&server, "server", "hf2", ("", ""))).body::<GenericResponse>();
    for (key, secret, why) in [
        (&key, "", "Permission denied"),
        (&key, &join_token::digest_of("many"), "unknown to this cluster"),
        (&key, "agent", "grants no permissions"),
        (&new_key().unwrap(), "many", "does not know this key"),
        (&server, "many", "only the machine of an agent"),
    ] {
        assert!(profile(&mut world, key, secret).unwrap_err().contains(why), "{why}");
    }
    let secret = profile(&mut world, &key, "many").unwrap();
    assert_eq!(policies(&world, &secret).unwrap(), "web");
    let accessor = &world.state.token_by_secret(&secret).unwrap().body.accessor_id;
    assert_eq!(world.state.machine_of_token(accessor), Some("web1"));
    assert_eq!(create(&mut world, "own", "db", &secret).error(), "Permission denied");
    assert_eq!(
        grant(&mut world, GrantRequest { write: by(&secret), ..of_agent(&key) }, "db").error(),
        "Permission denied"
    );
    assert!(create(&mut world, "typo", "wbe", ADMIN).error().contains("there is no policy \"wbe\""));
    world.write(Command::JoinTokenRevoke { id: token_id("many") });
    assert!(profile(&mut world, &key, "many").unwrap_err().contains("revoked"));
}

#[test]
fn a_single_use_token_gives_one_profile_to_one_machine() {
    for first_secret in ["once", "agent"] {
        let mut world = granting_cluster();
        let (key, other) = (agent(&mut world, first_secret, 1), agent(&mut world, "agent", 2));
        let request = profile_request(&key, "once");
        for _ in 0..2 {
            enrol(&mut world, &request).body::<GenericResponse>();
        }
        let id = world.state.machine_profile(&id(&key)).unwrap().id.clone();
        world.write(Command::EnrolmentRevoke { id });
        for key in [&key, &other] {
            assert!(profile(&mut world, key, "once").unwrap_err().contains("has been used"));
        }
    }
}

#[test]
fn a_grant_changes_one_machine_or_all_of_a_token_and_a_repeated_join_keeps_it() {
    let mut world = granting_cluster();
    let keys = [1, 2, 3].map(|node| agent(&mut world, "many", node));
    let [first, second] = [0, 1].map(|nth| profile(&mut world, &keys[nth], "many").unwrap());
    grant(&mut world, of_agent(&keys[0]), "").body::<GenericResponse>();
    let again = profile(&mut world, &keys[0], "many").unwrap();
    assert_eq!([&first, &again, &second].map(|it| policies(&world, it)), [None, Some("".into()), Some("web".into())]);
    assert!(grant(&mut world, of_agent(&keys[2]), "db").error().contains("web3 has no profile"));
    assert!(grant(&mut world, of_token("agent"), "db").error().contains("have no profiles"));

    // The third profile is proposed before the grant, and applied after it.
    let before = world.state.clone();
    let third = profile(&mut world, &keys[2], "many").unwrap();
    let late = world.written.pop().unwrap();
    world.state = before;
    grant(&mut world, of_token("many"), "db").body::<GenericResponse>();
    world.write(late);
    assert_eq!([&again, &second, &third].map(|it| policies(&world, it).unwrap()), ["db"; 3]);
}

#[test]
fn a_profile_ends_with_its_agent_and_no_restore_undoes_that_or_a_grant() {
    let mut world = granting_cluster();
    let keys = [1, 2, 3].map(|node| agent(&mut world, "many", node));
    let secrets = keys.each_ref().map(|key| profile(&mut world, key, "many").unwrap());
    let earlier = AclRole { id: "earlier".into(), name: "later".into(), ..AclRole::default() };
    world.write(Command::AclUpsertRoles { roles: vec![earlier] });
    let saved = world.state.clone();
    world.write(Command::AclDeleteRoles { ids: vec!["earlier".into()] });
    world.write(Command::EnrolmentRevoke { id: id(&keys[0]) });
    // A new key for the same node inherits nothing.
    let successor = agent(&mut world, "agent", 2);
    let links = Some(vec![AclPolicyLink { name: "db".into() }]);
    let role = AclRole { id: "r".into(), name: "later".into(), policies: links, ..AclRole::default() };
    world.write(Command::AclUpsertRoles { roles: vec![role] });
    grant(&mut world, GrantRequest { roles: vec!["later".into()], ..of_agent(&keys[2]) }, "").body::<GenericResponse>();
    for _ in 0..2 {
        assert_eq!(secrets.each_ref().map(|it| policies(&world, it)), [None, None, Some(String::new())]);
        assert!(world.state.machine_profile(&id(&successor)).is_none() && world.state.role("r").is_some());
        assert!(profile(&mut world, &keys[0], "many").unwrap_err().contains("revoked"));
        world.restore(&saved);
    }
}

#[test]
fn a_later_call_gets_no_more_than_its_token_grants() {
    let mut world = granting_cluster();
    let (key, without_profile) = (agent(&mut world, "many", 1), agent(&mut world, "once", 2));
    profile(&mut world, &key, "many").unwrap();
    grant(&mut world, of_agent(&key), "web,db").body::<GenericResponse>();
    let secret = profile(&mut world, &key, "many").unwrap();
    assert_eq!(policies(&world, &secret).unwrap(), "web");

    let repair =
        EnrolRequest { replaces_token: true, token_secret: OTHER.into(), ..request(&key, "agent", "", ("", "")) };
    enrol(&mut world, &repair).body::<GenericResponse>();
    assert!(world.state.is_ephemeral(world.state.enrolment(&id(&key)).unwrap()));

    world.ctx.wall = WallTime::from_unix_nanos((SECONDS + 601) * 1_000_000_000);
    let late = EnrolRequest { time: SECONDS + 601, ..profile_request(&without_profile, "once") };
    assert!(enrol(&mut world, &late).error().contains("has been used"));
}
