//! `service list` and `service info` for a user of an agent's machine who has no permission for them.
//!
//! The commands then read the agent's Consul port without a token, so they show only what any local program can see.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::base::service::{CheckStatus, NODE_MAINTENANCE, SERVICE_MAINTENANCE};
use crate::cli::args::{Global, ServiceCommand};
use crate::cli::enrolment::machine_profile::AccessDir;
use crate::cli::enrolment::profile_use;
use crate::cli::{Context, Exit, Failure, output, region, suggestion, web};
use crate::console::log_line;
use crate::wire::body::catalog::SERVERS_SERVICE;
use crate::wire::body::query::QueryOptions;
use crate::wire::body::service::UNCONFIRMED;
use crate::wire::body::service::{
    DRAINING, FAILING, HealthCheck, MAINTENANCE, NODE_DOWN, PASSING, ServiceInstance, ServiceInstancesRequest,
    ServiceRegistration, ServiceSummary, WARNING,
};
use crate::wire::class::client::{IN_MAINTENANCE, says_drained, says_maintenance};
use crate::wire::entry::kv::SERF_HEALTH;
use crate::wire::methods::{self};

use super::{ALL_NAMESPACES, print_info, print_list, query};

/// The name under which Consul's API shows its only namespace.
const NAMESPACE: &str = "default";
/// The usual Consul port, for an agent that version 0.1.1 has set up, or another user with `--dir`.
const USUAL_ADDRESS: &str = "127.0.0.1:4650";
const REPLY_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Runs a command at the agent's Consul port. Returns `None` if it is to run in the usual way: the caller has chosen
/// credentials or has the permission, or the port shows nothing.
///
/// # Errors
/// The machine must join again, the service does not exist, or the port stops answering.
pub(in crate::cli) fn run(
    context: &Context,
    global: &Global,
    out: &mut dyn Write,
    command: &ServiceCommand,
) -> Result<Option<Exit>, Failure> {
    let (namespace, name, prefix) = match command {
        ServiceCommand::List { namespace, prefix } => (&**namespace, "", &**prefix),
        ServiceCommand::Info { namespace, service } if !service.is_empty() => (&**namespace, &**service, ""),
        _ => return Ok(None),
    };
    let applies = [NAMESPACE, ALL_NAMESPACES].contains(&namespace) && profile_use::is_left_to_machine(global, context);
    let Some(port) = applies.then(|| Port::find(global.timeout)).flatten() else { return Ok(None) };
    if is_permitted(context.clone(), global, namespace, name)? {
        return Ok(None);
    }
    let Some(known) = port.services() else { return Ok(None) };
    if AccessDir::of_caller().binding().is_none() {
        log_line(&format!("warning: you lack the permission, so this is from the Consul port at {USUAL_ADDRESS}"));
    }
    if namespace == ALL_NAMESPACES {
        log_line("warning: only the namespace of the agent's Consul port is shown");
    }
    if name.is_empty() {
        let (mut services, mut notable) = (Vec::new(), Vec::new());
        for name in known.iter().filter(|name| name.starts_with(prefix)) {
            let instances = port.instances(name)?;
            services.push(summary(name, &instances));
            notable.extend(instances.into_iter().filter(|one| one.state != PASSING));
        }
        return print_list(context, out, namespace, (&services, true), notable).map(Some);
    }
    let instances = if known.contains(name) { port.instances(name)? } else { Vec::new() };
    if instances.is_empty() {
        let hint = suggestion(name, known.iter().map(String::as_str), "holdfast service list");
        return Err(Failure::Other(format!("there is no service {name:?} that this machine's agent shows; {hint}")));
    }
    print_info(context, out, namespace, &instances).map(Some)
}

/// Whether the usual way, with the machine profile or without a token, shows the service `name`, or all if it is empty.
fn is_permitted(mut context: Context, global: &Global, namespace: &str, name: &str) -> Result<bool, Failure> {
    let began = Instant::now();
    let is_connected = match profile_use::apply_or_machine(global, &mut context) {
        Ok(true) => true,
        Ok(false) => match region::use_servers(global, &mut context) {
            // The command would only repeat the wait.
            Err(failure @ Failure::Call(_)) => return Err(failure),
            result => result == Ok(None),
        },
        // The machine has a server too, which takes no caller without a profile.
        Err(Failure::Usage(_)) => false,
        Err(failure) => return Err(failure),
    };
    if is_connected {
        crate::cli::check_time_left(global, began)?;
    }
    let query = QueryOptions { per_page: 1, ..query(&context, namespace) };
    let request = ServiceInstancesRequest { service_name: name.to_owned(), node_id: String::new(), query };
    Ok(is_connected
        && match context.client().invoke(methods::ServiceInstances, &request) {
            // A list of all namespaces is filtered, and never denied.
            Ok(reply) => namespace != ALL_NAMESPACES || !reply.instances.is_empty(),
            Err(error) => !error.kind().is_denial(),
        })
}

/// The Consul port of this machine's agent.
struct Port {
    address: String,
    timeout: Duration,
}

impl Port {
    fn find(timeout: Duration) -> Option<Port> {
        let address = match AccessDir::of_caller().binding() {
            Some(binding) => binding.consul?.to_string(),
            None => USUAL_ADDRESS.to_owned(),
        };
        Some(Port { address, timeout })
    }

    fn get<T: serde::de::DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        let failed = |why: &str| format!("the agent's Consul port at {}: {}", self.address, output::clean(why));
        let endpoint = web::Endpoint { address: &self.address, tls: None, token: "" };
        let reply = web::get(endpoint, &format!("/v1/{path}?stale"), self.timeout, REPLY_BYTES_MAX);
        let reply = reply.map_err(|why| Failure::Lost(failed(&why)))?;
        let value = serde_json::from_slice(&reply.body).ok().filter(|_| reply.status == 200);
        value.ok_or_else(|| Failure::Other(failed(&format!("its answer, with status {}, has no list", reply.status))))
    }

    /// Returns the names of the services; `None` if the port does not answer, or shows not even the servers.
    fn services(&self) -> Option<BTreeSet<String>> {
        let all: BTreeMap<String, Value> = self.get("catalog/services").ok()?;
        (!all.is_empty()).then(|| all.into_keys().filter(|name| name != SERVERS_SERVICE).collect())
    }

    fn instances(&self, name: &str) -> Result<Vec<ServiceInstance>, Failure> {
        let escaped = percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC);
        let rows: Vec<Value> = self.get(&format!("health/service/{escaped}"))?;
        // Consul's API matches names in any letter case.
        Ok(rows.iter().filter(|row| row["Service"]["Service"] == name).map(instance).collect())
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Converts a row of `/v1/health/service`.
fn instance(row: &Value) -> ServiceInstance {
    let (node, service) = (&row["Node"], &row["Service"]);
    let registration = ServiceRegistration {
        id: text(&service["ID"]),
        service_name: text(&service["Service"]),
        namespace: NAMESPACE.to_owned(),
        node_id: text(&node["ID"]),
        datacenter: text(&node["Datacenter"]),
        tags: items(&service["Tags"]).map(text).collect(),
        address: Some(text(&service["Address"]))
            .filter(|own| !own.is_empty())
            .unwrap_or_else(|| text(&node["Address"])),
        port: service["Port"].as_i64().unwrap_or(0),
        create_index: service["CreateIndex"].as_u64().unwrap_or(0),
        modify_index: service["ModifyIndex"].as_u64().unwrap_or(0),
        ..ServiceRegistration::default()
    };
    let shown = |check: &Value| {
        let [id, name, kind, status, output, owner] =
            ["CheckID", "Name", "Type", "Status", "Output", "ServiceID"].map(|field| text(&check[field]));
        HealthCheck { id, name, kind, target: String::new(), status, output, is_of_node: owner.is_empty() }
    };
    let checks: Vec<_> = items(&row["Checks"]).map(shown).filter(|check| check.id != SERF_HEALTH).collect();
    let (status, reason) = health(&row["Checks"]);
    let is_unconfirmed =
        |check: &Value| check["CheckID"] == SERF_HEALTH && text(&check["Output"]).starts_with(UNCONFIRMED);
    let state = match status {
        PASSING if items(&row["Checks"]).any(is_unconfirmed) => UNCONFIRMED,
        PASSING if checks.iter().any(|check| check.status == CheckStatus::Warning.as_str()) => WARNING,
        FAILING if says_maintenance(&reason) => MAINTENANCE,
        status => status,
    };
    ServiceInstance {
        node_name: text(&node["Node"]),
        status: status.to_owned(),
        state: state.to_owned(),
        reason,
        given_id: registration.id.clone(),
        meta: serde_json::from_value(service["Meta"].clone()).unwrap_or_default(),
        checks,
        registration,
        ..ServiceInstance::default()
    }
}

/// Derives the status of an instance and its reason from the weightiest of its critical checks.
fn health(checks: &Value) -> (&'static str, String) {
    let critical = items(checks).filter(|check| check["Status"] == CheckStatus::Critical.as_str());
    let ranked = critical.map(|check| match (text(&check["CheckID"]), text(&check["Output"])) {
        (id, output) if id == SERF_HEALTH => (0, NODE_DOWN, output),
        (_, output) if says_drained(&output) => (1, DRAINING, output),
        (id, _) if id == NODE_MAINTENANCE || id.starts_with(SERVICE_MAINTENANCE) => {
            (2, FAILING, format!("{IN_MAINTENANCE}: {}", text(&check["Notes"])))
        }
        (_, output) => (3, FAILING, output.lines().next().unwrap_or_default().to_owned()),
    });
    ranked.min().map_or((PASSING, String::new()), |(_, status, reason)| (status, reason))
}

fn summary(name: &str, instances: &[ServiceInstance]) -> ServiceSummary {
    let listed = instances.iter().filter(|one| one.status == PASSING && one.state != UNCONFIRMED).count();
    let tags: BTreeSet<&String> = instances.iter().flat_map(|one| &one.registration.tags).collect();
    ServiceSummary {
        namespace: NAMESPACE.to_owned(),
        service_name: name.to_owned(),
        listed: listed as u64,
        unlisted: (instances.len() - listed) as u64,
        tags: tags.into_iter().cloned().collect(),
        ..ServiceSummary::default()
    }
}
