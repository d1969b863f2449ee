//! Asks the server behind each new connection for its cluster, before that connection carries any other call.
//!
//! A process with an enrolment needs no such check, because its CA vouches only for its own cluster.

use std::sync::Arc;
use std::time::Duration;

use crate::base::id::ConnId;
use crate::forward::deadline::Deadline;
use crate::forward::outbound::OutboundResult;
use crate::forward::servers::site_server;
use crate::server::context::ServerContext;
use crate::server::io::Settings;
use crate::wire::body::query::QueryOptions;
use crate::wire::body::status::{ServersRequest, ServersResponse};
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;

use super::{Forwarding, Purpose};

/// Time limit of a check. The calls that wait for it have limits of their own.
const CHECK_LIMIT: Duration = Duration::from_secs(10);
const OTHER_CLUSTER: &str = "the server at this address does not belong to this cluster";
pub(in crate::server) const OWN_SERVER_OUTSIDE: &str = "the server in this process is not a member of the cluster";

/// The facts by which a process recognizes its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::server) struct OwnCluster {
    /// The cluster's ID. It is empty before the cluster has formed.
    pub(in crate::server) id: String,
    /// The IDs of its servers.
    pub(in crate::server) servers: Vec<String>,
}

impl OwnCluster {
    /// Whether a table is of this cluster. A recovery gives a cluster a new ID, but keeps that of a server.
    pub(in crate::server) fn has(&self, table: &ServersResponse) -> bool {
        self.is(&table.cluster, table.servers.iter().map(|row| &row.id))
    }

    fn is<'a>(&self, id: &str, mut servers: impl Iterator<Item = &'a String>) -> bool {
        (!id.is_empty() && self.id == id) || servers.any(|server| self.servers.contains(server))
    }
}

impl Forwarding {
    /// Sets the cluster to which alone calls may go. With `None`, they go to any.
    pub(in crate::server) fn set_own_cluster(&mut self, cx: &ServerContext<'_>, own: Option<OwnCluster>) {
        let own = own.filter(|_| cx.settings.enrolment.is_none());
        if !self.own_cluster.as_ref().zip(own.as_ref()).is_some_and(|(old, new)| old.is(&new.id, new.servers.iter())) {
            self.outbound.set_checked(own.is_some());
        }
        self.own_cluster = own;
    }

    /// Whether there is a server beside this agent that the cluster does not list.
    pub(in crate::server) fn is_own_server_outside(&self, settings: &Settings) -> bool {
        let (Some((own, _)), listed) = (&settings.own_server, self.servers.neighbours()) else { return false };
        !listed.is_empty() && listed.iter().all(|server| *server.address != **own)
    }

    /// Whether a connection must be checked before it carries a call.
    pub(in crate::server) fn checks_cluster(&self) -> bool {
        self.own_cluster.is_some()
    }

    /// Asks the server behind a connection for its cluster. Returns `false` if the connection is gone.
    pub(in crate::server) fn ask_cluster(
        &mut self,
        cx: &mut ServerContext<'_>,
        conn: ConnId,
        purpose: Purpose,
    ) -> bool {
        let query = QueryOptions { region: cx.settings.region.clone(), allow_stale: true, ..QueryOptions::default() };
        let body = ServersRequest { query, ..ServersRequest::default() }.to_bytes();
        let ticket = self.outbound.call_over(
            cx.now,
            &mut cx.conns.table,
            conn,
            purpose,
            (methods::HoldfastServers::NAME, &body),
        );
        ticket.map(|ticket| self.outbound.set_deadline(ticket, Some(Deadline::at(cx.now + CHECK_LIMIT)))).is_some()
    }

    /// Judges the answer to [`Forwarding::ask_cluster`].
    pub(in crate::server) fn check_cluster_reply(&self, how: OutboundResult) -> Result<(), String> {
        let table = ServersResponse::from_bytes(&how.answer().map_err(|refusal| refusal.text)?).unwrap_or_default();
        self.own_cluster.as_ref().is_none_or(|own| own.has(&table)).then_some(()).ok_or(OTHER_CLUSTER.to_owned())
    }

    /// Begins the check of a connection.
    pub(in crate::server) fn check_cluster(&mut self, cx: &mut ServerContext<'_>, to: Arc<str>, conn: ConnId) {
        if self.servers.region_of(&to).is_some() || site_server(&to).is_some() {
            return self.outbound.on_checked(cx.now, &mut cx.conns.table, (&to, conn), Ok(()));
        }
        if !self.ask_cluster(cx, conn, Purpose::ClusterCheck(Arc::clone(&to), conn)) {
            self.on_cluster_checked(cx, (&to, conn), OutboundResult::Lost);
        }
    }

    /// Handles the end of a check.
    pub(in crate::server) fn on_cluster_checked(
        &mut self,
        cx: &mut ServerContext<'_>,
        at: (&str, ConnId),
        how: OutboundResult,
    ) {
        let result = self.check_cluster_reply(how);
        self.outbound.on_checked(cx.now, &mut cx.conns.table, at, result);
    }
}
