//! A property test: no sequence of requests shows a secret to a caller who may not read it, or puts one into a log.
//!
//! Every secret is a unique marker. The test keeps its own record of who may read which, and searches all bytes that a
//! caller receives.

use serde_json::{Value, json};

use super::pair::{Pair, Via};
use super::*;
use crate::api::methods;
use crate::base::rng::Rng;
use crate::consensus::Membership;
use crate::server::io::Listener;
use crate::wire::body::acl::{AclPolicy, AclToken};
use crate::wire::body::session::{SessionReply, WriteStamp};
use crate::wire::entry::Command;
use crate::wire::json::push_base64;
use crate::wire::msgpack::{Encoder, Raw};
use crate::wire::patch::{Patch, patched};
use crate::wire::rpc::RequestHead;

const SEEDS: u64 = 16;
const SESSIONS: usize = 12;
const NUMBERS_PER_SESSION: u64 = 6;

/// Paths of the variables, and names of the Consul keys.
const PATHS: [&str; 3] = ["a/secret", "b/secret", "c/secret"];
const LOCKED: &str = "a/lock";
const CAPABILITIES: [&str; 4] = ["read", "write", "destroy", "list"];
const NODE: &str = "00000001-0000-4000-8000-000000000000";

/// Secrets that are UUIDs. The first is the only one that the caller may see.
const CALLER: &str = "5ec4e700-0000-4000-8000-00000000000a";
const ROOT: &str = "5ec4e700-0000-4000-8000-00000000000b";
const NODE_SECRET: &str = "5ec4e700-0000-4000-8000-00000000000c";
const LOCK_ID: &str = "5ec4e700-0000-4000-8000-00000000000d";

/// Methods whose replies carry secrets to some callers. They are drawn more often than the others.
const FAVOURED: [&str; 8] = [
    "Variables.Apply",
    "Variables.Apply",
    "Variables.Apply",
    "Holdfast.VariablesTxn",
    "Variables.Read",
    "Holdfast.KVTxn",
    "Holdfast.KVList",
    "Event.Stream",
];

fn marker(path: &str) -> String {
    format!("marker-of-{path}")
}

fn base64(text: &str) -> String {
    let mut encoded = String::new();
    push_base64(text.as_bytes(), &mut encoded);
    encoded
}

fn pick<'a>(rng: &mut Rng, from: &[&'a str]) -> &'a str {
    from[rng.below(from.len() as u64) as usize]
}

fn encode(value: &Value, e: &mut Encoder) {
    match value {
        Value::Null => e.nil(),
        Value::Bool(flag) => e.bool(*flag),
        Value::Number(number) => e.u64(number.as_u64().unwrap()),
        Value::String(text) => e.str(text),
        Value::Array(items) => {
            e.array(items.len());
            items.iter().for_each(|item| encode(item, e));
        }
        Value::Object(fields) => {
            e.map(fields.len());
            for (key, value) in fields {
                e.str(key);
                encode(value, e);
            }
        }
    }
}

fn body(token: &str, mut fields: Value) -> Raw {
    (fields["Region"], fields["AuthToken"]) = ("global".into(), token.into());
    let mut e = Encoder::new();
    encode(&fields, &mut e);
    Raw(e.out.into())
}

/// A leader, perhaps behind a relay or a follower, with a caller whose policy is random.
struct World {
    pair: Pair,
    rng: Rng,
    /// Added to the position of each path that is drawn.
    path_shift: usize,
    /// The paths that the caller's policy lets it read.
    readable: Vec<&'static str>,
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = Rng::from_seed(seed);
        let settings = Settings { audit: true, ..settings() }.with(|it| it.acl_enabled = true);
        let namespaces = ["default".to_owned(), settings.consul_namespace.clone()];
        let mut leader = Rig::with(settings, State::new(), Default::default());
        let members = Membership { voters: vec![leader.server.settings.replica], ..Membership::default() };
        leader.feed(Input::Notices(vec![Notice::Members(members)]));
        leader.lead(3);
        let (mut blocks, mut readable) = (String::new(), Vec::new());
        for path in PATHS {
            let granted: Vec<&str> = CAPABILITIES.into_iter().filter(|_| rng.below(5) < 3).collect();
            readable.extend(granted.contains(&"read").then_some(path));
            if !granted.is_empty() {
                blocks += &format!("path \"{}*\" {{ capabilities = {granted:?} }}\n", &path[..2]);
            }
        }
        let mut rules = "node { policy = \"read\" }\nagent { policy = \"read\" }\n".to_owned();
        for namespace in std::collections::BTreeSet::from(namespaces) {
            rules += &format!("namespace {namespace:?} {{ variables {{\n{blocks}}} keys {{\n{blocks}}} }}\n");
        }
        let policies = vec![AclPolicy { name: "random".to_owned(), rules, ..AclPolicy::default() }];
        leader.apply(Command::AclUpsertPolicies { policies });
        let token = |accessor: &str, secret: &str, kind: &str| AclToken {
            accessor_id: accessor.to_owned(),
            secret_id: secret.to_owned(),
            kind: kind.to_owned(),
            policies: Some(vec!["random".to_owned()]),
            ..AclToken::default()
        };
        leader.apply(Command::AclBootstrap { token: Box::new(token("root", ROOT, "management")), reset_index: 0 });
        leader.apply(Command::AclUpsertTokens { tokens: vec![token("caller", CALLER, "client")] });
        let via = [Via::Leader, Via::Leader, Via::Relay, Via::Follower][seed as usize % 4];
        let mut world = World { pair: Pair::with_leader(via, leader), rng, path_shift: 0, readable };
        let node = json!({ "ID": NODE, "SecretID": NODE_SECRET, "Datacenter": "dc1", "Name": "n", "Status": "ready",
            "Attributes": { "nomad.version": "2.0.5" } });
        world.must::<Raw>("", "Node.Register", json!({ "Node": node }));
        let lock = json!({ "Path": LOCKED, "Lock": { "ID": LOCK_ID, "TTL": 3_600_000_000_000u64 } });
        world.must::<Raw>(ROOT, "Variables.Apply", json!({ "Op": "lock-acquire", "Var": lock }));
        world
    }

    fn must<T: Msg>(&mut self, token: &str, method: &str, fields: Value) -> T {
        let conn = self.pair.leader.call(method, &body(token, fields));
        self.pair.leader.answer(conn).unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    /// Writes the markers, which the caller may have overwritten or deleted.
    fn plant(&mut self) {
        for path in PATHS {
            let var = json!({ "Path": path, "Items": { "k": marker(path) } });
            self.must::<Raw>(ROOT, "Variables.Apply", json!({ "Op": "set", "Var": var }));
            let ops = json!([{ "Verb": "set", "Key": path, "Value": marker(path) }]);
            self.must::<Raw>(ROOT, "Holdfast.KVApply", json!({ "Ops": ops }));
        }
    }

    fn any_path(&mut self) -> &'static str {
        let position = (self.rng.below(3) as usize + self.path_shift) % PATHS.len();
        if self.rng.below(8) == 0 { LOCKED } else { PATHS[position] }
    }

    /// Calls any method, with the fields that all methods with secrets take.
    fn rpc(&mut self, stamp: &WriteStamp) -> (String, ConnId) {
        let all: Vec<&str> = methods::rows().iter().map(|row| row.name).collect();
        let from: &[&str] = if self.rng.below(3) == 0 { &all } else { &FAVOURED };
        let (method, path) = (pick(&mut self.rng, from), self.any_path());
        let op = pick(&mut self.rng, &["set", "cas", "cas", "delete-cas", "delete", "lock-acquire", "lock-release"]);
        let verb =
            pick(&mut self.rng, &["set", "cas", "delete-cas", "check-index", "check-not-exists", "get", "get-tree"]);
        let var = json!({ "Path": path, "Items": { "k": "mine" }, "ModifyIndex": 1 });
        let fields = json!({
            "Path": path, "Key": path, "Prefix": "", "Op": op, "Var": var, "NodeID": NODE, "AccessorID": "root",
            "AccessorIDS": ["root"], "Context": "all", "Topics": { pick(&mut self.rng, &["*", "Variable", "Node"]): ["*"] },
            "Ops": [{ "Op": op, "Var": var, "Verb": verb, "Key": path, "Value": "mine", "Index": 1 }],
        });
        let request = body(CALLER, fields);
        let conn = match crate::api::method(method) {
            Err(_) => self.pair.entry().stream(method, &request),
            Ok(known) => {
                let patch = Patch { stamp: known.takes_stamp().then_some(stamp), ..Patch::default() };
                let head = RequestHead { seq: 1, service_method: method.to_owned() }.to_bytes();
                let conn = self.pair.entry().dial(1);
                self.pair.entry().say(conn, &[head, patched(&request.0, &patch).unwrap()].concat());
                conn
            }
        };
        (format!("{method} {op} {verb} {path}"), conn)
    }

    /// Sends a request to one of the two HTTP ports.
    fn http(&mut self, stamp: &WriteStamp) -> (String, ConnId) {
        let (listener, lines): (Listener, &[&str]) = match self.rng.below(2) {
            0 => (Listener::Consul, &["GET /v1/kv/@", "GET /v1/kv/@?raw", "GET /v1/kv/?recurse", "PUT /v1/kv/@?cas=1"]),
            _ => (
                Listener::Http,
                &[
                    "GET /v1/var/@",
                    "PUT /v1/var/@",
                    "PUT /v1/var/@?cas=1",
                    "DELETE /v1/var/@?cas=1",
                    "GET /v1/vars",
                    "GET /v1/event/stream?topic=Variable",
                    "GET /v1/acl/tokens",
                    "GET /v1/nodes",
                ],
            ),
        };
        let line = pick(&mut self.rng, lines).replace('@', self.any_path());
        let mut head = format!("{line} HTTP/1.1\r\nHost: a\r\nX-Nomad-Token: {CALLER}\r\nX-Consul-Token: {CALLER}\r\n");
        if listener == Listener::Http && !line.starts_with("GET") {
            let WriteStamp { id, key, sequence, .. } = stamp;
            head += &format!("X-Holdfast-Session: {id}:{}\r\nX-Holdfast-Sequence: {sequence}\r\n", key.to_hex());
        }
        let content = if line.starts_with("PUT") { r#"{"Items":{"k":"mine"}}"# } else { "" };
        let rig = self.pair.entry();
        rig.conns += 1;
        let conn = ConnId(rig.conns);
        rig.feed(Input::Accepted { conn, listener, peer: "192.0.2.7:4000".parse().unwrap() });
        rig.say(conn, format!("{head}Content-Length: {}\r\n\r\n{content}", content.len()).as_bytes());
        (line, conn)
    }
}

/// Returns the number of markers that the caller was rightly shown.
fn run(seed: u64) -> usize {
    let (mut world, mut shown) = (World::new(seed), 0);
    let mut hidden: Vec<String> = [ROOT, NODE_SECRET, LOCK_ID].map(str::to_owned).into();
    let (mut readable, mut keys) = (Vec::new(), Vec::new());
    for path in PATHS {
        let list = if world.readable.contains(&path) { &mut readable } else { &mut hidden };
        list.extend([marker(path), base64(&marker(path))]);
    }
    for _ in 0..SESSIONS {
        let session: SessionReply = world.must(CALLER, "Session.Open", json!({}));
        keys.push(session.key.to_hex());
        assert!(world.pair.leader.current_state.load().stores_digests());
        let mut requests = Vec::new();
        world.plant();
        for newest in 1..=NUMBERS_PER_SESSION {
            let sequence = if world.rng.below(4) == 0 { 1 + world.rng.below(newest) } else { newest };
            let stamp = WriteStamp { id: session.id, key: session.key.clone(), sequence, acknowledged_below: 1 };
            // The same request goes to every path under one number, which random draws alone would rarely do.
            let draws = world.rng.clone();
            for path_shift in 0..PATHS.len() {
                (world.rng, world.path_shift) = (draws.clone(), path_shift);
                let (name, conn) = if world.rng.below(4) == 0 { world.http(&stamp) } else { world.rpc(&stamp) };
                world.pair.exchange();
                requests.push((format!("{sequence}: {name}"), conn));
            }
        }
        for (nth, (_, conn)) in requests.iter().enumerate() {
            let received = String::from_utf8_lossy(&world.pair.entry().received(*conn)).into_owned();
            let leak = hidden.iter().find(|secret| received.contains(*secret));
            assert_eq!(leak, None, "seed {seed}: {:#?}\n{received}", &requests[..=nth]);
            shown += readable.iter().filter(|secret| received.contains(*secret)).count();
            world.pair.entry().feed(Input::Failed { conn: *conn, error: "closed".to_owned() });
        }
    }
    let logs = |rig: &Rig| [rig.lines.join("\n"), rig.audited.join("\n")].concat();
    let state: Vec<u8> = crate::state::snapshot::write(&world.pair.leader.current_state.load()).flatten().collect();
    let logged = logs(&world.pair.leader) + &logs(world.pair.entry()) + &String::from_utf8_lossy(&state);
    let mut secrets = hidden.iter().chain(&readable).chain(&keys).map(String::as_str).chain([CALLER]);
    assert_eq!(secrets.find(|secret| logged.contains(secret)), None, "seed {seed}: in a log or the state");
    shown
}

#[test]
fn no_sequence_of_requests_shows_or_logs_a_secret() {
    let shown: usize = (0..SEEDS).map(run).sum();
    assert!(shown > 50, "the requests reach too few secrets: {shown}");
}
