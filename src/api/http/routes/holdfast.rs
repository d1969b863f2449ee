//! The table of the routes that Nomad lacks. Each is planned in the module of its subject.

use crate::wire::methods::{self};

use super::Route;
use super::{check_and_set, consul, enrolments, nodes, operator, services, sessions, vars};
use crate::api::http::render::{MetaHeaders, Rendering};

/// Below `/v1/holdfast`.
pub(super) static HOLDFAST: &[Route] = &[
    Route { pattern: "fences", plan: vars::fences },
    Route { pattern: "history", plan: vars::histories },
    Route { pattern: "history/*", plan: vars::history },
    Route { pattern: "locks", plan: |ask| ask.get(methods::LockList, Rendering::List("Locks")) },
    Route { pattern: "lock/*", plan: vars::lock },
    Route { pattern: "heartbeat/:", plan: nodes::last_heartbeat },
    Route { pattern: "node-checks/:", plan: nodes::checks },
    Route { pattern: "silent-nodes", plan: |ask| ask.get(methods::SilentNodes, Rendering::List("Silent")) },
    Route { pattern: "txn", plan: vars::txn },
    Route { pattern: "policy/:", plan: check_and_set::policy },
    Route { pattern: "role", plan: check_and_set::role },
    Route { pattern: "role/:", plan: check_and_set::role },
    Route { pattern: "namespace/:", plan: check_and_set::namespace },
    Route {
        pattern: "connections",
        plan: |ask| ask.get(methods::HoldfastConnections, Rendering::Whole(MetaHeaders::None)),
    },
    Route { pattern: "top", plan: operator::top },
    Route { pattern: "health", plan: |ask| ask.get(methods::HoldfastHealth, Rendering::Whole(MetaHeaders::None)) },
    Route {
        pattern: "health/servers",
        plan: |ask| ask.get(methods::ServerConditions, Rendering::Whole(MetaHeaders::None)),
    },
    Route { pattern: "services", plan: |ask| ask.get(methods::ServiceSummaries, Rendering::List("Services")) },
    Route { pattern: "service-health", plan: services::health },
    Route { pattern: "service-instances", plan: services::instances },
    Route { pattern: "service-maintenance/:/:", plan: services::maintenance },
    Route { pattern: "session", plan: sessions::open },
    Route { pattern: "session/:", plan: sessions::one },
    Route { pattern: "session/:/outcome/:", plan: sessions::outcome },
    Route { pattern: "sessions", plan: |ask| ask.get(methods::SessionList, Rendering::List("Sessions")) },
    Route { pattern: "sessions/:", plan: sessions::close_any },
    Route { pattern: "consul/keys", plan: consul::keys },
    Route { pattern: "consul/key", plan: consul::key },
    Route { pattern: "consul/sessions", plan: consul::sessions },
    Route { pattern: "consul/session/:", plan: consul::destroy_session },
    Route { pattern: "enrolments", plan: |ask| ask.get(methods::EnrolmentList, Rendering::List("Enrolments")) },
    Route { pattern: "enrolment/:", plan: |ask| enrolments::revoke(ask, methods::EnrolmentRevoke) },
    Route { pattern: "join-tokens", plan: |ask| ask.get(methods::JoinTokenList, Rendering::List("Tokens")) },
    Route { pattern: "join-token/:", plan: |ask| enrolments::revoke(ask, methods::JoinTokenRevoke) },
];
