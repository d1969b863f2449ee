//! Builds the reply to Holdfast.Top from the counts of this process and of the other servers of the region.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::api::outcome::{Reply, ReplyResult};
use crate::api::{ServerEntry, ServerStatus};
use crate::base::id::CallId;
use crate::base::network::names_no_other_host;
use crate::forward::deadline::Deadline;
use crate::forward::outbound::OutboundResult;
use crate::server::context::{Next, ServerContext};
use crate::server::forwarding::{Forwarding, Purpose};
use crate::server::usage::ranking::{Row, reduce};
use crate::wire::body::query::QueryOptions;
use crate::wire::body::top::{MissingServer, TopRequest, TopResponse};
use crate::wire::class::with_status;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;

/// Time after which a server that has not answered is reported as missing.
const ASK_LIMIT: Duration = Duration::from_secs(2);
/// Maximum number of calls that wait for other servers.
const PENDING_MAX: usize = 32;
/// Number of rows that a reply has for each measure.
const RANKED_ROWS: usize = 64;

/// The calls of Holdfast.Top that wait for other servers: the number of those, and what has arrived.
#[derive(Default)]
pub(in crate::server) struct TopCalls(BTreeMap<CallId, (usize, TopResponse)>);

impl TopCalls {
    /// Asks the other servers on behalf of a caller whose permission has been checked. Each checks it again.
    pub(in crate::server) fn begin(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        id: CallId,
    ) -> Next {
        let Some(query) = cx.calls.active(id).map(|active| active.query.clone()) else { return Next::Wait };
        let TopRequest { local, query: options } = TopRequest::from_bytes(&query.body).unwrap_or_default();
        if !local && self.0.len() >= PENDING_MAX {
            return Next::fail(with_status(429, "too many calls wait for the counts of the other servers"));
        }
        let region = cx.settings.region.clone();
        let options = QueryOptions { region: region.clone(), auth_token: options.auth_token, ..Default::default() };
        let body = TopRequest { local: true, query: options }.to_bytes();
        let others = if local { Vec::new() } else { forwarding.servers.neighbours().to_vec() };
        let (mut asked, mut gathered) = (0, TopResponse::default());
        for server in others {
            if server.is_alive
                && let Some(request) =
                    forwarding.request_as(cx, &query.caller, &region, (methods::HoldfastTop::NAME, &body))
            {
                let deadline = Deadline::at(cx.now + ASK_LIMIT);
                forwarding.call(cx, &server.address, Purpose::Top(id), request, Some(deadline));
                asked += 1;
            } else if !cx.ctx.servers.iter().any(|entry| entry.id == server.id && is_removed(entry)) {
                let (address, error) = (server.address.to_string(), "it cannot be reached".to_owned());
                gathered.missing.push(MissingServer { address, error });
            }
        }
        if asked == 0 {
            return Next::Answer(with_own_rows(cx, gathered));
        }
        self.0.insert(id, (asked, gathered));
        Next::Wait
    }

    /// Records a server's reply or failure, and answers the call after the last one.
    pub(in crate::server) fn on_answer(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        from: &str,
        how: OutboundResult,
    ) -> Next {
        let Some((asked, mut gathered)) = self.0.remove(&id) else { return Next::Wait };
        let body = how.answer().map_err(|refusal| refusal.text);
        match body.and_then(|body| TopResponse::from_bytes(&body).map_err(|error| error.to_string())) {
            Ok(reply) => gathered.clients.extend(reply.clients),
            Err(error) => gathered.missing.push(MissingServer { address: from.to_owned(), error }),
        }
        if asked == 1 {
            return Next::Answer(with_own_rows(cx, gathered));
        }
        self.0.insert(id, (asked - 1, gathered));
        Next::Wait
    }
}

/// Adds the counts of this relay to a server's reply, if that is one to Holdfast.Top.
pub(in crate::server) fn add_relay_rows(cx: &mut ServerContext<'_>, id: CallId, reply: &mut Reply) {
    if cx
        .calls
        .active(id)
        .is_some_and(|active| active.query.method.is(methods::HoldfastTop) && active.is_for_own_region(cx.settings))
        && let ReplyResult::Body(body) = &reply.result
        && let Ok(of_servers) = TopResponse::from_bytes(body)
    {
        *reply = with_own_rows(cx, of_servers);
    }
}

fn is_removed(server: &ServerEntry) -> bool {
    server.status == ServerStatus::Left && !server.is_member
}

fn with_own_rows(cx: &mut ServerContext<'_>, TopResponse { clients, missing }: TopResponse) -> Reply {
    let mut rows = cx.outputs.usage.rows(cx.now);
    // The local clients of different hosts must not share a row.
    if let Ok(own) = cx.settings.advertise_rpc.parse::<SocketAddr>() {
        let addresses = rows.iter_mut().filter_map(|row| row.label.address.as_mut());
        addresses.filter(|address| names_no_other_host(**address, own.ip())).for_each(|address| *address = own.ip());
    }
    rows.extend(clients.into_iter().map(Row::from));
    let clients = reduce(rows, RANKED_ROWS).into_iter().map(Row::into_wire).collect();
    Reply::of(ReplyResult::Body(TopResponse { clients, missing }.to_shared()))
}
