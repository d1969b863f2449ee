//! Attributes calls and streams to their clients, and recognizes those that were refused.
//!
//! A call counts at the process that answers it, not at those that forward it. That depends on no mark in the request,
//! so a client cannot exempt itself.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::api::outcome::{ReplyResult, StreamOutcome};
use crate::api::{Caller, Method};
use crate::base::id::CallId;
use crate::base::network::names_no_other_host;
use crate::base::slab::Key;
use crate::conn::report::Cause;
use crate::server::context::ServerContext;
use crate::server::forwarding::caller_of_stream;
use crate::server::streams::ServedStreams;
use crate::server::tables::calls::{ActiveCall, Call, Phase, Step};
use crate::server::tables::parked::Query;
use crate::server::usage::logged::RefusalKey;
use crate::server::usage::ranking::Label;
use crate::server::usage::{Account, Fingerprint, Usage};
use crate::wire::body::kv::batch::split_replies;
use crate::wire::body::query::{RouteFields, route_fields_and_token};
use crate::wire::class::{ErrorKind, split_status};
use crate::wire::patch::text_at;

/// Length of the secret of a token or a node, in bytes.
pub(super) const SECRET_BYTES: usize = 36;
/// Maximum number of characters kept of a token's name, and of an error in the log.
const NAME_CHARS_MAX: usize = 64;
const ERROR_CHARS_MAX: usize = 256;

/// The credential of a call, as far as it is known without a look at the state.
#[derive(Clone, Copy)]
enum Credential<'a> {
    None,
    Node,
    Unknown,
    Secret(&'a [u8; SECRET_BYTES]),
}

/// The parts of a call that determine its account.
#[derive(Clone, Copy)]
struct Source<'a> {
    method: &'static str,
    caller: &'a Caller,
    fields: &'a RouteFields,
    credential: Credential<'a>,
}

impl<'a> Credential<'a> {
    #[inline]
    fn of(cx: &ServerContext<'_>, caller: &Caller, token: &'a [u8], is_heartbeat: bool) -> Credential<'a> {
        if token.is_empty() || !cx.settings.acl_enabled || cx.settings.is_relay() {
            return Credential::None;
        }
        match (token.try_into(), caller.proven_node.is_some()) {
            (Ok(secret), is_node) if !(is_node && is_heartbeat) => Credential::Secret(secret),
            // A signed identity costs too much to verify twice.
            (_, true) => Credential::Node,
            (_, false) => Credential::Unknown,
        }
    }
}

impl Source<'_> {
    #[inline(always)]
    fn fingerprint(&self, cx: &ServerContext<'_>) -> Fingerprint {
        let mut hash = cx.outputs.usage.fingerprint(self.caller.peer.ip(), self.method);
        if let Some(relay) = &self.caller.provenance.relay {
            hash = hash.with(1).with_address(relay.peer.ip());
        } else if let Some(note) = &self.fields.caller {
            let host = note.peer.as_bytes().rsplitn(2, |byte| *byte == b':').nth(1);
            hash = hash.with(2).with_bytes(host.unwrap_or_default());
        }
        match self.credential {
            Credential::None => hash,
            Credential::Node => hash.with(3),
            Credential::Unknown => hash.with(4),
            Credential::Secret(secret) => hash.with(5).with_bytes(secret),
        }
    }

    #[cold]
    fn open(mut self, cx: &mut ServerContext<'_>) -> Arc<Account> {
        let address = self.caller.peer.ip().to_canonical();
        let relay = self.caller.provenance.relay.as_ref().map(|relay| relay.peer.ip().to_canonical());
        let claim = self.fields.caller.as_ref().and_then(|note| note.peer.parse::<SocketAddr>().ok());
        let claimed_address = claim
            .map(|claim| claim.ip().to_canonical())
            .filter(|claim| !claim.is_unspecified())
            .filter(|claim| relay.is_none() && *claim != address && !names_no_other_host(*claim, address));
        let (relay, method) = (relay.filter(|relay| *relay != address), self.method.into());
        let mut label = Label { address: Some(address), relay, claimed_address, method, ..Label::default() };
        let state = cx.current_state.load();
        let secret = match self.credential {
            Credential::Secret(secret) => str::from_utf8(secret).ok(),
            _ => None,
        };
        if let Some(token) = secret.and_then(|secret| state.token_by_secret(secret)) {
            label.token = token.body.name.chars().take(NAME_CHARS_MAX).collect();
            label.accessor_id.clone_from(&token.body.accessor_id);
        } else if matches!(self.credential, Credential::Node)
            || secret.is_some_and(|it| state.node_by_secret(it).is_some())
        {
            label.token = "(node)".into();
        } else if !matches!(self.credential, Credential::None) {
            // All invalid tokens share an account, and one that has yet to reach this replica is looked up again.
            (label.token, self.credential) = ("(unknown)".into(), Credential::Unknown);
        }
        let fingerprint = self.fingerprint(cx);
        cx.outputs.usage.open(fingerprint, label)
    }
}

/// Returns the account of a call.
#[inline]
pub(super) fn account_of(
    cx: &mut ServerContext<'_>,
    method: &Method,
    caller: &Caller,
    fields: &RouteFields,
    token: &[u8],
) -> Arc<Account> {
    let credential = Credential::of(cx, caller, token, method.heartbeat);
    let source = Source { method: method.name, caller, fields, credential };
    cx.outputs.usage.find(source.fingerprint(cx)).unwrap_or_else(|| source.open(cx))
}

fn request_bytes(active: &ActiveCall) -> usize {
    active.unparsed.as_ref().map_or(active.query.body.len(), |request| request.body.len())
}

/// Counts a call that is about to be answered. `parked` is its query if it was parked.
#[inline]
pub(super) fn answered(
    cx: &mut ServerContext<'_>,
    call: &Call,
    parked: Option<&Query>,
    result: &ReplyResult,
    kind: ErrorKind,
) {
    let Some(account) = &call.account else { return };
    let (bytes_in, writes) = match &call.phase {
        Phase::Active(active) if active.answered_remotely => return,
        Phase::Active(active) => (request_bytes(active), active.written.map_or(1, |written| written.count.into())),
        Phase::Parked { .. } => (parked.map_or(0, |query| query.body.len()), 1),
    };
    let (calls, bytes_out) = match result {
        ReplyResult::Body(body) => (split_replies(body).map_or(writes, |(count, _)| count), body.len()),
        ReplyResult::Error(text) | ReplyResult::BadArguments(text) => {
            note_error(cx, account, call.caller().peer, kind, text);
            (1, text.len())
        }
    };
    cx.outputs.usage.add(cx.now, account, Usage { calls, ..Usage::call(bytes_in, bytes_out) });
}

/// Counts a call whose caller is gone, unless another server has it.
pub(in crate::server) fn abandoned(cx: &mut ServerContext<'_>, id: CallId) {
    let Some(Call { account: Some(account), phase, .. }) = cx.calls.get(id) else { return };
    let bytes_in = match phase {
        Phase::Active(active) if matches!(active.step(), Step::Forwarded(_) | Step::Merged { .. }) => return,
        Phase::Active(active) => request_bytes(active),
        Phase::Parked { .. } => 0,
    };
    cx.outputs.usage.add(cx.now, account, Usage::call(bytes_in, 0));
}

/// Counts and logs a refusal by a quota whose answer will not state that kind.
pub(in crate::server) fn over_quota(cx: &mut ServerContext<'_>, id: CallId, text: &str) {
    if let Some((Some(account), peer)) = cx.calls.get(id).map(|call| (call.account.clone(), call.caller().peer)) {
        note_error(cx, &account, peer, ErrorKind::OverQuota, text);
    }
}

/// Counts a streaming call whose handler has run, and gives the stream an account for its bytes.
pub(in crate::server) fn stream_began(
    cx: &mut ServerContext<'_>,
    streams: &mut ServedStreams,
    key: Key,
    outcome: &StreamOutcome,
) {
    let error = match outcome {
        // The server that the node is connected to runs the handler again.
        StreamOutcome::ToNode(to_node) if cx.conns.nodes.of(&to_node.node_id).next().is_none() => return,
        StreamOutcome::Refuse(message, kind) => {
            text_at(message, &["Error", "Message"]).or_else(|| text_at(message, &["ErrorMsg"])).map(|it| (*kind, it))
        }
        _ => None,
    };
    count_stream(cx, streams, key, error);
}

/// Counts a streaming call that this process serves, or fails with `error`.
pub(in crate::server) fn count_stream(
    cx: &mut ServerContext<'_>,
    streams: &mut ServedStreams,
    key: Key,
    error: Option<(ErrorKind, &str)>,
) {
    let Some((conn, _, method, body)) = streams.starting(key) else { return };
    let Some(caller) = caller_of_stream(cx, conn, &body) else { return };
    let mut token: &[u8] = &[];
    let fields = route_fields_and_token(&body, 0, &mut token).unwrap_or_default();
    let credential = Credential::of(cx, &caller, token, false);
    let account = Source { method: method.name, caller: &caller, fields: &fields, credential }.open(cx);
    cx.outputs.usage.add(cx.now, &account, Usage::call(body.len(), 0));
    if let Some((kind, text)) = error {
        note_error(cx, &account, caller.peer, kind, text);
    }
    streams.set_account(key, account);
}

/// Counts and logs an error if it is a refusal: the client lacks a permission or has met a limit.
#[cold]
fn note_error(cx: &mut ServerContext<'_>, account: &Account, peer: SocketAddr, kind: ErrorKind, text: &str) {
    let (status, text) = split_status(text).unwrap_or((0, text));
    let (cause, error) = match (kind, status) {
        // The text of a denial may quote a credential.
        _ if kind.rejects_token() => (Cause::Denied, kind.word()),
        (ErrorKind::WrongSessionKey | ErrorKind::NotLocal, _) | (_, 403) => (Cause::Denied, kind.word()),
        (ErrorKind::OverBudget, _) => (Cause::OverBudget, text),
        (ErrorKind::Overloaded | ErrorKind::OverQuota | ErrorKind::EntryTooLarge, _) | (_, 413 | 429) => {
            (Cause::OverLimit, text)
        }
        _ => return,
    };
    cx.outputs.usage.add(cx.now, account, Usage::REFUSAL);
    // The line omits a claimed address, which a program that bans addresses from the log would believe.
    let Label { token, accessor_id, method, .. } = &account.label;
    let key = match cause {
        // The memory budget knows a client only by its address.
        Cause::OverBudget => RefusalKey::new(peer.ip(), cause, ""),
        _ => RefusalKey::new(peer.ip(), cause, (accessor_id, kind.word(), status)),
    };
    let error: String = error.chars().take(ERROR_CHARS_MAX).collect();
    let fields = format_args!("remote_addr={peer} token={token:?} method={method} error={error:?}");
    cx.outputs.log_cause_once(cx.now, key, fields);
}
