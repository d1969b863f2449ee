//! Requests and replies of Operator.*, and of holdfast's own methods for operators.
//!
//! Source: Nomad `nomad/structs/operator.go`.

use crate::wire::body::query::{QueryMeta, QueryOptions, WriteMeta, WriteRequest};
use crate::wire::msgpack::{Bytes, Raw};
use crate::wire_structs;

wire_structs! {
    /// One connection.
    pub struct ConnectionStub {
        /// The other end, `ip:port`.
        peer: String = "Peer",
        /// `rpc`, `multiplex_v1`, `multiplex_v2`, `streaming`, `raft`, `http`, or `unknown` until the protocol is
        /// selected.
        protocol: String = "Protocol",
        /// Whether it is inside TLS.
        tls: bool = "TLS",
        /// Names in the verified certificate of the other end.
        certificate_names: Vec<String> = "CertificateNames",
        /// ID of the node at the other end, or empty.
        node_id: String = "NodeID",
        /// Open streams.
        streams: u64 = "Streams",
        /// Calls in flight, including parked ones.
        calls: u64 = "Calls",
    }
    /// Reply of Holdfast.Connections.
    pub struct ConnectionsResponse {
        /// The connections, in table order.
        connections: Vec<ConnectionStub> = "Connections",
        /// Total number of connections, which exceeds the list's length if it was truncated.
        total: u64 = "Total",
    }
    /// A server, as a relay sees it.
    pub struct RelayServer {
        /// The server's address.
        address: String = "Address",
        /// The server's name.
        name: String = "Name",
        /// Whether the server is available for calls.
        alive: bool = "Alive",
        /// Whether the server is the leader.
        leader: bool = "Leader",
        /// Number of calls in flight to the server.
        calls: u64 = "Calls",
        /// Number of streams that the server is serving.
        streams: u64 = "Streams",
        /// Number of nodes behind the relay that have a session at the server.
        nodes: u64 = "Nodes",
    }
    /// A stream that a relay carries.
    pub struct RelayStream {
        /// The client's address, as `ip:port`.
        client: String = "Client",
        /// Name of the streaming method.
        method: String = "Method",
        /// The server that serves the stream; empty while the stream is migrating.
        server: String = "Server",
        /// Whether the stream can resume at another server.
        moves: bool = "Moves",
        /// Index of the last entry delivered to the client; 0 if unknown.
        index: u64 = "Index",
    }
    /// Reply of Holdfast.Relay.
    pub struct RelayResponse {
        /// All servers that are known.
        servers: Vec<RelayServer> = "Servers",
        /// The streams, truncated if there are very many.
        streams: Vec<RelayStream> = "Streams",
        /// Total number of streams.
        total: u64 = "Total",
    }
    /// Argument of Holdfast.RelayMove.
    pub struct RelayMoveRequest {
        /// Address of the server to move away from.
        server: String = "Server",
        ..query: QueryOptions,
    }
    /// The autopilot configuration. Durations are in nanoseconds.
    pub struct AutopilotConfig {
        /// Remove servers that are gone.
        cleanup_dead_servers: bool = "CleanupDeadServers",
        /// Time for which a new server must be healthy before it becomes a voter.
        server_stabilization_time: i64 = "ServerStabilizationTime",
        /// Longest time without contact for which a server counts as healthy.
        last_contact_threshold: i64 = "LastContactThreshold",
        /// Entries that a healthy server may be behind.
        max_trailing_logs: u64 = "MaxTrailingLogs",
        /// Number of servers below which Nomad removes none. holdfast only stores it.
        min_quorum: u64 = "MinQuorum",
        /// Stored and returned, but not interpreted.
        enable_redundancy_zones: bool = "EnableRedundancyZones",
        /// Stored and returned, but not interpreted.
        disable_upgrade_migration: bool = "DisableUpgradeMigration",
        /// Stored and returned, but not interpreted.
        enable_custom_upgrades: bool = "EnableCustomUpgrades",
        /// Index at which the object was created.
        create_index: u64 = "CreateIndex",
        /// Index of the last modification.
        modify_index: u64 = "ModifyIndex",
    }
    /// Arguments of Operator.AutopilotSetConfiguration.
    pub struct AutopilotSetConfigRequest {
        /// Ignored.
        datacenter: String = "Datacenter",
        /// The configuration.
        config: AutopilotConfig = "Config",
        /// Whether to write only if ModifyIndex matches the stored configuration's.
        cas: bool = "CAS",
        ..write: WriteRequest,
    }
    /// Preemption, kept as given.
    pub struct PreemptionConfig {
        /// Stored and returned, but not interpreted.
        system: bool = "SystemSchedulerEnabled",
        /// Stored and returned, but not interpreted.
        sys_batch: bool = "SysBatchSchedulerEnabled",
        /// Stored and returned, but not interpreted.
        batch: bool = "BatchSchedulerEnabled",
        /// Stored and returned, but not interpreted.
        service: bool = "ServiceSchedulerEnabled",
    }
    /// The scheduler configuration. holdfast has no scheduler, and only stores it for clients.
    pub struct SchedulerConfiguration {
        /// `binpack` or `spread`.
        scheduler_algorithm: String = "SchedulerAlgorithm",
        /// Preemption.
        preemption_config: PreemptionConfig = "PreemptionConfig",
        /// Stored and returned, but not interpreted.
        memory_oversubscription_enabled: bool = "MemoryOversubscriptionEnabled",
        /// Stored and returned, but not interpreted.
        reject_job_registration: bool = "RejectJobRegistration",
        /// Stored and returned, but not interpreted.
        pause_eval_broker: bool = "PauseEvalBroker",
        /// Stored and returned, but not interpreted.
        node_limit_for_feasibility_checks: u64 = "NodeLimitForFeasibilityChecks",
        /// Index at which the object was created.
        create_index: u64 = "CreateIndex",
        /// Index of the last modification.
        modify_index: u64 = "ModifyIndex",
    }
    /// Reply of Operator.SchedulerGetConfiguration.
    pub struct SchedulerConfigurationResponse {
        /// The configuration.
        scheduler_config: Option<SchedulerConfiguration> = "SchedulerConfig",
        ..meta: QueryMeta,
    }
    /// Arguments of Operator.SchedulerSetConfiguration.
    pub struct SchedulerSetConfigurationRequest {
        /// The configuration.
        config: SchedulerConfiguration = "Config",
        /// Whether to write only if ModifyIndex matches the stored configuration's.
        cas: bool = "CAS",
        ..write: WriteRequest,
    }
    /// Reply of Operator.SchedulerSetConfiguration.
    pub struct SchedulerSetConfigurationResponse {
        /// Whether it was written.
        updated: bool = "Updated",
        ..meta: WriteMeta,
    }
    /// A server in raft's configuration.
    pub struct RaftServer {
        /// A UUID.
        id: String = "ID",
        /// Name with the region.
        node: String = "Node",
        /// `ip:port`.
        address: String = "Address",
        /// Whether the server is the leader.
        leader: bool = "Leader",
        /// Whether the server is a voter.
        voter: bool = "Voter",
        /// `3`.
        raft_protocol: String = "RaftProtocol",
        + {
            /// The last index of the server's log. Only Consul's route gets it.
            last_index: u64 = "LastIndex",
        }
    }
    /// Reply of Operator.RaftGetConfiguration.
    pub struct RaftConfigurationResponse {
        /// All servers.
        servers: Vec<RaftServer> = "Servers",
        /// Always 0, as in Nomad.
        index: u64 = "Index",
    }
    /// Arguments of which only the options of a write matter.
    pub struct WriteOnly {
        ..write: WriteRequest,
    }
    /// Arguments of Operator.SnapshotRestore.
    pub struct SnapshotRestoreRequest {
        /// Whether to restore although keys are missing. An extension.
        force: bool = "Force",
        ..write: WriteRequest,
        + {
            /// Whether a snapshot of the same cluster also brings back its policies, roles, tokens and history.
            all: bool = "All",
            /// The recovery key or the token that opens the snapshot's keys, unless the cluster has it.
            recovery_key: String = "RecoveryKey",
            /// Whether to restore without saving the present state first.
            no_backup: bool = "NoBackup",
        }
    }
    /// Reply of Operator.SnapshotRestore.
    pub struct SnapshotRestoreResponse {
        /// The harm that a successful restore may have done. An extension: `None` from a leader that does not check.
        warnings: Option<Vec<String>> = "Warnings",
        ..result: SnapshotSaveResponse,
        + {
            /// The file in which the leader has saved the state from before the restore, if it has.
            backup: Option<SnapshotBeforeRestore> = "Backup",
        }
    }
    /// The snapshot that takes a restore back.
    pub struct SnapshotBeforeRestore {
        /// Name of the server that has the file.
        server: String = "Server",
        /// Absolute path of the file.
        file: String = "File",
        /// Whether its restore needs `All`, because policies, roles, tokens or history have been replaced.
        needs_all: bool = "NeedsAll",
    }
    /// Arguments of Operator.RaftRemovePeerByID.
    pub struct RaftPeerByIdRequest {
        /// ID of the server to remove.
        id: String = "ID",
        ..write: WriteRequest,
    }
    /// Arguments of Operator.TransferLeadershipToPeer.
    pub struct RaftPeerRequest {
        /// `ip:port`.
        address: String = "Address",
        /// ID of the server, as an alternative to its address.
        id: String = "ID",
        ..write: WriteRequest,
    }
    /// A server's address and ID.
    pub struct RaftIdAddress {
        /// `ip:port`.
        address: String = "Address",
        /// A UUID.
        id: String = "ID",
    }
    /// Reply of Operator.TransferLeadershipToPeer.
    pub struct LeadershipTransferResponse {
        /// The previous leader.
        from: RaftIdAddress = "From",
        /// The new leader.
        to: RaftIdAddress = "To",
        /// Whether nothing had to be done.
        noop: bool = "Noop",
        /// Always nil.
        err: Raw = "Err",
    }
    /// The health of one server.
    pub struct ServerHealth {
        /// A UUID.
        id: String = "ID",
        /// Name with the region.
        name: String = "Name",
        /// `ip:port`.
        address: String = "Address",
        /// 1 alive, 2 leaving, 3 left, 4 failed.
        serf_status: i64 = "SerfStatus",
        /// The server's build.
        version: String = "Version",
        /// Whether the server is the leader.
        leader: bool = "Leader",
        /// Nanoseconds since it was heard.
        last_contact: i64 = "LastContact",
        /// The server's term.
        last_term: u64 = "LastTerm",
        /// The server's last index.
        last_index: u64 = "LastIndex",
        /// Whether it is healthy.
        healthy: bool = "Healthy",
        /// Whether the server is a voter.
        voter: bool = "Voter",
        /// Go's binary time at which `healthy` last changed.
        stable_since: Bytes = "StableSince",
        /// Reason that the server refuses writes or declines to lead, or empty. (A holdfast extension.)
        refuses_writes: String = "RefusesWrites",
        /// Free bytes on the server's disk; 0 if unknown. (A holdfast extension.)
        free_bytes: u64 = "FreeBytes",
        /// Free bytes below which the server refuses writes. (A holdfast extension.)
        min_free_bytes: u64 = "MinFreeBytes",
    }
    /// Reply of Operator.ServerHealth.
    pub struct OperatorHealthReply {
        /// Whether all servers are healthy.
        healthy: bool = "Healthy",
        /// Servers that may fail before nothing can be written.
        failure_tolerance: i64 = "FailureTolerance",
        /// All servers.
        servers: Vec<ServerHealth> = "Servers",
        /// The leader's id.
        leader: String = "Leader",
        /// Ids of those that vote.
        voters: Vec<String> = "Voters",
    }
    /// First message of Operator.SnapshotSave after the options, and last of Operator.SnapshotRestore.
    pub struct SnapshotSaveResponse {
        /// `sha-256=<base64>` of the archive.
        snapshot_checksum: String = "SnapshotChecksum",
        /// An HTTP status, or 0.
        error_code: i64 = "ErrorCode",
        /// Error text, or empty.
        error_msg: String = "ErrorMsg",
        ..meta: QueryMeta,
        + {
            /// Whether the archive needs a key that it does not carry. An extension.
            lacks_keys: bool = "LacksKeys",
        }
    }
    /// Reply of `Holdfast.AgentSelf`: what `/v1/agent/self` shows.
    pub struct AgentSelfResponse {
        /// JSON: the configuration in force, without secrets.
        config_json: String = "ConfigJSON",
        /// JSON: statistics, as groups of strings.
        stats_json: String = "StatsJSON",
    }
}
