//! The request and the replies of Holdfast.Catalog, which serves Consul's reads of services and DNS.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::wire::msgpack::{Bytes, Decoder, Msg, Result, SparseMap, shared};
use crate::wire_structs;

use super::query::{QueryMeta, QueryOptions};

pub(crate) const CATALOG: &str = "Holdfast.Catalog";

/// The values of [`CatalogRequest::view`]. All but the last are Consul's paths, and reply with [`CatalogResponse`].
pub(crate) mod view {
    pub(crate) const SERVICES: &str = "catalog/services";
    pub(crate) const SERVICE: &str = "catalog/service";
    pub(crate) const NODES: &str = "catalog/nodes";
    pub(crate) const SERVICE_HEALTH: &str = "health/service";
    pub(crate) const NODE_HEALTH: &str = "health/node";
    pub(crate) const CHECKS: &str = "health/state";
    /// The instances of a service that DNS answers with, as [`Endpoints`](super::Endpoints).
    pub(crate) const ENDPOINTS: &str = "endpoints";
}

wire_structs! {
    /// Arguments of Holdfast.Catalog. The namespace is always the servers' `consul.namespace`.
    pub struct CatalogRequest {
        /// One of [`view`].
        view: String = "View",
        /// The service, node or state that the view is about.
        name: String = "Name",
        /// The tags that an instance must have.
        tags: Vec<String> = "Tags",
        /// Whether only listed instances are wanted.
        passing: bool = "Passing",
        /// The name by which the reply calls the region.
        datacenter: String = "Datacenter",
        ..query: QueryOptions,
    }

    /// A reply that is ready for an HTTP client, so that a relay only copies it.
    pub struct CatalogResponse {
        /// The body of the response.
        json: Bytes = "JSON",
        ..meta: QueryMeta,
    }
}

impl CatalogRequest {
    /// Encodes the fields that are set.
    pub(crate) fn to_sparse(&self) -> Arc<[u8]> {
        let CatalogRequest { view, name, tags, passing, datacenter, query } = self;
        shared(|e| {
            SparseMap::write(e, |map| {
                map.text("View", view).text("Name", name).flag("Passing", *passing).text("Datacenter", datacenter);
                map.text("Region", &query.region).text("AuthToken", &query.auth_token).text("Filter", &query.filter);
                map.unsigned("MinQueryIndex", query.min_query_index).signed("MaxQueryTime", query.max_query_time);
                map.flag("AllowStale", query.allow_stale);
                if !tags.is_empty() {
                    tags.encode(map.field("Tags"));
                }
            });
        })
    }
}

/// The reply of [`view::ENDPOINTS`]: query metadata, and in `Endpoints` the address, port and tags of each instance in
/// one flat list. `Unconfirmed`, if present, is the number of unconfirmed instances at the end of that list.
/// An older agent answers with them beside the live ones, so the list has only those that some question needs.
#[derive(Default)]
pub(crate) struct Endpoints<'a> {
    /// The live instances with their encoded tags, sorted.
    live: Vec<(SocketAddr, &'a [u8])>,
    /// The unconfirmed instances in the same form.
    unconfirmed: Vec<(SocketAddr, &'a [u8])>,
    /// False if a relay has replaced the leader's reply.
    pub(crate) known_leader: bool,
    /// Size of the reply.
    pub(crate) bytes: usize,
}

impl<'a> Endpoints<'a> {
    pub(crate) const FIELD: &'static str = "Endpoints";
    pub(crate) const UNCONFIRMED_FIELD: &'static str = "Unconfirmed";
    /// Number of values for each instance.
    pub(crate) const VALUES: usize = 3;

    /// Whether `body` is such a reply without an instance.
    pub(crate) fn is_empty_reply(body: &[u8]) -> bool {
        let mut d = Decoder::new(body);
        d.map().is_ok() && d.str().is_ok_and(|name| name == Endpoints::FIELD) && matches!(d.array(), Ok(Some(0)))
    }

    pub(crate) fn parse(body: &'a [u8]) -> Result<Endpoints<'a>> {
        let (mut d, mut found) = (Decoder::new(body), Endpoints { bytes: body.len(), ..Endpoints::default() });
        let mut unconfirmed = 0;
        for _ in 0..d.map()?.unwrap_or(0) {
            match d.str()? {
                Endpoints::FIELD => {
                    for _ in 0..d.array()?.unwrap_or(0) / Endpoints::VALUES {
                        let address: IpAddr = d.str()?.parse().map_err(|_| d.error("not an IP address"))?;
                        found.live.push(((address, u16::decode(&mut d)?).into(), d.raw()?));
                    }
                }
                Endpoints::UNCONFIRMED_FIELD => unconfirmed = usize::try_from(d.u64()?).unwrap_or(usize::MAX),
                "KnownLeader" => found.known_leader = d.bool()?,
                _ => d.skip()?,
            }
        }
        found.unconfirmed = found.live.split_off(found.live.len().saturating_sub(unconfirmed));
        found.live.sort_unstable();
        found.unconfirmed.sort_unstable();
        Ok(found)
    }

    /// Returns the instances that have a tag in any letter case, or all for `None`, in order. They are the unconfirmed
    /// ones if no live one qualifies.
    pub(crate) fn with_tag(&self, tag: Option<&[u8]>) -> Vec<SocketAddr> {
        let has = |tags: &[u8], wanted: &[u8]| {
            let mut d = Decoder::new(tags);
            (0..d.array().ok().flatten().unwrap_or(0))
                .any(|_| d.bytes().is_ok_and(|it| it.eq_ignore_ascii_case(wanted)))
        };
        let select = |from: &[(SocketAddr, &[u8])]| -> Vec<SocketAddr> {
            from.iter().filter(|(_, tags)| tag.is_none_or(|tag| has(tags, tag))).map(|(at, _)| *at).collect()
        };
        let live = select(&self.live);
        if live.is_empty() { select(&self.unconfirmed) } else { live }
    }
}
