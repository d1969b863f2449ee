//! Holdfast.KVApply and Holdfast.KVBatch, and the checks of each operation that transactions share with them.
//!
//! Every well-formed write is proposed: only the state decides its conditions.

use std::collections::BTreeMap;

use crate::api::Ctx;
use crate::api::answer::{Call, HandlerError, HandlerResult, body, coded};
use crate::api::cost::SMALL_BODY_BYTES;
use crate::api::outcome::{Finish, Outcome, Resolved};
use crate::api::quotas::used_in;
use crate::api::var::read::NO_KEY_RING;
use crate::state::acl::rules::VarCapability;
use crate::state::var::usage::VarUsage;
use crate::state::{ApplyResult, State};
use crate::wire::body::kv::merged::MergedResponse;
use crate::wire::body::kv::{KvOperation, KvTxnOutcome, KvWriteResponse};
use crate::wire::body::query::{WriteMeta, WriteRequest};
use crate::wire::class::without_prefixes;
use crate::wire::entry::Command;
use crate::wire::entry::kv::{BATCH_WRITES_MAX, KvOp, KvVerb};
use crate::wire::methods::{KvApply, KvBatch};
use crate::wire::patch::text_at;

use super::session::check_id;
use super::{Permissions, check_key, open};

pub(in crate::api) fn apply(request: &Call<'_, KvApply>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let permissions = permissions_of(&args.write, state, ctx)?;
    let [requested] = args.ops.as_slice() else { return Err(coded(400, "exactly one operation must be given")) };
    let verb = check(requested, ctx).map_err(|(status, text)| coded(status, text))?;
    if verb.reads() {
        return Err(coded(400, format_args!("the verb {:?} is served only in a transaction", verb.as_word())));
    }
    if verb.takes_session() {
        check_id(&requested.session).map_err(|text| coded(400, text))?;
    }
    // The answer must not tell a caller without the permission whether the key exists.
    if let Some(location) = text_at(request.body, &["Location"])
        && (state.kv(&requested.key).is_none() || !permissions.allow(&requested.key, VarCapability::Write))
    {
        let unchanged = KvWriteResponse::of(state.api_index().0, false);
        return Ok(body(&KvWriteResponse { location: location.to_owned(), ..unchanged }));
    }
    let op = prepare(verb, requested, &permissions, state, ctx)?;
    check_quota(std::slice::from_ref(&op), state, ctx)?;
    let command = if verb == KvVerb::DeleteTree && op.index > 0 {
        let permitted =
            permissions.access.acl.permitted_prefixes(permissions.namespace, &op.key, VarCapability::Destroy);
        Command::KvDeleteTree { op, permitted }
    } else {
        Command::KvApply(op)
    };
    Ok(Outcome::Propose { command, finish: Finish::KvWrite { author: permissions.access.name().into() } })
}

/// Holdfast.KVBatch. A write that fails a check refuses the whole batch.
pub(in crate::api) fn apply_batch(request: &Call<'_, KvBatch>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let permissions = permissions_of(&args.write, state, ctx)?;
    if !(1..=BATCH_WRITES_MAX).contains(&args.writes.len()) || request.body.len() > SMALL_BODY_BYTES {
        let text = format!("a batch must have 1 to {BATCH_WRITES_MAX} writes, and at most {SMALL_BODY_BYTES} bytes");
        return Err(coded(400, text));
    }
    let mut ops = Vec::with_capacity(args.writes.len());
    for (nth, requested) in args.writes.iter().enumerate() {
        let verb =
            check(requested, ctx).map_err(|(status, text)| coded(status, format_args!("write {nth}: {text}")))?;
        if !verb.fits_batch() {
            return Err(coded(400, format_args!("write {nth}: a batch does not take the verb {:?}", verb.as_word())));
        }
        ops.push(prepare(verb, requested, &permissions, state, ctx)?);
    }
    // Any write may fail, so none that frees room can pay for another.
    let grows =
        |op: &&KvOp| op.verb.writes() && state.kv(&op.key).is_none_or(|row| row.usage().bytes < usage(op).bytes);
    if !fits_quota(&ops, state, ctx) {
        let mut growing: Vec<KvOp> = ops.iter().filter(grows).cloned().collect();
        // The last write of a key counts, so that must be its largest.
        growing.sort_by_key(|op| usage(op).bytes);
        check_quota(&growing, state, ctx)?;
    }
    Ok(Outcome::Propose {
        command: Command::KvBatch { ops },
        finish: Finish::KvWrite { author: permissions.access.name().into() },
    })
}

/// Returns the error text for a value, body or transaction that exceeds the limit of the process `name`. Terraform
/// looks for "too large", and Vault for "is too large".
pub(crate) fn too_large(what: &str, bytes: usize, limit: usize, name: &str) -> String {
    format!("the {what} is too large: {bytes} bytes, the limit is {limit}; see consul.max_value_size of {name}")
}

/// Returns the permissions of a caller that has any rule for keys.
pub(super) fn permissions_of<'a>(
    write: &WriteRequest,
    state: &State,
    ctx: &'a Ctx,
) -> Result<Permissions<'a>, HandlerError> {
    let permissions = Permissions::of(&write.auth_token, state, ctx)?;
    permissions.access.require(permissions.access.acl.has_key_rules(permissions.namespace))?;
    Ok(permissions)
}

/// Validates an operation and returns its verb. The error is a status and a text.
pub(super) fn check(requested: &KvOperation, ctx: &Ctx) -> Result<KvVerb, (u16, String)> {
    let wrong = |text: String| (400, text);
    let verb = KvVerb::from_word(&requested.verb).ok_or_else(|| {
        let shown: String = requested.verb.chars().take(32).collect();
        wrong(format!("the verb {shown:?} is not served"))
    })?;
    check_key(&requested.key, matches!(verb, KvVerb::DeleteTree | KvVerb::GetTree)).map_err(wrong)?;
    let (bytes, limit) = (requested.value.0.len(), ctx.server.consul_max_value_bytes);
    if bytes > limit {
        return Err((413, too_large("value", bytes, limit, &ctx.server.name)));
    }
    // In a transaction, a missing session is the failure of one operation.
    if verb.takes_session() && !requested.session.is_empty() {
        check_id(&requested.session).map_err(wrong)?;
    }
    Ok(verb)
}

/// Checks the caller's permissions for a valid operation, and encrypts its value.
pub(super) fn prepare(
    verb: KvVerb,
    requested: &KvOperation,
    permissions: &Permissions<'_>,
    state: &State,
    ctx: &Ctx,
) -> Result<KvOp, HandlerError> {
    let key = requested.key.as_str();
    let mut op = KvOp { verb, key: key.into(), index: requested.index, ..KvOp::default() };
    permissions.access.require(match verb {
        // The state cannot leave out hidden keys, and the size of a stored result would reveal them.
        KvVerb::GetTree => permissions.allow_all_under(key, VarCapability::Read),
        KvVerb::DeleteTree if permissions.allow_all_under(key, VarCapability::Destroy) => {
            op.index = 0;
            true
        }
        KvVerb::DeleteTree => {
            op.index = state.api_index().0.max(1);
            let may_delete = |key: &str| permissions.allow_through(key, VarCapability::Destroy);
            // If a prefix without keys were always allowed, the answer would tell whether somebody else has keys there.
            let is_own = || may_delete(key) || state.kv_under(key, "").next().is_some();
            is_own() && state.kv_under(key, "").all(|row| may_delete(&row.key))
        }
        // Consul's policies treat this condition as a write.
        KvVerb::CheckNotExists => {
            permissions.allow_through(key, VarCapability::Read)
                || [VarCapability::Read, VarCapability::Write].into_iter().all(|it| permissions.allow(key, it))
        }
        _ if verb.deletes() => permissions.allow(key, VarCapability::Destroy),
        _ if verb.writes() => permissions.allow(key, VarCapability::Write),
        _ => permissions.allow(key, VarCapability::Read),
    })?;
    if verb.takes_session() {
        let session = state.kv_session(&requested.session);
        let takes_any = permissions.access.acl.locks_with_any_session(permissions.namespace, key);
        permissions.access.require(takes_any || session.is_none_or(|session| permissions.may_use(session, state)))?;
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
        let cipher = ctx.cipher.as_deref().ok_or(NO_KEY_RING)?;
        let seed = if may_compare { 0 } else { state.api_index().0 + 1 };
        op.encrypted = Some(cipher.encrypt_value(seed, key, &requested.value.0)?);
        // Only equal bytes tell the state that a value is unchanged, and those differ between keyring keys.
        if may_compare && state.signing_keys().len() > 1 {
            // A short request must not make the event loop decrypt large values.
            let bytes = VarUsage::of_stored(&op.key, op.encrypted.as_ref()).bytes;
            let as_long = state.kv(key).filter(|row| row.usage().bytes == bytes);
            let same = as_long.filter(|row| open(row, ctx).is_ok_and(|value| value == requested.value.0));
            op.same_at = same.map_or(0, |row| row.modify_index);
        }
    }
    Ok(op)
}

/// Succeeds if the writes keep the namespace within its quotas, or do not increase its usage. The keys that a
/// `delete-tree` removes are not deducted.
pub(super) fn check_quota(ops: &[KvOp], state: &State, ctx: &Ctx) -> Result<(), HandlerError> {
    if fits_quota(ops, state, ctx) {
        return Ok(());
    }
    let changes = ops.iter().filter(|op| op.verb.changes());
    let last: BTreeMap<&str, VarUsage> = changes.map(|op| (&*op.key, usage(op))).collect();
    let (mut less, mut more) = (VarUsage::default(), VarUsage::default());
    for (key, written) in last {
        less += state.kv(key).map(|row| row.usage()).unwrap_or_default();
        more += written;
    }
    let (server, namespace) = (&ctx.server, &ctx.server.consul_namespace);
    server.quotas.check_change(namespace, used_in(server, state, namespace), less, more)
}

/// Whether the namespace has room for the writes even if they replace nothing.
fn fits_quota(ops: &[KvOp], state: &State, ctx: &Ctx) -> bool {
    let mut at_most = used_in(&ctx.server, state, &ctx.server.consul_namespace);
    ops.iter().for_each(|op| at_most += usage(op));
    ctx.server.quotas.taken(at_most) < 1.0
}

/// Returns the usage of the key that an operation leaves.
fn usage(op: &KvOp) -> VarUsage {
    if op.verb.writes() { VarUsage::of_stored(&op.key, op.encrypted.as_ref()) } else { VarUsage::default() }
}

/// The reply of Holdfast.KVApply, Holdfast.KVBatch and Holdfast.KVTxn.
pub(in crate::api) fn finish(resolved: &Resolved, ctx: &Ctx) -> HandlerResult {
    let meta = WriteMeta { index: resolved.index.0 };
    let mut outcome = match &resolved.result {
        ApplyResult::KvBatch { unmet, .. } => return Ok(body(&MergedResponse { unmet: *unmet, meta })),
        ApplyResult::KvTxn(outcome) => KvTxnOutcome::clone(outcome),
        ApplyResult::KvResults(outcome) => return super::txn::finish(outcome, resolved.index, ctx),
        _ => KvTxnOutcome::default(),
    };
    if let Some(error) = &mut outcome.error {
        error.what = without_prefixes(&error.what).to_owned();
    }
    Ok(body(&KvWriteResponse { outcome, ..KvWriteResponse::of(meta.index, !resolved.result.is_refusal()) }))
}
