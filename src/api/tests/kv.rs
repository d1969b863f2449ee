//! Consul's keys and sessions, through the handlers and the state.

mod checks;
mod consul_rules;
mod consul_tokens;
mod ties;
mod tombstones;
mod txn;

use proptest::collection::vec;
use proptest::prelude::*;
use ring::digest::{SHA256, digest};

use super::acl_world::{DENIED, ROOT, list_of};
use super::*;
use crate::api::cost::is_small_call;
use crate::api::var::encryption::{EncryptionKey, VariableCipher};
use crate::state::snapshot;
use crate::state::watch::WatchKey;
use crate::wire::body::kv::*;
use crate::wire::body::query::{QueryOptions, WriteRequest};
use crate::wire::entry::kv::{KvOp, KvVerb};
use crate::wire::entry::restore::{RestoreBegin, RestoreChunk, RestoreEnd};
use crate::wire::msgpack::Bytes;

const SECOND: i64 = 1_000_000_000;

fn use_keys(world: &mut World, ids: &[&str]) {
    for id in ids {
        world.write(Command::SigningKeyAdd { key_id: (*id).into(), public_key: vec![1; 32], create_time: 0 });
    }
    let keys = ids.iter().map(|id| EncryptionKey::derive(id, b"secret").unwrap()).collect();
    world.ctx.cipher = VariableCipher::new(keys, ids.last().unwrap()).map(Arc::new);
}

fn world() -> World {
    let mut world = World::new();
    use_keys(&mut world, &["k1"]);
    world
}

/// Returns a world with ACLs and tombstones, and a token with the capabilities that these paths are given.
fn world_with_rules(paths: &[(&str, &[&str])]) -> (World, String) {
    let mut world = World::with_acls();
    use_keys(&mut world, &["k1"]);
    world.write(Command::KvTombstonesStart);
    let paths: Vec<_> = paths.iter().map(|(path, may)| format!("path {path:?} {{ capabilities = {may:?} }}")).collect();
    let token = world.token_with(1, &format!("namespace \"default\" {{ keys {{ {} }} }}", paths.join("\n")));
    (world, token)
}

fn op(verb: &str, key: &str, value: &str, session: &str) -> KvOperation {
    let (verb, key, session) = (verb.to_owned(), key.to_owned(), session.to_owned());
    KvOperation { verb, key, value: Bytes(value.into()), session, ..KvOperation::default() }
}

impl World {
    fn kv_as(&mut self, token: &str, method: &str, ops: Vec<KvOperation>) -> CallResult {
        let write = WriteRequest { auth_token: token.to_owned(), ..WriteRequest::default() };
        self.call_bytes(method, &KvWriteRequest { ops, write }.to_bytes())
    }

    fn kv(&mut self, verb: &str, key: &str, value: &str, session: &str) -> bool {
        self.kv_as(ROOT, "Holdfast.KVApply", vec![op(verb, key, value, session)]).body::<KvWriteResponse>().applied
    }

    fn entry(&mut self, key: &str) -> Option<KvEntry> {
        self.call_as(ROOT, "Holdfast.KVRead", &[("Key", text(key))]).body::<KvReadResponse>().entries.pop()
    }

    fn holder(&self, key: &str) -> Option<&str> {
        self.state.kv(key)?.session.as_deref()
    }

    /// Creates a session with a TTL of 10 s.
    fn session_as(&mut self, token: &str, behavior: &str, delay_seconds: u64) -> String {
        self.ctx.seed += 1;
        let delay = number(delay_seconds * 1_000_000_000);
        let fields = [("TTL", text("10s")), ("Behavior", text(behavior)), ("LockDelay", delay)];
        self.call_as(token, "Holdfast.KVSessionCreate", &fields).body::<KvSessionCreateResponse>().id.to_string()
    }

    /// Applies a command this long after [`NOW`]. The state's time stays there.
    fn write_after(&mut self, nanos: i64, command: Command) {
        let entry = Entry { time_unix_nanos: NOW + nanos, session: None, command };
        self.state.apply(Index(self.state.index().0 + 1), Term(1), &entry);
    }

    /// Tries to expire a session this long after [`NOW`]. Returns whether it is gone.
    fn expires(&mut self, id: &str, nanos: i64) -> bool {
        self.write_after(nanos, Command::KvSessionsExpire { ids: vec![id.into()] });
        self.state.kv_session(id).is_none()
    }

    /// Replaces the state with the one that its snapshot holds.
    fn reload_kv(&mut self) {
        let read = snapshot::read(&snapshot::write(&self.state).flatten().collect::<Vec<_>>()).unwrap();
        assert_eq!(read, self.state);
        self.state = read;
    }

    pub(super) fn restore(&mut self, saved: &State) {
        let bytes: Vec<u8> = snapshot::write(saved).flatten().collect();
        let end = RestoreEnd { id: 1, sha256: Bytes(digest(&SHA256, &bytes).as_ref().into()) };
        self.write(Command::RestoreBegin(RestoreBegin { id: 1, total_bytes: bytes.len() as u64 }));
        self.write(Command::RestoreChunk(RestoreChunk { id: 1, offset: 0, bytes: Bytes(bytes) }));
        assert!(!self.write(Command::RestoreFinish { end, min_index: 0 }).result.is_refusal());
        self.state.check_kv_invariants();
    }
}

#[test]
fn locks_are_advisory_and_count_their_holders() {
    let mut world = world();
    let [a, b] = [(); 2].map(|()| world.session_as("", "", 15));
    assert!(world.kv("lock", "k", "1", &a) && world.kv("lock", "k", "2", &a));
    assert!(!world.kv("lock", "k", "3", &b) && !world.kv("unlock", "k", "3", &b));
    assert!(world.kv("set", "k", "4", ""));
    assert_eq!((world.entry("k").unwrap().lock_index, world.holder("k")), (1, Some(&*a)));
    assert!(world.kv("unlock", "k", "5", &a) && world.kv("lock", "k", "6", &b));
    assert_eq!(world.entry("k").unwrap().lock_index, 2);
    assert!(world.kv("delete", "k", "", "") && world.kv("lock", "k", "7", &a), "a deletion starts no delay");
    world.call("Holdfast.KVSessionDestroy", &[("ID", text(&b))]);
    assert_eq!(world.holder("k"), Some(&*a));
}

#[test]
fn a_session_ends_twice_its_ttl_after_its_renewal_and_delays_its_keys_for_a_minute_at_most() {
    let mut world = world();
    let (id, other) = (world.session_as("", "delete", 3_600), world.session_as("", "", 0));
    assert!(world.kv("lock", "k", "v", &id));
    assert!(!world.expires(&id, 20 * SECOND - 1));
    world.write_after(25 * SECOND, Command::KvSessionRenew { id: id.clone() });
    assert!(!world.expires(&id, 45 * SECOND - 1) && world.expires(&id, 45 * SECOND));
    assert_eq!(world.entry("k"), None);
    world.write_after(105 * SECOND - 1, Command::Noop);
    assert!(!world.kv("lock", "k", "v", &other));
    world.write_after(105 * SECOND, Command::Noop);
    assert!(world.kv("lock", "k", "v", &other));
    assert!(world.expires(&other, 105 * SECOND) && world.state.next_kv_due().is_none());
    assert_eq!((world.entry("k").unwrap().value.0, world.holder("k")), (b"v".to_vec(), None));
}

#[test]
fn grace_is_given_once_between_renewals() {
    let mut world = world();
    let id = world.session_as("", "", 0);
    world.write_after(19 * SECOND, Command::KvGrace { grace: 10 * SECOND });
    world.write_after(28 * SECOND, Command::KvGrace { grace: 10 * SECOND });
    assert!(!world.expires(&id, 29 * SECOND - 1) && world.expires(&id, 29 * SECOND));
}

#[test]
fn an_equal_value_is_no_change_even_under_a_new_keyring_key() {
    let mut world = world();
    assert!(world.kv("set", "a", "secret", "") && world.kv("set", "b", "secret", ""));
    let (before, encrypted) =
        (world.entry("a"), |world: &World, key| world.state.kv(key).unwrap().encrypted.clone().unwrap());
    assert!(
        encrypted(&world, "a") != encrypted(&world, "b")
            && !encrypted(&world, "a").bytes.0.windows(6).any(|six| six == b"secret")
    );
    use_keys(&mut world, &["k1", "k2"]);
    assert!(world.kv("set", "a", "secret", "") && world.entry("a") == before);
    assert!(world.write(Command::RootKeyDelete { key_id: "k1".into() }).result.is_refusal());
    assert!(world.kv("set", "a", "other", "") && world.kv("delete", "b", "", "") && !world.state.is_key_used("k1"));
}

#[test]
fn session_is_usable_by_its_creator_or_a_writer_of_all_its_keys() {
    let mut world = World::with_acls();
    use_keys(&mut world, &["k1"]);
    let rules = |path: &str| {
        format!("namespace \"default\" {{\n keys {{\n path {path:?} {{\n capabilities = [\"write\"]\n }}\n }}\n}}\n")
    };
    let (creator, narrow) = (world.token_with(1, &rules("*")), world.token_with(2, &rules("a/*")));
    let id = world.session_as(&creator, "", 0);
    let may_renew = |world: &mut World, token: &str| {
        matches!(world.call_as(token, "Holdfast.KVSessionRenew", &[("ID", text(&id))]), CallResult::Body(_))
    };
    assert!(may_renew(&mut world, &creator) && may_renew(&mut world, ROOT) && !may_renew(&mut world, &narrow));
    assert_eq!(world.kv_as(&narrow, "Holdfast.KVApply", vec![op("lock", "a/1", "", &id)]).error(), DENIED);
    assert!(world.kv("lock", "a/1", "", &id) && may_renew(&mut world, &narrow));
    assert!(world.kv("lock", "b/1", "", &id) && !may_renew(&mut world, &narrow));
    assert_eq!(world.call_as(&narrow, "Holdfast.KVSessionDestroy", &[("ID", text(&id))]).error(), DENIED);
    assert!(world.call_as(&narrow, "Holdfast.KVSessionList", &[]).body::<KvSessionsResponse>().sessions.is_empty());
    let deleting = world.session_as(&narrow, "delete", 0);
    assert_eq!(world.kv_as(&narrow, "Holdfast.KVApply", vec![op("lock", "a/2", "", &deleting)]).error(), DENIED);
}

#[test]
fn the_end_of_anothers_session_spares_a_key_that_was_locked_meanwhile() {
    let (mut world, token) = world_with_rules(&[("a/*", &["write"])]);
    let id = world.session_as(ROOT, "", 0);
    assert!(world.kv("lock", "a/1", "", &id));
    let before = world.state.clone();
    world.call_as(&token, "Holdfast.KVSessionDestroy", &[("ID", text(&id))]).body::<Raw>();
    let late = world.written.pop().unwrap();
    world.state = before;
    assert!(world.kv("lock", "b/1", "", &id));
    assert!(world.write(late.clone()).result.is_refusal() && world.state.kv_held_by(&id).count() == 2);
    assert!(world.kv("unlock", "b/1", "", &id) && world.kv("unlock", "a/1", "", &id));
    assert!(world.write(late.clone()).result.is_refusal(), "a session without keys is only its owner's");
    assert!(world.kv("lock", "a/1", "new", &id));
    assert!(!world.write(late.clone()).result.is_refusal() && world.state.kv_session(&id).is_none());
    assert!(!world.write(late).result.is_refusal(), "the second of two concurrent calls succeeds too");
}

#[test]
fn the_end_of_a_session_with_many_keys_is_checked_off_the_event_loop() {
    let mut world = world();
    let id = world.session_as("", "", 0);
    let request = map(&[("ID", text(&id))]);
    let is_small = |world: &World| is_small_call(method("Holdfast.KVSessionDestroy").unwrap(), &request, &world.state);
    assert!(world.kv("lock", "first", "", &id) && is_small(&world));
    assert!((0..256).all(|nth| world.kv("lock", &nth.to_string(), "", &id)) && !is_small(&world));
}

#[test]
fn the_end_of_anothers_session_deletes_only_keys_that_the_caller_may_delete() {
    let (mut world, token) = world_with_rules(&[("kept", &["write"]), ("gone", &["write", "destroy"])]);
    for (key, stays) in [("kept", true), ("gone", false)] {
        let id = world.session_as(ROOT, "delete", 0);
        assert!(world.kv("lock", key, "", &id));
        let result = world.call_as(&token, "Holdfast.KVSessionDestroy", &[("ID", text(&id))]);
        assert_eq!(world.state.kv_under(key, "").next().is_some(), stays, "{key}");
        assert!(!stays || result.error() == DENIED);
    }
}

#[test]
fn a_blocking_list_returns_when_its_caller_may_see_more() {
    let mut world = World::with_acls();
    assert!(world.kv("set", "a/1", "", ""));
    world.write_policy("reader", "");
    let token = world.write_token(1, &["reader"], &[], 0);
    let fields = [("Prefix", text("a/")), ("MinQueryIndex", number(world.state.kv_index().0))];
    assert!(matches!(world.call_as(&token, "Holdfast.KVList", &fields), CallResult::Park(_)));
    world.write_policy("reader", &acl_world::all_rules_but(""));
    assert_eq!(world.call_as(&token, "Holdfast.KVList", &fields).body::<KvReadResponse>().entries.len(), 1);
}

#[test]
fn deleting_a_prefix_spares_keys_whose_permissions_were_not_checked() {
    let mut world = world();
    let tree = KvOp { verb: KvVerb::DeleteTree, key: "a/".into(), index: world.state.api_index().0, ..KvOp::default() };
    assert!(world.kv("set", "a/late", "v", ""));
    assert!(world.write(Command::KvApply(tree)).result.is_refusal() && world.entry("a/late").is_some());
}

#[test]
fn a_session_holds_a_limited_number_of_keys() {
    let mut world = world();
    let id = world.session_as("", "", 0);
    assert!((0..1_024).all(|nth| world.kv("lock", &nth.to_string(), "", &id)));
    assert!(world.kv_as("", "Holdfast.KVApply", vec![op("lock", "more", "", &id)]).error().contains("1024 keys"));
    assert!(world.kv("lock", "7", "again", &id));
}

#[test]
fn lists_skip_folders_and_only_small_ones_run_on_the_event_loop() {
    let mut world = world();
    let few = ["pg/a", "pg/b\u{d7ff}1", "pg/b\u{d7ff}2", "pg/c"].map(str::to_owned);
    for key in few.into_iter().chain((0..5_000).map(|nth| format!("big/{nth}"))) {
        world.write(Command::KvApply(KvOp { key: key.into(), ..KvOp::default() }));
    }
    let request = |prefix: &str, separator: &str, min_query_index| {
        let query = QueryOptions { prefix: prefix.to_owned(), min_query_index, ..QueryOptions::default() };
        KvListRequest { keys_only: true, separator: separator.to_owned(), redirect: None, query }.to_bytes()
    };
    let names = |reply: &KvReadResponse| reply.keys.join(" ");
    assert_eq!(names(&world.call_bytes("Holdfast.KVList", &request("", "/", 0)).body()), "big/ pg/");
    let reply: KvReadResponse = world.call_bytes("Holdfast.KVList", &request("pg/", "\u{d7ff}", 0)).body();
    assert_eq!((names(&reply).as_str(), reply.meta.index), ("pg/a pg/b\u{d7ff} pg/c", 5));
    let CallResult::Park(park) = world.call_bytes("Holdfast.KVList", &request("pg/", "", 5)) else { panic!() };
    let is_small = |prefix| is_small_call(method("Holdfast.KVList").unwrap(), &request(prefix, "", 0), &world.state);
    assert!(is_small("pg/") && !is_small("big/"));

    let command = Command::KvApply(KvOp { verb: KvVerb::DeleteTree, key: "big/".into(), ..KvOp::default() });
    let applied = world.state.apply(Index(9_000), Term(1), &Entry { time_unix_nanos: NOW, session: None, command });
    assert!(applied.touched.vars.is_empty() && applied.touched.keys.as_slice() == [WatchKey::all_kv()]);
    assert!(park.keys.contains(&WatchKey::all_kv()));
}

#[test]
fn a_restore_ends_no_live_session_and_revives_no_ended_one() {
    let mut world = world();
    let (ended, live) = (world.session_as("", "delete", 15), world.session_as("", "", 0));
    assert!(world.kv("lock", "delayed", "v", &ended) && world.kv("lock", "released", "v", &live));
    let saved = world.state.clone();
    world.call("Holdfast.KVSessionDestroy", &[("ID", text(&ended))]);
    assert!(world.kv("unlock", "released", "w", &live) && world.kv("lock", "new", "n", &live));
    let held = world.entry("new");
    for saved in [saved, State::new()] {
        let index = world.state.kv_index();
        world.restore(&saved);
        assert_eq!((world.entry("new"), world.entry("delayed"), world.holder("released")), (held.clone(), None, None));
        assert!(world.state.kv_session(&ended).is_none() && !world.kv("lock", "delayed", "", &live));
        assert!(world.state.kv_deleted_index() > index);
    }
}

#[test]
fn a_restore_keeps_the_sessions_of_another_cluster_once_and_prefers_its_own_holders() {
    let (mut lost, mut world) = (world(), world());
    let foreign = lost.session_as("", "", 0);
    assert!(lost.kv("lock", "theirs", "v", &foreign) && lost.kv("lock", "both", "v", &foreign));
    world.ctx.seed += 100;
    (0..20).for_each(|_| world.write_after(1_000 * SECOND, Command::Noop));
    let own = world.session_as("", "", 0);
    assert!(world.kv("lock", "both", "w", &own));
    world.restore(&lost.state);
    assert_eq!((world.holder("theirs"), world.holder("both")), (Some(&*foreign), Some(&*own)));
    assert!(!world.expires(&foreign, 1_020 * SECOND - 1) && world.expires(&foreign, 1_020 * SECOND));
    world.restore(&lost.state);
    assert_eq!((world.holder("theirs"), world.state.kv_session_count()), (None, 1));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn any_writes_keep_the_invariants_and_survive_a_snapshot(
        steps in vec(vec((0..12usize, "[ab]{1,2}", "[xy]?", 0..3usize), 1..4), 1..30),
    ) {
        const VERBS: [&str; 12] = [
            "set", "cas", "lock", "lock", "lock", "unlock", "delete", "delete-cas", "delete-tree", "check-session",
            "check-index", "check-not-exists",
        ];
        let mut world = world();
        world.write(Command::KvTombstonesStart);
        let mut sessions = ["release", "delete", "release"].map(|behavior| world.session_as("", behavior, 0));
        let mut saved = world.state.clone();
        for (nth, step) in steps.iter().enumerate() {
            let ops = step.iter().map(|(verb, key, value, session)| op(VERBS[*verb], key, value, &sessions[*session]));
            let before = world.state.table_digests();
            if !world.kv_as("", "Holdfast.KVTxn", ops.collect()).body::<KvWriteResponse>().applied {
                prop_assert_eq!(world.state.table_digests(), before);
            }
            match nth % 7 {
                2 => saved = world.state.clone(),
                4 => {
                    world.call("Holdfast.KVSessionDestroy", &[("ID", text(&sessions[nth % 3]))]);
                    sessions[nth % 3] = world.session_as("", "delete", 1);
                }
                6 => world.restore(&saved),
                _ => {}
            }
            world.state.check_kv_invariants();
            world.state.check_summary();
            let read = snapshot::read(&snapshot::write(&world.state).flatten().collect::<Vec<_>>()).unwrap();
            read.check_kv_invariants();
            prop_assert_eq!(&read, &world.state);
        }
    }
}

#[test]
fn a_node_whose_id_is_an_accessor_does_not_own_that_tokens_sessions() {
    let mut world = World::with_acls();
    let token = world.token_with(1, &acl_world::all_rules_but("node"));
    let session = world.session_as(&token, "", 0);
    world.register(&acl_world::accessor(1), OTHER_SECRET).body::<Raw>();
    for method in ["Holdfast.KVSessionRenew", "Holdfast.KVSessionDestroy"] {
        assert_eq!(world.call_as(OTHER_SECRET, method, &[("ID", text(&session))]).error(), DENIED, "{method}");
    }
    assert!(
        world.call_as(OTHER_SECRET, "Holdfast.KVSessionList", &[]).body::<KvSessionsResponse>().sessions.is_empty()
    );
    // Nor does it use up the token's client sessions.
    world.call_as(OTHER_SECRET, "Session.Open", &[]).body::<Raw>();
    assert_eq!((world.state.session_count(), world.state.sessions_of(&acl_world::accessor(1))), (1, 0));
}

/// Returns a world with the key `hidden/a`, and a token with these capabilities on it.
fn world_with_hidden_key(capabilities: &str) -> (World, String) {
    let mut world = World::with_acls();
    use_keys(&mut world, &["k1"]);
    let rules =
        format!(r#"namespace "default" {{ keys {{ path "hidden/*" {{ capabilities = [{capabilities}] }} }} }}"#);
    let token = world.token_with(1, &rules);
    assert!(world.kv("set", "hidden/a", "right", ""));
    (world, token)
}

#[test]
fn a_refused_transaction_does_not_tell_a_writer_whether_it_guessed_the_value() {
    let (mut world, token) = world_with_hidden_key(r#""write", "destroy""#);
    let index = world.entry("hidden/a").unwrap().modify_index;
    for verb in ["cas", "delete-cas"] {
        let mut guess = |value| {
            let probe = KvOperation { index, ..op(verb, "hidden/a", "", "") };
            let failing = KvOperation { index: 1, ..op("cas", "hidden/none", "", "") };
            world.kv_as(&token, "Holdfast.KVTxn", vec![op("set", "hidden/a", value, ""), probe, failing])
        };
        assert_eq!([guess("right").error(), guess("wrong").error()], [DENIED; 2], "{verb}");
    }
}

#[test]
fn the_index_of_a_write_does_not_tell_a_writer_whether_it_guessed_the_value() {
    let (mut world, token) = world_with_hidden_key(r#""write""#);
    for value in ["right", "right", "", ""] {
        let index = world.entry("hidden/a").unwrap().modify_index;
        world.kv_as(&token, "Holdfast.KVTxn", vec![op("set", "hidden/a", value, "")]);
        assert!(world.entry("hidden/a").unwrap().modify_index > index);
    }
}

#[test]
fn a_blocking_list_watches_its_prefix_only_if_the_caller_sees_all_of_it() {
    let (mut world, token) = world_with_hidden_key(r#""read""#);
    for (token, prefix, is_watched) in [(&*token, "hidden/", true), (&token, "hid", false), ("", "hidden/", false)] {
        let (auth_token, key) = (token.to_owned(), WatchKey::kv_under(prefix));
        let query = QueryOptions { auth_token, prefix: prefix.to_owned(), min_query_index: 999, ..Default::default() };
        let request = KvListRequest { query, ..KvListRequest::default() }.to_bytes();
        let CallResult::Park(park) = world.call_bytes("Holdfast.KVList", &request) else { panic!("{prefix}") };
        assert_eq!(park.keys.contains(&key), is_watched, "{prefix}");
    }
}

#[test]
fn the_index_of_a_list_does_not_reveal_hidden_keys() {
    let (mut world, token) = world_with_hidden_key(r#""write""#);
    for token in [token.as_str(), ""] {
        let mut index_of = |prefix| {
            world.call_as(token, "Holdfast.KVList", &[("Prefix", text(prefix))]).body::<KvReadResponse>().meta.index
        };
        assert_eq!(index_of("hidden/a"), index_of("hidden/b"));
    }
}

#[test]
fn a_batch_of_reads_is_served_only_if_every_key_is_readable() {
    let (mut world, token) = world_with_rules(&[("own/*", &["read"])]);
    assert!(world.kv("set", "hidden", "secret", ""));
    let mut read = |key: &str, other: &str, count| {
        world.call_as(&token, "Holdfast.KVRead", &[("Key", text(key)), ("OtherKeys", list_of(&vec![other; count]))])
    };
    assert_eq!(read("hidden", "own/b", 1).error(), DENIED);
    for (other, count, replies) in [("own/b", 63, Some(64)), ("own/b", 64, None), ("hidden", 1, None)] {
        let CallResult::Body(body) = read("own/a", other, count) else { panic!("no body") };
        assert_eq!(batch::split_replies(&body).map(|(count, _)| count), replies);
    }
}
