//! Workloads of the simulated clients. A role chooses a channel's next action and handles its outcome.

use std::collections::VecDeque;
use std::time::Duration;

use crate::state::node::NodeStatus;

use super::keepers::{Follower, Keeper, Locker};
use super::kv::KvRole;
use super::logins::JobRunner;
use super::services::ServiceRole;
use super::sessions::SessionRole;
use crate::sim::context::SimContext;
use crate::sim::history::{NodeNumber, Outcome, Reply, Request};
use crate::sim::memory::Hoarder;
use crate::sim::options::{GRACE, MIN_TTL};

/// The workload of a channel.
#[derive(Clone, Debug)]
pub(crate) enum Role {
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
    /// Fills the memory.
    Hoarder(Hoarder),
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
    /// Logs in and out.
    JobRunner(JobRunner),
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
pub(crate) struct Administrator {
    /// The queued requests, in order.
    pub asks: VecDeque<Request>,
}

/// Interval at which an administrator polls its queue.
const ADMINISTRATOR_LOOKS: Duration = Duration::from_millis(100);

/// The next action of a channel.
#[derive(Clone, Debug)]
pub(crate) enum ChannelAction {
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

/// Picks an element at random. `from` must not be empty.
pub(super) fn pick<T: Copy>(cx: &mut SimContext, from: &[T]) -> T {
    from[cx.rng.below(from.len() as u64) as usize]
}

impl Role {
    /// Chooses the next action.
    pub(crate) fn next(&mut self, cx: &mut SimContext) -> ChannelAction {
        match self {
            Role::Agent { node, registered, .. } => {
                let node = *node;
                if !*registered {
                    return ChannelAction::Ask(Request::Register { node, nonce: cx.nonce() });
                }
                match cx.rng.below(100) {
                    0..80 => ChannelAction::Ask(Request::Status { node, status: NodeStatus::Ready }),
                    80..91 => ChannelAction::Ask(Request::Emit { node, nonce: cx.nonce() }),
                    91..96 => ChannelAction::Ask(Request::Register { node, nonce: cx.nonce() }),
                    _ => ChannelAction::Sleep(cx.rng.jitter(2 * MIN_TTL + 2 * GRACE)),
                }
            }
            Role::Operator => operator(cx),
            Role::Watcher { node, seen } => {
                let wait_nanos = pick(cx, &[2, 9, 20]) * 1_000_000_000;
                let min = match cx.rng.below(20) {
                    0 => 0,
                    1 => *seen + 2,
                    _ => *seen,
                };
                match *node {
                    Some(node) => ChannelAction::Ask(Request::Get { node, min, wait_nanos }),
                    None => ChannelAction::Ask(Request::List { prefix: String::new(), min, wait_nanos }),
                }
            }
            Role::Subscriber { node, from } => ChannelAction::Subscribe { node: *node, from: *from },
            Role::Registrar { node } => match cx.fleet.get(*node) {
                Some(_) => ChannelAction::Ask(Request::Register { node: *node, nonce: cx.nonce() }),
                None => ChannelAction::Sleep(cx.options.busy),
            },
            Role::Keeper(keeper) => keeper.next(cx),
            Role::Hoarder(hoarder) => hoarder.next(cx),
            Role::Follower(follower) => follower.next(cx),
            Role::Locker(locker) => locker.next(cx),
            Role::Noise => ChannelAction::Noise,
            Role::KeyOperator => ChannelAction::Ask(Request::Key(super::keys::next(cx))),
            Role::Restorer(has_paused) => match std::mem::replace(has_paused, !*has_paused) {
                true => ChannelAction::Restore,
                false => ChannelAction::Sleep(cx.rng.jitter(Duration::from_secs(20))),
            },
            Role::JobRunner(runner) => ChannelAction::Ask(Request::Login(runner.next(cx))),
            Role::Once(once) => once.next(cx),
            Role::Kv(role) => role.next(cx),
            Role::Service(role) => role.next(cx),
            Role::ServiceSubscriber { from } => ChannelAction::SubscribeToServices(*from),
            Role::Administrator(administrator) => match administrator.asks.front() {
                Some(request) => ChannelAction::Ask(request.clone()),
                None => ChannelAction::Sleep(ADMINISTRATOR_LOOKS),
            },
        }
    }

    /// Handles an outcome. Returns the delay before the next action.
    pub(crate) fn learn(&mut self, cx: &mut SimContext, request: &Request, outcome: &Outcome) -> Duration {
        match self {
            Role::Agent { registered, ttl, .. } => match (request, outcome) {
                (Request::Register { .. }, Outcome::Done(Reply::Heard(..))) => {
                    *registered = true;
                    cx.rng.jitter(Duration::from_millis(300))
                }
                (Request::Status { .. }, Outcome::Done(Reply::Heard(_, ttl_nanos))) => {
                    *ttl = Duration::from_nanos(*ttl_nanos);
                    ttl.mul_f64(0.1) + cx.rng.jitter(ttl.mul_f64(0.7))
                }
                (_, Outcome::Refused(_)) => {
                    *registered = false;
                    cx.rng.jitter(Duration::from_secs(1))
                }
                _ => cx.rng.jitter(Duration::from_millis(500)),
            },
            Role::Watcher { seen, .. } => {
                if let Outcome::Done(Reply::Node(index, _) | Reply::Nodes(index, _)) = outcome {
                    *seen = *index;
                }
                cx.rng.jitter(Duration::from_millis(100))
            }
            Role::Registrar { node } => {
                *node += usize::from(matches!(outcome, Outcome::Done(_)));
                cx.rng.jitter(Duration::from_millis(20))
            }
            Role::Keeper(keeper) => match request {
                Request::Var(request) => keeper.learn(cx, request, outcome),
                _ => Duration::ZERO,
            },
            Role::Hoarder(hoarder) => hoarder.learn(cx, outcome),
            Role::Follower(follower) => follower.learn(cx, outcome),
            Role::Locker(locker) => match request {
                Request::Var(request) => locker.learn(cx, request, outcome),
                _ => Duration::ZERO,
            },
            Role::Administrator(administrator) => {
                // A removal is asked for until the server is no member: what became of the last try may be unknown.
                let again = match (request, outcome) {
                    (_, Outcome::Done(_)) | (Request::Transfer { .. }, _) => false,
                    (_, Outcome::Refused(text)) => !text.contains("was not found"),
                    _ => true,
                };
                if !again {
                    administrator.asks.pop_front();
                }
                // A transfer is not asked for again, whatever became of it.
                if matches!(request, Request::Transfer { .. }) { ADMINISTRATOR_LOOKS } else { Duration::from_secs(1) }
            }
            Role::JobRunner(runner) => {
                runner.learn(request, outcome);
                cx.rng.jitter(Duration::from_millis(500))
            }
            Role::Once(once) => once.learn(cx, request, outcome),
            Role::Kv(role) => role.learn(cx, request, outcome),
            Role::Service(role) => role.learn(cx, outcome),
            Role::Operator => cx.rng.jitter(Duration::from_millis(1500)),
            Role::Subscriber { .. }
            | Role::ServiceSubscriber { .. }
            | Role::Noise
            | Role::Restorer(_)
            | Role::KeyOperator => cx.rng.jitter(Duration::from_secs(3)),
        }
    }
}

fn operator(cx: &mut SimContext) -> ChannelAction {
    let node = cx.rng.below(cx.options.nodes as u64) as usize;
    ChannelAction::Ask(match cx.rng.below(100) {
        0..12 => Request::Drain { node, nonce: cx.nonce() },
        12..22 => Request::EndDrain { node, mark: cx.rng.chance(1, 2), nonce: cx.nonce() },
        22..37 => Request::Eligibility { node, eligible: cx.rng.chance(1, 2) },
        37..43 => Request::Deregister { node },
        43..60 => Request::Get { node, min: 0, wait_nanos: 0 },
        60..75 => {
            let letters = cx.rng.below(3) as usize;
            let id = cx.fleet.get(node).map_or("", |node| node.id.as_str());
            Request::List { prefix: id.chars().take(letters).collect(), min: 0, wait_nanos: 0 }
        }
        75..92 => Request::CallNode { node, nonce: cx.nonce() },
        _ => Request::Ping,
    })
}
