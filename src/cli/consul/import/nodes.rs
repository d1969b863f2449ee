//! Compares and copies the nodes without an agent, with their services and checks.
//!
//! Both clusters describe them in Consul's JSON, so one function reads both. The catalog has no check-and-set, so a
//! node is read again just before it is changed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::{Value, json};

use crate::api::http::read_registration;
use crate::api::service::agentless::BATCH_STEPS_MAX;
use crate::base::ascii::path_segment;
use crate::base::service::{CheckStatus, ID_BYTES_MAX};
use crate::cli::Failure;
use crate::client;
use crate::wire::body::agentless::{BatchRequest, DeregisterRequest, RegisterRequest};
use crate::wire::body::catalog::{CatalogRequest, view};
use crate::wire::body::query::GenericResponse;
use crate::wire::class::ErrorKind;
use crate::wire::entry::catalog::{CatalogRegistration, CatalogRemoval, CatalogStep};
use crate::wire::entry::check::{kind, printable, printable_output};
use crate::wire::entry::kv::SERF_HEALTH;
use crate::wire::methods::{self};

use super::compare::{Change, Comparison, Inventory, Kind, Name, Plan, Stored, sum_after, sum_of};
use super::record::{Journal, Part};
use super::report::Report;
use super::{Fields, Run, changed_meanwhile, items, rejection, text};

const REFUSED: &str = "holdfast cannot store this part of the catalog. A service that is not copied cannot be found, \
                       nor can those of such a node. A check that is not copied keeps no traffic away.";
const NO_DEFINITION: &str =
    "The check is copied with its status, but without its definition, so no monitor can run it.";
const CHECK_FIELDS: [&str; 8] = ["CheckID", "Name", "Status", "Notes", "Output", "ServiceID", "Type", "Definition"];

/// The registration of one node, service or check, and the definition of such a check.
type Contents = (CatalogRegistration, Vec<String>);

/// The objects of some nodes with their digests, and the omissions with their meanings.
#[derive(Default)]
struct Objects {
    found: BTreeMap<Name, (u128, Contents)>,
    omitted: Vec<(&'static str, String)>,
}

impl Objects {
    /// Adds a node, given the answers of `catalog/node` and `health/node`.
    fn add_node(&mut self, described: &Value, checks: &Value) {
        let (node, address) = (text(described.field("Node"), "Node"), text(described.field("Node"), "Address"));
        let name = |kind, id: &str| Name { node: node.to_lowercase(), kind, id: id.to_owned() };
        let [id, tagged, meta] = ["ID", "TaggedAddresses", "Meta"].map(|field| described.field("Node").field(field));
        let body = json!({ "Node": node, "ID": id, "Address": address, "TaggedAddresses": tagged, "NodeMeta": meta });
        if !self.add(name(Kind::Node, ""), &body, address) {
            return;
        }
        let part = |field: &str, value: &Value| json!({ "Node": node, "SkipNodeUpdate": true, field: value });
        for (id, service) in described.field("Services").as_object().into_iter().flatten() {
            self.add(name(Kind::Service, id), &part("Service", service), address);
        }
        for row in items(checks) {
            let mut check: Value = CHECK_FIELDS.into_iter().map(|field| (field, row.field(field).clone())).collect();
            let check_name = name(Kind::Check, text(row, "CheckID"));
            // The servers would show a name of their own.
            if text(row, "Name").is_empty() {
                check["Name"] = row.field("CheckID").clone();
            }
            if CheckStatus::parse(text(row, "Status")).is_none() {
                check["Status"] = CheckStatus::Critical.as_str().into();
            }
            if read_registration(&part("Check", &check)).is_err() {
                check["Definition"].take();
                self.omitted.push((NO_DEFINITION, check_name.to_string()));
            }
            let owner = text(row, "ServiceID");
            if owner.is_empty() || self.found.contains_key(&name(Kind::Service, owner)) {
                self.add(check_name, &part("Check", &check), address);
            }
        }
    }

    /// Adds an object, given the body that registers it. Returns whether the body is valid.
    fn add(&mut self, name: Name, body: &Value, node_address: &str) -> bool {
        let read = read_registration(body).map_err(|why| self.omitted.push((REFUSED, format!("{name}: {why}"))));
        let Ok(contents) = read else { return false };
        let digest = name.digest([canonical(&contents, node_address).to_string()]);
        self.found.insert(name, (digest, contents));
        true
    }

    fn inventory(&self) -> Inventory {
        self.found.iter().map(|(name, (digest, _))| (name.clone(), Stored { digest: *digest, index: 0 })).collect()
    }
}

/// Returns the fields that count in a comparison, in the form in which the servers store them. They give an ID to a
/// node that has none, and the output of a check changes all the time.
fn canonical((new, definitions): &Contents, node_address: &str) -> Value {
    let address = |own: &str| {
        let address = if own.is_empty() { node_address } else { own };
        address.parse::<IpAddr>().map_or_else(|_| address.to_owned(), |ip| ip.to_string())
    };
    match (&new.instance, new.checks.first()) {
        (Some(it), _) => {
            let extras = it.details.extras.as_deref().cloned().unwrap_or_default();
            let extras = json!([extras.weights, extras.tagged_addresses, extras.enables_tag_override]);
            json!([it.name, address(&it.address), it.port, it.tags, it.details.meta, extras])
        }
        (None, Some(it)) => {
            // The servers reword the notes of a maintenance.
            let notes = if it.kind == kind::MAINTENANCE { String::new() } else { printable_output(&it.notes) };
            json!([printable(&it.name, ID_BYTES_MAX), it.service_id, it.kind, it.status, notes, definitions])
        }
        (None, None) => json!([address(""), new.tagged_addresses, new.meta]),
    }
}

/// One of the two catalogs.
#[derive(Clone, Copy)]
enum Catalog<'a> {
    Consul(&'a Run<'a>),
    Holdfast(&'a Run<'a>),
}

impl Catalog<'_> {
    /// Returns a view. Its name is that of Consul's path.
    fn view(self, view: &str, name: &str) -> Result<Value, Failure> {
        match self {
            Catalog::Consul(run) if name.is_empty() => run.consul.get(view),
            Catalog::Consul(run) => run.consul.get(&format!("{view}/{}", path_segment(name))),
            Catalog::Holdfast(run) => {
                let (view, name, query) = (view.to_owned(), name.to_owned(), run.context.fresh_query());
                let request = CatalogRequest { view, name, query, ..CatalogRequest::default() };
                let reply = run.client.invoke(methods::HoldfastCatalog, &request)?;
                Ok(serde_json::from_slice(&reply.json.0).map_err(|it| client::Error::Malformed(it.to_string()))?)
            }
        }
    }

    /// Reads those of the named nodes that exist and have no agent.
    fn read<'a>(self, names: impl IntoIterator<Item = &'a str>) -> Result<Objects, Failure> {
        let mut objects = Objects::default();
        for name in names {
            let checks = self.view(view::NODE_HEALTH, name)?;
            if items(&checks).iter().all(|check| *check.field("CheckID") != SERF_HEALTH) {
                let described = self.view(view::NODE, name)?;
                if text(described.field("Node"), "Node").eq_ignore_ascii_case(name) {
                    objects.add_node(&described, &checks);
                }
            }
        }
        Ok(objects)
    }

    fn read_all(self, step: &'static str) -> Result<Objects, Failure> {
        let (Catalog::Consul(run) | Catalog::Holdfast(run)) = self;
        let (nodes, members) = (self.view(view::NODES, "")?, self.view(view::MEMBERS, "")?);
        // A new agent may be in the catalog before it has its check.
        let members: BTreeSet<String> = items(&members).iter().map(|it| text(it, "Name").to_lowercase()).collect();
        let names = items(&nodes).iter().map(|node| text(node, "Node"));
        let names: Vec<&str> = names.filter(|name| !members.contains(&name.to_lowercase())).collect();
        run.progress.begin_objects(step, names.len());
        self.read(names.into_iter().inspect(|_| run.progress.add(1)))
    }
}

/// Reads the external nodes of both clusters.
pub(super) fn plan(run: &Run<'_>, report: &mut Report) -> Result<Plan<Contents>, Failure> {
    let mut comparison = Comparison::new(Catalog::Holdfast(run).read_all("Reading holdfast's nodes")?.inventory());
    let Objects { found, omitted } = Catalog::Consul(run).read_all("Reading Consul's nodes")?;
    omitted.into_iter().for_each(|(why, name)| report.omit(why, name));
    found.into_iter().for_each(|(name, (digest, contents))| comparison.offer(name, digest, || contents));
    Ok(comparison.finish())
}

/// Applies a plan, in batches of whole nodes where they fit.
pub(super) fn copy(
    run: &Run<'_>,
    plan: Plan<Contents>,
    journal: &mut Journal,
    report: &mut Report,
) -> Result<(), Failure> {
    run.progress.begin_objects("Copying nodes", plan.changes.len());
    let (mut sum, mut changes) = (plan.sum, plan.changes);
    // Checks go before their service, and services before their node, so that each step changes one object.
    let deletions = changes.partition_point(|change| change.new.is_none());
    changes[..deletions].reverse();
    for mut rest in [&changes[..deletions], &changes[deletions..]] {
        while !rest.is_empty() {
            let mut ends = rest.chunk_by(|one, next| one.name.node == next.name.node).scan(0, |end, of_node| {
                *end += of_node.len();
                Some(*end)
            });
            let first = ends.next().unwrap_or(rest.len());
            let group;
            (group, rest) = rest.split_at(ends.take_while(|end| *end <= BATCH_STEPS_MAX).last().unwrap_or(first));
            sum = copy_nodes(run, group, sum, journal, report)?;
        }
    }
    journal.finish(Part::Nodes, sum)
}

/// Applies all changes to some nodes. Returns the new sum.
fn copy_nodes(
    run: &Run<'_>,
    changes: &[Change<Contents>],
    start: u128,
    journal: &mut Journal,
    report: &mut Report,
) -> Result<u128, Failure> {
    let nodes: BTreeSet<&str> = changes.iter().map(|it| &*it.name.node).collect();
    let read = || Catalog::Holdfast(run).read(nodes.iter().copied()).map(|it| it.inventory());
    let before = read()?;
    // A check is gone already if its former service has been deleted.
    let is_foreign = |it: &Change<Contents>| before.get(&it.name).is_some_and(|now| Some(*now) != it.old);
    let planned: BTreeSet<&Name> = changes.iter().map(|it| &it.name).collect();
    let removed = changes.iter().filter(|it| it.name.kind == Kind::Node && it.new.is_none());
    let removed: BTreeSet<&str> = removed.map(|it| &*it.name.node).collect();
    let is_unplanned = |name: &Name| removed.contains(&*name.node) && !planned.contains(name);
    if changes.iter().any(is_foreign) || before.keys().any(is_unplanned) {
        return Err(changed_meanwhile(Part::Nodes));
    }
    let (mut sum, mut lacking) = (start, None);
    for batch in changes.chunks(BATCH_STEPS_MAX) {
        let after = sum.wrapping_add(sum_of(batch.iter().map(Change::difference)));
        journal.announce(Part::Nodes, sum, after)?;
        let is_applied = apply_batch(run, batch)?;
        sum = if is_applied { after } else { sum };
        // Single changes show which objects the servers refuse.
        for change in batch.iter().filter(|_| !is_applied) {
            let after = sum.wrapping_add(change.difference());
            if lacking == Some(&change.name.node) {
                report.uncount(change);
                continue;
            }
            journal.announce(Part::Nodes, sum, after)?;
            match apply(run, step_of(change)) {
                Ok(_) => sum = after,
                Err(error) => {
                    report.omit(REFUSED, format_args!("{}: {}", change.name, rejection(error)?));
                    report.uncount(change);
                    lacking = (change.name.kind == Kind::Node && change.old.is_none()).then_some(&change.name.node);
                }
            }
        }
        run.progress.add(batch.len());
    }
    Ok(sum_after(start, changes, &read()?))
}

fn step_of(Change { name, old, new }: &Change<Contents>) -> CatalogStep {
    let Some((_, (registration, definitions))) = new else {
        let id_of = |kind| if name.kind == kind { name.id.clone() } else { String::new() };
        let (service_id, check_id) = (id_of(Kind::Service), id_of(Kind::Check));
        let removal = CatalogRemoval { node: name.node.clone(), service_id, check_id };
        return CatalogStep { removal, ..CatalogStep::default() };
    };
    // A node keeps its first ID.
    let node_id = if old.is_none() { registration.node_id.clone() } else { String::new() };
    let registration = Some(CatalogRegistration { node_id, ..registration.clone() });
    CatalogStep { registration, definitions: definitions.clone(), ..CatalogStep::default() }
}

fn apply(run: &Run<'_>, step: CatalogStep) -> Result<GenericResponse, client::Error> {
    let (CatalogStep { registration, definitions, removal, .. }, write) = (step, run.context.write());
    match registration {
        Some(registration) => {
            run.client.invoke(methods::CatalogRegister, &RegisterRequest { definitions, registration, write })
        }
        None => {
            run.client.invoke(methods::CatalogDeregister, &DeregisterRequest { has_own_token: false, removal, write })
        }
    }
}

/// Returns whether the servers have made all these changes. Otherwise they have made none: they refuse one, find the
/// batch too large, or take no batch from this token.
fn apply_batch(run: &Run<'_>, changes: &[Change<Contents>]) -> Result<bool, Failure> {
    let request = BatchRequest { steps: changes.iter().map(step_of).collect(), write: run.context.write() };
    let Err(error) = run.client.invoke(methods::CatalogBatch, &request) else { return Ok(true) };
    match error.kind() {
        ErrorKind::Denied => Ok(false),
        _ => rejection(error).map(|_| false),
    }
}
