//! The routes of the ordinary HTTP port, with the most frequently requested groups first.
//!
//! Source: Nomad `command/agent/http.go`, `registerHandlers`.

use crate::wire::methods::{self};

use super::{Handler, PlanResult, RouteRequest};
use super::{
    acl, agent, check_and_set, consul, enrolments, jobs, nodes, operator, root, search, services, sessions, vars,
};
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::reply::{INVALID_METHOD, empty_reply, refusal, text_reply};
use crate::api::http::router::{Route, Row, Size, rows};
use crate::api::http::{Plan, snapshot};

/// The parameters of a read that never blocks, of any other read, and of a write.
const ONCE: &[&str] =
    &["region", "namespace", "pretty", "stale", "prefix", "filter", "per_page", "next_token", "reverse"];
pub(in crate::api::http) const READ: &[&str] = &[
    "region",
    "namespace",
    "pretty",
    "stale",
    "prefix",
    "filter",
    "per_page",
    "next_token",
    "reverse",
    "index",
    "wait",
];
const WRITE: &[&str] = &["region", "namespace", "pretty", "idempotency_token"];

const NO_PATH: &str = "missing variable path";
const WHOLE: Rendering = Rendering::Whole(MetaHeaders::None);

pub(in crate::api::http) static ROWS: &[Row<Handler>] = rows! { Route::PLAIN;
    GET "/v1/var/*" [READ "version"], missing(NO_PATH) => vars::get, else |_| Err(refusal(400, INVALID_METHOD));
    PUT POST "/v1/var/*" [WRITE "cas" "fence" "lock-acquire" "lock-renew" "lock-release" "owner" "wait" "keep-items"
        "check-namespace" "!version"], missing(NO_PATH), size(Size::Variable) => vars::put;
    DELETE "/v1/var/*" [WRITE "cas" "fence" "check-namespace" "!lock-acquire" "!lock-renew" "!lock-release" "!version"],
        missing(NO_PATH), size(Size::Variable) => vars::delete;
    ANY "/v1/var" [] => |_| Err(refusal(400, NO_PATH));
    GET "/v1/vars" [READ] => vars::list;

    GET PUT POST "/v1/node/pools" [READ WRITE] => nodes::pools;
    GET "/v1/node/pool/:/nodes" [READ "resources" "os"] => nodes::nodes_of_pool;
    GET "/v1/node/pool/:/jobs" [READ "meta"] => |ask| jobs::job_list(ask, methods::NodePoolListJobs);
    GET PUT POST DELETE "/v1/node/pool/:" [READ WRITE] => nodes::pool;
    GET "/v1/node/:/allocations" [READ] => nodes::allocations;
    PUT POST "/v1/node/:/drain" [WRITE] => nodes::drain;
    PUT POST "/v1/node/:/eligibility" [WRITE] => nodes::eligibility;
    PUT POST "/v1/node/:/purge" [WRITE] => nodes::purge;
    PUT POST "/v1/node/:/evaluate" [WRITE] => nodes::evaluate;
    GET "/v1/node/:" [READ] => nodes::one;
    GET "/v1/nodes" [READ "resources" "os"] => nodes::list;
    GET "/v1/client/stats" [READ "node_id"] => nodes::stats;
    GET PUT POST "/v1/client/metadata" [READ WRITE "node_id"] => nodes::metadata;
    GET "/v1/client/identity" [READ "node_id"] => nodes::identity;
    PUT POST "/v1/client/identity/renew" [READ WRITE "node_id"] => nodes::renew_identity;
    GET PUT POST "/v1/client/gc" [READ "node_id"] => nodes::collect_garbage;

    GET "/v1/status/leader" [READ] => |ask| ask.get(methods::StatusLeader, WHOLE);
    GET "/v1/status/peers" [READ] => |ask| ask.get(methods::StatusPeers, Rendering::Strings);
    GET "/v1/agent/health" [READ "type"] => agent::health;
    GET "/v1/agent/members" [READ] => |ask| ask.get(methods::StatusMembers, Rendering::Members);
    GET "/v1/agent/self" [READ] => agent::agent_self;
    // Only Nomad's client agents keep a list of servers.
    GET PUT POST "/v1/agent/servers" [], at_nomad(false) => |_| Err(refusal(501, INVALID_METHOD));
    PUT POST "/v1/agent/join" [READ "address"], at_nomad(false) => agent::join;
    PUT POST "/v1/agent/force-leave" [READ "node" "prune"], at_nomad(false) => agent::force_leave;
    PUT POST "/v1/agent/reload" [READ] => agent::reload;
    GET "/v1/agent/host" [READ "node_id" "server_id"] => agent::host;
    GET "/v1/agent/monitor" [ONCE "log_level" "log_json" "plain" "log_include_location" "node_id" "server_id"]
        => agent::monitor;
    GET "/v1/agent/schedulers" ["pretty"], at_nomad(false) => agent::schedulers, else only_read_here;
    GET "/v1/agent/schedulers/config" ["pretty"], at_nomad(false) => agent::scheduler_config, else only_read_here;
    GET "/v1/regions" [READ] => |ask| ask.get(methods::RegionList, Rendering::Strings);
    GET "/v1/metrics" ["format" "pretty"] => agent::metrics;
    GET "/v1/event/stream" [ONCE "index" "topic"] => agent::events;

    PUT POST "/v1/acl/bootstrap" [WRITE] => acl::bootstrap;
    GET "/v1/acl/policies" [READ] => acl::policies;
    // ACL.ListPolicies already limits its result to the caller's policies, except for management tokens.
    GET "/v1/acl/policy/self" [READ] => acl::policies;
    GET PUT POST DELETE "/v1/acl/policy/*" [READ WRITE], missing("Missing Policy Name") => acl::policy;
    GET "/v1/acl/tokens" [READ "global"] => acl::tokens;
    PUT POST "/v1/acl/token" [WRITE] => acl::put_token;
    GET "/v1/acl/token/self" [READ] => |ask| ask.get(methods::AclWhoAmI, Rendering::Caller);
    PUT POST "/v1/acl/token/onetime" [WRITE] => acl::one_time_token;
    PUT POST "/v1/acl/token/onetime/exchange" [WRITE] => acl::exchange;
    GET PUT POST DELETE "/v1/acl/token/*" [READ WRITE], missing("Missing Token Accessor") => acl::token;
    GET "/v1/acl/roles" [READ] => |ask| ask.get(methods::AclListRoles, Rendering::List("ACLRoles"));
    PUT POST "/v1/acl/role" [WRITE] => acl::put_role;
    GET "/v1/acl/role/name/:" [READ] => acl::role_by_name;
    ANY "/v1/acl/role/:/*" [] => acl::malformed_role;
    GET PUT POST DELETE "/v1/acl/role/*" [READ WRITE], missing("missing ACL role ID") => acl::role;
    PUT POST "/v1/acl/identity/client-introduction-token" [WRITE] => acl::introduction;
    PUT POST "/v1/namespace" [WRITE] => acl::put_namespace;
    GET PUT POST DELETE "/v1/namespace/*" [READ WRITE], missing("Missing Namespace Name") => acl::namespace;
    GET "/v1/namespaces" [READ "with-variables"] => acl::namespaces;

    GET "/v1/operator/raft/configuration" [READ]
        => |ask| ask.get(methods::OperatorRaftGetConfiguration, WHOLE), else |_| Err(empty_reply(405).into());
    DELETE "/v1/operator/raft/peer" [WRITE "id" "!address"] => operator::raft_peer, else not_found;
    PUT POST "/v1/operator/raft/transfer-leadership" [WRITE "id" "address"] => operator::transfer_leadership;
    PUT POST "/v1/operator/cluster-secret/rotate" [WRITE] => operator::rotate_secret;
    GET PUT "/v1/operator/autopilot/configuration" [READ WRITE "cas"] => operator::autopilot, else not_found;
    GET "/v1/operator/autopilot/health" [READ] => operator::health, else not_found;
    GET PUT POST "/v1/operator/scheduler/configuration" [READ WRITE "cas"] => operator::scheduler;
    GET "/v1/operator/snapshot" [READ] => |ask| snapshot::save(ask.read()?);
    PUT POST "/v1/operator/snapshot" [WRITE "force" "all" "no_backup"], size(Size::Upload)
        => |ask| snapshot::restore(&ask.query, ask.write());
    // There is no licence to read or install.
    GET "/v1/operator/license" [], at_nomad(false) => |_| Ok(Plan::Reply(empty_reply(204))), else only_read_here;
    GET "/v1/operator/keyring/keys" [READ] => |ask| ask.get(methods::KeyringList, Rendering::List("Keys"));
    PUT POST "/v1/operator/keyring/rotate" [WRITE "algorithm" "algo" "publish_time" "full"] => operator::rotate;
    DELETE "/v1/operator/keyring/key/*" [WRITE] => operator::key;
    PUT POST "/v1/system/gc" [WRITE] => operator::collect_garbage;
    PUT POST "/v1/search" [READ WRITE] => search::search;

    GET "/v1/jobs" [READ "meta"] => |ask| jobs::job_list(ask, methods::JobList), else not_served;
    GET "/v1/allocations" [READ "resources" "task_states"] => jobs::allocations, else not_served;
    GET "/v1/evaluations" [READ "job" "status"] => jobs::evaluations, else not_served;
    GET "/v1/deployments" [READ]
        => |ask| ask.get(methods::DeploymentList, Rendering::List("Deployments")), else not_served;
    GET "/v1/service/:" [READ "choose"] => services::get;
    DELETE "/v1/service/:/:" [WRITE "node"] => services::delete;
    ANY "/v1/service/*" [] => services::malformed;
    GET "/v1/services" [READ] => services::list;
    GET "/v1/volumes" [READ "type" "node_id" "node_pool" "plugin_id"] => jobs::volumes, else not_served;
    GET "/v1/plugins" [READ] => |ask| ask.get(methods::CsiPluginList, Rendering::List("Plugins")), else not_served;
    GET "/v1/scaling/policies" [READ "job" "type"] => jobs::scaling_policies, else not_served;

    DELETE "/v1/holdfast/fences" [WRITE] => vars::fences;
    GET "/v1/holdfast/history" [READ "newest"] => |ask| vars::deleted(ask, methods::VariablesDeleted);
    DELETE "/v1/holdfast/history" [WRITE "recursive" "up-to" "!prefix"] => vars::erase_history;
    GET "/v1/holdfast/history/*" [READ "version" "brief"], missing(NO_PATH) => vars::history;
    DELETE "/v1/holdfast/history/*" [WRITE "recursive" "up-to" "!version"], missing(NO_PATH) => vars::erase_history;
    GET "/v1/holdfast/locks" [READ] => |ask| ask.get(methods::LockList, Rendering::List("Locks"));
    GET DELETE "/v1/holdfast/lock/*" [READ WRITE], missing(NO_PATH) => vars::lock;
    GET "/v1/holdfast/heartbeat/:" [READ] => nodes::last_heartbeat;
    GET "/v1/holdfast/node-checks/:" [READ] => nodes::checks;
    GET "/v1/holdfast/failing-node-checks" [READ] => |ask| ask.get(methods::FailingNodeChecks, Rendering::List("Nodes"));
    GET "/v1/holdfast/silent-nodes" [READ] => |ask| ask.get(methods::SilentNodes, Rendering::List("Silent"));
    PUT POST "/v1/holdfast/txn" [WRITE "check-namespace"] => vars::txn;
    PUT POST DELETE "/v1/holdfast/policy/:" [WRITE "cas"] => check_and_set::policy;
    PUT POST "/v1/holdfast/role" [WRITE "cas"] => check_and_set::role;
    PUT POST DELETE "/v1/holdfast/role/:" [WRITE "cas"] => check_and_set::role;
    PUT POST DELETE "/v1/holdfast/namespace/:" [WRITE "cas"] => check_and_set::namespace;
    GET "/v1/holdfast/connections" [READ] => |ask| ask.get(methods::HoldfastConnections, WHOLE);
    GET "/v1/holdfast/top" [READ] => operator::top;
    GET "/v1/holdfast/health" [READ] => |ask| ask.get(methods::HoldfastHealth, WHOLE);
    GET "/v1/holdfast/health/servers" [READ] => |ask| ask.get(methods::ServerConditions, WHOLE);
    GET "/v1/holdfast/services" [READ] => |ask| ask.get(methods::ServiceSummaries, Rendering::List("Services"));
    GET "/v1/holdfast/service-health" [READ] => services::health;
    GET "/v1/holdfast/service-instances" [READ "name" "node"] => services::instances;
    PUT POST DELETE "/v1/holdfast/service-maintenance/:/:" [READ "port" "reason"] => services::maintenance;
    PUT POST "/v1/holdfast/session" [WRITE] => sessions::open;
    PUT POST DELETE "/v1/holdfast/session/:" [WRITE] => sessions::one;
    GET "/v1/holdfast/session/:/outcome/:" [ONCE] => sessions::outcome;
    GET "/v1/holdfast/sessions" [READ] => |ask| ask.get(methods::SessionList, Rendering::List("Sessions"));
    DELETE "/v1/holdfast/sessions/:" [WRITE] => sessions::close_any;
    GET "/v1/holdfast/consul/keys" [READ "separator"] => consul::keys;
    DELETE "/v1/holdfast/consul/keys" [WRITE "prefix"] => consul::delete_keys;
    GET "/v1/holdfast/consul/deleted" [READ "newest"] => |ask| vars::deleted(ask, methods::KvDeleted);
    GET "/v1/holdfast/consul/history" [READ "key" "version" "brief"] => consul::history;
    DELETE "/v1/holdfast/consul/history" [WRITE "key" "recursive" "up-to" "!version"] => consul::erase_history;
    GET "/v1/holdfast/consul/key" [READ "key"] => consul::read_key;
    PUT POST DELETE "/v1/holdfast/consul/key" [WRITE "key" "cas" "flags" "!acquire" "!release" "!recurse"],
        size(Size::Value) => consul::write_key;
    GET "/v1/holdfast/consul/sessions" [READ] => |ask| ask.get(methods::KvSessionList, Rendering::List("Sessions"));
    DELETE "/v1/holdfast/consul/session/:" [WRITE] => consul::destroy_session;
    GET "/v1/holdfast/sites" [READ] => |ask| ask.get(methods::SiteList, Rendering::Whole(MetaHeaders::Read));
    GET "/v1/holdfast/enrolments" [READ] => |ask| ask.get(methods::EnrolmentList, Rendering::List("Enrolments"));
    DELETE "/v1/holdfast/enrolment/:" [WRITE] => |ask| enrolments::revoke(ask, methods::EnrolmentRevoke);
    GET "/v1/holdfast/join-tokens" [READ] => |ask| ask.get(methods::JoinTokenList, Rendering::List("Tokens"));
    DELETE "/v1/holdfast/join-token/:" [WRITE] => |ask| enrolments::revoke(ask, methods::JoinTokenRevoke);

    GET "/.well-known/jwks.json" [READ] => |ask| ask.get(methods::KeyringListPublic, Rendering::Jwks);
    GET HEAD "/livez" [] => |_| Ok(Plan::Reply(text_reply(200, "ok")));
    GET HEAD "/readyz" [READ] => agent::ready;
};

/// The pages, which are no part of the API.
pub(super) static PAGES: &[Row<Handler>] = rows! { Route::PLAIN;
    GET HEAD "/" ["ott"] => root::landing_page;
    ANY "/favicon.ico" [], exact(false) => root::page;
    ANY "/ui/*" [], exact(false) => root::page;
};

/// Refuses a verb that only Nomad serves.
fn not_served(ask: &RouteRequest<'_>) -> PlanResult {
    Err(crate::api::http::not_served(ask.request, ask.info).into())
}

/// Refuses a verb for a resource that is writable in Nomad only: writes get 501, other verbs 405.
fn only_read_here(ask: &RouteRequest<'_>) -> PlanResult {
    if matches!(ask.method(), "PUT" | "POST" | "DELETE") { not_served(ask) } else { wrong_verb(ask) }
}

/// Refuses a verb where Nomad does so with 404.
fn not_found(_: &RouteRequest<'_>) -> PlanResult {
    Err(refusal(404, INVALID_METHOD))
}

pub(super) fn wrong_verb(_: &RouteRequest<'_>) -> PlanResult {
    Err(refusal(405, INVALID_METHOD))
}
