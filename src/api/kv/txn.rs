//! Holdfast.KVTxn, and Holdfast.KVTxnRead for a transaction that changes nothing and so needs no log entry.

use crate::api::answer::{Call, HandlerError, HandlerResult, arguments, body, coded, query_meta};
use crate::api::history::author_of;
use crate::api::memory::ListLimit;
use crate::api::outcome::{Finish, Outcome};
use crate::api::{Ctx, Request};
use crate::base::id::Index;
use crate::state::acl::rules::VarCapability;
use crate::state::kv::txn::{KvResult, KvResults};
use crate::state::{ApplyResult, State};
use crate::wire::body::kv::{
    KvEntry, KvOperation, KvTxnError, KvTxnOutcome, KvTxnReadResponse, KvWriteResponse, MAX_KEY_BYTES, MAX_TXN_OPS,
};
use crate::wire::body::operator::WriteOnly;
use crate::wire::class::{Class, OUTCOME_UNKNOWN, without_prefixes};
use crate::wire::entry::Command;
use crate::wire::entry::kv::{KvOp, KvVerb};
use crate::wire::methods::{KvTxn, KvTxnRead};

use super::read::LIST_BYTES_MAX;
use super::write::{check, check_quota, permissions_of, prepare, too_large};
use super::{Permissions, open};

/// Most `get-tree` operations of a read that may cover a prefix with hidden keys. No limit on results bounds that work.
const OVERLAPS_MAX: usize = 4;

/// Returns the error text for a transaction with this many operations.
pub(in crate::api) fn too_many_operations(count: usize) -> String {
    format!("Transaction contains too many operations ({count} > {MAX_TXN_OPS})")
}

/// Validates the operations, and returns their verbs.
fn check_all(ops: &[KvOperation], ctx: &Ctx) -> Result<Vec<KvVerb>, HandlerError> {
    if ops.len() > MAX_TXN_OPS {
        return Err(coded(413, too_many_operations(ops.len())));
    }
    let bytes: usize = ops.iter().map(|op| op.key.len() + op.value.0.len()).sum();
    // Any single write fits.
    let limit = ctx.server.consul_max_value_bytes + MAX_KEY_BYTES;
    if bytes > limit {
        return Err(coded(413, too_large("transaction", bytes, limit, &ctx.server.name)));
    }
    let numbered =
        |(nth, op)| check(op, ctx).map_err(|(status, text)| coded(status, format_args!("operation {nth}: {text}")));
    ops.iter().enumerate().map(numbered).collect()
}

pub(in crate::api) fn write(request: &Call<'_, KvTxn>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let permissions = permissions_of(&args.write, state, ctx)?;
    let mut ops: Vec<KvOp> = Vec::new();
    for (verb, requested) in check_all(&args.ops, ctx)?.into_iter().zip(&args.ops) {
        if verb == KvVerb::DeleteTree {
            let mut written = ops.iter().filter(|op| op.verb.writes() && op.key.starts_with(&requested.key));
            permissions.access.require(written.all(|op| permissions.allow(&op.key, VarCapability::Destroy)))?;
        }
        // A write of an equal value keeps the key's index, so a later condition on that index compares the values.
        let compares_index = matches!(verb, KvVerb::Cas | KvVerb::DeleteCas);
        if compares_index && ops.iter().any(|op| op.verb.writes() && *op.key == *requested.key) {
            permissions.access.require(permissions.allow(&requested.key, VarCapability::Read))?;
        }
        ops.push(prepare(verb, requested, &permissions, state, ctx)?);
    }
    check_quota(&ops, state, ctx)?;
    let author = author_of(request, &permissions.access);
    Ok(Outcome::Propose { command: Command::KvTransact { ops }, finish: Finish::KvWrite { author } })
}

/// Holdfast.KVTxnRead. Like a list, `get-tree` omits the keys that the caller may not read.
pub(in crate::api) fn read(request: &Call<'_, KvTxnRead>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let permissions = Permissions::of(&args.query.auth_token, state, ctx)?;
    let Permissions { access, namespace } = &permissions;
    access.require(access.acl.has_consul_rules() || access.acl.allows_some_key(namespace, VarCapability::Read))?;
    let mut reply = KvTxnReadResponse { meta: query_meta(ctx, state.kv_index().0.max(1)), ..Default::default() };
    let (mut bytes, mut limit) = (0, ListLimit::new());
    for ((op_index, verb), requested) in (0..).zip(check_all(&args.ops, ctx)?).zip(&args.ops) {
        let op = match verb {
            _ if verb.changes() => return Err(coded(400, format_args!("operation {op_index}: it changes keys"))),
            KvVerb::GetTree if is_scanned_too_often(&requested.key, &args.ops, &permissions) => {
                let text = format!("operation {op_index}: more than {OVERLAPS_MAX} operations read this prefix");
                return Err(coded(400, text));
            }
            KvVerb::GetTree => KvOp { verb, key: requested.key.as_str().into(), ..KvOp::default() },
            _ => prepare(verb, requested, &permissions, state, ctx)?,
        };
        let results = state.kv_results(&op, |key| permissions.allow(key, VarCapability::Read));
        let Ok(results) = results.map_err(|what| reply.errors.push(KvTxnError { op_index, what })) else { continue };
        for result in results {
            bytes += result.read_bytes();
            if bytes > LIST_BYTES_MAX as u64 {
                return Err(coded(400, format_args!("the results exceed the limit of {LIST_BYTES_MAX} bytes")));
            }
            limit.check(bytes as usize, state, ctx)?;
            reply.results.push(entry(&result, ctx)?);
        }
    }
    if !reply.errors.is_empty() {
        reply.results.clear();
    }
    Ok(request.reply(&reply))
}

fn is_scanned_too_often(prefix: &str, ops: &[KvOperation], permissions: &Permissions<'_>) -> bool {
    let covering = ops.iter().filter(|op| op.verb == KvVerb::GetTree.as_word() && prefix.starts_with(op.key.as_str()));
    covering.count() > OVERLAPS_MAX && !permissions.allow_all_under(prefix, VarCapability::Read)
}

fn entry(result: &KvResult, ctx: &Ctx) -> Result<KvEntry, HandlerError> {
    Ok(result.row.entry(open(&result.row, ctx)?))
}

/// The reply of Holdfast.KVTxn.
pub(super) fn finish(outcome: &KvResults, index: Index, ctx: &Ctx) -> HandlerResult {
    let results: Option<Vec<KvEntry>> = outcome.results.iter().map(|result| entry(result, ctx).ok()).collect();
    // Any other error would tell the caller that nothing was written.
    let lost = || format!("{OUTCOME_UNKNOWN}: applied at index {index}, but the values that it read are not available");
    let results =
        results.filter(|_| !outcome.is_lost).ok_or_else(|| HandlerError::of_class(Class::OutcomeUnknown, lost()))?;
    let bare = |error: &KvTxnError| KvTxnError { what: without_prefixes(&error.what).to_owned(), ..*error };
    let errors: Vec<KvTxnError> = outcome.errors.iter().map(bare).collect();
    let outcome = KvTxnOutcome { results, error: errors.first().cloned() };
    let applied = errors.is_empty();
    Ok(body(&KvWriteResponse { errors, outcome, ..KvWriteResponse::of(index.0, applied) }))
}

/// Whether the caller of a replay may, with its present permissions, read all that a stored result has read.
pub(in crate::api) fn may_replay(result: &ApplyResult, request: &Request<'_>, state: &State, ctx: &Ctx) -> bool {
    let ApplyResult::KvResults(outcome) = result else { return true };
    let permissions =
        arguments::<WriteOnly>(request).ok().and_then(|args| Permissions::of(&args.write.auth_token, state, ctx).ok());
    let may_read = |key: &str| permissions.as_ref().is_some_and(|now| now.allow(key, VarCapability::Read));
    outcome.results.iter().all(|result| !result.is_read || may_read(&result.row.key))
}
