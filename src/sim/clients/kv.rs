//! Clients of Consul's keys and sessions. A holder renews a session, takes turns at the lock keys and writes the data
//! keys, and sometimes falls silent for longer than its session lasts. It may then watch its key, as Consul's client does.
//! A watcher makes blocking queries.

use std::time::Duration;

use crate::base::time::Instant;
use crate::sim::context::SimContext;
use crate::sim::history::{Outcome, Reply, Request};
use crate::sim::mutants::fault::Mutant;
use crate::wire::body::kv::{
    KvEntry, KvListRequest, KvOperation, KvReadRequest, KvReadResponse, KvSessionCreateRequest,
    KvSessionCreateResponse, KvSessionRequest, KvWriteRequest, KvWriteResponse,
};
use crate::wire::body::query::{GenericResponse, QueryOptions};
use crate::wire::class::without_prefixes;
use crate::wire::entry::kv::KvVerb;
use crate::wire::msgpack::{Bytes, Msg};
use crate::wire::patch::{Patch, patched};

use super::requests::{nanos, options, write_request};
use super::workload::{ChannelAction, pick};

/// The keys that sessions hold. Only a session's end deletes one, since anybody's deletion would break the lock.
const LOCK_KEYS: [&str; 2] = ["lock/a", "lock/b"];
/// The keys that are written and deleted freely.
const DATA_KEYS: [&str; 3] = ["data/a", "data/b", "data/c"];
/// The time for which a watcher's query blocks.
const WATCH: Duration = Duration::from_secs(4);
/// The same for a holder's query, which outlasts an outage.
const GUARD: Duration = Duration::from_secs(20);
/// The interval at which all writers send their next writes.
const BURST_INTERVAL: Duration = Duration::from_millis(250);

/// One operation of a write. Its value is its flags as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvWrite {
    pub(crate) verb: KvVerb,
    pub(crate) key: &'static str,
    /// A nonce, or 0 for a value that is written again and again.
    pub(crate) flags: u64,
    pub(crate) index: u64,
    pub(crate) session: String,
}

/// A request about Consul's keys or sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum KvRequest {
    /// Holdfast.KVSessionCreate. The nonce is the session's name.
    Create { nonce: u64, ttl: Duration, lock_delay: Duration, deletes: bool },
    /// Holdfast.KVSessionRenew.
    Renew(String),
    /// Holdfast.KVSessionDestroy.
    Destroy(String),
    /// Holdfast.KVApply of one operation, or Holdfast.KVTxn of several.
    Write(Vec<KvWrite>),
    /// Holdfast.KVRead, or Holdfast.KVList if the key ends with a slash. Blocks if `min` is above 0.
    Read { key: &'static str, min: u64 },
    /// A consistent Holdfast.KVRead that blocks. With `needs_no_leader`, which is a mutant, it is stale too.
    Guard { key: &'static str, min: u64, needs_no_leader: bool },
}

/// A key as a reply or the model has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeenKey {
    pub(crate) flags: u64,
    pub(crate) holder: Option<String>,
    pub(crate) lock_index: u64,
    pub(crate) create_index: u64,
    pub(crate) modify_index: u64,
}

/// The reply to a [`KvRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum KvReply {
    /// A new session, and the index of its entry.
    Created { id: String, index: u64 },
    /// Any other write. Only a condition of an operation can keep it from being applied.
    Written { index: u64, applied: bool },
    /// The keys that a read found.
    Keys { index: u64, keys: Vec<(String, SeenKey)> },
}

impl SeenKey {
    pub(crate) fn of(entry: &KvEntry) -> (String, SeenKey) {
        let KvEntry { flags, lock_index, create_index, modify_index, .. } = *entry;
        let holder = entry.session.as_deref().map(str::to_owned);
        (entry.key.to_string(), SeenKey { flags, holder, lock_index, create_index, modify_index })
    }
}

impl KvRequest {
    /// Returns the longest time that the request allows the server to block.
    pub(crate) fn wait(&self) -> Duration {
        match self {
            KvRequest::Read { min: 1.., .. } => WATCH / 16 * 17,
            KvRequest::Guard { .. } => GUARD / 16 * 17,
            _ => Duration::ZERO,
        }
    }

    /// Returns the method and the encoded body.
    pub(super) fn encode(&self) -> (&'static str, Vec<u8>) {
        let write = write_request();
        match self {
            KvRequest::Create { nonce, ttl, lock_delay, deletes } => {
                let request = KvSessionCreateRequest {
                    name: nonce.to_string(),
                    node: String::new(),
                    ttl: format!("{}ms", ttl.as_millis()),
                    lock_delay: nanos(*lock_delay),
                    behavior: if *deletes { "delete" } else { "release" }.to_owned(),
                    write,
                    ..KvSessionCreateRequest::default()
                };
                ("Holdfast.KVSessionCreate", request.to_bytes())
            }
            KvRequest::Renew(id) => ("Holdfast.KVSessionRenew", KvSessionRequest { id: id.clone(), write }.to_bytes()),
            KvRequest::Destroy(id) => {
                ("Holdfast.KVSessionDestroy", KvSessionRequest { id: id.clone(), write }.to_bytes())
            }
            KvRequest::Write(ops) => {
                let operation = |op: &KvWrite| KvOperation {
                    verb: op.verb.as_word().to_owned(),
                    key: op.key.to_owned(),
                    value: Bytes(op.flags.to_string().into_bytes()),
                    flags: op.flags,
                    index: op.index,
                    session: op.session.clone(),
                };
                let method = if ops.len() == 1 { "Holdfast.KVApply" } else { "Holdfast.KVTxn" };
                (method, KvWriteRequest { ops: ops.iter().map(operation).collect(), write }.to_bytes())
            }
            KvRequest::Guard { key, min, needs_no_leader } => {
                let query = QueryOptions {
                    max_query_time: nanos(GUARD),
                    allow_stale: *needs_no_leader,
                    ..options(*min, 0, "")
                };
                let body = KvReadRequest { key: (*key).to_owned(), query, ..KvReadRequest::default() }.to_bytes();
                ("Holdfast.KVRead", patched(&body, &Patch { consistent: true, ..Patch::default() }).unwrap_or(body))
            }
            KvRequest::Read { key, min } => {
                let key = (*key).to_owned();
                let query = QueryOptions { max_query_time: nanos(WATCH), ..options(*min, 0, "") };
                if key.ends_with('/') {
                    let query = QueryOptions { prefix: key, ..query };
                    ("Holdfast.KVList", KvListRequest { query, ..KvListRequest::default() }.to_bytes())
                } else {
                    ("Holdfast.KVRead", KvReadRequest { key, query, ..KvReadRequest::default() }.to_bytes())
                }
            }
        }
    }

    /// Decodes the reply. The error says why the body is not a valid one.
    pub(super) fn decode_reply(&self, body: &[u8]) -> Result<KvReply, String> {
        let undecodable = |error| format!("the answer to {self:?}: {error}");
        Ok(match self {
            KvRequest::Create { .. } => {
                let reply = KvSessionCreateResponse::from_bytes(body).map_err(undecodable)?;
                KvReply::Created { id: reply.id.to_string(), index: reply.meta.index }
            }
            KvRequest::Renew(_) | KvRequest::Destroy(_) => KvReply::Written {
                index: GenericResponse::from_bytes(body).map_err(undecodable)?.meta.index,
                applied: true,
            },
            KvRequest::Write(_) => {
                let reply = KvWriteResponse::from_bytes(body).map_err(undecodable)?;
                KvReply::Written { index: reply.meta.index, applied: reply.applied }
            }
            KvRequest::Read { .. } | KvRequest::Guard { .. } => {
                let reply = KvReadResponse::from_bytes(body).map_err(undecodable)?;
                if let Some(entry) =
                    reply.entries.iter().find(|entry| entry.value.0 != entry.flags.to_string().as_bytes())
                {
                    return Err(format!("nobody wrote {entry:?}"));
                }
                KvReply::Keys { index: reply.meta.index, keys: reply.entries.iter().map(SeenKey::of).collect() }
            }
        })
    }
}

/// Returns whether an error says that a session does not exist.
pub(crate) fn says_session_is_gone(text: &str) -> bool {
    ["Session id '", "invalid session "].iter().any(|start| without_prefixes(text).starts_with(start))
}

/// A channel's role in this workload.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub(crate) enum KvRole {
    /// Holds locks and writes. `seen` is the ModifyIndex of the key that it read last, and `acquired` the key and
    /// the index of an acquisition that was its last request.
    Holder { session: Option<String>, seen: u64, acquired: Option<(&'static str, u64)> },
    /// Writes the data keys in bursts, together with other writers. `seen` is the index of its last write.
    Writer { seen: u64 },
    /// Follows a key or a prefix from the index `seen`.
    Watcher { key: &'static str, seen: u64 },
}

impl KvRole {
    /// Returns the roles of one client's channels.
    pub(crate) fn of_client(cx: &mut SimContext) -> [KvRole; 2] {
        let key = pick(cx, &["lock/a", "lock/", "data/a", "data/"]);
        [KvRole::Holder { session: None, seen: 0, acquired: None }, KvRole::Watcher { key, seen: 0 }]
    }

    /// Chooses the next action.
    pub(super) fn next(&mut self, cx: &mut SimContext) -> ChannelAction {
        let (session, seen) = match self {
            KvRole::Watcher { key, seen } => {
                return ChannelAction::Ask(Request::Kv(KvRequest::Read { key, min: *seen }));
            }
            KvRole::Writer { seen } => {
                let verb = pick(cx, &[KvVerb::Set, KvVerb::Set, KvVerb::Cas, KvVerb::Delete, KvVerb::DeleteCas]);
                let (key, index) = (pick(cx, &DATA_KEYS), pick(cx, &[0, *seen]));
                let flags = if verb.writes() { cx.nonce() } else { 0 };
                let write = KvWrite { verb, key, flags, index, session: String::new() };
                return ChannelAction::Ask(Request::Kv(KvRequest::Write(vec![write])));
            }
            KvRole::Holder { session, seen, acquired } => {
                if let Some((key, min)) = acquired.take().filter(|_| cx.rng.chance(1, 2)) {
                    let needs_no_leader = cx.fault(Mutant::KvSilentGuard, 100);
                    return ChannelAction::Ask(Request::Kv(KvRequest::Guard { key, min, needs_no_leader }));
                }
                (session, *seen)
            }
        };
        let Some(id) = session.clone() else {
            let (ttl, delay) = (Duration::from_secs(2 + cx.rng.below(2)), Duration::from_secs(cx.rng.below(3)));
            let create = KvRequest::Create { nonce: cx.nonce(), ttl, lock_delay: delay, deletes: cx.rng.chance(1, 2) };
            return ChannelAction::Ask(Request::Kv(create));
        };
        let (lock, data, nonce) = (pick(cx, &LOCK_KEYS), pick(cx, &DATA_KEYS), cx.nonce());
        let op = |verb: KvVerb, key| KvWrite {
            verb,
            key,
            flags: if verb.writes() { nonce } else { 0 },
            index: if matches!(verb, KvVerb::Cas | KvVerb::DeleteCas | KvVerb::CheckIndex) { seen } else { 0 },
            session: if verb.takes_session() { id.clone() } else { String::new() },
        };
        let request = match cx.rng.below(100) {
            0..25 => KvRequest::Renew(id.clone()),
            25..45 => KvRequest::Write(vec![op(KvVerb::Lock, lock)]),
            45..52 => KvRequest::Write(vec![op(KvVerb::Unlock, lock)]),
            52..60 => KvRequest::Write(vec![op(KvVerb::CheckSession, lock), op(KvVerb::Set, data)]),
            60..63 => KvRequest::Write(vec![op(KvVerb::Set, data), op(KvVerb::CheckIndex, "data/a")]),
            63..69 => KvRequest::Write(vec![op(KvVerb::Cas, "data/a")]),
            // Equal values that are in flight together during a rotation may count as a change.
            69..74 if !cx.options.rotations => KvRequest::Write(vec![KvWrite { flags: 0, ..op(KvVerb::Set, data) }]),
            69..74 => KvRequest::Write(vec![op(KvVerb::Set, data)]),
            74..76 => KvRequest::Write(vec![op(KvVerb::Set, lock)]),
            76..79 => KvRequest::Write(vec![op(KvVerb::DeleteCas, "data/a")]),
            79..81 => KvRequest::Write(vec![op(KvVerb::DeleteTree, "data/")]),
            81..94 => KvRequest::Read { key: pick(cx, &["data/a", "data/a", "data/", "lock/"]), min: 0 },
            94..96 => KvRequest::Destroy(id.clone()),
            _ => return ChannelAction::Sleep(cx.rng.jitter(Duration::from_secs(10))),
        };
        // An unanswered release or destruction may arrive at any later time, so the session is not used again.
        if request.gives_up().is_some() {
            *session = None;
        }
        ChannelAction::Ask(Request::Kv(request))
    }

    /// Handles an outcome. Returns the delay before the next action.
    pub(super) fn learn(&mut self, cx: &mut SimContext, request: &Request, outcome: &Outcome) -> Duration {
        match (self, request, outcome) {
            (KvRole::Writer { seen }, ..) => {
                if let Outcome::Done(Reply::Kv(KvReply::Written { index, .. })) = outcome {
                    *seen = *index;
                }
                let elapsed = cx.now.since(Instant::ZERO).as_nanos() % BURST_INTERVAL.as_nanos();
                return BURST_INTERVAL - Duration::from_nanos(elapsed as u64);
            }
            (KvRole::Watcher { seen, .. }, _, Outcome::Done(Reply::Kv(KvReply::Keys { index, .. }))) => *seen = *index,
            (KvRole::Holder { session, seen, acquired }, Request::Kv(request), Outcome::Done(Reply::Kv(reply))) => {
                match reply {
                    KvReply::Created { id, .. } => *session = Some(id.clone()),
                    KvReply::Keys { keys, .. } => *seen = keys.first().map_or(0, |(_, key)| key.modify_index),
                    KvReply::Written { index, applied } => {
                        if let KvRequest::Write(ops) = request {
                            *acquired =
                                ops.iter().find(|op| *applied && op.verb == KvVerb::Lock).map(|op| (op.key, *index));
                        }
                        if let Some((id, Some(_))) = request.gives_up() {
                            *session = Some(id.to_owned());
                        }
                    }
                }
            }
            (KvRole::Holder { session, .. }, _, Outcome::Refused(text)) if says_session_is_gone(text) => {
                *session = None
            }
            _ => {}
        }
        cx.rng.jitter(Duration::from_millis(500))
    }
}

impl KvRequest {
    /// Returns the session and the key that the request releases, or no key if it destroys the session.
    pub(crate) fn gives_up(&self) -> Option<(&str, Option<&str>)> {
        match self {
            KvRequest::Destroy(id) => Some((id, None)),
            KvRequest::Write(ops) => {
                ops.iter().find(|op| op.verb == KvVerb::Unlock).map(|op| (&*op.session, Some(op.key)))
            }
            _ => None,
        }
    }
}
