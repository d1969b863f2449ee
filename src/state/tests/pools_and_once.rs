//! Tests of node pools and one-time tokens, and of the rows exported for Nomad's tools.

use super::acl::{namespace, owned, policy, refusal, restored, role, token, upsert};
use super::vars::{all, set};
use super::*;
use crate::state::snapshot::{self, nomad_rows};
use crate::wire::body::acl::OneTimeToken;
use crate::wire::body::node::go_time;
use crate::wire::body::node_pool::NodePool;
use crate::wire::msgpack::Decoder;

fn pool(name: &str) -> Command {
    let pool = NodePool { name: name.into(), meta: Some(texts(&[("a", name)])), ..NodePool::default() };
    Command::NodePoolUpsert { pools: vec![pool] }
}

/// Returns the command for a one-time token that expires at the time of the entry with this index.
fn once(accessor: &str, secret: &str, index: u64) -> Command {
    let token = OneTimeToken {
        one_time_secret_id: secret.into(),
        accessor_id: accessor.into(),
        expires_at: go_time(time_at(index)),
        ..OneTimeToken::default()
    };
    Command::OneTimeTokenUpsert { token }
}

fn take(secret: &str) -> Command {
    Command::OneTimeTokenTake { secret_id: secret.into() }
}

/// With some of everything.
fn full() -> World {
    World::of([
        sent("a").command(),
        signing_key("k1"),
        signing_key("k2"),
        all([set("x")]),
        namespace("dev"),
        policy("p", ""),
        Command::AclUpsertRoles { roles: vec![role("r", "role")] },
        upsert(&[token("t"), token("u")]),
        pool("gpu"),
        pool("cpu"),
        once("t", "first", 20),
        once("u", "other", 20),
    ])
}

#[test]
fn pools_and_one_time_tokens_are_in_snapshots_once_there_are_any() {
    let state = full().state;
    let again = restored(&state);
    assert_eq!(again.node_pools().map(|pool| &*pool.name).collect::<Vec<_>>(), ["cpu", "gpu"]);
    assert_eq!(again.one_time_token_by_secret("first"), state.one_time_token("t"));
    // Builds that do not know them can read what was written without any.
    let none = World::of([namespace("dev"), namespace("ops")]).state;
    let text: Vec<u8> = snapshot::write(&none).flatten().collect();
    let all: Vec<u8> = snapshot::write(&state).flatten().collect();
    let names_section = |bytes: &[u8], tag: u8| bytes.windows(2).any(|two| two == [0x93, tag]);
    for tag in [12, 13] {
        assert_eq!((names_section(&text, tag), names_section(&all, tag)), (false, true));
    }
}

#[test]
fn a_pool_is_removed_with_all_that_are_named_or_not_at_all() {
    let mut world = full();
    let remove = |names: &[&str]| Command::NodePoolDelete { names: owned(names) };
    assert_eq!(refusal(world.apply(remove(&["gpu", "none"]))), "node pool none not found");
    let applied = world.apply(remove(&["gpu", "cpu"]));
    assert_eq!(applied.touched.keys[..], [WatchKey::node_pools()]);
    assert_eq!((world.state.node_pools().count(), world.state.node_pools_index()), (0, Index(14)));
}

#[test]
fn a_one_time_token_is_taken_once_and_before_its_end() {
    let mut world = full();
    assert_eq!(world.apply(take("first")).result, ApplyResult::Done);
    assert_eq!(refusal(world.apply(take("first"))), "Permission denied");
    assert_eq!(refusal(world.apply(take("nobody's"))), "Permission denied");
    world.apply(once("t", "again", 17));
    world.apply(Command::Noop);
    assert_eq!(refusal(world.apply(take("again"))), "Permission denied", "its time is over");
    // An expired one-time token is removed when another is created, or on request.
    world.apply(Command::OneTimeTokensExpire);
    assert!(world.state.one_time_token("t").is_none() && world.state.one_time_token("u").is_some());
    world.apply(Command::AclDeleteTokens { accessor_ids: owned(&["u"]) });
    assert!(world.state.one_time_token("u").is_none(), "it stood for a token that is gone");
    restored(&world.state);
}

#[test]
fn nomad_rows_are_well_formed_and_contain_no_secrets() {
    let state = full().state;
    let mut kinds = Vec::new();
    for row in nomad_rows::write(&state) {
        let (kind, value) = row.split_first().unwrap();
        assert!(Decoder::new(value).map().unwrap().unwrap() > 0);
        let mut d = Decoder::new(value);
        d.skip().unwrap();
        assert!(d.at_end(), "one value a row");
        let text = String::from_utf8_lossy(value);
        assert!(!text.contains("secret-"), "{text}");
        kinds.push(*kind);
    }
    kinds.dedup();
    assert_eq!(kinds, [64, 28, 0, 24, 22, 11, 25, 12]);
}
