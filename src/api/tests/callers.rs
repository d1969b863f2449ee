//! Tests of the kinds of callers: anonymous ones, holders of tokens, and nodes.

use super::acl_world::*;
use super::permissions::{arguments_of, is_denied};
use super::*;
use crate::api::auth::access::{Identity, identify};
use crate::wire::body::acl::WhoAmIResponse;
use crate::wire::body::node_call::{NodeClientAllocsResponse, NodeUpdateResponse};

#[test]
fn tokens_resolve_to_their_caller_identities() {
    let mut world = World::with_acls();
    world.write_policy("own", "node {\n policy = \"read\"\n}");
    world.write_policy("of-role", "agent {\n policy = \"read\"\n}");
    world.write_role("r1", "role-1", &["of-role", "gone"]);
    let token = world.write_token(1, &["own", "gone", "own"], &["r1", "gone"], 0);
    let who = |world: &World, token: &str| identify(token, &world.state, &world.ctx);
    let known = who(&world, &token).unwrap();
    assert_eq!(known.policy_names(&world.state), ["gone", "of-role", "own"]);
    assert!(known.acl.node_read() && known.acl.agent_read() && !known.acl.node_write() && !known.acl.management);
    assert_eq!((known.owner().to_string(), known.subject()), (accessor(1), format!("token:{}", accessor(1))));
    assert!(known.holds_role("r1") && !known.holds_role("r2"));
    let root = who(&world, ROOT).unwrap();
    assert!(root.acl.management && root.node(&world.state).is_none());
    let node = who(&world, SECRET).unwrap();
    assert_eq!((node.subject(), node.acl.node_read()), (format!("client:{NODE}"), false));
    assert_eq!(*node.node(&world.state).unwrap().id, *NODE);

    // A secret never shows, whoever is asked how a caller looks.
    for (known, secret) in [(&known, token.as_str()), (&root, ROOT), (&node, SECRET)] {
        assert!(!format!("{known:?}").contains(secret), "{known:?}");
    }
    // The loss of a policy or role takes effect at once.
    world.write(Command::AclDeletePolicies { names: vec!["own".to_owned()] });
    assert!(!who(&world, &token).unwrap().acl.node_read());
    world.write(Command::AclDeleteRoles { ids: vec!["r1".to_owned()] });
    assert!(!who(&world, &token).unwrap().acl.agent_read());
    world.write(Command::AclDeleteTokens { accessor_ids: vec![accessor(1)] });
    assert!(who(&world, &token).is_err());
}

#[test]
fn caller_without_a_token_gets_the_anonymous_policy() {
    let mut world = World::with_acls();
    assert_eq!(world.call_as("", "Node.List", &[]).error(), DENIED);
    world.write_policy("anonymous", "node {\n policy = \"read\"\n}");
    assert!(matches!(world.call_as("", "Node.List", &[]), CallResult::Body(_)));
    assert_eq!(world.call_as("", "Node.Deregister", &arguments_of("")).error(), DENIED);
    // Nor does a token that is known nothing of get it.
    assert_eq!(world.call_as(NOBODY, "Node.List", &[]).error(), DENIED);
    assert!(matches!(identify("", &world.state, &world.ctx).unwrap().identity, Identity::Anonymous));
}

#[test]
fn token_is_refused_from_its_expiration_time() {
    let mut world = World::with_acls();
    world.write_policy("p", "node {\n policy = \"read\"\n}");
    let token = world.write_token(1, &["p"], &[], 60);
    for (seconds, allowed) in [(0, true), (59, true), (60, false), (61, false)] {
        world.ctx.wall = WallTime::from_unix_nanos(NOW + seconds * 1_000_000_000);
        let came = world.call_as(&token, "Node.List", &[]);
        assert_eq!(is_denied(&came), !allowed, "{seconds}");
        for method in ["ACL.WhoAmI", "ACL.GetToken", "ACL.GetTokens"] {
            let came = world.call_as(&token, method, &[("AccessorID", text(&accessor(1)))]);
            match (allowed, method) {
                (false, _) => assert_eq!(came.error(), "ACL token expired", "{method}"),
                (true, "ACL.GetTokens") => assert_eq!(came.error(), DENIED),
                (true, _) => assert!(matches!(came, CallResult::Body(_)), "{method}: {came:?}"),
            }
        }
    }
}

#[test]
fn who_am_i_returns_the_identity_or_the_token_error() {
    let mut world = World::with_acls();
    world.write_policy("p", "");
    world.write_role("r1", "role-1", &["p"]);
    let token = world.write_token(1, &["p"], &["r1", "gone"], 0);
    let who = |world: &mut World, token: &str| {
        let reply: WhoAmIResponse = world.call_as(token, "ACL.WhoAmI", &[]).body();
        (reply.identity.unwrap(), reply.meta.index)
    };
    let (identity, index) = who(&mut world, &token);
    let shown = identity.acl_token.unwrap();
    assert_eq!((shown.accessor_id, shown.secret_id, index), (accessor(1), token, shown.modify_index));
    let roles: Vec<_> = shown.roles.unwrap().into_iter().map(|role| (role.id, role.name)).collect();
    assert_eq!(roles, [("r1".to_owned(), "role-1".to_owned())]);
    let (identity, index) = who(&mut world, "");
    let shown = identity.acl_token.unwrap();
    assert_eq!((&*shown.accessor_id, &*shown.name, &*shown.kind), ("anonymous", "Anonymous Token", "client"));
    assert_eq!((shown.policies, shown.secret_id, index), (Some(vec!["anonymous".to_owned()]), String::new(), 1));
    let (identity, _) = who(&mut world, SECRET);
    assert_eq!((identity.acl_token, identity.client_id), (None, NODE.to_owned()));
    let no_form = "failed to parse signed token: go-jose/go-jose: compact JWS format must have three parts";
    for (token, reason) in [
        (NOBODY, DENIED),
        ("rubbish", no_form),
        ("a.b", no_form),
        ("a.b.c", "failed to verify signed token: not a valid identity of a registered node"),
    ] {
        assert_eq!(world.call_as(token, "ACL.WhoAmI", &[]).error(), reason, "{token}");
        assert_eq!(world.call_as(token, "Node.List", &[]).error(), DENIED, "{token}");
    }
}

/// R1.26: agents of both lines go on with ACLs on. One of the 1.1 line sends no token at all.
#[test]
fn agents_need_no_token_of_their_own() {
    for token in ["", SECRET] {
        let mut world = World::new();
        world.turn_acls_on();
        let node = node_map(NODE, SECRET, "1.1.2");
        let reply: NodeUpdateResponse = world.call_as("", "Node.Register", &[("Node", node.clone())]).body();
        assert!(reply.heartbeat_ttl > 0);
        let beat = |world: &mut World| world.call("Node.UpdateStatus", &heartbeat(NODE, "ready", token));
        assert!(beat(&mut world).body::<NodeUpdateResponse>().heartbeat_ttl > 0);
        let ask = [("NodeID", text(NODE)), ("SecretID", text(SECRET))];
        let reply: NodeClientAllocsResponse = world.call_as(token, "Node.GetClientAllocs", &ask).body();
        assert_eq!(reply.meta.index, 1);
        let event = list(&[map(&[("Message", text("x"))])]);
        let events = [("NodeEvents", map(&[(NODE, event)]))];
        assert!(matches!(world.call_as(token, "Node.EmitEvents", &events), CallResult::Body(_)));
        let again: NodeUpdateResponse = world.call_as(token, "Node.Register", &[("Node", node)]).body();
        assert!(again.heartbeat_ttl > 0);
        // A connection that showed nothing is nobody's.
        world.caller = World::connection();
        if token.is_empty() {
            assert_eq!(beat(&mut world).error(), "node not found");
            assert_eq!(world.call_as(token, "Node.EmitEvents", &events).error(), DENIED);
        } else {
            assert!(matches!(beat(&mut world), CallResult::Body(_)));
        }
    }
}

#[test]
fn authenticated_node_connection_grants_no_acl_permissions() {
    let mut world = World::with_acls();
    world.caller.proven_node = Some(proven(NODE, SECRET));
    assert_eq!(world.call_as("", "Node.GetNode", &arguments_of("")).error(), DENIED);
    assert_eq!(world.call_as("", "Node.UpdateDrain", &arguments_of("")).error(), DENIED);
}

#[test]
fn a_node_reads_its_pool_and_drains_itself() {
    let mut world = World::with_acls();
    let register = |world: &mut World, id: &str, secret: &str, pool: &str| {
        let node = node_map(id, secret, "2.0.5");
        let mut d = Decoder::new(&node);
        let len = d.map().unwrap().unwrap();
        let mut e = Encoder::new();
        e.map(len + 1);
        for _ in 0..2 * len {
            e.raw(d.raw().unwrap());
        }
        e.str("NodePool");
        e.str(pool);
        let came = world.call_as("", "Node.Register", &[("Node", e.out)]);
        assert!(matches!(came, CallResult::Body(_)), "{came:?}");
        world.caller = World::connection();
    };
    register(&mut world, OTHER, OTHER_SECRET, "west");
    let third = "c1b2c3d4-0001-0002-0003-00000000abcd";
    register(&mut world, third, "7ec7e700-0001-0002-0003-00000000abcd", "west");
    for (secret, id, reads, drains) in [
        (OTHER_SECRET, OTHER, true, true),
        (OTHER_SECRET, third, true, false),
        (OTHER_SECRET, NODE, false, false),
        (SECRET, NODE, true, true),
        (SECRET, NOBODY, false, false),
    ] {
        let ask = [("NodeID", text(id))];
        assert_eq!(is_denied(&world.call_as(secret, "Node.GetNode", &ask)), !reads, "{id}");
        assert_eq!(is_denied(&world.call_as(secret, "Node.UpdateDrain", &ask)), !drains, "{id}");
        for method in ["Node.UpdateEligibility", "Node.Deregister", "Node.List", "Status.Members", "ACL.ListPolicies"] {
            assert_eq!(world.call_as(secret, method, &ask).error(), DENIED, "{method}");
        }
    }
    let drained_by = |command: &Command| match if let Command::Guarded(it) = command { &it.command } else { command } {
        Command::NodeUpdateDrain { accessor_id, .. } => Some(accessor_id.clone()),
        _ => None,
    };
    world.call_as(ROOT, "Node.UpdateDrain", &[("NodeID", text(third))]);
    let by: Vec<_> = world.written.iter().filter_map(drained_by).collect();
    assert_eq!(by, [format!("client:{OTHER}"), format!("client:{NODE}"), format!("token:{ROOT_ACCESSOR}")]);
}

#[test]
fn register_accepts_no_token_or_the_nodes_own() {
    for (token, allowed) in [
        ("", true),
        (SECRET, true),
        (OTHER_SECRET, false),
        (NOBODY, false),
        (ROOT, false),
        ("rubbish", false),
        ("a.b.c", false),
    ] {
        let mut world = World::with_acls();
        world.call_as("", "Node.Register", &[("Node", node_map(OTHER, OTHER_SECRET, "2.0.5"))]);
        world.caller = World::connection();
        for id in [NODE, "d1b2c3d4-0001-0002-0003-00000000abcd"] {
            let came = world.call_as(token, "Node.Register", &[("Node", node_map(id, SECRET, "2.0.5"))]);
            assert_eq!(is_denied(&came), !allowed, "{token} {id}: {came:?}");
        }
        assert_eq!(is_denied(&world.call_as(token, "Node.Register", &[])), !token.is_empty());
    }
}
