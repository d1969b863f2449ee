//! Renders a call's reply as the body and headers of an HTTP response. A reply may come from another server, so it is
//! never assumed to be well formed.
//!
//! JSON is written directly from msgpack, without an intermediate tree. Source: Nomad `command/agent/http.go`.

mod acl;
mod agent;
mod nomad;
mod session;
mod var;

use crate::base::health::NOT_VOTING;
use crate::wire::body::health::{HealthCondition, HealthResponse};
use crate::wire::body::query::QueryMeta;
use crate::wire::class::{Class, ErrorCode, ErrorKind, unknown_method};
use crate::wire::http::HttpReply;
use crate::wire::json::var::LIST_AS_JSON;
use crate::wire::json::{JsonStyle, to_json_in_style};
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result};

use super::reply::{
    coded, empty_reply, error_reply, json_bytes_reply, json_reply, read_headers, text_reply, write_headers,
};
use super::{ConsulRendering, RenderOptions, consul};

/// Size of the largest reply that is indented, which takes several times its memory.
const PRETTY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The metadata headers of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetaHeaders {
    /// No index.
    None,
    /// The query metadata of a read.
    Read,
    /// The index of the write.
    Write,
}

/// The way a reply is rendered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rendering {
    /// The whole reply.
    Whole(MetaHeaders),
    /// Headers only, with an empty body unless a write has warnings.
    Empty(MetaHeaders),
    /// The constant `true`, regardless of the reply.
    True,
    /// An object of these fields.
    Only(&'static [&'static str]),
    /// An object of these fields, for a call that was forwarded to a node.
    OfNode(&'static [&'static str]),
    /// An empty body, for a call that was forwarded to a node.
    OfNodeEmpty,
    /// The list in this field of a read, never null.
    List(&'static str),
    /// The object in this field of a read; nil is a 404 with this text.
    Item(&'static str, &'static str),
    /// The first element of the list in this field of a write's reply.
    First(&'static str),
    /// The whole reply as a list of strings, never null.
    Strings,
    /// Holdfast.Health as `/v1/agent/health` shows it, optionally with an entry for the absent client role.
    Health {
        /// Whether the request also asked about the client role.
        client: bool,
    },
    /// Holdfast.Health as `/readyz` shows it.
    Ready,
    /// Status.Members.
    Members,
    /// Holdfast.AgentSelf.
    AgentSelf,
    /// Keyring.ListPublic.
    Jwks,
    /// ClientStats.Stats.
    HostStats,
    /// Node.GetNode.
    Node,
    /// Operator.AutopilotGetConfiguration.
    Autopilot,
    /// Operator.ServerHealth.
    ServerHealth,
    /// Variables.List.
    Variables,
    /// Variables.Read.
    Variable,
    /// Variables.Apply of items or, with `lock`, of a lock.
    VariableWritten {
        /// Whether the write was a lock operation.
        lock: bool,
    },
    /// Variables.Apply of a delete.
    VariableDeleted,
    /// Variables.RenewLock.
    LockRenewed,
    /// Holdfast.VariablesTxn.
    Txn,
    /// ACL.GetToken.
    Token,
    /// ACL.UpsertTokens and ACL.Bootstrap.
    TokenWritten,
    /// ACL.WhoAmI.
    Caller,
    /// ACL.ExchangeOneTimeToken.
    Exchanged,
    /// Session.Open and Session.KeepAlive.
    Session,
    /// Session.Outcome.
    SessionOutcome,
    /// A call of the Consul listener.
    Consul(ConsulRendering),
}

/// JSON style of locks and sessions: durations are Go duration strings.
pub(super) const DURATION_STRINGS: JsonStyle = JsonStyle { durations: &["TTL", "LockDelay"], ..JsonStyle::PUBLIC };

/// JSON style of node lists: fields that were not requested are omitted.
const NODES: JsonStyle =
    JsonStyle { omitted: &["Attributes", "NodeResources", "ReservedResources"], ..JsonStyle::PUBLIC };

/// JSON style of Consul's keys: a value is always in base64.
const KV_ENTRIES: JsonStyle = JsonStyle { bytes: &["Value"], ..JsonStyle::PUBLIC };

/// Renders the reply of a successful call. For `warning`, see [`super::render()`].
///
/// # Errors
/// The reply does not have the method's reply type.
pub(super) fn body(view: &RenderOptions, body: &[u8], warning: &str) -> Result<HttpReply> {
    let pretty = view.pretty && body.len() <= PRETTY_BYTES_MAX;
    match view.kind {
        Rendering::Whole(heads) => {
            Ok(json_reply(200, json_of(body, JsonStyle::PUBLIC)?, pretty).with_headers(headers(heads, body)?))
        }
        Rendering::Empty(heads @ MetaHeaders::Write) if split(body, ["Warnings"])?.0[0].is_some() => {
            Ok(only(body, &["Warnings"], pretty)?.with_headers(headers(heads, body)?))
        }
        Rendering::Empty(heads) => Ok(HttpReply { status: 200, headers: headers(heads, body)?, body: Vec::new() }),
        Rendering::True => Ok(json_reply(200, "true".to_owned(), pretty)),
        Rendering::Only(names) | Rendering::OfNode(names) => only(body, names, pretty),
        Rendering::OfNodeEmpty => Ok(empty_reply(200)),
        Rendering::List(field) => list(body, field, pretty),
        Rendering::Item(field, missing) => item(body, field, missing, pretty),
        Rendering::First(field) => first(body, field, pretty),
        Rendering::Strings => strings(body, pretty),
        Rendering::Health { client } => {
            let (causes, is_available) = causes(body, warning)?;
            Ok(agent::health(if is_available { Ok(&causes) } else { Err(&causes) }, client, pretty))
        }
        Rendering::Ready => Ok(match causes(body, "")? {
            (_, true) => match HealthResponse::from_bytes(body)?.conditions.iter().find(|it| it.name == NOT_VOTING) {
                Some(condition) => text_reply(503, &condition.cause),
                None => text_reply(200, "ok"),
            },
            (causes, false) => text_reply(503, &causes),
        }),
        Rendering::Members => agent::members(body, pretty),
        Rendering::AgentSelf => agent::agent_self(body, pretty),
        Rendering::Jwks => agent::jwks(body, pretty),
        Rendering::HostStats => {
            let ([stats], _) = split(body, ["HostStats"])?;
            Ok(json_reply(200, json_of(stats.unwrap_or(NIL), JsonStyle::PUBLIC)?, pretty))
        }
        Rendering::Node => agent::node(body, pretty),
        Rendering::Autopilot => agent::autopilot(body, pretty),
        Rendering::ServerHealth => agent::server_health(body, pretty),
        Rendering::Variables => var::list(body, pretty),
        Rendering::Variable => var::read(body, pretty),
        Rendering::VariableWritten { lock } => var::written(body, lock, pretty),
        Rendering::VariableDeleted => var::deleted(body, pretty),
        Rendering::LockRenewed => var::renewed(body, pretty),
        Rendering::Txn => var::txn(body, pretty),
        Rendering::Token => acl::token(body, pretty),
        Rendering::TokenWritten => acl::written(body, pretty),
        Rendering::Caller => acl::caller(body, pretty),
        Rendering::Exchanged => acl::exchanged(body, pretty),
        Rendering::Session => session::session(body, pretty),
        Rendering::SessionOutcome => session::outcome(body, pretty),
        Rendering::Consul(kind) => consul::body(kind, body, pretty),
    }
}

/// The answer to a call that failed.
pub(super) fn error(view: &RenderOptions, text: &str, code: ErrorCode) -> HttpReply {
    let is_unreachable = coded(text).is_none() && matches!(code.kind, ErrorKind::NoPathToNode | ErrorKind::UnknownNode);
    let unknown = unknown_method(text).filter(|_| code.kind == ErrorKind::UnknownMethod);
    let mut reply = match view.kind {
        Rendering::Consul(_) => return consul::error(text, code),
        Rendering::Health { client } => agent::health(Err(text), client, view.pretty),
        Rendering::Ready => text_reply(503, text),
        Rendering::HostStats | Rendering::OfNode(_) | Rendering::OfNodeEmpty if is_unreachable => text_reply(404, text),
        // An unknown token and a malformed one get the same response as any other denied token.
        Rendering::Caller if matches!(code.kind, ErrorKind::UnknownToken | ErrorKind::MalformedToken) => {
            text_reply(403, "Permission denied")
        }
        _ if unknown.is_some_and(nomad::lacks_extension) => text_reply(501, nomad::NO_EXTENSIONS),
        _ => error_reply(text, code),
    };
    // R8.7: a retry may soon succeed.
    let lacks_leader = code.class == Class::NotLeader || code.kind == ErrorKind::NoLeader;
    if (lacks_leader && reply.status >= 500) || code.kind == ErrorKind::OverBudget {
        reply.headers.push(("Retry-After", view.retry_after_seconds.to_string()));
    }
    reply
}

/// The encoding of nil.
pub(super) const NIL: &[u8] = &[0xc0];

/// Whether a value is absent or nil.
pub(super) fn is_nil(value: Option<&[u8]>) -> bool {
    value.is_none_or(|value| value == NIL)
}

/// Extracts the raw values of the named fields and the query metadata from a reply, in one pass.
pub(super) fn split<'a, const N: usize>(
    body: &'a [u8],
    names: [&str; N],
) -> Result<([Option<&'a [u8]>; N], QueryMeta)> {
    let mut values = [None; N];
    let meta =
        read_fields(body, |key, d| match values.iter_mut().zip(names).find(|(_, name)| name.as_bytes() == key) {
            Some((value, _)) => d.raw().map(|raw| *value = Some(raw)).map(|()| true),
            None => Ok(false),
        })?;
    Ok((values, meta))
}

/// Returns the query metadata of a reply. `read` is offered each field by name, and returns whether it read the value.
pub(super) fn read_fields<'a>(
    body: &'a [u8],
    mut read: impl FnMut(&[u8], &mut Decoder<'a>) -> Result<bool>,
) -> Result<QueryMeta> {
    let (mut d, mut meta) = (Decoder::new(body), QueryMeta::default());
    for _ in 0..d.map()?.unwrap_or(0) {
        let key = d.bytes()?;
        if read(key, &mut d)? {
            continue;
        }
        match key {
            b"Index" => meta.index = d.u64()?,
            b"LastContact" => meta.last_contact = d.i64()?,
            b"KnownLeader" => meta.known_leader = d.bool()?,
            b"NextToken" => meta.next_token = d.str()?.to_owned(),
            _ => d.skip()?,
        }
    }
    Ok(meta)
}

/// One value as JSON.
pub(super) fn json_of(value: &[u8], style: JsonStyle) -> Result<String> {
    // JSON is as long as the msgpack of it, and a little longer.
    let mut out = String::with_capacity(value.len() + value.len() / 4 + 64);
    to_json_in_style(value, style, &mut out)?;
    Ok(out)
}

fn style_of(field: &str) -> JsonStyle {
    match field {
        "Lock" | "Locks" | "Sessions" => DURATION_STRINGS,
        "Nodes" => NODES,
        "Entries" => KV_ENTRIES,
        "Allocs" | "Allocations" => nomad::ALLOCATIONS,
        "Jobs" => nomad::JOBS,
        _ => JsonStyle::PUBLIC,
    }
}

fn headers(heads: MetaHeaders, body: &[u8]) -> Result<Vec<(&'static str, String)>> {
    if heads == MetaHeaders::None {
        return Ok(Vec::new());
    }
    let ([], meta) = split(body, [])?;
    Ok(if heads == MetaHeaders::Read { read_headers(&meta).collect() } else { write_headers(meta.index).into() })
}

fn list(body: &[u8], field: &str, pretty: bool) -> Result<HttpReply> {
    let ([value, json], meta) = split(body, [field, LIST_AS_JSON])?;
    if let Some(json) = json {
        return Ok(
            json_bytes_reply(200, Decoder::new(json).bytes()?.to_vec(), pretty).with_headers(read_headers(&meta))
        );
    }
    let json = match value.filter(|value| *value != NIL) {
        Some(value) if matches!(field, "Allocs" | "Allocations" | "Nodes" | "Volumes") => {
            json_of(&nomad::public_form(value)?, style_of(field))?
        }
        Some(value) => json_of(value, style_of(field))?,
        None => "[]".to_owned(),
    };
    Ok(json_reply(200, json, pretty).with_headers(read_headers(&meta)))
}

fn item(body: &[u8], field: &str, missing: &str, pretty: bool) -> Result<HttpReply> {
    let ([value], meta) = split(body, [field])?;
    let reply = match value.filter(|value| *value != NIL) {
        Some(value) => json_reply(200, json_of(value, style_of(field))?, pretty),
        None => text_reply(404, missing),
    };
    Ok(reply.with_headers(read_headers(&meta)))
}

fn first(body: &[u8], field: &str, pretty: bool) -> Result<HttpReply> {
    let ([value], meta) = split(body, [field])?;
    let mut d = Decoder::new(value.unwrap_or(NIL));
    let reply = match d.array()? {
        Some(1..) => json_reply(200, json_of(d.raw()?, style_of(field))?, pretty),
        _ => empty_reply(200),
    };
    Ok(reply.with_headers(write_headers(meta.index)))
}

fn only(body: &[u8], names: &[&str], pretty: bool) -> Result<HttpReply> {
    let mut object = Encoder::new();
    object.map(names.len());
    for name in names {
        let ([value], _) = split(body, [name])?;
        object.str(name);
        object.raw(value.unwrap_or(NIL));
    }
    Ok(json_reply(200, json_of(&object.out, JsonStyle::PUBLIC)?, pretty))
}

fn strings(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let json = if body == NIL { "[]".to_owned() } else { json_of(body, JsonStyle::PUBLIC)? };
    Ok(json_reply(200, json, pretty))
}

/// Decodes the reply of Holdfast.Health. Returns the causes and the `warning` as one text, which is `ok` if there are
/// none, and whether the server is available.
fn causes(body: &[u8], warning: &str) -> Result<(String, bool)> {
    let conditions = HealthResponse::from_bytes(body)?.conditions;
    let causes = conditions.iter().filter(|condition| !condition.is_notice()).map(|condition| condition.cause.as_str());
    let causes: Vec<&str> = causes.chain([warning]).filter(|text| !text.is_empty()).collect();
    let text = if causes.is_empty() { "ok".to_owned() } else { causes.join("; ") };
    Ok((text, !conditions.iter().any(HealthCondition::is_unavailable)))
}
