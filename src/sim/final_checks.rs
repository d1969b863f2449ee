//! Final checks of a simulation: once all clients are gone, no server may hold resources for them, and each server's
//! state must match a replay of the log.

use std::sync::Arc;
use std::time::Duration;

use crate::base::metric::{Id, Value};
use crate::state::session::Session;

use super::host::machine::HostNumber;
use super::host::process::Process;
use super::world::World;

/// Number and length of the periods in which a write under way must end, with the snapshot that it may cause.
const SETTLING: (u32, Duration) = (12, Duration::from_millis(500));

/// Metrics that must be zero on an idle server.
const OF_CLIENTS: [(Id, &str); 13] = [
    (Id::Calls, "calls"),
    (Id::Parked, "parked queries"),
    (Id::ParkedGroups, "groups of parked queries"),
    (Id::Held, "held requests"),
    (Id::ForwardedInFlight, "calls at nodes"),
    (Id::Subscribers, "subscribers"),
    (Id::Streams, "streams"),
    (Id::NodeConns, "connections to nodes"),
    (Id::HeartbeatActive, "timers of heartbeats"),
    (Id::LockWaiters, "calls that wait for a lock"),
    (Id::Locks, "locks that are held"),
    (Id::KvSessions, "Consul sessions"),
    (Id::KvHeld, "Consul keys that are held"),
];

impl World {
    /// Runs the final checks on all remaining servers.
    pub(super) fn check_final_state(&mut self) {
        let several = self.cx.options.servers > 1;
        let mut left = self.check_servers(several);
        // Servers keep their own sessions alive, and such a write may be under way at this moment.
        for _ in 0..SETTLING.0 {
            if !several || left.is_empty() {
                break;
            }
            self.run_longer(SETTLING.1);
            left = self.check_servers(several);
        }
        self.check_space(&mut left);
        self.check_memory(&mut left);
        self.check_keys(&mut left);
        self.check_logins(&mut left);
        super::watch_checks::check(&mut self.cx);
        if several && self.cx.watch.leader().is_none() {
            left.push("no server leads at the end".to_owned());
        }
        if self.cx.options.operations {
            left.extend(self.unsettled());
        }
        for text in left {
            self.cx.violation(text);
        }
    }

    fn check_servers(&mut self, several: bool) -> Vec<String> {
        let mut left = Vec::new();
        for host in 0..self.cx.hosts.len() {
            if !self.cx.host(host).gone {
                self.check_server(host, several, &mut left);
            }
        }
        left
    }

    fn check_server(&mut self, host: HostNumber, several: bool, left: &mut Vec<String>) {
        let oracle = self.cx.oracle.last();
        let last = if several { oracle } else { self.cx.host(host).log.last() };
        let options = &self.cx.options;
        let relays: Vec<String> =
            (0..options.machines()).filter(|host| options.is_relay(*host)).map(|host| options.name(host)).collect();
        let (open, is_relay) = (self.cx.network.open_at_server(), self.cx.options.is_relay(host));
        let is_full = options.has_full_memory && !is_relay;
        let Some(process) = self.process_mut(host) else {
            left.push(format!("server {host} does not run at the end"));
            return;
        };
        let mut text = |what: String| left.push(if several { format!("server {host}: {what}") } else { what });
        let alone = (!several).then_some((Id::Connections, "connections"));
        for (id, what) in OF_CLIENTS.into_iter().chain(alone) {
            let sum = sum(process, id);
            // Servers keep their own sessions alive and pool streams to each other, so there the call count must
            // suffice. Each relay keeps one query parked for changes to the server list.
            let request =
                matches!(id, Id::Calls | Id::Parked | Id::ParkedGroups) && !is_relay && sum <= relays.len() as f64;
            if sum != 0.0 && !request && !(several && id == Id::Streams) {
                text(format!("at rest there are {sum} {what}"));
            }
        }
        if !several && (process.socket_count() > 0 || open > 0) {
            text(format!("at rest {} sockets are open", process.socket_count()));
        }
        // All machines with agents have been powered off together.
        let expected = f64::from(process.current_state.load().has_mass_silence());
        if sum(process, Id::HealthCondition) != expected && !is_full {
            text(format!("at rest it reports a health condition: {}", process.status));
        }
        if is_relay {
            return;
        }
        if !process.is_disk_idle() {
            text("at rest the disk is busy".to_owned());
        }
        let (state, published) = (process.replica_state(), process.published_state());
        if state.index().0 != last || oracle != last {
            text(format!("the state is at {}, the log at {last}, applied was {oracle}", state.index()));
        }
        // A relay keeps its session, and possibly one whose opening was never acknowledged.
        let of_clients =
            |session: &&Arc<Session>| session.open.server_id.is_empty() && !relays.contains(&session.open.name);
        let sessions = state.sessions().filter(of_clients).count();
        if sessions > 0 {
            text(format!("at rest there are {sessions} sessions of clients"));
        }
        let replayed = self.cx.oracle.replay_to(state.index().0);
        if state.digest() != replayed.digest() || published.digest() != replayed.digest() {
            text("the state is not what a replay of the log gives".to_owned());
        }
    }
}

/// Returns a server's metric, summed over all its labels.
pub(super) fn sum(process: &mut Process, id: Id) -> f64 {
    let values = process.server.metrics().map(|metrics| metrics.values()).unwrap_or_default();
    values
        .iter()
        .filter(|(metric, _, _)| metric.name == id.metric().name)
        .map(|(_, _, value)| match value {
            Value::Count(n) => *n as f64,
            Value::Number(n) => *n,
            Value::Distribution(_) => 0.0,
        })
        .sum()
}
