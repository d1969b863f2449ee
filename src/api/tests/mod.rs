//! Test harness: a state, a context and one connection, which run handlers as the server does, without clock or socket.

mod acl_world;
mod agents;
mod callers;
mod check_and_set;
mod cluster;
pub(crate) mod enrolment;
mod filters;
mod holders;
mod identities;
mod kv;
mod locks;
mod methods;
mod namespaces;
mod node_pools;
mod nodes;
mod operators;
mod permissions;
mod policies;
mod quotas;
mod services;
mod streams;
mod subscriptions;
mod tokens;
mod variables;
mod vectors;

use std::sync::Arc;
use std::time::Duration;

use super::outcome::{Effect, Finish, Outcome, Park, ReplyResult, Resolved, ToNode};
use super::*;
use crate::base::id::{Index, Term};
use crate::config::Config;
use crate::wire::class::ErrorKind;
use crate::wire::entry::{Command, Entry};
use crate::wire::msgpack::{Decoder, Encoder, Msg, Raw};

pub(super) const NODE: &str = "a1b2c3d4-0001-0002-0003-00000000abcd";
pub(super) const SECRET: &str = "5ec7e700-0001-0002-0003-00000000abcd";
pub(super) const OTHER: &str = "b1b2c3d4-0001-0002-0003-00000000abcd";
pub(super) const OTHER_SECRET: &str = "6ec7e700-0001-0002-0003-00000000abcd";
/// 2026-11-21T11:41:40Z.
pub(super) const NOW: i64 = 1_795_261_300_000_000_000;

/// The result of a call.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum CallResult {
    /// An outcome that the server would have to act on.
    Other(Outcome),
    Body(Vec<u8>),
    Error(String),
    BadArguments(String),
    Park(Park),
    ToNode(ToNode),
}

impl CallResult {
    #[track_caller]
    pub(super) fn body<T: Msg>(&self) -> T {
        let CallResult::Body(bytes) = self else { panic!("no body: {self:?}") };
        T::from_bytes(bytes).unwrap()
    }

    #[track_caller]
    pub(super) fn error(&self) -> &str {
        let CallResult::Error(text) = self else { panic!("no error: {self:?}") };
        text
    }
}

/// A connection that showed this node's secret.
pub(super) fn proven(id: &str, secret: &str) -> ProvenNode {
    ProvenNode { id: id.into(), secret_id: secret.into(), abroad: None }
}

pub(crate) struct World {
    pub(super) state: State,
    pub(crate) ctx: Ctx,
    pub(super) caller: Caller,
    pub(super) last_run: bool,
    /// Effects of the last call, without the writes, which are applied.
    pub(super) effects: Vec<Effect>,
    /// Entries written so far.
    pub(super) written: Vec<Command>,
}

impl World {
    pub(crate) fn new() -> World {
        let server = |name: &str, addr: &str| ServerEntry {
            name: name.to_owned(),
            id: "ac5f8898-16df-9985-dd63-14f4b415308e".to_owned(),
            rpc_addr: addr.to_owned(),
            datacenter: "dc1".to_owned(),
            voter: true,
            is_member: true,
            ..ServerEntry::default()
        };
        let info = ServerInfo {
            config: Config { name: "golden".to_owned(), ..Config::for_tests() },
            is_enrolled: false,
            id: "ac5f8898-16df-9985-dd63-14f4b415308e".to_owned(),
            regions: vec!["global".to_owned()],
            rpc_addr: "127.0.0.1:24647".to_owned(),
            keeps_history: true,
            shares_log: false,
            gossip_secret: Default::default(),
            entropy: auth::secrets::Entropy([7; 32]),
            config_json: "{}".into(),
        };
        World {
            state: State::new(),
            ctx: Ctx {
                leader_rpc_addr: "127.0.0.1:24647".into(),
                is_leader: true,
                raft: RaftStatus { last_term: 2, last_index: 77, applied: 77, voters: 1, ..RaftStatus::default() },
                servers: Arc::from([server("golden", "127.0.0.1:24647")]),
                last_contact: Duration::ZERO,
                known_leader: true,
                heartbeat_ttl: Duration::from_millis(14_500),
                seed: 7,
                ..Ctx::new(info, WallTime::from_unix_nanos(NOW))
            },
            caller: World::connection(),
            last_run: false,
            effects: Vec::new(),
            written: Vec::new(),
        }
    }

    /// A connection that showed nothing.
    pub(super) fn connection() -> Caller {
        Caller::at("192.0.2.7:4000".parse().unwrap())
    }

    /// With a node that a fresh connection registered.
    pub(super) fn with_node() -> World {
        let mut world = World::new();
        world.register(NODE, SECRET);
        world.caller = World::connection();
        world
    }

    pub(super) fn register(&mut self, id: &str, secret: &str) -> CallResult {
        let node = node_map(id, secret, "2.0.5");
        self.call("Node.Register", &[("Node", raw(&node)), ("Region", text("global"))])
    }

    /// Calls with a body of these fields.
    pub(super) fn call(&mut self, method: &str, fields: &[(&str, Vec<u8>)]) -> CallResult {
        self.call_bytes(method, &map(fields))
    }

    /// Calls, writes what is to be written, and does what the server does with effects.
    pub(super) fn call_bytes(&mut self, name: &str, body: &[u8]) -> CallResult {
        let method = method(name).unwrap();
        let mut outcome = run_call(method, body, 100, &self.caller, self.last_run, &self.state, &self.ctx);
        self.effects.clear();
        if let Outcome::Propose { command, finish: then } = outcome {
            assert_eq!(method.access, Access::Write, "{name} writes, so its row in src/wire/methods.rs must say so");
            let resolved = self.write(command);
            outcome = finish(&then, &resolved, &self.state, &self.ctx);
            // The leader completes a drain when it sees the entry.
            if let Finish::NodeUpdateDrain { node_id } = &then
                && self.state.node(node_id).is_some_and(|node| node.drain.is_some())
            {
                self.write(Command::NodeDrainComplete { node_id: node_id.to_string() });
            }
        }
        match outcome {
            Outcome::Reply(reply) => {
                for effect in reply.effects {
                    match effect {
                        Effect::Propose(command) => {
                            self.write(command);
                        }
                        Effect::ProveNode(id) => {
                            self.caller.proven_node = Some(id.clone());
                            self.effects.push(Effect::ProveNode(id));
                        }
                        other => self.effects.push(other),
                    }
                }
                match reply.result {
                    ReplyResult::Body(bytes) => CallResult::Body(bytes.to_vec()),
                    ReplyResult::Error(text) => {
                        // Agents decide by these kinds, and do not read the text of a server that sends one.
                        if let kind @ (ErrorKind::NodeNotFound | ErrorKind::NodeHeld) = ErrorKind::of_stored(&text) {
                            assert_eq!(reply.kind, kind, "{text}");
                        }
                        CallResult::Error(text)
                    }
                    ReplyResult::BadArguments(text) => CallResult::BadArguments(text),
                }
            }
            Outcome::Park(park) => CallResult::Park(park),
            Outcome::ToNode(call) => CallResult::ToNode(call),
            other @ (Outcome::Propose { .. }
            | Outcome::FailOver { .. }
            | Outcome::ProposeFromReserve(_)
            | Outcome::Queue(_)
            | Outcome::MakeKey { .. }
            | Outcome::FetchKeys(_)
            | Outcome::Cluster { .. }) => CallResult::Other(other),
        }
    }

    pub(super) fn write(&mut self, command: Command) -> Resolved {
        let index = Index(self.state.index().0 + 1);
        self.written.push(command.clone());
        let entry = Entry { time_unix_nanos: NOW, session: None, command };
        let before = self.state.clone();
        let applied = self.state.apply(index, Term(1), &entry);
        acl_world::assert_changes_are_named(&before, &self.state, &applied.touched);
        Resolved { index, result: applied.result }
    }

    /// Calls a streaming method.
    pub(super) fn stream(&self, name: &str, body: &[u8]) -> outcome::StreamOutcome {
        run_streaming(streaming_method(name).unwrap(), body, 40, &self.caller, &self.state, &self.ctx)
    }
}

/// A map of these fields.
pub(super) fn map(fields: &[(&str, Vec<u8>)]) -> Vec<u8> {
    let mut e = Encoder::new();
    e.map(fields.len());
    for (key, value) in fields {
        e.str(key);
        e.raw(value);
    }
    e.out
}

pub(super) fn text(value: &str) -> Vec<u8> {
    value.to_owned().to_bytes()
}

pub(super) fn number(value: u64) -> Vec<u8> {
    value.to_bytes()
}

pub(super) fn boolean(value: bool) -> Vec<u8> {
    value.to_bytes()
}

pub(super) fn raw(value: &[u8]) -> Vec<u8> {
    value.to_vec()
}

pub(super) fn texts(pairs: &[(&str, &str)]) -> Vec<u8> {
    map(&pairs.iter().map(|(key, value)| (*key, text(value))).collect::<Vec<_>>())
}

/// A map with one field more.
pub(super) fn with_field(fields: &[u8], name: &str, value: &[u8]) -> Vec<u8> {
    let (mut d, mut e) = (Decoder::new(fields), Encoder::new());
    let count = d.map().unwrap().unwrap();
    e.map(count + 1);
    (0..2 * count).for_each(|_| e.raw(d.raw().unwrap()));
    e.str(name);
    e.raw(value);
    e.out
}

/// A node as an agent sends it.
pub(super) fn node_map(id: &str, secret: &str, version: &str) -> Vec<u8> {
    map(&[
        ("ID", text(id)),
        ("SecretID", text(secret)),
        ("Datacenter", text("dc1")),
        ("Name", text("golden-node")),
        ("HTTPAddr", text("127.0.0.1:24700")),
        ("Attributes", texts(&[("nomad.version", version), ("os.name", "debian"), ("unique.hostname", "h1")])),
        ("Meta", texts(&[("rack", "r1")])),
        ("NodeResources", map(&[("Memory", map(&[("MemoryMB", number(4096))]))])),
        ("ReservedResources", map(&[])),
        ("Drivers", map(&[("raw_exec", map(&[("Healthy", boolean(true))]))])),
        ("HostVolumes", Raw::default().to_bytes()),
        ("Status", text("initializing")),
    ])
}

/// A heartbeat.
pub(super) fn heartbeat(id: &str, status: &str, token: &str) -> Vec<(&'static str, Vec<u8>)> {
    vec![("NodeID", text(id)), ("Status", text(status)), ("AuthToken", text(token)), ("Region", text("global"))]
}
