//! The request and the replies of Holdfast.Catalog, which serves Consul's reads of services and DNS.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use crate::wire::msgpack::{Bytes, Decoder, Msg, Result, SparseMap, shared};
use crate::wire_structs;

use super::query::{QueryMeta, QueryOptions};
use super::site::prepared::{Failover, field};

/// The name and the ID of the service as which the servers appear.
pub(crate) const SERVERS_SERVICE: &str = "consul";

/// The field with which the leader identifies the contents of a reply, and in which a request names the reply that its
/// sender still has. Only the leader interprets the value.
pub(crate) const VERSION: &str = "Version";
/// The whole reply to a request that has named the current [`VERSION`].
pub(crate) const UNCHANGED: &[u8] = b"\x81\xa9Unchanged\xc3";

/// The field by which a request to one of the operator's methods says that it is from Consul's route.
#[cfg(feature = "server")]
pub(crate) const FOR_CONSUL: &str = "HoldfastConsul";

/// The values of [`CatalogRequest::view`]. Those that are Consul's paths reply with [`CatalogResponse`].
pub(crate) mod view {
    pub(crate) const SERVICES: &str = "catalog/services";
    pub(crate) const SERVICE: &str = "catalog/service";
    pub(crate) const NODES: &str = "catalog/nodes";
    pub(crate) const NODE: &str = "catalog/node";
    pub(crate) const NODE_SERVICES: &str = "catalog/node-services";
    pub(crate) const SERVICE_CHECKS: &str = "health/checks";
    pub(crate) const MEMBERS: &str = "agent/members";
    pub(crate) const SERVICE_HEALTH: &str = "health/service";
    pub(crate) const NODE_HEALTH: &str = "health/node";
    pub(crate) const CHECKS: &str = "health/state";
    /// The instances of a service that DNS answers with, as [`Endpoints`](super::Endpoints).
    pub(crate) const ENDPOINTS: &str = "endpoints";
    /// The address of a node, in the same form.
    pub(crate) const NODE_ENDPOINTS: &str = "node-endpoints";
    /// The name of the node or else the service that has an IP address, in the same form.
    pub(crate) const OWNER: &str = "owner";
    /// The word for the status of a node or of one of its instances; empty if there is none such.
    pub(crate) const ALIAS: &str = "alias";

    /// The results of a prepared query: in Consul's JSON, and as [`Endpoints`](super::Endpoints).
    pub(crate) const QUERY: &str = "query";
    pub(crate) const QUERY_ENDPOINTS: &str = "query-endpoints";
    /// The name for which [`MEMBERS`] has only the servers.
    pub(crate) const WAN: &str = "wan";
}

wire_structs! {
    /// Arguments of Operator.RaftGetConfiguration for Consul's route.
    pub struct RaftConfigurationRequest {
        /// Whether the request is for Consul's route, on which Consul's policies apply.
        is_for_consul: bool = "HoldfastConsul",
        ..query: QueryOptions,
    }

    /// Arguments of Holdfast.Catalog. The namespace is always the servers' `consul.namespace`.
    pub struct CatalogRequest {
        /// One of [`view`].
        view: String = "View",
        /// The service, node or state that the view is about.
        name: String = "Name",
        /// The ID of the instance that [`view::ALIAS`] is about; empty for the node.
        instance: String = "Instance",
        /// The tags that an instance must have.
        tags: Vec<String> = "Tags",
        /// Whether only listed instances are wanted.
        passing: bool = "Passing",
        /// The name by which the reply calls the region.
        datacenter: String = "Datacenter",
        /// The zone in which DNS follows host names; empty for the default.
        domain: String = "Domain",
        /// The metadata that a node must have.
        node_meta: BTreeMap<String, String> = "NodeMeta",
        /// Whether [`view::NODE_ENDPOINTS`] is to have the node's metadata.
        has_meta: bool = "WithMeta",
        /// See [`VERSION`]. It is added when the request is forwarded.
        version: Vec<u64> = "Version",
        /// The most instances that [`view::QUERY`] lists; 0 for all.
        limit: u32 = "Limit",
        /// The prepared query that another site has sent, in place of a name.
        failover: Option<Failover> = "Failover",
        ..query: QueryOptions,
    }

    /// A reply that is ready for an HTTP client, so that a relay only copies it.
    pub struct CatalogResponse {
        /// The body of the response.
        json: Bytes = "JSON",
        ..meta: QueryMeta,
    }

    /// The part of a reply for DNS that concerns host names.
    pub struct Hosts {
        instances: Vec<HostEndpoint> = "i",
        /// The meanings of the host names that are in the zone, as far as the caller may read them.
        followed: Vec<FollowedHost> = "f",
    }

    /// An instance that has no address. Its host name is in lower case and has no final dot.
    pub struct HostEndpoint {
        host: String = "h",
        port: u16 = "p",
        weight: u16 = "w",
        tags: Vec<Arc<str>> = "t",
        is_unconfirmed: bool = "u",
    }

    /// A host name in the zone with its addresses, or else with the next host name, if there is one.
    pub struct FollowedHost {
        host: String = "h",
        addresses: Vec<String> = "a",
        alias: String = "c",
    }
}

impl CatalogRequest {
    /// Encodes the fields that are set.
    pub(crate) fn to_sparse(&self) -> Arc<[u8]> {
        shared(|e| SparseMap::write(e, |map| self.add_to(map)))
    }

    pub(crate) fn add_to(&self, map: &mut SparseMap<'_>) {
        let CatalogRequest {
            view,
            name,
            instance,
            tags,
            passing,
            datacenter,
            domain,
            node_meta,
            has_meta,
            version: _,
            limit,
            failover,
            query,
        } = self;
        map.text("View", view).text("Name", name).flag("Passing", *passing).text("Datacenter", datacenter);
        map.text("Region", &query.region).text("AuthToken", &query.auth_token).text("Filter", &query.filter);
        map.unsigned("MinQueryIndex", query.min_query_index).signed("MaxQueryTime", query.max_query_time);
        map.flag("AllowStale", query.allow_stale).text("Instance", instance).text("Domain", domain);
        map.flag("WithMeta", *has_meta).unsigned("Limit", (*limit).into());
        failover.iter().for_each(|failover| failover.encode(map.field("Failover")));
        if !tags.is_empty() {
            tags.encode(map.field("Tags"));
        }
        if !node_meta.is_empty() {
            node_meta.encode(map.field("NodeMeta"));
        }
    }
}

/// The place at which an instance is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target<'a> {
    Address(IpAddr),
    Host(&'a str),
}

/// An instance as DNS answers with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Endpoint<'a> {
    pub(crate) target: Target<'a>,
    pub(crate) port: u16,
    pub(crate) weight: u16,
}

/// The reply of [`view::ENDPOINTS`]: query metadata, and in `Endpoints` the address, port and tags of each instance in
/// one flat list. `Unconfirmed`, if present, is the number of unconfirmed instances at the end of that list.
/// The list has only those that some question needs.
///
/// `Weights` has a weight for each instance of that list, unless all are 1. The instances without an address are in
/// [`Hosts`], which is the first field if it is present.
#[derive(Default)]
pub(crate) struct Endpoints<'a> {
    /// The live instances that have an address, with their encoded tags, sorted.
    live: Vec<(Endpoint<'a>, &'a [u8])>,
    /// The unconfirmed instances in the same form.
    unconfirmed: Vec<(Endpoint<'a>, &'a [u8])>,
    pub(crate) hosts: Hosts,
    /// Whether no node has the name, but the name of one ends with it.
    pub(crate) is_parent: bool,
    /// The metadata of a node, if the request has asked for it.
    pub(crate) meta: Vec<(&'a str, &'a str)>,
    /// The name of an address without the zone's, such as `db.service`; empty for none.
    pub(crate) owner: &'a str,
    /// The fields of a prepared query's reply. The site is empty for this one.
    pub(crate) site: &'a str,
    pub(crate) ttl_seconds: Option<u32>,
    /// False if a relay has replaced the leader's reply.
    pub(crate) known_leader: bool,
    /// Size of the reply.
    pub(crate) bytes: usize,
}

/// Returns whether an encoded list has a tag that `is_meant` accepts.
fn any_tag(tags: &[u8], is_meant: impl Fn(&[u8]) -> bool) -> bool {
    let mut d = Decoder::new(tags);
    (0..d.array().ok().flatten().unwrap_or(0)).any(|_| d.bytes().is_ok_and(&is_meant))
}

impl<'a> Endpoints<'a> {
    pub(crate) const FIELD: &'static str = "Endpoints";
    pub(crate) const UNCONFIRMED_FIELD: &'static str = "Unconfirmed";
    pub(crate) const WEIGHTS_FIELD: &'static str = "Weights";
    pub(crate) const PARENT_FIELD: &'static str = "Parent";
    pub(crate) const HOSTS_FIELD: &'static str = "Hosts";
    pub(crate) const META_FIELD: &'static str = "NodeMeta";
    pub(crate) const OWNER_FIELD: &'static str = "Owner";
    /// Number of values for each instance.
    pub(crate) const VALUES: usize = 3;

    /// Whether `body` is such a reply without an instance.
    pub(crate) fn is_empty_reply(body: &[u8]) -> bool {
        let mut d = Decoder::new(body);
        d.map().is_ok() && d.str().is_ok_and(|name| name == Endpoints::FIELD) && matches!(d.array(), Ok(Some(0)))
    }

    pub(crate) fn parse(body: &'a [u8]) -> Result<Endpoints<'a>> {
        let (mut d, mut found) = (Decoder::new(body), Endpoints { bytes: body.len(), ..Endpoints::default() });
        let (mut unconfirmed, mut weights) = (0, Vec::<u16>::new());
        for _ in 0..d.map()?.unwrap_or(0) {
            match d.str()? {
                Endpoints::FIELD => {
                    for _ in 0..d.array()?.unwrap_or(0) / Endpoints::VALUES {
                        let address: IpAddr = d.str()?.parse().map_err(|_| d.error("not an IP address"))?;
                        let (target, port) = (Target::Address(address), u16::decode(&mut d)?);
                        found.live.push((Endpoint { target, port, weight: 1 }, d.raw()?));
                    }
                }
                Endpoints::UNCONFIRMED_FIELD => unconfirmed = usize::try_from(d.u64()?).unwrap_or(usize::MAX),
                Endpoints::WEIGHTS_FIELD => weights = Msg::decode(&mut d)?,
                Endpoints::HOSTS_FIELD => found.hosts = Msg::decode(&mut d)?,
                Endpoints::PARENT_FIELD => found.is_parent = d.bool()?,
                Endpoints::META_FIELD => {
                    for _ in 0..d.map()?.unwrap_or(0) {
                        found.meta.push((d.str()?, d.str()?));
                    }
                }
                Endpoints::OWNER_FIELD => found.owner = d.str()?,
                field::SITE => found.site = d.str()?,
                field::TTL => found.ttl_seconds = Some(u32::decode(&mut d)?),
                "KnownLeader" => found.known_leader = d.bool()?,
                _ => d.skip()?,
            }
        }
        found.live.iter_mut().zip(weights).for_each(|((endpoint, _), weight)| endpoint.weight = weight);
        found.unconfirmed = found.live.split_off(found.live.len().saturating_sub(unconfirmed));
        found.live.sort_unstable();
        found.unconfirmed.sort_unstable();
        found.hosts.followed.sort_unstable_by(|a, b| a.host.cmp(&b.host));
        Ok(found)
    }

    /// Returns whether an instance has a tag that `is_meant` accepts.
    pub(crate) fn has_tag(&self, is_meant: impl Fn(&[u8]) -> bool) -> bool {
        self.live.iter().chain(&self.unconfirmed).any(|(_, tags)| any_tag(tags, &is_meant))
            || self.hosts.instances.iter().flat_map(|one| &one.tags).any(|tag| is_meant(tag.as_bytes()))
    }

    /// Returns the instances that have a tag in any letter case, or all for `None`, in order. They are the unconfirmed
    /// ones if no live one qualifies.
    pub(crate) fn with_tag(&self, tag: Option<&[u8]>) -> Vec<Endpoint<'_>> {
        let has = |tags: &[u8], wanted: &[u8]| any_tag(tags, |it| it.eq_ignore_ascii_case(wanted));
        let select = |is_unconfirmed: bool| {
            let from = if is_unconfirmed { &self.unconfirmed } else { &self.live };
            let tagged = from.iter().filter(|(_, tags)| tag.is_none_or(|tag| has(tags, tag)));
            let mut found: Vec<Endpoint<'_>> = tagged.map(|(endpoint, _)| *endpoint).collect();
            let with_address = found.len();
            for one in self.hosts.instances.iter().filter(|one| one.is_unconfirmed == is_unconfirmed) {
                if tag.is_none_or(|tag| one.tags.iter().any(|own| own.as_bytes().eq_ignore_ascii_case(tag))) {
                    found.push(Endpoint { target: Target::Host(&one.host), port: one.port, weight: one.weight });
                }
            }
            found[with_address..].sort_unstable();
            found
        };
        let live = select(false);
        if live.is_empty() { select(true) } else { live }
    }
}
