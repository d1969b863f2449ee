//! Results of writes in a session, stored until the session's owner acknowledges them.
//!
//! Results are stored encoded, because most are never read again. Large variable items are omitted: a retry still
//! learns whether the write succeeded or was refused (R2.26).

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::ApplyResult;
use crate::state::secret::commands::renewal_with_digest;
use crate::state::secret::conversion::Conversion;
use crate::state::section::fields;
use crate::state::var::rows::{VAR_FIELDS, decode_var, encode_var};
use crate::state::var::{Var, VarOutcome};
use crate::wire::entry::var::EncryptedItems;
use crate::wire::entry::{Command, CommandTag};
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result as Decoded};

/// Maximum size of encrypted items that are stored with a result.
const KEPT_ITEMS_BYTES: usize = 1024;

/// The stored result of an applied write.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredResult {
    /// Index of the write's entry.
    pub index: Index,
    /// Tag of the write's command.
    pub tag: u64,
    /// Result of applying the entry.
    pub result: ApplyResult,
    /// Instructions for building the reply ([`crate::wire::entry::session::SessionStamp::finish`]).
    pub finish: Arc<[u8]>,
}

/// Tags of results. Never reuse one.
mod kind {
    pub(super) const DONE: u64 = 0;
    pub(super) const DRAIN_STARTED: u64 = 1;
    pub(super) const REFUSED: u64 = 2;
    pub(super) const VARS: u64 = 3;
    pub(super) const NO_MATCH: u64 = 4;
    pub(super) const KV_TXN: u64 = 5;
    pub(super) const KV_RESULTS: u64 = 6;
    pub(super) const KV_BATCH: u64 = 7;
}

/// Tags of the outcomes of variable writes. Never reuse one.
mod var_kind {
    pub(super) const OK: u64 = 0;
    pub(super) const CONFLICT: u64 = 1;
    pub(super) const REFUSED: u64 = 2;
    pub(super) const SKIPPED: u64 = 3;
}

impl StoredResult {
    /// Encodes a result for storage.
    pub(in crate::state) fn encode(index: Index, command: &Command, result: &ApplyResult, finish: &[u8]) -> Vec<u8> {
        let keeps_items = |nth: usize| match command {
            Command::VarApply(apply) => apply.ops.get(nth).is_some_and(|op| op.keep_items),
            _ => false,
        };
        encode((index, command.tag()), result, finish, &keeps_items)
    }

    /// Returns an encoded result with digests in place of its lock IDs, or `None` if it cannot have any.
    pub(super) fn converted(bytes: &[u8], conversion: &mut Conversion) -> Option<Vec<u8>> {
        let mut stored = StoredResult::decode(bytes).ok()?;
        if stored.tag == CommandTag::LockRenew as u64 {
            stored.finish = renewal_with_digest(&stored.finish);
        } else {
            let ApplyResult::Vars(outcomes) = &mut stored.result else { return None };
            for outcome in outcomes {
                if let VarOutcome::Ok(Some(var)) | VarOutcome::Conflict(Some(var)) = outcome
                    && let Some(lock) = var.lock.as_ref().and_then(|lock| lock.converted(conversion, None))
                {
                    Arc::make_mut(var).lock = Some(lock);
                }
            }
        }
        Some(encode((stored.index, stored.tag), &stored.result, &stored.finish, &|_| true))
    }

    /// Decodes the output of [`StoredResult::encode`].
    ///
    /// # Errors
    /// Fails on any other bytes.
    pub(in crate::state) fn decode(bytes: &[u8]) -> Decoded<StoredResult> {
        let mut d = Decoder::new(bytes);
        fields(&mut d, 4, |d| {
            Ok(StoredResult {
                index: Index(d.u64()?),
                tag: d.u64()?,
                result: decode_result(d)?,
                finish: d.bytes()?.into(),
            })
        })
    }
}

/// Whether the items of the variable that the write at a position has left are stored with the result.
type KeepsItems<'a> = &'a dyn Fn(usize) -> bool;

fn encode((index, tag): (Index, u64), result: &ApplyResult, finish: &[u8], keeps_items: KeepsItems<'_>) -> Vec<u8> {
    let mut e = Encoder { out: Vec::with_capacity(64 + finish.len()) };
    e.array(4);
    e.u64(index.0);
    e.u64(tag);
    encode_result(&mut e, keeps_items, result);
    e.bytes(finish);
    e.out
}

fn encode_result(e: &mut Encoder, keeps_items: KeepsItems<'_>, result: &ApplyResult) {
    let mut kind = |kind| {
        e.array(2);
        e.u64(kind);
    };
    match result {
        ApplyResult::Done => kind(kind::DONE),
        ApplyResult::DrainStarted => kind(kind::DRAIN_STARTED),
        ApplyResult::NoMatch => kind(kind::NO_MATCH),
        ApplyResult::Refused(text) | ApplyResult::OutOfPlace(text) => {
            kind(kind::REFUSED);
            return e.str(text);
        }
        ApplyResult::Vars(outcomes) => {
            kind(kind::VARS);
            return encode_outcomes(e, keeps_items, outcomes);
        }
        ApplyResult::KvTxn(outcome) => {
            kind(kind::KV_TXN);
            return outcome.encode(e);
        }
        ApplyResult::KvResults(outcome) => {
            kind(kind::KV_RESULTS);
            return outcome.encode_stored(e);
        }
        ApplyResult::KvBatch { count, unmet } => {
            kind(kind::KV_BATCH);
            e.array(2);
            e.u64((*count).into());
            return e.u64(*unmet);
        }
        // Only the first result of a write is stored, and that is never `Repeated`.
        ApplyResult::Repeated(answered) => return encode_result(e, keeps_items, &answered.result),
    }
    e.nil();
}

fn encode_outcomes(e: &mut Encoder, keeps_items: KeepsItems<'_>, outcomes: &[VarOutcome]) {
    e.array(outcomes.len());
    for (nth, outcome) in outcomes.iter().enumerate() {
        encode_outcome(e, outcome, keeps_items(nth));
    }
}

fn decode_result(d: &mut Decoder<'_>) -> Decoded<ApplyResult> {
    let unknown = d.error("unknown kind of result");
    fields(d, 2, |d| {
        let kind = d.u64()?;
        let result = match kind {
            kind::DONE => ApplyResult::Done,
            kind::DRAIN_STARTED => ApplyResult::DrainStarted,
            kind::NO_MATCH => ApplyResult::NoMatch,
            kind::REFUSED => return Ok(ApplyResult::Refused(d.str()?.to_owned())),
            kind::KV_TXN => return Ok(ApplyResult::KvTxn(Arc::new(Msg::decode(d)?))),
            kind::KV_RESULTS => return Ok(ApplyResult::KvResults(Arc::new(Msg::decode(d)?))),
            kind::KV_BATCH => {
                return fields(d, 2, |d| Ok(ApplyResult::KvBatch { count: Msg::decode(d)?, unmet: d.u64()? }));
            }
            kind::VARS => {
                let len = d.array()?.unwrap_or(0);
                return Ok(ApplyResult::Vars((0..len).map(|_| decode_outcome(d)).collect::<Decoded<_>>()?));
            }
            _ => return Err(unknown),
        };
        d.skip()?;
        Ok(result)
    })
}

fn encode_outcome(e: &mut Encoder, outcome: &VarOutcome, keeps_items: bool) {
    let (kind, var) = match outcome {
        VarOutcome::Ok(var) => (var_kind::OK, var.as_deref()),
        // A conflict whose items are too large to store becomes Nomad's empty conflict.
        VarOutcome::Conflict(var) => {
            (var_kind::CONFLICT, var.as_deref().filter(|var| var.encrypted.as_ref().is_none_or(is_small)))
        }
        VarOutcome::Refused(text) => {
            e.array(2);
            e.u64(var_kind::REFUSED);
            return e.str(text);
        }
        VarOutcome::Skipped => {
            e.array(2);
            e.u64(var_kind::SKIPPED);
            return e.nil();
        }
    };
    e.array(2);
    e.u64(kind);
    match var {
        None => e.nil(),
        // A retry carries the items that it wrote, so they need not be stored.
        Some(var) if kind == var_kind::OK && !(keeps_items && var.encrypted.as_ref().is_none_or(is_small)) => {
            encode_var(&Var { encrypted: None, ..var.clone() }, e);
        }
        Some(var) => encode_var(var, e),
    }
}

fn is_small(encrypted: &EncryptedItems) -> bool {
    encrypted.bytes.0.len() <= KEPT_ITEMS_BYTES
}

fn decode_outcome(d: &mut Decoder<'_>) -> Decoded<VarOutcome> {
    let unknown = d.error("unknown kind of outcome");
    fields(d, 2, |d| {
        Ok(match d.u64()? {
            var_kind::OK => VarOutcome::Ok(decode_kept(d)?),
            var_kind::CONFLICT => VarOutcome::Conflict(decode_kept(d)?),
            var_kind::REFUSED => VarOutcome::Refused(d.str()?.to_owned().into()),
            var_kind::SKIPPED => {
                d.skip()?;
                VarOutcome::Skipped
            }
            _ => return Err(unknown),
        })
    })
}

fn decode_kept(d: &mut Decoder<'_>) -> Decoded<Option<Arc<Var>>> {
    if d.nil()? {
        return Ok(None);
    }
    fields(d, VAR_FIELDS, decode_var).map(|var| Some(Arc::new(var)))
}
