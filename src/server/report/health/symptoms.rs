//! Inspects the server's state machines for what is wrong, and words each cause and remedy.
//!
//! Causes are shown to callers without a token. They name no path, address, key or ID, and quote no other party.

use std::time::Duration;

use crate::api::acl::consul::login;
use crate::api::enrolment::lacks_authority_key;
use crate::api::quotas::used_in;
use crate::api::{DATABASE_UNREACHABLE, ServerStatus};
use crate::base::health::{AUDIT_FAILING, Condition, NOT_VOTING, STARTING, Severity};
use crate::base::time::Instant;
use crate::config::Admit;
use crate::server::context::ServerContext;
use crate::server::forwarding::Forwarding;
use crate::server::forwarding::own_cluster::OWN_SERVER_OUTSIDE;
use crate::server::io::Settings;
use crate::server::io::{ProcessStats, TlsStatus};
use crate::server::lookups::Lookups;
use crate::server::peers::Peers;
use crate::server::relay::role::RelayRole;
use crate::server::tasks::liveness;
use crate::wire::archive::MAX_STATE_BYTES;
use crate::wire::certificate::Validity;
use crate::wire::enrolment::RESTORE_CA_KEY;

use super::GRACE;
use super::lag::Lag;
use super::news::News;
use super::outdated_agents::OutdatedAgents;

pub(super) const SHUTTING_DOWN: &str = "shutting_down";
const WRITES_STALLED: &str = "writes_stalled";
pub(super) const SLOW_REPLICATION: &str = "slow_replication";
pub(super) const MISSING_KEYS: &str = "missing_keys";
const LEADER_NOT_READY: &str = "leader_not_ready";

/// The conditions of a leader that make the calls of its followers fail too, if they make it unavailable.
const INHERITED: [&str; 3] = [WRITES_STALLED, MISSING_KEYS, LEADER_NOT_READY];
/// Time after which a new reason for not serving replaces the previous one.
const SETTLING: Duration = Duration::from_secs(1);
/// Time for which the audit log counts as failing after it has lost a line.
const AUDIT_LINGER: Duration = Duration::from_secs(60);
/// Longest sleep before a certificate's expiry, which bounds the effect of a change of the wall clock.
const EXPIRY_SLEEP_MAX: Duration = Duration::from_secs(3600);

const SEE_SERVERS: &str = "run \"holdfast server health\" and read the log";

/// Something that is wrong at this moment.
#[derive(Debug)]
pub(in crate::server) enum Symptom {
    /// A condition at once.
    Certain(Condition),
    /// A condition once symptoms of this subject have been present for [`GRACE`] without a break.
    IfLasting(&'static str, Condition),
}

/// The state machines that are inspected, besides those of the [`ServerContext`].
pub(in crate::server) struct Subjects<'a> {
    pub(in crate::server) peers: &'a Peers,
    pub(in crate::server) forwarding: &'a Forwarding,
    pub(in crate::server) relay: Option<&'a RelayRole>,
    pub(in crate::server) lookups: &'a Lookups,
    pub(in crate::server) backups_fail: bool,
    /// The conditions of re-encryption and of the key files.
    pub(in crate::server) keys: [Option<Condition>; 2],
}

/// The observations about health that no other state machine keeps.
#[derive(Debug, Default)]
pub(in crate::server) struct Observations {
    started: Instant,
    /// Whether this process has ever been able to serve. Until then it is unavailable without any grace.
    has_served: bool,
    /// The reason why this process cannot serve, and the time since which another has taken its place.
    obstacle: Option<Condition>,
    obstacle_changed_at: Option<Instant>,
    /// Description of what the cluster is waiting for in order to bootstrap.
    pub(in crate::server) waits_for: String,
    /// The applied index at which a sync of the log was reported as stalled. The stall ends with the next entry.
    pub(in crate::server) disk_stalled_at: Option<u64>,
    /// Time at which writes were last seen waiting while all links were busy with entries.
    transfer_seen_at: Instant,
    /// Whether the database has stopped answering.
    pub(in crate::server) lacks_database: bool,
    pub(in crate::server) lag: Lag,
    pub(in crate::server) news: News,
    outdated_agents: OutdatedAgents,
    /// Whether the last reload was refused.
    pub(in crate::server) has_refused_reload: bool,
    /// Validity periods: of this server's certificate, then of its chain and the CAs.
    certificates: Vec<Validity>,
    tls: TlsStatus,
    /// Time at which the next certificate expires, or comes near that.
    next_expiry: Option<Instant>,
    data_dir_is_gone: bool,
    /// Whether keys were missing at the last check.
    misses_keys: bool,
    audit_lines_lost: u64,
    audit_is_stalled: bool,
    audit_failed_at: Option<Instant>,
}

impl Observations {
    pub(super) fn new(now: Instant) -> Observations {
        Observations { started: now, news: News::new(now), ..Observations::default() }
    }

    /// Returns the time at which a condition begins without any input.
    pub(super) fn next(&self) -> Option<Instant> {
        self.next_expiry.into_iter().chain(self.news.lacking_at).min()
    }

    /// Records the statistics of the process.
    pub(in crate::server) fn on_process(&mut self, now: Instant, stats: &ProcessStats) {
        let begins = |nth: usize| stats.tls.starts.get(nth).map_or(0, |(_, begins)| *begins);
        let periods = stats.certificates.iter().enumerate();
        self.certificates = periods.map(|(nth, (_, ends))| Validity { begins: begins(nth), ends: *ends }).collect();
        self.tls.clone_from(&stats.tls);
        self.data_dir_is_gone = stats.data_dir_is_gone;
        self.audit_is_stalled = stats.audit_is_stalled;
        if stats.audit_lines_lost > std::mem::replace(&mut self.audit_lines_lost, stats.audit_lines_lost) {
            self.audit_failed_at = Some(now);
        }
    }

    /// Returns all symptoms.
    pub(in crate::server) fn gather(&mut self, cx: &ServerContext<'_>, subjects: &Subjects<'_>) -> Vec<Symptom> {
        let mut certain = Vec::new();
        if cx.shutdown.is_stopping() {
            certain.push(Condition::unavailable(SHUTTING_DOWN, "this server is shutting down", "use another server"));
        }
        if cx.leader.diverged {
            let cause = "this server's state differs from that of the others";
            let remedy = "keep a copy of its data directory, then empty it and start the server again";
            certain.push(Condition::unavailable("diverged", cause, remedy));
        }
        certain.extend(subjects.peers.identity_conditions());
        certain.extend(super::database::condition(cx.leader));
        certain.extend(subjects.relay.and_then(|relay| relay.server_rules.condition(subjects.forwarding, cx.settings)));
        // Each of the above explains why there is no leader to be reached.
        let is_explained = certain.iter().any(|condition| condition.severity == Severity::Unavailable);
        let mut symptoms = Vec::new();
        if !is_explained {
            symptoms.extend(self.service(cx, subjects));
        }
        if self.data_dir_is_gone {
            let cause =
                "the data directory, its log or its keys were moved or deleted, so a restart will not find them";
            let remedy = "move it back, or else restart; on the only server, first save a snapshot and, unless you have \
                          a backup of the key ring, run \"holdfast var export\" and \"holdfast kv export\"";
            certain.push(Condition::unavailable("data_dir_gone", cause, remedy));
        }
        certain.extend(self.log(cx, subjects.peers));
        certain.extend(leader_unavailable(cx, subjects.peers));
        let mut of_leader = subjects.peers.leader_beat(cx).into_iter().flat_map(|beat| &beat.conditions);
        certain.extend(of_leader.any(|condition| condition.name == SLOW_REPLICATION).then(slow_replication));
        certain.extend(cx.space.conditions());
        certain.extend(self.behind(cx, subjects.peers));
        certain.extend(cx.leader.lax.iter().map(|cause| {
            Condition::degraded("lax_rules", cause, "give all servers the same setting and restart this one")
        }));
        certain.extend(lacks_vote(cx, subjects.peers));
        certain.extend(self.expired_certificate(cx));
        certain.extend(self.refused_certificate(cx));
        certain.extend(super::public_certificate::conditions(&self.tls.public, cx.ctx.wall.unix_seconds()));
        certain.extend(large_state(cx.current_state.load().bytes_about()));
        certain.extend(login::condition(&cx.current_state.load(), cx.ctx));
        certain.extend(liveness::condition(&cx.current_state.load()));
        certain.extend(self.outdated_agents.check(&cx.current_state.load()));
        certain.extend(self.audit(cx.now, cx.settings.enforces_audit));
        certain.extend(subjects.relay.iter().flat_map(|relay| relay.agent.faults(cx.now, subjects.forwarding)));
        if self.has_refused_reload {
            let cause = "the last reload was refused, so the files differ from the configuration in force";
            let remedy = "see the log or \"holdfastd -t\" for the fault, correct it and reload";
            certain
                .push(Condition { severity: Severity::Notice, ..Condition::degraded("reload_refused", cause, remedy) });
        }
        if subjects.backups_fail {
            let remedy = "see the log for the error, and check the space and permissions of the backup directory";
            certain.push(Condition::degraded("backups_failing", "the last scheduled backup failed", remedy));
        }
        symptoms.extend(certain.into_iter().map(Symptom::Certain));
        // A server that has known no leader may not have tried to load its keys yet.
        let has_tried = self.misses_keys || cx.leader.serves() || cx.leader.lacks_keys() || cx.leader.is_another();
        let missing = has_tried.then(|| missing_keys(cx)).flatten();
        self.misses_keys = missing.is_some();
        symptoms.extend(missing);
        symptoms.extend(full_quota(cx).map(|full| Symptom::IfLasting(full.name, full)));
        symptoms.extend(subjects.keys.iter().flatten().map(|keys| Symptom::IfLasting(keys.name, keys.clone())));
        symptoms.extend(subjects.peers.clock_condition().map(|clocks| Symptom::IfLasting(clocks.name, clocks)));
        let outdated = subjects.peers.outdated_condition(&cx.current_state.load());
        symptoms.extend(outdated.map(|servers| Symptom::IfLasting(servers.name, servers)));
        symptoms.extend(self.database(cx));
        if let Some(relay) = subjects.relay {
            symptoms.extend(subjects.lookups.condition(cx.now).map(Symptom::Certain));
            symptoms.extend(relay.node_sessions.condition().map(|nodes| Symptom::IfLasting(nodes.name, nodes)));
            let has_begun = |name: &str| cx.ctx.conditions.iter().any(|it| it.name == name);
            let symptom =
                |it: Condition| if has_begun(it.name) { Symptom::Certain(it) } else { Symptom::IfLasting("agent", it) };
            symptoms.extend(relay.agent.delays(subjects.forwarding, has_begun).into_iter().map(symptom));
        }
        symptoms
    }

    /// Returns the symptom that keeps this process from serving or forwarding the calls that need a leader.
    fn service(&mut self, cx: &ServerContext<'_>, subjects: &Subjects<'_>) -> Option<Symptom> {
        let obstacle = match subjects.relay {
            Some(relay) => relay_obstacle(relay, subjects.forwarding, cx.settings),
            None => self.obstacle(cx, subjects),
        };
        self.has_served |= obstacle.is_none();
        let obstacle = self.settle(cx.now, obstacle)?;
        Some(if self.has_served {
            Symptom::IfLasting("service", obstacle)
        } else if cx.now.since(self.started) < GRACE {
            let cause = format!("starting: {}", obstacle.cause);
            Symptom::Certain(Condition::unavailable(STARTING, cause, "wait a few seconds"))
        } else {
            Symptom::Certain(obstacle)
        })
    }

    /// Returns the obstacle to report. One replaces another only after [`SETTLING`], because every recovery passes
    /// through several: a new leader catches up, then loads its keys.
    fn settle(&mut self, now: Instant, obstacle: Option<Condition>) -> Option<Condition> {
        let is_another = self.obstacle.as_ref().zip(obstacle.as_ref()).is_some_and(|(old, new)| old.name != new.name);
        if !is_another || now.since(*self.obstacle_changed_at.get_or_insert(now)) >= SETTLING {
            (self.obstacle, self.obstacle_changed_at) = (obstacle, None);
        }
        self.obstacle.clone()
    }

    fn obstacle(&self, cx: &ServerContext<'_>, subjects: &Subjects<'_>) -> Option<Condition> {
        let (leader, peers) = (cx.leader, subjects.peers);
        if leader.lacks_keys() {
            let cause = "this server leads but does not have the newest key of the key ring";
            return Some(Condition::unavailable(MISSING_KEYS, cause, restore_keys(cx)));
        }
        if leader.known.is_self {
            let cause = "this server leads but cannot confirm that it is up to date";
            return (!leader.leads_with_lease(cx.now))
                .then(|| Condition::unavailable(LEADER_NOT_READY, cause, SEE_SERVERS));
        }
        let is_linked = peers.is_linked_to_leader(cx);
        if !is_linked && let Some(lacks_secret) = peers.recent_refusal(cx.now) {
            let (why, remedy) = match lacks_secret {
                true if cx.settings.counts_any => {
                    (", which lacks the cluster's key", "give all servers the same key in the setting encrypt")
                }
                true if cx.settings.admit == Admit::File => {
                    (", which lacks the cluster's key", "give all servers the same cluster.secret_file")
                }
                true => (
                    ", which does not have the cluster's secret",
                    "put the output of \"holdfast operator secret show DATA_DIR\" on a member into cluster.secret_file",
                ),
                false => ("", "see the log for the reason, and check cluster.join and the data directory"),
            };
            return Some(Condition::unavailable("refused", format!("another server refuses this one{why}"), remedy));
        }
        if leader.known.leader.is_none() {
            return Some(self.leaderless(cx, peers));
        }
        if !is_linked || subjects.forwarding.servers.leader().is_none() {
            let remedy = "check that the leader runs, and that this server can connect to its advertised RPC address";
            return Some(Condition::unavailable("leader_unreachable", "the leader cannot be reached", remedy));
        }
        (!peers.is_member(cx.settings.replica.0)).then(|| {
            // A raft leader sends its heartbeats only to servers that it has added.
            let (cause, remedy) = match cx.settings.shares_log {
                true => (
                    "this server is not a member of the cluster",
                    "see the leader's log for the reason why it does not add this server",
                ),
                false => (
                    "this server is joining, and is still receiving the leader's snapshot or log",
                    "wait; if it takes long, check its disk and its connection to the leader",
                ),
            };
            Condition::unavailable("not_member", cause, remedy)
        })
    }

    fn leaderless(&self, cx: &ServerContext<'_>, peers: &Peers) -> Condition {
        if cx.settings.shares_log && !cx.leader.database.is_readable {
            let cause = "this server has not read the log from the database yet, and so knows no leader";
            return Condition::unavailable(
                "no_leader",
                cause,
                "wait if the log is large; otherwise check the database",
            );
        }
        if cx.settings.shares_log {
            let remedy =
                "check the database, and start a member, or a server with the key ring and the cluster's secret";
            return Condition::unavailable("no_leader", "no leader", remedy);
        }
        if peers.machine.cluster_id().is_empty() && cx.settings.enrolment.is_some() {
            let cause = "this server has no data, and no other server of its cluster has answered";
            let remedy = "start another server; if none has its data, rebuild with \"holdfast init --restore\"";
            return Condition::unavailable("not_bootstrapped", cause, remedy);
        }
        if peers.machine.cluster_id().is_empty() && !self.waits_for.is_empty() {
            let remedy = "start the other servers, and check cluster.join and cluster.bootstrap_expect on all of them";
            return Condition::unavailable("not_bootstrapped", &self.waits_for, remedy);
        }
        let mut remedy = "start a majority of the voters, and check that they can connect to each other".to_owned();
        // Only addresses are named, which `Status.Peers` tells a caller without a token too.
        let silent = cx.ctx.servers.iter().filter(|server| server.voter && server.status != ServerStatus::Alive);
        let awaited: Vec<&str> = silent.map(|server| server.rpc_addr.as_str()).collect();
        if !awaited.is_empty() {
            remedy = format!("{remedy}; awaited: {}", awaited.join(","));
        }
        remedy.push_str(&peers.machine.missing_names());
        Condition::unavailable("no_leader", "no leader", remedy)
    }

    /// Reports a log that makes no progress. The proposals are timed here, on the event loop, because a hung disk may
    /// block the consensus thread.
    fn log(&mut self, cx: &ServerContext<'_>, peers: &Peers) -> Option<Condition> {
        self.disk_stalled_at.take_if(|index| cx.notified_index > *index);
        if self.disk_stalled_at.is_some() {
            let cause = "a write to the disk of the log does not finish";
            return Some(Condition::unavailable("disk_stalled", cause, "check the disk and the kernel's log"));
        }
        let remedy = match cx.settings.shares_log {
            true => "check the database",
            false => "check the disk of this server, and those of a majority of the voters",
        };
        let since = cx.writes.stalled_since()?;
        if peers.is_sending_bulk(cx) {
            self.transfer_seen_at = cx.now;
        }
        if cx.now.since(since.max(self.transfer_seen_at)) >= GRACE {
            return Some(Condition::unavailable(WRITES_STALLED, "writes wait and none is committed", remedy));
        }
        // The condition begins early, so that followers know of it before the calls that they have forwarded count as
        // hanging.
        (self.transfer_seen_at >= since + GRACE / 2).then(slow_replication)
    }

    /// Reports a follower that has not applied what the leader had applied [`GRACE`] ago.
    fn behind(&mut self, cx: &ServerContext<'_>, peers: &Peers) -> Option<Condition> {
        let of_leader = peers.leader_beat(cx).map(|beat| beat.applied);
        let wanted = if cx.leader.known.is_self { Some(cx.notified_index) } else { of_leader };
        self.lag.check(cx.now, cx.notified_index, wanted, cx.leader.heard.unwrap_or(cx.now));
        let cause = "this server is behind the leader: stale reads are old and consistent reads are slow";
        let remedy = "wait if it is receiving a snapshot; otherwise check its disk and its connection to the leader";
        of_leader.and(self.lag.behind_since).map(|_| Condition::degraded("behind", cause, remedy))
    }

    fn database(&self, cx: &ServerContext<'_>) -> Option<Symptom> {
        let name = DATABASE_UNREACHABLE;
        let condition = || {
            let remedy = "check the database and the connection to it; the log has the error";
            let severity = if cx.leader.is_another() { Severity::Degraded } else { Severity::Unavailable };
            Condition { severity, ..Condition::degraded(name, "the database does not answer", remedy) }
        };
        self.lacks_database.then(|| Symptom::IfLasting(name, condition()))
    }

    fn expired_certificate(&mut self, cx: &ServerContext<'_>) -> Option<Condition> {
        let (now, seconds) = (cx.now, cx.ctx.wall.unix_seconds());
        let public = self.tls.public.in_use.iter().map(|(_, validity)| validity);
        let events =
            self.certificates.iter().chain(public).flat_map(|validity| [validity.warning_time(), validity.ends]);
        let next = events.map(|time| time.saturating_sub(seconds)).filter(|left| *left > 0).min();
        self.next_expiry = next.map(|left| now + Duration::from_secs(left.unsigned_abs()).min(EXPIRY_SLEEP_MAX));
        let expired = self.certificates.iter().position(|validity| validity.ends <= seconds);
        let expiring = || self.certificates.iter().position(|validity| validity.warning_time() <= seconds);
        let is_own = expired.or_else(expiring)? == 0;
        let whose = if is_own { "this server's certificate" } else { "the certificate of a CA" };
        let remedy = match (self.tls.is_enrolled, is_own) {
            (true, _) if lacks_authority_key(&cx.current_state.load(), cx.ctx) => RESTORE_CA_KEY,
            (true, true) => "see the log for the reason why it is not renewed, and check this machine's clock",
            (true, false) => "run \"holdfast ca rotate\"",
            (false, true) if cx.settings.tls.agent.watches_files => "renew the certificate; no reload is needed",
            (false, true) => "renew the certificate and reload the server",
            (false, false) => "replace or remove the CA, and reload the server",
        };
        if expired.is_none() {
            return Some(Condition::degraded("certificate_expiring", format!("{whose} expires soon"), remedy));
        }
        let severity = if is_own { Severity::Unavailable } else { Severity::Degraded };
        Some(Condition {
            severity,
            ..Condition::degraded("certificate_expired", format!("{whose} has expired"), remedy)
        })
    }

    /// Reports TLS files that a reload would refuse, but that the process was started with.
    fn refused_certificate(&self, cx: &ServerContext<'_>) -> Option<Condition> {
        let name = "certificate_refused";
        if self.tls.valid_from.is_some_and(|from| from > cx.ctx.wall.unix_seconds()) {
            let remedy = "check this server's clock, or replace the certificate and reload the server";
            return Some(Condition::degraded(name, "this server's certificate is not valid yet", remedy));
        }
        if self.tls.has_refused_files {
            let cause = "the TLS files cannot be used, so the previous certificates stay in use";
            return Some(Condition::degraded(name, cause, "see the log for the fault, and correct the files"));
        }
        let has_peers = cx.settings.bootstrap_expect > 1 || cx.ctx.servers.len() > 1;
        (self.tls.fails_handshakes || (self.tls.bars_membership && has_peers)).then(|| {
            let cause = "some peers cannot connect with this server's certificate or revocation lists";
            Condition::degraded(name, cause, "see the log or \"holdfastd -t\" for the fault, correct it and reload")
        })
    }

    fn audit(&mut self, now: Instant, is_enforced: bool) -> Option<Condition> {
        self.audit_failed_at.take_if(|at| now.since(*at) >= AUDIT_LINGER);
        let lost = self.audit_failed_at.map(|_| "lines of the audit log were lost");
        let cause = lost.or(self.audit_is_stalled.then_some("the audit log cannot be written"))?;
        if self.audit_is_stalled && is_enforced {
            let cause = format!("{cause}, and audit.enforce refuses or delays writes whenever this server leads");
            let remedy = "check the disk of audit.file; if this server leads, choose another with \
                          \"holdfast operator raft transfer-leadership ID\"";
            return Some(Condition::degraded(AUDIT_FAILING, cause, remedy));
        }
        let remedy = match self.audit_is_stalled {
            true => "check the free space, the disk or the reader of audit.file",
            false => "check the space and permissions of the audit log, then reload the server",
        };
        Some(Condition::degraded(AUDIT_FAILING, cause, remedy))
    }
}

fn relay_obstacle(relay: &RelayRole, forwarding: &Forwarding, settings: &Settings) -> Option<Condition> {
    if forwarding.servers.alive().next().is_none() || !relay.discovery.reaches_a_server(&forwarding.servers) {
        if relay.discovery.refuses_another_cluster() {
            let cause = "no server of this relay's cluster can be reached, and relay.servers leads to another cluster";
            let remedy = "start the servers; if the other cluster replaces them, list only its servers in \
                          relay.servers (-retry-join) and send SIGHUP; the log names a datacenter or key that differs";
            return Some(Condition::unavailable("wrong_cluster", cause, remedy));
        }
        let remedy = if settings.enrolment.is_some() {
            "check that the servers run and can be reached; if \"holdfast enrolment list\" shows this agent as revoked, \
             run \"holdfast join --reset\" with a new token"
        } else {
            "check that the servers run, that relay.servers names their RPC ports, and that region, TLS and \
             relay.proxy_protocol match them; the log has the error"
        };
        return Some(Condition::unavailable("no_servers", "no server can be reached", remedy));
    }
    if forwarding.is_own_server_outside(settings) {
        let remedy = "wait if it has just started; otherwise restart it, and read its log";
        return Some(Condition::unavailable("removed", OWN_SERVER_OUTSIDE, remedy));
    }
    relay.discovery.lacks_leader().then(|| Condition::unavailable("no_leader", "no leader", SEE_SERVERS))
}

/// Reports a server of `holdfastd agent` that has yet to get its vote. Its container must not count as ready before, or a
/// rolling update would stop the next server too early.
fn lacks_vote(cx: &ServerContext<'_>, peers: &Peers) -> Option<Condition> {
    let own = cx.settings.replica.0;
    (cx.settings.has_own_agent && peers.is_member(own) && !peers.is_voter(own)).then(|| Condition {
        severity: Severity::Notice,
        ..Condition::degraded(NOT_VOTING, "this server has joined, but has no vote yet", "wait a few seconds")
    })
}

fn slow_replication() -> Condition {
    let cause = "writes wait for a large transfer from the leader to the other servers";
    Condition::degraded(SLOW_REPLICATION, cause, "write less at once, or give the servers faster links")
}

/// Reports a leader that says of itself that it cannot serve.
fn leader_unavailable(cx: &ServerContext<'_>, peers: &Peers) -> Option<Condition> {
    let reported = peers.leader_beat(cx)?.conditions.iter().filter(|condition| condition.is_unavailable());
    let name = reported.filter_map(|condition| INHERITED.into_iter().find(|name| *name == condition.name)).next()?;
    Some(Condition::unavailable("leader_unavailable", format!("the leader is unavailable: {name}"), SEE_SERVERS))
}

/// Reports a state that has reached three quarters of the size up to which it can be backed up.
fn large_state(bytes: u64) -> Option<Condition> {
    (bytes >= MAX_STATE_BYTES / 4 * 3).then(|| {
        let (percent, limit) = (bytes.saturating_mul(100) / MAX_STATE_BYTES, MAX_STATE_BYTES >> 30);
        let cause = format!("the stored data is at about {percent}% of the {limit} GiB that a backup can hold");
        Condition::degraded("state_too_large", cause, "delete variables, or move some to another cluster")
    })
}

/// Reports a full quota in the namespace of Consul's keys, which all their programs share.
fn full_quota(cx: &ServerContext<'_>) -> Option<Condition> {
    let (server, state) = (&cx.ctx.server, cx.current_state.load());
    let is_full = || server.quotas.taken(used_in(server, &state, &server.consul_namespace)) >= 1.0;
    (state.kv_index().0 > 0 && is_full()).then(|| {
        let cause = "the namespace of Consul's keys is full, so no key can be added, not even for a lock";
        Condition::degraded("kv_quota_full", cause, "delete keys, or raise the limits per namespace")
    })
}

/// Returns the remedy for missing keys.
fn restore_keys(cx: &ServerContext<'_>) -> String {
    let for_ca = match lacks_authority_key(&cx.current_state.load(), cx.ctx) {
        true => {
            "run \"holdfast ca rotate --compromised --force\" as root on a server, since no certificate is renewed \
                 until then; next "
        }
        false => "",
    };
    format!(
        "start a server that has the keys, or restore a snapshot with its recovery key; if they are lost, \
         {for_ca}write the variables again and erase their history, replace the tokens and release the locks from \
         their time, replace the recovery key, and remove the keys with \"holdfast operator keyring remove\", as \
         holdfast-troubleshooting(7) shows"
    )
}

/// Reports the keys that encrypt variables, or will encrypt the next one, and that this server has not loaded.
fn missing_keys(cx: &ServerContext<'_>) -> Option<Symptom> {
    let state = cx.current_state.load();
    let has = |key_id: &str| cx.ctx.cipher.as_ref().is_some_and(|cipher| cipher.has(key_id));
    let values: u64 = state.key_uses().filter(|(key_id, _)| !has(key_id)).map(|(_, rows)| rows).sum();
    let newest = state.signing_keys().last().map(|key| key.key_id.as_str());
    let mut others = newest.into_iter().chain(state.recovery().map(|record| &*record.encrypted.key_id));
    (values > 0 || others.any(|key_id| !has(key_id))).then(|| {
        let cause =
            format!("this server lacks keys of the key ring, and cannot read {values} stored values or secrets");
        Symptom::IfLasting(MISSING_KEYS, Condition::degraded(MISSING_KEYS, cause, restore_keys(cx)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_reported_at_three_quarters_of_the_backup_size_limit() {
        assert!(large_state(MAX_STATE_BYTES / 4 * 3 - 1).is_none());
        let condition = large_state(MAX_STATE_BYTES / 4 * 3).unwrap();
        assert!(condition.cause.contains("about 75%"), "{condition:?}");
    }
}
