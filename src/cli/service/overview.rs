//! The part of `holdfast status` about services, in all namespaces that the token may read.

use std::io::{self, Write};

use serde_json::{Value, json};

use crate::cli::{Context, output};
use crate::client::Client;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::service::UNCONFIRMED;
use crate::wire::body::service::health::{ServiceHealth, ServiceHealthResponse};
use crate::wire::body::service::{
    DRAINING, FAILING, MAINTENANCE, NODE_DOWN, PASSING, ServiceSummary, StateCounts, WARNING,
};
use crate::wire::class::client::display_text;
use crate::wire::methods::{self};

use super::{ALL_NAMESPACES, is_unsupported, query};

/// The health of the services, and the limits of that knowledge.
pub(in crate::cli) struct Report {
    health: ServiceHealth,
    /// Whether the server has heard no leader lately.
    is_outdated: bool,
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
        match client.invoke(methods::ServiceHealth, &GenericRequest { query }) {
            Ok(ServiceHealthResponse { health, meta }) => {
                Overview::Known(Report { health, is_outdated: !meta.known_leader })
            }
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

/// Returns the number of instances in each state, given those of the listed and the unconfirmed ones.
fn by_state(listed: u64, unconfirmed: u64, states: StateCounts) -> [(u64, &'static str); 7] {
    let StateCounts { warning, failing, maintenance, node_down, draining } = states;
    let passing = listed.saturating_sub(warning);
    [
        (passing, PASSING),
        (warning, WARNING),
        (failing, FAILING),
        (unconfirmed, UNCONFIRMED),
        (node_down.saturating_sub(unconfirmed), NODE_DOWN),
        (maintenance, MAINTENANCE),
        (draining, DRAINING),
    ]
}

/// Lists the numbers that are not 0, each before its words.
fn enumerate(counts: &[(u64, &str)]) -> String {
    let each = counts.iter().filter(|(count, _)| *count > 0).map(|(count, words)| format!("{count} {words}"));
    each.collect::<Vec<_>>().join(", ")
}

/// Returns a text such as `shop: 1 of 3 instances failing`.
fn degradation(one: &ServiceSummary) -> String {
    let (count, what) = match one.lost() {
        0 => (one.states.warning, "with a warning"),
        lost if one.states.failing == 0 => (lost, "on nodes that are down"),
        lost if lost > one.states.failing => (lost, "failing or on nodes that are down"),
        lost => (lost, "failing"),
    };
    let total = one.listed.saturating_add(one.unlisted);
    let place = if one.namespace == "default" { String::new() } else { format!(" in {}", one.namespace) };
    let noun = if total == 1 { "instance" } else { "instances" };
    output::clean(&format!("{}: {count} of {total} {noun} {what}{place}", one.service_name))
}

fn counts_json(listed: u64, states: StateCounts) -> Value {
    json!({
        "healthy": listed, "warning": states.warning, "failing": states.failing,
        "node_down": states.node_down, "maintenance": states.maintenance, "draining": states.draining,
    })
}

impl Report {
    fn to_json(&self) -> Value {
        let health = &self.health;
        let named = |summary @ ServiceSummary { states, .. }: &ServiceSummary| {
            json!({
                "namespace": summary.namespace, "service": summary.service_name, "unavailable": summary.listed == 0 && states.has_failure(),
                "instances": counts_json(summary.listed, *states),
            })
        };
        json!({
            "total": health.services, "unavailable": health.unavailable, "paused": health.paused,
            "unconfirmed_instances": health.unconfirmed,
            "instances": counts_json(health.listed, health.states),
            "without_healthy_instance": health.without_healthy.iter().map(named).collect::<Value>(),
            "degraded": health.degraded.iter().map(named).collect::<Value>(),
            "partial": health.is_partial, "outdated": self.is_outdated,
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
        let instances = by_state(self.health.listed, self.health.unconfirmed, self.health.states);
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
                "all agents have fallen silent, so lookups still return their unconfirmed instances",
            ),
            (self.is_outdated, "these numbers may be out of date: the server is not in contact with a leader"),
        ];
        pairs.extend(caveats.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| ("Note", text.to_owned())));
        pairs.splice(
            pairs.len().min(2)..pairs.len().min(2),
            self.health.degraded.iter().map(|one| ("Degraded", degradation(one))),
        );
        output::pairs(out, &pairs)?;
        if without_healthy.is_empty() {
            return Ok(());
        }
        writeln!(out, "\nServices without a healthy instance")?;
        output::list(out, without_healthy, ["Namespace", "Service", "Instances"], |one| {
            let (namespace, name) = (output::clean(&one.namespace), output::clean(&one.service_name));
            [namespace, name, enumerate(&by_state(0, one.unconfirmed, one.states))]
        })?;
        match without_count.saturating_sub(without_healthy.len() as u64) {
            0 => Ok(()),
            more => writeln!(out, "and {more} more; holdfast service list --namespace \"*\" shows all"),
        }
    }
}
