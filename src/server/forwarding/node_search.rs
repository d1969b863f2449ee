//! Finds the server that a node is connected to, by asking all other servers of the region in parallel (R1.61).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::api::outcome::ToNode;
use crate::base::id::CallId;
use crate::base::slab::Key;
use crate::forward::deadline::Deadline;
use crate::forward::outbound::{OutboundRequest, OutboundResult};
use crate::server::context::{Next, ServerContext};
use crate::server::tables::calls::{Destination, Step};
use crate::wire::body::node::go_time_unix_nanos;
use crate::wire::body::node_call::NodeSpecificRequest;
use crate::wire::body::query::QueryOptions;
use crate::wire::body::status::NodeConnQueryResponse;
use crate::wire::class::{Class, ErrorKind};
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;

use super::Forwarding;
use super::Purpose;

/// Time after which a server that has not answered is assumed to have no connection to the node.
const ASK_LIMIT: Duration = Duration::from_secs(5);
/// Maximum number of servers asked in one search.
const MAX_SERVERS: usize = 16;

/// The searches for nodes that are in progress.
#[derive(Debug, Default)]
pub(in crate::server) struct NodeSearches {
    by_id: BTreeMap<u64, NodeSearch>,
    last: u64,
}

#[derive(Debug)]
struct NodeSearch {
    who: SearchOwner,
    no_path: String,
    left: usize,
    /// The newest connection reported so far: when it was established, in Unix nanoseconds, and its server.
    newest: Option<(i64, Arc<str>)>,
    errors: Vec<String>,
}

/// The call or stream that waits for a search.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) enum SearchOwner {
    Call(CallId),
    Stream(Key),
}

/// The result of a search for a node.
#[derive(Debug)]
pub(in crate::server) struct SearchResult {
    ask: u64,
    pub(in crate::server) who: SearchOwner,
    /// The server that the node is connected to; `None` when there is none.
    pub(super) to: Option<Arc<str>>,
    pub(super) no_path: String,
    /// The errors of the servers that could not be asked, if any.
    pub(super) errors: Option<String>,
}

impl NodeSearches {
    /// Registers a search that expects `left` replies, and returns its ID.
    fn begin(&mut self, who: SearchOwner, no_path: &str, left: usize) -> u64 {
        self.last += 1;
        let search = NodeSearch { who, no_path: no_path.to_owned(), left, newest: None, errors: Vec::new() };
        self.by_id.insert(self.last, search);
        self.last
    }

    /// Records a server's reply or failure. Returns the result if that completes the search.
    pub(in crate::server) fn on_answer(
        &mut self,
        ask: u64,
        address: &Arc<str>,
        how: OutboundResult,
    ) -> Option<SearchResult> {
        let search = self.by_id.get_mut(&ask)?;
        search.left = search.left.saturating_sub(1);
        if how == OutboundResult::TimedOut {
            return self.end(ask);
        }
        let result = how.answer().map_err(|refusal| refusal.text);
        match result.and_then(|body| NodeConnQueryResponse::from_bytes(&body).map_err(|error| error.to_string())) {
            Ok(reply) if reply.connected => {
                let since = go_time_unix_nanos(&reply.established.0).unwrap_or(0);
                if search.newest.as_ref().is_none_or(|(other, _)| since > *other) {
                    search.newest = Some((since, Arc::clone(address)));
                }
            }
            Ok(_) => {}
            Err(error) => search.errors.push(format!("failed querying server {:?}: {error}", &**address)),
        }
        self.end(ask)
    }

    /// Ends a search and returns its result, if all servers have answered, failed or timed out.
    fn end(&mut self, ask: u64) -> Option<SearchResult> {
        self.by_id.get(&ask).filter(|search| search.left == 0)?;
        let NodeSearch { who, no_path, newest, errors, .. } = self.by_id.remove(&ask)?;
        let errors = (!errors.is_empty()).then(|| errors.join("; "));
        Some(SearchResult { ask, who, to: newest.map(|(_, to)| to), no_path, errors })
    }
}

impl Forwarding {
    /// Asks the other servers for a node that is not connected here. Returns the result at once if there are none to
    /// ask. A relay asks none, nor does a server to which another has forwarded the call (`hop`).
    pub(super) fn locate_node(
        &mut self,
        cx: &mut ServerContext<'_>,
        who: SearchOwner,
        to_node: &ToNode,
        hop: bool,
    ) -> Option<SearchResult> {
        let most = if hop || cx.settings.is_relay() { 0 } else { MAX_SERVERS };
        let others: Vec<Arc<str>> = self.servers.alive().take(most).cloned().collect();
        let ask = self.searches.begin(who, &to_node.no_path, others.len());
        if let SearchOwner::Call(id) = who {
            cx.calls.enter(id, Step::LocatingNode { ask });
        }
        let query = QueryOptions { region: cx.settings.region.clone(), allow_stale: true, ..QueryOptions::default() };
        let request = NodeSpecificRequest { node_id: to_node.node_id.to_string(), query, ..Default::default() };
        let body: Arc<[u8]> = request.to_shared();
        for address in &others {
            let outgoing = OutboundRequest::call(methods::StatusHasNodeConn::NAME, Arc::clone(&body));
            self.call(cx, address, Purpose::NodeSearch(ask), outgoing, Some(Deadline::at(cx.now + ASK_LIMIT)));
        }
        self.searches.end(ask)
    }

    /// Forwards a call to the server that the search found, or fails it if there is none.
    pub(in crate::server) fn on_found_for_call(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        verdict: SearchResult,
    ) -> Next {
        // The call may be gone, or its slot reused.
        let step = cx.calls.active(id).map(|active| active.step());
        match verdict.to {
            _ if !matches!(step, Some(Step::LocatingNode { ask }) if *ask == verdict.ask) => Next::Wait,
            Some(to) => self.forward_to(cx, id, to, Destination::Node { no_path: verdict.no_path }),
            None => match verdict.errors {
                Some(errors) => Next::fail_in(Class::of_text(&errors), errors),
                None => Next::refuse(ErrorKind::NoPathToNode, verdict.no_path),
            },
        }
    }
}
