//! Writes a log with every command, and records the effect of each entry, for `tests/library/released_log.rs`.
//!
//! To record a release, copy this file into `examples/` of a checkout of that release and run there:
//!
//! ```text
//! cargo run --example write_log -- REPOSITORY/tests/released/log/COMMIT
//! ```
//!
//! Never record a release again with a later build. Add new commands at the end of [`entries`], so that the logs of
//! earlier releases remain prefixes of it.
//!
//! The program is one long file so that it can be copied.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{env, fs, io};

use holdfast::internal::base::id::{Index, Term};
use holdfast::internal::state::snapshot::nomad_rows as peer_rows;
use holdfast::internal::state::var::VarOutcome;
use holdfast::internal::state::{ApplyResult, State, snapshot};
use holdfast::internal::wire::entry::catalog::{
    CatalogCheck, CatalogInstance, CatalogRegistration, CatalogRemoval, CatalogStep,
};
use holdfast::internal::wire::entry::check::{CheckList, NodeReport};
use holdfast::internal::wire::entry::consul_acl::{
    ConsulAclChanges, ConsulLink, ConsulNodeIdentity, ConsulPolicy, ConsulRole, ConsulServiceIdentity, ConsulTemplate,
    ConsulToken,
};
use holdfast::internal::wire::entry::consul_auth::{ConsulAuthMethod, ConsulBindingRule, JwtKey};
use holdfast::internal::wire::entry::enrolment::{
    Departures, EnrolledRole, Enrolment, Grant, JoinTerms, JoinTokenRecord, NewAuthority, Renewal,
};
use holdfast::internal::wire::entry::extended::Extended;
use holdfast::internal::wire::entry::guarded::Guarded;
use holdfast::internal::wire::entry::history::{KvVersioned, Versioned};
use holdfast::internal::wire::entry::key::{RecoveryRecord, RootKey};
use holdfast::internal::wire::entry::kv::{KvOp, KvSessionChecks, KvSessionSpec, KvVerb, ReencryptedKey};
use holdfast::internal::wire::entry::liveness::{Contact, LivenessUpdate};
use holdfast::internal::wire::entry::object::ObjectWrite;
use holdfast::internal::wire::entry::prepared::PreparedQuery;
use holdfast::internal::wire::entry::restore::{RestoreBegin, RestoreChunk, RestoreEnd, Scope};
use holdfast::internal::wire::entry::secret::{SecretCopy, WithSecrets};
use holdfast::internal::wire::entry::server::ServerRecord;
use holdfast::internal::wire::entry::service::{InstanceDetails, InstanceName, InstanceSpec, ServicesUpdate};
use holdfast::internal::wire::entry::session::{SessionOpen, SessionStamp};
use holdfast::internal::wire::entry::site::{LinkStage, SiteIdentity, SiteLink, SitesChange};
use holdfast::internal::wire::entry::var::{EncryptedItems, LockName, ReencryptedVar, VarApply, VarOp, VarOpKind};
use holdfast::internal::wire::entry::{Command, Entry};
use holdfast::internal::wire::msgpack::SharedBytes;
use holdfast::wire::body::acl::{AclPolicy, AclPolicyLink, AclRole, AclRoleLink, AclToken, OneTimeToken};
use holdfast::wire::body::health::HealthCondition;
use holdfast::wire::body::namespace::Namespace;
use holdfast::wire::body::node::{DrainStrategy, NodeEvent, go_time};
use holdfast::wire::body::node_pool::NodePool;
use holdfast::wire::body::operator::{AutopilotConfig, SchedulerConfiguration};
use holdfast::wire::body::session::SessionKey;
use holdfast::wire::msgpack::{Bytes, Encoder, Msg, Raw};
use ring::digest::{SHA256, digest};

const SECOND: i64 = 1_000_000_000;
/// Time before the first entry, in nanoseconds since the Unix epoch.
const START: i64 = 1_795_262_155_123_456_789;

#[allow(dead_code, reason = "the test includes this file as a module")]
fn main() -> io::Result<()> {
    let folder = PathBuf::from(env::args_os().nth(1).ok_or_else(|| io::Error::other("usage: write_log FOLDER"))?);
    let (mut state, mut log, mut results) = (State::new(), String::new(), String::new());
    for entry in entries() {
        log += &(hex(&entry.encode()) + "\n");
        results += &(apply(&mut state, &entry).1 + "\n");
    }
    fs::create_dir_all(&folder)?;
    fs::write(folder.join("entries.hex"), log)?;
    fs::write(folder.join("results.txt"), results)?;
    fs::write(folder.join("snapshot.bin"), snapshot_bytes(&state))
}

/// Applies `entry` at the next index. Returns its result, and a line that describes its effect and the new state.
pub fn apply(state: &mut State, entry: &Entry) -> (ApplyResult, String) {
    let applied = state.apply(Index(state.index().0 + 1), Term(1), entry);
    let events = applied.events.iter().map(|event| {
        format!("{} {} {} {} {}\n", event.topic, event.kind, event.namespace, event.key, event.payload.json())
    });
    let keys: Vec<u64> = applied.touched.keys.iter().map(|key| key.0).collect();
    let touched = format!("{keys:?} {:?} {}", applied.touched.vars, applied.touched.everything);
    let line = format!(
        "{} tag={} snapshot={} tables={} nomad={} events={} touched={} rows={} needs={} {}",
        state.index().0,
        entry.command.tag(),
        short_hash(&snapshot_bytes(state)),
        short_hash(&state.table_digests()),
        short_hash(&peer_rows::write(state).flatten().collect::<Vec<u8>>()),
        short_hash(events.collect::<String>().as_bytes()),
        short_hash(touched.as_bytes()),
        state.row_count(),
        state.newest_command(),
        // The recordings have the name that this field had in the releases.
        describe(&applied.result).replace("encrypted: ", "sealed: "),
    );
    (applied.result, line)
}

/// Describes a result without the `Debug` output of any struct, which changes when the struct gains a field.
fn describe(result: &ApplyResult) -> String {
    let outcome = |outcome: &VarOutcome| {
        let (mut text, var) = match outcome {
            VarOutcome::Ok(var) => ("Ok".to_owned(), var),
            VarOutcome::Conflict(var) => ("Conflict".to_owned(), var),
            other => return format!("{other:?}"),
        };
        var.iter().for_each(|var| var.write_json(&mut text));
        text
    };
    match result {
        ApplyResult::Vars(outcomes) => format!("Vars({})", outcomes.iter().map(outcome).collect::<Vec<_>>().join(", ")),
        ApplyResult::Repeated(first) => {
            format!("Repeated({}, {}, {:?}, {})", first.index.0, first.tag, first.finish, describe(&first.result))
        }
        other => format!("{other:?}"),
    }
}

/// Returns the snapshot of `state`.
pub fn snapshot_bytes(state: &State) -> Vec<u8> {
    snapshot::write(state).flatten().collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn short_hash(bytes: &[u8]) -> String {
    hex(&digest(&SHA256, bytes).as_ref()[..6])
}

/// Returns the log. Its first entry has index 1.
pub fn entries() -> Vec<Entry> {
    let mut log = Log::default();
    log.push(Command::Noop);
    fill_every_table(&mut log, "a");
    nodes(&mut log);
    variables(&mut log);
    locks(&mut log);
    acl(&mut log);
    operator(&mut log);
    sessions(&mut log);
    restores(&mut log);
    // Leave rows in every section of the final snapshot, that of an unfinished restore included.
    fill_every_table(&mut log, "z");
    log.push(Command::RestoreBegin(RestoreBegin { id: 9, total_bytes: 100 }));
    log.push(Command::RestoreChunk(RestoreChunk { id: 9, offset: 0, bytes: Bytes(vec![7; 10]) }));
    log.push(Command::DigestMark);
    offsets(&mut log);
    check_and_set(&mut log);
    retired_keys(&mut log);
    consul(&mut log);
    services(&mut log);
    secrets(&mut log);
    for gap in [1_000, 0, 5] {
        log.push(Command::IndexSkip { min_index: log.state.api_index().0 + gap });
    }
    for create_index in [1, 0, 1] {
        let role =
            decoded(AclRole { id: "written".into(), name: "written".into(), create_index, ..AclRole::default() });
        log.push(Command::AclWriteRoles { roles: vec![role] });
    }
    liveness(&mut log);
    purge_nodes(&mut log);
    pingless_liveness(&mut log);
    consul_clients(&mut log);
    log.push(Command::FencesExemptHeld);
    registered_services(&mut log);
    enrolments(&mut log);
    unique_names(&mut log);
    unconfirmed_instances(&mut log);
    check_results(&mut log);
    agentless_nodes(&mut log);
    sessions_with_checks(&mut log);
    defined_checks(&mut log);
    machine_profiles(&mut log);
    batches(&mut log);
    guarded_actions(&mut log);
    consul_acls(&mut log);
    histories(&mut log);
    serf_health(&mut log);
    own_restore(&mut log);
    log.push(Command::ServersMayReturn { ids: names(&["b", "a"]) });
    restore_without_acls(&mut log);
    logins(&mut log);
    catalog_batches(&mut log);
    fair_histories(&mut log);
    migrated_policies(&mut log);
    rebuilds(&mut log);
    replaced_recovery_key(&mut log);
    protected_urls(&mut log);
    recorded_deletions(&mut log);
    extended_catalog(&mut log);
    key_histories(&mut log);
    conditional_erasures(&mut log);
    sites(&mut log);
    prepared_queries(&mut log);
    log.entries
}

/// A log under construction, with one entry per second, and the state that it leads to.
#[derive(Default)]
struct Log {
    entries: Vec<Entry>,
    state: State,
    elapsed_seconds: i64,
    skipped_indexes: u64,
}

impl Log {
    /// Appends a command and returns its index.
    fn push(&mut self, command: Command) -> u64 {
        self.push_in(None, command)
    }

    fn push_in(&mut self, session: Option<SessionStamp>, command: Command) -> u64 {
        self.elapsed_seconds += 1;
        let entry = Entry { time_unix_nanos: self.time_in(0), session, command };
        self.state.apply(Index(self.skipped_indexes + self.entries.len() as u64 + 1), Term(1), &entry);
        self.entries.push(entry);
        self.state.api_index().0
    }

    fn write(&mut self, ops: impl Into<Vec<VarOp>>) -> u64 {
        self.push(Command::VarApply(VarApply { ops: ops.into() }))
    }

    /// Returns the time `seconds` after the last entry.
    fn time_in(&self, seconds: i64) -> i64 {
        START + (self.elapsed_seconds + seconds) * SECOND
    }
}

/// Adds at least one row, named after `name`, to every table.
fn fill_every_table(log: &mut Log, name: &str) {
    let key_id = format!("key-{name}");
    log.push(Command::SigningKeyAdd { key_id: key_id.clone(), public_key: vec![0xf1; 32], create_time: START });
    log.push(register(name));
    log.push(upsert_namespace(name));
    log.push(upsert_pool(name));
    log.write([VarOp { encrypted: Some(encrypted(&key_id)), ..op(VarOpKind::Set, name) }]);
    log.write([acquire(&format!("{name}/lock"), "holder")]);
    log.write([VarOp { fence: 5_000, ..op(VarOpKind::Delete, &format!("{name}/deleted")) }]);
    let root = AclToken { kind: "management".into(), policies: None, roles: None, ..token(&format!("root-{name}")) };
    log.push(Command::AclBootstrap { token: Box::new(root), reset_index: log.state.acl_bootstrap_index().0 });
    log.push(upsert_policy(name));
    log.push(upsert_role(name, name));
    log.push(Command::AclUpsertTokens { tokens: vec![token(name)] });
    log.push(one_time_token(name, log.time_in(3_600)));
    let config = AutopilotConfig { min_quorum: 3, max_trailing_logs: 99, ..AutopilotConfig::default() };
    log.push(Command::AutopilotSet { config, cas: false });
    let config = SchedulerConfiguration { scheduler_algorithm: "spread".into(), ..SchedulerConfiguration::default() };
    log.push(Command::SchedulerSet { config, cas: false });
    log.push(upsert_server(name));
    let session = log.push(open_session(3_600, ""));
    log.push_in(stamp(session, 1, 1), upsert_namespace(name));
}

fn nodes(log: &mut Log) {
    let event = |message: &str| NodeEvent {
        message: message.into(),
        subsystem: "Driver".into(),
        details: Some(pairs(&[("driver", "exec")])),
        ..NodeEvent::default()
    };
    let status = |status: &str, updated_at, expected_modify_index| Command::NodeUpdateStatus {
        node_id: "b".into(),
        status: status.into(),
        event: (status == "down").then(|| event("Node heartbeat missed")),
        updated_at,
        identity_signing_key_id: "key-a".into(),
        expected_modify_index,
    };
    let drain = |strategy, mark_eligible| Command::NodeUpdateDrain {
        node_id: "b".into(),
        strategy,
        mark_eligible,
        meta: pairs(&[("reason", "kernel")]),
        accessor_id: "token:a".into(),
    };
    let strategy = DrainStrategy { deadline: 60 * SECOND, ignore_system_jobs: true, ..DrainStrategy::default() };
    log.push(register("b"));
    log.push(Command::NodeRegister { node: Raw([0xc1].into()) });
    let ready = log.push(status("ready", 1_795_262_000, None));
    log.push(status("down", 0, Some(ready - 1)));
    log.push(status("down", 0, Some(ready)));
    log.push(register("b"));
    log.push(drain(Some(strategy.clone()), false));
    log.push(drain(None, true));
    log.push(drain(Some(strategy), false));
    log.push(Command::NodeDrainComplete { node_id: "b".into() });
    log.push(Command::NodeUpdateEligibility { node_id: "b".into(), eligibility: "eligible".into() });
    log.push(Command::NodeEmitEvents { events: [("b".to_owned(), vec![event("one"), event("two")])].into() });
    log.push(Command::NodeDeregister { node_ids: names(&["b", "unknown"]) });
    log.push(Command::NodeDeregister { node_ids: names(&["b"]) });
}

fn variables(log: &mut Log) {
    let written = log.write([op(VarOpKind::Set, "x"), op(VarOpKind::Cas, "y")]);
    log.write([op(VarOpKind::Set, "y"), VarOp { check_index: written - 1, ..op(VarOpKind::Cas, "x") }]);
    log.write([VarOp { check_index: written, ..op(VarOpKind::DeleteCas, "y") }]);
    let fenced = log.write([VarOp { check_index: written, fence: 700, ..op(VarOpKind::Cas, "x") }]);
    log.push(Command::RootKeyAdd(RootKey {
        key_id: "key-b".into(),
        public_key: Bytes(vec![0xf2; 32]),
        create_time: START + 1,
        rekey: true,
    }));
    let item = ReencryptedVar {
        namespace: "default".into(),
        path: "x".into(),
        modify_index: fenced,
        encrypted: encrypted("key-b"),
    };
    log.push(Command::VarReseal { items: vec![item] });
    log.write([op(VarOpKind::Delete, "x")]);
    log.write([VarOp { fence: 699, ..op(VarOpKind::Set, "x") }]);
    log.push(Command::FencesForget { namespace: "default".into() });
    log.write([VarOp { fence: 699, ..op(VarOpKind::Set, "x") }]);
}

fn locks(log: &mut Log) {
    let lock = |id: &str| LockName { namespace: "default".into(), path: "x".into(), lock_id: id.into() };
    log.write([VarOp { keep_items: true, encrypted: None, ..acquire("x", "first") }]);
    log.write([acquire("x", "second")]);
    log.push(Command::LockRenew(lock("first")));
    log.push(Command::LockRenew(lock("second")));
    log.push(Command::LocksGrace { grace: 30 * SECOND });
    log.push(Command::LocksExpire { locks: vec![lock("first")] });
    log.elapsed_seconds += 60;
    log.push(Command::LocksExpire { locks: vec![lock("first")] });
    let release = VarOp { lock_id: "second".into(), ..op(VarOpKind::LockRelease, "x") };
    log.write([acquire("x", "second")]);
    log.write([release.clone()]);
    log.write([release]);
    log.write([acquire("x", "third")]);
    log.push(Command::LockBreak { namespace: "default".into(), path: "x".into() });
}

fn acl(log: &mut Log) {
    log.push(Command::AclBootstrap { token: Box::new(token("again")), reset_index: 0 });
    log.push(upsert_policy("b"));
    log.push(upsert_role("b", "a"));
    log.push(upsert_role("b", "b"));
    let expiring = AclToken { expiration_time: Some(go_time(log.time_in(9))), expiration_ttl: SECOND, ..token("c") };
    log.push(Command::AclUpsertTokens { tokens: vec![token("b"), expiring] });
    log.push(one_time_token("b", log.time_in(9)));
    log.push(Command::OneTimeTokenTake { secret_id: "once-b".into() });
    log.push(Command::OneTimeTokenTake { secret_id: "once-b".into() });
    log.push(one_time_token("b", log.time_in(9)));
    log.elapsed_seconds += 60;
    log.push(Command::OneTimeTokensExpire);
    log.push(Command::AclExpireTokens { accessor_ids: names(&["b", "c"]) });
    log.push(Command::AclDeleteTokens { accessor_ids: names(&["b"]) });
    log.push(Command::AclDeleteRoles { ids: names(&["b"]) });
    log.push(Command::AclDeletePolicies { names: names(&["b"]) });
}

fn operator(log: &mut Log) {
    log.push(upsert_namespace("b"));
    log.push(Command::NamespaceDelete { names: names(&["b", "default"]) });
    log.push(Command::NamespaceDelete { names: names(&["b"]) });
    log.push(upsert_pool("b"));
    log.push(Command::NodePoolDelete { names: names(&["b", "unknown"]) });
    log.push(Command::NodePoolDelete { names: names(&["b"]) });
    log.push(upsert_server("b"));
    log.push(Command::ServerRemove { id: "b".into() });
    log.push(Command::SigningKeyAdd { key_id: "key-c".into(), public_key: vec![0xf3; 32], create_time: START + 2 });
    // Try to delete a key that is in use, the active key, and an unused key.
    for key_id in ["key-a", "key-c", "key-b"] {
        log.push(Command::RootKeyDelete { key_id: key_id.into() });
    }
    // The second check-and-set of each pair conflicts, because the first has changed the index.
    let autopilot = AutopilotConfig { min_quorum: 5, ..(*log.state.autopilot_config()).clone() };
    let scheduler = SchedulerConfiguration { pause_eval_broker: true, ..(*log.state.scheduler_config()).clone() };
    for _ in 0..2 {
        log.push(Command::AutopilotSet { config: autopilot.clone(), cas: true });
        log.push(Command::SchedulerSet { config: scheduler.clone(), cas: true });
    }
}

fn sessions(log: &mut Log) {
    let set = || Command::VarApply(VarApply { ops: vec![op(VarOpKind::Set, "in-session")] });
    let (id, own) = (log.push(open_session(600, "")), log.push(open_session(30, "a")));
    log.push_in(stamp(id, 1, 1), set());
    log.push_in(stamp(id, 1, 1), set());
    log.push_in(stamp(id, 1, 1), Command::Noop);
    let waiting = stamp(id, 2, 2).map(|stamp| SessionStamp { finish: [1, 2].into(), forgets_refusal: true, ..stamp });
    log.push_in(waiting.clone(), Command::NodePoolDelete { names: names(&["late"]) });
    log.push(upsert_pool("late"));
    for _ in 0..2 {
        log.push_in(waiting.clone(), Command::NodePoolDelete { names: names(&["late"]) });
    }
    log.push_in(stamp(id, 1, 1), set());
    log.push(Command::SessionKeepAlive { id });
    log.elapsed_seconds += 60;
    log.push(Command::SessionsExpire { ids: vec![id, own] });
    log.push(Command::SessionClose { id });
    log.push_in(stamp(id, 3, 3), set());
}

/// Restores two snapshots of another cluster: one that has only a session, and one with every table, whose indexes are
/// above those of this log.
fn restores(log: &mut Log) {
    let mut other = Log::default();
    other.push(open_session(3_600, ""));
    let almost_empty = snapshot_bytes(&other.state);
    other.skipped_indexes = 1_000;
    fill_every_table(&mut other, "saved");
    other.push(Command::RestoreBegin(RestoreBegin { id: 8, total_bytes: 1 }));
    for (id, bytes) in [(1, almost_empty), (2, snapshot_bytes(&other.state))] {
        log.push(Command::RestoreBegin(RestoreBegin { id, total_bytes: bytes.len() as u64 }));
        for (nth, chunk) in bytes.chunks(1_000).enumerate() {
            log.push(Command::RestoreChunk(RestoreChunk {
                id,
                offset: nth as u64 * 1_000,
                bytes: Bytes(chunk.into()),
            }));
        }
        let sha256 = Bytes(digest(&SHA256, &bytes).as_ref().into());
        log.push(Command::RestoreEnd(RestoreEnd { id: id + 10, sha256: sha256.clone() }));
        log.push(Command::RestoreEnd(RestoreEnd { id, sha256 }));
    }
}

/// Sets the calendar, restores a snapshot with a raised index, and writes to every table under both offsets.
fn offsets(log: &mut Log) {
    log.push(Command::CalendarSet { offset: 7_200 * SECOND });
    let mut other = Log::default();
    fill_every_table(&mut other, "saved");
    let bytes = snapshot_bytes(&other.state);
    let end = RestoreEnd { id: 3, sha256: Bytes(digest(&SHA256, &bytes).as_ref().into()) };
    log.push(Command::RestoreBegin(RestoreBegin { id: 3, total_bytes: bytes.len() as u64 }));
    log.push(Command::RestoreChunk(RestoreChunk { id: 3, offset: 0, bytes: Bytes(bytes) }));
    log.push(Command::RestoreFinish { end, min_index: 1 << 40 });
    fill_every_table(log, "raised");
    log.push(Command::IndexRaise { min_index: 1 << 41 });
}

/// Creates, updates and deletes a policy, a role and a namespace by check-and-set. Repeating each write has no effect.
fn check_and_set(log: &mut Log) {
    let name = || "checked".to_owned();
    let policy = decoded(AclPolicy { name: name(), ..AclPolicy::default() });
    let role = decoded(AclRole { id: name(), name: name(), ..AclRole::default() });
    let namespace = decoded(Namespace { name: name(), ..Namespace::default() });
    for (put, delete) in [
        (ObjectWrite::PutPolicy(Box::new(policy)), ObjectWrite::DeletePolicy(name())),
        (ObjectWrite::PutRole(Box::new(role)), ObjectWrite::DeleteRole(name())),
        (ObjectWrite::PutNamespace(Box::new(namespace)), ObjectWrite::DeleteNamespace(name())),
    ] {
        let mut check_index = 0;
        for write in [put.clone(), put, delete] {
            let command = Command::CheckAndSet { check_index, write };
            log.push(command.clone());
            check_index = log.state.api_index().0;
            log.push(command);
        }
    }
}

fn retired_keys(log: &mut Log) {
    log.push(Command::KeysRetire { key_ids: names(&["first", "second"]) });
}

/// Consul's keys and sessions.
fn consul(log: &mut Log) {
    let op = |verb, key: &str, session: &str| KvOp {
        verb,
        key: key.into(),
        encrypted: verb.writes().then(|| encrypted("key-a")),
        flags: u64::MAX,
        session: session.into(),
        ..KvOp::default()
    };
    for (id, seconds, deletes) in [("short", 5, true), ("long", 600, false), ("destroyed", 600, false)] {
        log.push(Command::KvSessionCreate(KvSessionSpec {
            id: id.into(),
            name: "patroni".into(),
            node: "db1".into(),
            ttl_text: "15.0s".into(),
            lifetime: seconds * SECOND,
            lock_delay: 15 * SECOND,
            deletes,
            owner: "a".into(),
        }));
        log.push(Command::KvApply(op(KvVerb::Lock, &format!("held/{id}"), id)));
    }
    let index = log.push(Command::KvApply(op(KvVerb::Set, "plain", "")));
    log.push(Command::KvApply(op(KvVerb::Set, "plain", "")));
    log.push(Command::KvApply(op(KvVerb::Cas, "plain", "")));
    log.push(Command::KvApply(op(KvVerb::Lock, "plain", "unknown")));
    let items = vec![ReencryptedKey { key: "plain".into(), modify_index: index, encrypted: encrypted("key-z") }];
    log.push(Command::KvReseal { items });
    let ops = vec![
        op(KvVerb::CheckSession, "held/long", "long"),
        KvOp { index, ..op(KvVerb::CheckIndex, "plain", "") },
        op(KvVerb::CheckNotExists, "tree/a", ""),
        op(KvVerb::Cas, "tree/a", ""),
        op(KvVerb::Lock, "tree/b", "long"),
        op(KvVerb::Unlock, "tree/b", "long"),
        op(KvVerb::DeleteCas, "missing", ""),
        op(KvVerb::Delete, "tree/a", ""),
        op(KvVerb::DeleteTree, "tree/", ""),
    ];
    log.push(Command::KvTxn { ops: ops.clone() });
    let session = log.push(open_session(60, ""));
    log.push_in(stamp(session, 1, 1), Command::KvTxn { ops });
    log.push_in(stamp(session, 2, 1), Command::KvTxn { ops: vec![op(KvVerb::CheckNotExists, "plain", "")] });
    log.push(Command::KvSessionRenew { id: "long".into() });
    log.push(Command::KvSessionDestroy { id: "destroyed".into() });
    log.push(Command::KvSessionsExpire { ids: vec!["long".into(), "short".into()] });
    log.push(Command::KvGrace { grace: 900 * SECOND });
}

/// Adds agents in every `Contact` state. Two instances stay healthy when many agents fall silent together, and another
/// instance then takes over the tag of one of them.
fn liveness(log: &mut Log) {
    let name = |id: &str| InstanceName { namespace: "default".into(), service: "db".into(), id: id.into() };
    let spec = |id: &str, tag: &str| InstanceSpec { tags: vec![tag.into()], name: name(id), ..Default::default() };
    let (mut updates, mut promotion) = (Vec::new(), ServicesUpdate::default());
    for (id, contact) in [
        ("primary", Contact::MassSilent),
        ("standby", Contact::MassSilent),
        ("silent", Contact::Silent),
        ("stopped", Contact::Stopped),
        ("downgraded", Contact::Silent),
        ("heard", Contact::Heard),
    ] {
        log.push(register_with(id, ("holdfast.pings", "true")));
        let (node_id, node_index) = (std::sync::Arc::<str>::from(id), log.state.api_index().0);
        log.push(Command::NodeUpdateStatus {
            node_id: id.into(),
            status: "ready".into(),
            event: None,
            updated_at: 0,
            identity_signing_key_id: String::new(),
            expected_modify_index: None,
        });
        let first =
            ServicesUpdate { node_id: node_id.clone(), node_index, put: vec![spec(id, id)], ..Default::default() };
        log.push(Command::ServicesUpdate(first.clone()));
        let heard_index = log.state.api_index().0;
        promotion = ServicesUpdate { revision: heard_index, put: vec![spec(id, "primary")], ..first };
        updates.push(LivenessUpdate { node_id, node_index, contact, slack_secs: 8, keep: vec![name(id)], heard_index });
    }
    log.push(Command::LivenessSet { updates });
    log.push(Command::ServicesUpdate(promotion));
    log.push(register("downgraded"));
}

/// Agents that send only heartbeats. One registers again as it was, and one after its upgrade.
fn pingless_liveness(log: &mut Log) {
    for id in ["pingless", "upgraded"] {
        log.push(register(id));
        let (node_index, contact) = (log.state.api_index().0, Contact::MassSilent);
        let updates = vec![LivenessUpdate { node_id: id.into(), node_index, contact, ..Default::default() }];
        log.push(Command::LivenessSetAny { updates });
    }
    log.push(register("pingless"));
    log.push(register_with("upgraded", ("holdfast.pings", "true")));
}

/// An instance with details, which it keeps through a change of health.
fn registered_services(log: &mut Log) {
    log.push(register("registrar"));
    let name = InstanceName { namespace: "default".into(), service: "Main_db".into(), id: "Main_db-1".into() };
    let (put, node_index) = (vec![InstanceSpec { name, ..Default::default() }], log.state.api_index().0);
    let mut update = ServicesUpdate { node_id: "registrar".into(), node_index, put, ..Default::default() };
    let mut details = InstanceDetails::default();
    details.id.push_str("main/pg1");
    details.meta.insert("version".into(), "17".into());
    log.push(Command::ServicesRegister { update: update.clone(), details: [("Main_db-1".into(), details)].into() });
    (update.revision, update.put[0].failure) = (log.state.api_index().0, Some("HTTP 503".into()));
    log.push(Command::ServicesUpdate(update));
}

/// Instances of services, and the commands of nodes and namespaces that affect them.
fn services(log: &mut Log) {
    let name = |id: &str| InstanceName { namespace: "shop".into(), service: "web".into(), id: id.into() };
    let spec = |id: &str, failure: Option<&str>| InstanceSpec {
        address: "192.0.2.1".into(),
        port: 8080,
        tags: vec!["blue".into(), id.into()],
        failure: failure.map(Into::into),
        name: name(id),
    };
    log.push(upsert_namespace("shop"));
    for node_id in ["kept", "removed"] {
        log.push(register(node_id));
        let node_index = log.state.api_index().0;
        let [first, second, third] = [1, 2, 3].map(|nth| format!("web-{node_id}{nth}"));
        let put = vec![spec(&first, None), spec(&second, Some("connection refused")), spec(&third, None)];
        let update = ServicesUpdate { node_id: node_id.into(), node_index, revision: 0, put, remove: Vec::new() };
        log.push(Command::ServicesUpdate(update.clone()));
        let revision = log.state.api_index().0;
        log.push(Command::ServicesUpdate(update.clone()));
        log.push(Command::NodeUpdateStatus {
            node_id: node_id.into(),
            status: "ready".into(),
            event: None,
            updated_at: 0,
            identity_signing_key_id: String::new(),
            expected_modify_index: None,
        });
        let (put, remove) = (vec![spec(&first, Some("HTTP 503")), spec(&second, None)], vec![name(&third)]);
        log.push(Command::ServicesUpdate(ServicesUpdate { revision, put, remove, ..update }));
    }
    log.push(Command::ServiceDelete(name("web-removed1")));
    log.push(Command::ServiceDelete(name("web-unknown")));
    log.push(Command::NodeDeregister { node_ids: names(&["removed"]) });
    log.push(Command::NodeUpdateDrain {
        node_id: "kept".into(),
        strategy: Some(DrainStrategy::default()),
        mark_eligible: false,
        meta: BTreeMap::new(),
        accessor_id: "a".into(),
    });
    log.push(Command::NodeDrainComplete { node_id: "kept".into() });
    log.push(Command::NamespaceDelete { names: names(&["shop"]) });
}

/// Converts every kind of secret, then writes secrets as they are and as digests, and restores an unconverted snapshot.
fn secrets(log: &mut Log) {
    let digest_of = |secret: &str| format!("\u{1}{}", hex(digest(&SHA256, secret.as_bytes()).as_ref()));
    let copy = |holder: &str, secret: &str, key_id: &str| {
        let mut copy = SecretCopy::default();
        (copy.holder, copy.digest, copy.encrypted) = (holder.into(), digest_of(secret).into(), encrypted(key_id));
        copy
    };
    let renew = |id: &str| {
        Command::LockRenew(LockName { namespace: "default".into(), path: "converted".into(), lock_id: id.into() })
    };
    fill_every_table(log, "before");
    let id = log.push(open_session(600, ""));
    let first = || Command::VarApply(VarApply { ops: vec![acquire("converted", "first")] });
    log.push_in(stamp(id, 1, 1), first());
    let continuation = &b"\x94\x07\xa7default\xa9converted\xa5first"[..];
    log.push_in(stamp(id, 2, 1).map(|stamp| SessionStamp { finish: continuation.into(), ..stamp }), renew("first"));
    let unconverted = snapshot_bytes(&log.state);
    log.push(Command::SecretsConvert);
    log.push_in(stamp(id, 1, 1), first());
    log.push(renew("first"));
    log.push(renew(&digest_of("first")));
    fill_every_table(log, "after");
    let mut with = WithSecrets::default();
    *with.command = Command::VarApply(VarApply { ops: vec![acquire("new", &digest_of("second"))] });
    with.copies = vec![copy("ldefault\0new", "second", "key-a"), copy("ldefault\0free", "second", "key-a")];
    log.push(Command::WithSecrets(with));
    let copies = vec![copy("ldefault\0converted", "first", "key-z"), copy("ldefault\0new", "another", "key-z")];
    log.push(Command::SecretsReseal { copies });
    log.push(Command::RestoreBegin(RestoreBegin { id: 60, total_bytes: unconverted.len() as u64 }));
    let sha256 = Bytes(digest(&SHA256, &unconverted).as_ref().into());
    log.push(Command::RestoreChunk(RestoreChunk { id: 60, offset: 0, bytes: Bytes(unconverted) }));
    log.push(Command::RestoreFinish { end: RestoreEnd { id: 60, sha256 }, min_index: 0 });
    log.push(Command::LockBreak { namespace: "default".into(), path: "new".into() });
}

fn purge_nodes(log: &mut Log) {
    let purge = |index| Command::NodesPurge { nodes: [("gone".to_owned(), index), ("unknown".to_owned(), 1)].into() };
    log.push(register("gone"));
    let registered = log.state.api_index().0;
    log.push(purge(registered));
    log.push(Command::NodeUpdateStatus {
        node_id: "gone".into(),
        status: "down".into(),
        event: None,
        updated_at: 0,
        identity_signing_key_id: String::new(),
        expected_modify_index: None,
    });
    let down = log.state.api_index().0;
    log.push(purge(registered));
    log.push(purge(down));
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn pairs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// Returns `value` as a decoder returns it, with an explicit nil in every `Raw` field that was left empty.
fn decoded<T: Msg>(value: T) -> T {
    T::from_bytes(&value.to_bytes()).expect("a value decodes from its own encoding")
}

fn register(id: &str) -> Command {
    register_with(id, ("nomad.version", "2.0.5"))
}

fn register_with(id: &str, attribute: (&str, &str)) -> Command {
    let (secret, name) = (format!("secret-{id}"), format!("host-{id}"));
    let texts = [
        ("ID", id),
        ("SecretID", &secret),
        ("Name", &name),
        ("Datacenter", "dc1"),
        ("NodePool", "gpu"),
        ("NodeClass", "large"),
        ("HTTPAddr", "192.0.2.1:4646"),
        ("Status", "initializing"),
        ("UnknownField", "kept"),
    ];
    let mut e = Encoder::new();
    e.map(texts.len() + 1);
    texts.iter().flat_map(|(key, value)| [key, value]).for_each(|text| e.str(text));
    e.str("Attributes");
    pairs(&[attribute, ("unique.hostname", &name)]).encode(&mut e);
    Command::NodeRegister { node: Raw(e.out.into()) }
}

fn encrypted(key_id: &str) -> EncryptedItems {
    EncryptedItems { key_id: key_id.into(), bytes: SharedBytes([&[0xff, 0], key_id.as_bytes()].concat().into()) }
}

fn op(kind: VarOpKind, path: &str) -> VarOp {
    let has_items = matches!(kind, VarOpKind::Set | VarOpKind::Cas | VarOpKind::LockAcquire);
    let encrypted = has_items.then(|| encrypted("key-a"));
    VarOp { kind, namespace: "default".into(), path: path.into(), encrypted, ..VarOp::default() }
}

fn acquire(path: &str, lock_id: &str) -> VarOp {
    let (lock_id, owner) = (lock_id.to_owned(), format!("owner-{lock_id}"));
    VarOp { lock_id, owner, ttl: 15 * SECOND, lock_delay: 5 * SECOND, ..op(VarOpKind::LockAcquire, path) }
}

fn token(accessor_id: &str) -> AclToken {
    decoded(AclToken {
        accessor_id: accessor_id.into(),
        secret_id: format!("secret-{accessor_id}"),
        name: format!("token-{accessor_id}"),
        kind: "client".into(),
        policies: Some(names(&["a"])),
        roles: Some(vec![AclRoleLink { id: "a".into(), name: "role-a".into() }]),
        global: true,
        create_time: go_time(START),
        ..AclToken::default()
    })
}

fn one_time_token(accessor_id: &str, expires_at: i64) -> Command {
    let token = OneTimeToken {
        one_time_secret_id: format!("once-{accessor_id}"),
        accessor_id: accessor_id.into(),
        expires_at: go_time(expires_at),
        ..OneTimeToken::default()
    };
    Command::OneTimeTokenUpsert { token }
}

fn upsert_policy(name: &str) -> Command {
    let rules = r#"namespace "default" { policy = "read" }"#.to_owned();
    let policy = AclPolicy { name: name.into(), description: "A policy".into(), rules, ..AclPolicy::default() };
    Command::AclUpsertPolicies { policies: vec![decoded(policy)] }
}

fn upsert_role(id: &str, name: &str) -> Command {
    let policies = Some(vec![AclPolicyLink { name: "a".into() }]);
    let role = AclRole { id: id.into(), name: format!("role-{name}"), policies, ..AclRole::default() };
    Command::AclUpsertRoles { roles: vec![decoded(role)] }
}

fn upsert_namespace(name: &str) -> Command {
    let namespace = Namespace { name: name.into(), meta: Some(pairs(&[("team", "ops")])), ..Namespace::default() };
    Command::NamespaceUpsert { namespaces: vec![decoded(namespace)] }
}

fn upsert_pool(name: &str) -> Command {
    let pool = NodePool { name: name.into(), node_identity_ttl: 3_600 * SECOND, ..NodePool::default() };
    Command::NodePoolUpsert { pools: vec![decoded(pool)] }
}

fn upsert_server(id: &str) -> Command {
    Command::ServerUpsert(ServerRecord {
        id: id.into(),
        replica: 77,
        name: format!("server-{id}"),
        datacenter: "dc1".into(),
        rpc_addr: "192.0.2.2:4647".into(),
        http_addr: "192.0.2.2:4646".into(),
        build: "1.0.0".into(),
        ..ServerRecord::default()
    })
}

fn open_session(ttl_seconds: i64, server_id: &str) -> Command {
    Command::SessionOpen(SessionOpen {
        key: SessionKey(vec![0xab; 16]),
        ttl: ttl_seconds * SECOND,
        name: "worker".into(),
        server_id: server_id.into(),
        accessor_id: "a".into(),
    })
}

fn stamp(session: u64, sequence: u64, acknowledged_below: u64) -> Option<SessionStamp> {
    Some(SessionStamp { session, sequence, acknowledged_below, ..SessionStamp::default() })
}

fn consul_clients(log: &mut Log) {
    let op = |verb, key: &str| KvOp { verb, key: key.into(), ..KvOp::default() };
    log.push(Command::KvTombstonesStart);
    for node in ["tied", "lost"] {
        log.push(register(node));
    }
    for node in [Some("tied"), Some("lost"), Some("unknown"), None] {
        let spec = KvSessionSpec { id: node.unwrap_or("untied").into(), ..KvSessionSpec::default() };
        log.push(Command::KvSessionOpen { spec, node_id: node.map(Into::into) });
    }
    log.push(Command::NodeDeregister { node_ids: vec!["lost".into()] });
    log.push(Command::KvSessionsExpire { ids: vec!["lost".into(), "tied".into(), "untied".into()] });
    let verbs = [KvVerb::GetOrEmpty, KvVerb::Set, KvVerb::Get, KvVerb::GetTree];
    let session = log.push(open_session(60, ""));
    log.push_in(stamp(session, 1, 1), Command::KvTransact { ops: verbs.map(|verb| op(verb, "tree/a")).into() });
    log.push(Command::KvTransact { ops: verbs.map(|verb| op(verb, "tree/b")).into() });
    log.push(Command::KvTransact { ops: vec![op(KvVerb::Lock, "none"), op(KvVerb::Get, "none")] });
    for permitted in [Vec::new(), vec!["tree/".to_owned()]] {
        log.push(Command::KvDeleteTree { op: KvOp { index: 1, ..op(KvVerb::DeleteTree, "tree") }, permitted });
    }
}

fn enrolments(log: &mut Log) {
    let mut generation = 0;
    for nth in 0..3 {
        let mut new = NewAuthority::default();
        (new.certificate, new.cross_certificate, new.key) =
            (format!("ca-{nth}"), "x".repeat(nth), format!("key-{nth}"));
        (new.lifetime_secs, new.replaces) = (600, generation);
        generation = log.push(Command::AuthorityReplace(new.clone()));
        log.push(Command::AuthorityReplace(new));
    }
    for (digest, role) in [("a", EnrolledRole::Agent), ("s", EnrolledRole::Server), ("r", EnrolledRole::Server)] {
        let mut token = JoinTokenRecord::default();
        (token.digest, token.role, token.is_reusable) = (digest.into(), role, role == EnrolledRole::Agent);
        (token.policy, token.expires) = ("agents".into(), START / SECOND + 86_400);
        let policy = token.is_reusable.then(|| decoded(AclPolicy { name: "agents".into(), ..AclPolicy::default() }));
        log.push(Command::JoinTokenAdd { token, policy: policy.map(Box::new) });
    }
    log.push(Command::JoinTokenRevoke { id: "r".into() });
    // The second server's token is used, the third's is revoked, and the second agent replaces the first.
    for (id, join_token) in [("s1", "s"), ("s1", "s"), ("s2", "s"), ("s3", "r"), ("a1", "a"), ("a2", "a"), ("p", "")] {
        let mut row = Enrolment::default();
        (row.id, row.name, row.join_token) = (id.into(), id.into(), join_token.into());
        row.role = match join_token {
            "a" => EnrolledRole::Agent,
            "" => EnrolledRole::Profile,
            _ => EnrolledRole::Server,
        };
        let token = (row.role != EnrolledRole::Server).then(|| {
            (row.machine_id, row.accessor_id) = ("enrolled".into(), id.into());
            decoded(AclToken {
                accessor_id: id.into(),
                secret_id: format!("secret-{id}"),
                create_time: go_time(START),
                ..AclToken::default()
            })
        });
        log.push(Command::Enrol { enrolment: Box::new(row), token: token.map(Box::new) });
    }
    let mut renewal = Renewal::default();
    (renewal.id, renewal.server_id) = ("s1".into(), "a".into());
    (renewal.expires, renewal.generation) = (START / SECOND + 600, generation);
    log.push(Command::EnrolmentRenew(renewal));
    log.push(register("enrolled"));
    for id in ["a2", "a2", "unknown"] {
        log.push(Command::EnrolmentRevoke { id: id.into() });
    }
    log.push(Command::AuthoritiesRetire);
}

fn unique_names(log: &mut Log) {
    for (digest, role) in [("many", EnrolledRole::Agent), ("one", EnrolledRole::Server)] {
        let mut token = JoinTokenRecord::default();
        (token.digest, token.role, token.is_reusable) = (digest.into(), role, role == EnrolledRole::Agent);
        token.expires = START / SECOND + 86_400;
        log.push(Command::JoinTokenAdd { token, policy: None });
    }
    let acl_token = |id: &str| {
        let (accessor_id, secret_id) = (id.into(), format!("secret-{id}"));
        Box::new(decoded(AclToken { accessor_id, secret_id, create_time: go_time(START), ..AclToken::default() }))
    };
    // Enrolments `w2` and `t1` reuse a name without replacing its holder. `w4` is a new key for the node of `w3`.
    for (id, name, node, replaces) in [
        ("w1", "web", "first", &[][..]),
        ("w2", "WEB", "second", &[]),
        ("w3", "WEB", "second", &["w1"]),
        ("w3", "WEB", "second", &["w1"]),
        ("w4", "other", "second", &["w3"]),
        ("t1", "S1", "", &[]),
        ("t2", "S1", "", &["s1"]),
    ] {
        let (mut row, is_agent) = (Enrolment::default(), !node.is_empty());
        (row.id, row.name, row.machine_id) = (id.into(), name.into(), node.into());
        (row.role, row.join_token) =
            if is_agent { (EnrolledRole::Agent, "many".into()) } else { (EnrolledRole::Server, "one".into()) };
        row.accessor_id = if is_agent { id.into() } else { String::new() };
        let (token, replaces) = (is_agent.then(|| acl_token(id)), replaces.iter().map(ToString::to_string).collect());
        log.push(Command::EnrolReplacing { enrolment: Box::new(row), token, replaces });
        if id == "w1" {
            log.push(register(node));
        }
    }
    for (id, join_token) in [("w4", "many"), ("w4", "a"), ("w1", "many")] {
        let (id, join_token) = (id.into(), join_token.into());
        log.push(Command::EnrolmentTokenReplace { id, join_token, token: acl_token("renewed") });
    }
}

/// Adds unconfirmed instances, whose agents fell silent together. Other instances take over one tag and one address
/// before the liveness update, and again after it. One instance stays unconfirmed.
fn unconfirmed_instances(log: &mut Log) {
    let name = |id: &str| InstanceName { namespace: "default".into(), service: "pay".into(), id: id.into() };
    let publish = |log: &mut Log, id: &str, tag: &str, port: u16| {
        let (node_index, tags) = (log.state.node(id).map_or(0, |node| node.create_index), vec![tag.into()]);
        let put = vec![InstanceSpec { name: name(id), address: "192.0.2.83".into(), port, tags, failure: None }];
        log.push(Command::ServicesUpdate(ServicesUpdate { node_id: id.into(), node_index, put, ..Default::default() }));
    };
    let start = |log: &mut Log, id: &str, tag: &str, port: u16| {
        log.push(register_with(id, ("holdfast.pings", "true")));
        let (node_id, node_index) = (std::sync::Arc::<str>::from(id), log.state.api_index().0);
        log.push(Command::NodeUpdateStatus {
            node_id: id.into(),
            status: "ready".into(),
            event: None,
            updated_at: 0,
            identity_signing_key_id: String::new(),
            expected_modify_index: None,
        });
        publish(log, id, tag, port);
        let (contact, heard_index) = (Contact::MassSilent, log.state.api_index().0);
        LivenessUpdate { node_id, node_index, contact, slack_secs: 0, keep: vec![name(id)], heard_index }
    };
    let ids = ["u1", "u2", "u3", "u4", "u5", "u6"];
    let updates: Vec<_> = ids.into_iter().zip(1..).map(|(id, port)| start(log, id, id, port)).collect();
    let mut ended = vec![start(log, "early", "u1", 2), updates[5].clone()];
    log.push(Command::LivenessSetUnconfirmed { updates });
    ended.push(start(log, "late", "u3", 4));
    let updates =
        ended.into_iter().map(|update| LivenessUpdate { contact: Contact::Silent, keep: Vec::new(), ..update });
    log.push(Command::LivenessSetUnconfirmed { updates: updates.collect() });
}

/// The checks of instances and of their nodes. A node's check fails and passes again, and another node is removed.
fn check_results(log: &mut Log) {
    let list = |statuses: &[u64]| {
        let mut e = Encoder::new();
        for (number, status) in (1..).zip(statuses) {
            e.array(7);
            ["", "up"].into_iter().for_each(|text| e.str(text));
            e.u64(number);
            ["http", "http://192.0.2.84/"].into_iter().for_each(|text| e.str(text));
            e.u64(*status);
            e.str("status 429\nbusy");
        }
        CheckList::from_bytes(&Bytes(e.out).to_bytes()).expect("a valid list")
    };
    let report = |status: u64| {
        let (mut report, mut condition) = (NodeReport::default(), HealthCondition::default());
        condition.name.push_str("reload_refused");
        (report.checks, report.conditions) = (list(&[status]), vec![condition]);
        Some(Box::new(report))
    };
    for node_id in ["checked", "checked-and-removed"] {
        log.push(register(node_id));
        let node_index = log.state.api_index().0;
        let ids = [1, 2].map(|nth| format!("{node_id}{nth}"));
        let name = |id: &str| InstanceName { namespace: "default".into(), service: "cart".into(), id: id.into() };
        let mut put: Vec<_> = ids.iter().map(|id| InstanceSpec { name: name(id), ..Default::default() }).collect();
        let (mut checks, mut revision) = (BTreeMap::from([(ids[0].clone(), list(&[0, 1]))]), 0);
        for status in [0, 2, 1] {
            let (put, checks) = (std::mem::take(&mut put), std::mem::take(&mut checks));
            let update = ServicesUpdate { node_id: node_id.into(), node_index, revision, put, remove: Vec::new() };
            log.push(Command::ServicesCheck { update, details: BTreeMap::new(), checks, report: report(status) });
            revision = log.state.api_index().0;
        }
    }
    log.push(Command::NodeDeregister { node_ids: names(&["checked-and-removed"]) });
}

/// Returns a registration of the instance `db1` with a check, and of a check of its node, which have this status.
fn catalog_registration(node: &str, address: &str, status: &str) -> Box<CatalogRegistration> {
    let (mut new, mut instance) = (CatalogRegistration::default(), CatalogInstance::default());
    (instance.name, instance.port, instance.details.id) = ("db".into(), 5432, "db1".into());
    (new.node, new.node_id, new.address) = (node.into(), format!("id-of-{node}"), address.into());
    (new.datacenter, new.instance) = ("dc1".into(), Some(instance));
    for (id, service_id) in [("alive", ""), ("answers", "db1")] {
        let mut check = CatalogCheck::default();
        (check.id, check.service_id, check.status) = (id.into(), service_id.into(), status.into());
        new.checks.push(check);
    }
    Box::new(new)
}

/// Nodes without an agent. One changes its address and loses a check, and another loses its instance and is removed.
fn agentless_nodes(log: &mut Log) {
    for (node, address, status, permitted) in [
        ("rds", "192.0.2.85", "passing", None),
        ("RDS", "db.example", "critical", Some(names(&["default\0web"]))),
        ("RDS", "db.example", "critical", Some(names(&["default\0db"]))),
        ("old", "", "warning", None),
        ("old", "2001:db8::85", "warning", None),
    ] {
        let registration = catalog_registration(node, address, status);
        log.push(Command::CatalogRegister { registration, namespace: "default".into(), permitted });
    }
    for (node, service_id, check_id) in [("rds", "", "alive"), ("old", "db1", ""), ("old", "", ""), ("old", "", "")] {
        let mut removal = CatalogRemoval::default();
        (removal.node, removal.service_id, removal.check_id) = (node.into(), service_id.into(), check_id.into());
        log.push(Command::CatalogDeregister { removal, permitted: None });
    }
}

/// Sessions that name checks. One ends with its check. After a restore, one gets its check back and one waits for it.
fn sessions_with_checks(log: &mut Log) {
    let set = |log: &mut Log, node: &str, status: &str| {
        let registration = catalog_registration(node, "192.0.2.87", status);
        log.push(Command::CatalogRegister { registration, namespace: "default".into(), permitted: None });
    };
    let bytes = snapshot_bytes(&log.state);
    for (node, check, lifetime, is_tied) in [
        ("fails", "missing", i64::MAX, false),
        ("fails", "alive", 3_600 * SECOND, false),
        ("returns", "answers", i64::MAX, true),
        ("vanishes", "answers", i64::MAX, false),
    ] {
        set(log, node, "warning");
        let spec = KvSessionSpec { id: node.into(), lifetime, lock_delay: SECOND, ..KvSessionSpec::default() };
        let mut checks = Box::<KvSessionChecks>::default();
        (checks.node_id, checks.node_checks) = (format!("id-of-{node}").into(), names(&["serfHealth", check]));
        log.push(Command::KvSessionBind { spec, checks, is_tied });
        log.push(Command::KvApply(KvOp {
            verb: KvVerb::Lock,
            key: node.into(),
            session: node.into(),
            ..KvOp::default()
        }));
    }
    set(log, "fails", "critical");
    let end = RestoreEnd { id: 87, sha256: Bytes(digest(&SHA256, &bytes).as_ref().into()) };
    log.push(Command::RestoreBegin(RestoreBegin { id: 87, total_bytes: bytes.len() as u64 }));
    log.push(Command::RestoreChunk(RestoreChunk { id: 87, offset: 0, bytes: Bytes(bytes) }));
    log.push(Command::RestoreFinish { end, min_index: 0 });
    set(log, "returns", "passing");
    log.push(Command::KvSessionsExpire { ids: vec!["returns".into(), "vanishes".into()] });
}

/// A node without an agent, of whose two checks only the second has a definition.
fn defined_checks(log: &mut Log) {
    let registration = catalog_registration("defined", "192.0.2.88", "passing");
    let definitions = names(&["", r#"{"Interval":"10s","TCP":"192.0.2.88:5432"}"#]);
    log.push(Command::CatalogRegisterDefined {
        registration,
        namespace: "default".into(),
        permitted: None,
        definitions,
    });
}

/// Two ephemeral machines with profiles, and a profile that expires. One machine and that profile leave.
fn machine_profiles(log: &mut Log) {
    let grant = |policy: &str| {
        let mut grant = Grant::default();
        (grant.policies, grant.roles) = (names(&[policy]), names(&["deleted"]));
        grant
    };
    let enrolled = |id: &str, role, machine_id: &str, join_token: &str| {
        let mut row = Box::<Enrolment>::default();
        (row.id, row.name, row.accessor_id) = (id.into(), id.into(), id.into());
        (row.role, row.machine_id, row.join_token) = (role, machine_id.into(), join_token.into());
        let token = AclToken {
            accessor_id: id.into(),
            secret_id: format!("secret-{id}"),
            create_time: go_time(START),
            expiration_time: join_token.is_empty().then(|| go_time(START)),
            ..AclToken::default()
        };
        (row, Box::new(decoded(token)))
    };
    let (mut token, mut terms) = (JoinTokenRecord::default(), Box::<JoinTerms>::default());
    (token.digest, token.role, token.is_reusable, token.expires) = ("t".into(), EnrolledRole::Agent, true, i64::MAX);
    (terms.id, terms.grant, terms.is_ephemeral) = ("t".into(), Some(grant("first")), true);
    log.push(Command::JoinTokenAddWithTerms { token, policy: None, terms });
    for agent in ["stays", "leaves"] {
        let (enrolment, token) = enrolled(agent, EnrolledRole::Agent, agent, "t");
        log.push(Command::EnrolReplacing { enrolment, token: Some(token), replaces: Vec::new() });
    }
    // The second profile replaces the first, and the last has no agent.
    for (id, agent) in [("m1", "stays"), ("m2", "stays"), ("m3", "leaves"), ("m4", "unknown")] {
        let (enrolment, token) = enrolled(id, EnrolledRole::Profile, agent, "t");
        log.push(Command::MachineProfileEnrol { enrolment, token });
    }
    log.push(Command::MachinesGrant { join_token: "t".into(), agents: Vec::new(), grant: grant("all") });
    log.push(Command::MachinesGrant { join_token: String::new(), agents: names(&["stays"]), grant: grant("one") });
    let (enrolment, token) = enrolled("guest", EnrolledRole::Profile, "", "");
    log.push(Command::ExpiringProfileEnrol { enrolment, token });
    let mut departures = Departures::default();
    departures.last_contacts.insert("stays".into(), START / SECOND);
    (departures.revoke, departures.forget) = (names(&["leaves", "guest", "p"]), names(&["leaves", "m3", "stays"]));
    log.push(Command::EnrolmentsDepart { departures: departures.clone() });
    log.elapsed_seconds += 86_400;
    log.push(Command::EnrolmentsDepart { departures });
}

fn batches(log: &mut Log) {
    let verbs = [KvVerb::Set, KvVerb::Cas, KvVerb::DeleteCas, KvVerb::Delete, KvVerb::Cas];
    let batch =
        Command::KvBatch { ops: verbs.map(|verb| KvOp { verb, key: "batch".into(), ..KvOp::default() }).into() };
    log.push(batch.clone());
    log.push(open_session(60, ""));
    let session = log.state.api_index().0;
    log.push_in(stamp(session, 1, 1), batch.clone());
    log.push_in(stamp(session, 1, 1), batch);
}

/// Each command that can be guarded, first with other permitted objects and then with its own.
fn guarded_actions(log: &mut Log) {
    let registration = catalog_registration("guarded", "192.0.2.95", "passing");
    let node_id = registration.node_id.clone();
    log.push(Command::CatalogRegister { registration, namespace: "default".into(), permitted: None });
    for command in [
        Command::NodeUpdateEligibility { node_id: node_id.clone(), eligibility: "ineligible".into() },
        Command::NodeUpdateDrain {
            node_id: node_id.clone(),
            strategy: Some(decoded(DrainStrategy::default())),
            mark_eligible: false,
            meta: BTreeMap::new(),
            accessor_id: "token:t".into(),
        },
        Command::NodeDeregister { node_ids: vec![node_id.clone()] },
    ] {
        for permitted in [["default\0db", "other"], ["default\0web", &node_id], ["default\0db", &node_id]] {
            log.push(guard(&command, &permitted));
        }
    }
    let spec = KvSessionSpec { id: "guarded".into(), lifetime: 3_600 * SECOND, ..KvSessionSpec::default() };
    log.push(Command::KvSessionCreate(spec));
    log.push(Command::KvApply(KvOp {
        verb: KvVerb::Lock,
        key: "g".into(),
        session: "guarded".into(),
        ..KvOp::default()
    }));
    for key in ["other", "g", "g"] {
        log.push(guard(&Command::KvSessionDestroy { id: "guarded".into() }, &[key]));
    }
}

fn guard(command: &Command, permitted: &[&str]) -> Command {
    let mut guarded = Guarded::default();
    let bytes: Vec<u8> = permitted.iter().flat_map(|name| name.bytes().chain([0xff])).collect();
    (*guarded.command, guarded.permitted) = (command.clone(), Bytes(digest(&SHA256, &bytes).as_ref().into()));
    Command::Guarded(guarded)
}

/// Stores Consul's policies, roles and tokens, has writes refused, removes them, and restores them.
fn consul_acls(log: &mut Log) {
    let write = |must_exist: Option<bool>, fill: &dyn Fn(&mut ConsulAclChanges)| {
        let mut changes = Box::<ConsulAclChanges>::default();
        fill(&mut changes);
        Command::ConsulAclWrite { changes, must_exist }
    };
    let link = |id: &str| ConsulLink { id: id.into(), ..ConsulLink::default() };
    let policy = |id: &str| {
        let mut policy = ConsulPolicy::default();
        (policy.id, policy.name, policy.description) = (id.into(), "app".into(), "keys".into());
        (policy.rules, policy.datacenters) = ("key_prefix \"a\" { policy = \"write\" }".into(), names(&["eu"]));
        policy
    };
    let token = |accessor: &str, secret: &str, expires_unix_nanos: i64| {
        let mut token = ConsulToken::default();
        (token.accessor_id, token.secret_id, token.local) = (accessor.into(), secret.into(), true);
        (token.policies, token.roles) = (vec![link("p")], vec![link("r")]);
        (token.created_unix_nanos, token.expires_unix_nanos) = (START, expires_unix_nanos);
        token
    };
    let (mut role, mut service, mut node) =
        (ConsulRole::default(), ConsulServiceIdentity::default(), ConsulNodeIdentity::default());
    (service.service_name, node.node_name, node.datacenter) = ("web".into(), "web1".into(), "eu".into());
    (role.id, role.name, role.policies) =
        ("r".into(), "ops".into(), vec![link("00000000-0000-0000-0000-000000000001")]);
    (role.service_identities, role.node_identities) = (vec![service], vec![node]);
    log.push(write(None, &|changes| {
        (changes.policies, changes.roles, changes.datacenter) = (vec![policy("p")], vec![role.clone()], "eu".into());
        changes.tokens = vec![token("c1", "one", 0), token("c2", "two", START), token("c3", "three", i64::MAX)];
    }));
    let saved = snapshot_bytes(&log.state);
    log.push(write(Some(true), &|changes| changes.tokens = vec![token("c1", "", 0)]));
    log.push(write(Some(true), &|changes| changes.tokens = vec![token("c4", "four", 0)]));
    log.push(write(Some(false), &|changes| changes.tokens = vec![token("c1", "four", 0)]));
    log.push(write(None, &|changes| changes.tokens = vec![token("c4", "one", 0)]));
    log.push(write(None, &|changes| changes.policies = vec![policy("q")]));
    log.push(write(None, &|changes| {
        (changes.deleted_policies, changes.deleted_roles) = (names(&["p"]), names(&["r"]));
        changes.deleted_tokens = names(&["c1"]);
    }));
    log.push(Command::RestoreBegin(RestoreBegin { id: 96, total_bytes: saved.len() as u64 }));
    let sha256 = Bytes(digest(&SHA256, &saved).as_ref().into());
    log.push(Command::RestoreChunk(RestoreChunk { id: 96, offset: 0, bytes: Bytes(saved) }));
    log.push(Command::RestoreFinish { end: RestoreEnd { id: 96, sha256 }, min_index: 0 });
}

/// Erases a history, first with a condition that does not hold.
fn conditional_erasures(log: &mut Log) {
    let mut versioned = Versioned::default();
    let set = VarOp { encrypted: Some(encrypted("key-history")), ..op(VarOpKind::Set, "erased") };
    *versioned.command = Command::VarApply(VarApply { ops: vec![set] });
    (versioned.terms.limits.versions, versioned.terms.limits.bytes) = (3, 1 << 20);
    let numbers = [(); 3].map(|()| log.push(Command::VersionedFairly(versioned.clone())));
    for up_to in [numbers[0], numbers[1]] {
        log.push(Command::HistoryEraseUpTo { namespace: Some("default".into()), path: "erased".into(), up_to });
    }
    log.push(Command::HistoryEraseUpTo { namespace: None, path: "erased".into(), up_to: numbers[2] });
}

/// Links a site, changes its grant, ends the link and links again. No restore takes a step back.
fn sites(log: &mut Log) {
    let row = |stage, name: &str, key: &str, expires| {
        let mut link = SiteLink::default();
        (link.stage, link.name, link.key, link.expires) = (stage, name.into(), key.into(), expires);
        link.servers = names(&["10.0.0.4:4647"]);
        link
    };
    let change = |key: &str, stored: SiteLink, fill: &dyn Fn(&mut SitesChange)| {
        let (mut change, mut identity) = (Box::<SitesChange>::default(), SiteIdentity::default());
        (identity.key, identity.seed, identity.pass_digest) = (key.into(), "seed".into(), "pass".into());
        (change.identity, change.stored) = ((!key.is_empty()).then_some(identity), vec![stored]);
        fill(&mut change);
        Command::SitesChange { change }
    };
    let restore = |log: &mut Log, id: u64, saved: Vec<u8>| {
        let end = RestoreEnd { id, sha256: Bytes(digest(&SHA256, &saved).as_ref().into()) };
        log.push(Command::RestoreBegin(RestoreBegin { id, total_bytes: saved.len() as u64 }));
        log.push(Command::RestoreChunk(RestoreChunk { id, offset: 0, bytes: Bytes(saved) }));
        log.push(Command::RestoreFinish { end, min_index: 0 });
    };
    let soon = log.time_in(3_600) / SECOND;
    log.push(change("", row(LinkStage::Invited, "", "without an own key", soon), &|_| {}));
    log.push(change("first", row(LinkStage::Invited, "", "used", soon), &|_| {}));
    log.push(change("", row(LinkStage::Joining, "late", "expired", 1), &|_| {}));
    let accept = |change: &mut SitesChange| {
        (change.expected, change.removed) = ([("dc2".to_owned(), 0)].into(), names(&["invited/used"]));
        change.is_decision = true;
    };
    for _ in 0..2 {
        log.push(change("", row(LinkStage::Linked, "DC2", "theirs", 0), &accept));
    }
    let saved = snapshot_bytes(&log.state);
    for id in ["dc2", "absent"] {
        log.push(Command::SiteGrant { id: id.into(), rules: Some("node { policy = \"read\" }".into()) });
    }
    restore(log, 125, saved);
    log.push(Command::SitesEnd);
    let mut lost = Log { state: log.state.clone(), entries: log.entries.clone(), ..*log };
    lost.push(change("second", row(LinkStage::Linked, "dc3", "others", 0), &|change| change.is_decision = true));
    restore(log, 127, snapshot_bytes(&lost.state));
}

/// Stores queries, refuses a stale change and a name that is taken, and deletes one.
fn prepared_queries(log: &mut Log) {
    let set = |id: &str, name: &str, is_template, replaces| {
        let mut query = Box::<PreparedQuery>::default();
        (query.id, query.name, query.is_template, query.service) = (id.into(), name.into(), is_template, "web".into());
        (query.tags, query.sites, query.nearest, query.ttl) = (names(&["!old"]), names(&["dc2"]), 1, "5s".into());
        Command::QuerySet { query, replaces }
    };
    let index = log.push(set("a", "Web", false, 0));
    for command in
        [set("b", "web", false, 0), set("b", "", true, 0), set("c", "db", false, 0), set("a", "old", false, 1)]
    {
        log.push(command);
    }
    log.push(set("a", "geo-", true, index));
    for id in ["c", "absent"] {
        log.push(Command::QueryDelete { id: id.into() });
    }
}

/// Makes versions of variables, removes them by number, room, age and request, re-encrypts one, and restores them.
fn histories(log: &mut Log) {
    let write = |ops: Vec<VarOp>, bytes: u64| {
        let mut versioned = Versioned::default();
        *versioned.command = Command::VarApply(VarApply { ops });
        (versioned.terms.author, versioned.terms.limits.versions) = ("admin@hf1".into(), 3);
        versioned.terms.limits.bytes = bytes;
        Command::Versioned(versioned)
    };
    let set = |path: &str| VarOp { encrypted: Some(encrypted("key-history")), ..op(VarOpKind::Set, path) };
    let erase =
        |path: &str, is_prefix| Command::HistoryErase { namespace: "default".into(), path: path.into(), is_prefix };
    log.write([set("h/a")]);
    let numbers = [(); 3].map(|()| log.push(write(vec![set("h/a"), set("h/b")], 1 << 20)));
    log.push(write(vec![set("h/c"), VarOp { check_index: 1, ..op(VarOpKind::Cas, "h/a") }], 1 << 20));
    log.push(write(vec![op(VarOpKind::Delete, "h/b")], 1 << 20));
    log.push(write(vec![VarOp { keep_items: true, ..acquire("h/a", "holder") }], 1 << 20));
    log.push(write(vec![set("h/c")], 1 << 20));
    log.push(write(vec![VarOp { encrypted: None, ..acquire("h/c", "holder") }], 1 << 20));
    let item = ReencryptedVar {
        namespace: "default".into(),
        path: "h/a".into(),
        modify_index: numbers[1],
        encrypted: encrypted("key-next"),
    };
    log.push(Command::HistoryReseal { items: vec![item] });
    let saved = snapshot_bytes(&log.state);
    log.push(write(vec![set("h/d")], 0));
    log.push(Command::HistoryExpire { bytes_max: 2_000, expired: 0 });
    log.push(erase("h/c", false));
    log.push(Command::HistoryExpire { bytes_max: 1 << 20, expired: log.state.date_unix_nanos() });
    log.push(erase("h/", true));
    log.push(Command::RestoreBegin(RestoreBegin { id: 97, total_bytes: saved.len() as u64 }));
    let sha256 = Bytes(digest(&SHA256, &saved).as_ref().into());
    log.push(Command::RestoreChunk(RestoreChunk { id: 97, offset: 0, bytes: Bytes(saved) }));
    log.push(Command::RestoreFinish { end: RestoreEnd { id: 97, sha256 }, min_index: 0 });
}

/// Sessions with a TTL on a node that is then removed. The one that names `serfHealth` ends.
fn serf_health(log: &mut Log) {
    let registration = catalog_registration("serf", "192.0.2.101", "passing");
    log.push(Command::CatalogRegister { registration, namespace: "default".into(), permitted: None });
    for (id, node_checks) in [("follows", names(&["serfHealth"])), ("stays", Vec::new())] {
        let spec = KvSessionSpec { id: id.into(), lifetime: 3_600 * SECOND, ..KvSessionSpec::default() };
        let checks = Box::new(KvSessionChecks { node_id: "id-of-serf".into(), node_checks, ..Default::default() });
        log.push(Command::KvSessionBind { spec, checks, is_tied: false });
    }
    let end = || Command::KvSessionsEndWithNodes { ids: vec!["follows".into(), "stays".into()] };
    log.push(end());
    let removal = CatalogRemoval { node: "serf".into(), ..CatalogRemoval::default() };
    log.push(Command::CatalogDeregister { removal, permitted: None });
    log.push(end());
}

/// Sets and replaces the recovery key. Then a restore keeps it, a deleted policy and the history.
fn own_restore(log: &mut Log) {
    let write = |path: &str, key: &str| {
        let mut versioned = Versioned::default();
        let ops = vec![VarOp { encrypted: Some(encrypted(key)), ..op(VarOpKind::Set, path) }];
        *versioned.command = Command::VarApply(VarApply { ops });
        (versioned.terms.limits.versions, versioned.terms.limits.bytes) = (3, 1 << 20);
        Command::Versioned(versioned)
    };
    log.push(Command::AclUpsertPolicies {
        policies: vec![decoded(AclPolicy { name: "own".into(), ..Default::default() })],
    });
    log.push(write("own/a", "key-first"));
    let saved = snapshot_bytes(&log.state);
    for (id, is_shown, replaces) in
        [("one", true, ""), ("two", false, ""), ("one", false, "one"), ("two", false, "one")]
    {
        let record = RecoveryRecord { cluster: id.into(), id: id.into(), encrypted: encrypted("key-next"), is_shown };
        log.push(Command::RecoveryKeySet { record, replaces: replaces.into() });
    }
    log.push(Command::AclDeletePolicies { names: names(&["own"]) });
    log.push(write("own/a", "key-next"));
    log.push(write("own/b", "key-next"));
    let end = RestoreEnd { id: 102, sha256: Bytes(digest(&SHA256, &saved).as_ref().into()) };
    log.push(Command::RestoreBegin(RestoreBegin { id: 102, total_bytes: saved.len() as u64 }));
    log.push(Command::RestoreChunk(RestoreChunk { id: 102, offset: 0, bytes: Bytes(saved) }));
    log.push(Command::RestoreOwn { end, min_index: 0 });
}

/// Restores a snapshot of another cluster, and then a later one, which brings one of its two policies.
fn rebuilds(log: &mut Log) {
    let policy = |name: &str| Command::AclUpsertPolicies {
        policies: vec![decoded(AclPolicy { name: name.into(), ..Default::default() })],
    };
    let mut lost = Log { state: log.state.clone(), entries: log.entries.clone(), ..*log };
    for (name, scope) in [("deleted", Scope::All), ("later", Scope::DataAndLaterAcls)] {
        lost.push(policy(name));
        let saved = snapshot_bytes(&lost.state);
        let end = RestoreEnd { id: 1, sha256: Bytes(digest(&SHA256, &saved).as_ref().into()) };
        log.push(Command::RestoreBegin(RestoreBegin { id: 1, total_bytes: saved.len() as u64 }));
        log.push(Command::RestoreChunk(RestoreChunk { id: 1, offset: 0, bytes: Bytes(saved) }));
        log.push(Command::RestoreScoped { end, min_index: 0, scope, cluster: "lost".into() });
        if scope == Scope::All {
            log.push(Command::AclDeletePolicies { names: names(&["deleted"]) });
        }
    }
}

/// Replaces the recovery key, first with a malformed key of the key ring.
fn replaced_recovery_key(log: &mut Log) {
    for (id, bytes) in [("refused", 1), ("replaced", 32)] {
        let key = RootKey { key_id: id.into(), public_key: Bytes(vec![9; bytes]), create_time: 9, rekey: true };
        let record = RecoveryRecord { cluster: id.into(), id: id.into(), encrypted: encrypted(id), is_shown: false };
        log.push(Command::RecoveryKeyReplace { key, record });
    }
}

/// Restores an empty state, which leaves the ACLs.
fn restore_without_acls(log: &mut Log) {
    let saved = snapshot_bytes(&State::new());
    let end = RestoreEnd { id: 105, sha256: Bytes(digest(&SHA256, &saved).as_ref().into()) };
    log.push(Command::RestoreBegin(RestoreBegin { id: 105, total_bytes: saved.len() as u64 }));
    log.push(Command::RestoreChunk(RestoreChunk { id: 105, offset: 0, bytes: Bytes(saved) }));
    log.push(Command::RestoreKeepingAcls { end, min_index: 0 });
}

/// Stores auth methods, rules and a templated policy, logs in, deletes a method with its rules and tokens, and restores it.
fn logins(log: &mut Log) {
    let write = |fill: &dyn Fn(&mut ConsulAclChanges)| {
        let mut changes = Box::<ConsulAclChanges>::default();
        fill(&mut changes);
        Command::ConsulAuthWrite { changes, must_exist: None }
    };
    let key =
        |id: &str| JwtKey { id: id.into(), kind: "Ed25519".into(), public: Bytes(vec![7; 32]), ..JwtKey::default() };
    let method = |name: &str| ConsulAuthMethod {
        name: name.into(),
        config: "{}".into(),
        keys: vec![key("a")],
        ..<_>::default()
    };
    let rule = |method: &str| ConsulBindingRule { id: method.into(), auth_method: method.into(), ..<_>::default() };
    let login = |id: &str, method_index: u64| {
        let mut token = Box::<ConsulToken>::default();
        (token.accessor_id, token.secret_id) = (id.into(), format!("secret of {id}"));
        (token.auth_method, token.subject) = ("Jobs".into(), "web".into());
        token.policies = vec![ConsulLink { id: "00000000-0000-0000-0000-000000000001".into(), ..<_>::default() }];
        token.templates = vec![ConsulTemplate { template: "builtin/dns".into(), ..<_>::default() }];
        Command::ConsulLogin { token, method_index }
    };
    log.push(write(&|changes| changes.binding_rules = vec![rule("jobs")]));
    log.push(write(&|changes| {
        (changes.methods, changes.binding_rules) = (vec![method("Jobs"), method("ci")], vec![rule("jobs"), rule("ci")]);
    }));
    let stored = log.state.api_index().0;
    log.push(login("l1", stored - 1));
    log.push(login("l1", stored));
    log.push(login("l1", stored));
    log.push(Command::ConsulKeysSet { method: "jobs".into(), method_index: stored, keys: vec![key("b")] });
    log.push(write(&|changes| changes.methods = vec![method("Jobs")]));
    log.push(login("l2", stored));
    log.push(Command::ConsulKeysSet { method: "jobs".into(), method_index: stored, keys: Vec::new() });
    let saved = snapshot_bytes(&log.state);
    log.push(write(&|changes| {
        (changes.deleted_methods, changes.deleted_binding_rules) = (names(&["JOBS"]), names(&["ci"]))
    }));
    log.push(login("l3", stored));
    let end = RestoreEnd { id: 108, sha256: Bytes(digest(&SHA256, &saved).as_ref().into()) };
    log.push(Command::RestoreBegin(RestoreBegin { id: 108, total_bytes: saved.len() as u64 }));
    log.push(Command::RestoreChunk(RestoreChunk { id: 108, offset: 0, bytes: Bytes(saved) }));
    log.push(Command::RestoreFinish { end, min_index: 0 });
}

/// A node with a locality and 17 checks, to which an older command adds no check.
fn extended_catalog(log: &mut Log) {
    let mut new = *catalog_registration("extended", "192.0.2.118", "passing");
    new.locality = names(&["eu", "eu-1"]);
    let mut check = new.checks[0].clone();
    (check.interval, check.timeout) = ("10s".into(), "1s".into());
    new.checks = (1..=17).map(|nth| CatalogCheck { id: format!("c{nth}"), ..check.clone() }).collect();
    let steps = vec![CatalogStep { registration: Some(new), ..CatalogStep::default() }];
    let batch = Command::CatalogBatch { steps, namespace: "default".into(), permitted: None };
    log.push(Command::Extended(Extended(Box::new(batch))));
    let registration = catalog_registration("extended", "192.0.2.118", "critical");
    log.push(Command::CatalogRegister { registration, namespace: "default".into(), permitted: None });
}

/// A batch that is refused as a whole, one that removes a node and adds it anew, and one beyond the older commands' limit.
fn catalog_batches(log: &mut Log) {
    let add = |node: &str, id: usize| {
        let (mut new, mut step) = (*catalog_registration(node, "192.0.2.109", "passing"), CatalogStep::default());
        new.instance.iter_mut().for_each(|instance| instance.details.id = format!("db{id}"));
        new.checks.retain(|_| id <= 1);
        step.registration = Some(new);
        step
    };
    // The older command begins the section of these nodes.
    let registration = catalog_registration("first", "192.0.2.109", "passing");
    log.push(Command::CatalogRegister { registration, namespace: "default".into(), permitted: None });
    let mut removal = CatalogStep::default();
    removal.removal.node = "batch".into();
    let (refused, anew) = (vec![add("batch", 1), add("other", 0)], vec![add("batch", 2), removal, add("batch", 1)]);
    for steps in [refused, anew, (2..=257).map(|id| add("batch", id)).collect()] {
        log.push(Command::CatalogBatch { steps, namespace: "default".into(), permitted: None });
    }
    let registration = Box::new(add("batch", 258).registration.unwrap_or_default());
    log.push(Command::CatalogRegister { registration, namespace: "default".into(), permitted: None });
    log.push(Command::NodeDeregister { node_ids: names(&["id-of-batch"]) });
}

/// Makes versions of keys by every kind of write, removes them by room, age and request, re-encrypts one, restores them,
/// and leaves a backlog.
fn key_histories(log: &mut Log) {
    let op = |verb, key: &str, flags| KvOp {
        verb,
        key: key.into(),
        encrypted: (flags > 0).then(|| encrypted("key-next")),
        flags,
        session: "historic".into(),
        ..KvOp::default()
    };
    let write = |command: Command, bytes: u64| {
        let mut versioned = KvVersioned { command: Box::new(command), ..KvVersioned::default() };
        (versioned.terms.author, versioned.terms.limits.versions) = ("token vault".into(), 3);
        versioned.terms.limits.bytes = bytes;
        Command::KvVersioned(versioned)
    };
    let set = |key: &str, flags| op(KvVerb::Set, key, flags);
    log.push(Command::KvSessionCreate(KvSessionSpec {
        id: "historic".into(),
        lifetime: 600 * SECOND,
        ..Default::default()
    }));
    log.push(Command::KvApply(set("quiet/a", 0)));
    let number = log.push(write(Command::KvApply(set("quiet/a", 1)), 1 << 20)) - 1;
    let ops = (1..6).flat_map(|flags| [set("busy/a", flags), set("busy/b", flags)]).collect();
    log.push(write(Command::KvBatch { ops }, 1 << 20));
    let ops = vec![set("taken", 1), set("quiet/a", 2), set("quiet/a", 3), set("erased", 1), set("plain", 9)];
    log.push(write(Command::KvTransact { ops }, 1 << 20));
    log.push(write(Command::KvApply(op(KvVerb::Lock, "taken", 2)), 1 << 20));
    log.push(write(Command::KvDeleteTree { op: op(KvVerb::DeleteTree, "erase", 0), permitted: Vec::new() }, 0));
    log.push(write(Command::KvApply(set("busy/c", 1)), 0));
    let versions = number..log.state.api_index().0;
    let item = |modify_index| ReencryptedVar {
        namespace: "\u{1}kv".into(),
        path: "quiet/a".into(),
        modify_index,
        encrypted: encrypted("key-history"),
    };
    log.push(Command::KvHistoryReseal { items: versions.map(item).collect() });
    log.push(Command::KvHistoryErase { key: "erase".into(), is_prefix: true });
    log.push(Command::KvHistoryTrim { bytes_max: 1_500 });
    let saved = snapshot_bytes(&log.state);
    log.push(Command::KvApply(set("plain", 10)));
    log.push(write(Command::KvApply(set("quiet/a", 4)), 1 << 20));
    let end = RestoreEnd { id: 123, sha256: Bytes(digest(&SHA256, &saved).as_ref().into()) };
    log.push(Command::RestoreBegin(RestoreBegin { id: 123, total_bytes: saved.len() as u64 }));
    log.push(Command::RestoreChunk(RestoreChunk { id: 123, offset: 0, bytes: Bytes(saved) }));
    log.push(Command::RestoreOwn { end, min_index: 0 });
    log.push(Command::KvHistoryExpire { bytes_max: 1 << 20, expired: log.state.date_unix_nanos() });
    log.push(Command::KvTransact { ops: (0..258).map(|nth| set(&format!("t/{nth}"), 0)).collect() });
    log.push(write(Command::KvApply(op(KvVerb::DeleteTree, "t/", 0)), 1 << 20));
}

/// Makes room in the largest directory, by a write and by the leader. An erase, a write without a version and a restore
/// are then recorded as losses.
fn fair_histories(log: &mut Log) {
    let set = |path: &str| VarOp { encrypted: Some(encrypted("key-next")), ..op(VarOpKind::Set, path) };
    let write = |op: VarOp, bytes: u64| {
        let mut versioned = Versioned::default();
        *versioned.command = Command::VarApply(VarApply { ops: vec![op] });
        (versioned.terms.limits.versions, versioned.terms.limits.bytes) = (5, bytes);
        Command::VersionedFairly(versioned)
    };
    for path in ["quiet/a", "quiet/a", "new", "other/a", "other/a"].into_iter().chain(["busy/a", "busy/b"].repeat(6)) {
        log.push(write(set(path), 1 << 20));
    }
    log.push(write(op(VarOpKind::Delete, "busy/b"), 0));
    log.push(write(set("busy/c"), 0));
    log.push(Command::HistoryTrim { bytes_max: 3_500 });
    log.push(Command::HistoryErase { namespace: "default".into(), path: "other/a".into(), is_prefix: false });
    let saved = snapshot_bytes(&log.state);
    log.write([set("plain")]);
    let end = RestoreEnd { id: 111, sha256: Bytes(digest(&SHA256, &saved).as_ref().into()) };
    log.push(Command::RestoreBegin(RestoreBegin { id: 111, total_bytes: saved.len() as u64 }));
    log.push(Command::RestoreChunk(RestoreChunk { id: 111, offset: 0, bytes: Bytes(saved) }));
    log.push(Command::RestoreFinish { end, min_index: 0 });
}

/// Migrates policies in HCL, in JSON and with a fault, but no later one. Then a restore migrates them again.
fn migrated_policies(log: &mut Log) {
    let paths = r#"variables { path "app/*" { capabilities = ["read"] } path "app/\"\n" { capabilities = ["deny"] } }"#;
    let plain = format!(r#"namespace "default" {{ {paths} }}"#);
    let faulty = format!(r#"namespace "*" {{ policy = "read" polcy = "deny" {paths} }} node {{ policy = "read" }}"#);
    let json = r#"{"namespace": {"a": {"variables": {"path": {"*": {"capabilities": ["write"]}}}}}}"#;
    let upsert = |name: &str, rules: &str| Command::AclUpsertPolicies {
        policies: vec![decoded(AclPolicy { name: name.into(), rules: rules.into(), ..Default::default() })],
    };
    for (name, rules) in [("plain", &*plain), ("faulty", &*faulty), ("json", json)] {
        log.push(upsert(name, rules));
    }
    let saved = snapshot_bytes(&log.state);
    log.push(Command::AclMigratePolicies);
    log.push(upsert("later", &plain));
    log.push(Command::AclMigratePolicies);
    let end = RestoreEnd { id: 112, sha256: Bytes(digest(&SHA256, &saved).as_ref().into()) };
    log.push(Command::RestoreBegin(RestoreBegin { id: 112, total_bytes: saved.len() as u64 }));
    log.push(Command::RestoreChunk(RestoreChunk { id: 112, offset: 0, bytes: Bytes(saved) }));
    log.push(Command::RestoreFinish { end, min_index: 0 });
}

/// Protects a URL that is stored with its secrets, stores a method that is protected already, and replaces the first.
fn protected_urls(log: &mut Log) {
    let changes = |name: &str, url: &str, url_copy: &str| {
        let (mut changes, mut method) = (Box::<ConsulAclChanges>::default(), ConsulAuthMethod::default());
        method.config = format!(r#"{{"jwksURL": "{url}", "BoundIssuer": "https://i/a@b"}}"#);
        (method.name, method.key_url, method.url_copy) = (name.into(), url.into(), url_copy.into());
        changes.methods.push(method);
        changes
    };
    for name in ["Old", "replaced"] {
        log.push(Command::ConsulAuthWrite { changes: changes(name, "https://u:p@ss@i/a@b?c#d", ""), must_exist: None });
    }
    log.push(Command::ConsulUrlsProtect);
    log.push(Command::ConsulProtectedWrite { changes: changes("new", "https://i/", "copy"), must_exist: None });
    log.push(Command::ConsulAuthWrite { changes: changes("replaced", "https://i/", ""), must_exist: None });
}

/// Deletes a policy and a token that the lost cluster of [`rebuilds`] has too. Its later snapshot brings only another policy.
fn recorded_deletions(log: &mut Log) {
    let policy = |name: &str| Command::AclUpsertPolicies {
        policies: vec![decoded(AclPolicy { name: name.into(), ..Default::default() })],
    };
    let token = |id: &str| Command::AclUpsertTokens {
        tokens: vec![decoded(AclToken { accessor_id: id.into(), secret_id: "again".into(), ..Default::default() })],
    };
    let mut lost = Log { state: log.state.clone(), entries: log.entries.clone(), ..*log };
    for command in [policy("again"), policy("brought"), token("theirs")] {
        lost.push(command);
    }
    log.push(Command::AclDeletionsRecord);
    log.push(policy("again"));
    log.push(token("ours"));
    log.push(Command::AclDeletePolicies { names: names(&["again"]) });
    log.push(Command::AclDeleteTokens { accessor_ids: names(&["ours"]) });
    let saved = snapshot_bytes(&lost.state);
    let end = RestoreEnd { id: 117, sha256: Bytes(digest(&SHA256, &saved).as_ref().into()) };
    log.push(Command::RestoreBegin(RestoreBegin { id: 117, total_bytes: saved.len() as u64 }));
    log.push(Command::RestoreChunk(RestoreChunk { id: 117, offset: 0, bytes: Bytes(saved) }));
    log.push(Command::RestoreScoped { end, min_index: 0, scope: Scope::DataAndLaterAcls, cluster: "lost".into() });
}
