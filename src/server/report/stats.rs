//! Reports the server's statistics: dumps metrics to the log, and builds the groups of `Holdfast.AgentSelf` as `nomad
//! agent-info` prints them.
//!
//! Source: Nomad `command/agent/agent_endpoint.go`.

use std::sync::Arc;

use log::Level;
use serde_json::json;

use crate::api::ServerStatus;
use crate::base::metric::{Id, Metrics};

use crate::server::context::ServerContext;
use crate::server::io::ProcessStats;
use crate::server::outputs::Outputs;
use crate::server::peers::Peers;
use crate::server::streams::ServedStreams;
use crate::server::tables::parked::Parked;

/// Returns the statistics for `Holdfast.AgentSelf` as JSON.
pub(in crate::server) fn stats_json(
    cx: &ServerContext<'_>,
    peers: &Peers,
    parked: &Parked,
    streams: &ServedStreams,
) -> Arc<str> {
    let known = &cx.leader.known;
    let state = cx.current_state.load();
    let (index, term) = (state.index().0.to_string(), known.term.0.to_string());
    let role = match (known.is_self, known.leader) {
        (true, _) => "Leader",
        (false, Some(_)) => "Follower",
        (false, None) => "Candidate",
    };
    let last_contact = match cx.leader.heard {
        _ if known.is_self => "0".to_owned(),
        Some(_) => format!("{:?}", cx.ctx.last_contact),
        None => "never".to_owned(),
    };
    let servers = cx.ctx.servers.len();
    let count = |status| cx.ctx.servers.iter().filter(|server| server.status == status).count().to_string();
    let members = cx.ctx.servers.iter().filter(|server| server.is_member);
    let voters: Vec<String> = members
        .map(|server| {
            let suffrage = if server.voter { "Voter" } else { "Nonvoter" };
            format!("{{Suffrage:{suffrage} ID:{} Address:{}}}", server.id, server.rpc_addr)
        })
        .collect();
    let (digest_index, digest) = peers.digests.own();
    let digest = hex::encode(digest);
    let stats = json!({
        "nomad": {
            "server": "true",
            "leader": known.is_self.to_string(),
            "leader_addr": &*cx.ctx.leader_rpc_addr,
            "bootstrap": (cx.settings.bootstrap_expect == 1).to_string(),
            "known_regions": cx.ctx.server.regions.len().to_string(),
        },
        "raft": {
            "state": role,
            "term": term,
            "last_log_index": index,
            "last_log_term": term,
            "commit_index": index,
            "applied_index": index,
            "fsm_pending": "0",
            "latest_configuration": format!("[{}]", voters.join(" ")),
            "num_peers": voters.len().saturating_sub(1).to_string(),
            "last_contact": last_contact,
            "protocol_version": "3",
        },
        "serf": {
            "members": servers.to_string(),
            "failed": count(ServerStatus::Failed),
            "left": count(ServerStatus::Left),
        },
        "runtime": {
            "version": cx.settings.version,
        },
        "holdfast": {
            "nodes": state.node_count().to_string(),
            "node_connections": cx.conns.nodes.len().to_string(),
            "variables": state.var_count().to_string(),
            "locks": state.lock_count().to_string(),
            "connections": cx.conns.table.len().to_string(),
            "calls": cx.calls.len().to_string(),
            "parked": parked.waiters().to_string(),
            "subscribers": streams.subscribers().to_string(),
            "disk_free_bytes": cx.space.own.unwrap_or_default().free_bytes.to_string(),
            "writes_refused": cx.space.refusal().unwrap_or_default(),
            "digest_index": digest_index.to_string(),
            "digest": digest,
        },
    });
    stats.to_string().into()
}

/// Writes all metrics to the log.
pub(in crate::server) fn dump_metrics(outputs: &mut Outputs) {
    let mut lines = Vec::new();
    for (metric, label, value) in outputs.metrics.values() {
        let label = label.map(|text| format!("{{{text}}}")).unwrap_or_default();
        let value = match value {
            crate::base::metric::Value::Count(n) => n.to_string(),
            crate::base::metric::Value::Number(n) => n.to_string(),
            crate::base::metric::Value::Distribution(h) => {
                let unit = if metric.is_in_bytes() { "B" } else { "s" };
                format!("count={} sum={}{unit} max={}{unit}", h.count, h.sum, h.max)
            }
        };
        lines.push(format!("metric: {}{label}={value}", metric.name));
    }
    for line in lines {
        outputs.log(Level::Info, line);
    }
}

/// Sets the gauges of the process.
pub(in crate::server) fn note_process(metrics: &mut Metrics, stats: &ProcessStats) {
    metrics.set(Id::Resident, stats.resident_bytes as f64);
    metrics.set(Id::Descriptors, stats.descriptors as f64);
    metrics.set(Id::HandlerQueue, stats.handler_queue as f64);
    metrics.set(Id::LogLost, stats.log_lines_lost as f64);
    metrics.set(Id::AuditLost, stats.audit_lines_lost as f64);
    for (id, times) in [(Id::CertificateExpiry, &stats.certificates), (Id::CertificateStart, &stats.tls.starts)] {
        // A certificate that a reload has removed must not go on to expire.
        metrics.clear_labelled(id);
        times.iter().for_each(|(file, time)| metrics.set_labelled(id, file, *time as f64));
    }
    if let Some((file, validity)) = &stats.tls.public.in_use {
        metrics.set_labelled(Id::CertificateExpiry, file, validity.ends as f64);
        metrics.set_labelled(Id::CertificateStart, file, validity.begins as f64);
    }
    metrics.set(Id::ListsDue, stats.tls.lists_due.unwrap_or(0) as f64);
    if let Some((lease_age, write)) = stats.database {
        metrics.set(Id::LeaseAge, lease_age.as_secs_f64());
        metrics.set(Id::DatabaseWrite, write.as_secs_f64());
    }
}
