//! The recent behaviour of each recursor, which decides the order in which they are asked, and whether one is at fault.
//!
//! A recursor may be unable to resolve one name in time, or may refuse it. It is asked last after any failure, but is
//! reported only if it is unreachable, or has failed for two names without a reply in between.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use log::Level;

use crate::api::dns::Query;
use crate::base::health::{Condition, Severity};
use crate::base::time::Instant;
use crate::config::recursion::RecursionOptions;
use crate::server::context::ServerContext;

use super::REPORT_FOR;

/// The time after which a failure no longer counts towards a fault.
const FORGIVEN_AFTER: Duration = Duration::from_secs(600);

#[derive(Default)]
struct Standing {
    replied_at: Option<Instant>,
    /// The time of the last failure, unless a reply has followed it.
    failed_at: Option<Instant>,
    /// The query of that failure, unless the recursor is at fault.
    excuse: Option<Query>,
    /// The times of the last log lines about a fault, and about excused failures.
    logged_at: [Option<Instant>; 2],
}

#[derive(Default)]
pub(super) struct Standings(BTreeMap<SocketAddr, Standing>);

impl Standings {
    pub(super) fn on_reply(&mut self, now: Instant, recursor: SocketAddr) {
        let standing = self.0.entry(recursor).or_default();
        (standing.replied_at, standing.failed_at) = (Some(now), None);
    }

    /// Notes the failure of an attempt, which has a recursor and a start. `query` is given if it may be the cause.
    pub(super) fn on_failure(
        &mut self,
        cx: &mut ServerContext<'_>,
        (recursor, sent_at): (SocketAddr, Instant),
        query: Option<&Query>,
        error: &str,
    ) {
        let standing = self.0.entry(recursor).or_default();
        if standing.replied_at.is_some_and(|at| at > sent_at) {
            return;
        }
        let is_first = standing.failed_at.replace(cx.now).is_none_or(|at| cx.now.since(at) >= FORGIVEN_AFTER);
        let is_alike = |query: &Query| standing.excuse.as_ref().is_some_and(|earlier| earlier.has_name_of(query));
        standing.excuse = query.filter(|query| is_first || is_alike(query)).cloned();
        let [of_fault, of_excused] = &mut standing.logged_at;
        let logged_at = if standing.excuse.is_none() { of_fault } else { of_excused };
        if (standing.excuse.is_none() || !is_first) && logged_at.is_none_or(|at| cx.now.since(at) >= REPORT_FOR) {
            *logged_at = Some(cx.now);
            let what = if standing.excuse.is_none() { "does not answer" } else { "fails repeatedly for one name" };
            let text = format!("a DNS recursor {what}: recursor={recursor} error=\"{error}\"");
            cx.outputs.log(Level::Warn, text);
        }
    }

    /// Returns the time of a recursor's last failure, while that puts it behind the others.
    pub(super) fn failed_at(&self, now: Instant, recursor: &SocketAddr) -> Option<Instant> {
        self.0.get(recursor)?.failed_at.filter(|at| now.since(*at) < REPORT_FOR)
    }

    /// Returns the condition while recursors do not answer.
    pub(super) fn condition(&self, now: Instant, options: &RecursionOptions) -> Option<Condition> {
        let is_at_fault = |it: &&SocketAddr| self.failed_at(now, it).is_some() && self.0[*it].excuse.is_none();
        let (severity, cause) = match options.recursors.iter().filter(is_at_fault).count() {
            0 => return None,
            failing if failing < options.recursors.len() => (Severity::Notice, "some DNS recursors do not answer"),
            _ => (Severity::Degraded, "no DNS recursor answers, so names outside the zone do not resolve"),
        };
        let remedy = "check the servers of dns.recursors that the log names, and that none of them asks this process";
        Some(Condition { name: "dns_recursors_failing", severity, cause: cause.into(), remedy: remedy.into() })
    }
}
