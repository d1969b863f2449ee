//! `holdfast service`: list, info, delete, maintenance.
//!
//! Nomad servers know neither health nor counts, so against them the commands show what Nomad's own methods return.

mod change;
pub(super) mod local;
pub(super) mod overview;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use serde_json::{Value, json};

use crate::base::service::CheckStatus;
use crate::base::time::format_rfc3339;
use crate::cli::args::ServiceCommand;
use crate::cli::diagnosis::warn_if_outdated;
use crate::cli::node::resolve::{Purpose, resolve};
use crate::cli::{Context, Exit, Failure, checks, diagnosis, namespace, output, suggestion};
use crate::client::{Client, Error, Scope, Services};
use crate::wire::body::node_agent::MaintenanceRequest;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::service::UNCONFIRMED;
use crate::wire::body::service::{MAINTENANCE, PASSING, ServiceInstance, ServiceSummary, WARNING};
use crate::wire::class::{ErrorKind, unknown_method};
use crate::wire::methods::{self};

const ALL_NAMESPACES: &str = "*";
/// Number of characters after which a table cuts a list of tags.
const TAGS_CHARS_MAX: usize = 60;

/// Runs a `service` subcommand.
///
/// # Errors
/// Fails if a call fails, or if the service or the instance does not exist.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &ServiceCommand) -> Result<Exit, Failure> {
    let outcome = match command {
        ServiceCommand::Info { service, .. }
        | ServiceCommand::Delete { service, .. }
        | ServiceCommand::Maintenance { service, .. }
            if service.is_empty() =>
        {
            Err(Failure::Usage("SERVICE is empty: give the name of a service".to_owned()))
        }
        ServiceCommand::List { namespace, prefix } => {
            list(context, out, namespace, prefix).inspect(|_| warn_if_outdated(context))
        }
        ServiceCommand::Info { namespace, service } => {
            info(context, out, namespace, service).inspect(|_| warn_if_outdated(context))
        }
        ServiceCommand::Delete { instance, .. } if instance.is_empty() => {
            Err(Failure::Usage("ID is empty: give the ID of an instance".to_owned()))
        }
        ServiceCommand::Delete { namespace, service, instance, node } => {
            change::delete(context, out, namespace, (service, instance, node.as_deref().unwrap_or_default()))
        }
        ServiceCommand::Maintenance { namespace, disable, reason, port, id, service, node, .. } => {
            let request = MaintenanceRequest {
                node_id: resolve(context, out, node, Purpose::Change)?.id,
                service_name: service.clone(),
                port: port.unwrap_or(0),
                enable: !disable,
                reason: reason.clone().unwrap_or_default(),
                query: query(context, namespace),
            };
            change::maintenance(context, out, (node, id.as_deref()), request)
        }
    };
    outcome.map_err(|failure| match failure {
        Failure::Call(error) if is_unsupported(&error) => {
            Failure::Other("the server lacks this call: it is not holdfast's".to_owned())
        }
        other => other,
    })
}

/// Whether the server does not have the method that was called.
pub(super) fn is_unsupported(error: &Error) -> bool {
    error.kind() == ErrorKind::UnknownMethod
}

/// Whether the server has none of holdfast's own methods.
fn is_nomad(error: &Error) -> bool {
    let missing = error.answer().and_then(unknown_method);
    missing.is_some_and(|(method, lacks_service)| lacks_service && method.starts_with("Holdfast."))
}

fn handle(context: &Context, namespace: &str) -> Services<Client> {
    let scope = Scope { region: context.region.clone(), namespace: namespace.to_owned(), token: context.token.clone() };
    Services::new(&context.client(), scope)
}

fn query(context: &Context, namespace: &str) -> QueryOptions {
    QueryOptions { namespace: namespace.to_owned(), ..context.query() }
}

/// Returns the services whose name begins with `prefix`, and whether their counts are known.
pub(super) fn summaries(
    context: &Context,
    namespace: &str,
    prefix: &str,
) -> Result<(Vec<ServiceSummary>, bool), Error> {
    match handle(context, namespace).list(prefix) {
        Err(error) if is_nomad(&error) => Ok((nomad_summaries(context, namespace, prefix)?, false)),
        listed => Ok((listed?, true)),
    }
}

fn nomad_summaries(context: &Context, namespace: &str, prefix: &str) -> Result<Vec<ServiceSummary>, Error> {
    let request = GenericRequest { query: query(context, namespace) };
    let reply = context.client().invoke(methods::ServiceList, &request)?;
    let mut all = Vec::new();
    for group in reply.services {
        // Nomad ignores a prefix, and its order varies between calls.
        for stub in group.services.into_iter().filter(|stub| stub.service_name.starts_with(prefix)) {
            let (namespace, service_name, tags) = (group.namespace.clone(), stub.service_name, stub.tags);
            all.push(ServiceSummary { namespace, service_name, tags, ..ServiceSummary::default() });
        }
    }
    all.sort_by(|a, b| (&a.namespace, &a.service_name).cmp(&(&b.namespace, &b.service_name)));
    Ok(all)
}

fn select(context: &Context, name: &str, node: &str, query: &QueryOptions) -> Result<Vec<ServiceInstance>, Error> {
    handle(context, &query.namespace).select(name, node, query)
}

/// Returns all instances of a service. Those from Nomad have no status.
pub(super) fn instances(context: &Context, namespace: &str, name: &str) -> Result<Vec<ServiceInstance>, Error> {
    instances_by(context, name, &QueryOptions { allow_stale: true, ..query(context, namespace) })
}

fn instances_by(context: &Context, name: &str, query: &QueryOptions) -> Result<Vec<ServiceInstance>, Error> {
    match select(context, name, "", query) {
        Err(error) if is_nomad(&error) => {}
        listed => return listed,
    }
    let mut all = Vec::new();
    // Nomad finds no instances in the namespace `*`, so ask in each namespace that has the service.
    for service in nomad_summaries(context, &query.namespace, name)?.iter().filter(|one| one.service_name == name) {
        let listed = handle(context, &service.namespace).instances(name)?;
        all.extend(listed.into_iter().map(|registration| ServiceInstance { registration, ..Default::default() }));
    }
    Ok(all)
}

/// Returns the instances on a node, in all namespaces that the token may read.
pub(super) fn of_node(context: &Context, node_id: &str) -> Result<Vec<ServiceInstance>, Error> {
    select(context, "", node_id, &query(context, ALL_NAMESPACES))
}

fn list(context: &Context, out: &mut dyn Write, namespace: &str, prefix: &str) -> Result<Exit, Failure> {
    let (services, has_counts) = summaries(context, namespace, prefix)?;
    let mut notable = Vec::new();
    if services.is_empty() {
        warn_of_empty_list(context, namespace);
    } else if services.iter().any(|service| service.unlisted > 0 || service.states.warning > 0) {
        let filter = format!("State != \"{PASSING}\"");
        let query = QueryOptions { prefix: prefix.to_owned(), filter, ..query(context, namespace) };
        notable = select(context, "", "", &query)?;
    }
    print_list(context, out, namespace, (&services, has_counts), notable)
}

/// Prints services, and the `notable` instances, which are unhealthy or have a warning.
fn print_list(
    context: &Context,
    out: &mut dyn Write,
    namespace: &str,
    (services, has_counts): (&[ServiceSummary], bool),
    notable: Vec<ServiceInstance>,
) -> Result<Exit, Failure> {
    let (warning, unhealthy): (Vec<_>, Vec<_>) = notable.into_iter().partition(|one| one.state == WARNING);
    if context.json {
        output::json(out, &list_json(services, has_counts, [&unhealthy, &warning]))?;
        return Ok(Exit::Done);
    }
    let count = |count: u64| if has_counts { count.to_string() } else { "-".to_owned() };
    let mut rows = vec![["Namespace", "Service", "Healthy", "Unhealthy", "Tags"].map(str::to_owned).to_vec()];
    for one in services {
        let (namespace, name) = (output::clean(&one.namespace), output::clean(&one.service_name));
        rows.push(vec![namespace, name, count(one.listed), count(one.unlisted), tags_cell(&one.tags)]);
    }
    if namespace != ALL_NAMESPACES {
        rows = rows.into_iter().map(|row| row.into_iter().skip(1).collect()).collect();
    }
    output::table(out, &rows)?;
    for (title, instances) in [("Unhealthy instances", unhealthy), ("Healthy instances with a warning", warning)] {
        if !instances.is_empty() {
            writeln!(out, "\n{title}")?;
            print_instances(out, &instances, namespace == ALL_NAMESPACES, &[SERVICE, NODE])?;
        }
    }
    Ok(Exit::Done)
}

fn list_json(services: &[ServiceSummary], has_counts: bool, unhealthy_and_warning: [&[ServiceInstance]; 2]) -> Value {
    let mut by_service: BTreeMap<(&str, &str), [Vec<Value>; 2]> = BTreeMap::new();
    for (nth, instances) in unhealthy_and_warning.into_iter().enumerate() {
        for one in instances {
            let own = &one.registration;
            by_service.entry((&own.namespace, &own.service_name)).or_default()[nth].push(instance_json(one));
        }
    }
    let rows = services.iter().map(|one| {
        let [unhealthy, warning] =
            by_service.remove(&(one.namespace.as_str(), one.service_name.as_str())).unwrap_or_default();
        json!({
            "namespace": one.namespace, "service": one.service_name, "tags": one.tags,
            "healthy": has_counts.then_some(one.listed), "unhealthy": has_counts.then_some(one.unlisted),
            "unconfirmed": has_counts.then_some(one.unconfirmed), "unhealthy_instances": unhealthy, "warning_instances": warning,
        })
    });
    rows.collect()
}

fn warn_of_empty_list(context: &Context, namespace: &str) {
    namespace::warn_if_unknown(context, namespace);
    diagnosis::warn_if_anonymous(context);
}

fn info(context: &Context, out: &mut dyn Write, namespace: &str, name: &str) -> Result<Exit, Failure> {
    let instances = instances(context, namespace, name)?;
    if instances.is_empty() {
        return Err(unknown(context, namespace, name));
    }
    print_info(context, out, namespace, &instances)
}

fn print_info(
    context: &Context,
    out: &mut dyn Write,
    namespace: &str,
    instances: &[ServiceInstance],
) -> Result<Exit, Failure> {
    if context.json {
        output::json(out, &instances.iter().map(instance_json).collect())?;
    } else {
        print_instances(out, instances, namespace == ALL_NAMESPACES, &[ID, NODE, TAGS])?;
        print_health(out, instances)?;
    }
    Ok(Exit::Done)
}

/// Prints the checks of instances, and once for each of their nodes its checks and its agent's conditions.
fn print_health(out: &mut dyn Write, instances: &[ServiceInstance]) -> io::Result<()> {
    let (mut nodes, mut all_checks, mut conditions) = (BTreeSet::new(), Vec::new(), Vec::new());
    for instance in instances {
        let (node, is_first) = (NODE.1(instance), nodes.insert(&instance.registration.node_id));
        for check in instance.checks.iter().filter(|check| is_first || !check.is_of_node) {
            let owner = if check.is_of_node { "(node)".to_owned() } else { output::clean(&address(instance)) };
            all_checks.push((vec![node.clone(), owner], check));
        }
        conditions.extend(instance.conditions.iter().filter(|_| is_first).map(|one| (vec![node.clone()], one)));
    }
    checks::print_checks(out, &["Node", "Instance"], all_checks.into_iter())?;
    checks::print_conditions(out, &["Node"], conditions.into_iter())
}

/// Returns the error for a service without instances, which names a similar service or the namespace that has it.
fn unknown(context: &Context, namespace: &str, name: &str) -> Failure {
    warn_of_empty_list(context, namespace);
    warn_if_outdated(context);
    let (all, _) = summaries(context, ALL_NAMESPACES, "").unwrap_or_default();
    let is_here = |one: &&ServiceSummary| namespace == ALL_NAMESPACES || one.namespace == namespace;
    let hint = match all.iter().find(|one| one.service_name == name && !is_here(one)) {
        Some(other) => format!("did you mean --namespace {:?}?", other.namespace),
        None => suggestion(name, all.iter().filter(is_here).map(|one| &*one.service_name), "holdfast service list"),
    };
    let place = if namespace == ALL_NAMESPACES { "any namespace".to_owned() } else { format!("namespace {namespace}") };
    Failure::Other(format!("there is no service {name:?} in {place}; {hint}"))
}

/// The heading of a column, and the function that returns its escaped cell.
pub(super) type Column = (&'static str, fn(&ServiceInstance) -> String);

pub(super) const SERVICE: Column = ("Service", |one| output::clean(&one.registration.service_name));
const NAMESPACE: Column = ("Namespace", |one| output::clean(&one.registration.namespace));
pub(super) const ID: Column = ("ID", |one| output::clean(shown_id(one)));
const TAGS: Column = ("Tags", |one| tags_cell(&one.registration.tags));
const NODE: Column = ("Node", |one| match one.node_name.as_str() {
    "" => output::or_dash(&output::short_id(&one.registration.node_id)),
    name => output::clean(name),
});
/// The last columns of every table of instances.
const HEALTH: [Column; 4] = [
    ("Address", |one| output::clean(&address(one))),
    ("Status", |one| output::or_dash(&one.state)),
    // The servers know when an instance became healthy, but not when its warning began.
    ("Since", |one| since(one).filter(|_| one.state != WARNING).unwrap_or_else(|| "-".to_owned())),
    ("Reason", |one| output::or_dash(&reason(one))),
];

/// Prints a table of instances: their namespace if wanted, the columns `first`, then address and health.
pub(super) fn print_instances(
    out: &mut dyn Write,
    instances: &[ServiceInstance],
    with_namespace: bool,
    first: &[Column],
) -> io::Result<()> {
    let columns: Vec<Column> =
        with_namespace.then_some(NAMESPACE).into_iter().chain(first.iter().copied()).chain(HEALTH).collect();
    let mut rows: Vec<Vec<String>> = vec![columns.iter().map(|(head, _)| (*head).to_owned()).collect()];
    rows.extend(instances.iter().map(|one| columns.iter().map(|(_, cell)| cell(one)).collect()));
    output::table(out, &rows)
}

pub(super) fn instance_json(one: &ServiceInstance) -> Value {
    let ServiceInstance { registration: own, state, given_id, meta, .. } = one;
    let status = if state == UNCONFIRMED { state } else { &one.status };
    json!({
        "id": own.id, "namespace": own.namespace, "service": own.service_name, "address": own.address,
        "port": own.port, "tags": own.tags, "node_id": own.node_id, "node_name": one.node_name,
        "datacenter": own.datacenter, "status": (!status.is_empty()).then_some(status),
        "state": (!state.is_empty()).then_some(state), "maintenance": state == MAINTENANCE,
        "given_id": (!given_id.is_empty()).then_some(given_id), "meta": meta,
        "reason": one.reason, "since": since(one), "create_index": own.create_index, "modify_index": own.modify_index,
        "checks": checks::checks_json(&one.checks), "agent_conditions": checks::conditions_json(&one.conditions),
    })
}

/// Returns the ID that the user has given an instance, or else its long ID.
pub(super) fn shown_id(one: &ServiceInstance) -> &str {
    if one.given_id.is_empty() { &one.registration.id } else { &one.given_id }
}

/// Returns the reason for the state of an instance. That of a warning is the first line of the check's output.
fn reason(one: &ServiceInstance) -> String {
    match one.checks.iter().find(|check| one.reason.is_empty() && check.status == CheckStatus::Warning.as_str()) {
        Some(check) if check.is_of_node => format!("node check {}", check.name),
        Some(check) => check.output.lines().next().unwrap_or(&check.name).to_owned(),
        None => one.reason.clone(),
    }
}

pub(super) fn address(one: &ServiceInstance) -> String {
    let (host, port) = (&one.registration.address, one.registration.port);
    match port {
        0 => host.clone(),
        _ if host.contains(':') => format!("[{host}]:{port}"),
        _ => format!("{host}:{port}"),
    }
}

fn since(one: &ServiceInstance) -> Option<String> {
    (one.since > 0).then(|| format_rfc3339(one.since / 1_000_000_000, 0))
}

fn tags_cell(tags: &[String]) -> String {
    let all = tags.join(",");
    match all.char_indices().nth(TAGS_CHARS_MAX).and_then(|(end, _)| all.get(..end)) {
        Some(start) => output::clean(start) + "...",
        None => output::or_dash(&all),
    }
}
