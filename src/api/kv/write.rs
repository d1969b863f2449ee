//! Holdfast.KVApply and Holdfast.KVTxn. Every well-formed write is proposed: only the state decides its conditions.

use std::collections::BTreeMap;

use crate::api::answer::{HandlerError, HandlerResult, arguments, body, coded};
use crate::api::outcome::{Finish, Outcome, Resolved};
use crate::api::quotas::used_in;
use crate::api::var::read::NO_KEY_RING;
use crate::api::{Ctx, Request};
use crate::state::acl::rules::VarCapability;
use crate::state::var::usage::VarUsage;
use crate::state::{ApplyResult, State};
use crate::wire::body::kv::{
    KvOperation, KvTxnOutcome, KvWriteRequest, KvWriteResponse, MAX_TXN_BYTES, MAX_TXN_OPS, MAX_VALUE_BYTES,
};
use crate::wire::body::query::WriteMeta;
use crate::wire::class::without_prefixes;
use crate::wire::entry::Command;
use crate::wire::entry::kv::{KvOp, KvVerb};

use super::session::check_id;
use super::{Permissions, check_key, open};

/// Holdfast.KVApply.
pub(in crate::api) fn apply(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args: KvWriteRequest = arguments(request)?;
    let permissions = permissions_of(&args, state, ctx)?;
    let [requested] = args.ops.as_slice() else { return Err(coded(400, "exactly one operation must be given")) };
    let verb = check(requested).map_err(|(status, text)| coded(status, text))?;
    let op = prepare(verb, requested, &permissions, state, ctx)?;
    check_quota(std::slice::from_ref(&op), state, ctx)?;
    Ok(Outcome::Propose { command: Command::KvApply(op), finish: Finish::KvWrite })
}

/// Holdfast.KVTxn.
pub(in crate::api) fn txn(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args: KvWriteRequest = arguments(request)?;
    let permissions = permissions_of(&args, state, ctx)?;
    if args.ops.len() > MAX_TXN_OPS {
        return Err(coded(413, too_many_operations(args.ops.len())));
    }
    let bytes: usize = args.ops.iter().map(|op| op.key.len() + op.value.0.len()).sum();
    if bytes > MAX_TXN_BYTES {
        return Err(coded(
            413,
            format_args!("the transaction is too large: {bytes} bytes, the limit is {MAX_TXN_BYTES}"),
        ));
    }
    let mut ops: Vec<KvOp> = Vec::with_capacity(args.ops.len());
    for (nth, requested) in args.ops.iter().enumerate() {
        let verb = check(requested).map_err(|(status, text)| coded(status, format_args!("operation {nth}: {text}")))?;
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
    Ok(Outcome::Propose { command: Command::KvTxn { ops }, finish: Finish::KvWrite })
}

/// Returns the error text for a transaction with this many operations.
pub(in crate::api) fn too_many_operations(count: usize) -> String {
    format!("Transaction contains too many operations ({count} > {MAX_TXN_OPS})")
}

/// Returns the error text for a value of this many bytes.
pub(crate) fn value_too_large(bytes: usize) -> String {
    format!("the value is too large: {bytes} bytes, the limit is {MAX_VALUE_BYTES}")
}

/// Returns the permissions of a caller that has any rule for keys.
fn permissions_of<'a>(args: &KvWriteRequest, state: &State, ctx: &'a Ctx) -> Result<Permissions<'a>, HandlerError> {
    let permissions = Permissions::of(&args.write.auth_token, state, ctx)?;
    permissions.access.require(permissions.access.acl.has_variable_rules(permissions.namespace))?;
    Ok(permissions)
}

/// Validates an operation and returns its verb. The error is a status and a text.
fn check(requested: &KvOperation) -> Result<KvVerb, (u16, String)> {
    let wrong = |text: String| (400, text);
    let verb = KvVerb::from_word(&requested.verb).ok_or_else(|| {
        let shown: String = requested.verb.chars().take(32).collect();
        wrong(format!("the verb {shown:?} is not served"))
    })?;
    check_key(&requested.key, verb == KvVerb::DeleteTree).map_err(wrong)?;
    if requested.value.0.len() > MAX_VALUE_BYTES {
        return Err((413, value_too_large(requested.value.0.len())));
    }
    if verb.takes_session() {
        check_id(&requested.session).map_err(wrong)?;
    }
    Ok(verb)
}

/// Checks the caller's permissions for a valid operation, and encrypts its value.
fn prepare(
    verb: KvVerb,
    requested: &KvOperation,
    permissions: &Permissions<'_>,
    state: &State,
    ctx: &Ctx,
) -> Result<KvOp, HandlerError> {
    let (key, acl) = (requested.key.as_str(), &permissions.access.acl);
    let mut op = KvOp { verb, key: key.into(), index: requested.index, ..KvOp::default() };
    permissions.access.require(match verb {
        KvVerb::DeleteTree => {
            op.index = if acl.management { 0 } else { state.api_index().0.max(1) };
            let may_delete = |key: &str| permissions.allow(key, VarCapability::Destroy);
            // If a prefix without keys were always allowed, the answer would tell whether somebody else has keys there.
            let is_own = || may_delete(key) || state.kv_under(key, "").next().is_some();
            acl.management || (is_own() && state.kv_under(key, "").all(|row| may_delete(&row.key)))
        }
        _ if verb.deletes() => permissions.allow(key, VarCapability::Destroy),
        _ if verb.writes() => permissions.allow(key, VarCapability::Write),
        _ => permissions.allow(key, VarCapability::Read),
    })?;
    if verb.takes_session() {
        let session = state.kv_session(&requested.session);
        permissions.access.require(session.is_none_or(|session| permissions.may_use(session, state)))?;
        // The end of such a session deletes its keys.
        let deletes_later = verb == KvVerb::Lock && session.is_some_and(|session| session.spec.deletes);
        permissions.access.require(!deletes_later || permissions.allow(key, VarCapability::Destroy))?;
        op.session.clone_from(&requested.session);
    }
    if !verb.writes() {
        return Ok(op);
    }
    op.flags = requested.flags;
    // An index that stays would tell a caller who may not read the value that it has guessed right.
    let may_compare = permissions.allow(key, VarCapability::Read);
    if !requested.value.0.is_empty() || !may_compare {
        let cipher = ctx.sealer.as_deref().ok_or(NO_KEY_RING)?;
        let seed = if may_compare { 0 } else { state.api_index().0 + 1 };
        op.sealed = Some(cipher.encrypt_value_with(seed, key, &requested.value.0)?);
        // Only equal bytes tell the state that a value is unchanged, and those differ between keyring keys.
        if may_compare && state.signing_keys().len() > 1 {
            let same = state.kv(key).filter(|row| open(row, ctx).is_ok_and(|value| value == requested.value.0));
            op.same_at = same.map_or(0, |row| row.modify_index);
        }
    }
    Ok(op)
}

/// Succeeds if the writes keep the namespace within its quotas, or do not increase its usage. The keys that a
/// `delete-tree` removes are not deducted.
fn check_quota(ops: &[KvOp], state: &State, ctx: &Ctx) -> Result<(), HandlerError> {
    let server = &ctx.server;
    let usage = |op: &KvOp| {
        if op.verb.writes() { VarUsage::of_stored(&op.key, op.sealed.as_ref()) } else { VarUsage::default() }
    };
    let before = used_in(server, state, &server.consul_namespace);
    let mut at_most = before;
    ops.iter().for_each(|op| at_most += usage(op));
    if server.shares.taken(at_most) < 1.0 {
        return Ok(());
    }
    let changes = ops.iter().filter(|op| op.verb.writes() || op.verb.deletes());
    let last: BTreeMap<&str, VarUsage> = changes.map(|op| (&*op.key, usage(op))).collect();
    let (mut less, mut more) = (VarUsage::default(), VarUsage::default());
    for (key, written) in last {
        less += state.kv(key).map(|row| row.usage()).unwrap_or_default();
        more += written;
    }
    server.shares.check_change(&server.consul_namespace, before, less, more)
}

/// The reply of Holdfast.KVApply and Holdfast.KVTxn.
pub(in crate::api) fn finish(resolved: &Resolved) -> HandlerResult {
    let mut outcome = match &resolved.result {
        ApplyResult::KvTxn(outcome) => KvTxnOutcome::clone(outcome),
        _ => KvTxnOutcome::default(),
    };
    if let Some(error) = &mut outcome.error {
        error.what = without_prefixes(&error.what).to_owned();
    }
    let meta = WriteMeta { index: resolved.index.0 };
    Ok(body(&KvWriteResponse { applied: !resolved.result.is_refusal(), outcome, meta }))
}
