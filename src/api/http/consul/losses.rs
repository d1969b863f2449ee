//! Says which fields of a definition in a file do not have Consul's effect, and what follows from that.

use serde_json::Value;

use crate::api::http::query::go_duration;
use crate::base::service::{CheckStatus, ID_BYTES_MAX, OUTPUT_BYTES_MAX};
use crate::wire::body::registration::Registration;

use super::registration::{is_absent, normalized};

const CHECK_TOKEN: &str =
    "a check is published with the token of the agent or of its service; see holdfast-services(7)";

/// A field, whether its value is lost, and the consequence.
type Rule = (&'static str, fn(&Value) -> bool, &'static str);

const OF_SERVICE: [Rule; 3] = [
    ("socket_path", |_| true, "a service has no Unix socket, so lookups give the node's address without a port"),
    ("enable_tag_override", |_| true, "only this file sets the tags, and catalog/register cannot change them"),
    ("ports", |_| true, "only the default port is published, and no lookup finds a port by its name"),
];

const OF_CHECK: [Rule; 7] = [
    (
        "interval",
        |value| value.as_str().and_then(go_duration).is_some_and(|nanos| (1..100_000_000).contains(&nanos)),
        "it is raised to 100 ms",
    ),
    ("token", |_| true, CHECK_TOKEN),
    (
        "deregister_critical_service_after",
        |value| value.as_str().and_then(go_duration) != Some(0),
        "a critical service stays registered, without traffic",
    ),
    (
        "output_max_size",
        |value| value.as_u64() > Some(OUTPUT_BYTES_MAX as u64),
        "the servers cut an output at 512 bytes",
    ),
    ("name", |value| is_longer(value, ID_BYTES_MAX), "it is cut at 256 bytes"),
    ("notes", |value| is_longer(value, OUTPUT_BYTES_MAX), "they are cut at 512 bytes"),
    ("status", |value| value.as_str().and_then(CheckStatus::parse).is_none(), "an unknown word counts as critical"),
];

fn is_longer(value: &Value, bytes: usize) -> bool {
    value.as_str().is_some_and(|text| text.len() > bytes)
}

fn by_rules(fields: &Value, rules: &[Rule]) -> Vec<String> {
    let given = fields.as_object().into_iter().flatten().filter(|(_, value)| !is_absent(value));
    let lost = given.filter_map(|(given, value)| {
        rules.iter().find(|(name, is_lost, _)| normalized(name) == normalized(given) && is_lost(value))
    });
    lost.map(|(name, _, consequence)| format!("{name}: {consequence}")).collect()
}

/// Returns the losses of a service, given as it is written and as it has been read.
pub(super) fn of_service(fields: &Value, service: &Registration) -> Vec<String> {
    let tagged = &service.extras.tagged_addresses;
    let is_other = |tag: &&str| tagged.get(*tag).is_some_and(|(address, _)| *address != service.address);
    let of_dns = ["lan_ipv4", "lan_ipv6"].into_iter().filter(is_other);
    let of_dns = of_dns.map(|tag| format!("tagged_addresses.{tag}: DNS answers only with the service's address"));
    by_rules(fields, &OF_SERVICE).into_iter().chain(of_dns).collect()
}

pub(super) fn of_check(fields: &Value) -> Vec<String> {
    by_rules(fields, &OF_CHECK)
}
