//! Holdfast.PolicyCas, Holdfast.RoleCas, Holdfast.NamespaceCas and their `DeleteCas` counterparts.
//!
//! Each takes the arguments of Nomad's method, with exactly one object, and `CheckIndex`. Nomad's handler authorizes and
//! validates the write. They are methods of their own because Nomad's servers would ignore a new field.

use crate::state::State;
use crate::wire::body::query::WriteRequest;
use crate::wire::entry::Command;
use crate::wire::entry::object::ObjectWrite;
use crate::wire::methods::RpcMethod;
use crate::wire_structs;

use super::acl::{policies, roles};
use super::answer::{Call, HandlerResult, arguments, coded};
use super::outcome::Outcome;
use super::{Ctx, Request, namespace};

wire_structs! {
    /// The arguments that all of these methods share.
    pub struct Guard {
        /// The ModifyIndex that the object must have, or 0 if it must not exist. Required.
        check_index: Option<u64> = "CheckIndex",
        ..write: WriteRequest,
    }
}

/// The handler of one of Nomad's methods.
type Handler<M> = fn(&Call<'_, M>, &State, &Ctx) -> HandlerResult;

/// Holdfast.PolicyCas.
pub(super) fn put_policy(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    guarded(policies::upsert, request, state, ctx)
}

/// Holdfast.PolicyDeleteCas.
pub(super) fn delete_policy(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    guarded(policies::delete, request, state, ctx)
}

/// Holdfast.RoleCas.
pub(super) fn put_role(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    guarded(roles::upsert, request, state, ctx)
}

/// Holdfast.RoleDeleteCas.
pub(super) fn delete_role(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    guarded(roles::delete, request, state, ctx)
}

/// Holdfast.NamespaceCas.
pub(super) fn put_namespace(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    guarded(namespace::upsert, request, state, ctx)
}

/// Holdfast.NamespaceDeleteCas.
pub(super) fn delete_namespace(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    guarded(namespace::delete, request, state, ctx)
}

/// Runs `unguarded`, and proposes its write as a check-and-set instead.
fn guarded<M: RpcMethod>(unguarded: Handler<M>, request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    let guard: Guard = arguments(request)?;
    let outcome = unguarded(&Call::of(request), state, ctx)?;
    let Some(check_index) = guard.check_index else {
        return Err(coded(400, "missing CheckIndex: give the object's ModifyIndex, or 0 if it must not exist"));
    };
    if let Outcome::Propose { command, finish } = outcome
        && let Some(write) = single_write(command)
    {
        return Ok(Outcome::Propose { command: Command::CheckAndSet { check_index, write }, finish });
    }
    Err(coded(400, "a check-and-set writes exactly one object"))
}

/// Returns the write that a command makes, or `None` unless it makes exactly one.
fn single_write(command: Command) -> Option<ObjectWrite> {
    fn only<T>(mut items: Vec<T>) -> Option<T> {
        items.pop().filter(|_| items.is_empty())
    }
    Some(match command {
        Command::AclUpsertPolicies { policies } => ObjectWrite::PutPolicy(Box::new(only(policies)?)),
        Command::AclDeletePolicies { names } => ObjectWrite::DeletePolicy(only(names)?),
        Command::AclWriteRoles { roles } => ObjectWrite::PutRole(Box::new(only(roles)?)),
        Command::AclDeleteRoles { ids } => ObjectWrite::DeleteRole(only(ids)?),
        Command::NamespaceUpsert { namespaces } => ObjectWrite::PutNamespace(Box::new(only(namespaces)?)),
        Command::NamespaceDelete { names } => ObjectWrite::DeleteNamespace(only(names)?),
        _ => return None,
    })
}
