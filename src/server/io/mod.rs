//! The inputs and outputs of the server state machine: its whole interface to the I/O layer.
//!
//! The file is long because an input is understood only beside the output that it answers.

mod cluster;
mod enrolment;
mod jobs;
mod known_servers;
mod public_certificate;
mod settings;
pub(super) mod work;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use log::Level;

pub(crate) use self::jobs::{Job, JobOutcome, Work};
use crate::api::acl::jwt::keys::KeySource;
use crate::api::auth::identity::Signer;
use crate::api::service::agent_call::TokenOrders;
use crate::api::var::encryption::VariableCipher;
use crate::base::id::{CallId, ConnId};
use crate::base::time::Instant;
use crate::conn::Security;
use crate::conn::tls::TlsClient;
use crate::consensus::{Notice, Proposal};
use crate::state::State;
use crate::wire::body::consul_acl::JwtKey;
use crate::wire::raft::KeyFile;

pub use self::cluster::LEFT;
pub(crate) use self::cluster::{ClusterFile, ClusterOutput, ServerOrder, ServerReport, cluster_id_of};
pub(crate) use self::enrolment::RenewalErrorKind;
pub(crate) use self::enrolment::{HeldCertificate, RenewalError, RenewalOrder, Renewed};
pub(crate) use self::known_servers::KnownServers;
pub(crate) use self::public_certificate::PublicCertificateStatus;
pub use self::settings::Settings;
pub(crate) use self::settings::{ClusterSecrets, Relay};
pub(crate) use crate::agent::io::{NodeInput, NodeOutput, NodeSetup, Registrations};
pub(crate) use crate::base::secret::Token;

use super::tasks::backups::{BackupReport, BackupRequest};
use super::tasks::restore::backup::RestoreBackup;

/// The listener that accepted a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Listener {
    /// The RPC port, where the first byte selects the protocol.
    Rpc,
    /// The HTTP port.
    Http,
    /// The Unix domain socket for local programs, where the first byte selects RPC or HTTP.
    Local,
    /// The port for Consul's HTTP API.
    Consul,
    /// The DNS port, which has a TCP and a UDP socket.
    Dns,
    /// The port for Consul's API over TLS, which has a certificate of its own.
    ConsulHttps,
}

impl Listener {
    /// Whether the listener serves Consul's API.
    pub(crate) fn is_consul(self) -> bool {
        matches!(self, Listener::Consul | Listener::ConsulHttps)
    }
}

/// An event that the I/O layer passes to the server.
#[derive(Debug)]
pub enum Input<'a> {
    /// A connection was accepted.
    Accepted {
        /// ID of the connection, chosen by the I/O layer.
        conn: ConnId,
        /// The listener that accepted it.
        listener: Listener,
        /// Address of the peer, with an IPv4-mapped address already converted to IPv4.
        peer: SocketAddr,
    },
    /// The peer of a connection just accepted on the Unix socket runs as root or as the user of this process.
    OwnerConnected {
        /// The connection.
        conn: ConnId,
        /// The peer's user ID, as the kernel reports it.
        uid: u32,
    },
    /// Bytes arrived.
    Received {
        /// The connection they arrived on.
        conn: ConnId,
        /// The bytes, which the call consumes completely.
        bytes: &'a [u8],
    },
    /// A datagram arrived at the DNS port.
    Datagram {
        /// Number of the socket, which the response must name.
        socket: usize,
        /// Address of the sender.
        peer: SocketAddr,
        /// The address to which the datagram was sent, if the socket is bound to a wildcard.
        asked: Option<IpAddr>,
        /// The datagram.
        bytes: &'a [u8],
    },
    /// The socket of an [`Output::AskRecursor`] has received something, or has failed.
    FromRecursor {
        /// Ticket of the query.
        ticket: u64,
        /// A datagram or the next bytes of the connection, or else the failure.
        result: Result<&'a [u8], RecursorFault>,
    },
    /// The server in this node agent's process has sent a report.
    FromOwnServer(ServerReport),
    /// The peer has closed its sending half.
    Eof {
        /// The connection whose input has ended.
        conn: ConnId,
    },
    /// The socket failed, and is closed already.
    Failed {
        /// The connection that failed.
        conn: ConnId,
        /// The operating system's error message.
        error: String,
    },
    /// The connection requested by `ClusterOutput::Dial` is established. Nothing has been sent on it.
    Dialled {
        /// Ticket of the dial.
        ticket: u64,
        /// ID of the new connection.
        conn: ConnId,
        /// Address of the peer.
        peer: SocketAddr,
    },
    /// The name in a dial has these addresses. The dial goes on.
    Resolved {
        /// Ticket of the dial.
        ticket: u64,
        /// The addresses, in the order in which they are tried.
        addresses: Vec<SocketAddr>,
    },
    /// A dial failed: the name did not resolve, the connection was refused, or it timed out. No byte was sent.
    DialFailed {
        /// Ticket of the dial.
        ticket: u64,
        /// The error, worded as in Go (`dial tcp HOST:PORT: connect: connection refused`).
        error: String,
    },
    /// The write requested by `ClusterOutput::KeepCluster` is durable.
    ClusterKept,
    /// The write requested by `ClusterOutput::KeepSecret` is durable.
    SecretKept,
    /// A chunk of the snapshot of `ClusterOutput::ReadSnapshot`.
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
    /// The snapshot stored with `ClusterOutput::KeepChunk` is complete, or has failed.
    SnapshotWhole {
        /// Ticket of the snapshot.
        ticket: u64,
        /// The decoded state, or an error message.
        result: Result<Arc<State>, String>,
    },
    /// The key files requested by `ClusterOutput::ReadKeys`. Missing ones are left out.
    KeyFiles(Vec<(String, KeyFile)>),
    /// The result of `ClusterOutput::KeepKey`.
    KeyKept {
        /// ID of the key.
        key_id: String,
        /// Error message that names the file, if storing failed.
        error: Option<String>,
    },
    /// The result of [`Output::SyncAudit`].
    AuditSynced {
        /// Ticket of the sync.
        ticket: u64,
        /// Whether its lines are on disk.
        is_durable: bool,
    },
    /// The result of [`Output::Backup`].
    BackedUp(BackupReport),
    /// The result of [`Output::SaveBeforeRestore`].
    SavedBeforeRestore {
        /// The ID from the request.
        id: u64,
        /// The path of the file, or an error that names it.
        result: Result<String, String>,
    },
    /// The result of an [`Output::Node`].
    Node(NodeInput),
    /// A job has run.
    Ran {
        /// ID of the job.
        job: CallId,
        /// The handler's outcome.
        outcome: JobOutcome,
    },
    /// Notices from the consensus thread. The state they refer to is already published.
    Notices(Vec<Notice>),
    /// A proposal could not be handed to the consensus thread in time (R1.81).
    NotEnqueued {
        /// ID of the proposal.
        id: CallId,
    },
    /// This server's keys are on disk and loaded. Both fields use the key that was last requested or generated.
    Keys {
        /// Signs identities.
        signer: Arc<Signer>,
        /// Encrypts and decrypts the items of variables.
        cipher: Arc<VariableCipher>,
    },
    /// A fresh key could not be put on disk.
    NoKey {
        /// Error message that names the file.
        error: String,
    },
    /// A line of the log, for monitors; only while [`Output::Monitor`] asked for its level.
    LogLine(Arc<LogLine>),
    /// New settings that can change while running (SIGHUP).
    Reload(Box<Reload>),
    /// Renewed TLS files have been read, and no other setting.
    Certificates(Box<TlsReload>),
    /// Every reload that was asked for has ended. Holds the result of the last one: the changed keys that need a
    /// restart, or the reason for which it was refused.
    ReloadEnded(Result<Vec<String>, String>),
    /// An [`Output::ReloadServices`] has ended. Holds the node's new setup, or the reason why the old one stays.
    ServicesReloaded(Result<Arc<NodeSetup>, String>),
    /// The result of [`Output::FetchKeys`].
    KeysFetched(KeySource, Result<Vec<JwtKey>, String>),
    /// The result of [`Output::Renew`].
    Renewed(Box<Result<Renewed, RenewalError>>),
    /// SIGTERM or SIGINT: drain and stop; the second one ends at once.
    Stop,
    /// Like [`Input::Stop`], but a node agent first leaves its cluster, together with the server in its process.
    Leave,
    /// SIGPWR: the machine shuts down, so a node agent has its instances unlisted.
    MachineStops,
    /// The node agent in this server's process has given an order.
    Order(ServerOrder),
    /// SIGUSR1: dump the metrics to the log.
    DumpMetrics,
    /// All input that arrived up to this time has been passed in. Precedes an [`Input::Timeout`]: a peer that seems
    /// silent until a later deadline may have unread input. Without this input, everything counts as read.
    Heard(Instant),
    /// A connection whose requests have been deferred may have a turn. Without this input, timeouts give the turns.
    Resume {
        /// Whether the connection that had the last turn has time left.
        is_same: bool,
    },
    /// A deadline may be due.
    Timeout,
    /// Gauges that only the I/O layer can sample, every 10 s: memory, descriptors, certificate expiry.
    Process(ProcessStats),
    /// The free space on the data disk has changed markedly between two [`Input::Process`].
    DiskSpace {
        /// As `ProcessStats::disk_free_bytes`.
        free_bytes: u64,
        /// As `ProcessStats::disk_surplus_bytes`.
        surplus_bytes: u64,
    },
}

/// One line of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// Wall-clock time, in nanoseconds since the Unix epoch.
    pub(crate) unix_nanos: i64,
    /// Severity of the line.
    pub(crate) level: Level,
    /// The log target.
    pub(crate) target: String,
    /// The message.
    pub text: String,
    /// File and line.
    pub(crate) location: Option<String>,
}

/// The TLS settings that take the place of the present ones.
#[derive(Debug)]
pub struct TlsReload {
    /// RPC listener.
    pub(crate) rpc_security: Security,
    /// HTTP listener.
    pub(crate) http_security: Security,
    /// The listener of `listen.consul_https`.
    pub(crate) consul_security: Security,
    /// Rules for the certificates of callers whose calls are forwarded.
    pub(crate) certificates: crate::api::CertificatePolicy,
    /// Whether the connections that were made under the old keys, certificates and CAs must end (R1.13).
    pub(crate) tls_changed: bool,
    /// TLS configuration for dialling servers; `None` for plaintext.
    pub(crate) dial_tls: Option<TlsClient>,
}

/// The settings that SIGHUP reloads.
#[derive(Debug)]
pub struct Reload {
    /// The new value of [`Settings::config`]. The server takes only the keys that a reload applies.
    pub(crate) config: crate::config::Config,
    pub(crate) tls: TlsReload,
    /// Settings of a relay; `None` for a server.
    pub relay: Option<Relay>,
    /// The token of `dns.token_file`; empty for none.
    pub(crate) dns_token: Token,
    /// The token of `consul.token_file`; empty for none.
    pub(crate) consul_token: Token,
    /// The certificate in the new TLS settings, if the process is enrolled.
    pub enrolment: Option<HeldCertificate>,
}

/// The failure of a query to a recursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecursorFault {
    /// This process has no socket to spare.
    NoSocket,
    /// The recursor cannot be reached, for this reason.
    Unreachable(String),
}

/// Gauges of the process, sampled by the I/O layer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcessStats {
    /// Resident memory, bytes.
    pub(crate) resident_bytes: u64,
    /// Open descriptors.
    pub descriptors: u64,
    /// The number of connections that the limit on open files allows; `None` if unknown.
    pub(crate) connections_max: Option<usize>,
    /// Free inodes for the data directory, or else an agent's state directory; `None` if they have no limit.
    pub(crate) free_inodes: Option<u64>,
    /// File name and expiry time of each certificate and CA, in seconds since the Unix epoch.
    pub(crate) certificates: Vec<(String, i64)>,
    /// The other details of the TLS files in force.
    pub tls: TlsStatus,
    /// Jobs waiting for the handler pool.
    pub(crate) handler_queue: usize,
    /// Log lines lost because nobody read them.
    pub(crate) log_lines_lost: u64,
    /// Audit lines that could not be queued, written or synced.
    pub(crate) audit_lines_lost: u64,
    /// Whether the audit file refuses writes, or a write or sync has stalled.
    pub(crate) audit_is_stalled: bool,
    /// A reset index for ACL.Bootstrap. The event loop passes none here: it adds the index to each job of that method.
    pub(crate) acl_bootstrap_reset: Option<u64>,
    /// Bytes available to this process on the data directory's disk; `None` if unknown.
    pub(crate) disk_free_bytes: Option<u64>,
    /// Bytes in snapshot files other than the newest complete one.
    pub(crate) disk_surplus_bytes: u64,
    /// Whether the data directory was moved, emptied or replaced while this process uses it.
    pub(crate) data_dir_is_gone: bool,
    /// With the postgres engine: the age of the lease, and the slowest write since the last sample.
    pub database: Option<(Duration, Duration)>,
    /// The gateways of the default routes; `None` if they are unknown, or if DNS does not need them.
    pub(crate) gateways: Option<Vec<IpAddr>>,
    /// The machine's own addresses, if DNS needs them because outsiders may appear under them.
    pub(crate) own_addresses: Vec<IpAddr>,
}

/// Facts about the TLS files in force. Times are in seconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsStatus {
    /// File name and start of the validity period of each certificate and CA.
    pub(crate) starts: Vec<(String, i64)>,
    /// Time from which the own certificates are valid.
    pub(crate) valid_from: Option<i64>,
    /// Time at which the first revocation list is due to be replaced.
    pub(crate) lists_due: Option<i64>,
    /// Whether handshakes with some or all legitimate peers fail, whatever the time.
    pub(crate) fails_handshakes: bool,
    /// Whether other servers do not admit this one.
    pub(crate) bars_membership: bool,
    /// Whether the certificate is renewed automatically.
    pub(crate) is_enrolled: bool,
    /// Whether the present contents of the files are refused, so that earlier ones stay in use.
    pub(crate) has_refused_files: bool,
    /// The HTTPS certificate from a public CA.
    pub(crate) public: PublicCertificateStatus,
}

/// The work of an [`Output::ReloadServices`], besides reading the default tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServicesReload {
    pub(crate) reads_services: bool,
    /// The tokens to be stored first.
    pub(crate) tokens: TokenOrders,
}

/// An action that the server asks the I/O layer to perform.
#[derive(Debug)]
pub enum Output {
    /// Writes the bytes that [`super::Server::to_send`] has for this connection.
    Flush(ConnId),
    /// Closes a connection, either after writing its pending bytes (`linger`) or at once.
    Close {
        /// The connection to close.
        conn: ConnId,
        /// Whether to write the pending bytes first.
        linger: bool,
        /// Whether to close with an RST, for a connection from which nothing was ever read.
        abort: bool,
    },
    /// Sends a datagram from the DNS port.
    Datagram {
        /// Number of the socket at which the question arrived.
        socket: usize,
        /// The address that was asked, if the socket is bound to a wildcard.
        from: Option<IpAddr>,
        /// Address of the receiver.
        to: SocketAddr,
        /// The datagram.
        bytes: Vec<u8>,
    },
    /// Sends a query to a recursor from a new socket with a random port, which receives only from that recursor.
    /// If the ticket has a socket already, the query is sent from that one again.
    /// Answered with any number of [`Input::FromRecursor`], until [`Output::CloseRecursor`].
    AskRecursor {
        /// Identifies the query.
        ticket: u64,
        /// Address of the recursor.
        to: SocketAddr,
        /// Whether to use TCP instead of UDP.
        is_tcp: bool,
        /// The bytes to send.
        bytes: Vec<u8>,
    },
    /// Closes the socket of a query to a recursor.
    CloseRecursor {
        /// Ticket of the query.
        ticket: u64,
    },
    /// Pauses or resumes reading from a connection.
    Read {
        /// The connection to pause or resume.
        conn: ConnId,
        /// Whether to read.
        on: bool,
    },
    /// Runs a job on the handler pool. Answered with [`Input::Ran`]. Cheap jobs are run inline instead.
    Run(Job),
    /// Passes proposals to the consensus thread, waiting at most 30 s for space.
    Propose(Vec<Proposal>),
    /// Performs I/O that concerns other servers.
    Cluster(ClusterOutput),
    /// Loads the keys on disk, and generates one if there is none or `fresh` is set. Answered with [`Input::Keys`].
    MakeSigningKey {
        /// ID of the key to sign and encrypt with, instead of the first one found.
        key_id: Option<String>,
        /// Whether to generate a new key in any case.
        fresh: bool,
    },
    /// Renames the file of a deleted key, before any later read of key files, so that it is no longer loaded.
    ForgetKey {
        /// ID of the deleted key.
        key_id: String,
    },
    /// Performs I/O for the node agent of a relay.
    Node(NodeOutput),
    /// Stores the servers in the state directory of a node agent. Not answered.
    RememberServers(Box<KnownServers>),
    /// Fetches the keys of an auth method. Always answered with [`Input::KeysFetched`].
    FetchKeys {
        /// The place of the keys.
        source: KeySource,
        /// The time to wait first.
        delay: Duration,
    },
    /// Gets and stores a new certificate. Answered with [`Input::Renewed`].
    Renew(Box<RenewalOrder>),
    /// Ends the service manager's wait for the start, because the process will not serve until an operator acts.
    NeedsOperator,
    /// Writes a line to the audit log.
    Audit(String),
    /// Writes lines to the audit log, and syncs it. Answered with [`Input::AuditSynced`], unless the file hangs.
    SyncAudit {
        /// Identifies the sync in the answer.
        ticket: u64,
        /// The lines.
        lines: Vec<String>,
    },
    /// Scans the backup directory or takes a backup. Answered with [`Input::BackedUp`].
    Backup(BackupRequest),
    /// Saves the state that a restore will replace. Answered with [`Input::SavedBeforeRestore`].
    SaveBeforeRestore(Box<RestoreBackup>),
    /// Reloads the configuration, as SIGHUP does. Answered with [`Input::ReloadEnded`].
    Reload,
    /// Reads only the agent's services and default tokens again. Answered with [`Input::ServicesReloaded`].
    ReloadServices(ServicesReload),
    /// Begins a graceful shutdown, as SIGTERM does. Answered with [`Input::Stop`].
    Stop,
    /// Begins to leave the cluster. Answered with [`Input::Leave`].
    Leave,
    /// Passes an order to the server in this process, as [`Input::Order`].
    ToOwnServer(ServerOrder),
    /// Passes a report to the node agent in this process, as [`Input::FromOwnServer`].
    ToOwnAgent(ServerReport),
    /// Writes a line to the log.
    Log {
        /// Severity of the line.
        level: Level,
        /// The log target, such as `holdfast::server`.
        target: &'static str,
        /// The line.
        text: String,
    },
    /// Subscribes to log lines of this level and above, as [`Input::LogLine`]. `None` unsubscribes.
    Monitor(Option<Level>),
    /// Stops accepting connections on all listeners.
    StopAccepting,
    /// Closes the UDP sockets of the DNS port, which have stayed open for the last responses.
    CloseDns,
    /// Sends a changed status text to the service manager (`STATUS=`).
    Status(String),
    /// Reports that requests can be served (`READY=1`). Emitted once.
    Ready,
    /// Stops the threads and exits, with status 0 after a requested shutdown and 3 after a fatal error.
    Exit {
        /// The exit status.
        status: u8,
    },
}
