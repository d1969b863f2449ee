//! The replies for DNS. A host name in the zone is followed here, so that a question takes one read of one state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::api::answer::HandlerResult;
use crate::api::dns::{Subject, Zone};
use crate::api::memory::ListLimit;
use crate::base::service::zone::{DEFAULT_DOMAIN, is_label};
use crate::base::service::{CheckStatus, is_host_name};
use crate::state::service::Instance;
use crate::wire::body::catalog::{Endpoints, FollowedHost, HostEndpoint, Hosts, SERVERS_SERVICE};
use crate::wire::body::query::QueryMeta;
use crate::wire::msgpack::Msg;

use super::machines::Machine;
use super::{Catalog, reply};

/// Number of host names and of their instances from which a reply follows no further name.
const FOLLOWED_ROWS_MAX: usize = 16_384;
/// Maximum number of addresses for one host name, which is as many as a response can have.
const FOLLOWED_ADDRESSES_MAX: usize = 4096;

/// An instance, a server or a node, as DNS answers with it.
#[derive(Clone, Copy)]
pub(super) struct Found<'a> {
    /// An IP address, or else a host name.
    address: &'a str,
    is_host: bool,
    port: u16,
    weight: u16,
    pub(super) tags: &'a [Arc<str>],
    pub(super) is_unconfirmed: bool,
}

impl<'a> Found<'a> {
    fn of(instance: &'a Instance) -> Found<'a> {
        let weights = instance.details.as_deref().and_then(|details| details.extras.as_deref()?.weights);
        let [passing, warning] = weights.unwrap_or([1; 2]);
        let host = instance.unresolved_host();
        Found {
            address: host.unwrap_or(&instance.spec.address),
            is_host: host.is_some(),
            port: instance.spec.port,
            weight: if instance.worst_check() == CheckStatus::Passing { passing } else { warning },
            tags: &instance.spec.tags,
            is_unconfirmed: !instance.is_listed(),
        }
    }

    fn at((address, port): (&'a str, u16)) -> Option<Found<'a>> {
        let is_host = address.parse::<IpAddr>().is_err();
        Some(Found { address, is_host, port, weight: 1, tags: &[], is_unconfirmed: false }).filter(Found::fits_dns)
    }

    fn fits_dns(&self) -> bool {
        !self.is_host || is_host_name(self.address)
    }
}

impl<'a> Catalog<'a> {
    /// Replies with the instances that some question for the service gets, since the asker selects by tag.
    pub(super) fn endpoints(&self, meta: &QueryMeta) -> HandlerResult {
        let (mut unconfirmed, mut all): (Vec<_>, Vec<_>) =
            self.found_instances(&self.args.name).partition(|it| it.is_unconfirmed);
        if !all.is_empty() && !unconfirmed.is_empty() {
            let tags: BTreeSet<&str> = all.iter().flat_map(|it| it.tags).map(|tag| &**tag).collect();
            let lower: BTreeSet<_> = tags.iter().map(|tag| tag.to_ascii_lowercase()).collect();
            let is_live = |tag: &Arc<str>| tags.contains(&**tag) || lower.contains(&tag.to_ascii_lowercase());
            unconfirmed.retain(|it| !it.tags.iter().all(is_live));
        }
        all.append(&mut unconfirmed);
        self.endpoints_reply(all, &[], meta)
    }

    /// Replies with the address of a node, whatever its health.
    pub(super) fn node_endpoints(&self, meta: &QueryMeta) -> HandlerResult {
        let (name, found) = (&self.args.name, self.found_node(&self.args.name));
        if found.is_none() && Machine::exists_below(name, self.state, self.ctx) {
            return Ok(reply(2, meta, |e| {
                e.str(Endpoints::FIELD);
                e.array(0);
                e.str(Endpoints::PARENT_FIELD);
                e.bool(true);
            }));
        }
        let described = self.args.has_meta.then(|| self.machine_named(name)).flatten();
        let pairs: Vec<_> = described.into_iter().flat_map(Machine::meta).collect();
        self.endpoints_reply(found.into_iter().collect(), &pairs, meta)
    }

    /// Replies with the name of a node that has the query's address, or else of a service, whatever their health.
    pub(super) fn owner(&self, meta: &QueryMeta) -> HandlerResult {
        let (text, wanted) = (&self.args.name, self.args.name.parse::<IpAddr>().ok());
        // Only an IPv6 address has several spellings.
        let is_wanted =
            |own: &str| own == text || (own.contains(':') && own.parse::<IpAddr>().is_ok_and(|it| wanted == Some(it)));
        let nodes = self.machines().filter(|it| is_wanted(it.address().0) && is_host_name(it.name()));
        let owner = nodes.map(Machine::name).min().map(|name| format!("{name}.node")).or_else(|| {
            let found = self.instances().filter(|it| is_wanted(&it.spec.address) && it.unresolved_host().is_none());
            let name = found.map(|it| &*it.spec.name.service).find(|name| is_label(name.as_bytes()))?;
            Some(format!("{name}.service"))
        });
        Ok(reply(1, meta, |e| {
            e.str(Endpoints::OWNER_FIELD);
            e.str(&owner.unwrap_or_default());
        }))
    }

    pub(super) fn found_instances(&self, name: &str) -> impl Iterator<Item = Found<'a>> {
        let instances = self.services_named(name).flat_map(|service| self.state.instances_of(service));
        let servers = if name == SERVERS_SERVICE { self.servers() } else { Vec::new() };
        let servers = servers.into_iter().filter(|it| it.is_live_server()).filter_map(|it| Found::at(it.address()));
        let is_wanted = |it: &Instance| !self.args.passing || it.worst_check() == CheckStatus::Passing;
        instances
            .filter(move |it| it.may_be_returned() && is_wanted(it) && self.is_shown(it))
            .map(Found::of)
            .filter(Found::fits_dns)
            .chain(servers)
    }

    fn found_node(&self, name: &str) -> Option<Found<'a>> {
        Found::at((self.machine_named(name)?.address().0, 0))
    }

    /// Encodes instances of which the unconfirmed ones come last. `pairs` are the metadata of a node.
    pub(super) fn endpoints_reply(
        &self,
        mut all: Vec<Found<'a>>,
        pairs: &[(&str, &str)],
        meta: &QueryMeta,
    ) -> HandlerResult {
        let bytes = |it: &Found<'_>| it.address.len() + it.tags.iter().map(|tag| tag.len()).sum::<usize>();
        ListLimit::new().check(all.iter().map(bytes).sum(), self.state, self.ctx)?;
        let hosts = self.hosts(all.iter().filter(|it| it.is_host));
        all.retain(|it| !it.is_host);
        let unconfirmed = all.iter().filter(|it| it.is_unconfirmed).count();
        let optional =
            [!hosts.instances.is_empty(), unconfirmed > 0, all.iter().any(|it| it.weight != 1), !pairs.is_empty()];
        let [has_hosts, has_unconfirmed, has_weights, has_pairs] = optional;
        Ok(reply(1 + optional.into_iter().filter(|is_present| *is_present).count(), meta, |e| {
            if has_hosts {
                e.str(Endpoints::HOSTS_FIELD);
                hosts.encode(e);
            }
            e.str(Endpoints::FIELD);
            e.array(all.len() * Endpoints::VALUES);
            for one in &all {
                e.str(one.address);
                one.port.encode(e);
                e.array(one.tags.len());
                one.tags.iter().for_each(|tag| e.str(tag));
            }
            if has_unconfirmed {
                e.str(Endpoints::UNCONFIRMED_FIELD);
                e.u64(unconfirmed as u64);
            }
            if has_weights {
                e.str(Endpoints::WEIGHTS_FIELD);
                e.array(all.len());
                all.iter().for_each(|one| one.weight.encode(e));
            }
            if has_pairs {
                e.str(Endpoints::META_FIELD);
                e.map(pairs.len());
                pairs.iter().flat_map(|(key, value)| [key, value]).for_each(|text| e.str(text));
            }
        }))
    }

    /// Returns the instances that have only a host name, and what those names mean in the zone.
    fn hosts<'b>(&self, found: impl Iterator<Item = &'b Found<'b>>) -> Hosts {
        let endpoint = |it: &Found<'_>| HostEndpoint {
            host: canonical(it.address),
            port: it.port,
            weight: it.weight,
            tags: it.tags.to_vec(),
            is_unconfirmed: it.is_unconfirmed,
        };
        let (instances, mut followed, mut rows) = (found.map(endpoint).collect::<Vec<_>>(), BTreeMap::new(), 0);
        for instance in &instances {
            let mut host = instance.host.clone();
            while rows < FOLLOWED_ROWS_MAX
                && !followed.contains_key(&host)
                && let Some(next) = self.follow(&host, &mut rows)
            {
                followed.insert(std::mem::replace(&mut host, next.alias.clone()), next);
            }
        }
        Hosts { instances, followed: followed.into_values().collect() }
    }

    /// Returns the answer that the caller would get for a host name, or `None` if that is outside the zone. Adds the
    /// name and the instances that it has visited to `rows`.
    fn follow(&self, host: &str, rows: &mut usize) -> Option<FollowedHost> {
        let domain = if self.args.domain.is_empty() { DEFAULT_DOMAIN } else { &self.args.domain };
        let zone =
            Zone { domain, datacenter: &self.args.datacenter, region: &self.ctx.server.region, ..Zone::default() };
        let mut followed = FollowedHost { host: host.to_owned(), ..FollowedHost::default() };
        let subject = zone.subject_of_host(host)?;
        *rows += 1;
        let mut found: Vec<_> = match subject {
            Subject::Apex | Subject::Branch | Subject::Query(_) => Vec::new(),
            Subject::Address(address) => {
                return Some(FollowedHost { addresses: vec![address.to_string()], ..followed });
            }
            Subject::Node(name) => self.found_node(&name).into_iter().collect(),
            Subject::Service(name, tag) => {
                *rows += self.services_named(&name).map(|it| it.counts.all()).sum::<usize>();
                let has =
                    |it: &Found<'_>, tag: &[u8]| it.tags.iter().any(|own| own.as_bytes().eq_ignore_ascii_case(tag));
                self.found_instances(&name).filter(|it| tag.as_deref().is_none_or(|tag| has(it, tag))).collect()
            }
        };
        if found.iter().any(|it| !it.is_unconfirmed) {
            found.retain(|it| !it.is_unconfirmed);
        }
        let addresses: BTreeSet<_> = found.iter().filter(|it| !it.is_host).map(|it| it.address).collect();
        followed.addresses = addresses.into_iter().take(FOLLOWED_ADDRESSES_MAX).map(str::to_owned).collect();
        if followed.addresses.is_empty() {
            followed.alias = found.first().map(|it| canonical(it.address)).unwrap_or_default();
        }
        Some(followed)
    }
}

/// Returns a host name in lower case and without a final dot.
fn canonical(host: &str) -> String {
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}
