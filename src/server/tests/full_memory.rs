//! Tests of the writes that go on while the data has filled its memory.

use std::time::Duration;

use super::large_bodies::{request, response};
use super::large_calls::{ROOT, roomy, with_acls_and};
use super::rig::{Rig, node_id, registration, write};
use super::stored_secrets::learn_members;
use crate::api::memory::state_bytes;
use crate::server::budget::state::StateMemory;
use crate::server::context::space::refused_from;
use crate::server::io::{Listener, Settings};
use crate::wire::body::node_agent::RegisteredService;
use crate::wire::body::query::WriteRequest;
use crate::wire::body::service::{PublishedService, ServicePublishRequest, ServicePublishResponse};
use crate::wire::entry::Command;
use crate::wire::msgpack::Raw;
use crate::wire::raft::disk::Shortage;

const NONE: [u64; 0] = [];
const LARGE: usize = 60_000;
const RULES: &str = r#"namespace \"default\" { policy = \"write\" variables { path \"*\" { capabilities = [\"write\", \"read\", \"list\", \"destroy\"] } } keys { path \"*\" { capabilities = [\"write\", \"read\", \"list\", \"destroy\"] } } }"#;

/// A server whose memory is filled with the variables `v0`, `v1` and so on. It has a node with the service `web`, and
/// three client tokens.
struct Full {
    rig: Rig,
    tokens: [String; 3],
}

impl Full {
    fn new() -> Full {
        let mut rig = with_acls_and(Settings { memory_bytes: 8 << 20, ..roomy() });
        learn_members(&mut rig);
        let conn = rig.call("Node.Register", &registration(0, "node"));
        rig.answer::<Raw>(conn).unwrap();
        let mut full = Full { rig, tokens: Default::default() };
        full.ask(ROOT, "PUT /v1/acl/policy/all", &format!(r#"{{"Name":"all","Rules":"{RULES}"}}"#)).unwrap();
        full.tokens = [(); 3].map(|()| field(&full.add_token().unwrap(), "SecretID"));
        assert_eq!(full.publish(&[(0, "web", 80)]), NONE);
        full.ask(ROOT, "PUT /v1/kv/large", &"v".repeat(LARGE)).unwrap();
        assert!((0..100).any(|nth| full.put(ROOT, &format!("v{nth}"), LARGE).is_err()));
        full
    }

    fn ask(&mut self, token: &str, line: &str, body: &str) -> Result<String, String> {
        let is_consul = ["/v1/kv/", "/v1/session/", "/v1/txn", "/v1/catalog/"].iter().any(|path| line.contains(path));
        let conn = self.rig.accept(if is_consul { Listener::Consul } else { Listener::Http }, "192.0.2.7:4000");
        let text = request(line, token, body);
        self.rig.say(conn, if is_consul { text.replace("X-Nomad", "X-Consul") } else { text }.as_bytes());
        let (status, body) = response(&mut self.rig, conn);
        self.rig.feed(crate::server::io::Input::Eof { conn });
        if status < 300 { Ok(body) } else { Err(format!("{status} {body}")) }
    }

    fn add_token(&mut self) -> Result<String, String> {
        self.ask(ROOT, "PUT /v1/acl/token", r#"{"Type":"client","Policies":["all"]}"#)
    }

    fn put(&mut self, token: &str, path: &str, bytes: usize) -> Result<String, String> {
        self.ask(token, &format!("PUT /v1/var/{path}"), &format!(r#"{{"Items":{{"k":"{}"}}}}"#, "v".repeat(bytes)))
    }

    /// Locks a variable with a client token, and stores 8 KB in it.
    fn lock(&mut self, token: usize, path: &str) -> Result<String, String> {
        let body = format!(r#"{{"Items":{{"k":"{}"}},"Lock":{{"TTL":"1h"}}}}"#, "v".repeat(8000));
        self.ask(&self.tokens[token].clone(), &format!("PUT /v1/var/{path}?lock-acquire"), &body)
    }

    /// Takes new locks until one is refused, and returns the error.
    fn lock_all(&mut self, token: usize, prefix: &str) -> String {
        (0..100).find_map(|nth| self.lock(token, &format!("{prefix}{nth}")).err()).unwrap()
    }

    /// Publishes registrations, each with its token, name and port. Returns the positions that are refused.
    fn publish(&mut self, services: &[(usize, &str, i64)]) -> Vec<u64> {
        let registered = |&(token, name, port): &(usize, &str, i64)| {
            let (name, address) = (name.to_owned(), "192.0.2.1".to_owned());
            let service = PublishedService { name, address, port, passing: Some(true), ..Default::default() };
            RegisteredService { id: port.to_string(), token: self.tokens[token].clone(), service, ..Default::default() }
        };
        let write = WriteRequest { auth_token: node_id(0), ..write() };
        let request = ServicePublishRequest { node_id: node_id(0), write, ..Default::default() };
        let registered = services.iter().map(registered).collect();
        let conn = self.rig.call("Holdfast.ServicePublish", &ServicePublishRequest { registered, ..request });
        let refused = self.rig.answer::<ServicePublishResponse>(conn).unwrap().refused;
        refused.iter().map(|one| one.position).collect()
    }

    fn bytes(&self) -> usize {
        state_bytes(&self.rig.current_state.load())
    }
}

fn field(json: &str, name: &str) -> String {
    serde_json::from_str::<serde_json::Value>(json).unwrap()[name].as_str().unwrap().to_owned()
}

#[test]
fn a_write_that_adds_nothing_passes_and_one_that_adds_a_byte_does_not() {
    let mut full = Full::new();
    let token = full.tokens[0].clone();
    assert!(full.put(&token, "v0", LARGE + 1).unwrap_err().contains("writes are refused: the data takes"));
    full.put(&token, "v0", LARGE).unwrap();
    full.ask(&token, "PUT /v1/kv/large", &"w".repeat(LARGE)).unwrap();
    assert_eq!(full.ask(&token, "PUT /v1/kv/large?cas=1", &"x".repeat(LARGE)).unwrap().trim(), "false");
    let rename = r#"[{"KV":{"Verb":"delete-tree","Key":"la"}},{"KV":{"Verb":"set","Key":"new","Value":"dg=="}}]"#;
    full.ask(&token, "PUT /v1/txn", rename).unwrap();
    full.put(&token, "v1", 1).unwrap();
    assert!(full.put(&token, "new", 1).is_err(), "the data is still full");
}

#[test]
fn locks_and_sessions_use_a_reserve_of_which_a_token_gets_half() {
    let mut full = Full::new();
    assert!(full.lock_all(0, "a").ends_with("this token has used up its half of the reserve for locks and sessions"));
    let token = full.tokens[1].clone();
    let session = field(&full.ask(&token, "PUT /v1/session/create", r#"{"TTL":"10s"}"#).unwrap(), "ID");
    assert_eq!(full.ask(&token, &format!("PUT /v1/kv/leader?acquire={session}"), "me").unwrap().trim(), "true");
    full.ask(&token, "PUT /v1/var/v0?lock-acquire", r#"{"Lock":{"TTL":"1h"}}"#).unwrap();
    full.lock_all(1, "b");
    assert!(full.lock_all(2, "c").ends_with("the reserve for locks and sessions is used up"));
    assert!(full.ask(ROOT, "GET /v1/holdfast/health", "").unwrap_or_else(|text| text).contains("sessions is used up"));
    // The other parts are untouched.
    full.add_token().unwrap();
    assert_eq!(full.publish(&[(0, "web", 80), (0, "db", 81)]), NONE);
    // Room returns to the token that has used it, whoever frees it.
    full.ask(ROOT, "DELETE /v1/holdfast/lock/a0", "").unwrap();
    full.ask(ROOT, "DELETE /v1/var/a0", "").unwrap();
    full.rig.wait(Duration::from_secs(2));
    full.lock(0, "again").unwrap();
}

#[test]
fn instances_return_and_change_places_although_their_token_has_used_its_half() {
    let mut full = Full::new();
    let names: Vec<String> = (0..40).map(|nth| format!("flood{nth}")).collect();
    let flood: Vec<_> = (100..).zip(&names).map(|(port, name)| (0, name.as_str(), port)).collect();
    let taken = full.publish(&[&[(0, "web", 80)], &flood[..]].concat())[0] as usize - 1;
    assert!((5..20).contains(&taken), "{taken}");
    // Small instances use up the rest of the half.
    let small: Vec<_> = (200..220).map(|port| (0, "flood0", port)).collect();
    let refused = full.publish(&[&[(0, "web", 80)], &flood[..taken], &small].concat()).len();
    let others = [&flood[..taken], &small[..small.len() - refused]].concat();
    let with = |more: &[(usize, &'static str, i64)]| [more, &others].concat();
    assert_eq!(full.publish(&with(&[])), NONE);
    assert_eq!(full.publish(&with(&[(0, "web", 80)])), NONE);
    assert_eq!(full.publish(&with(&[(0, "web", 8)])), NONE);
    assert_eq!(full.publish(&with(&[(0, "web", 8), (0, "web", 80), (1, "db", 82)])), [1]);
}

#[test]
fn programs_with_a_management_token_leave_room_for_administration() {
    let mut full = Full::new();
    assert!(full.put(ROOT, "large", LARGE).unwrap_err().ends_with("over 16 KiB cannot use the reserve"));
    let error = (0..200).find_map(|nth| full.put(ROOT, &format!("small{nth}"), 1000).err()).unwrap();
    assert!(error.ends_with("the reserve for administration is used up"), "{error}");
    let tokens: Vec<String> = (0..200).map_while(|_| full.add_token().ok()).collect();
    assert!((5..100).contains(&tokens.len()), "{}", tokens.len());
    for token in &tokens[..2] {
        full.ask(ROOT, &format!("DELETE /v1/acl/token/{}", field(token, "AccessorID")), "").unwrap();
    }
    full.rig.wait(Duration::from_secs(2));
    full.add_token().unwrap();
}

#[test]
fn new_leaders_do_not_grant_room_without_end() {
    let mut full = Full::new();
    let is_closed = |nth| {
        full.rig.server.budget.state = StateMemory::default();
        full.rig.wait(Duration::from_secs(2));
        let before = full.bytes();
        (0..3).for_each(|token| drop(full.lock_all(token, &format!("l{nth}/{token}/"))));
        full.bytes() == before
    };
    assert!((0..100).any(is_closed));
    assert!(full.bytes() < 7 << 20, "{}", full.bytes());
    full.add_token().unwrap();
    // Deletions open the reserve again before they end the shortage.
    (0..10).for_each(|nth| drop(full.ask(ROOT, &format!("DELETE /v1/var/v{nth}"), "").unwrap()));
    full.lock(0, "again").unwrap();
}

#[test]
fn nodes_without_an_agent_count_towards_the_budget_and_leave_the_agents_their_room() {
    let mut full = Full::new();
    let mut register = |nth: u64| {
        let body = format!(r#"{{"Node":"rds{nth}","Address":"192.0.2.9","Service":{{"Service":"db"}}}}"#);
        full.ask(ROOT, "PUT /v1/catalog/register", &body)
    };
    register(0).unwrap();
    let refusal = (1..200).find_map(|nth| register(nth).err()).unwrap();
    assert!(refusal.starts_with("500") && refusal.contains("used up"), "{refusal}");
    full.ask(ROOT, "PUT /v1/catalog/deregister", r#"{"Node":"rds0","ServiceID":"db"}"#).unwrap();
    let conn = full.rig.call("Node.Register", &registration(1, "rds1"));
    full.rig.answer::<Raw>(conn).unwrap();
}

#[test]
fn a_client_token_can_still_drain_and_purge_a_node() {
    let mut full = Full::new();
    full.ask(ROOT, "PUT /v1/acl/policy/all", r#"{"Name":"all","Rules":"node { policy = \"write\" }"}"#).unwrap();
    let token = full.tokens[0].clone();
    for (action, body, level) in [
        ("eligibility", r#"{"Eligibility":"ineligible"}"#, Shortage::Critical),
        ("drain", r#"{"DrainSpec":{}}"#, Shortage::Critical),
        ("purge", "", Shortage::Exhausted),
    ] {
        full.rig.proposed.clear();
        full.ask(&token, &format!("PUT /v1/node/{}/{action}", node_id(0)), body).unwrap();
        let guarded = full.rig.proposed.iter().find(|it| matches!(it, Command::Guarded(_)));
        assert_eq!(guarded.map(refused_from), Some(level), "{action}");
    }
    assert_eq!(full.rig.current_state.load().node_count(), 0);
}
