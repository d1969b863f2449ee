//! The last results for DNS, which cannot wait as long as other lookups.

use std::sync::Arc;

use crate::server::context::ServerContext;
use crate::server::tables::parked::Query;

use super::Lookups;
use super::cache::Cache;
use super::expiry::Expiry;
use super::request::{Listing, Request};

impl Lookups {
    /// Returns the last result of a lookup, if it may be shown.
    pub(in crate::server) fn last_result(&self, cx: &ServerContext<'_>, query: &Query) -> Option<Arc<[u8]>> {
        self.reads.cache.get(cx.now, cx.ctx.wall, &Request::of(query)?.key, 0)
    }
}

/// The cache on a server, whose replica may be behind the results that it has passed on. Its user checks the token.
#[derive(Default)]
pub(in crate::server) struct ServerResults(Cache);

impl ServerResults {
    /// Stores a result, unless a newer one is stored or it means nothing.
    pub(in crate::server) fn store(&mut self, cx: &ServerContext<'_>, query: &Query, body: &Arc<[u8]>) {
        let listing = Listing::parse(Arc::clone(body)).filter(|listing| !listing.is_uninformed());
        if let Some((request, listing)) = Request::of(query).zip(listing) {
            self.0.store(cx.now, &request, &listing, None, cx.settings.memory_bytes);
            self.0.set_expiry(request.key.credentials, Expiry::Never, 0);
        }
    }

    pub(in crate::server) fn get(&self, cx: &ServerContext<'_>, query: &Query) -> Option<Arc<[u8]>> {
        self.0.get(cx.now, cx.ctx.wall, &Request::of(query)?.key, 0)
    }

    /// Drops the result of a lookup that has been denied.
    pub(in crate::server) fn refuse(&mut self, query: &Query) {
        if let Some(request) = Request::of(query) {
            self.0.refuse(request.key.credentials, &request.options.namespace);
        }
    }
}
