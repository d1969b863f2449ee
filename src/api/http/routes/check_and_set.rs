//! Routes for check-and-set of policies, roles and namespaces, below `/v1/holdfast`.
//!
//! The routes take the bodies of Nomad's routes and require `cas`. They have paths of their own because Nomad's
//! servers ignore `cas` on their paths.

use crate::api::check_and_set::Guard;
use crate::api::methods::Served;
use crate::wire::body::acl::{AclPolicy, AclRole};
use crate::wire::body::namespace::Namespace;
use crate::wire::methods::{self};
use crate::wire::msgpack::{Encoder, Fields, Msg, Raw};

use super::{PlanResult, RouteRequest};
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::reply::refusal;
use crate::api::http::shapes;

const EMPTY: Rendering = Rendering::Empty(MetaHeaders::Write);

pub(super) fn policy(ask: &RouteRequest<'_>) -> PlanResult {
    if ask.method() == "DELETE" {
        return call(ask, methods::PolicyDeleteCas, "Names", &ask.part(0).to_owned(), EMPTY);
    }
    let policy: AclPolicy = ask.body(methods::PolicyCas, shapes::POLICY)?;
    ask.check_name("ACL policy name", &policy.name)?;
    call(ask, methods::PolicyCas, "Policies", &policy, EMPTY)
}

/// `/v1/holdfast/role`, which creates a role, and `/v1/holdfast/role/:id`.
pub(super) fn role(ask: &RouteRequest<'_>) -> PlanResult {
    let id = ask.part(0).to_owned();
    if ask.method() == "DELETE" {
        return call(ask, methods::RoleDeleteCas, "ACLRoleIDs", &id, EMPTY);
    }
    let role: AclRole = ask.body(methods::RoleCas, shapes::ROLE)?;
    ask.check_name("ACL role ID", &role.id)?;
    call(ask, methods::RoleCas, "ACLRoles", &role, Rendering::First("ACLRoles"))
}

pub(super) fn namespace(ask: &RouteRequest<'_>) -> PlanResult {
    if ask.method() == "DELETE" {
        return call(ask, methods::NamespaceDeleteCas, "Namespaces", &ask.part(0).to_owned(), EMPTY);
    }
    let namespace: Namespace = ask.body(methods::NamespaceCas, shapes::NAMESPACE)?;
    ask.check_name("Namespace name", &namespace.name)?;
    call(ask, methods::NamespaceCas, "Namespaces", &namespace, EMPTY)
}

/// Plans a call of `method` whose arguments are the guard and the list `field`, with `object` as its only element.
fn call(
    ask: &RouteRequest<'_>,
    method: impl Served<Request = Raw>,
    field: &str,
    object: &impl Msg,
    kind: Rendering,
) -> PlanResult {
    let check_index = ask.query.guard("cas", "can not parse cas")?;
    if check_index.is_none() {
        return Err(refusal(400, "missing cas: give the object's ModifyIndex, or 0 if it must not exist"));
    }
    let mut e = Encoder::new();
    e.map(1 + Guard::COUNT);
    e.str(field);
    e.array(1);
    object.encode(&mut e);
    Guard { check_index, write: ask.write() }.encode_fields(&mut e);
    ask.call(method, &Raw(e.out.into()), kind)
}
