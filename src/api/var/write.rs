//! Variables.Apply, and Holdfast.VariablesTxn, which writes several variables atomically.
//!
//! Every well-formed write is proposed, even one that will be refused: only the state decides, and a refusal consumes
//! an index, as in Nomad. Source: Nomad `nomad/variables_endpoint.go`. Rules: R8.1, R8.25, R8.28, R8.29.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::state::acl::rules::VarCapability;
use crate::state::history::Store;
use crate::state::var::{Var, VarLock, VarOutcome};
use crate::state::{ApplyResult, State};
use crate::wire::body::var::{TxnOp, Variable, VariableLock, VariablesApplyRequest};
use crate::wire::class::{ErrorKind, split_status};
use crate::wire::entry::Command;
use crate::wire::entry::var::{VarApply, VarOp, VarOpKind};
use crate::wire::methods::{VariablesApply, VariablesTxn};
use crate::wire::msgpack::{Msg, owned};

use super::check::{MAX_OWNER_BYTES, check, or_default};
use super::read::{LockView, NIL, NO_ITEMS, NO_KEY_RING, open, push_metadata, push_var, reply};
use crate::api::Ctx;
use crate::api::answer::{Call, HandlerError, HandlerResult, coded, malformed, namespace_or_default, stored};
use crate::api::auth::access::{Authorization, access};
use crate::api::auth::node::same_secret;
use crate::api::auth::secrets::lock_id;
use crate::api::history::author_of;
use crate::api::outcome::{Finish, Outcome, Queue, Resolved, VarFinish};

/// The longest wait for one's turn at a lock.
const MAX_LOCK_WAIT: Duration = Duration::from_secs(300);

/// Maximum number of writes in a Holdfast.VariablesTxn.
pub(super) const MAX_TXN_WRITES: usize = 64;

/// Error text for an apply result that does not match the write.
const NO_ANSWER: &str = "the write was applied, but its result is not known";

/// Result of a successful write.
const OK: &str = "ok";
/// Result of a refused write; the conflicting variable is returned.
const CONFLICT: &str = "conflict";
/// Result of a refused write; the conflicting variable is returned without its items.
const REDACTED: &str = "conflict-redacted";
/// Result of a valid write that was not applied because another write of the same call was refused.
const SKIPPED: &str = "skipped";

pub(in crate::api) fn apply(request: &Call<'_, VariablesApply>, state: &State, ctx: &Ctx) -> HandlerResult {
    let mut args = request.arguments()?;
    let access = access(&args.write.auth_token, state, ctx)?;
    if request.last_run {
        args.wait_time = 0;
    }
    let namespace = std::mem::take(&mut args.write.namespace);
    let (op, finish) = prepare(args, &namespace, &access, state, ctx)?;
    ctx.server.quotas.check(std::slice::from_ref(&op), state, &ctx.server)?;
    if let Some(queue) = queue_if_held(&finish, state) {
        return Ok(Outcome::Queue(queue));
    }
    Ok(Outcome::Propose {
        command: Command::VarApply(VarApply { ops: vec![op] }),
        finish: Finish::VarApply(Box::new(finish)),
    })
}

/// Validates a write, and builds the operation to propose and the continuation for its reply. `namespace` is that of
/// the whole call; `requested.write` is not read.
fn prepare(
    requested: VariablesApplyRequest,
    namespace: &str,
    access: &Authorization,
    state: &State,
    ctx: &Ctx,
) -> Result<(VarOp, VarFinish), HandlerError> {
    let mut var = requested.var.ok_or("variable must not be nil")?;
    if var.namespace.is_empty() {
        var.namespace = namespace_or_default(namespace).to_owned();
    }
    let unknown = || malformed(format_args!("svPreApply: unexpected VarOp received: {:?}", requested.op));
    let kind = VarOpKind::from_word(&requested.op).ok_or_else(unknown)?;
    let capability = match kind {
        VarOpKind::Delete | VarOpKind::DeleteCas => VarCapability::Destroy,
        _ => VarCapability::Write,
    };
    let allows = |capability| access.acl.allows_variable(&var.namespace, &var.path, capability);
    access.require(allows(capability))?;
    let may_read = allows(VarCapability::Read);
    // Clients send the reply of a lock-acquire back to release the lock. Only a reader may learn that the items match.
    if kind == VarOpKind::LockRelease && may_read && has_stored_items(&var, state, ctx) {
        var.items = None;
    }
    check(kind, &var, &ctx.server).map_err(|text| coded(400, text))?;
    if requested.check_namespace {
        check_namespace(&var.namespace, state)?;
    }
    let owner = if kind == VarOpKind::LockAcquire { owner(requested.owner, access)? } else { String::new() };
    let generates_lock_id = kind == VarOpKind::LockAcquire && var.lock.as_ref().is_none_or(|lock| lock.id.is_empty());
    fill_lock(kind, &mut var, || lock_id(ctx));

    let given = var.items.as_ref().filter(|items| !items.is_empty());
    let items: Arc<[u8]> = given.map_or_else(Arc::default, Msg::to_shared);
    let (namespace, path): (Arc<str>, Arc<str>) = (var.namespace.as_str().into(), var.path.as_str().into());
    let encrypted = match (&ctx.cipher, items.is_empty()) {
        (_, true) => None,
        (None, false) => return Err(NO_KEY_RING),
        (Some(cipher), false) => Some(cipher.encrypt(&namespace, &path, ctx.seed, &items)?),
    };
    let wait = Duration::from_nanos(u64::try_from(requested.wait_time).unwrap_or(0)).min(MAX_LOCK_WAIT);
    let keep_items = kind == VarOpKind::LockAcquire && (requested.keep_items || items.is_empty());
    let finish = VarFinish {
        kind,
        namespace: Arc::clone(&namespace),
        path: Arc::clone(&path),
        input: var.to_shared(),
        items,
        keep_items,
        may_read,
        management: access.acl.management,
        lock_id: var.lock.as_ref().map_or_else(String::new, |lock| lock.id.clone()),
        generates_lock_id,
        fence: requested.fence,
        author: access.name().into(),
        wait: if kind == VarOpKind::LockAcquire { wait } else { Duration::ZERO },
    };
    // A delete never carries a lock: whoever holds it gives it back first.
    let lock = var.lock.filter(|_| capability == VarCapability::Write).unwrap_or_default();
    let op = VarOp {
        kind,
        namespace,
        path,
        encrypted,
        check_index: var.modify_index,
        lock_id: lock.id,
        ttl: lock.ttl,
        lock_delay: lock.lock_delay,
        owner,
        fence: requested.fence,
        keep_items,
    };
    Ok((op, finish))
}

/// Returns whether a request has items, and exactly those that are stored.
fn has_stored_items(var: &Variable, state: &State, ctx: &Ctx) -> bool {
    var.items.as_ref().is_some_and(|items| {
        let stored = state.var(&var.namespace, &var.path).and_then(|stored| open(stored, ctx).ok());
        stored.is_some_and(|stored| stored == items.to_bytes())
    })
}

/// Refuses a namespace whose name is probably misspelt. Nomad lets variables be in one that was never created, so such
/// a namespace counts once it is in use. Only the server can tell: a token that may write may be unable to list.
fn check_namespace(name: &str, state: &State) -> Result<(), HandlerError> {
    let has_history = || state.history(Store::Variables).rows_under(name, "", "").next().is_some();
    if state.namespace(name).is_some() || state.has_vars_in(name) || has_history() {
        return Ok(());
    }
    let remedy = "check its name, or create it with \"holdfast namespace apply\"";
    Err(coded(400, format_args!("there is no namespace {name:?}; {remedy}")))
}

/// Returns the label of a lock's holder: the requested one, or the caller's accessor.
fn owner(requested: String, access: &Authorization) -> Result<String, HandlerError> {
    if requested.is_empty() {
        return Ok(access.owner().to_string());
    }
    if requested.len() > MAX_OWNER_BYTES {
        return Err(coded(400, format_args!("lock owner is limited to {MAX_OWNER_BYTES} bytes")));
    }
    Ok(requested)
}

/// Fills in the lock fields that the caller left to the server. A lock-acquire needs no lock in the request; in other
/// writes, a lock without an ID means no lock.
fn fill_lock(kind: VarOpKind, var: &mut Variable, new_id: impl FnOnce() -> String) {
    match kind {
        VarOpKind::LockAcquire => {
            let lock = var.lock.get_or_insert_with(VariableLock::default);
            if lock.id.is_empty() {
                lock.id = new_id();
            }
        }
        VarOpKind::Set | VarOpKind::Cas => var.lock = var.lock.take().filter(|lock| !lock.id.is_empty()),
        VarOpKind::LockRelease | VarOpKind::Delete | VarOpKind::DeleteCas => return,
    }
    if let Some(lock) = &mut var.lock {
        lock.ttl = or_default(lock.ttl);
        lock.lock_delay = or_default(lock.lock_delay);
    }
}

/// Returns the queue to wait in if another caller holds the lock. A caller whose fence is too low would wait in vain,
/// and is not queued.
pub(crate) fn queue_if_held(finish: &VarFinish, state: &State) -> Option<Queue> {
    if finish.wait.is_zero() {
        return None;
    }
    let var = state.var(&finish.namespace, &finish.path)?;
    let held = var.lock.as_deref()?;
    let waits = !is_holder(finish, held) && (finish.fence == 0 || finish.fence >= var.fence);
    waits.then(|| queue(finish))
}

/// Returns the queue to wait in after the state refused a lock-acquire because another caller was faster. Without a
/// fence, that is the only possible conflict. With one, the fence may block for ever, so the lock must be seen to be
/// held.
fn queue_after_conflict(finish: &VarFinish, outcome: &VarOutcome, state: &State) -> Option<Queue> {
    match outcome {
        VarOutcome::Conflict(None) if finish.wait.is_zero() => None,
        VarOutcome::Conflict(None) if finish.fence == 0 => Some(queue(finish)),
        VarOutcome::Conflict(None) => queue_if_held(finish, state),
        _ => None,
    }
}

fn queue(finish: &VarFinish) -> Queue {
    Queue { namespace: Arc::clone(&finish.namespace), path: Arc::clone(&finish.path), wait: finish.wait }
}

fn is_holder(finish: &VarFinish, held: &VarLock) -> bool {
    same_secret(&finish.lock_id, &held.id)
}

/// The reply of Variables.Apply.
pub(in crate::api) fn finish_apply(finish: &VarFinish, resolved: &Resolved, state: &State, ctx: &Ctx) -> HandlerResult {
    let outcome = outcomes(resolved)?.first().ok_or(NO_ANSWER)?;
    if let VarOutcome::Refused(text) = outcome {
        return Err(stored(text));
    }
    if let Some(queue) = queue_after_conflict(finish, outcome, state) {
        return Ok(Outcome::Queue(queue));
    }
    let written = match outcome {
        VarOutcome::Ok(written) => written.as_deref(),
        _ => None,
    };
    let fence = written.map_or(0, |var| var.fence);
    let (result, conflict) = conflict(outcome, finish, state, ctx);
    Ok(reply(|e| {
        e.map(if fence > 0 { 8 } else { 7 });
        e.raw(b"\xa2Op");
        e.str(finish.kind.as_word());
        e.raw(b"\xa5Input");
        e.raw(&finish.input);
        e.raw(b"\xa6Result");
        e.str(result);
        e.raw(b"\xa5Error\xc0\xa8Conflict");
        e.raw(conflict.as_deref().unwrap_or(NIL));
        e.raw(b"\xa6Output");
        match written {
            Some(var) => {
                let given = if finish.items.is_empty() { NO_ITEMS } else { &finish.items };
                // Kept items did not come from this writer, so they are shown only with read permission. The lock is
                // held even if they cannot be decrypted here.
                let kept = finish.keep_items.then(|| finish.may_read.then(|| open(var, ctx).ok()).flatten());
                let items = match &kept {
                    None => given,
                    Some(kept) => kept.as_deref().unwrap_or(NIL),
                };
                push_var(e, var, output_lock(finish, var, state, ctx), items);
            }
            None => e.nil(),
        }
        e.raw(b"\xa5Index");
        e.u64(resolved.index.0);
        if fence > 0 {
            e.raw(b"\xa5Fence");
            e.u64(fence);
        }
    }))
}

/// Returns the state's result for each write.
fn outcomes(resolved: &Resolved) -> Result<&[VarOutcome], HandlerError> {
    match &resolved.result {
        ApplyResult::Vars(outcomes) => Ok(outcomes),
        _ => Err(NO_ANSWER.into()),
    }
}

/// Returns the view of the lock in a write's reply: visible to its holder and to management tokens.
fn output_lock<'a>(finish: &'a VarFinish, var: &Var, state: &'a State, ctx: &'a Ctx) -> LockView<'a> {
    match var.lock.as_deref() {
        Some(held) if is_holder(finish, held) => LockView::Own(&finish.lock_id),
        _ if finish.management => LockView::Whole(state, ctx),
        _ => LockView::Hidden,
    }
}

/// Returns a write's result name and, if it was refused, the encoded conflicting variable.
fn conflict(outcome: &VarOutcome, finish: &VarFinish, state: &State, ctx: &Ctx) -> (&'static str, Option<Vec<u8>>) {
    let lock = if finish.management { LockView::Whole(state, ctx) } else { LockView::WithoutId };
    match outcome {
        VarOutcome::Conflict(None) => {
            let (namespace, path) = (Arc::clone(&finish.namespace), Arc::clone(&finish.path));
            let place = Var { namespace, path, ..Var::default() };
            (CONFLICT, Some(owned(|e| push_var(e, &place, lock, NIL))))
        }
        // Items that cannot be decrypted here are redacted; the reply is still a conflict.
        VarOutcome::Conflict(Some(var)) => match finish.may_read.then(|| open(var, ctx)) {
            Some(Ok(items)) => (CONFLICT, Some(owned(|e| push_var(e, var, lock, &items)))),
            _ => (REDACTED, Some(owned(|e| push_var(e, var, lock, NIL)))),
        },
        VarOutcome::Ok(_) => (OK, None),
        VarOutcome::Skipped | VarOutcome::Refused(_) => (SKIPPED, None),
    }
}

/// Holdfast.VariablesTxn (R8.29).
pub(in crate::api) fn txn(request: &Call<'_, VariablesTxn>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.write.auth_token, state, ctx)?;
    if args.ops.is_empty() {
        return Err(coded(400, "no writes were given"));
    }
    if args.ops.len() > MAX_TXN_WRITES {
        let text = format_args!("{} writes were given, {MAX_TXN_WRITES} is the limit", args.ops.len());
        return Err(coded(400, text));
    }
    let (mut ops, mut finishes, mut places) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (nth, op) in (0..).zip(args.ops) {
        if matches!(VarOpKind::from_word(&op.op), Some(VarOpKind::LockAcquire | VarOpKind::LockRelease)) {
            return Err(numbered(nth, coded(400, format_args!("{} cannot be one write of several", op.op))));
        }
        let (TxnOp { op, var, fence }, check_namespace) = (op, args.check_namespace);
        let requested = VariablesApplyRequest { op, var, fence, check_namespace, ..Default::default() };
        let prepared = prepare(requested, &args.write.namespace, &access, state, ctx);
        let (op, finish) = prepared.map_err(|failure| numbered(nth, failure))?;
        if !places.insert((Arc::clone(&op.namespace), Arc::clone(&op.path))) {
            let text = format!("{} in namespace {} is written twice", op.path, op.namespace);
            return Err(numbered(nth, coded(400, text)));
        }
        ops.push(op);
        finishes.push(finish);
    }
    ctx.server.quotas.check(&ops, state, &ctx.server)?;
    // The entry has one author, that of its first write.
    finishes[0].author = author_of(request, &access);
    Ok(Outcome::Propose {
        command: Command::VarApply(VarApply { ops }),
        finish: Finish::VarTxn(finishes.into_boxed_slice()),
    })
}

/// Prefixes an error with the write's number, counted from 1. A permission error is left as it is, to disclose no more.
fn numbered(nth: u64, failure: HandlerError) -> HandlerError {
    let number = nth.saturating_add(1);
    match failure {
        HandlerError::Text(code, text) if code.kind != ErrorKind::Denied => match split_status(&text) {
            Some((400, text)) => coded(400, format_args!("write {number}: {text}")),
            _ => HandlerError::new(code.kind, format_args!("write {number}: {text}")),
        },
        failure => failure,
    }
}

/// The reply of Holdfast.VariablesTxn.
pub(in crate::api) fn finish_txn(
    finishes: &[VarFinish],
    resolved: &Resolved,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let outcomes = outcomes(resolved)?;
    if outcomes.len() != finishes.len() {
        return Err(NO_ANSWER.into());
    }
    for (nth, outcome) in (0..).zip(outcomes) {
        if let VarOutcome::Refused(text) = outcome {
            return Err(numbered(nth, stored(text)));
        }
    }
    let done = outcomes.iter().all(|outcome| matches!(outcome, VarOutcome::Ok(_)));
    Ok(reply(|e| {
        e.map(3);
        e.str("Result");
        e.str(if done { OK } else { CONFLICT });
        e.str("Results");
        e.array(finishes.len());
        for (finish, outcome) in finishes.iter().zip(outcomes) {
            let (result, conflict) = conflict(outcome, finish, state, ctx);
            e.map(3);
            e.str("Result");
            e.str(result);
            e.str("Conflict");
            e.raw(conflict.as_deref().unwrap_or(NIL));
            e.str("Output");
            match outcome {
                VarOutcome::Ok(Some(var)) => push_metadata(e, var, output_lock(finish, var, state, ctx)),
                _ => e.nil(),
            }
        }
        e.str("Index");
        e.u64(resolved.index.0);
    }))
}
