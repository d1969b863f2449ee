//! The table of all metrics, with their names in Nomad's dotted form and in Prometheus' form.

mod values;

pub(crate) use self::values::{Metrics, Value};

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A value that only increases.
    Counter,
    /// A value that can rise and fall.
    Gauge,
    /// A distribution of durations or sizes.
    Histogram,
}

/// The description of a metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// Dotted name, used in JSON and in the log dump.
    pub name: &'static str,
    /// Prometheus name, following its linter's rules: base units, and `_total` for counters.
    pub prometheus: &'static str,
    /// Type of the metric.
    pub kind: Kind,
    /// The name of its label, where it has one. The names of several labels, and their texts, are joined by commas.
    pub label: Option<&'static str>,
    /// Help text for Prometheus and holdfast-metrics(7), which makes sense alone.
    pub help: &'static str,
}

impl Metric {
    /// Returns whether the metric's unit is bytes. A histogram's unit is otherwise seconds.
    pub(crate) fn is_in_bytes(&self) -> bool {
        self.prometheus.ends_with("_bytes")
    }
}

macro_rules! metrics {
    ($($id:ident: $kind:ident $name:literal $prometheus:literal $label:expr, $help:literal;)*) => {
        /// A metric's identity.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[allow(missing_docs)]
        pub enum Id { $($id),* }

        /// Every metric, in the order of `Id`.
        pub static ALL: &[(Id, Metric)] = &[$((Id::$id, Metric {
            name: $name,
            prometheus: $prometheus,
            kind: Kind::$kind,
            label: $label,
            help: $help,
        })),*];
    };
}

metrics! {
    RpcAcceptConn: Counter "holdfast.rpc.accept_conn" "holdfast_rpc_connections_accepted_total" None,
        "RPC connections accepted.";
    RpcRejectConn: Counter "holdfast.rpc.reject_conn" "holdfast_rpc_connections_rejected_total" None,
        "RPC connections refused because a client or load balancer had reached its connection limit.";
    RpcRaftHandoff: Counter "holdfast.rpc.raft_handoff" "holdfast_rpc_raft_handoffs_total" None,
        "Connections that began with Raft's first byte.";
    RpcRequest: Counter "holdfast.rpc.request" "holdfast_rpc_requests_total" None,
        "Calls served, whatever their result.";
    RpcRequestError: Counter "holdfast.rpc.request_error" "holdfast_rpc_request_errors_total" None,
        "Calls that were undecodable or named no known method.";
    RpcQuery: Counter "holdfast.rpc.query" "holdfast_rpc_queries_total" None,
        "Reads executed, counting each run of a blocking query.";
    RpcQueryShared: Counter "holdfast.rpc.query_shared" "holdfast_rpc_queries_shared_total" None,
        "Queries answered with the result of an identical query.";
    RpcCrossRegion: Counter "holdfast.rpc.cross-region" "holdfast_rpc_cross_region_requests_total" Some("region"),
        "Calls passed on to another region.";
    Forwarded: Counter "holdfast.forward.calls" "holdfast_forwarded_calls_total" Some("outcome"),
        "Calls forwarded to a server: ok, error, unsent, lost or timeout.";
    Migrations: Counter "holdfast.conn_migration.attempted" "holdfast_conn_migrations_total" None,
        "Attempts to move an event stream, a blocking query or a node's session to another server.";
    MigrationsDone: Counter "holdfast.conn_migration.success" "holdfast_conn_migrations_done_total" None,
        "Attempts to move that ended at a different server.";
    MigrationsPut: Counter "holdfast.conn_migration.error_recoverable" "holdfast_conn_migrations_put_off_total" None,
        "Attempts to move that failed, or ended at the same server, without the client noticing.";
    MigrationsLost: Counter "holdfast.conn_migration.error_fatal" "holdfast_conn_migrations_failed_total" None,
        "Moves that were given up with an error for the client.";
    MigrationTime: Histogram "holdfast.conn_migration.attempted.latency" "holdfast_conn_migration_duration_seconds" Some("outcome"),
        "Duration of moves to another server: success or failure.";
    MigrationSize: Histogram "holdfast.conn_migration.transfer_response.message_size"
        "holdfast_conn_migration_message_size_bytes" Some("kind"),
        "Size of moved requests: stream, query or node_session.";
    RelayStaleLookups: Counter "holdfast.relay.stale_lookups" "holdfast_relay_stale_lookups_total" Some("outcome"),
        "Lookups of services that the servers did not answer in time, by what they got: stale, cached, failed.";
    DnsAnswers: Counter "holdfast.dns.answers" "holdfast_dns_answers_total" Some("outcome"),
        "DNS responses: current, old, failed or denied for a service, forwarded or forward_failed outside the zone, \
         and other for any other question.";
    DnsRecursorQueries: Counter "holdfast.dns.recursor_queries" "holdfast_dns_recursor_queries_total" Some("outcome"),
        "Queries for recursors: answered, servfail, timeout or error, and over_limit or paused if they were not sent.";
    RelayLookupCacheBytes: Gauge "holdfast.relay.lookup_cache_bytes" "holdfast_relay_lookup_cache_bytes" None,
        "Size of the results of lookups that this relay keeps. Bytes.";
    RelayNodes: Gauge "holdfast.relay.nodes" "holdfast_relay_nodes" None,
        "Nodes behind this relay that have a session at a server.";
    RelayNodeRegistered: Gauge "holdfast.relay.node_registered" "holdfast_relay_node_registered" None,
        "1 if this relay has registered its machine as a node and holds that node, otherwise 0.";
    RelayChecksFailing: Gauge "holdfast.relay.checks_failing" "holdfast_relay_checks_failing" Some("service"),
        "Instances on this machine whose check fails, by NAMESPACE/NAME.";
    RelayProbes: Counter "holdfast.relay.probes" "holdfast_relay_probes_total" Some("outcome"),
        "Probes of the checks on this machine, by result: passed, failed.";
    ForwardRetry: Counter "holdfast.forward.retry" "holdfast_forwarded_calls_retried_total" None,
        "Calls retried because the first attempt certainly changed nothing.";
    OutcomeUnknown: Counter "holdfast.forward.outcome_unknown" "holdfast_forwarded_writes_unknown_total" None,
        "Forwarded writes whose leader was lost before it answered.";
    Stamped: Counter "holdfast.session.stamped" "holdfast_session_stamped_total" None,
        "Writes that arrived without a client session, and that this server numbered in its own session.";
    SessionRepeats: Counter "holdfast.session.repeats" "holdfast_session_repeats_total" None,
        "Repeated writes that got their stored answer.";
    Sessions: Gauge "holdfast.session.open" "holdfast_sessions" None,
        "Client sessions, including the servers' own.";
    SessionAnswerBytes: Gauge "holdfast.session.answer_bytes" "holdfast_session_answer_bytes" None,
        "Size of the answers that are kept for sessions until they are acknowledged.";
    SessionsExpired: Counter "holdfast.session.expired" "holdfast_sessions_expired_total" None,
        "Client sessions that this server ended for lack of renewal.";
    Holds: Counter "holdfast.forward.holds" "holdfast_holds_total" None,
        "Times that a request was made to wait for a leader.";
    PoolOpen: Gauge "holdfast.pool.open" "holdfast_pool_connections" None,
        "Pooled connections, over which calls are forwarded to other servers.";
    PoolIdle: Gauge "holdfast.pool.idle" "holdfast_pool_connections_idle" None,
        "Pooled connections that no call uses.";
    PoolWaiting: Gauge "holdfast.pool.waiting" "holdfast_pool_waiting_calls" None,
        "Calls and streams that wait for a pooled connection.";
    PoolDial: Counter "holdfast.pool.dial" "holdfast_pool_dials_total" None,
        "Attempts to open a pooled connection.";
    PoolCheck: Counter "holdfast.pool.check" "holdfast_pool_checks_total" None,
        "Checks of a pooled connection before its use.";
    PoolCheckDead: Counter "holdfast.pool.check_dead" "holdfast_pool_checks_failed_total" None,
        "Checks that found a pooled connection dead.";
    PoolRetry: Counter "holdfast.pool.retry" "holdfast_pool_retries_total" None,
        "Calls safely repeated after their connection was lost.";
    PoolFresh: Counter "holdfast.pool.fresh" "holdfast_pool_fresh_total" None,
        "Calls that were lost twice and went over a connection dialled after that.";
    PoolDiscard: Counter "holdfast.pool.discard" "holdfast_pool_discards_total" Some("reason"),
        "Connections removed from the pool.";
    StreamingRequest: Counter "holdfast.streaming_rpc.request" "holdfast_streaming_rpc_requests_total" None,
        "Streaming calls served.";
    StreamingRequestError: Counter "holdfast.streaming_rpc.request_error"
        "holdfast_streaming_rpc_request_errors_total" None,
        "Streaming calls that could not be read or named no method.";
    HttpAcceptConn: Counter "holdfast.http.accept_conn" "holdfast_http_connections_accepted_total" None,
        "HTTP connections accepted.";
    HttpRejectConn: Counter "holdfast.http.reject_conn" "holdfast_http_connections_rejected_total" None,
        "HTTP connections refused because a client or load balancer had reached its connection limit.";
    ProxyReject: Counter "holdfast.proxy.reject" "holdfast_proxy_headers_rejected_total" None,
        "Connections closed for a missing, invalid or late PROXY header.";
    HttpRequest: Counter "holdfast.http.request" "holdfast_http_requests_total" None,
        "HTTP requests that could be read.";
    HttpAnswer: Counter "holdfast.http.answer" "holdfast_http_answers_total" Some("class"),
        "Answers to HTTP requests by class of status: 2xx, 3xx, 4xx, 5xx.";
    AgentSilences: Counter "holdfast.heartbeat.silent" "holdfast_agent_silences_total" None,
        "Times that an agent fell silent for longer than heartbeat.unlist_after.";
    HeartbeatInvalidate: Counter "holdfast.heartbeat.invalidate" "holdfast_heartbeats_missed_total" None,
        "Nodes marked down because no heartbeat came in time.";
    FullestNamespace: Gauge "holdfast.namespace.fullest" "holdfast_namespace_fullest_ratio" None,
        "The fraction of its quota that the fullest namespace uses.";
    DataBytes: Gauge "holdfast.data.bytes" "holdfast_data_bytes" None,
        "Estimated memory of the stored data, in bytes.";
    DataSpace: Gauge "holdfast.data.room" "holdfast_data_room_bytes" None,
        "Memory that the data may take, in bytes: 3/8 of limits.memory at the member that has least.";
    DataFill: Gauge "holdfast.data.fill" "holdfast_data_fill_ratio" None,
        "The fraction of its allowed memory that the data takes.";
    LockGraces: Counter "holdfast.locks.graces" "holdfast_lock_graces_total" None,
        "Times that this server began to lead and gave all held locks their grace.";
    LocksExpired: Counter "holdfast.locks.expired" "holdfast_locks_expired_total" None,
        "Locks that this server ended because they were not renewed in time.";
    KvSessionsExpired: Counter "holdfast.kv.sessions.expired" "holdfast_kv_sessions_expired_total" None,
        "Consul sessions that this server ended because they were not renewed in time.";
    Refused: Counter "holdfast.rpc.refused" "holdfast_rpc_refusals_total" Some("reason"),
        "Calls and streams refused for lack of permission.";
    LogSuppressed: Counter "holdfast.log.suppressed" "holdfast_log_lines_suppressed_total" None,
        "Log lines left out by the rate limit of their cause.";
    LogLost: Gauge "holdfast.log.lost" "holdfast_log_lines_lost" None,
        "Log lines dropped because standard error was not read.";
    AuditLines: Counter "holdfast.audit.lines" "holdfast_audit_lines_total" None,
        "Lines given to the audit log.";
    AuditLost: Gauge "holdfast.audit.lost" "holdfast_audit_lines_lost" None,
        "Lines of the audit log that could not be written, or for which there was no room.";
    HandlerPanic: Counter "holdfast.handler.panic" "holdfast_handler_panics_total" None,
        "Handlers that crashed from a bug.";
    HandlerOverload: Counter "holdfast.handler.overload" "holdfast_handler_overloads_total" None,
        "Calls refused because the queue of the handler pool was full.";
    BudgetBytes: Gauge "holdfast.budget.bytes" "holdfast_budget_bytes" Some("part"),
        "Memory claimed for requests and replies in flight, in bytes, by part.";
    BudgetWaiting: Gauge "holdfast.budget.waiting" "holdfast_budget_waiting" None,
        "Requests and replies that wait for memory.";
    BudgetRefused: Counter "holdfast.budget.refused" "holdfast_budget_refusals_total" None,
        "Calls refused and transfers ended for lack of memory.";
    EventsDropped: Counter "holdfast.events.dropped" "holdfast_events_dropped_total" None,
        "Events that left the buffer to make room.";
    EventsGap: Counter "holdfast.events.gap" "holdfast_events_gaps_total" None,
        "Times that a subscriber was told that it had missed events.";
    SnapshotSaved: Counter "holdfast.snapshot.saved" "holdfast_snapshots_saved_total" None,
        "Snapshots given to operators.";
    SnapshotRestored: Counter "holdfast.snapshot.restored" "holdfast_snapshots_restored_total" None,
        "Snapshots that this server restored as the leader.";
    BackupTaken: Counter "holdfast.backup.taken" "holdfast_backups_taken_total" None,
        "Backups taken, read back from disk and found good.";
    BackupFailed: Counter "holdfast.backup.failed" "holdfast_backup_failures_total" None,
        "Failures to take a backup snapshot or to examine the backup directory.";
    BackupAge: Gauge "holdfast.backup.age" "holdfast_backup_age_seconds" None,
        "Age of the newest good backup snapshot, or 0 if there is none.";
    BackupSize: Gauge "holdfast.backup.size" "holdfast_backup_size_bytes" None,
        "Size of the newest good backup snapshot.";
    BackupKept: Gauge "holdfast.backup.kept" "holdfast_backups" None,
        "Good regular backups in the directory, as they were last read back.";
    BackupDamaged: Gauge "holdfast.backup.damaged" "holdfast_backups_damaged" None,
        "Damaged backups in the directory, as they were last read back.";
    Connections: Gauge "holdfast.connections" "holdfast_connections" Some("protocol"),
        "Open connections.";
    ConnectionsMax: Gauge "holdfast.connections_max" "holdfast_connections_max" None,
        "Connections that clients may have open, by limits.memory and the limit on open files.";
    Streams: Gauge "holdfast.streams" "holdfast_streams" None,
        "Open streams of multiplexed connections.";
    Calls: Gauge "holdfast.calls" "holdfast_calls_in_flight" None,
        "Calls in progress, including calls that wait.";
    Parked: Gauge "holdfast.parked" "holdfast_parked_queries" None,
        "Blocking queries that wait for a change.";
    ParkedGroups: Gauge "holdfast.parked.groups" "holdfast_parked_query_groups" None,
        "Blocking queries that wait for a change, counting identical ones once.";
    Held: Gauge "holdfast.held" "holdfast_held_requests" None,
        "Requests that wait for a leader.";
    ForwardedInFlight: Gauge "holdfast.forwarded" "holdfast_forwarded_in_flight" None,
        "Calls passed on to a node or another server and not answered yet.";
    Subscribers: Gauge "holdfast.events.subscribers" "holdfast_event_subscribers" None,
        "Open event streams.";
    EventsBuffered: Gauge "holdfast.events.buffered" "holdfast_events_buffered" None,
        "Events held for subscribers.";
    EventsBufferedBytes: Gauge "holdfast.events.buffered_bytes" "holdfast_events_buffered_bytes" None,
        "Bytes of events held for subscribers.";
    Locks: Gauge "holdfast.locks" "holdfast_locks_held" None,
        "Locks that are held, their delay included.";
    LockWaiters: Gauge "holdfast.locks.waiters" "holdfast_lock_waiters" None,
        "Calls that wait at this server for their turn at a lock.";
    Variables: Gauge "holdfast.variables" "holdfast_variables" None,
        "Variables.";
    Versions: Gauge "holdfast.variables.versions" "holdfast_variable_versions" None,
        "Versions in the history of variables.";
    HistoryBytes: Gauge "holdfast.variables.history_bytes" "holdfast_variable_history_bytes" None,
        "Estimated memory of the history of variables.";
    VersionsDropped: Gauge "holdfast.variables.versions_dropped" "holdfast_variable_versions_dropped" None,
        "Earlier values of variables that the cluster has dropped before their time, for lack of room.";
    KvKeys: Gauge "holdfast.kv.keys" "holdfast_kv_keys" None,
        "Consul keys.";
    KvBytes: Gauge "holdfast.kv.bytes" "holdfast_kv_bytes" None,
        "Bytes of the names and the encrypted values of Consul keys.";
    KvHeld: Gauge "holdfast.kv.held" "holdfast_kv_keys_held" None,
        "Consul keys that a session holds.";
    KvSessions: Gauge "holdfast.kv.sessions" "holdfast_kv_sessions" None,
        "Consul sessions.";
    HandlerQueue: Gauge "holdfast.handler.queue" "holdfast_handler_queue_jobs" None,
        "Jobs that wait for a handler thread.";
    LongestTurn: Gauge "holdfast.loop.longest_turn" "holdfast_loop_longest_turn_seconds" None,
        "Processor time of the longest turn of the event loop since the metrics were last requested, seconds.";
    AgentsHeard: Gauge "holdfast.heartbeat.agents" "holdfast_agents_heard" None,
        "Agents whose pings reach the leader.";
    HeartbeatActive: Gauge "holdfast.heartbeat.active" "holdfast_heartbeat_timers" None,
        "Nodes whose heartbeat is awaited by this leader.";
    Nodes: Gauge "holdfast.nodes" "holdfast_nodes" None,
        "Registered nodes.";
    NodesReady: Gauge "holdfast.nodes.ready" "holdfast_nodes_ready" None,
        "Registered nodes whose status is ready.";
    NodesSilent: Gauge "holdfast.nodes.silent" "holdfast_nodes_silent" None,
        "Nodes that are still ready, although their agent is silent or stopped.";
    ServiceInstances: Gauge "holdfast.service.instances" "holdfast_service_instances" Some("status"),
        "Instances of services by status: passing, failing, node-down, draining.";
    ServicesUnavailable: Gauge "holdfast.service.unavailable" "holdfast_services_unavailable" None,
        "Services that have no listed instance.";
    ServiceUnlisted: Gauge "holdfast.service.unlisted" "holdfast_service_unlisted_instances" Some("namespace,service"),
        "Unhealthy instances, for up to 200 services that have any and that the caller may list, first those without a \
         healthy one. The sum of all others is under *.";
    ServiceListed: Gauge "holdfast.service.listed" "holdfast_service_listed_instances" Some("namespace,service"),
        "Healthy instances of the services that holdfast_service_unlisted_instances names.";
    NodeConns: Gauge "holdfast.node_conns" "holdfast_node_connections" None,
        "Connections that lead to a node.";
    RaftApplied: Gauge "holdfast.raft.applied_index" "holdfast_raft_applied_index" None,
        "Index of the last entry applied.";
    RaftTerm: Gauge "holdfast.raft.term" "holdfast_raft_term" None,
        "The current term.";
    DiskFree: Gauge "holdfast.disk.free" "holdfast_disk_free_bytes" None,
        "Free space on the data directory's disk.";
    DiskFloor: Gauge "holdfast.disk.min_free" "holdfast_disk_min_free_bytes" None,
        "Free space below which this server refuses writes, or 0 if that check is off.";
    WritesRefused: Gauge "holdfast.disk.writes_refused" "holdfast_disk_writes_refused" None,
        "1 while this server refuses writes because it lacks disk space, or because a majority of the servers do.";
    LeaseAge: Gauge "holdfast.database.lease_age" "holdfast_database_lease_age_seconds" None,
        "Time since this server renewed its PostgreSQL lease, or 0 if the server has no lease.";
    DatabaseWrite: Gauge "holdfast.database.write" "holdfast_database_write_seconds" None,
        "Duration of the slowest write to PostgreSQL since the metrics were last requested.";
    RaftDiverged: Gauge "holdfast.raft.diverged" "holdfast_raft_diverged" None,
        "1 once this server's state was found to differ from that of the others.";
    Leader: Gauge "holdfast.raft.leader" "holdfast_raft_is_leader" None,
        "1 while this server leads and serves consistent reads.";
    Health: Gauge "holdfast.health" "holdfast_health" None,
        "0 while this server has no health condition, 1 while it is degraded, 2 while it is unavailable.";
    HealthCondition: Gauge "holdfast.health.condition" "holdfast_health_condition" Some("condition"),
        "1 while a condition makes this server degraded, 2 while it makes it unavailable, 0 once it has ended.";
    CertificateExpiry: Gauge "holdfast.tls.certificate_expiry" "holdfast_tls_certificate_expiry_timestamp_seconds"
        Some("file"),
        "Unix time at which a certificate or CA expires.";
    CertificateStart: Gauge "holdfast.tls.certificate_start" "holdfast_tls_certificate_start_timestamp_seconds"
        Some("file"),
        "Unix time at which a certificate or CA becomes valid.";
    ListsDue: Gauge "holdfast.tls.crl_next_update" "holdfast_tls_crl_next_update_timestamp_seconds" None,
        "When the first revocation list is due to be replaced, seconds since the Unix epoch; 0 without a list.";
    ReloadFailed: Gauge "holdfast.config.reload_failed" "holdfast_config_reload_failed" None,
        "1 if the last reload was refused, so that older settings and certificates are in force.";
    MemberHealthy: Gauge "holdfast.member.healthy" "holdfast_member_healthy" Some("member"),
        "On the leader: 1 for each member of the cluster that is healthy, 0 for each other one.";
    Resident: Gauge "holdfast.process.resident" "holdfast_process_resident_memory_bytes" None,
        "Resident memory.";
    Descriptors: Gauge "holdfast.process.descriptors" "holdfast_process_open_fds" None,
        "Open file descriptors.";
    CallTime: Histogram "holdfast.rpc.call_time" "holdfast_rpc_call_duration_seconds" Some("class"),
        "Time to answer a call, without the wait of a blocking query.";
}

impl Id {
    /// Returns the metric's description.
    pub fn metric(self) -> &'static Metric {
        &ALL[self as usize].1
    }
}
