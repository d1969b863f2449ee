//! Reads in transactions.

use super::*;
use crate::api::audit::{Extract, Recorded};
use crate::api::replay::{kept, repeat};
use crate::state::session::results::StoredResult;

fn values(entries: &[KvEntry]) -> Vec<&str> {
    entries.iter().map(|entry| str::from_utf8(&entry.value.0).unwrap()).collect()
}

#[test]
fn reads_see_earlier_operations_and_every_failure_is_reported() {
    let mut world = world();
    let ops = |verbs: &[&str]| verbs.iter().map(|verb| op(verb, "k", "v", "")).collect();
    let all = ops(&["set", "get", "get-tree", "delete", "get-tree", "get-or-empty"]);
    assert_eq!(
        values(&world.kv_as("", "Holdfast.KVTxn", all).body::<KvWriteResponse>().outcome.results),
        ["", "v", "v", ""]
    );
    let reply: KvWriteResponse = world.kv_as("", "Holdfast.KVTxn", ops(&["lock", "get", "set", "get"])).body();
    let errors: Vec<&str> = reply.errors.iter().map(|error| &*error.what).collect();
    assert_eq!(errors, ["missing session", "key \"k\" doesn't exist"]);
    assert!(reply.outcome.results.is_empty() && world.entry("k").is_none());
    assert!(world.kv_as("", "Holdfast.KVTxnRead", ops(&["set"])).error().contains("changes keys"));
    assert!(world.kv("set", "k", &"x".repeat(100_000), ""));
    assert!(!world.kv_as("", "Holdfast.KVTxn", ops(&["get"; 128])).body::<KvWriteResponse>().applied);
}

#[test]
fn neither_a_read_nor_its_replay_shows_a_hidden_key() {
    let (mut world, token) = world_with_rules(&[("a/*", &["read"]), ("a/hidden", &["write"])]);
    assert!(world.kv("set", "a/open", "open", "") && world.kv("set", "a/hidden", "hidden", ""));
    let mut call = |method, verb, key| world.kv_as(&token, method, vec![op(verb, key, "", "")]);
    assert_eq!(values(&call("Holdfast.KVTxnRead", "get-tree", "").body::<KvTxnReadResponse>().results), ["open"]);
    assert_eq!(call("Holdfast.KVTxn", "get-tree", "a/").error(), DENIED);
    for method in ["Holdfast.KVTxn", "Holdfast.KVTxnRead"] {
        assert_eq!([call(method, "get", "a/hidden").error(), call(method, "get", "none").error()], [DENIED; 2]);
    }

    let command = Command::KvTransact { ops: vec![KvOp { verb: KvVerb::GetTree, ..KvOp::default() }] };
    let (tag, Resolved { index, result }) = (command.tag(), world.write(command));
    let stored = StoredResult { index, tag, result, finish: kept(&Finish::KvWrite { author: Default::default() }) };
    for (token, is_shown) in [(ROOT, true), (&token, false)] {
        let (body, caller, name) = (&map(&[("AuthToken", text(token))]), &World::connection(), "Holdfast.KVTxn");
        let request = Request { method: name, body, base: 0, caller, last_run: true };
        let outcome = repeat(method(name).unwrap(), &request, &stored, &world.state, &world.ctx);
        assert_eq!(matches!(outcome, Outcome::Reply(Reply { result: ReplyResult::Body(_), .. })), is_shown);
    }
}

#[test]
fn a_field_that_the_handler_ignores_keeps_no_read_out_of_the_audit_log() {
    let body = KvListRequest { keys_only: true, ..KvListRequest::default() }.to_bytes();
    let extract = Extract::of("Holdfast.KVTxnRead", &body);
    assert!(Recorded::of("Holdfast.KVTxnRead").includes(&State::new(), || &extract));
}

#[test]
fn the_work_of_reading_prefixes_is_bounded_and_known_beforehand() {
    let (mut world, token) = world_with_rules(&[("a/*", &["read"])]);
    assert!(world.kv("set", "a/open", "open", ""));
    let mut read = |prefix| world.kv_as(&token, "Holdfast.KVTxnRead", vec![op("get-tree", prefix, "", ""); 5]);
    assert_eq!(read("a/").body::<KvTxnReadResponse>().results.len(), 5);
    assert!(read("").error().contains("more than 4 operations"));

    let ops = vec![KvOp { verb: KvVerb::GetTree, ..KvOp::default() }; 128];
    assert!((32_768..65_536).contains(&world.state.kv_read_bytes_about(&ops)));
    assert!(world.kv("set", "b", "", "") && world.kv("set", "c", "", ""));
    assert_eq!(world.state.kv_read_bytes_about(&ops), 9 << 20);
}
