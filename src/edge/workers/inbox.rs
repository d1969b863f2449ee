//! Messages from other threads to the event loop: a bounded channel, and the waker that interrupts the poll.
//!
//! The loop never blocks on these channels. It drains each one in every turn, up to a limit.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_channel::{Receiver, Sender};
use mio::{Registry, Token, Waker};

use crate::api::acl::jwt::keys::KeySource;
use crate::api::auth::identity::Signer;
use crate::api::var::encryption::VariableCipher;
use crate::base::id::CallId;
use crate::edge::enrolment::renew::RenewalResult;
use crate::edge::tls::public::Reading;
use crate::edge::tls::watched;
use crate::server::io::{JobOutcome, NodeInput, ServerOrder, ServerReport};
use crate::server::tasks::backups::BackupReport;
use crate::state::State;
use crate::wire::body::consul_acl::JwtKey;
use crate::wire::raft::KeyFile;

use super::reload::{LoadedConfig, ServiceFiles};

/// Capacity of the inbox; further senders block. It is small because a message may hold a large reply, and one handler
/// per core is enough to keep the loop busy.
pub(crate) const INBOX_MESSAGES_MAX: usize = 16;

/// Wakes the event loop, with one system call for any number of wake-ups in a turn.
#[derive(Debug)]
pub(crate) struct LoopWaker {
    waker: Waker,
    woken: AtomicBool,
}

impl LoopWaker {
    /// Creates the waker of a poll. A poll may have only one.
    ///
    /// # Errors
    /// The process is out of descriptors.
    pub(crate) fn new(registry: &Registry, token: Token) -> io::Result<LoopWaker> {
        Ok(LoopWaker { waker: Waker::new(registry, token)?, woken: AtomicBool::new(false) })
    }

    /// Makes the loop check its channels. Call it after sending.
    pub(crate) fn ring(&self) {
        if !self.woken.swap(true, Ordering::SeqCst) {
            // Waking fails only when the poll is gone, and then nobody is left to be woken.
            let _ = self.waker.wake();
        }
    }

    /// Rearms the waker. The loop calls this before it drains its channels, so that any later send wakes it again.
    pub(in crate::edge) fn rearm(&self) {
        self.woken.store(false, Ordering::SeqCst);
    }
}

/// A message from another thread to the event loop.
#[derive(Debug)]
pub(crate) enum InboxMessage {
    /// A job has run.
    Ran {
        /// ID of the job.
        job: CallId,
        /// Outcome of the job.
        outcome: Box<JobOutcome>,
    },
    /// The ticket of a sync of the audit log, and whether its lines are on disk.
    AuditSynced(u64, bool),
    /// The keys of an auth method were fetched, or that failed.
    KeysFetched(KeySource, Result<Vec<JwtKey>, String>),
    /// Nothing to handle. Dropping this shows its sender that the loop has handled its earlier messages.
    Receipt(Sender<()>),
    /// A signing key was loaded or generated, or that failed.
    SigningKey {
        /// ID of the requested key.
        wanted: Option<String>,
        /// Whether a new key was requested.
        fresh: bool,
        /// The signer and the encryption keys, or an error message.
        result: Result<(Arc<Signer>, Arc<VariableCipher>), String>,
    },
    /// The system's resolver has answered for a host name that is being dialled.
    Resolved {
        /// Ticket of the dial.
        ticket: u64,
        /// At least one address, or an error worded as in Go.
        result: Result<Vec<SocketAddr>, String>,
    },
    /// The node agent in this server's process has given an order.
    Order(ServerOrder),
    /// The server in this node agent's process has sent a report.
    FromOwnServer(ServerReport),
    /// The cluster file is durable.
    ClusterKept,
    /// The cluster's secret is on disk.
    SecretKept,
    /// Contents of the requested key files.
    KeyFiles(Vec<(String, KeyFile)>),
    /// A key from another server was stored, or that failed.
    KeyKept {
        /// ID of the key.
        key_id: String,
        /// Error message, if storing failed.
        error: Option<String>,
    },
    /// A chunk of an outgoing snapshot is ready.
    SnapshotChunk {
        /// Ticket of the snapshot.
        ticket: u64,
        /// Number of the chunk, from 0.
        number: u32,
        /// The chunk.
        bytes: Vec<u8>,
        /// Whether this is the last chunk.
        last: bool,
    },
    /// An incoming snapshot is complete, or has failed.
    SnapshotWhole {
        /// Ticket of the snapshot.
        ticket: u64,
        /// The decoded state, or an error message.
        result: Result<Arc<State>, String>,
    },
    /// The successor process is ready and has this PID, or it failed.
    Succeeded(Result<u32, String>),
    /// An action of the node agent has finished.
    Node(NodeInput),
    /// A backup request has finished.
    BackedUp(Box<BackupReport>),
    /// The state before the restore with this ID has been saved in this file, or could not be.
    SavedBeforeRestore { id: u64, result: Result<String, String> },
    /// An attempt to renew the certificate has ended.
    Renewed(RenewalResult),
    /// The files of the HTTPS certificate from a public CA were read, and the others if they are watched.
    CertificatesRead(Box<(Reading, Option<[watched::Reading; 2]>)>),
    /// The configuration was reloaded, or had these errors, one per line.
    Reloaded(Result<Box<LoadedConfig>, Vec<String>>),
    /// The files of `node.services_dir` were read again, or had these errors.
    ServicesRead(Result<Box<ServiceFiles>, Vec<String>>),
}

/// Sender to the event loop's inbox. Each thread has its own clone.
#[derive(Clone, Debug)]
pub(crate) struct InboxSender {
    sender: Sender<InboxMessage>,
    waker: Arc<LoopWaker>,
}

impl InboxSender {
    /// Creates an inbox and returns its sender and receiver.
    pub(crate) fn new(waker: Arc<LoopWaker>) -> (InboxSender, Receiver<InboxMessage>) {
        let (sender, receiver) = crossbeam_channel::bounded(INBOX_MESSAGES_MAX);
        (InboxSender { sender, waker }, receiver)
    }

    /// Sends a message and wakes the loop, blocking while the inbox is full. Returns `false` if the loop has ended.
    pub(crate) fn tell(&self, what: InboxMessage) -> bool {
        let is_sent = self.sender.send(what).is_ok();
        self.waker.ring();
        is_sent
    }
}
