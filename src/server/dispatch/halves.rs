//! Shows a server and the node agent in its process as one. Users reach only the agent's ports, so the server tells the
//! agent its health conditions whenever they change, and its metrics whenever a caller asks for them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::id::ConnId;
use crate::base::metric::{Id, Metrics};
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::calls::http::{Scrape, Scraper};
use crate::server::io::{Output, ServerOrder, ServerReport, Token};
use crate::wire::body::health::HealthCondition;

/// Time after which a request for the metrics fails, unless the server has sent its own.
const REPORT_LIMIT: Duration = Duration::from_secs(5);
/// Maximum number of such requests that wait.
const SCRAPES_MAX: usize = 32;

/// What a node agent has of the server in its process.
#[derive(Default)]
pub(in crate::server) struct OwnServer {
    conditions: Vec<HealthCondition>,
    /// The requests that wait for the server's metrics, each with its deadline, by their tickets.
    scrapes: BTreeMap<u64, (Instant, ConnId, Scrape)>,
    last_ticket: u64,
}

impl OwnServer {
    pub(super) fn next(&self) -> Option<Instant> {
        self.scrapes.first_key_value().map(|(_, (deadline, ..))| *deadline)
    }
}

impl Server {
    /// Answers a request for the metrics, and starts anew those that cover the time since the last one.
    pub(super) fn scrape(&mut self, now: Instant, conn: ConnId, scrape: Scrape) {
        if self.settings.own_server.is_none() {
            return self.answer_scrape(now, conn, &scrape, None);
        }
        if self.own_server.scrapes.len() >= SCRAPES_MAX {
            return self.stream_context(now).1.http_fail(conn, "too many requests for the metrics wait");
        }
        self.own_server.last_ticket += 1;
        let (ticket, token) = (self.own_server.last_ticket, Token(scrape.scraper.token.clone()));
        self.own_server.scrapes.insert(ticket, (now + REPORT_LIMIT, conn, scrape));
        self.outputs.output(Output::ToOwnServer(ServerOrder::Report { ticket, token }));
    }

    fn take_metrics(&mut self, scraper: &Scraper) -> Metrics {
        self.refresh_gauges();
        self.name_services_for(scraper);
        let metrics = self.outputs.metrics.clone();
        self.outputs.metrics.set(Id::LongestTurn, 0.0);
        metrics
    }

    fn answer_scrape(&mut self, now: Instant, conn: ConnId, scrape: &Scrape, of_server: Option<&Metrics>) {
        let mut metrics = self.take_metrics(&scrape.scraper);
        of_server.into_iter().for_each(|other| metrics.merge(other));
        let mut cx = self.stream_context(now).1;
        let reply = cx.http_metrics(&metrics, scrape.prometheus, scrape.pretty);
        if !scrape.is_counted {
            cx.count_without_call(conn, 0, &reply);
        }
        cx.http_send(conn, reply, scrape.gzip);
    }

    /// Sends the agent in this process the metrics that a caller with this token may see.
    pub(super) fn report_metrics(&mut self, ticket: u64, token: Token) {
        let metrics = Box::new(self.take_metrics(&Scraper { token: token.0, is_local: false }));
        self.report_to_agent(Some((ticket, metrics)));
    }

    fn report_to_agent(&mut self, metrics: Option<(u64, Box<Metrics>)>) {
        self.outputs.output(Output::ToOwnAgent(ServerReport { conditions: self.peers.conditions.clone(), metrics }));
    }

    pub(super) fn on_server_report(&mut self, now: Instant, ServerReport { conditions, metrics }: ServerReport) {
        self.own_server.conditions = conditions;
        self.share_conditions();
        if let Some((ticket, metrics)) = metrics
            && let Some((_, conn, scrape)) = self.own_server.scrapes.remove(&ticket)
        {
            self.answer_scrape(now, conn, &scrape, Some(&metrics));
        }
    }

    pub(super) fn on_scrapes_due(&mut self, now: Instant) {
        while let Some(first) = self.own_server.scrapes.first_entry().filter(|first| first.get().0 <= now) {
            let (_, conn, _) = first.remove();
            self.stream_context(now).1.http_fail(conn, "the server in this process has not told its metrics in time");
        }
    }

    /// Sets the conditions that this process reports to its callers, the worst first.
    pub(super) fn share_conditions(&mut self) {
        let own = &self.peers.conditions;
        let is_new = |one: &&HealthCondition| !own.iter().any(|it| it.name == one.name && it.severity == one.severity);
        let mut all = Vec::from_iter(own.iter().chain(self.own_server.conditions.iter().filter(is_new)).cloned());
        all.sort_by_key(|one| ["unavailable", "degraded"].map(|severity| one.severity != severity));
        self.ctx.conditions = all.into();
        if self.settings.has_own_agent {
            self.report_to_agent(None);
        }
    }
}
