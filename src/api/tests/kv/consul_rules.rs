//! Keys and sessions under Consul's policies. `tests/consul` compares single calls with a real Consul.

use super::*;

const SESSIONS: &str = r#"session "n1" { policy = "write" }"#;

fn create(world: &mut World, token: &str, node: &str) -> CallResult {
    world.ctx.seed += 1;
    world.call_as(token, "Holdfast.KVSessionCreate", &[("TTL", text("10s")), ("Node", text(node))])
}

#[test]
fn the_creator_of_a_session_loses_it_with_the_rule() {
    let (mut world, _) = world_with_rules(&[("*", &["read"])]);
    let (creator, other) = (world.consul_token_with(2, SESSIONS), world.consul_token_with(3, SESSIONS));
    assert_eq!(create(&mut world, &creator, "n2").error(), DENIED);
    let id = [("ID", text(&create(&mut world, &creator, "n1").body::<KvSessionCreateResponse>().id))];
    let listed: KvSessionsResponse = world.call_as(&creator, "Holdfast.KVSessionList", &[]).body();
    assert_eq!(listed.sessions.len(), 1);

    world.consul_token_with(2, "");
    assert_eq!(world.call_as(&creator, "Holdfast.KVSessionRenew", &id).error(), DENIED);
    assert_eq!(world.call_as(&other, "Holdfast.KVSessionRenew", &id).body::<KvSessionsResponse>().sessions.len(), 1);
    let blocking = [("MinQueryIndex", number(listed.meta.index))];
    assert!(
        world.call_as(&creator, "Holdfast.KVSessionList", &blocking).body::<KvSessionsResponse>().sessions.is_empty()
    );
}

#[test]
fn a_blocking_list_changes_with_the_policy() {
    let (mut world, _) = world_with_rules(&[("*", &["read"])]);
    assert!(world.kv("set", "a/1", "x", "") && world.kv("set", "a/2", "x", ""));
    let token = world.consul_token_with(2, r#"key "a/1" { policy = "read" }"#);
    let list = |world: &mut World, index| {
        world.call_as(&token, "Holdfast.KVList", &[("Prefix", text("a/")), ("MinQueryIndex", number(index))])
    };
    let first: KvReadResponse = list(&mut world, 0).body();
    assert_eq!(first.entries.len(), 1);
    assert!(matches!(list(&mut world, first.meta.index), CallResult::Park(_)));
    world.consul_token_with(2, r#"key_prefix "a/" { policy = "read" }"#);
    assert_eq!(list(&mut world, first.meta.index).body::<KvReadResponse>().entries.len(), 2);
}

#[test]
fn a_keys_block_allows_locks_but_no_variable() {
    let (mut world, _) = world_with_rules(&[("*", &["read"])]);
    let token =
        world.token_with(2, r#"namespace "default" { keys { path "*" { capabilities = ["read", "write"] } } }"#);
    let session = world.session_as(&token, "release", 0);
    let locked = world.kv_as(&token, "Holdfast.KVApply", vec![op("lock", "a", "x", &session)]);
    assert!(locked.body::<KvWriteResponse>().applied);
    assert_eq!(world.call_as(&token, "Variables.Read", &[("Path", text("a"))]).error(), DENIED);
}
