//! Renders the replies and errors of the `Holdfast.KV*` methods as Consul's responses.

use serde_json::Value;

use crate::api::http::render::read_fields;
use crate::api::http::reply::{coded, empty_reply, json_bytes_reply, json_reply, text_reply};
use crate::wire::body::catalog::CatalogResponse;
use crate::wire::body::consul_acl::ConsulAclResponse;
use crate::wire::body::kv::{
    KvEntry, KvReadResponse, KvSessionStub, KvSessionsResponse, KvTxnError, KvTxnReadResponse, KvWriteResponse,
};
use crate::wire::body::operator::OperatorHealthReply;
use crate::wire::body::query::QueryMeta;
use crate::wire::body::registration::CONTENT_HASH;
use crate::wire::class::{
    Class, ErrorCode, ErrorKind, OUTCOME_UNKNOWN, unknown_method, without_hops, without_prefixes,
};
use crate::wire::entry::kv::KvSessionChecks;
use crate::wire::http::HttpReply;
use crate::wire::json::buffer::JsonBuffer;
use crate::wire::json::push_json_string;
use crate::wire::msgpack::{Msg, Result};
use crate::wire::patch::text_at;

use super::operator;

/// Largest list that is decoded as a whole, in bytes. An empty list is always smaller.
const DECODED_BYTES_MAX: usize = 64 * 1024;

/// The way a reply is rendered on the Consul listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsulRendering {
    /// The entries of a read; 404 if there are none.
    Entries,
    /// The value of one entry, as it is.
    Raw,
    /// The names of a list.
    Names {
        /// Whether no names are an empty list instead of a 404.
        may_be_empty: bool,
    },
    /// Whether a write was applied.
    Applied,
    /// The results or the error of a transaction.
    Txn,
    /// The ID of a new session.
    SessionId,
    /// The ID of a new prepared query.
    QueryId,
    /// A list of sessions.
    Sessions,
    /// The constant `true`.
    True,
    /// The same for a logout, after which a node agent drops Nomad's instances of that token.
    Logout,
    /// No body.
    Empty,
    /// The results or the errors of a transaction that only reads.
    TxnRead,
    /// The JSON of a read of services.
    Catalog,
    /// The JSON of the node agent, which is empty after a write.
    Agent,
    /// One instance of the node agent, with its hash in a header too.
    AgentService,
    /// The health of the servers; 429 unless all are healthy.
    Autopilot {
        /// As in [`ConsulRendering::Raft`].
        region_bytes: u8,
    },
    /// The same facts by the servers' IDs, always with status 200.
    AutopilotState {
        /// As in [`ConsulRendering::Raft`].
        region_bytes: u8,
    },
    /// The success of a transfer of the leadership.
    Transferred,
    /// The health of the node agent's instances, whose worst status decides that of the response.
    AgentHealth {
        /// Whether the body is only the word for that status.
        is_text: bool,
    },
    /// The members of Raft.
    Raft {
        /// The length of the region's name, which the reply appends to that of each server.
        region_bytes: u8,
    },
    /// One policy or role; 404 if there is none.
    AclObject,
    /// One token; 403 if there is none.
    AclToken,
    /// The token that the process has lent to a local caller, which must not learn its secret.
    AclLentToken,
    /// A list of policies, roles or tokens.
    AclList,
    /// The token that a bootstrap has created.
    AclBootstrap,
    /// A refusal. The server sends its metrics instead if the reply permits that.
    Metrics {
        /// Whether to use Prometheus' text format.
        prometheus: bool,
    },
}

/// Renders the reply of a successful call.
pub(in crate::api::http) fn body(kind: ConsulRendering, body: &[u8], pretty: bool) -> Result<HttpReply> {
    let json = |status, json| json_reply(status, json, pretty);
    let written = |write: &dyn Fn(&mut JsonBuffer)| {
        let mut out = JsonBuffer::for_value(body);
        write(&mut out);
        json_bytes_reply(200, out.into_bytes(), pretty)
    };
    let txn = |results: &[KvEntry], errors: &[KvTxnError], meta| HttpReply {
        status: if errors.is_empty() { 200 } else { 409 },
        ..written(&|out| push_outcome(results, errors, meta, out))
    };
    Ok(match kind {
        ConsulRendering::Entries | ConsulRendering::Names { .. } if body.len() > DECODED_BYTES_MAX => {
            long_list(body, pretty)?
        }
        ConsulRendering::Entries | ConsulRendering::Raw | ConsulRendering::Names { .. } => {
            let KvReadResponse { mut entries, keys, location, meta } = Msg::from_bytes(body)?;
            let reply = match kind {
                _ if !location.is_empty() => super::paths::moved(301, location),
                ConsulRendering::Names { may_be_empty } if may_be_empty || !keys.is_empty() => {
                    written(&|out| push_list(&keys, out, |key, out| _ = out.text(key.as_bytes())))
                }
                ConsulRendering::Raw => entries.pop().map_or_else(|| empty_reply(404), raw),
                _ if entries.is_empty() => empty_reply(404),
                _ => written(&|out| push_list(&entries, out, push_entry)),
            };
            with_meta(reply, &meta)
        }
        ConsulRendering::Empty => empty_reply(200),
        ConsulRendering::Applied => match KvWriteResponse::from_bytes(body)? {
            KvWriteResponse { location, .. } if !location.is_empty() => super::paths::moved(307, location),
            KvWriteResponse { applied, .. } => json(200, applied.to_string()),
        },
        ConsulRendering::Txn => {
            let KvWriteResponse { errors, outcome, .. } = Msg::from_bytes(body)?;
            // The result of a `KvTxn` entry has only the first error.
            txn(&outcome.results, if errors.is_empty() { outcome.error.as_slice() } else { &errors }, None)
        }
        ConsulRendering::TxnRead => {
            let KvTxnReadResponse { results, errors, meta } = Msg::from_bytes(body)?;
            with_meta(txn(&results, &errors, Some((meta.last_contact, meta.known_leader))), &meta)
        }
        ConsulRendering::SessionId | ConsulRendering::QueryId => {
            let mut out = "{\"ID\":".to_owned();
            push_json_string(text_at(body, &["ID"]).unwrap_or_default(), &mut out);
            json(200, out + "}")
        }
        ConsulRendering::Sessions => {
            let KvSessionsResponse { sessions, meta } = Msg::from_bytes(body)?;
            with_meta(written(&|out| push_list(&sessions, out, push_session)), &meta)
        }
        ConsulRendering::Catalog => {
            let CatalogResponse { json, meta } = Msg::from_bytes(body)?;
            with_meta(json_bytes_reply(200, json.0, pretty), &meta)
        }
        ConsulRendering::Agent => match CatalogResponse::from_bytes(body)?.json.0 {
            json if json.is_empty() => empty_reply(200),
            json => json_bytes_reply(200, json, pretty),
        },
        ConsulRendering::AgentService => {
            let json = CatalogResponse::from_bytes(body)?.json.0;
            let instance: Value = serde_json::from_slice(&json).unwrap_or_default();
            let hash = instance[CONTENT_HASH].as_str().unwrap_or_default().to_owned();
            json_bytes_reply(200, json, pretty).with_headers([("X-Consul-ContentHash", hash)])
        }
        ConsulRendering::Autopilot { region_bytes } => {
            let health = OperatorHealthReply::from_bytes(body)?;
            json(if health.healthy { 200 } else { 429 }, operator::health(&health, region_bytes))
        }
        ConsulRendering::AutopilotState { region_bytes } => {
            json(200, operator::state(&Msg::from_bytes(body)?, region_bytes))
        }
        ConsulRendering::Transferred => json(200, r#"{"Success":true}"#.to_owned()),
        ConsulRendering::AgentHealth { is_text } => {
            super::agent::health_reply(CatalogResponse::from_bytes(body)?.json.0, is_text, pretty)
        }
        ConsulRendering::Raft { region_bytes } => json(200, operator::raft(&Msg::from_bytes(body)?, region_bytes)),
        ConsulRendering::AclObject
        | ConsulRendering::AclToken
        | ConsulRendering::AclLentToken
        | ConsulRendering::AclList => {
            let mut response = ConsulAclResponse::from_bytes(body)?;
            if kind == ConsulRendering::AclLentToken {
                response.tokens.iter_mut().for_each(|token| token.secret_id.clear());
            }
            with_meta(super::acl::render::objects(kind, &response, pretty), &response.meta)
        }
        ConsulRendering::AclBootstrap => json(200, super::acl::render::bootstrap(&Msg::from_bytes(body)?)),
        ConsulRendering::Metrics { .. } => {
            text_reply(403, "Permission denied: except over loopback, the metrics need a token that may read the agent")
        }
        ConsulRendering::True | ConsulRendering::Logout => json(200, "true".to_owned()),
    })
}

/// Renders the entries or names of a list one by one, because decoding them all would take several times their size.
fn long_list(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let mut out = JsonBuffer::for_value(body);
    out.raw("[");
    let meta = read_fields(body, |field, d| {
        if !matches!(field, b"Entries" | b"Keys") {
            return Ok(false);
        }
        for nth in 0..d.array()?.unwrap_or(0) {
            out.raw(if nth > 0 { "," } else { "" });
            match field {
                b"Keys" => _ = out.text(d.str()?.as_bytes()),
                _ => push_entry(&KvEntry::decode(d)?, &mut out),
            }
        }
        Ok(true)
    })?;
    out.raw("]");
    Ok(with_meta(json_bytes_reply(200, out.into_bytes(), pretty), &meta))
}

/// Renders an error, without the prefixes of forwarding: Patroni matches the start of the text.
///
/// Every temporary failure has status 500. Patroni retries that, and demotes its primary after one 429, 503 or 504.
pub(in crate::api::http) fn error(text: &str, code: ErrorCode) -> HttpReply {
    let bare = without_prefixes(text);
    if let Some(reply) = super::acl::render::error(bare) {
        return reply;
    }
    match (code.class, coded(without_hops(text))) {
        (Class::OutcomeUnknown, _) => text_reply(500, bare),
        (_, Some((status @ (400 | 403 | 404 | 409 | 413), _))) => text_reply(status, bare),
        (Class::LeadershipLost | Class::Broken, _) => text_reply(500, &format!("{OUTCOME_UNKNOWN}: {bare}")),
        _ if code.kind == ErrorKind::UnknownMethod
            && unknown_method(text).is_some_and(|(_, lacks_service)| !lacks_service) =>
        {
            text_reply(
                500,
                "all servers must run this version first, and the leader or the relay's server runs an earlier one",
            )
        }
        (Class::Refused, None) if code.kind.is_denial() => text_reply(403, bare),
        _ => text_reply(500, bare),
    }
}

/// Returns the headers of a read. Go's client fails without any of them, also on a 404.
pub(crate) fn meta_headers(meta: &QueryMeta) -> [(&'static str, String); 3] {
    [
        ("X-Consul-Index", meta.index.to_string()),
        ("X-Consul-LastContact", (meta.last_contact.max(0) / 1_000_000).to_string()),
        ("X-Consul-KnownLeader", meta.known_leader.to_string()),
    ]
}

fn with_meta(mut reply: HttpReply, meta: &QueryMeta) -> HttpReply {
    reply.headers.extend(meta_headers(meta));
    reply
}

/// Returns a value in a form that no browser runs.
fn raw(entry: KvEntry) -> HttpReply {
    let headers = vec![
        ("Content-Type", "text/plain".to_owned()),
        ("X-Content-Type-Options", "nosniff".to_owned()),
        ("Content-Security-Policy", "sandbox".to_owned()),
    ];
    HttpReply { status: 200, headers, body: entry.value.0 }
}

/// Appends a JSON array.
fn push_list<T>(items: &[T], out: &mut JsonBuffer, push: impl Fn(&T, &mut JsonBuffer)) {
    out.raw("[");
    for (nth, item) in items.iter().enumerate() {
        if nth > 0 {
            out.raw(",");
        }
        push(item, out);
    }
    out.raw("]");
}

/// A read has `meta`: the nanoseconds since the last contact with the leader, and whether one is known.
fn push_outcome(results: &[KvEntry], errors: &[KvTxnError], meta: Option<(i64, bool)>, out: &mut JsonBuffer) {
    if errors.is_empty() {
        push_list(results, out.raw("{\"Results\":"), |entry, out| {
            push_entry(entry, out.raw("{\"KV\":"));
            out.raw("}");
        });
        out.raw(",\"Errors\":null");
    } else {
        push_list(errors, out.raw("{\"Results\":null,\"Errors\":"), |error, out| {
            out.raw("{\"OpIndex\":").integer(error.op_index).raw(",\"What\":").text(error.what.as_bytes()).raw("}");
        });
    }
    if let Some((last_contact, has_leader)) = meta {
        out.raw(",\"Index\":0,\"LastContact\":").integer(last_contact.max(0)).raw(",\"KnownLeader\":");
        out.raw(if has_leader { "true" } else { "false" }).raw(",\"ConsistencyLevel\":\"\"");
        out.raw(",\"NotModified\":false,\"Backend\":0,\"ResultsFilteredByACLs\":false");
    }
    out.raw("}");
}

fn push_entry(entry: &KvEntry, out: &mut JsonBuffer) {
    out.raw("{\"LockIndex\":").integer(entry.lock_index).raw(",\"Key\":").text(entry.key.as_bytes());
    out.raw(",\"Flags\":").integer(entry.flags).raw(",\"Value\":");
    if entry.value.0.is_empty() {
        out.raw("null");
    } else {
        out.base64(&entry.value.0);
    }
    if let Some(session) = &entry.session {
        out.raw(",\"Session\":").text(session.as_bytes());
    }
    push_indexes(entry.create_index, entry.modify_index, out);
}

/// Appends the last two fields of an object, and closes it.
fn push_indexes(create: u64, modify: u64, out: &mut JsonBuffer) {
    out.raw(",\"CreateIndex\":").integer(create).raw(",\"ModifyIndex\":").integer(modify).raw("}");
}

fn push_session(session: &KvSessionStub, out: &mut JsonBuffer) {
    out.raw("{");
    let texts = [
        ("ID", &*session.id),
        ("Name", &session.name),
        ("Node", &session.node),
        ("Behavior", &session.behavior),
        ("TTL", &session.ttl),
    ];
    for (name, value) in texts {
        out.raw("\"").raw(name).raw("\":").text(value.as_bytes()).raw(",");
    }
    out.raw("\"LockDelay\":").integer(session.lock_delay);
    if let Some(checks) = &session.checks {
        push_checks(checks, out);
    } else {
        out.raw(",\"NodeChecks\":").raw(if session.node_id.is_some() { "[\"serfHealth\"]" } else { "[]" });
        out.raw(",\"ServiceChecks\":null");
    }
    push_indexes(session.create_index, session.create_index, out);
}

fn push_checks(named: &KvSessionChecks, out: &mut JsonBuffer) {
    push_list(&named.node_checks, out.raw(",\"NodeChecks\":"), |id, out| _ = out.text(id.as_bytes()));
    out.raw(",\"ServiceChecks\":");
    if named.service_checks.is_empty() {
        out.raw("null");
    } else {
        push_list(&named.service_checks, out, |id, out| {
            out.raw("{\"ID\":").text(id.as_bytes()).raw(",\"Namespace\":\"\"}");
        });
    }
    if !named.checks.is_empty() {
        push_list(&named.checks, out.raw(",\"Checks\":"), |id, out| _ = out.text(id.as_bytes()));
    }
}

#[cfg(test)]
mod tests {
    use super::{ErrorCode, error};

    #[test]
    fn every_temporary_failure_is_a_500_and_no_text_keeps_a_prefix() {
        for (text, status, start) in [
            ("No cluster leader", 500, "No cluster leader"),
            ("rpc error: RPC Error:: 503,No cluster leader", 500, "No cluster leader"),
            ("RPC Error:: 429,a has 16384 sessions", 500, "a has"),
            ("server is overloaded", 500, "server is overloaded"),
            ("session expired", 500, "session expired"),
            ("rpc error: leadership lost while committing log", 500, "outcome unknown: "),
            ("rpc error: EOF", 500, "outcome unknown: "),
            ("outcome unknown: an earlier try may have been applied: Permission denied", 500, "outcome unknown: "),
            ("rpc error: rpc: can't find method Holdfast.KVRead", 500, "all servers must run this version first"),
            ("rpc error: rpc error: invalid session \"Permission denied\"", 500, "invalid session"),
            ("rpc error: Permission denied", 403, "Permission denied"),
            ("rpc error: RPC Error:: 404,Session id 'x' not found", 404, "Session id"),
        ] {
            let reply = error(text, ErrorCode::of_foreign(text));
            assert!(reply.status == status && reply.body.starts_with(start.as_bytes()), "{text}: {reply:?}");
        }
    }
}
