//! Large replies, each kept and rendered once for all callers that are to get it.
//!
//! A caller shares a reply only if its own call has produced the same bytes. Permissions therefore play no part here,
//! and a relay, which knows none, shares as a server does.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use crate::api::http::RenderOptions;
use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::wire::http::HttpReply;

use super::pool::Claim;
use super::{Budget, Part};

/// Number of recent replies that later callers can share.
const RECENT_MAX: usize = 64;
/// Most replies of equal length that are compared with a new one, on the event loop.
const COMPARED_MAX: usize = 4;
/// Length of the end of a reply, which has its index and is compared first.
const END_BYTES: usize = 128;

/// A reply with the claim for its memory.
pub(in crate::server) struct SharedReply {
    number: u64,
    pub(in crate::server) body: Arc<[u8]>,
    /// The rendering for HTTP; `None` for RPC.
    pub(in crate::server) view: Option<RenderOptions>,
    /// The response, and a claim for the bytes by which it exceeds the estimate.
    response: OnceLock<(HttpReply, Claim)>,
    pub(in crate::server) client: IpAddr,
    pub(in crate::server) claim: Claim,
}

impl SharedReply {
    pub(in crate::server) fn response(&self) -> Option<&HttpReply> {
        self.response.get().map(|(response, _)| response)
    }
}

impl AsRef<[u8]> for SharedReply {
    fn as_ref(&self) -> &[u8] {
        self.response().map_or(&self.body[..], |response| &response.body[..])
    }
}

/// The recent large replies, and the connections that wait for one to be rendered.
#[derive(Default)]
pub(in crate::server) struct SharedReplies {
    recent: VecDeque<Arc<SharedReply>>,
    rendering: BTreeMap<u64, Vec<ConnId>>,
    last_number: u64,
}

impl SharedReplies {
    fn find(&self, body: &Arc<[u8]>, view: Option<RenderOptions>) -> Option<Arc<SharedReply>> {
        let end = &body[body.len().saturating_sub(END_BYTES)..];
        let alike =
            self.recent.iter().filter(|it| it.body.len() == body.len() && it.view == view && it.body.ends_with(end));
        alike.take(COMPARED_MAX).find(|it| Arc::ptr_eq(&it.body, body) || it.body == *body).cloned()
    }

    /// Makes a connection wait for a response. Returns whether it is the first, so that rendering must begin.
    pub(in crate::server) fn await_response(&mut self, reply: &SharedReply, conn: ConnId) -> bool {
        let conns = self.rendering.entry(reply.number).or_default();
        conns.push(conn);
        conns.len() == 1
    }

    pub(super) fn is_empty(&self) -> bool {
        self.recent.is_empty()
    }

    pub(super) fn has_unused(&self) -> bool {
        self.recent.iter().any(|reply| Arc::strong_count(reply) == 1)
    }

    pub(super) fn drop_unused(&mut self) {
        self.recent.retain(|reply| Arc::strong_count(reply) > 1);
    }
}

impl Budget {
    /// Returns an equal reply, or claims the memory for this one. A reply that `has_waited`, or cannot, passes the
    /// waiters.
    ///
    /// # Errors
    /// The size of the claim, if there is no room for it.
    pub(in crate::server) fn share(
        &mut self,
        now: Instant,
        client: IpAddr,
        (body, view): (&Arc<[u8]>, Option<RenderOptions>),
        has_waited: bool,
    ) -> Result<Arc<SharedReply>, usize> {
        // Only errors have a Retry-After.
        let view = view.map(|view| RenderOptions { retry_after_seconds: 1, ..view });
        if let Some(equal) = self.replies.find(body, view) {
            return Ok(equal);
        }
        let bytes = body.len() + view.map_or(0, |view| body.len() / 2 * if view.pretty { 6 } else { 3 });
        let claim = self.pool(Part::Replies).take(client, bytes).or_else(|| {
            self.replies.drop_unused();
            self.pool(Part::Replies).take_any(client, bytes, has_waited)
        });
        self.replies.last_number += 1;
        let (number, body, claim) = (self.replies.last_number, Arc::clone(body), claim.ok_or(bytes)?);
        let reply = Arc::new(SharedReply { number, body, view, response: OnceLock::new(), client, claim });
        self.replies.recent.truncate(RECENT_MAX - 1);
        self.replies.recent.push_front(Arc::clone(&reply));
        self.review_later(now);
        Ok(reply)
    }

    /// Stores the rendering of a reply, and returns the connections that wait for it.
    pub(in crate::server) fn on_rendered(&mut self, reply: &SharedReply, mut response: HttpReply) -> Vec<ConnId> {
        response.body.shrink_to_fit();
        let excess = (reply.body.len() + response.body.len()).saturating_sub(reply.claim.bytes());
        reply.response.get_or_init(|| (response, self.pool(Part::Replies).force(reply.client, excess)));
        self.replies.rendering.remove(&reply.number).unwrap_or_default()
    }
}
