//! The server state machine: passes each input to the part that it concerns, and emits outputs for the event loop.
//!
//! One [`Server`] holds all of the event loop's protocol state. It never blocks, reads no clock and touches no socket:
//! call `handle_input`, then `poll_output` until it returns `None`, then sleep until `poll_timeout`.
//!
//! `Server` itself only dispatches. Its methods are in `dispatch`, and no other module here depends on it. The modules
//! import each other without a cycle. `tests/library/layout.rs` checks both.
//!
//! | Folder or file | Contents |
//! |---|---|
//! | `io`, [`machine`] | inputs, outputs and settings; the trait by which the server is driven |
//! | `dispatch` | the methods of [`Server`], which pass each input on and drain the parts' queues |
//! | `context`, `outputs` | the data and queues that all parts share |
//! | `conns` | connections, their limits, and the nodes behind them |
//! | `budget` | the memory for requests and replies in flight |
//! | `tables` | calls in progress with their run queue, and parked queries |
//! | `calls` | claiming memory, running a handler, proposing its write, replying, auditing |
//! | `waiting` | calls that wait for a leader, a change or a lock |
//! | `streams` | event streams, log monitors, uploads and bridges |
//! | `dns` | the questions and connections of the DNS port, and its queries to recursors |
//! | `lookups` | the results that lookups of services get while the leader does not answer |
//! | `forwarding` | calls that another server or a node must answer |
//! | `moves` | counting and logging the moves of streams, queries and node sessions between servers |
//! | `peers` | links to the other servers, membership, keys and snapshot transfer |
//! | `relay` | the parts that only a relay uses |
//! | `enrolment` | renewal of the certificate, and the limit on calls to enrol |
//! | `tasks` | the leader's background work: expiry, backups, re-encryption, restores |
//! | `usage` | the calls, bytes and refusals of each client |
//! | `report` | health, statistics and status for operators |
//! | `address_text` | the formatting of callers' addresses |

mod address_text;
mod budget;
pub(crate) mod calls;
mod conns;
pub(crate) mod context;
mod dispatch;
mod dns;
mod enrolment;
mod forwarding;
pub(crate) mod io;
mod lookups;
pub(crate) mod machine;
mod moves;
mod outputs;
mod peers;
mod relay;
mod report;
mod streams;
pub(crate) mod tables;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;
mod usage;
pub(crate) mod waiting;

use std::collections::VecDeque;
use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::api::Ctx;
use crate::api::http::{ConsulAgent, OriginPolicy};
use crate::api::portions;
use crate::api::site::names::SiteNames;
use crate::base::rng::Rng;
use crate::base::time::{Instant, WallTime};
use crate::consensus::Notice;
use crate::state::State;

use self::budget::Budget;
use self::calls::audit::gate::AuditGate;
pub(crate) use self::calls::audit::is_anonymous_refusal;
use self::calls::jobs::Jobs;
use self::calls::key_fetches::KeyFetches;
use self::calls::quotas::QuotaMonitor;
use self::calls::reloads::Reloads;
use self::conns::Connections;
use self::conns::dials::Dials;
use self::conns::http_cache::HttpState;
use self::context::consensus_queue::ConsensusQueue;
use self::context::leader::Leader;
use self::context::shutdown::Shutdown;
use self::context::space::SpaceMonitor;
use self::context::stalls::StallDetector;
use self::dispatch::settle::Stage;
use self::dns::Dns;
use self::enrolment::Enrolled;
use self::forwarding::Forwarding;
use self::io::Settings;
use self::lookups::Lookups;
use self::outputs::Outputs;
use self::peers::Peers;
pub(crate) use self::peers::is_made_under;
use self::peers::keyring::KeyManager;
use self::relay::role::RelayRole;
use self::report::health::HealthMonitor;
use self::report::old_policies::OldPolicies;
use self::report::status::UnitStatus;
use self::report::top::TopCalls;
use self::streams::ServedStreams;
use self::streams::events::EventBuffer;
use self::tables::calls::Calls;
use self::tasks::LeaderTasks;
use self::tasks::backups::Backups;
use self::tasks::heartbeat::HeartbeatSettings;
use self::tasks::liveness::LivenessWatch;
use self::tasks::restore::Restores;
use self::waiting::lock_queue::LockQueue;
use self::waiting::parking::Parking;

/// The server state machine, which owns all of the event loop's protocol state.
pub struct Server {
    // The data that all parts share.
    settings: Settings,
    current_state: Arc<ArcSwap<State>>,
    /// The part of the context that all handlers share. Each run adds its own values.
    ctx: Ctx,
    rng: Rng,
    outputs: Outputs,
    /// The rest of the present input: its notices, and its stages.
    notices: VecDeque<Notice>,
    stages: VecDeque<Stage>,

    // The cluster.
    leader: Leader,
    peers: Peers,
    writes: ConsensusQueue,
    /// Log index of the last entry whose changes the parked queries have been notified of.
    notified_index: u64,
    /// API index minus log index at that entry.
    index_offset: u64,
    /// Log index of the state at the start. The offsets of the entries up to it are unknown.
    start_index: u64,
    tasks: LeaderTasks,
    keys: KeyManager,
    restores: Restores,
    space: SpaceMonitor,
    /// `None` unless the certificate is from the cluster's own CA.
    enrolled: Option<Enrolled>,

    // The path of a call.
    dials: Dials,
    conns: Connections,
    http: HttpState,
    dns: Dns,
    own_server: dispatch::halves::OwnServer,
    budget: Budget,
    quotas: QuotaMonitor,
    calls: Calls,
    forwarding: Forwarding,
    lookups: Lookups,
    audit_gate: AuditGate,
    jobs: Jobs,
    parking: Parking,
    lock_queue: LockQueue,
    reloads: Reloads,
    key_fetches: KeyFetches,
    top_calls: TopCalls,

    // Streams.
    streams: ServedStreams,

    // The relay, which is `None` on a server.
    relay: Option<RelayRole>,

    // The process itself.
    stalls: StallDetector,
    shutdown: Shutdown,
    health: HealthMonitor,
    status: UnitStatus,
    old_policies: OldPolicies,
}

impl Server {
    /// Creates a server that reads the current replicated state from `state`.
    pub fn new(mut settings: Settings, current_state: Arc<ArcSwap<State>>, now: Instant, wall: WallTime) -> Server {
        let state = current_state.load_full();
        let (index, index_offset) = (state.index().0, state.index_offset());
        // Raft's internal entries produce no events, so a fresh server has lost none.
        let events_index = state.events_index().0;
        let mut events = EventBuffer::new(settings.events_buffer_bytes, events_index)
            .within(portions::EVENTS.of(settings.memory_bytes));
        // A raise of the index that follows the last event may hide lost writes.
        events.skip_indexes(events_index + 1..state.raised_index());
        let of_servers = (!settings.is_relay()).then_some(&*settings.datacenter);
        settings.sites = Arc::new(SiteNames::new(&settings.datacenter, of_servers, state.site_names()));
        let agent = ConsulAgent {
            name: settings.name.clone(),
            sites: Arc::clone(&settings.sites),
            host: settings.consul_host.clone(),
            server_id: settings.relay.is_none().then(|| settings.server_id.clone()),
            advertised: match (&settings.own_server, &settings.relay) {
                (Some((advertised, _)), _) => advertised.clone(),
                (None, None) => settings.advertise_rpc.clone(),
                (None, Some(_)) => settings.advertise_http.clone(),
            },
            max_value_bytes: settings.consul_max_value_bytes,
            lacks_certificate: settings.tls.lacks_certificate(),
            is_beside_server: settings.own_server.is_some(),
            is_open: settings.is_open,
            token_only_for_https: settings.token_only_for_https,
            join_ports: settings.like_consul.join_ports,
            awaits_join: false,
            leader: String::new(),
            lacks_servers: false,
            lacks_acls: settings.relay.is_none() && !settings.acl_enabled,
            dns_domain: settings.dns_domain.clone(),
            has_ui: settings.consul_ui,
            node: None,
        };
        let relay = RelayRole::new(now, wall, &settings);
        let visitors = OriginPolicy {
            // A relay learns from its servers whether they have ACLs.
            acl_enabled: settings.acl_enabled && relay.is_none(),
            names: settings.own_names(settings.enrolment.as_ref()),
            trusted: settings.http_origins.clone(),
            open_domain: settings.open_domain(),
        };
        let keys = KeyManager::new(&state);
        let peers = Peers::new(&settings, &state, now, wall);
        let skipped_indexes = Arc::clone(state.skipped_indexes());
        let mut http = HttpState::new(&settings.region, visitors, settings.ui, agent);
        http.info.consul_token.0.clone_from(&settings.consul_token.0);
        Server {
            current_state,
            ctx: Ctx { skipped_indexes, ..calls::handlers::initial_ctx(&settings, wall) },
            rng: Rng::from_seed(settings.seed),
            outputs: Outputs::new(calls::http::metrics()),
            notices: VecDeque::new(),
            stages: VecDeque::new(),
            conns: Connections::new(&settings),
            budget: Budget::new(settings.memory_bytes),
            calls: Calls::default(),
            parking: Parking::default(),
            jobs: Jobs::default(),
            audit_gate: AuditGate::default(),
            lock_queue: LockQueue::default(),
            reloads: Reloads::default(),
            key_fetches: KeyFetches::default(),
            top_calls: TopCalls::default(),
            writes: ConsensusQueue::default(),
            http,
            notified_index: index,
            index_offset,
            start_index: index,
            streams: ServedStreams::new(events),
            stalls: StallDetector::default(),
            dns: Dns::default(),
            own_server: Default::default(),
            lookups: Lookups::default(),
            leader: Leader::new(settings.shares_log && !settings.is_relay()),
            tasks: leader_tasks(&settings),
            quotas: QuotaMonitor::default(),
            keys,
            restores: Restores::default(),
            dials: Dials::new(&settings),
            peers,
            forwarding: Forwarding::new(&settings),
            relay,
            enrolled: Enrolled::new(&settings),
            shutdown: Shutdown::new(settings.election_timeout * 2, settings.drain_timeout),
            health: HealthMonitor::new(now),
            status: UnitStatus::default(),
            space: SpaceMonitor::default(),
            old_policies: OldPolicies::default(),
            settings,
        }
    }
}

fn leader_tasks(settings: &Settings) -> LeaderTasks {
    let times = HeartbeatSettings {
        min_ttl: settings.heartbeat_min_ttl,
        grace: settings.heartbeat_grace,
        max_per_second: settings.heartbeat_max_per_second,
        failover_ttl: settings.heartbeat_failover_ttl,
    };
    let liveness = LivenessWatch::new(settings.heartbeat_unlist_after, settings.heartbeat_keep_for);
    let backups = Backups::new(settings.backup_every, settings.backup_keep);
    LeaderTasks::new(times, liveness, settings.heartbeat_purge_after, backups)
}
