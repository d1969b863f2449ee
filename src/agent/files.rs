//! The instances of Consul's files: reads a file, and adds what only the running agent knows about them.

#[cfg(test)]
mod field_tests;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use crate::api::http::{owners_of_lone_checks, read_file};
use crate::base::service::{CONFIGURED_CHECKS_MAX, Definition, Source, check_id};
use crate::config::node::consul::{Parts, Unusable};

use super::io::NodeSetup;

/// Reads one of Consul's files for the node with this name.
///
/// # Errors
/// The first problem, with its line.
pub(crate) fn parse(text: &str, node: &str) -> Result<Parts, Unusable> {
    read_file(text, node).map_err(|why| unusable(why, text))
}

/// Describes a file with this error and this text.
pub(crate) fn unusable(why: String, text: &str) -> Unusable {
    Unusable { why, checked: owners_of_lone_checks(text).unwrap_or_else(|| mentioned_owners(text)) }
}

/// Returns the value of each `service_id` in a text with an error of syntax. If there is none and the text begins with a
/// check, that is the node's.
fn mentioned_owners(text: &str) -> Vec<String> {
    let of_line = |line: &str| {
        let lower = line.to_ascii_lowercase();
        let ends = ["service_id", "serviceid"].map(|key| lower.match_indices(key).map(move |(at, _)| at + key.len()));
        let values = ends.into_iter().flatten().filter_map(|end| line.get(end..));
        let values = values.filter_map(|rest| rest.trim_start_matches(['"', ' ', '\t']).strip_prefix(['=', ':']));
        let ids = values.filter_map(|value| value.trim_start().strip_prefix('"')?.split('"').next());
        ids.filter(|id| check_id(id).is_ok()).take(CONFIGURED_CHECKS_MAX).map(str::to_owned).collect::<Vec<_>>()
    };
    let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', '/']));
    let named: Vec<String> = lines.clone().flat_map(of_line).take(CONFIGURED_CHECKS_MAX).collect();
    let first_word =
        lines.flat_map(|line| line.split(|it: char| !it.is_alphanumeric() && it != '_')).find(|word| !word.is_empty());
    let is_check = first_word.is_some_and(|word| ["check", "checks"].iter().any(|it| word.eq_ignore_ascii_case(it)));
    if named.is_empty() && is_check { vec![String::new()] } else { named }
}

/// The facts about the instances of Consul's files that the files lack.
#[derive(Debug, Default)]
pub(super) struct FileInfo {
    /// The servers' `consul.namespace`, once it is known.
    pub(super) namespace: Option<String>,
    /// The last address of each host name. `None` is the node's.
    addresses: BTreeMap<String, Option<IpAddr>>,
}

fn has_host(setup: &NodeSetup, host: &str) -> bool {
    setup.instances.iter().filter_map(|one| one.details()).any(|details| details.extras.host == host)
}

impl FileInfo {
    /// Notes the address of a host name. Returns whether that changes an instance.
    pub(super) fn set_address(&mut self, setup: &NodeSetup, host: &str, address: Option<IpAddr>) -> bool {
        self.addresses.retain(|host, _| has_host(setup, host));
        has_host(setup, host) && self.addresses.insert(host.to_owned(), address) != Some(address)
    }

    /// Returns all instances that no program has registered.
    pub(super) fn configured(&self, setup: &NodeSetup) -> Vec<Arc<Definition>> {
        let mut all = setup.configured();
        for one in all.iter_mut().filter(|one| one.details().is_some()) {
            let Definition { source, namespace, address, .. } = Arc::make_mut(one);
            *namespace = self.namespace.clone().unwrap_or_else(|| "default".to_owned());
            if let Source::ConsulFile(details) = source
                && let Some(found) = self.addresses.get(&details.extras.host)
            {
                (*address, details.extras.is_unresolved) = (*found, false);
            }
        }
        // A publication has the instances with an ID last.
        all.sort_by_key(|one| one.details().is_some());
        all
    }
}
