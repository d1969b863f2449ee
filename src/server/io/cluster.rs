//! Outputs of the server that concern other servers, and the stored cluster metadata.

use std::sync::Arc;
use std::time::Duration;

use crate::base::metric::Metrics;
use crate::base::secret::Token;
use crate::consensus;
use crate::state::State;
use crate::wire::body::health::HealthCondition;
use crate::wire::raft::{KeyFile, SecretFile};

use super::Output;

/// A request for cluster I/O: dialling other servers, storing cluster metadata and keys, and transferring snapshots.
#[derive(Debug)]
pub enum ClusterOutput {
    /// Sends inputs to the consensus thread, ahead of any waiting proposals (R8.23).
    Consensus(Vec<consensus::Input>),
    /// Dial an address; a name is resolved each time (R8.19). Answered with
    /// [`Input::Dialled`](super::Input::Dialled) or
    /// [`Input::DialFailed`](super::Input::DialFailed).
    Dial {
        /// Identifies the dial in the reply.
        ticket: u64,
        /// `HOST:PORT`.
        address: String,
        /// Time limit for the whole dial, including name resolution.
        timeout: Duration,
    },
    /// Stores the cluster metadata durably, before anything depends on it. Answered with
    /// [`Input::ClusterKept`](super::Input::ClusterKept).
    KeepCluster(ClusterFile),
    /// Stores the cluster secret in its own file. Answered with [`Input::SecretKept`](super::Input::SecretKept).
    KeepSecret(SecretFile),
    /// Starts encoding a snapshot. Each chunk is delivered when [`ClusterOutput::NextChunk`] asks for it.
    ReadSnapshot {
        /// Identifies the snapshot.
        ticket: u64,
        /// The state to encode.
        state: Arc<State>,
        /// Number of the first chunk to deliver.
        from: u32,
    },
    /// Requests the next chunk, which arrives as [`Input::SnapshotChunk`](super::Input::SnapshotChunk).
    NextChunk {
        /// Ticket of the snapshot.
        ticket: u64,
    },
    /// Stops encoding a snapshot.
    EndSnapshot {
        /// Ticket of the snapshot.
        ticket: u64,
    },
    /// Stores a chunk of an incoming snapshot, apart from the current snapshots. Chunk 0 restarts the transfer.
    KeepChunk {
        /// Identifies the snapshot.
        ticket: u64,
        /// Number of the chunk, from 0.
        number: u32,
        /// The chunk.
        bytes: Vec<u8>,
        /// Whether this is the last chunk, which is answered with
        /// [`Input::SnapshotWhole`](super::Input::SnapshotWhole).
        last: bool,
    },
    /// Discards the stored chunks of an incoming snapshot.
    ForgetChunks {
        /// Ticket of the snapshot.
        ticket: u64,
    },
    /// Reads the files of these keys. Answered with [`Input::KeyFiles`](super::Input::KeyFiles).
    ReadKeys(Vec<String>),
    /// Undoes [`Output::ForgetKey`] for those of these keys whose files were set aside, before any later read.
    PutBackKeys(Vec<String>),
    /// Stores a key received from another server. Answered with [`Input::KeyKept`](super::Input::KeyKept).
    KeepKey {
        /// ID of the key.
        key_id: String,
        /// The file's bytes.
        secret: KeyFile,
    },
}

impl From<ClusterOutput> for Output {
    fn from(output: ClusterOutput) -> Output {
        Output::Cluster(output)
    }
}

/// Cluster metadata that a server stores outside the Raft log, in its own file in the data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterFile {
    /// ID of the server's cluster; empty until it belongs to one.
    pub(crate) cluster_id: String,
    /// Sorted IDs of the servers with which this one has committed to bootstrap; empty until it has.
    pub(crate) founders: Vec<String>,
    /// IDs and addresses of servers reached before, for finding them after a restart. Includes this server, so that it
    /// notices a change of its own address.
    pub(crate) known: Vec<(String, String)>,
    /// The reason why the cluster refused this server as a duplicate of another; empty if it has not.
    pub(crate) duplicate: String,
    /// Index up to which this server must get lost entries back before it votes; 0 if it has lost none.
    pub(crate) lost_entries: u64,
    /// This server's latest addresses, the oldest first; empty if it has never moved.
    pub(crate) addresses: Vec<String>,
}

/// Returns the ID of the cluster that `founders` bootstrap: a UUID derived from their IDs, independent of their order.
pub(crate) fn cluster_id_of(founders: &[String]) -> String {
    let mut sorted: Vec<&str> = founders.iter().map(String::as_str).collect();
    sorted.sort_unstable();
    let hash = ring::digest::digest(&ring::digest::SHA256, sorted.join("\n").as_bytes());
    let digits = hex::encode(&hash.as_ref()[..16]);
    [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-")
}

/// Exit status of a node agent that has left its cluster, and must not be restarted.
pub const LEFT: u8 = 4;

/// An order that a node agent gives the server in its process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerOrder {
    /// Treat this address as if `cluster.join` had it.
    Join(String),
    /// Give up the vote, and run on until the stop.
    Leave,
    /// Send a [`ServerReport`] with the metrics.
    Report {
        /// The number that the report repeats.
        ticket: u64,
        /// The token of the caller, which decides the services that the metrics name.
        token: Token,
    },
}

/// What a server tells the node agent in its process.
#[derive(Clone, Debug)]
pub struct ServerReport {
    pub(crate) conditions: Vec<HealthCondition>,
    /// The ticket of a [`ServerOrder::Report`], and the metrics that it has asked for.
    pub(crate) metrics: Option<(u64, Box<Metrics>)>,
}
