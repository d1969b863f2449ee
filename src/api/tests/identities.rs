//! Tests of issuing, verifying and renewing signed identities.

use ring::signature::{Ed25519KeyPair, KeyPair};

use super::*;
use crate::api::auth::identity::{IDENTITY_TTL_SECONDS, Identity, MAX_TOKEN_BYTES, Signer, Verification};
use crate::base::time::WallTime;
use crate::wire::body::acl::IntroductionTokenResponse;
use crate::wire::body::node_call::{NodeClientAllocsResponse, NodeUpdateResponse};

use super::acl_world::{DENIED, ROOT, list};

const KEY: &str = "91350d1f-5b1b-06b4-9f2f-ec5ce6ce721d";

/// The key made of this one byte, in PKCS#8 v2 (RFC 5958; RFC 8410, section 7).
fn signer_of(key_id: &str, byte: u8) -> Arc<Signer> {
    let pair = Ed25519KeyPair::from_seed_unchecked(&[byte; 32]).unwrap();
    let mut pkcs8 = b"\x30\x51\x02\x01\x01\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20".to_vec();
    pkcs8.extend([byte; 32]);
    pkcs8.extend(b"\x81\x21\x00");
    pkcs8.extend(pair.public_key().as_ref());
    Arc::new(Signer::new(key_id, &pkcs8).unwrap())
}

/// The key of the server under test.
pub(super) fn signer(key_id: &str) -> Arc<Signer> {
    signer_of(key_id, 1)
}

/// With a key that the state knows, and an agent of this version.
fn signing(version: &str) -> (World, NodeUpdateResponse) {
    let mut world = World::new();
    let signer = signer(KEY);
    let public_key = signer.public_key().to_vec();
    world.write(Command::SigningKeyAdd { key_id: KEY.to_owned(), public_key, create_time: NOW });
    world.ctx.signer = Some(signer);
    let node = node_map(NODE, SECRET, version);
    let reply = world.call("Node.Register", &[("Node", node)]).body();
    world.caller = World::connection();
    (world, reply)
}

fn later(world: &mut World, seconds: i64) {
    world.ctx.wall = WallTime::from_unix_nanos(NOW + seconds * 1_000_000_000);
}

fn beat(world: &mut World, token: &str) -> NodeUpdateResponse {
    world.call("Node.UpdateStatus", &heartbeat(NODE, "ready", token)).body()
}

#[test]
fn identity_claims_describe_the_node() {
    let (world, reply) = signing("2.0.5");
    let token = reply.signed_identity.unwrap();
    let parts: Vec<&str> = token.split('.').collect();
    assert_eq!(parts.len(), 3);
    let json = |part: &str| {
        let bytes = auth::identity::from_base64url(part).unwrap();
        serde_json::from_slice::<serde_json::Value>(&bytes).unwrap()
    };
    assert_eq!(json(parts[0]), serde_json::json!({"alg": "EdDSA", "kid": KEY, "typ": "JWT"}));
    let seconds = NOW / 1_000_000_000;
    let claims = json(parts[1]);
    let mut expected = serde_json::json!({
        "aud": "nomadproject.io", "exp": seconds + IDENTITY_TTL_SECONDS, "iat": seconds, "nbf": seconds,
        "nomad_node_datacenter": "dc1", "nomad_node_id": NODE, "nomad_node_pool": "default",
        "sub": format!("node:global:default:{NODE}:default"),
    });
    expected["jti"] = claims["jti"].clone();
    assert_eq!(claims, expected);
    assert_eq!(claims["jti"].as_str().unwrap().len(), 36);
    assert_eq!(&*world.state.node(NODE).unwrap().identity_signing_key_id, KEY);
    assert!(Signer::new(KEY, b"rubbish").is_err());
    assert_eq!(format!("{:?}", world.ctx.signer.unwrap()), "Signer");
}

fn claims_of(token: &str) -> serde_json::Map<String, serde_json::Value> {
    serde_json::from_slice(&auth::identity::from_base64url(token.split('.').nth(1).unwrap()).unwrap()).unwrap()
}

#[test]
fn identities_of_either_form_are_valid_for_their_registration_only() {
    let (mut world, reply) = signing("2.0.5");
    let current = reply.signed_identity.unwrap();
    let mut claims = claims_of(&current);
    claims.insert("jti".to_owned(), "5f0c2f0e-7d0b-4c58-9a55-0d6f3b1c9e11".into());
    claims.insert("holdfast_registered".to_owned(), 2.into());
    let encode = auth::identity::base64url;
    let signed = format!("{}.{}", current.split('.').next().unwrap(), encode(&serde_json::to_vec(&claims).unwrap()));
    let signature = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap().sign(signed.as_bytes());
    let tokens = [format!("{signed}.{}", encode(signature.as_ref())), current];
    let checked = |world: &World| {
        tokens.each_ref().map(|token| Identity::parse(token).unwrap().check(&world.state, None, world.ctx.wall))
    };
    assert_eq!(checked(&world), [Verification::Valid; 2]);
    world.call("Node.Deregister", &[("NodeID", text(NODE))]);
    world.register(NODE, OTHER_SECRET);
    assert_eq!(checked(&world), [Verification::Expired; 2]);
}

/// Only agents from 1.11 on get one, and only where there is a key.
#[test]
fn agents_before_1_11_get_no_identity() {
    for (version, given) in [("1.1.2", false), ("1.11.0-alpha", false), ("1.11.0-beta.1", true), ("x", false)] {
        assert_eq!(signing(version).1.signed_identity.is_some(), given, "{version}");
    }
}

#[test]
fn identity_authenticates_only_its_own_node() {
    let (mut world, reply) = signing("2.0.5");
    let token = reply.signed_identity.unwrap();
    world.register(OTHER, OTHER_SECRET);
    world.caller = World::connection();
    assert_eq!(beat(&mut world, &token).meta.index, 4);
    assert_eq!(world.caller.proven_node, Some(proven(NODE, SECRET)));
    world.caller = World::connection();
    let ask = [("NodeID", text(NODE)), ("AuthToken", text(&token))];
    world.call("Node.GetClientAllocs", &ask).body::<NodeClientAllocsResponse>();
    world.caller = World::connection();
    let came = world.call("Node.UpdateStatus", &heartbeat(OTHER, "ready", &token));
    assert_eq!(came.error(), "Permission denied");
}

#[test]
fn identities_are_checked() {
    let (mut world, reply) = signing("2.0.5");
    let token = reply.signed_identity.unwrap();
    let node = Arc::clone(world.state.node(NODE).unwrap());
    let (signed, signature) = token.rsplit_once('.').unwrap();
    let (header, _) = signed.split_once('.').unwrap();
    let now = world.ctx.wall;
    let stranger = signer_of(KEY, 2).sign(&node, "global", now, IDENTITY_TTL_SECONDS, 1);
    let unknown = signer_of("other-key", 2).sign(&node, "global", now, IDENTITY_TTL_SECONDS, 1);
    let gone =
        world.ctx.signer.as_ref().unwrap().sign(&node, "global", WallTime::from_unix_nanos(0), IDENTITY_TTL_SECONDS, 1);
    let soon = WallTime::from_unix_nanos(NOW + 3_600_000_000_000);
    let early = world.ctx.signer.as_ref().unwrap().sign(&node, "global", soon, IDENTITY_TTL_SECONDS, 1);
    for (token, error) in [
        (stranger, "Permission denied"),
        (format!("{signed}."), "Permission denied"),
        (format!("{signed}.{}", &signature[..80]), "Permission denied"),
        (format!("{header}..{signature}"), "Permission denied"),
        (format!("{token}{}", "A".repeat(MAX_TOKEN_BYTES)), "Permission denied"),
        // Over, postdated, or of keys that are gone: the agent proves itself by registering again.
        (early, "node not found"),
        (gone, "node not found"),
        (unknown, "node not found"),
    ] {
        let came = world.call("Node.UpdateStatus", &heartbeat(NODE, "ready", &token));
        assert_eq!(came.error(), error, "{token}");
    }
    // A node that was removed: its identity still makes it register again, a forged one does not.
    world.call("Node.Deregister", &[("NodeID", text(NODE))]);
    assert_eq!(world.call("Node.UpdateStatus", &heartbeat(NODE, "ready", &token)).error(), "node not found");
    let forged = signer_of(KEY, 2).sign(&node, "global", now, IDENTITY_TTL_SECONDS, 1);
    assert_eq!(world.call("Node.UpdateStatus", &heartbeat(NODE, "ready", &forged)).error(), "Permission denied");
}

/// A token that was found good is remembered; what is like it is not.
#[test]
fn cached_identity_does_not_validate_similar_forgeries() {
    let (world, reply) = signing("2.0.5");
    let token = reply.signed_identity.unwrap();
    let node = Arc::clone(world.state.node(NODE).unwrap());
    let another = world.ctx.signer.as_ref().unwrap().sign(&node, "elsewhere", world.ctx.wall, IDENTITY_TTL_SECONDS, 2);
    let (signed, signature) = token.rsplit_once('.').unwrap();
    let (other_text, _) = another.rsplit_once('.').unwrap();
    // The same id of a key, and another key.
    let mut foreign = World::new();
    let public_key = signer_of(KEY, 2).public_key().to_vec();
    foreign.write(Command::SigningKeyAdd { key_id: KEY.to_owned(), public_key, create_time: NOW });
    foreign.register(NODE, SECRET);
    let check = |token: &str, world: &World| Identity::parse(token).unwrap().check(&world.state, None, world.ctx.wall);
    for _ in 0..2 {
        assert_eq!(check(&token, &world), Verification::Valid);
        assert_eq!(check(&token, &foreign), Verification::Forged);
        for forged in [
            format!("{other_text}.{signature}"),
            format!("{signed}.{}", &signature[..signature.len() - 2]),
            format!("{signed}.{}", &signature[..80]),
            format!("{signed}."),
        ] {
            assert_eq!(check(&forged, &world), Verification::Forged, "{forged}");
        }
    }
}

#[test]
fn identity_or_key_dated_next_year_does_not_block_renewal() {
    const YEAR: i64 = 365 * 86_400 * 1_000_000_000;
    let (world, _) = signing("2.0.5");
    let (signer, node, now) = (world.ctx.signer.as_deref().unwrap(), world.state.node(NODE).unwrap(), world.ctx.wall);
    let shifted = |nanos: i64| WallTime::from_unix_nanos(now.unix_nanos() + nanos);
    let token = signer.sign(node, "global", shifted(YEAR), IDENTITY_TTL_SECONDS, 2);
    let identity = Identity::parse(&token).unwrap();
    assert_eq!(identity.check(&world.state, None, now), Verification::Expired, "its node may get another");
    assert!(identity.is_due(Some(node), &world.state, None, now));
    assert!(auth::identity::is_published(signer, &world.state, shifted(-YEAR)));
}

/// The connection says who it is, and what it shows is made good: then there is nothing to look at with each heartbeat.
#[test]
fn authenticated_node_with_an_invalid_identity_gets_a_new_one() {
    let (mut world, _) = signing("2.0.5");
    let node = Arc::clone(world.state.node(NODE).unwrap());
    let forged = signer_of(KEY, 2).sign(&node, "global", world.ctx.wall, IDENTITY_TTL_SECONDS, 1);
    beat(&mut world, SECRET);
    let good = beat(&mut world, &forged).signed_identity.unwrap();
    assert_eq!(beat(&mut world, &good).signed_identity, None);
}

/// After a purge and a new registration the id is another node's.
#[test]
fn identity_is_invalid_after_its_node_is_replaced() {
    let (mut world, reply) = signing("2.0.5");
    let token = reply.signed_identity.unwrap();
    world.write(Command::NodeDeregister { node_ids: vec![NODE.to_owned()] });
    let register = |world: &mut World, secret: &str, token: &str| -> CallResult {
        world.caller = World::connection();
        let node = node_map(NODE, secret, "2.0.5");
        let came = world.call("Node.Register", &[("Node", node), ("AuthToken", text(token))]);
        world.caller = World::connection();
        came
    };
    // Another machine takes the id: the old one hears that it has to register, and then by whom the id is held.
    register(&mut world, OTHER_SECRET, "").body::<NodeUpdateResponse>();
    assert_eq!(world.call("Node.UpdateStatus", &heartbeat(NODE, "ready", &token)).error(), "node not found");
    assert!(register(&mut world, SECRET, &token).error().starts_with("node secret ID does not match"));
    // The same machine comes back: it gets a new one for the old.
    world.write(Command::NodeDeregister { node_ids: vec![NODE.to_owned()] });
    let reply: NodeUpdateResponse = register(&mut world, SECRET, &token).body();
    beat(&mut world, &reply.signed_identity.unwrap());
}

#[test]
fn identities_are_renewed_in_their_last_third() {
    let (mut world, reply) = signing("2.0.5");
    let first = reply.signed_identity.unwrap();
    beat(&mut world, &first);
    for (seconds, renewed) in [(0, false), (57_000, false), (57_601, true), (86_000, true)] {
        later(&mut world, seconds);
        let reply = beat(&mut world, &first);
        assert_eq!(reply.signed_identity.is_some(), renewed, "{seconds}");
        // The key is the same, so nothing is written: an agent takes an index without an identity for a fault.
        assert_eq!(reply.meta.index, 0);
    }
    later(&mut world, 60);
    // A node that has an identity under this key but keeps presenting its secret gets no further one.
    assert!(beat(&mut world, SECRET).signed_identity.is_none());
    let mut forced = heartbeat(NODE, "ready", &first);
    forced.push(("ForceIdentityRenewal", boolean(true)));
    assert!(world.call("Node.UpdateStatus", &forced).body::<NodeUpdateResponse>().signed_identity.is_some());

    // Another key: the node's key id is written with the next identity.
    world.ctx.signer = Some(signer_of("second-key", 2));
    let reply = beat(&mut world, SECRET);
    assert!(reply.signed_identity.is_some() && reply.meta.index > 0);
    assert_eq!(&*world.state.node(NODE).unwrap().identity_signing_key_id, "second-key");
    // Registering with a good identity gives no new one and keeps the key.
    let second = reply.signed_identity.unwrap();
    let node = node_map(NODE, SECRET, "2.0.5");
    let reply: NodeUpdateResponse = world.call("Node.Register", &[("Node", node), ("AuthToken", text(&second))]).body();
    assert_eq!(reply.signed_identity, None);
    assert_eq!(&*world.state.node(NODE).unwrap().identity_signing_key_id, "second-key");
}

#[test]
fn node_gets_a_new_identity_when_its_class_changes() {
    let (mut world, reply) = signing("2.0.5");
    let first = reply.signed_identity.unwrap();
    let mut register = |token: &str, class: &str| {
        let node = with_field(&node_map(NODE, SECRET, "2.0.5"), "NodeClass", &text(class));
        let reply: NodeUpdateResponse =
            world.call("Node.Register", &[("Node", node), ("AuthToken", text(token))]).body();
        reply.signed_identity
    };
    assert_eq!(register(&first, ""), None, "nothing has changed");
    let second = register(&first, "big").unwrap();
    assert_eq!(register(&second, "big"), None);
}

#[test]
fn introduction_token_admits_only_its_node_until_it_expires() {
    let mut world = World::with_acls();
    world.ctx.signer = Some(signer(KEY));
    let mut made = |fields: &[(&str, Vec<u8>)]| world.call_as(ROOT, "ACL.CreateClientIntroductionToken", fields);
    let named: IntroductionTokenResponse = made(&[("NodeName", text("golden-node"))]).body();
    let other: IntroductionTokenResponse = made(&[("NodePool", text("gpu"))]).body();
    assert!(made(&[("TTL", number(3600 * 1_000_000_000))]).error().contains("30 minutes"));
    for (token, subject) in [(&named, "global:default:golden-node"), (&other, "global:gpu")] {
        let claims = auth::identity::from_base64url(token.jwt.split('.').nth(1).unwrap()).unwrap();
        let claims: serde_json::Value = serde_json::from_slice(&claims).unwrap();
        assert_eq!(claims["sub"], format!("node-introduction:{subject}:default"));
    }
    let node = || ("Node", node_map(NODE, SECRET, "2.0.5"));
    for wrong in [other.jwt.as_str(), &named.jwt[..named.jwt.len() - 3]] {
        assert_eq!(world.call("Node.Register", &[node(), ("AuthToken", text(wrong))]).error(), DENIED);
    }
    later(&mut world, 3600);
    assert_eq!(world.call("Node.Register", &[node(), ("AuthToken", text(&named.jwt))]).error(), DENIED);
    later(&mut world, 60);
    world.call("Node.Register", &[node(), ("AuthToken", text(&named.jwt))]).body::<NodeUpdateResponse>();
    assert!(world.state.node(NODE).is_some());
    let (mut open, _) = signing("2.0.5");
    open.call("ACL.CreateClientIntroductionToken", &[]).body::<IntroductionTokenResponse>();
}

#[test]
fn base64_has_one_text_for_a_value() {
    for (text, bytes) in [("", &b""[..]), ("Zg", b"f"), ("Zm8", b"fo"), ("Zm9v", b"foo"), ("-_-_", b"\xfb\xff\xbf")] {
        assert_eq!(auth::identity::base64url(bytes), text);
        assert_eq!(auth::identity::from_base64url(text).unwrap(), bytes);
    }
    for text in ["Z", "Zh", "Zm9=", "Zm 8", "Zm9vA", "+/+/"] {
        assert_eq!(auth::identity::from_base64url(text), None, "{text}");
    }
}

proptest::proptest! {
    #[test]
    fn base64_round_trips(bytes: Vec<u8>) {
        let text = auth::identity::base64url(&bytes);
        proptest::prop_assert_eq!(auth::identity::from_base64url(&text), Some(bytes));
    }

    #[test]
    fn no_token_makes_the_parser_panic(text in "\\PC{0,60}", parts in "[A-Za-z0-9_-]{0,30}\\.[A-Za-z0-9_-]{0,30}\\.[A-Za-z]{0,9}") {
        let _ = Identity::parse(&text);
        let _ = Identity::parse(&parts);
    }
}

#[test]
fn new_key_signs_only_after_verifiers_had_time_to_fetch_it() {
    let (mut world, reply) = signing("2.0.5");
    let token = reply.signed_identity.unwrap();
    let key_of = |token: &str| {
        let head = auth::identity::from_base64url(token.split('.').next().unwrap()).unwrap();
        serde_json::from_slice::<serde_json::Value>(&head).unwrap()["kid"].as_str().unwrap().to_owned()
    };
    assert_eq!(key_of(&token), KEY, "the first one signs at once");
    let fresh = signer_of("a1350d1f-5b1b-06b4-9f2f-ec5ce6ce721d", 2);
    let public_key = fresh.public_key().to_vec();
    let command =
        Command::SigningKeyAdd { key_id: fresh.key_id().to_owned(), public_key, create_time: NOW + 1_000_000_000 };
    world.write(command);
    world.ctx.older_signer = world.ctx.signer.replace(Arc::clone(&fresh));
    let renewed = |world: &mut World| {
        let mut fields = heartbeat(NODE, "ready", &token);
        fields.push(("ForceIdentityRenewal", boolean(true)));
        let reply: NodeUpdateResponse = world.call("Node.UpdateStatus", &fields).body();
        key_of(&reply.signed_identity.unwrap())
    };
    later(&mut world, 300);
    assert_eq!(renewed(&mut world), KEY);
    later(&mut world, 301);
    assert_eq!(renewed(&mut world), fresh.key_id());
    // The older one is deleted: it signs no more, however fresh the other is.
    later(&mut world, 2);
    world.write(Command::RootKeyDelete { key_id: KEY.to_owned() });
    assert_eq!(renewed(&mut world), fresh.key_id());
}

#[test]
fn a_pool_says_how_long_identities_of_its_nodes_hold() {
    let (mut world, _) = signing("2.0.5");
    let pool = map(&[("Name", text("edge")), ("NodeIdentityTTL", number(3600 * 1_000_000_000))]);
    world.call("NodePool.UpsertNodePools", &[("NodePools", list(&[pool]))]);
    let node = with_field(&node_map(OTHER, OTHER_SECRET, "2.0.5"), "NodePool", &text("edge"));
    let reply: NodeUpdateResponse = world.call("Node.Register", &[("Node", node)]).body();
    let token = reply.signed_identity.unwrap();
    let claims = auth::identity::from_base64url(token.split('.').nth(1).unwrap()).unwrap();
    let claims: serde_json::Value = serde_json::from_slice(&claims).unwrap();
    assert_eq!(claims["exp"].as_i64().unwrap() - claims["iat"].as_i64().unwrap(), 3600);
}
