//! The indexes of prefixes after deletions, and the deletion of a prefix beside writers.

use super::*;
use crate::api::auth::access::permission_keys;

/// Returns the keys that a list of `prefix` watches for a caller.
fn keys_of_list(world: &World, token: &str, prefix: &str) -> Vec<WatchKey> {
    [vec![WatchKey::kv_under(prefix), WatchKey::all_kv()], permission_keys(token, &world.state, &world.ctx)].concat()
}

fn index_of(world: &mut World, token: &str, prefix: &str) -> u64 {
    world.call_as(token, "Holdfast.KVList", &[("Prefix", text(prefix))]).body::<KvReadResponse>().meta.index
}

fn churn(world: &mut World, key: &str) -> u64 {
    for verb in [KvVerb::Set, KvVerb::Delete] {
        world.write(Command::KvApply(KvOp { verb, key: key.into(), ..KvOp::default() }));
    }
    world.state.api_index().0
}

#[test]
fn a_deletion_moves_only_its_own_prefixes_and_no_index_ever_falls() {
    let mut world = world();
    assert!(world.kv("set", "config/a", "", ""));
    let (old_version, before) = (world.state.clone(), churn(&mut world, "lock/a"));
    assert_eq!(index_of(&mut world, "", "config/"), before, "as at a server of an earlier version");
    world.write(Command::KvTombstonesStart);
    let deleted = churn(&mut world, "lock/a");
    for nth in 0..600 {
        let last = churn(&mut world, &format!("vault/{nth:04000}"));
        if nth % 200 == 0 {
            world.reload_kv();
            world.write(Command::KvTombstonesStart);
        }
        assert_eq!(["config/", "lock/", "vault/"].map(|at| index_of(&mut world, "", at)), [before, deleted, last]);
    }
    assert!(world.state.kv_tombstones("").count() < 256 && index_of(&mut world, "", "lo") >= deleted);
    for saved in [world.state.clone(), old_version, State::new()] {
        world.restore(&saved);
        world.reload_kv();
        assert!(world.state.keeps_kv_tombstones());
        assert_eq!(index_of(&mut world, "", "lock/"), world.state.api_index().0);
    }
}

#[test]
fn a_wait_for_an_unused_folder_ends_with_a_visible_write_beside_it() {
    let (mut world, narrow) = world_with_rules(&[("config/web/*", &["read"])]);
    for (token, watched) in [(ROOT, "config/"), (&narrow, "config/web/")] {
        let seen = churn(&mut world, "config/db/a");
        assert_eq!(index_of(&mut world, token, "config/web/"), seen);
        let fields = [("Prefix", text("config/web/")), ("MinQueryIndex", number(seen))];
        let CallResult::Park(park) = world.call_as(token, "Holdfast.KVList", &fields) else { panic!() };
        assert_eq!(park.keys, keys_of_list(&world, token, watched));
    }
    let deleted = churn(&mut world, "config/web/a");
    churn(&mut world, "config/db/a");
    assert_eq!(index_of(&mut world, ROOT, "config/web/"), deleted);
}

#[test]
fn a_hidden_write_that_wakes_the_wait_for_an_unused_folder_does_not_end_it() {
    let long = format!("a/{}/", "x".repeat(300));
    let (mut world, token) =
        world_with_rules(&[("*/open", &["read"]), (&format!("{long}m/*"), &["read"]), ("a//*", &["read"])]);
    let redirect = KvRedirect { key: "a/b/".to_owned(), location: "there".to_owned() };
    for (prefix, redirect, folder) in [("a//b/".to_owned(), Some(redirect), "a/b/"), (format!("{long}m/"), None, &long)]
    {
        let min_query_index = world.state.api_index().0;
        churn(&mut world, &format!("{folder}hidden"));
        let query = QueryOptions { auth_token: token.clone(), prefix, min_query_index, ..Default::default() };
        let request = KvListRequest { query, redirect, ..KvListRequest::default() }.to_bytes();
        assert!(matches!(world.call_bytes("Holdfast.KVList", &request), CallResult::Park(_)), "{folder}");
    }
}

#[test]
fn hidden_deletions_neither_move_nor_end_a_list() {
    let (mut world, token) = world_with_rules(&[("*/open", &["read"])]);
    let seen = churn(&mut world, "a/open");
    churn(&mut world, "a/hidden");
    let fields = [("Prefix", text("a/")), ("MinQueryIndex", number(seen))];
    let CallResult::Park(park) = world.call_as(&token, "Holdfast.KVList", &fields) else { panic!() };
    assert_eq!(park.keys, keys_of_list(&world, &token, "a/"));
    assert_eq!(index_of(&mut world, &token, "a/"), seen);
    (0..300).for_each(|nth| _ = churn(&mut world, &format!("b/{nth:04000}")));
    assert_eq!(index_of(&mut world, &token, "b/"), index_of(&mut world, &token, "c/"));
}

#[test]
fn a_concurrent_write_fails_the_deletion_of_a_prefix_only_if_the_token_may_not_delete_it() {
    let may: &[&str] = &["destroy"];
    for (prefix, late, is_deleted) in
        [("a/", "a/b/x", true), ("a", "a/x", true), ("a", "ax", false), ("b/", "b/no", false), ("c/", "c/x/no", false)]
    {
        let (mut world, auth_token) = world_with_rules(&[
            ("a/*", may),
            ("a/b/*", may),
            ("b/*", may),
            ("b/no", &["read"]),
            ("c/*", may),
            ("c/*/no", &["deny"]),
        ]);
        assert!(world.kv("set", "a/first", "", ""));
        let write = WriteRequest { auth_token, ..WriteRequest::default() };
        let body = KvWriteRequest { ops: vec![op("delete-tree", prefix, "", "")], write }.to_bytes();
        let outcome = run_call(
            method("Holdfast.KVApply").unwrap(),
            &body,
            0,
            &World::connection(),
            false,
            &world.state,
            &world.ctx,
        );
        let Outcome::Propose { command, .. } = outcome else { panic!("{prefix}") };
        assert!(world.kv("set", late, "", ""));
        assert_eq!(
            (!world.write(command).result.is_refusal(), world.entry(late).is_none()),
            (is_deleted, is_deleted),
            "{late}"
        );
    }
}
