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

use super::{PlanResult, Route, RouteRequest};
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::reply::{INVALID_METHOD, refusal};
use crate::api::http::shapes;

/// Below `/v1/acl`.
pub(super) static ACL: &[Route] = &[
    Route { pattern: "bootstrap", plan: bootstrap },
    Route { pattern: "policies", plan: policies },
    // ACL.ListPolicies already limits its result to the caller's policies, except for management tokens.
    Route { pattern: "policy/self", plan: policies },
    Route { pattern: "policy/*", plan: policy },
    Route { pattern: "tokens", plan: tokens },
    Route { pattern: "token", plan: put_token },
    Route { pattern: "token/self", plan: |ask| ask.get(methods::AclWhoAmI, Rendering::Caller) },
    Route { pattern: "token/onetime", plan: one_time_token },
    Route { pattern: "token/onetime/exchange", plan: exchange },
    Route { pattern: "token/*", plan: token },
    Route { pattern: "roles", plan: |ask| ask.get(methods::AclListRoles, Rendering::List("ACLRoles")) },
    Route { pattern: "role", plan: put_role },
    Route { pattern: "role/name/:", plan: role_by_name },
    Route { pattern: "role/*", plan: role },
    Route { pattern: "identity/client-introduction-token", plan: introduction },
];

/// Below `/v1/namespaces`.
pub(super) static NAMESPACES: &[Route] =
    &[Route { pattern: "", plan: |ask| ask.get(methods::ListNamespaces, Rendering::List("Namespaces")) }];

/// Below `/v1/namespace`.
pub(in crate::api::http) static NAMESPACE: &[Route] =
    &[Route { pattern: "", plan: put_namespace }, Route { pattern: "*", plan: namespace }];

fn bootstrap(ask: &RouteRequest<'_>) -> PlanResult {
    ask.put_only()?;
    let mut arguments = AclBootstrapRequest::default();
    if !ask.request.body.is_empty() {
        arguments = ask.body_or(methods::AclBootstrap, "failed to decode request body: ", shapes::BOOTSTRAP)?;
    }
    arguments.write = ask.write();
    ask.call(methods::AclBootstrap, &arguments, Rendering::TokenWritten)
}

fn policies(ask: &RouteRequest<'_>) -> PlanResult {
    ask.get(methods::AclListPolicies, Rendering::List("Policies"))
}

fn policy(ask: &RouteRequest<'_>) -> PlanResult {
    let name = ask.required_name("Missing Policy Name")?.to_owned();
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
        "DELETE" => {
            let arguments = AclPolicyDeleteRequest { names: vec![name], write: ask.write() };
            ask.call(methods::AclDeletePolicies, &arguments, Rendering::Empty(MetaHeaders::Write))
        }
        _ => Err(refusal(405, INVALID_METHOD)),
    }
}

fn tokens(ask: &RouteRequest<'_>) -> PlanResult {
    ask.get_only()?;
    let global_only = ask.query.bool("global").unwrap_or(None).unwrap_or(false);
    ask.call(
        methods::AclListTokens,
        &AclTokenListRequest { global_only, query: ask.read()? },
        Rendering::List("Tokens"),
    )
}

fn put_token(ask: &RouteRequest<'_>) -> PlanResult {
    ask.put_only()?;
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

fn token(ask: &RouteRequest<'_>) -> PlanResult {
    let accessor_id = ask.required_name("Missing Token Accessor")?.to_owned();
    match ask.method() {
        "GET" => {
            let arguments = AclTokenSpecificRequest { accessor_id, query: ask.read()? };
            ask.call(methods::AclGetToken, &arguments, Rendering::Token)
        }
        "PUT" | "POST" => put_token(ask),
        "DELETE" => {
            let arguments = AclTokenDeleteRequest { accessor_ids: vec![accessor_id], write: ask.write() };
            ask.call(methods::AclDeleteTokens, &arguments, Rendering::Empty(MetaHeaders::Write))
        }
        _ => Err(refusal(405, INVALID_METHOD)),
    }
}

fn one_time_token(ask: &RouteRequest<'_>) -> PlanResult {
    ask.put_only()?;
    let arguments = WriteOnly { write: ask.write() };
    ask.call(methods::AclUpsertOneTimeToken, &arguments, Rendering::Whole(MetaHeaders::Write))
}

fn exchange(ask: &RouteRequest<'_>) -> PlanResult {
    ask.put_only()?;
    let mut arguments: OneTimeTokenExchangeRequest = ask.body(methods::AclExchangeOneTimeToken, shapes::EXCHANGE)?;
    arguments.write = ask.write();
    ask.call(methods::AclExchangeOneTimeToken, &arguments, Rendering::Exchanged)
}

fn put_role(ask: &RouteRequest<'_>) -> PlanResult {
    ask.put_only()?;
    let role: AclRole = ask.body(methods::AclUpsertRoles, shapes::ROLE)?;
    ask.check_name("ACL role ID", &role.id)?;
    let arguments = AclRoleUpsertRequest { roles: vec![role], allow_missing_policies: false, write: ask.write() };
    ask.call(methods::AclUpsertRoles, &arguments, Rendering::First("ACLRoles"))
}

const ROLE: Rendering = Rendering::Item("ACLRole", "ACL role not found");

fn role_by_name(ask: &RouteRequest<'_>) -> PlanResult {
    ask.get_only()?;
    ask.call(
        methods::AclGetRoleByName,
        &AclRoleByNameRequest { name: ask.part(0).to_owned(), query: ask.read()? },
        ROLE,
    )
}

fn role(ask: &RouteRequest<'_>) -> PlanResult {
    let id = ask.part(0).to_owned();
    match id.as_str() {
        "" => return Err(refusal(400, "missing ACL role ID")),
        "name/" => return Err(refusal(400, "missing ACL role name")),
        id if id.contains('/') => return Err(refusal(400, "invalid URI")),
        _ => {}
    }
    match ask.method() {
        "GET" => ask.call(methods::AclGetRoleById, &AclRoleByIdRequest { id, query: ask.read()? }, ROLE),
        "PUT" | "POST" => put_role(ask),
        "DELETE" => {
            let arguments = AclRoleDeleteRequest { ids: vec![id], write: ask.write() };
            ask.call(methods::AclDeleteRolesById, &arguments, Rendering::Empty(MetaHeaders::Write))
        }
        _ => Err(refusal(405, INVALID_METHOD)),
    }
}

fn introduction(ask: &RouteRequest<'_>) -> PlanResult {
    ask.put_only()?;
    let mut arguments: IntroductionTokenRequest =
        ask.body(methods::AclCreateClientIntroductionToken, shapes::INTRODUCTION)?;
    arguments.write = ask.write();
    ask.call(methods::AclCreateClientIntroductionToken, &arguments, Rendering::Only(&["JWT"]))
}

fn put_namespace(ask: &RouteRequest<'_>) -> PlanResult {
    ask.put_only()?;
    let namespace: Namespace = ask.body(methods::UpsertNamespaces, shapes::NAMESPACE)?;
    ask.check_name("Namespace name", &namespace.name)?;
    let arguments = NamespaceUpsertRequest { namespaces: vec![namespace], write: ask.write() };
    ask.call(methods::UpsertNamespaces, &arguments, Rendering::Empty(MetaHeaders::Write))
}

fn namespace(ask: &RouteRequest<'_>) -> PlanResult {
    let name = ask.required_name("Missing Namespace Name")?.to_owned();
    match ask.method() {
        "GET" => {
            let shown = Rendering::Item("Namespace", "Namespace not found");
            ask.call(methods::GetNamespace, &NamespaceSpecificRequest { name, query: ask.read()? }, shown)
        }
        "PUT" | "POST" => put_namespace(ask),
        "DELETE" => {
            let arguments = NamespaceDeleteRequest { namespaces: vec![name], write: ask.write() };
            ask.call(methods::DeleteNamespaces, &arguments, Rendering::Empty(MetaHeaders::Write))
        }
        _ => Err(refusal(405, INVALID_METHOD)),
    }
}
