//! The server state machine: passes each input to the part that it concerns, and emits outputs for the event loop.
//!
//! One [`Server`] holds all of the event loop's protocol state. It never blocks, reads no clock and touches no socket:
//! call `handle_input`, then `poll_output` until it returns `None`, then sleep until `poll_timeout`.
//!
//! `Server` itself only dispatches. Its methods are in `dispatch`, and no other module here depends on it. The modules
//! import each other without a cycle. `tests/library/layout.rs` checks both.
//!
//! | about | modules |
//! |---|---|
//! | what machines are handed | `reach`, `hands`, `voice`, `writing`, `dials`, `jobs` |
//! | connections | `conns`, [`admit`], [`nodes`], `rechecks`, `http`, `http_desk` |
//! | a call | `call_table`, `holding`, `handlers`, [`sessions`], `proposing`, `answers`, `audit` |
//! | calls that wait | [`park`], `parking`, [`lock_queue`] |
//! | streams | `sources`, [`events`], `http_stream`, `monitor` |
//! | other servers | `forwarding`, `peers`, `leader` |
//! | a relay | `relay`, `relay_calls`, `stand_ins` |
//! | a leader's work | [`chores`], [`keyring`], [`restore`], `shares`, `old_policies` |
//! | the process | `listening`, [`space`], `status`, `stats`, `ending` |

pub mod admit;
mod answers;
mod audit;
mod call_table;
pub mod chores;
mod conns;
mod dials;
mod dispatch;
mod ending;
pub mod events;
mod forwarding;
mod handlers;
mod hands;
mod holding;
mod http;
mod http_desk;
mod http_stream;
#[cfg(test)]
mod http_tests;
mod jobs;
pub mod keyring;
mod leader;
mod listening;
pub mod lock_queue;
#[cfg(test)]
mod lock_tests;
pub mod machine;
#[cfg(test)]
mod machine_tests;
mod monitor;
pub mod nodes;
mod old_policies;
#[cfg(test)]
mod operator_tests;
pub mod park;
mod parking;
mod peers;
pub mod port;
mod proposing;
mod reach;
#[cfg(test)]
mod recheck_tests;
mod rechecks;
mod relay;
mod relay_calls;
pub mod restore;
#[cfg(test)]
mod rig;
pub mod run;
#[cfg(test)]
mod session_tests;
pub mod sessions;
mod shares;
mod sources;
pub mod space;
mod stand_ins;
mod stats;
mod status;
mod voice;
mod writing;

use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::api::Ctx;
use crate::api::http::Visitors;
use crate::base::rng::Rng;
use crate::base::time::{Instant, WallTime};
use crate::state::State;

use self::call_table::Calls;
use self::chores::Chores;
use self::chores::backups::Backups;
use self::chores::heartbeat::Times;
use self::conns::Connections;
use self::dials::Dials;
use self::ending::Ending;
use self::events::EventBuffer;
use self::forwarding::Forwarding;
use self::http_desk::HttpDesk;
use self::jobs::Jobs;
use self::keyring::Keys;
use self::leader::Leader;
use self::listening::Listening;
use self::lock_queue::LockQueue;
use self::old_policies::OldPolicies;
use self::parking::Parking;
use self::peers::Peers;
use self::port::Settings;
use self::relay::Scout;
use self::restore::Restores;
use self::shares::Watched;
use self::sources::Sources;
use self::space::Space;
use self::stand_ins::StandIns;
use self::status::UnitStatus;
use self::voice::Voice;
use self::writing::Writes;

pub use self::chores::{backups, heartbeat};

/// The server state machine, which owns all of the event loop's protocol state.
pub struct Server {
    settings: Settings,
    root: Arc<ArcSwap<State>>,
    ctx: Ctx,
    rng: Rng,
    voice: Voice,
    conns: Connections,
    // Calls.
    calls: Calls,
    parking: Parking,
    jobs: Jobs,
    lock_queue: LockQueue,
    writes: Writes,
    http: HttpDesk,
    /// Index of the last entry whose changes the parked queries have been notified of.
    notified_index: u64,
    // Streams.
    sources: Sources,
    listening: Listening,
    // The fleet.
    leader: Leader,
    chores: Chores,
    watched: Watched,
    // Operator requests.
    keys: Keys,
    restores: Restores,
    // Other servers.
    dials: Dials,
    peers: Peers,
    forwarding: Forwarding,
    scout: Scout,
    stand_ins: StandIns,
    // The process itself.
    ending: Ending,
    status: UnitStatus,
    space: Space,
    old_policies: OldPolicies,
}

impl Server {
    /// Creates a server that reads the current replicated state from `root`.
    pub fn new(settings: Settings, root: Arc<ArcSwap<State>>, now: Instant, wall: WallTime) -> Server {
        let index = root.load().index().0;
        // Raft's internal entries produce no events, so a fresh server has lost none.
        let events_index = events_index(&root.load());
        let times = Times {
            min_ttl: settings.heartbeat_min_ttl,
            grace: settings.heartbeat_grace,
            max_per_second: settings.heartbeat_max_per_second,
            failover_ttl: settings.heartbeat_failover_ttl,
        };
        let visitors = Visitors {
            acl_enabled: settings.acl_enabled,
            names: settings.http_names.clone(),
            trusted: settings.http_origins.clone(),
        };
        Server {
            root,
            ctx: handlers::first_ctx(&settings, wall),
            rng: Rng::from_seed(settings.seed),
            voice: Voice::new(http::metrics()),
            conns: Connections::new(&settings),
            calls: Calls::default(),
            parking: Parking::default(),
            jobs: Jobs::default(),
            lock_queue: LockQueue::default(),
            writes: Writes::default(),
            http: HttpDesk::new(&settings.region, visitors, settings.ui),
            notified_index: index,
            sources: Sources::new(EventBuffer::new(settings.events_buffer_bytes, events_index)),
            listening: Listening::default(),
            leader: Leader::default(),
            chores: Chores::new(times, Backups::new(settings.backup_every, settings.backup_keep)),
            watched: Watched::default(),
            keys: Keys::default(),
            restores: Restores::default(),
            dials: Dials::default(),
            peers: Peers::new(&settings, now, wall),
            forwarding: Forwarding::new(&settings),
            scout: Scout::new(settings.relay.as_ref()),
            stand_ins: StandIns::default(),
            ending: Ending::new(settings.election_timeout * 2, settings.drain_timeout),
            status: UnitStatus::default(),
            space: Space::default(),
            old_policies: OldPolicies::default(),
            settings,
        }
    }
}

/// Returns the last index whose entry may have produced events. A starting server has none of those events buffered.
fn events_index(state: &State) -> u64 {
    let tables =
        [state.nodes_index(), state.vars_index(), state.tokens_index(), state.policies_index(), state.roles_index()];
    tables.into_iter().map(|index| index.0).max().unwrap_or(0)
}
