//! Routes for `/v1/acl`, `/v1/namespaces` and `/v1/namespace`.
//!
//! Source: Nomad `command/agent/acl_endpoint.go`, `namespace_endpoint.go`.

use crate::wire::body::acl::{
    AclBootstrapRequest, AclPolicy, AclPolicyDeleteRequest, AclPolicySpecificRequest, AclPolicyUpsertRequest, AclRole,
    AclRoleByIdRequest, AclRoleByNameRequest, AclRoleDeleteRequest, AclRoleUpsertRequest, AclToken,
    AclTokenDeleteRequest, AclTokenListRequest, AclTokenSpecificRequest, AclTokenUpsertRequest,
    IntroductionTokenRequest, OneTimeTokenExchangeRequest,
};
use crate::wire::body::namespace::{
    Namespace, NamespaceDeleteRequest, NamespaceSpecificRequest, NamespaceUpsertRequest,
};
use crate::wire::body::node::go_zero_time;
use crate::wire::body::operator::WriteOnly;
use crate::wire::methods::{self};

use super::{PlanResult, RouteRequest};
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::reply::refusal;
use crate::api::http::shapes;
use crate::api::namespace::WITH_VARIABLES;

pub(super) fn bootstrap(ask: &RouteRequest<'_>) -> PlanResult {
    let mut arguments = AclBootstrapRequest::default();
    if !ask.request.body.is_empty() {
        arguments = ask.body_or(methods::AclBootstrap, "failed to decode request body: ", shapes::BOOTSTRAP)?;
    }
    arguments.write = ask.write();
    ask.call(methods::AclBootstrap, &arguments, Rendering::TokenWritten)
}

pub(super) fn policies(ask: &RouteRequest<'_>) -> PlanResult {
    ask.get(methods::AclListPolicies, Rendering::List("Policies"))
}

pub(super) fn policy(ask: &RouteRequest<'_>) -> PlanResult {
    let name = ask.part(0).to_owned();
    match ask.method() {
        "GET" => {
            let shown = Rendering::Item("Policy", "ACL policy not found");
            ask.call(methods::AclGetPolicy, &AclPolicySpecificRequest { name, query: ask.read()? }, shown)
        }
        "PUT" | "POST" => {
            let policy: AclPolicy = ask.body(methods::AclUpsertPolicies, shapes::POLICY)?;
            ask.check_name("ACL policy name", &policy.name)?;
            let arguments = AclPolicyUpsertRequest { policies: vec![policy], write: ask.write() };
            ask.call(methods::AclUpsertPolicies, &arguments, Rendering::Empty(MetaHeaders::Write))
        }
        _ => {
            let arguments = AclPolicyDeleteRequest { names: vec![name], write: ask.write() };
            ask.call(methods::AclDeletePolicies, &arguments, Rendering::Empty(MetaHeaders::Write))
        }
    }
}

pub(super) fn tokens(ask: &RouteRequest<'_>) -> PlanResult {
    let global_only = ask.query.bool("global").unwrap_or(None).unwrap_or(false);
    ask.call(
        methods::AclListTokens,
        &AclTokenListRequest { global_only, query: ask.read()? },
        Rendering::List("Tokens"),
    )
}

pub(super) fn put_token(ask: &RouteRequest<'_>) -> PlanResult {
    let mut token: AclToken = ask.body(methods::AclUpsertTokens, shapes::TOKEN)?;
    ask.check_name("ACL token accessor", &token.accessor_id)?;
    if token.create_time.0.is_empty() {
        token.create_time = go_zero_time();
    }
    // Go's zero time means that there is none.
    token.expiration_time = token.expiration_time.filter(|time| !time.0.is_empty() && *time != go_zero_time());
    let arguments = AclTokenUpsertRequest { tokens: vec![token], write: ask.write() };
    ask.call(methods::AclUpsertTokens, &arguments, Rendering::TokenWritten)
}

pub(super) fn token(ask: &RouteRequest<'_>) -> PlanResult {
    let accessor_id = ask.part(0).to_owned();
    match ask.method() {
        "GET" => {
            let arguments = AclTokenSpecificRequest { accessor_id, query: ask.read()? };
            ask.call(methods::AclGetToken, &arguments, Rendering::Token)
        }
        "PUT" | "POST" => put_token(ask),
        _ => {
            let arguments = AclTokenDeleteRequest { accessor_ids: vec![accessor_id], write: ask.write() };
            ask.call(methods::AclDeleteTokens, &arguments, Rendering::Empty(MetaHeaders::Write))
        }
    }
}

pub(super) fn one_time_token(ask: &RouteRequest<'_>) -> PlanResult {
    let arguments = WriteOnly { write: ask.write() };
    ask.call(methods::AclUpsertOneTimeToken, &arguments, Rendering::Whole(MetaHeaders::Write))
}

pub(super) fn exchange(ask: &RouteRequest<'_>) -> PlanResult {
    let mut arguments: OneTimeTokenExchangeRequest = ask.body(methods::AclExchangeOneTimeToken, shapes::EXCHANGE)?;
    arguments.write = ask.write();
    ask.call(methods::AclExchangeOneTimeToken, &arguments, Rendering::Exchanged)
}

pub(super) fn put_role(ask: &RouteRequest<'_>) -> PlanResult {
    let role: AclRole = ask.body(methods::AclUpsertRoles, shapes::ROLE)?;
    ask.check_name("ACL role ID", &role.id)?;
    let arguments = AclRoleUpsertRequest { roles: vec![role], allow_missing_policies: false, write: ask.write() };
    ask.call(methods::AclUpsertRoles, &arguments, Rendering::First("ACLRoles"))
}

const ROLE: Rendering = Rendering::Item("ACLRole", "ACL role not found");

pub(super) fn role_by_name(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(
        methods::AclGetRoleByName,
        &AclRoleByNameRequest { name: ask.part(0).to_owned(), query: ask.read()? },
        ROLE,
    )
}

pub(super) fn role(ask: &RouteRequest<'_>) -> PlanResult {
    let id = ask.part(0).to_owned();
    if id.contains('/') {
        return malformed_role(ask);
    }
    match ask.method() {
        "GET" => ask.call(methods::AclGetRoleById, &AclRoleByIdRequest { id, query: ask.read()? }, ROLE),
        "PUT" | "POST" => put_role(ask),
        _ => {
            let arguments = AclRoleDeleteRequest { ids: vec![id], write: ask.write() };
            ask.call(methods::AclDeleteRolesById, &arguments, Rendering::Empty(MetaHeaders::Write))
        }
    }
}

pub(super) fn malformed_role(ask: &RouteRequest<'_>) -> PlanResult {
    Err(refusal(400, if ask.parts[..] == ["name", ""] { "missing ACL role name" } else { "invalid URI" }))
}

pub(super) fn introduction(ask: &RouteRequest<'_>) -> PlanResult {
    let mut arguments: IntroductionTokenRequest =
        ask.body(methods::AclCreateClientIntroductionToken, shapes::INTRODUCTION)?;
    arguments.write = ask.write();
    ask.call(methods::AclCreateClientIntroductionToken, &arguments, Rendering::Only(&["JWT"]))
}

/// GET `/v1/namespaces`.
pub(super) fn namespaces(ask: &RouteRequest<'_>) -> PlanResult {
    let options = ask.read_options()?;
    ask.sparse_call(methods::ListNamespaces, Rendering::List("Namespaces"), |map| {
        options.add_to(map.flag(WITH_VARIABLES, ask.query.flag("with-variables")))
    })
}

pub(super) fn put_namespace(ask: &RouteRequest<'_>) -> PlanResult {
    let namespace: Namespace = ask.body(methods::UpsertNamespaces, shapes::NAMESPACE)?;
    ask.check_name("Namespace name", &namespace.name)?;
    let arguments = NamespaceUpsertRequest { namespaces: vec![namespace], write: ask.write() };
    ask.call(methods::UpsertNamespaces, &arguments, Rendering::Empty(MetaHeaders::Write))
}

pub(super) fn namespace(ask: &RouteRequest<'_>) -> PlanResult {
    let name = ask.part(0).to_owned();
    match ask.method() {
        "GET" => {
            let shown = Rendering::Item("Namespace", "Namespace not found");
            ask.call(methods::GetNamespace, &NamespaceSpecificRequest { name, query: ask.read()? }, shown)
        }
        "PUT" | "POST" => put_namespace(ask),
        _ => {
            let arguments = NamespaceDeleteRequest { namespaces: vec![name], write: ask.write() };
            ask.call(methods::DeleteNamespaces, &arguments, Rendering::Empty(MetaHeaders::Write))
        }
    }
}
