//! Renders a large reply once, and sends it to the HTTP connections that wait for it.

use std::sync::Arc;

use crate::api::outcome::ReplyResult;
use crate::base::id::{ConnId, StreamId};
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::budget::replies::SharedReply;
use crate::server::calls::jobs::JobPurpose;
use crate::server::context::context;
use crate::server::io::Work;
use crate::wire::http::HttpReply;

impl Server {
    /// Sends a shared reply as an HTTP response, once the handler pool has rendered it.
    pub(super) fn respond_shared(&mut self, now: Instant, conn: ConnId, reply: Arc<SharedReply>) {
        if let Some(response) = reply.response() {
            self.budget.watch_reply(context!(self, now), (conn, StreamId(0)), &reply);
            self.stream_context(now).1.send_shared(conn, response, reply.clone());
        } else if let (Some(view), Some(caller)) = (reply.view, self.conns.caller_of(conn))
            && self.budget.replies.await_response(&reply, conn)
        {
            let result = ReplyResult::Body(Arc::clone(&reply.body));
            self.submit_job(Work::Show { view, result }, caller, JobPurpose::Show(reply));
        }
    }

    pub(super) fn on_rendered(&mut self, now: Instant, reply: &Arc<SharedReply>, response: HttpReply) {
        for conn in self.budget.on_rendered(reply, response) {
            self.respond_shared(now, conn, Arc::clone(reply));
        }
    }
}
