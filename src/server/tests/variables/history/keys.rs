//! Tests of the history of Consul's keys, where it differs from that of variables.

use crate::state::State;
use crate::wire::body::kv::{KvOperation, KvSessionCreateRequest, KvSessionCreateResponse, KvSessionRequest};
use crate::wire::body::kv::{KvWriteRequest, KvWriteResponse};
use crate::wire::body::query::{GenericResponse, WriteRequest};
use crate::wire::body::var::history::{PastRequest, PastResponse};
use crate::wire::entry::Command;
use crate::wire::entry::history::KvVersioned;
use crate::wire::entry::kv::{KvOp, KvVerb};
use crate::wire::msgpack::Bytes;

use super::tree::query;
use super::*;

fn op(verb: &str, key: &str, value: &str) -> KvOperation {
    KvOperation { verb: verb.into(), key: key.into(), value: Bytes(value.into()), ..KvOperation::default() }
}

fn write() -> WriteRequest {
    WriteRequest { auth_token: ROOT.into(), region: "global".into(), ..WriteRequest::default() }
}

impl Api {
    #[track_caller]
    fn txn(&mut self, ops: Vec<KvOperation>) -> u64 {
        let method = if ops.len() == 1 { "Holdfast.KVApply" } else { "Holdfast.KVTxn" };
        let reply: KvWriteResponse = self.rpc(method, &KvWriteRequest { ops, write: write() });
        assert!(reply.applied);
        reply.meta.index
    }

    #[track_caller]
    fn set(&mut self, key: &str, value: &str) -> u64 {
        self.txn(vec![op("set", key, value)])
    }

    /// Returns one field of each version of a key, the newest first.
    fn of_key(&mut self, key: &str, field: &str) -> Value {
        let history = self.ask(&format!("GET /v1/holdfast/consul/history?key={key}"), Value::Null);
        history["Versions"].as_array().unwrap().iter().map(|version| version[field].clone()).collect()
    }

    fn old(&mut self, token: &str, key: &str, version: u64) -> Result<Value, u16> {
        let line = format!("GET /v1/holdfast/consul/history?key={key}&version={version}");
        self.ask_as(token, &line, &Value::Null).map(|entries| json!([entries[0]["Value"], entries[0]["Flags"]]))
    }

    /// Returns the lines of the plan for a prefix, and whether the history is complete.
    fn past(&mut self, prefix: &str, version: u64, since: Duration) -> (Vec<String>, bool) {
        let request = PastRequest { version, since: since.as_nanos() as i64, query: query(ROOT, prefix) };
        let page: PastResponse = self.rpc("Holdfast.KVAt", &request);
        (page.variables.iter().map(|one| format!("{} {}", one.action, one.path)).collect(), page.incomplete.is_empty())
    }

    fn state(&self) -> std::sync::Arc<State> {
        self.0.current_state.load_full()
    }
}

#[test]
fn only_a_change_of_value_or_flags_is_a_version() {
    let mut api = Api::new();
    let first = api.txn(vec![KvOperation { flags: 7, ..op("set", "a", "") }]);
    api.set("a", "");
    let third = api.set("a", "x");
    api.set("a", "x");
    api.txn(vec![op("set", "a", "y"), op("set", "a", "x"), op("set", "b", "1"), op("delete", "b", "")]);
    api.txn(vec![op("set", "a", "z"), op("delete-tree", "", "")]);
    assert_eq!(api.of_key("a", "Change"), json!(["deleted", "changed", "changed", "created"]));
    assert_eq!(api.of_key("a", "Changed"), json!([[], ["value"], ["flags"], []]));
    assert_eq!((api.of_key("a", "Author")[0].take(), api.of_key("b", "Change")), (json!("token 00000063"), json!([])));
    let mut api = api.restarted(roomy());
    assert_eq!(
        (api.old(ROOT, "a", first).unwrap()[1].take(), api.old(ROOT, "a", third)),
        (json!(7), Ok(json!(["eA==", 0])))
    );
    assert_eq!(api.ask("GET /v1/holdfast/consul/deleted?prefix=a", Value::Null)[0]["Path"], "a");
}

#[test]
fn a_key_that_a_session_holds_gets_no_version_and_loses_nothing() {
    let mut api = Api::new();
    let plain = api.set("app/taken", "plain");
    let request = KvSessionCreateRequest { ttl: "1h".into(), write: write(), ..Default::default() };
    let id = api.rpc::<KvSessionCreateResponse>("Holdfast.KVSessionCreate", &request).id.to_string();
    for key in ["app/taken", "app/lock", "app/gone"] {
        api.txn(vec![KvOperation { session: id.clone(), ..op("lock", key, "held") }]);
        api.set(key, "overwritten");
    }
    api.txn(vec![op("delete", "app/gone", "")]);
    assert_eq!(
        ["app/taken", "app/lock", "app/gone"].map(|key| api.of_key(key, "Version")),
        [json!([plain]), json!([]), json!([])]
    );
    assert_eq!(api.old(ROOT, "app/taken", plain), Ok(json!(["cGxhaW4=", 0])));
    assert_eq!(api.past("app", plain, Duration::ZERO), (vec![], true));
    assert_eq!(api.past("app", plain - 1, Duration::ZERO), (vec!["locked app/taken".into()], true));

    let held = api.state().api_index().0;
    let freed = api.rpc::<GenericResponse>("Holdfast.KVSessionDestroy", &KvSessionRequest { id, write: write() });
    api.set("app/lock", "later");
    assert_eq!(api.past("app", held, Duration::ZERO), (vec![], true));
    assert_eq!(api.past("app", freed.meta.index, Duration::ZERO), (vec!["revert app/lock".into()], true));
}

#[test]
fn only_the_capability_in_a_keys_block_opens_old_values() {
    let mut api = Api::with(roomy().with(|it| it.default_policy = crate::config::consul::DefaultPolicy::Allow));
    let first = api.set("app/a", "secret");
    api.set("app/a", "other");
    let of_variables = api.token("variables", &["history", "destroy"]);
    let mut with = |name: &str, capabilities: &[&str]| {
        let rules =
            format!(r#"namespace "default" {{ keys {{ path "app/*" {{ capabilities = {capabilities:?} }} }} }}"#);
        api.ask(&format!("PUT /v1/acl/policy/{name}"), json!({ "Name": name, "Rules": rules }));
        let token = api.ask("PUT /v1/acl/token", json!({ "Name": name, "Type": "client", "Policies": [name] }));
        token["SecretID"].as_str().unwrap().to_owned()
    };
    let (writer, historian) = (with("writer", &["read", "write", "destroy"]), with("historian", &["history"]));
    let erase = "DELETE /v1/holdfast/consul/history?key=app/&recursive";
    for token in ["", &of_variables, &writer] {
        assert_eq!((api.old(token, "app/a", first), api.ask_as(token, erase, &Value::Null)), (Err(403), Err(403)));
    }
    assert_eq!(api.ask_as("", "GET /v1/holdfast/consul/history?key=app/a", &Value::Null).unwrap()["MayRead"], false);
    assert_eq!(api.ask_as(&historian, erase, &Value::Null), Err(403));

    for namespace in ["*", "%01kv"] {
        let line = format!("/v1/holdfast/history?recursive&namespace={namespace}");
        api.ask(&format!("DELETE {line}"), Value::Null);
    }
    assert_eq!(api.ask("GET /v1/holdfast/history/app/a?namespace=%01kv", Value::Null)["Versions"], json!([]));
    assert_eq!(api.old(&historian, "app/a", first), Ok(json!(["c2VjcmV0", 0])));
    api.ask(erase, Value::Null);
    assert_eq!(api.of_key("app/a", "Current"), json!([true]));
}

#[test]
fn a_busy_writer_pushes_out_only_its_own_versions() {
    let mut api = Api::with(Settings { memory_bytes: 16 << 20, ..roomy() });
    let (variable, key) = (api.put("app/db", json!({ "k": "old" })), api.set("quiet/a", "old"));
    api.put("app/db", json!({ "k": "new" }));
    api.txn(vec![op("delete", "quiet/a", "")]);
    for nth in 0..120 {
        api.set(&format!("vault/{}", nth % 12), &format!("{nth:030000}"));
    }
    assert!(api.state().early_drops().count > 10 && api.state().history_bytes() <= 2 << 20);
    assert!(api.items("app/db", variable).is_ok());
    assert_eq!(api.past("quiet/", key, Duration::ZERO), (vec!["restore quiet/a".into()], true));
    assert!(!api.past("v", key, Duration::ZERO).1, "a plain prefix has the losses of every folder that it covers");
}

#[test]
fn a_large_deletion_is_recorded_in_steps_but_seen_at_once() {
    let mut api = Api::new();
    for hundred in 0..4 {
        api.txn((0..100).map(|nth| op("set", &format!("shop/{hundred}{nth:02}"), "v")).collect());
    }
    let deleted = api.txn(vec![op("delete-tree", "shop", "")]);
    // The leader pauses after its step for the first deletion, so the backlog of the second stays for a while.
    for hundred in 0..4 {
        api.txn((0..100).map(|nth| op("set", &format!("other/{hundred}/{nth}"), "v")).collect());
    }
    let before = api.txn(vec![op("delete-tree", "other", "")]) - 1;
    assert!(api.state().history(Store::Keys).has_backlog());
    let saved: Vec<u8> = snapshot::write(&api.state()).flatten().collect();
    let copy = snapshot::read(&saved).unwrap();
    assert!(copy == *api.state() && copy.history_bytes() == api.state().history_bytes());
    assert_eq!(api.past("other", before, Duration::ZERO).0.len(), 400);

    api.set("other/3/99", "again");
    api.0.wait(Duration::from_secs(1));
    assert!(!api.state().history(Store::Keys).has_backlog());
    assert_eq!(api.of_key("other/3/99", "Change"), json!(["created", "deleted", "created"]));
    assert_eq!(api.past("shop", deleted - 1, Duration::ZERO).0.len(), 400);
}

#[test]
fn a_deletion_beyond_the_room_queues_only_what_fits_and_says_so() {
    let mut api = Api::new();
    let logged = |verb: KvVerb, key: &str| KvOp { verb, key: key.into(), ..KvOp::default() };
    for hundred in 0..10 {
        let ops = (0..100).map(|nth| logged(KvVerb::Set, &format!("big/{hundred}{nth:02}"))).collect();
        api.0.apply_and_notify(Command::KvTransact { ops });
    }
    api.0.apply_and_notify(Command::KvApply(logged(KvVerb::Set, "small/a")));
    let before = api.set("big/with-versions", "v");
    let mut deletion = KvVersioned::default();
    *deletion.command = Command::KvApply(logged(KvVerb::DeleteTree, ""));
    (deletion.terms.limits.versions, deletion.terms.limits.bytes) = (10, 100_000);
    api.0.apply_and_notify(Command::KvVersioned(deletion));

    assert!((150_000..210_000).contains(&api.state().history_bytes()) && api.state().early_drops().count > 600);
    assert_eq!(api.past("small/", before, Duration::ZERO), (vec!["restore small/a".into()], true));
    assert_eq!(api.past("big/w", before, Duration::ZERO), (vec!["restore big/with-versions".into()], false));
}

#[test]
fn keys_from_before_the_upgrade_can_be_brought_back() {
    let mut api = Api(with_acls_and(roomy()));
    api.set("shop/a", "old");
    assert_eq!(api.state().history(Store::Keys).index().0, 0, "a member may run an earlier release");
    learn_members(&mut api.0);
    api.0.apply_and_notify(Command::Noop);
    api.0.wait(HOUR);
    api.ask("DELETE /v1/holdfast/consul/keys?prefix=shop", Value::Null);
    assert_eq!(api.past("shop", 0, HOUR / 2), (vec!["restore shop/a".into()], true));
}

#[test]
fn versions_go_when_they_are_old_or_the_setting_turns_them_off() {
    let mut api = Api::new();
    api.put("app/db", json!({ "k": "v" }));
    api.set("a", "old");
    api.set("a", "new");
    let mut off = api.restarted(roomy().with(|it| it.consul_history = false));
    off.set("b", "new");
    off.0.wait(Duration::from_secs(5));
    assert_eq!(Store::ALL.map(|store| off.state().history(store).version_count()), [1, 0]);

    let mut brief = api.restarted(roomy().with(|it| it.history_time = HOUR));
    assert_eq!(brief.of_key("a", "Current"), json!([true, false]));
    brief.0.wait(2 * HOUR);
    assert_eq!(brief.of_key("a", "Current"), json!([true]));
}

#[test]
fn old_values_follow_a_rotation() {
    let mut api = Api::new();
    let first = api.txn(vec![KvOperation { flags: 3, ..op("set", "a", "old") }]);
    api.txn(vec![op("delete", "a", "")]);
    let old_key = api.state().signing_keys()[0].key_id.clone();
    assert!(api.state().is_key_used(&old_key));
    api.ask("PUT /v1/operator/keyring/rotate?full=true", Value::Null);
    api.0.wait(Duration::from_secs(5));
    assert_eq!(api.state().history(Store::Keys).versions_under_keys(&[&old_key]).count(), 0);
    assert_eq!(api.old(ROOT, "a", first), Ok(json!(["b2xk", 3])));
}

#[test]
fn a_restore_makes_a_version_and_brings_back_no_erased_one() {
    let mut api = Api(leader());
    api.set("a", "leaked");
    api.set("a", "saved");
    let archive = api.0.save();
    api.ask("DELETE /v1/holdfast/consul/history?key=a", Value::Null);
    let later = api.set("a", "later");
    assert_eq!(api.0.restore(&archive, 1 << 16).error_msg, "");
    assert_eq!(api.of_key("a", "Author"), json!(["snapshot restore", "anonymous", "anonymous"]));
    assert_eq!(api.old(ROOT, "a", later), Ok(json!(["bGF0ZXI=", 0])));
    assert!(!api.past("a", later, Duration::ZERO).1);
}
