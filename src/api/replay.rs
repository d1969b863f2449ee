//! Replays the reply to a session's write that was already applied. The write's [`Finish`] is stored with its result,
//! and the reply is built again from both (R2.24).
//!
//! Only data that the request does not contain is stored. A variable write is prepared again from the request, which
//! carries the items; a lock ID that the server generates for it comes out the same ([`super::auth::secrets`]).
//!
//! The request that asks for a replay is not trusted to be the original one, and its caller may have lost permissions
//! since. Variables, locks, roles and created tokens are therefore shown only to a request that may see them now. For a
//! bootstrap, an exchange and a login, the session's key is the only credential, so it counts no more once the conversion
//! has marked it as stored. It suffices for a node's identity only if no backup can have it.

mod fingerprint;

use std::sync::Arc;

use crate::api::answer::HandlerError;
use crate::state::secret::{digest_of, is_secret};
use crate::state::session::results::StoredResult;
use crate::state::session::{SequenceStatus, another_write};
use crate::state::var::VarOutcome;
use crate::state::{ApplyResult, State};
use crate::wire::body::operator::WriteOnly;
use crate::wire::body::session::WriteStamp;
use crate::wire::class::{Class, OUTCOME_UNKNOWN};
use crate::wire::entry::var::VarOpKind;
use crate::wire::entry::{Command, CommandTag};
use crate::wire::methods::{self};
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result as Decoded, shared};

use super::answer::{arguments, coded, into_outcome};
use super::auth::access::access;
use super::outcome::{Effect, Finish, Outcome, Redacted, ReplyResult, Resolved};
use super::session::owned;
use super::{Ctx, Method, Request, finish};

use self::fingerprint::Fingerprint;
pub(crate) use self::fingerprint::content_hash;

/// Defines [`Kind`] and its decoder from one list, so that [`read`] has to handle every tag that [`kept`] can write.
macro_rules! kinds {
    ($($name:ident = $tag:literal,)*) => {
        /// Stored tags of the [`Finish`] variants. A tag is never reused.
        enum Kind {
            $($name = $tag,)*
        }

        impl Kind {
            fn from_tag(tag: u64) -> Option<Kind> {
                match tag {
                    $($tag => Some(Kind::$name),)*
                    _ => None,
                }
            }
        }
    };
}

kinds! {
    Nothing = 0,
    NodeRegister = 1,
    NodeUpdateStatus = 2,
    NodeDeregister = 3,
    NodeUpdateDrain = 4,
    NodeUpdateEligibility = 5,
    WriteMeta = 6,
    LockRenew = 7,
    AclTokens = 8,
    AclRoles = 9,
    NamespaceDelete = 10,
    KeyringRotate = 11,
    KeyringDelete = 12,
    AutopilotSet = 13,
    SchedulerSet = 14,
    OneTimeToken = 15,
    Exchanged = 16,
    Refused = 17,
    Unchanged = 18,
    KvWrite = 19,
    KvSessionCreated = 20,
    Fingerprinted = 21,
    ConsulAcl = 22,
    Warnings = 23,
}

/// Encodes a write's continuation for storage. The result is empty if the request suffices to rebuild it.
pub(crate) fn kept(finish: &Finish) -> Arc<[u8]> {
    shared(|e| encode(finish, e))
}

fn encode(finish: &Finish, e: &mut Encoder) {
    let mut head = |kind: Kind, len: usize| {
        e.array(1 + len);
        e.u64(kind as u64);
    };
    match finish {
        Finish::VarApply(_)
        | Finish::VarTxn(_)
        | Finish::SessionOpen { .. }
        | Finish::SessionKept { .. }
        | Finish::KvSessionRenewed(_)
        | Finish::ServicePublish(_) => {}
        Finish::Nothing => head(Kind::Nothing, 0),
        Finish::NodeRegister { node_id, direct, sign } | Finish::NodeUpdateStatus { node_id, direct, sign } => {
            let is_register = matches!(finish, Finish::NodeRegister { .. });
            head(if is_register { Kind::NodeRegister } else { Kind::NodeUpdateStatus }, 3);
            e.str(node_id);
            e.bool(*direct);
            e.bool(*sign);
        }
        Finish::NodeDeregister { node_ids } => {
            head(Kind::NodeDeregister, 1);
            node_ids.encode(e);
        }
        Finish::NodeUpdateDrain { node_id } => {
            head(Kind::NodeUpdateDrain, 1);
            e.str(node_id);
        }
        Finish::NodeUpdateEligibility => head(Kind::NodeUpdateEligibility, 0),
        Finish::WriteMeta => head(Kind::WriteMeta, 0),
        Finish::Warnings(warnings) => {
            head(Kind::Warnings, 1);
            warnings.encode(e);
        }
        Finish::LockRenew { namespace, path, lock_id } => {
            head(Kind::LockRenew, 3);
            e.str(namespace);
            e.str(path);
            e.str(&lock_id.0);
        }
        Finish::AclTokens(ids) => {
            head(Kind::AclTokens, 1);
            ids.encode(e);
        }
        Finish::AclRoles(ids) => {
            head(Kind::AclRoles, 1);
            ids.encode(e);
        }
        Finish::OneTimeToken(id) | Finish::Exchanged(id) => {
            let is_exchange = matches!(finish, Finish::Exchanged(_));
            head(if is_exchange { Kind::Exchanged } else { Kind::OneTimeToken }, 1);
            e.str(id);
        }
        Finish::ConsulAcl { kind, id } => {
            head(Kind::ConsulAcl, 2);
            e.str(kind);
            e.str(id);
        }
        Finish::NamespaceDelete => head(Kind::NamespaceDelete, 0),
        Finish::KeyringRotate { full } => {
            head(Kind::KeyringRotate, 1);
            e.bool(*full);
        }
        Finish::KeyringDelete { key_id } => {
            head(Kind::KeyringDelete, 1);
            e.str(key_id);
        }
        Finish::AutopilotSet => head(Kind::AutopilotSet, 0),
        Finish::SchedulerSet => head(Kind::SchedulerSet, 0),
        Finish::KvWrite { .. } => head(Kind::KvWrite, 0),
        Finish::KvSessionCreated(id) => {
            head(Kind::KvSessionCreated, 1);
            e.str(id);
        }
        Finish::Decided(ReplyResult::Error(text) | ReplyResult::BadArguments(text)) => {
            /// An error may quote its request, and every session may store one.
            const TEXT_BYTES_MAX: usize = 512;
            head(Kind::Refused, 1);
            e.str(&text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
        }
        // A reply's body may hold secrets, so it is not stored.
        Finish::Decided(ReplyResult::Body(_)) => head(Kind::Unchanged, 0),
    }
}

/// Like [`kept`], for a call of `method` with this stamp. Once the state is converted, a lock's ID is stored as a digest,
/// and a client's write leaves its fingerprint.
pub(crate) fn kept_in(
    (state, ctx): (&State, &Ctx),
    stamp: &WriteStamp,
    (method, content_hash): (&str, impl FnOnce() -> u64),
    finish: &Finish,
) -> Arc<[u8]> {
    let continuation = match finish {
        _ if !state.stores_digests() => return kept(finish),
        Finish::LockRenew { namespace, path, lock_id } => {
            let (namespace, path) = (Arc::clone(namespace), Arc::clone(path));
            return kept(&Finish::LockRenew { namespace, path, lock_id: Redacted(digest_of(&lock_id.0)) });
        }
        _ => kept(finish),
    };
    let session = state.session(stamp.id).filter(|session| session.open.server_id.is_empty());
    let fingerprint =
        session.map(|session| Fingerprint::new(fingerprint::of(stamp, method, content_hash()), session, ctx));
    let Some(fingerprint) = fingerprint else { return continuation };
    shared(|e| {
        e.array(3);
        e.u64(Kind::Fingerprinted as u64);
        fingerprint.encode(e);
        e.bytes(&continuation);
    })
}

/// Splits the output of [`kept_in`] into the fingerprint, if it has one, and the output of [`kept`].
fn split(bytes: &[u8]) -> (Option<Fingerprint>, &[u8]) {
    let mut d = Decoder::new(bytes);
    let mut parts = || {
        d.array().ok()??;
        d.u64().ok().filter(|kind| *kind == Kind::Fingerprinted as u64)?;
        Some((Some(Fingerprint::decode(&mut d).ok()?), d.bytes().ok()?))
    };
    parts().unwrap_or((None, bytes))
}

/// Decodes the output of [`kept`]. Returns `None` if the continuation must be rebuilt from the request.
fn read(bytes: &[u8]) -> Decoded<Option<Finish>> {
    let (_, bytes) = split(bytes);
    if bytes.is_empty() {
        return Ok(None);
    }
    let mut d = Decoder::new(bytes);
    let d = &mut d;
    let lacking = d.error("what is kept of a write is malformed");
    if d.array()?.unwrap_or(0) == 0 {
        return Err(lacking);
    }
    Ok(Some(match Kind::from_tag(d.u64()?).ok_or(lacking)? {
        Kind::Fingerprinted => return Err(d.error("fingerprints are nested")),
        Kind::Nothing => Finish::Nothing,
        Kind::NodeRegister => {
            Finish::NodeRegister { node_id: Msg::decode(d)?, direct: Msg::decode(d)?, sign: Msg::decode(d)? }
        }
        Kind::NodeUpdateStatus => {
            Finish::NodeUpdateStatus { node_id: Msg::decode(d)?, direct: Msg::decode(d)?, sign: Msg::decode(d)? }
        }
        Kind::NodeDeregister => Finish::NodeDeregister { node_ids: Msg::decode(d)? },
        Kind::NodeUpdateDrain => Finish::NodeUpdateDrain { node_id: Msg::decode(d)? },
        Kind::NodeUpdateEligibility => Finish::NodeUpdateEligibility,
        Kind::WriteMeta => Finish::WriteMeta,
        Kind::Warnings => Finish::Warnings(Msg::decode(d)?),
        Kind::LockRenew => {
            let (namespace, path) = (Msg::decode(d)?, Msg::decode(d)?);
            Finish::LockRenew { namespace, path, lock_id: Redacted(Msg::decode(d)?) }
        }
        Kind::AclTokens => Finish::AclTokens(Msg::decode(d)?),
        Kind::AclRoles => Finish::AclRoles(Msg::decode(d)?),
        Kind::OneTimeToken => Finish::OneTimeToken(Msg::decode(d)?),
        Kind::Exchanged => Finish::Exchanged(Msg::decode(d)?),
        Kind::ConsulAcl => Finish::ConsulAcl { kind: Msg::decode(d)?, id: Msg::decode(d)? },
        Kind::NamespaceDelete => Finish::NamespaceDelete,
        Kind::KeyringRotate => Finish::KeyringRotate { full: Msg::decode(d)? },
        Kind::KeyringDelete => Finish::KeyringDelete { key_id: Msg::decode(d)? },
        Kind::AutopilotSet => Finish::AutopilotSet,
        Kind::SchedulerSet => Finish::SchedulerSet,
        Kind::KvWrite => Finish::KvWrite { author: Default::default() },
        Kind::KvSessionCreated => Finish::KvSessionCreated(Msg::decode(d)?),
        Kind::Refused => Finish::Decided(ReplyResult::Error(Msg::decode(d)?)),
        Kind::Unchanged => Finish::Decided(ReplyResult::Body(Vec::new().into())),
    }))
}

/// Looks up the status of a stamp's sequence number in the current state.
///
/// # Errors
/// The session has expired, or does not belong to the caller.
pub(crate) fn place(stamp: &WriteStamp, state: &State) -> Result<SequenceStatus, &'static str> {
    owned(stamp.id, &stamp.key, state).map(|session| session.place(stamp.sequence, None))
}

/// Returns the result of a write as its caller sees it: an entry that only records a handler's refusal is a refusal.
/// Also returns the stored continuation of any other entry.
pub(crate) fn result_and_finish(answered: &StoredResult) -> (ApplyResult, Option<Finish>) {
    match read(&answered.finish).unwrap_or(None) {
        Some(Finish::Decided(ReplyResult::Error(text))) => (ApplyResult::Refused(text), None),
        finish => (answered.result.clone(), finish),
    }
}

/// Rebuilds the reply that an already applied write received, or would have received.
pub(crate) fn repeat(
    method: &Method,
    request: &Request<'_>,
    answered: &StoredResult,
    state: &State,
    ctx: &Ctx,
) -> Outcome {
    if let (Some(stored), Some(stamp)) = (split(&answered.finish).0, &ctx.stamp) {
        let Some(stored) = stored.value(ctx) else { return lost(answered) };
        if stored != fingerprint::of(stamp, method.name, content_hash(request.body)) {
            return refuse_as_another(ctx);
        }
    }
    let resolved = Resolved { index: answered.index, result: answered.result.clone() };
    let run_again = || (method.run)(&Request { last_run: true, ..request.clone() }, state, ctx);
    match read(&answered.finish) {
        Ok(Some(Finish::Decided(ReplyResult::Body(_)))) => match run_again() {
            unchanged @ Outcome::Reply(_) => unchanged,
            _ => lost(answered),
        },
        Ok(Some(kept)) if !is_result_of(method, &kept, answered) => refuse_as_another(ctx),
        Ok(Some(Finish::LockRenew { namespace, path, lock_id: stored })) => match run_again() {
            Outcome::Propose { finish: how, .. } if is_same_lock(&how, (&namespace, &path), &stored.0) => {
                finish(&how, &resolved, state, ctx)
            }
            _ => lost(answered),
        },
        Ok(Some(kept)) if may_see(&kept, answered, request, state, ctx, run_again) => {
            finish(&kept, &resolved, state, ctx)
        }
        Ok(None) => match run_again() {
            Outcome::Propose { command, finish: how } if is_same_write(&command, answered) => {
                finish(&how, &resolved, state, ctx)
            }
            Outcome::Propose { .. } => refuse_as_another(ctx),
            refused @ Outcome::Reply(_) => refused,
            _ => lost(answered),
        },
        Ok(Some(_)) | Err(_) => lost(answered),
    }
}

/// Whether a stored continuation can stem from a call of `method`.
fn is_result_of(method: &Method, kept: &Finish, answered: &StoredResult) -> bool {
    match kept {
        Finish::NodeRegister { .. } => method.is(methods::NodeRegister),
        Finish::NodeUpdateStatus { .. } => method.is(methods::NodeUpdateStatus),
        Finish::LockRenew { .. } => method.is(methods::VariablesRenewLock),
        Finish::AclTokens(_) if answered.tag == CommandTag::AclBootstrap as u64 => method.is(methods::AclBootstrap),
        Finish::AclTokens(_) => method.is(methods::AclUpsertTokens),
        Finish::AclRoles(_) => method.is(methods::AclUpsertRoles) || method.is(methods::RoleCas),
        Finish::ConsulAcl { .. } if answered.tag == CommandTag::ConsulLogin as u64 => method.is(methods::ConsulLogin),
        Finish::ConsulAcl { .. } => method.is(methods::ConsulAclWrite),
        Finish::OneTimeToken(_) => method.is(methods::AclUpsertOneTimeToken),
        Finish::Exchanged(_) => method.is(methods::AclExchangeOneTimeToken),
        Finish::KvWrite { .. } if answered.tag == CommandTag::KvBatch as u64 => method.is(methods::KvBatch),
        Finish::KvWrite { .. } => method.is(methods::KvApply) || method.is(methods::KvTxn),
        Finish::KvSessionCreated(_) => {
            method.is(methods::KvSessionCreate) || method.is(methods::KvSessionCreateChecked)
        }
        Finish::Decided(_) => true,
        // A write of variables stores no continuation, so it cannot be the origin of this one.
        _ => !method.is(methods::VariablesApply) && !method.is(methods::VariablesTxn),
    }
}

/// Whether the caller may see the reply that a stored continuation builds from the current state. `run_again` runs the
/// request's handler, which checks its permissions.
fn may_see(
    kept: &Finish,
    answered: &StoredResult,
    request: &Request<'_>,
    state: &State,
    ctx: &Ctx,
    run_again: impl FnOnce() -> Outcome,
) -> bool {
    // An object that was created after the write is another one, although it has the same ID.
    let is_original = |create_index: u64| create_index <= answered.index.0;
    let session = ctx.stamp.as_ref().and_then(|stamp| state.session(stamp.id));
    let is_key_trusted = session.is_some_and(|session| !session.was_key_stored());
    let may_see_by_key = |accessor: &String| {
        is_key_trusted && state.token(accessor).is_none_or(|token| is_original(token.body.create_index))
    };
    match kept {
        Finish::NodeRegister { node_id, .. } | Finish::NodeUpdateStatus { node_id, .. } => {
            state.node(node_id).is_none_or(|node| {
                is_original(node.create_index)
                    && ((is_key_trusted && state.stores_digests()) || is_by_node(node_id, run_again()))
            })
        }
        Finish::KvWrite { .. } => super::kv::txn::may_replay(&answered.result, request, state, ctx),
        // The exchange has used up its only credential.
        Finish::Exchanged(accessor) => may_see_by_key(accessor),
        Finish::OneTimeToken(_) => matches!(run_again(), Outcome::Propose { finish, .. } if finish == *kept),
        Finish::AclTokens(ids) if answered.tag == CommandTag::AclBootstrap as u64 => ids.iter().all(may_see_by_key),
        Finish::ConsulAcl { id, .. } if answered.tag == CommandTag::ConsulLogin as u64 => may_see_by_key(id),
        Finish::ConsulAcl { id, .. } => WriteOnly::from_bytes(request.body)
            .is_ok_and(|args| super::acl::consul::may_see_written(&args.write.auth_token, id, state, ctx)),
        Finish::AclTokens(_) | Finish::AclRoles(_) => {
            let by = arguments::<WriteOnly>(request).ok().and_then(|it| access(&it.write.auth_token, state, ctx).ok());
            ctx.server.acl_enabled && by.is_some_and(|by| by.acl.management)
        }
        _ => true,
    }
}

/// Whether the outcome of a registration or a heartbeat shows that its caller has proven to be this node.
fn is_by_node(id: &str, outcome: Outcome) -> bool {
    match outcome {
        Outcome::Propose {
            finish: Finish::NodeRegister { node_id, .. } | Finish::NodeUpdateStatus { node_id, .. },
            ..
        } => *node_id == *id,
        Outcome::Reply(reply) => reply.effects.iter().any(|effect| match effect {
            Effect::ResetHeartbeat(node_id) | Effect::ClearHeartbeat(node_id) => **node_id == *id,
            _ => false,
        }),
        _ => false,
    }
}

/// Whether a continuation renews the lock at this namespace and path for which a stored one has `stored`.
fn is_same_lock(finish: &Finish, place: (&str, &str), stored: &str) -> bool {
    matches!(finish, Finish::LockRenew { namespace, path, lock_id }
        if (&**namespace, &**path) == place && is_secret(&lock_id.0, stored))
}

/// Whether a command writes the variables that a stored result shows. The reply shows them with the permissions that
/// the caller has on the command's variables.
fn is_same_write(command: &Command, answered: &StoredResult) -> bool {
    let (Command::VarApply(apply), ApplyResult::Vars(outcomes)) = (command, &answered.result) else {
        return command.inner().tag() == answered.tag;
    };
    apply.ops.len() == outcomes.len()
        && apply.ops.iter().zip(outcomes).all(|(op, outcome)| match outcome {
            VarOutcome::Ok(Some(var)) | VarOutcome::Conflict(Some(var)) => {
                var.namespace == op.namespace && var.path == op.path
            }
            VarOutcome::Ok(None) => matches!(op.kind, VarOpKind::Delete | VarOpKind::DeleteCas),
            _ => true,
        })
}

/// Returns the error for a write whose sequence number another write has used.
fn refuse_as_another(ctx: &Ctx) -> Outcome {
    let (session, sequence) = ctx.stamp.as_ref().map_or((0, 0), |stamp| (stamp.id, stamp.sequence));
    into_outcome(Err(coded(400, format_args!("each write needs a new number: {}", another_write(session, sequence)))))
}

/// Returns the error for a write that was applied but whose reply cannot be rebuilt.
fn lost(answered: &StoredResult) -> Outcome {
    let text = format!("{OUTCOME_UNKNOWN}: applied at index {}, its answer is lost", answered.index);
    into_outcome(Err(HandlerError::of_class(Class::OutcomeUnknown, text)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    // R2.24: every way to make an answer is kept whole, or made again from the request.
    #[test]
    fn stored_finish_steps_round_trip() {
        let text = || Arc::<str>::from("some-id");
        for finish in [
            Finish::Nothing,
            Finish::NodeRegister { node_id: text(), direct: true, sign: false },
            Finish::NodeUpdateStatus { node_id: text(), direct: false, sign: true },
            Finish::NodeDeregister { node_ids: vec![text(), text()] },
            Finish::NodeUpdateDrain { node_id: text() },
            Finish::NodeUpdateEligibility,
            Finish::WriteMeta,
            Finish::Warnings(vec!["lost".to_owned()]),
            Finish::LockRenew { namespace: text(), path: text(), lock_id: Redacted("secret".to_owned()) },
            Finish::AclTokens(vec!["a".to_owned()]),
            Finish::AclRoles(Vec::new()),
            Finish::OneTimeToken("a".to_owned()),
            Finish::Exchanged("a".to_owned()),
            Finish::NamespaceDelete,
            Finish::KeyringRotate { full: true },
            Finish::KeyringDelete { key_id: "k".to_owned() },
            Finish::AutopilotSet,
            Finish::SchedulerSet,
            Finish::Decided(ReplyResult::Error("node not found".to_owned())),
        ] {
            assert_eq!(read(&kept(&finish)).unwrap(), Some(finish));
        }
        assert_eq!(read(&[]), Ok(None));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..40), kind in 0u8..21) {
            let _ = read(&bytes);
            let _ = read(&[&[0x94, kind], &bytes[..]].concat());
        }
    }
}
