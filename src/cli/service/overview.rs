//! The part of `holdfast status` about services, in all namespaces that the token may read.

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde_json::{Value, json};

use crate::cli::{Context, diagnosis, output};
use crate::client::{Client, Error};
use crate::wire::body::node_agent::CheckedInstancesResponse;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::service::health::{
    CountedService, MAINTENANCE, SERVICE_HEALTH, ServiceHealth, ServiceHealthResponse, StateCounts, WARNING,
};
use crate::wire::body::service::{
    DRAINING, FAILING, NODE_DOWN, PASSING, ServiceInstancesRequest, ServiceSummariesResponse,
};
use crate::wire::class::client::display_text;

use super::{ALL_NAMESPACES, is_unsupported, query, state};

/// Number of rows on a page, and of the pages of each list that are read from an older server.
const PAGE_ROWS: i32 = 1000;
const PAGES_MAX: usize = 20;

/// The health of the services, and the limits of that knowledge.
pub(in crate::cli) struct Report {
    health: ServiceHealth,
    /// Whether the server has heard no leader lately.
    is_outdated: bool,
    /// Whether the server is an older one, which does not count warnings.
    lacks_warnings: bool,
    /// Whether that server has more services or unhealthy instances than were read.
    is_cut: bool,
}

/// The result of asking for the health of the services.
pub(in crate::cli) enum Overview {
    Known(Report),
    /// The server knows no health of services.
    Unsupported,
    /// The call has failed with this text.
    Unread(String),
}

impl Overview {
    pub(in crate::cli) fn fetch(context: &Context, client: &Client) -> Overview {
        // Any server answers, so that the services are shown while there is no leader.
        let query = QueryOptions { allow_stale: true, ..query(context, ALL_NAMESPACES) };
        let report = match client.call(SERVICE_HEALTH, &GenericRequest { query: query.clone() }) {
            Ok(ServiceHealthResponse { health, meta }) => {
                Ok(Report { health, is_outdated: !meta.known_leader, lacks_warnings: false, is_cut: false })
            }
            Err(error) if is_unsupported(&error) => from_lists(context, client, &query),
            Err(error) => Err(error),
        };
        match report {
            Ok(report) => Overview::Known(report),
            Err(error) if is_unsupported(&error) => Overview::Unsupported,
            Err(error) => Overview::Unread(display_text(&error.to_string()).to_owned()),
        }
    }

    pub(in crate::cli) fn to_json(&self) -> Value {
        match self {
            Overview::Known(report) => report.to_json(),
            Overview::Unsupported => Value::Null,
            Overview::Unread(text) => json!({ "refused": text }),
        }
    }

    pub(in crate::cli) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Overview::Known(report) => report.print(out),
            Overview::Unsupported => writeln!(out, "Services  not reported by this server"),
            Overview::Unread(text) => writeln!(out, "Services  unknown: {}", output::clean(text)),
        }
    }
}

/// Computes the report from the lists that version 0.1.2 has.
fn from_lists(context: &Context, client: &Client, query: &QueryOptions) -> Result<Report, Error> {
    let (mut services, mut is_outdated) = (BTreeMap::new(), false);
    let mut is_cut = read_pages(query, |query| {
        let reply: ServiceSummariesResponse = client.call("Holdfast.ServiceSummaries", &GenericRequest { query })?;
        is_outdated |= !reply.meta.known_leader;
        for one in reply.services {
            // An unhealthy instance counts as failing until its state has been read.
            let states = StateCounts { failing: one.unlisted, ..StateCounts::default() };
            services.insert((one.namespace, one.service_name), (one.listed, states));
        }
        Ok(reply.meta.next_token)
    })?;
    if services.values().any(|(_, states)| states.has_failure()) {
        let unhealthy = QueryOptions { filter: format!("Status != \"{PASSING}\""), ..query.clone() };
        is_cut |= read_pages(&unhealthy, |query| {
            let request = ServiceInstancesRequest { query, ..ServiceInstancesRequest::default() };
            let reply: CheckedInstancesResponse = client.call("Holdfast.ServiceInstances", &request)?;
            for one in &reply.instances {
                let own = &one.instance.registration;
                let found = services.get_mut(&(own.namespace.clone(), own.service_name.clone()));
                let Some((_, states)) = found.filter(|(_, states)| states.failing > 0) else { continue };
                match state(one) {
                    MAINTENANCE => states.maintenance += 1,
                    NODE_DOWN => states.node_down += 1,
                    DRAINING => states.draining += 1,
                    _ => continue,
                }
                states.failing -= 1;
            }
            Ok(reply.meta.next_token)
        })?;
    }
    let mut health = ServiceHealth { is_partial: !diagnosis::may_do_anything(context), ..ServiceHealth::default() };
    for ((namespace, name), (listed, states)) in &services {
        health.add((namespace, name), *listed, *states);
    }
    Ok(Report { health, is_outdated, lacks_warnings: true, is_cut })
}

/// Calls `page`, which returns the token of the next page, a limited number of times. Returns whether pages are left.
fn read_pages(
    query: &QueryOptions,
    mut page: impl FnMut(QueryOptions) -> Result<String, Error>,
) -> Result<bool, Error> {
    let mut next_token = String::new();
    for _ in 0..PAGES_MAX {
        next_token = page(QueryOptions { per_page: PAGE_ROWS, next_token, ..query.clone() })?;
        if next_token.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the number of instances in each state, given that of the listed ones.
fn by_state(listed: u64, states: StateCounts) -> [(u64, &'static str); 6] {
    let StateCounts { warning, failing, maintenance, node_down, draining } = states;
    let passing = listed.saturating_sub(warning);
    [
        (passing, PASSING),
        (warning, WARNING),
        (failing, FAILING),
        (node_down, NODE_DOWN),
        (maintenance, MAINTENANCE),
        (draining, DRAINING),
    ]
}

/// Lists the numbers that are not 0, each before its words.
fn enumerate(counts: &[(u64, &str)]) -> String {
    let each = counts.iter().filter(|(count, _)| *count > 0).map(|(count, words)| format!("{count} {words}"));
    each.collect::<Vec<_>>().join(", ")
}

impl Report {
    fn counts_json(&self, listed: u64, states: StateCounts) -> Value {
        json!({
            "healthy": listed, "warning": (!self.lacks_warnings).then_some(states.warning), "failing": states.failing,
            "node_down": states.node_down, "maintenance": states.maintenance, "draining": states.draining,
        })
    }

    fn to_json(&self) -> Value {
        let health = &self.health;
        let named = |CountedService { summary, states }: &CountedService| {
            json!({
                "namespace": summary.namespace, "service": summary.service_name, "unavailable": states.has_failure(),
                "instances": self.counts_json(summary.listed, *states),
            })
        };
        json!({
            "total": health.services, "unavailable": health.unavailable, "paused": health.paused,
            "unconfirmed_instances": health.unconfirmed,
            "instances": self.counts_json(health.listed, health.states),
            "without_healthy_instance": health.without_healthy.iter().map(named).collect::<Value>(),
            "partial": health.is_partial || self.is_cut, "outdated": self.is_outdated,
        })
    }

    fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        let ServiceHealth { services, unavailable, paused, ref without_healthy, .. } = self.health;
        let without_count = unavailable.saturating_add(paused);
        let kinds = [
            (services.saturating_sub(without_count), "available"),
            (unavailable, "unavailable"),
            (paused, "in maintenance or draining"),
        ];
        let mut instances = by_state(self.health.listed, self.health.states);
        if self.lacks_warnings {
            instances[0].1 = "passing or warning";
        }
        let total = instances.iter().map(|(count, _)| *count).fold(0, u64::saturating_add);
        let mut pairs = match services {
            0 => {
                vec![("Services", if self.health.is_partial { "none that the token may read" } else { "none" }.into())]
            }
            _ => vec![
                ("Services", format!("{services}: {}", enumerate(&kinds))),
                ("Instances", format!("{total}: {}", enumerate(&instances))),
            ],
        };
        let caveats = [
            (self.health.is_partial, "services are not counted in namespaces where the token lacks read-job"),
            (
                self.health.unconfirmed > 0,
                "many agents are silent, so lookups still return their unconfirmed instances",
            ),
            (self.is_cut, "these numbers are incomplete: this older server has too many services or instances to read"),
            (self.is_outdated, "these numbers may be out of date: the server is not in contact with a leader"),
        ];
        pairs.extend(caveats.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| ("Note", text.to_owned())));
        output::pairs(out, &pairs)?;
        if without_healthy.is_empty() {
            return Ok(());
        }
        writeln!(out, "\nServices without a healthy instance")?;
        output::list(out, without_healthy, ["Namespace", "Service", "Instances"], |one| {
            let (namespace, name) = (output::clean(&one.summary.namespace), output::clean(&one.summary.service_name));
            [namespace, name, enumerate(&by_state(0, one.states))]
        })?;
        match without_count.saturating_sub(without_healthy.len() as u64) {
            0 => Ok(()),
            more => writeln!(out, "and {more} more; holdfast service list --namespace \"*\" shows all"),
        }
    }
}
