//! Tests of the state machines on the request path, each without a server: checks the next step that they return.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;

use crate::api::outcome::{Queue, ReplyResult};
use crate::api::{self, Ctx};
use crate::base::id::{CallId, ConnId, Index, StreamId};
use crate::base::metric::Metrics;
use crate::base::rng::Rng;
use crate::base::time::{Instant, WallTime};
use crate::forward::route::RouteStatus;
use crate::forward::servers::Neighbour;
use crate::state::State;
use crate::state::watch::{Touched, WatchKey};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::class::NO_LEADER;
use crate::wire::msgpack::Msg;

use super::rig;
use crate::server::calls::handlers;
use crate::server::conns::dials::Dials;
use crate::server::conns::{ConnOrigin, Connections};
use crate::server::context::consensus_queue::ConsensusQueue;
use crate::server::context::leader::Leader;
use crate::server::context::shutdown::Shutdown;
use crate::server::context::space::SpaceMonitor;
use crate::server::context::{Next, context};
use crate::server::forwarding::Forwarding;
use crate::server::io::Settings;
use crate::server::outputs::Outputs;
use crate::server::tables::calls::{Calls, Origin};
use crate::server::waiting::holding;
use crate::server::waiting::lock_queue::LockQueue;
use crate::server::waiting::parking::Parking;

const NOW: Instant = Instant::ZERO;
const MINUTE: Duration = Duration::from_secs(60);

/// The tables that a state machine's context borrows, without the rest of the server.
struct Tables {
    settings: Settings,
    current_state: ArcSwap<State>,
    ctx: Ctx,
    leader: Leader,
    shutdown: Shutdown,
    space: SpaceMonitor,
    notified_index: u64,
    index_offset: u64,
    calls: Calls,
    conns: Connections,
    dials: Dials,
    writes: ConsensusQueue,
    outputs: Outputs,
    rng: Rng,
}

impl Tables {
    fn new() -> Tables {
        let settings = rig::settings();
        let mut conns = Connections::new(&settings);
        let conn = crate::conn::Conn::dial_mux(NOW, conns.limits(), None);
        conns.adopt(ConnId(1), ConnOrigin::Pool("caller".into()), handlers::own_caller().peer, conn);
        Tables {
            current_state: ArcSwap::from_pointee(State::new()),
            ctx: handlers::initial_ctx(&settings, WallTime::from_unix_nanos(rig::START)),
            leader: Leader::default(),
            shutdown: Shutdown::new(MINUTE, MINUTE),
            space: SpaceMonitor::default(),
            notified_index: 0,
            index_offset: 0,
            calls: Calls::default(),
            conns,
            dials: Dials::default(),
            writes: ConsensusQueue::default(),
            outputs: Outputs::new(Metrics::default()),
            rng: Rng::from_seed(1),
            settings,
        }
    }

    /// A read that only a leader may answer.
    fn call(&mut self) -> CallId {
        let query = QueryOptions { region: self.settings.region.clone(), ..QueryOptions::default() };
        let (method, body) = (api::method("Node.List").unwrap(), GenericRequest { query }.to_shared());
        let origin = Origin::Rpc { conn: ConnId(1), stream: StreamId(1), seq: 0 };
        handlers::begin(context!(self, NOW), origin, method, body, 0, handlers::own_caller())
    }
}

#[test]
fn a_call_is_held_until_its_time_is_over() {
    let mut t = Tables::new();
    let (id, end) = (t.call(), NOW + t.settings.hold_timeout);
    assert!(matches!(holding::hold(context!(t, NOW), id, RouteStatus::default()), Next::Wait));
    assert_eq!(t.calls.all_held(), [id]);
    assert!(
        matches!(holding::hold(context!(t, end), id, RouteStatus::default()), Next::Fail(text, _) if text == NO_LEADER)
    );
}

#[test]
fn a_call_follows_the_leader() {
    let mut t = Tables::new();
    let (id, mut forwarding) = (t.call(), Forwarding::new(&t.settings));
    let leader =
        |at: &str| vec![Neighbour { address: at.into(), id: at.into(), name: at.into(), leads: true, is_alive: true }];
    assert!(matches!(forwarding.route_call(context!(t, NOW), id), Next::Hold));
    forwarding.servers.set_neighbours(leader("a"));
    assert!(matches!(forwarding.route_call(context!(t, NOW), id), Next::Wait));
    assert!(matches!(forwarding.reroute_forward(context!(t, NOW), id), Next::Wait));
    assert_eq!(forwarding.forwarded_to(|to| to == "a"), [id]);
    forwarding.servers.set_neighbours(leader("b"));
    assert!(matches!(forwarding.reroute_forward(context!(t, NOW), id), Next::Route));
    assert_eq!(forwarding.forwarded_to(|_| true), []);
}

#[test]
fn equal_queries_are_woken_once_and_answered_in_slices() {
    let (mut t, mut parking) = (Tables::new(), Parking::default());
    let ids: Vec<CallId> = (0..600).map(|_| t.call()).collect();
    for id in &ids {
        assert!(matches!(parking.park(&mut t.calls, *id, (&[WatchKey::acl()], None), NOW + MINUTE), Next::Wait));
    }
    assert!(!parking.has_work());
    parking.touch(&Touched::from([WatchKey::acl()]), Index(1));
    let group = parking.pop_woken().unwrap();
    assert!(parking.start(group).is_some() && parking.pop_woken().is_none());
    parking.resolve(&mut t.outputs, group, api::outcome::Reply::of(ReplyResult::Body(Arc::default())));
    let mut step = || parking.take_answers().into_iter().flat_map(|answer| answer.waiters).collect::<Vec<_>>();
    let steps = [step(), step(), step()];
    assert_eq!(steps.each_ref().map(Vec::len), [256, 256, 88]);
    assert_eq!((steps.concat(), parking.has_work()), (ids, false));
}

#[test]
fn only_the_first_lock_waiter_is_routed() {
    let (mut t, mut locks) = (Tables::new(), LockQueue::default());
    t.leader.known.is_self = true;
    let ids = [t.call(), t.call(), t.call()];
    for id in ids {
        locks.queue(context!(t, NOW), id, Queue { namespace: "default".into(), path: "a".into(), wait: MINUTE });
    }
    for id in ids {
        assert!(matches!(t.calls.poll_step(), Some((first, Next::Route)) if first == id));
        assert!(t.calls.poll_step().is_none());
        locks.leave_queue(context!(t, NOW), id);
    }
    assert_eq!(locks.len(), 0);
}
