//! The history of a simulation: the clients' requests and replies, with their times. The simulator records it and the
//! checkers read it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;
use crate::state::node::NodeStatus;
use crate::wire::body::session::SessionKey;

use super::agents::Machines;
use super::clients::kv::{KvReply, KvRequest};
use super::clients::logins::LoginRequest;
use super::clients::services::{ServiceReply, ServiceRequest};
use super::clients::sessions::{SessionOp, Stamped};
use super::clients::variables::{VarReply, VarRequest};
use super::host::machine::HostNumber;
use super::invariants::Reign;
use super::samples::Sample;

/// Index of a node in the simulated fleet.
pub(crate) type NodeNumber = usize;

/// Index of an operation in the history.
pub(crate) type OperationId = usize;

/// A request that changes the keyring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRequest {
    /// Keyring.Rotate.
    Rotate {
        /// Whether to re-encrypt all variables.
        full: bool,
    },
    /// Keyring.Delete of the key with this ID.
    Remove(String),
}

/// The request of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Status.Ping.
    Ping,
    /// Node.Register; the nonce lies in the node's Meta.
    Register {
        /// The target node.
        node: NodeNumber,
        /// Identifies the write in the log.
        nonce: u64,
    },
    /// Node.UpdateStatus.
    Status {
        /// The target node.
        node: NodeNumber,
        /// The new status.
        status: NodeStatus,
    },
    /// Node.EmitEvents with one event; the nonce is its message.
    Emit {
        /// The target node.
        node: NodeNumber,
        /// Identifies the write in the log.
        nonce: u64,
    },
    /// Node.UpdateDrain with a strategy; the nonce lies in its Meta.
    Drain {
        /// The target node.
        node: NodeNumber,
        /// Identifies the write in the log.
        nonce: u64,
    },
    /// Node.UpdateDrain without a strategy.
    EndDrain {
        /// The target node.
        node: NodeNumber,
        /// MarkEligible.
        mark: bool,
        /// Identifies the write in the log.
        nonce: u64,
    },
    /// Node.UpdateEligibility.
    Eligibility {
        /// The target node.
        node: NodeNumber,
        /// The new eligibility.
        eligible: bool,
    },
    /// Node.Deregister.
    Deregister {
        /// The target node.
        node: NodeNumber,
    },
    /// Node.GetNode.
    Get {
        /// The node to read.
        node: NodeNumber,
        /// MinQueryIndex.
        min: u64,
        /// MaxQueryTime, nanoseconds.
        wait_nanos: u64,
    },
    /// Node.List of the nodes whose IDs have a prefix.
    List {
        /// The ID prefix.
        prefix: String,
        /// MinQueryIndex.
        min: u64,
        /// MaxQueryTime, nanoseconds.
        wait_nanos: u64,
    },
    /// ClientStats.Stats, which goes on to the node; it answers with its id and the nonce.
    CallNode {
        /// The node to call.
        node: NodeNumber,
        /// The value that the node must echo.
        nonce: u64,
    },
    /// Operator.TransferLeadershipToPeer.
    Transfer {
        /// Host of the new leader.
        to: HostNumber,
    },
    /// Operator.RaftRemovePeerByID.
    Remove {
        /// Host of the server to remove.
        host: HostNumber,
    },
    /// A request that changes the keyring.
    Key(KeyRequest),
    /// A login, a logout, or the set-up of their auth method.
    Login(LoginRequest),
    /// A request about variables or locks.
    Var(VarRequest),
    /// A variable write with a session ID and sequence number.
    Stamped(Stamped),
    /// A request that opens, keeps alive or closes a session.
    Session(SessionOp),
    /// A request about Consul's keys or sessions.
    Kv(KvRequest),
    /// A request about services.
    Service(ServiceRequest),
    /// The server's own write after a node missed its heartbeat.
    Expire {
        /// The node to mark down.
        node: NodeNumber,
        /// The write applies only if the node still has this ModifyIndex.
        expected: u64,
    },
    /// The server's own write when a drain has nothing left to move.
    DrainComplete {
        /// The drained node.
        node: NodeNumber,
    },
    /// The effect of a restore on one node. Its reply is that of a read right after it.
    Restore {
        /// The node that the restore changed.
        node: NodeNumber,
    },
}

impl Request {
    /// Returns the single node that the request concerns, if any.
    pub fn node(&self) -> Option<NodeNumber> {
        match self {
            Request::Ping
            | Request::Login(_)
            | Request::List { .. }
            | Request::Var(_)
            | Request::Transfer { .. }
            | Request::Remove { .. } => None,
            Request::Stamped(_) | Request::Session(_) | Request::Key(_) | Request::Kv(_) | Request::Service(_) => None,
            Request::Register { node, .. }
            | Request::Status { node, .. }
            | Request::Emit { node, .. }
            | Request::Drain { node, .. }
            | Request::EndDrain { node, .. }
            | Request::Eligibility { node, .. }
            | Request::Deregister { node }
            | Request::Get { node, .. }
            | Request::CallNode { node, .. }
            | Request::Expire { node, .. }
            | Request::Restore { node }
            | Request::DrainComplete { node } => Some(*node),
        }
    }

    /// Returns whether the request may change nodes, variables, services, or Consul's keys and sessions.
    pub fn writes(&self) -> bool {
        match self {
            Request::Var(request) => request.writes(),
            Request::Kv(request) => !matches!(request, KvRequest::Read { .. } | KvRequest::Guard { .. }),
            Request::Service(request) => !matches!(request, ServiceRequest::Read { .. }),
            Request::Ping | Request::Get { .. } | Request::List { .. } | Request::CallNode { .. } => false,
            // These requests change who is a member, and nothing that anybody reads.
            Request::Transfer { .. } | Request::Remove { .. } | Request::Session(_) => false,
            Request::Key(_) | Request::Login(_) => false,
            _ => true,
        }
    }

    /// Returns the nonce that the request's log entry carries.
    pub fn nonce(&self) -> Option<u64> {
        match self {
            Request::Register { nonce, .. }
            | Request::Emit { nonce, .. }
            | Request::Drain { nonce, .. }
            | Request::EndDrain { nonce, .. } => Some(*nonce),
            _ => None,
        }
    }

    /// Returns the longest time that the request allows the server to block.
    pub fn wait(&self) -> Duration {
        match self {
            Request::Var(request) => request.wait(),
            Request::Kv(request) => request.wait(),
            request => request.query().map_or(Duration::ZERO, |(_, nanos)| Duration::from_nanos(nanos / 16 * 17)),
        }
    }

    /// MinQueryIndex and MaxQueryTime in nanoseconds of a read.
    pub fn query(&self) -> Option<(u64, u64)> {
        match self {
            Request::Get { min, wait_nanos, .. } | Request::List { min, wait_nanos, .. } => Some((*min, *wait_nanos)),
            Request::Var(request) => request.query(),
            Request::Service(ServiceRequest::Read { min, wait_nanos, .. }) => Some((*min, *wait_nanos)),
            _ => None,
        }
    }
}

/// A node as a reply showed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The node's status.
    pub status: NodeStatus,
    /// Whether work may be placed on it.
    pub(crate) eligible: bool,
    /// Whether the node is draining.
    pub(crate) draining: bool,
    /// Index of its first registration.
    pub create_index: u64,
    /// Index of its last change.
    pub modify_index: u64,
}

/// The decoded reply to an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// An answer whose body does not matter.
    Fine,
    /// A write, at this index; 0 when nothing was written.
    Written(u64),
    /// A heartbeat or a registration: the index as above, and the TTL in nanoseconds.
    Heard(u64, u64),
    /// One node, or none, and the index.
    Node(u64, Option<Seen>),
    /// A reply about variables or locks.
    Var(VarReply),
    /// A reply about Consul's keys or sessions.
    Kv(KvReply),
    /// A reply about services.
    Service(ServiceReply),
    /// An opened session: its ID and key. The key is empty if the reply has none.
    Session(u64, SessionKey),
    /// The secret of a new token.
    Secret(String),
    /// Nodes by number, and the index.
    Nodes(u64, BTreeMap<NodeNumber, Seen>),
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation has not ended.
    Pending,
    /// The operation succeeded with this reply.
    Done(Reply),
    /// The server replied with this error text.
    Refused(String),
    /// The connection ended first.
    Unknown,
    /// No reply came in time, although the connection was intact.
    TimedOut,
}

/// One operation.
#[derive(Clone, Debug)]
pub struct Operation {
    /// Number of the client, or `usize::MAX` for the server's own writes.
    pub client: usize,
    /// Number of the server process that was running.
    pub incarnation: usize,
    /// The request.
    pub request: Request,
    /// Time of the request.
    pub invoked: Instant,
    /// Time at which the operation ended; the end of the simulation if it never did.
    pub returned: Instant,
    /// The outcome.
    pub outcome: Outcome,
}

/// A document of an event stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Document {
    /// Time of arrival.
    pub at: Instant,
    /// Log index of the document.
    pub index: u64,
    /// Kind, key and payload hash of each event.
    pub events: Vec<(String, String, u64)>,
    /// First and last index of an announced gap.
    pub(crate) gap: Option<(u64, u64)>,
}

/// One event stream, as its subscriber saw it.
#[derive(Clone, Debug)]
pub(crate) struct Subscription {
    /// Number of the client.
    pub client: usize,
    /// Number of the server process that was running.
    pub(crate) incarnation: usize,
    /// The node it was limited to.
    pub node: Option<NodeNumber>,
    /// Whether it was limited to the topic of services.
    pub(crate) of_services: bool,
    /// The index asked for.
    pub from: i64,
    /// Time of the request.
    pub(crate) opened: Instant,
    /// Arrival time of the first message, if any.
    pub(crate) begun: Option<Instant>,
    /// The documents received.
    pub documents: Vec<Document>,
    /// Time at which the stream ended; `None` while it is open.
    pub(crate) ended: Option<Instant>,
    /// Whether the client ended the stream, on a link that was intact until then.
    pub(crate) whole: bool,
}

/// The record of one server process, from start to exit.
#[derive(Clone, Debug, Default)]
pub struct ProcessRecord {
    /// The host that the process ran on.
    pub(crate) host: HostNumber,
    /// Time at which the process started.
    pub(crate) started: Instant,
    /// Time at which the process reported that it was ready.
    pub ready: Option<Instant>,
    /// Time at which the process was asked to stop.
    pub(crate) stopping: Option<Instant>,
    /// Time at which the process ended.
    pub(crate) ended: Option<Instant>,
    /// Time at which each entry was applied, by index.
    pub(crate) applied: BTreeMap<u64, Instant>,
    /// Times at which the process heard from the server that it considered the leader.
    pub(crate) heard: Vec<Instant>,
    /// Intervals in which the event loop considered itself the leader.
    pub(crate) led: Vec<(Instant, Option<Instant>)>,
    /// Intervals in which the process reported a health condition.
    pub(crate) unwell: Vec<(Instant, Option<Instant>)>,
    /// Times at which the process learned that a critical shortage of disk space had ended.
    pub(crate) shortage_ends: Vec<Instant>,
    /// Whether the process is the relay of the clients.
    pub(crate) is_relay: bool,
}

/// The complete record of a simulation.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Ids of nodes.
    pub nodes: Vec<String>,
    /// The machines that run the node agent.
    pub(super) machines: Machines,
    /// Operations, in order of their requests.
    pub operations: Vec<Operation>,
    /// Event streams, in the order they were opened.
    pub(crate) subscriptions: Vec<Subscription>,
    /// The API indexes of the snapshots for which an operator has asked to restore the tokens too.
    pub(super) restores_of_all: Vec<u64>,
    /// Server processes, in the order they started.
    pub incarnations: Vec<ProcessRecord>,
    /// Leadership periods, in the order they began.
    pub reigns: Vec<Reign>,
    /// Intervals from each injected fault to the expected recovery. Empty with a single server.
    pub(crate) troubles: Vec<(Instant, Instant)>,
    /// Whether all faults are changes of the leader, with several seconds between them.
    pub(crate) only_leaders_change: bool,
    /// Process pauses: host, start and end.
    pub(crate) pauses: Vec<(HostNumber, Instant, Instant)>,
    /// Each setting of a wall clock: the host, the time, and the new offset in nanoseconds.
    pub(crate) calendars: Vec<(HostNumber, Instant, i64)>,
    /// The state of the world at regular intervals.
    pub(super) samples: Vec<Sample>,
    /// The clients that connect only to an agent, and the host of that agent.
    pub(crate) agent_clients: BTreeMap<usize, HostNumber>,
    /// Number of hosts that may run a server.
    pub(crate) servers: usize,
    /// Whether there are several servers.
    pub(crate) is_cluster: bool,
    /// Violations found during the run, such as bytes that no server should send.
    pub violations: Vec<String>,
}

/// The client number under which the server's own writes are recorded.
pub(crate) const SERVER: usize = usize::MAX;

impl History {
    /// Records the start of an operation sent to the process `incarnation`.
    pub(crate) fn ask(&mut self, client: usize, incarnation: usize, now: Instant, request: Request) -> OperationId {
        let outcome = Outcome::Pending;
        let returned = Instant::from_nanos(u64::MAX);
        self.operations.push(Operation { client, incarnation, request, invoked: now, returned, outcome });
        self.operations.len() - 1
    }

    /// Returns the process on a host that a request sent now can reach: the running one, or else the next.
    pub(crate) fn current_incarnation(&self, host: HostNumber) -> usize {
        let runs = |incarnation: &&(usize, &ProcessRecord)| incarnation.1.host == host && incarnation.1.ended.is_none();
        self.incarnations
            .iter()
            .enumerate()
            .rev()
            .find(|incarnation| runs(&incarnation))
            .map_or(self.incarnations.len(), |(number, _)| number)
    }

    /// Records the outcome of an operation, unless it already has one.
    pub fn end(&mut self, id: OperationId, now: Instant, outcome: Outcome) {
        if let Some(operation) = self.operations.get_mut(id)
            && operation.outcome == Outcome::Pending
        {
            operation.returned = now;
            operation.outcome = outcome;
        }
    }

    /// Counts the operations that satisfy `is`.
    pub fn count(&self, is: impl Fn(&Operation) -> bool) -> usize {
        self.operations.iter().filter(|operation| is(operation)).count()
    }

    /// Returns whether the interval is free of injected faults and of their recovery periods.
    pub(crate) fn is_calm(&self, from: Instant, to: Instant) -> bool {
        !self.troubles.iter().any(|(begin, end)| *begin <= to && from <= *end)
    }

    /// Whether the same server led all the time.
    pub(crate) fn is_one_reign(&self, from: Instant, to: Instant) -> bool {
        let all = |reign: &&Reign| reign.from <= from && reign.to.is_none_or(|end| end >= to);
        !self.is_cluster || self.reigns.iter().any(|reign| all(&reign))
    }

    /// Returns the number of the node with this ID.
    pub(crate) fn number(&self, id: &str) -> Option<NodeNumber> {
        self.nodes.iter().position(|known| known == id)
    }
}
