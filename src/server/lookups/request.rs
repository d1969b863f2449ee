//! Identifies lookups of services, and rewrites their requests and replies.

use std::sync::Arc;
use std::time::Duration;

use ring::digest::{SHA256, digest};

use crate::server::tables::identity::Identity;
use crate::server::tables::parked::Query;
use crate::wire::body::catalog::view;
use crate::wire::body::query::{CONSISTENT, QueryMeta, QueryOptions};
use crate::wire::body::session::SEEN;
use crate::wire::methods::{self};
use crate::wire::msgpack::{Decoder, Kind};
use crate::wire::msgpack::{Encoder, Msg};
use crate::wire::patch::{replace_fields, text_at};

/// The fields of a request that affect only when and where it is answered. All others are part of its [`Key`].
const TIMING_FIELDS: [&str; 5] = ["MinQueryIndex", "MaxQueryTime", "AllowStale", CONSISTENT, SEEN];

/// Consul's replies without a service or a node.
const EMPTY_JSON: [&[u8]; 4] = [b"[]", b"{}", b"null", br#"{"Node":null,"Services":null}"#];

/// The hash of a caller's token, and that of its identity and of the region that judges it.
pub(super) type Credentials = ([u8; 32], [u8; 32]);

pub(super) fn hash(bytes: &[u8]) -> [u8; 32] {
    digest(&SHA256, bytes).as_ref().first_chunk().copied().unwrap_or_default()
}

/// Identifies the lookups that may share a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) credentials: Credentials,
    /// The hash of the method and its arguments.
    pub(super) arguments: [u8; 32],
}

/// A lookup, apart from its timing.
pub(super) struct Request {
    pub(super) key: Key,
    /// The lookup as a stale read that does not block.
    pub(super) stale: Query,
    pub(super) options: QueryOptions,
    /// Whether the lookup is for a linked site, and whether it is a prepared query, which may fail over to one.
    pub(super) is_abroad: bool,
    pub(super) is_prepared: bool,
}

impl Request {
    /// Returns `None` if the query is not a lookup of services.
    pub(super) fn of(query: &Query) -> Option<Request> {
        if !query.method.row().lookup {
            return None;
        }
        let body = replace_fields(&query.body, &TIMING_FIELDS, &[("AllowStale", true.to_bytes())])?;
        let mut options = QueryOptions::from_bytes(&body).ok()?;
        if query.method.is(methods::HoldfastCatalog) {
            // The catalog has one namespace, and a refusal concerns only the service or node that was asked for.
            let kind = if text_at(&body, &["View"]) == Some(view::NODE_ENDPOINTS) { "//" } else { "/" };
            options.namespace = [kind, text_at(&body, &["Name"]).unwrap_or_default()].concat();
        } else if options.namespace.is_empty() {
            options.namespace = "default".to_owned();
        }
        let (identity, mut e) = (Identity::with_token(&options.auth_token, &query.caller), Encoder::new());
        e.str(&options.region);
        identity.encode(&mut e);
        let credentials = (hash(identity.token.as_bytes()), hash(&e.out));
        let key = Key { credentials, arguments: hash(&[&*body, query.method.name.as_bytes()].concat()) };
        let is_prepared = matches!(text_at(&body, &["View"]), Some(view::QUERY | view::QUERY_ENDPOINTS));
        Some(Request { key, stale: Query { body, ..query.clone() }, options, is_abroad: false, is_prepared })
    }
}

/// A server's reply to a lookup.
#[derive(Clone)]
pub(super) struct Listing {
    pub(super) body: Arc<[u8]>,
    pub(super) meta: QueryMeta,
}

impl Listing {
    pub(super) fn parse(body: Arc<[u8]>) -> Option<Listing> {
        Some(Listing { meta: QueryMeta::from_bytes(&body).ok()?, body })
    }

    /// Whether the server has neither data nor ever heard a leader, so that its empty list means nothing.
    pub(super) fn is_uninformed(&self) -> bool {
        self.meta.index <= 1 && !self.meta.known_leader && self.meta.last_contact == i64::MAX
    }

    /// Whether the reply lists nothing.
    pub(super) fn is_empty(&self) -> bool {
        let (mut d, mut is_empty) = (Decoder::new(&self.body), true);
        for _ in 0..d.map().ok().flatten().unwrap_or(0) {
            let (Ok(name), Ok(mut value)) = (d.str(), d.raw().map(Decoder::new)) else { break };
            is_empty &= match value.kind() {
                _ if name == "JSON" => value.bytes().is_ok_and(|json| EMPTY_JSON.contains(&json)),
                Ok(Kind::Array) => value.array() == Ok(Some(0)),
                Ok(Kind::Map) => value.map() == Ok(Some(0)),
                _ => true,
            };
        }
        is_empty
    }

    /// Returns the body, with metadata that says that no leader has confirmed it for `age` more.
    pub(super) fn aged(&self, age: Duration) -> Option<Arc<[u8]>> {
        let last_contact = self.meta.last_contact.saturating_add(i64::try_from(age.as_nanos()).ok()?);
        let fields = [("LastContact", last_contact.to_bytes()), ("KnownLeader", false.to_bytes())];
        replace_fields(&self.body, &["LastContact", "KnownLeader"], &fields)
    }
}
