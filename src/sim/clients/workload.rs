//! Workloads of the simulated clients. A role chooses a lane's next action and handles its outcome.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::rng::Rng;
use crate::state::node::NodeStatus;

use super::keepers::{Follower, Keeper, Locker};
use super::kv::KvRole;
use super::services::ServiceRole;
use super::sessions::SessionRole;
use crate::sim::context::SimContext;
use crate::sim::history::{NodeNumber, Outcome, Reply, Request};
use crate::sim::options::{GRACE, MIN_TTL};

/// The workload of a lane.
#[derive(Clone, Debug)]
pub enum Role {
    /// Keeps one node registered and sends its heartbeats, with occasional pauses.
    Agent {
        /// The agent's node.
        node: NodeNumber,
        /// The server knows the node.
        registered: bool,
        /// The heartbeat TTL from the last reply.
        ttl: Duration,
    },
    /// Makes random administrative calls and reads on any node.
    Operator,
    /// Follows one node, or all.
    Watcher {
        /// The watched node, or `None` for all.
        node: Option<NodeNumber>,
        /// The index last seen.
        seen: u64,
    },
    /// Reads events.
    Subscriber {
        /// Restricts the stream to this node.
        node: Option<NodeNumber>,
        /// Index at which the next stream starts.
        from: i64,
    },
    /// Registers nodes, one after another, and leaves them alone.
    Registrar {
        /// The next one.
        node: NodeNumber,
    },
    /// Writes and reads variables.
    Keeper(Keeper),
    /// Follows variables.
    Follower(Follower),
    /// Takes turns at a lock.
    Locker(Locker),
    /// Connects and sends garbage or truncated messages.
    Noise,
    /// Transfers leadership and removes members when the simulator asks for it.
    Administrator(Administrator),
    /// Restores a snapshot from time to time. The flag says that it has paused since the last one.
    Restorer(bool),
    /// Rotates and removes keys.
    KeyOperator,
    /// Writes exactly once.
    Once(SessionRole),
    /// Uses Consul's keys and sessions.
    Kv(KvRole),
    /// Watches services, or disturbs them.
    Service(ServiceRole),
    /// Reads the events of services.
    ServiceSubscriber {
        /// Index at which the next stream starts.
        from: i64,
    },
}

/// An operator of the cluster: asks any server, and again until a removal is done.
#[derive(Clone, Debug, Default)]
pub struct Administrator {
    /// The queued requests, in order.
    pub asks: VecDeque<Request>,
}

/// Interval at which an administrator polls its queue.
const ADMINISTRATOR_LOOKS: Duration = Duration::from_millis(100);

/// The next action of a lane.
#[derive(Clone, Debug)]
pub enum LaneAction {
    /// Makes a call.
    Ask(Request),
    /// Opens an event stream.
    Subscribe {
        /// Restricts the stream to this node.
        node: Option<NodeNumber>,
        /// Index at which the stream starts.
        from: i64,
    },
    /// Opens a stream of the events of services, which starts at this index.
    SubscribeToServices(i64),
    /// Sends garbage on a separate connection.
    Noise,
    /// Restores a snapshot.
    Restore,
    /// Waits for this long.
    Sleep(Duration),
}

fn pick<T: Copy>(rng: &mut Rng, from: &[T]) -> Option<T> {
    from.get(rng.below(from.len() as u64) as usize).copied()
}

impl Role {
    /// Chooses the next action.
    pub fn next(&mut self, ground: &mut SimContext) -> LaneAction {
        match self {
            Role::Agent { node, registered, .. } => {
                let node = *node;
                if !*registered {
                    return LaneAction::Ask(Request::Register { node, nonce: ground.nonce() });
                }
                match ground.rng.below(100) {
                    0..80 => LaneAction::Ask(Request::Status { node, status: NodeStatus::Ready }),
                    80..91 => LaneAction::Ask(Request::Emit { node, nonce: ground.nonce() }),
                    91..96 => LaneAction::Ask(Request::Register { node, nonce: ground.nonce() }),
                    _ => LaneAction::Sleep(ground.rng.jitter(2 * MIN_TTL + 2 * GRACE)),
                }
            }
            Role::Operator => operator(ground),
            Role::Watcher { node, seen } => {
                let wait_nanos = pick(&mut ground.rng, &[2, 9, 20]).unwrap_or(2) * 1_000_000_000;
                let min = match ground.rng.below(20) {
                    0 => 0,
                    1 => *seen + 2,
                    _ => *seen,
                };
                match *node {
                    Some(node) => LaneAction::Ask(Request::Get { node, min, wait_nanos }),
                    None => LaneAction::Ask(Request::List { prefix: String::new(), min, wait_nanos }),
                }
            }
            Role::Subscriber { node, from } => LaneAction::Subscribe { node: *node, from: *from },
            Role::Registrar { node } => match ground.fleet.get(*node) {
                Some(_) => LaneAction::Ask(Request::Register { node: *node, nonce: ground.nonce() }),
                None => LaneAction::Sleep(ground.options.busy),
            },
            Role::Keeper(keeper) => keeper.next(ground),
            Role::Follower(follower) => follower.next(ground),
            Role::Locker(locker) => locker.next(ground),
            Role::Noise => LaneAction::Noise,
            Role::KeyOperator => LaneAction::Ask(Request::Key(super::keys::next(ground))),
            Role::Restorer(has_paused) => match std::mem::replace(has_paused, !*has_paused) {
                true => LaneAction::Restore,
                false => LaneAction::Sleep(ground.rng.jitter(Duration::from_secs(20))),
            },
            Role::Once(once) => once.next(ground),
            Role::Kv(role) => role.next(ground),
            Role::Service(role) => role.next(ground),
            Role::ServiceSubscriber { from } => LaneAction::SubscribeToServices(*from),
            Role::Administrator(administrator) => match administrator.asks.front() {
                Some(asked) => LaneAction::Ask(asked.clone()),
                None => LaneAction::Sleep(ADMINISTRATOR_LOOKS),
            },
        }
    }

    /// Handles an outcome. Returns the delay before the next action.
    pub fn learn(&mut self, ground: &mut SimContext, asked: &Request, outcome: &Outcome) -> Duration {
        match self {
            Role::Agent { registered, ttl, .. } => match (asked, outcome) {
                (Request::Register { .. }, Outcome::Done(Reply::Heard(..))) => {
                    *registered = true;
                    ground.rng.jitter(Duration::from_millis(300))
                }
                (Request::Status { .. }, Outcome::Done(Reply::Heard(_, told))) => {
                    *ttl = Duration::from_nanos(*told);
                    ttl.mul_f64(0.1) + ground.rng.jitter(ttl.mul_f64(0.7))
                }
                (_, Outcome::Refused(_)) => {
                    *registered = false;
                    ground.rng.jitter(Duration::from_secs(1))
                }
                _ => ground.rng.jitter(Duration::from_millis(500)),
            },
            Role::Watcher { seen, .. } => {
                if let Outcome::Done(Reply::Node(index, _) | Reply::Nodes(index, _)) = outcome {
                    *seen = *index;
                }
                ground.rng.jitter(Duration::from_millis(100))
            }
            Role::Registrar { node } => {
                *node += usize::from(matches!(outcome, Outcome::Done(_)));
                ground.rng.jitter(Duration::from_millis(20))
            }
            Role::Keeper(keeper) => match asked {
                Request::Var(asked) => keeper.learn(ground, asked, outcome),
                _ => Duration::ZERO,
            },
            Role::Follower(follower) => follower.learn(ground, outcome),
            Role::Locker(locker) => match asked {
                Request::Var(asked) => locker.learn(ground, asked, outcome),
                _ => Duration::ZERO,
            },
            Role::Administrator(administrator) => {
                // A removal is asked for until the server is no member: what became of the last try may be unknown.
                let again = match (asked, outcome) {
                    (_, Outcome::Done(_)) | (Request::Transfer { .. }, _) => false,
                    (_, Outcome::Refused(text)) => !text.contains("was not found"),
                    _ => true,
                };
                if !again {
                    administrator.asks.pop_front();
                }
                // A transfer is not asked for again, whatever became of it.
                if matches!(asked, Request::Transfer { .. }) { ADMINISTRATOR_LOOKS } else { Duration::from_secs(1) }
            }
            Role::Once(once) => once.learn(ground, asked, outcome),
            Role::Kv(role) => role.learn(ground, asked, outcome),
            Role::Service(role) => role.learn(ground, outcome),
            Role::Operator => ground.rng.jitter(Duration::from_millis(1500)),
            Role::Subscriber { .. }
            | Role::ServiceSubscriber { .. }
            | Role::Noise
            | Role::Restorer(_)
            | Role::KeyOperator => ground.rng.jitter(Duration::from_secs(3)),
        }
    }
}

fn operator(ground: &mut SimContext) -> LaneAction {
    let node = ground.rng.below(ground.options.nodes as u64) as usize;
    LaneAction::Ask(match ground.rng.below(100) {
        0..12 => Request::Drain { node, nonce: ground.nonce() },
        12..22 => Request::EndDrain { node, mark: ground.rng.chance(1, 2), nonce: ground.nonce() },
        22..37 => Request::Eligibility { node, eligible: ground.rng.chance(1, 2) },
        37..43 => Request::Deregister { node },
        43..60 => Request::Get { node, min: 0, wait_nanos: 0 },
        60..75 => {
            let letters = ground.rng.below(3) as usize;
            let id = ground.fleet.get(node).map_or("", |node| node.id.as_str());
            Request::List { prefix: id.chars().take(letters).collect(), min: 0, wait_nanos: 0 }
        }
        75..92 => Request::CallNode { node, nonce: ground.nonce() },
        _ => Request::Ping,
    })
}
