//! Replays the reply to a session's write that was already applied. The write's [`Finish`] is stored with its result,
//! and the reply is built again from both (R2.24).
//!
//! Only data that the request does not contain is stored. A variable write is prepared again from the request, which
//! carries the items; a lock ID that the server generates for it comes out the same ([`super::auth::secrets`]).

use std::sync::Arc;

use crate::state::session::SequenceStatus;
use crate::state::session::results::StoredResult;
use crate::state::{ApplyResult, State};
use crate::wire::body::session::WriteStamp;
use crate::wire::class::OUTCOME_UNKNOWN;
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result as Decoded};

use super::answer::into_outcome;
use super::outcome::{Finish, Outcome, Redacted, ReplyResult, Resolved};
use super::session::owned;
use super::{Ctx, Method, Request, finish};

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
}

/// Encodes a write's continuation for storage. The result is empty if the request suffices to rebuild it.
pub fn kept(finish: &Finish) -> Arc<[u8]> {
    let mut e = Encoder::new();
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
            node_ids.encode(&mut e);
        }
        Finish::NodeUpdateDrain { node_id } => {
            head(Kind::NodeUpdateDrain, 1);
            e.str(node_id);
        }
        Finish::NodeUpdateEligibility => head(Kind::NodeUpdateEligibility, 0),
        Finish::WriteMeta => head(Kind::WriteMeta, 0),
        Finish::LockRenew { namespace, path, lock_id } => {
            head(Kind::LockRenew, 3);
            e.str(namespace);
            e.str(path);
            e.str(&lock_id.0);
        }
        Finish::AclTokens(ids) => {
            head(Kind::AclTokens, 1);
            ids.encode(&mut e);
        }
        Finish::AclRoles(ids) => {
            head(Kind::AclRoles, 1);
            ids.encode(&mut e);
        }
        Finish::OneTimeToken(id) | Finish::Exchanged(id) => {
            let is_exchange = matches!(finish, Finish::Exchanged(_));
            head(if is_exchange { Kind::Exchanged } else { Kind::OneTimeToken }, 1);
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
        Finish::KvWrite => head(Kind::KvWrite, 0),
        Finish::KvSessionCreated(id) => {
            head(Kind::KvSessionCreated, 1);
            e.str(id);
        }
        Finish::Decided(ReplyResult::Error(text) | ReplyResult::BadArguments(text)) => {
            head(Kind::Refused, 1);
            e.str(text);
        }
        // A reply's body may hold secrets, so it is not stored.
        Finish::Decided(ReplyResult::Body(_)) => head(Kind::Unchanged, 0),
    }
    e.out.into()
}

/// Decodes the output of [`kept`]. Returns `None` if the continuation must be rebuilt from the request.
fn read(bytes: &[u8]) -> Decoded<Option<Finish>> {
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
        Kind::LockRenew => {
            let (namespace, path) = (Msg::decode(d)?, Msg::decode(d)?);
            Finish::LockRenew { namespace, path, lock_id: Redacted(Msg::decode(d)?) }
        }
        Kind::AclTokens => Finish::AclTokens(Msg::decode(d)?),
        Kind::AclRoles => Finish::AclRoles(Msg::decode(d)?),
        Kind::OneTimeToken => Finish::OneTimeToken(Msg::decode(d)?),
        Kind::Exchanged => Finish::Exchanged(Msg::decode(d)?),
        Kind::NamespaceDelete => Finish::NamespaceDelete,
        Kind::KeyringRotate => Finish::KeyringRotate { full: Msg::decode(d)? },
        Kind::KeyringDelete => Finish::KeyringDelete { key_id: Msg::decode(d)? },
        Kind::AutopilotSet => Finish::AutopilotSet,
        Kind::SchedulerSet => Finish::SchedulerSet,
        Kind::KvWrite => Finish::KvWrite,
        Kind::KvSessionCreated => Finish::KvSessionCreated(Msg::decode(d)?),
        Kind::Refused => Finish::Decided(ReplyResult::Error(Msg::decode(d)?)),
        Kind::Unchanged => Finish::Decided(ReplyResult::Body(Vec::new().into())),
    }))
}

/// Looks up the status of a stamp's sequence number in the current state.
///
/// # Errors
/// The session has expired, or does not belong to the caller.
pub fn place(stamp: &WriteStamp, state: &State) -> Result<SequenceStatus, &'static str> {
    owned(stamp.id, &stamp.key, state).map(|session| session.place(stamp.sequence, None))
}

/// Returns the result of a write as its caller sees it: an entry that only records a handler's refusal is a refusal.
pub(crate) fn result_of(answered: &StoredResult) -> ApplyResult {
    match read(&answered.finish) {
        Ok(Some(Finish::Decided(ReplyResult::Error(text)))) => ApplyResult::Refused(text),
        _ => answered.result.clone(),
    }
}

/// Rebuilds the reply that an already applied write received, or would have received.
pub fn repeat(method: &Method, request: &Request<'_>, answered: &StoredResult, state: &State, ctx: &Ctx) -> Outcome {
    let resolved = Resolved { index: answered.index, result: answered.result.clone() };
    let run_again = || (method.run)(&Request { last_run: true, ..request.clone() }, state, ctx);
    match read(&answered.finish) {
        Ok(Some(Finish::Decided(ReplyResult::Body(_)))) => match run_again() {
            unchanged @ Outcome::Reply(_) => unchanged,
            _ => lost(answered),
        },
        Ok(Some(kept)) => finish(&kept, &resolved, state, ctx),
        Ok(None) => match run_again() {
            Outcome::Propose { finish: how, .. } => finish(&how, &resolved, state, ctx),
            refused @ Outcome::Reply(_) => refused,
            _ => lost(answered),
        },
        Err(_) => lost(answered),
    }
}

/// Returns the error for a write that was applied but whose reply cannot be rebuilt.
fn lost(answered: &StoredResult) -> Outcome {
    into_outcome(Err(format!("{OUTCOME_UNKNOWN}: applied at index {}, its answer is lost", answered.index).into()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    // R2.24: every way to make an answer is kept whole, or made again from the request.
    #[test]
    fn what_is_kept_is_read() {
        let text = || Arc::<str>::from("some-id");
        for finish in [
            Finish::Nothing,
            Finish::NodeRegister { node_id: text(), direct: true, sign: false },
            Finish::NodeUpdateStatus { node_id: text(), direct: false, sign: true },
            Finish::NodeDeregister { node_ids: vec![text(), text()] },
            Finish::NodeUpdateDrain { node_id: text() },
            Finish::NodeUpdateEligibility,
            Finish::WriteMeta,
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
