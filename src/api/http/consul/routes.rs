//! The routes of Consul's port, with the most frequently requested groups first. A path without a row gets 501, and a
//! verb without one 405.

use crate::api::http::reply::{INVALID_METHOD, refusal, text_reply};
use crate::api::http::router::{PlanResult, Route, Row, Size, rows};
use crate::api::http::routes::table::READ as NOMAD_READ;
use crate::api::http::{Plan, snapshot};
use crate::api::service::agent_call::Read;
use crate::base::service::CheckStatus;
use crate::wire::body::catalog::view;
use crate::wire::body::consul_acl::kind::{BINDING_RULE, METHOD, POLICY, ROLE, TOKEN};
use crate::wire::body::consul_acl::mode::{CLONE, CREATE};
use crate::wire::body::query::QueryOptions;

use super::ConsulRequest;

pub(in crate::api::http) type Handler = fn(&ConsulRequest<'_>) -> PlanResult;

/// The parameters of every route about the cluster, and the further ones of reads, of the catalog, and of ACLs.
const ALL: &[&str] = &["token", "pretty", "dc", "datacenter", "ns", "partition"];
const READ: &[&str] = &["index", "wait", "stale", "max_stale", "consistent"];
const VIEW: &[&str] = &["filter", "!peer", "!sameness-group"];
const ACL: &[&str] = &["!expanded"];
const ACL_LIST: &[&str] = &["policy", "role", "authmethod", "servicename"];

/// The parameters of the routes about this machine's services, for which Consul ignores the datacenter.
const LOCAL: &[&str] = &["token", "pretty", "ns", "partition"];

const NO_SERVICE: &str = "Missing service name";
const NO_NODE: &str = "Missing node name";
const NO_SESSION: &str = "Missing session";

pub(in crate::api::http) static ROWS: &[Row<Handler>] = rows! { Route { exact: false, at_nomad: false, ..Route::PLAIN };
    GET "/v1/kv/*" [ALL READ "recurse" "keys" "separator" "seperator" "raw"] "key:read" Values => |ask| ask.get_key();
    PUT "/v1/kv/*" [ALL "cas" "acquire" "release" "flags"] "key:write" Value => |ask| ask.put_key();
    DELETE "/v1/kv/*" [ALL "cas" "recurse"] "key:write" Value => |ask| ask.delete_key();

    GET "/v1/health/service/*" [ALL READ VIEW "passing" "tag" "node-meta"] "filtered" Values, missing(NO_SERVICE)
        => |ask| ask.catalog(view::SERVICE_HEALTH);
    GET "/v1/health/checks/*" [ALL READ VIEW "node-meta"] "filtered" Values, missing(NO_SERVICE)
        => |ask| ask.catalog(view::SERVICE_CHECKS);
    GET "/v1/health/node/*" [ALL READ VIEW] "filtered" Values, missing(NO_NODE) => |ask| ask.catalog(view::NODE_HEALTH);
    GET "/v1/health/state/*" [ALL READ VIEW "node-meta"] "filtered" Values, missing("Missing check state")
        => |ask| ask.catalog(view::CHECKS);

    GET "/v1/catalog/service/*" [ALL READ VIEW "tag" "node-meta"] "filtered" Values, missing(NO_SERVICE)
        => |ask| ask.catalog(view::SERVICE);
    GET "/v1/catalog/services" [ALL READ VIEW "node-meta"] "filtered" Values => |ask| ask.catalog(view::SERVICES);
    GET "/v1/catalog/nodes" [ALL READ VIEW "node-meta"] "filtered" Values => |ask| ask.catalog(view::NODES);
    GET "/v1/catalog/node/*" [ALL READ VIEW] "filtered" Values, missing(NO_NODE) => |ask| ask.catalog(view::NODE);
    GET "/v1/catalog/node-services/*" [ALL READ VIEW] "filtered" Values, missing(NO_NODE)
        => |ask| ask.catalog(view::NODE_SERVICES);
    GET "/v1/catalog/datacenters" ["token" "pretty" "stale" "max_stale" "consistent"] "none" Values => |ask| ask.datacenters();
    PUT "/v1/catalog/register" [ALL] "node:write" Registration, exact => |ask| ask.catalog_register();
    PUT "/v1/catalog/deregister" [ALL] "node:write" Small, exact => |ask| ask.catalog_deregister();

    PUT "/v1/session/renew/*" [ALL] "session:write" Small, missing(NO_SESSION) => |ask| ask.renew_session();
    PUT "/v1/session/create" [ALL] "session:write" Small => |ask| ask.create_session();
    GET "/v1/session/info/*" [ALL READ] "filtered" Small, missing(NO_SESSION) => |ask| ask.read_session();
    GET "/v1/session/node/*" [ALL READ] "filtered" Small, missing(NO_NODE) => |ask| ask.sessions_of_node();
    GET "/v1/session/list" [ALL READ] "filtered" Small => |ask| ask.list_sessions();
    PUT "/v1/session/destroy/*" [ALL] "session:write" Small, missing(NO_SESSION) => |ask| ask.destroy_session();
    GET "/v1/query/:/execute" [ALL READ "limit" "!connect"] "filtered" Values, exact => |ask| ask.execute_query();
    GET "/v1/query/:/explain" [ALL READ] "query:read" Values, exact => |ask| ask.read_queries(true);
    GET "/v1/query/:" [ALL READ] "query:read" Values, exact => |ask| ask.read_queries(false);
    PUT "/v1/query/:" [ALL] "query:write" Small, exact => |ask| ask.store_query();
    DELETE "/v1/query/:" [ALL] "query:write" Small, exact => |ask| ask.delete_query();
    GET "/v1/query" [ALL READ] "filtered" Values => |ask| ask.read_queries(false);
    POST "/v1/query" [ALL] "query:write" Small => |ask| ask.store_query();
    PUT "/v1/txn" [ALL READ] "key:write" Values => |ask| ask.txn();

    PUT "/v1/agent/service/register" [LOCAL "replace-existing-checks"] "service:write" Registration
        => |ask| ask.register_service();
    PUT "/v1/agent/check/register" [LOCAL] "service:write, or node:write" Registration => |ask| ask.register_check();
    PUT "/v1/agent/check/pass/*" [LOCAL "note"] "service:write, or node:write" Small
        => |ask| ask.set_check(Some(CheckStatus::Passing));
    PUT "/v1/agent/check/warn/*" [LOCAL "note"] "service:write, or node:write" Small
        => |ask| ask.set_check(Some(CheckStatus::Warning));
    PUT "/v1/agent/check/fail/*" [LOCAL "note"] "service:write, or node:write" Small
        => |ask| ask.set_check(Some(CheckStatus::Critical));
    PUT "/v1/agent/check/update/*" [LOCAL] "service:write, or node:write" Message => |ask| ask.set_check(None);
    PUT "/v1/agent/check/deregister/*" [LOCAL] "service:write, or node:write" Small => |ask| ask.deregister_check();
    PUT "/v1/agent/service/maintenance/*" [LOCAL "enable" "reason"] "service:write" Small => |ask| ask.maintain();
    PUT "/v1/agent/service/deregister/*" [LOCAL] "service:write" Small => |ask| ask.deregister_service();
    GET "/v1/agent/service/*" [LOCAL "hash" "wait"] "service:read" Small => |ask| ask.agent_service();
    GET "/v1/agent/services" [LOCAL "filter"] "filtered" Small => |ask| ask.agent_list(Read::Services);
    GET "/v1/agent/checks" [LOCAL "filter"] "filtered" Small => |ask| ask.agent_list(Read::Checks);
    GET "/v1/agent/health/service/name/*" [LOCAL "format"] "service:read" Small, exact
        => |ask| ask.agent_health(Read::HealthByName);
    GET "/v1/agent/health/service/id/*" [LOCAL "format"] "service:read" Small, exact
        => |ask| ask.agent_health(Read::HealthById);
    PUT "/v1/agent/maintenance" [LOCAL "enable" "reason"] "node:write" Small => |ask| ask.maintain();
    GET "/v1/agent/self" ["token" "pretty"] "none" Small, exact, at_nomad => |ask| ask.agent_self();
    GET "/v1/agent/version" ["token" "pretty"] "none" Small, exact, at_nomad => |ask| ask.agent_version();
    GET "/v1/agent/metrics" ["token" "pretty" "format"] "loopback, or agent:read" Small, exact, at_nomad
        => |ask| ask.metrics();
    GET "/v1/agent/members" [ALL VIEW "stale" "wan" "!segment"] "filtered" Small, exact => |ask| ask.members();
    PUT "/v1/agent/reload" [ALL] "loopback, or agent:write" Small => |ask| ask.reload();
    PUT "/v1/agent/token/default" [ALL] "agent:write" Small => |ask| ask.set_token(|it| &mut it.default);
    PUT "/v1/agent/token/acl_token" [ALL] "agent:write" Small => |ask| ask.set_token(|it| &mut it.default);
    PUT "/v1/agent/token/dns" [ALL] "agent:write" Small => |ask| ask.set_token(|it| &mut it.dns);
    PUT "/v1/agent/token/agent_recovery" [ALL] "agent:write" Small => |ask| ask.set_recovery_token();
    PUT "/v1/agent/token/agent_master" [ALL] "agent:write" Small => |ask| ask.set_recovery_token();
    PUT "/v1/agent/token/acl_agent_master_token" [ALL] "agent:write" Small => |ask| ask.set_recovery_token();
    PUT "/v1/agent/token/config_file_service_registration" [ALL] "agent:write" Small
        => |ask| ask.set_token(|it| &mut it.files);
    PUT "/v1/agent/token/agent" [ALL] "none" Small => agent_token;
    PUT "/v1/agent/token/acl_agent_token" [ALL] "none" Small => agent_token;
    PUT "/v1/agent/token/replication" [ALL] "none" Small => ignore_token;
    PUT "/v1/agent/token/acl_replication_token" [ALL] "none" Small => ignore_token;
    PUT "/v1/agent/join/:" [ALL "!wan"] "agent:write" Small => |ask| ask.join();
    PUT "/v1/agent/force-leave/:" [ALL] "operator:write, or node:write" Small => |ask| ask.force_leave();
    PUT "/v1/agent/leave" [ALL] "agent:write" Small => |ask| ask.leave();

    GET "/v1/status/leader" [NOMAD_READ "max_stale" "dc" "datacenter"] "none" Values, exact, at_nomad => |ask| ask.status(), else as_nomad;
    GET "/v1/status/peers" [NOMAD_READ "max_stale" "dc" "datacenter"] "none" Values, exact, at_nomad => |ask| ask.status(), else as_nomad;
    GET "/v1/operator/raft/configuration" [ALL READ] "operator:read" Values, exact => |ask| ask.raft_configuration();
    DELETE "/v1/operator/raft/peer" [ALL "id" "address"] "management" Values, exact => |ask| ask.remove_peer();
    GET "/v1/operator/autopilot/health" [ALL READ] "operator:read" Values, exact => |ask| ask.autopilot_health();
    GET "/v1/operator/autopilot/state" [ALL READ] "operator:read" Values, exact => |ask| ask.autopilot_state();
    POST "/v1/operator/raft/transfer-leader" [ALL "id"] "operator:write" Values, exact => |ask| ask.transfer_leader();
    GET "/v1/snapshot" [ALL READ] "management" Values
        => |ask| snapshot::save(QueryOptions { min_query_index: 0, ..ask.read()? });
    PUT "/v1/snapshot" [ALL "force" "all" "no_backup"] "management" Upload
        => |ask| snapshot::restore(&ask.query, ask.write());

    // There are no coordinates. No service has an empty name, so that list is empty, and a blocking query waits.
    GET "/v1/coordinate/nodes" [ALL READ VIEW "node-meta"] "none" Values => |ask| ask.catalog(view::SERVICE_CHECKS);
    GET "/v1/coordinate/node/*" [ALL READ] "none" Values => |ask| ask.node_coordinates();
    GET "/v1/coordinate/datacenters" ["token" "pretty"] "none" Values => |ask| ask.datacenter_coordinates();

    PUT "/v1/acl/bootstrap" [ALL ACL] "none" Small => |ask| ask.bootstrap();
    POST "/v1/acl/login" [ALL ACL] "none" Values => |ask| ask.login();
    POST "/v1/acl/logout" [ALL ACL] "own secret" Small => |ask| ask.logout();
    GET "/v1/acl/token/self" [ALL READ ACL] "none" Small, exact => |ask| ask.own_token();
    GET "/v1/acl/tokens" [ALL READ ACL ACL_LIST] "acl:read" Small, unlent => |ask| ask.list_acls(TOKEN);
    PUT "/v1/acl/token" [ALL ACL] "acl:write" Rules, unlent
        => |ask| ask.store_acl(TOKEN, CREATE), else |ask| ask.without_id(TOKEN);
    PUT "/v1/acl/token/:/clone" [ALL ACL] "acl:write" Rules, unlent, exact => |ask| ask.store_acl(TOKEN, CLONE);
    GET "/v1/acl/token/:" [ALL READ ACL] "acl:read" Small, unlent, exact => |ask| ask.acl_by_id(TOKEN);
    PUT DELETE "/v1/acl/token/:" [ALL ACL] "acl:write" Rules, unlent, exact => |ask| ask.change_acl(TOKEN);
    GET "/v1/acl/policies" [ALL READ ACL ACL_LIST] "acl:read" Small, unlent => |ask| ask.list_acls(POLICY);
    PUT "/v1/acl/policy" [ALL ACL] "acl:write" Rules, unlent
        => |ask| ask.store_acl(POLICY, CREATE), else |ask| ask.without_id(POLICY);
    GET "/v1/acl/policy/name/*" [ALL READ ACL] "acl:read" Small, unlent, exact, missing("Missing policy Name")
        => |ask| ask.read_acl(POLICY, "", ask.name());
    GET "/v1/acl/policy/:" [ALL READ ACL] "acl:read" Small, unlent, exact => |ask| ask.acl_by_id(POLICY);
    PUT DELETE "/v1/acl/policy/:" [ALL ACL] "acl:write" Rules, unlent, exact => |ask| ask.change_acl(POLICY);
    GET "/v1/acl/roles" [ALL READ ACL ACL_LIST] "acl:read" Small, unlent => |ask| ask.list_acls(ROLE);
    PUT "/v1/acl/role" [ALL ACL] "acl:write" Rules, unlent
        => |ask| ask.store_acl(ROLE, CREATE), else |ask| ask.without_id(ROLE);
    GET "/v1/acl/role/name/*" [ALL READ ACL] "acl:read" Small, unlent, exact, missing("Missing role Name")
        => |ask| ask.read_acl(ROLE, "", ask.name());
    GET "/v1/acl/role/:" [ALL READ ACL] "acl:read" Small, unlent, exact => |ask| ask.acl_by_id(ROLE);
    PUT DELETE "/v1/acl/role/:" [ALL ACL] "acl:write" Rules, unlent, exact => |ask| ask.change_acl(ROLE);
    GET "/v1/acl/auth-methods" [ALL READ ACL ACL_LIST] "acl:read" Small, unlent => |ask| ask.list_acls(METHOD);
    PUT "/v1/acl/auth-method" [ALL ACL] "acl:write" Rules, unlent
        => |ask| ask.store_acl(METHOD, CREATE), else |ask| ask.without_id(METHOD);
    GET "/v1/acl/auth-method/:" [ALL READ ACL] "acl:read" Small, unlent, exact => |ask| ask.acl_by_id(METHOD);
    PUT DELETE "/v1/acl/auth-method/:" [ALL ACL] "acl:write" Rules, unlent, exact => |ask| ask.change_acl(METHOD);
    GET "/v1/acl/binding-rules" [ALL READ ACL ACL_LIST] "acl:read" Small, unlent => |ask| ask.list_acls(BINDING_RULE);
    PUT "/v1/acl/binding-rule" [ALL ACL] "acl:write" Rules, unlent
        => |ask| ask.store_acl(BINDING_RULE, CREATE), else |ask| ask.without_id(BINDING_RULE);
    GET "/v1/acl/binding-rule/:" [ALL READ ACL] "acl:read" Small, unlent, exact => |ask| ask.acl_by_id(BINDING_RULE);
    PUT DELETE "/v1/acl/binding-rule/:" [ALL ACL] "acl:write" Rules, unlent, exact
        => |ask| ask.change_acl(BINDING_RULE);
    ANY "/v1/acl/:/*" [ALL ACL] "none" Small, exact => |ask| ask.malformed_acl();

    GET HEAD "/livez" [] "none" Values, exact, at_nomad => |ask| ask.at_http_port(ask.request), else as_nomad;
    GET HEAD "/readyz" [NOMAD_READ] "none" Values, exact, at_nomad
        => |ask| ask.at_http_port(ask.request), else as_nomad;
};

/// Only a client without a certificate needs that token, and then setting it needs `agent:write`.
fn agent_token(ask: &ConsulRequest<'_>) -> PlanResult {
    if ask.info.agent.lacks_certificate { ask.set_token(|it| &mut it.agent) } else { ignore_token(ask) }
}

fn ignore_token(_: &ConsulRequest<'_>) -> PlanResult {
    Ok(Plan::Reply(text_reply(200, "holdfast needs no such token")))
}

/// Refuses a verb for a route that is that of the ordinary HTTP port.
fn as_nomad(ask: &ConsulRequest<'_>) -> PlanResult {
    if ask.request.method == "OPTIONS" { ask.wrong_verb(ask.route.pattern) } else { Err(refusal(405, INVALID_METHOD)) }
}
