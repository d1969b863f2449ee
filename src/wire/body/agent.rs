//! Requests and replies of Agent.*, and of holdfast's own methods behind `/v1/agent`.
//!
//! Source: Nomad `nomad/client_agent_endpoint.go`.

use crate::wire::body::query::QueryOptions;
use crate::wire_structs;

wire_structs! {
    /// Arguments of Agent.Monitor.
    pub struct MonitorRequest {
        /// `trace` to `error`, in any case; empty means `info`.
        log_level: String = "LogLevel",
        /// Lines as JSON objects.
        log_json: bool = "LogJSON",
        /// Whether log lines include the source file and line.
        log_include_location: bool = "LogIncludeLocation",
        /// A node's log instead of a server's.
        node_id: String = "NodeID",
        /// The server to monitor: a name, an ID or `leader`; empty for the server that receives the request.
        server_id: String = "ServerID",
        /// Lines as they are, not in frames.
        plain_text: bool = "PlainText",
        ..query: QueryOptions,
    }
    /// Reply of Holdfast.Join, with the names that `/v1/agent/join` has.
    pub struct JoinResponse {
        /// Error text if no server joined.
        error: String = "error",
        /// Servers that joined.
        num_joined: u64 = "num_joined",
        /// An additional warning, if any.
        warning: String = "warning",
    }
    /// Reply of Holdfast.Reload.
    pub struct ReloadResponse {
        /// Whether the new configuration is in force.
        reloaded: bool = "Reloaded",
        /// The changed keys that take effect only after a restart.
        needs_restart: Vec<String> = "NeedsRestart",
    }
}
