//! Renders the effective configuration for `/v1/agent/self`: the fields that Nomad's clients read, and holdfast's own.
//!
//! The JSON contains no secrets; keys and certificates appear only as file names. Source: Nomad
//! `command/agent/agent_endpoint.go`.

use serde_json::json;

use crate::api::operator::status::NOMAD_BUILD;
use crate::base::time::format_duration;
use crate::config::{Config, path_text};

/// Returns the configuration as JSON. `rpc` and `http` are the advertised addresses.
pub(in crate::edge) fn config_json(config: &Config, rpc: &str, http: &str, acl_enabled: bool) -> String {
    json!({
        "Addresses": { "HTTP": config.listen_http.ip().to_string(), "RPC": config.listen_rpc.ip().to_string() },
        "AdvertiseAddrs": { "HTTP": http, "RPC": rpc },
        "BindAddr": config.listen_rpc.ip().to_string(),
        "Ports": { "HTTP": config.listen_http.port(), "RPC": config.listen_rpc.port() },
        "Region": config.region,
        "Datacenter": config.datacenter,
        "NodeName": config.name,
        "DataDir": config.data_dir.as_deref().map(|path| path.display().to_string()),
        "DevMode": config.dev,
        "LogLevel": config.log_filter.as_deref().unwrap_or("info"),
        "Server": {
            "Enabled": true,
            "BootstrapExpect": config.bootstrap_expect,
            "ServerJoin": { "RetryJoin": config.join },
            "MinHeartbeatTTL": format_duration(config.heartbeat_min_ttl),
            "HeartbeatGrace": format_duration(config.heartbeat_grace),
            "MaxHeartbeatsPerSecond": config.heartbeat_max_per_second,
            "FailoverHeartbeatTTL": format_duration(config.heartbeat_failover_ttl),
            "NodeGCThreshold": format_duration(config.heartbeat_purge_after),
        },
        "Client": { "Enabled": false },
        "ACL": { "Enabled": acl_enabled },
        // The `nomad` CLI prints links to the web page where these are true.
        "UI": { "Enabled": config.ui, "ShowCLIHints": config.ui },
        "TLSConfig": {
            "EnableRPC": config.tls.rpc,
            "EnableHTTP": config.tls.http,
            "VerifyServerHostname": config.tls.verify_server_hostname,
            "RPCUpgradeMode": config.tls.rpc_upgrade_mode,
            "CAFile": path_text(&config.tls.ca_file),
            "CertFile": path_text(&config.tls.cert_file),
            "KeyFile": path_text(&config.tls.key_file),
        },
        "Telemetry": { "PrometheusMetrics": config.prometheus },
        "Limits": {
            "HTTPMaxConnsPerClient": config.http_max_conns_per_client,
            "RPCMaxConnsPerClient": config.rpc_max_conns_per_client,
        },
        "Version": {
            "Version": NOMAD_BUILD,
            "Revision": option_env!("HOLDFAST_COMMIT").unwrap_or(""),
            "VersionPrerelease": "",
            "VersionMetadata": "holdfast",
            "BuildDate": "0001-01-01T00:00:00Z",
        },
        "Holdfast": config.holdfast_json(),
    })
    .to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::config::Overrides;
    use crate::config::tests::keys::changes;

    /// Keys of a server that are not shown. The advertised addresses are shown as resolved, not as configured.
    const NOT_SHOWN: &[&str] = &[
        "role",
        "advertise.rpc",
        "advertise.http",
        "cluster.engine",
        "cluster.secret_file",
        "cluster.wrapping_key_file",
        "audit.file",
    ];

    #[test]
    fn config_json_has_the_fields_that_clients_read() {
        let text = "name = \"hf1\"\nregion = \"west\"\ndatacenter = \"dc7\"\ndata_dir = \"/var/lib/holdfast\"\n";
        let config = Config::parse("file", text, &Overrides::default(), "host").unwrap();
        let json = config_json(&config, "10.0.0.1:4647", "10.0.0.1:4646", true);
        let json: Value = serde_json::from_str(&json).unwrap();
        for (place, value) in [
            ("/Datacenter", json!("dc7")),
            ("/Region", json!("west")),
            ("/NodeName", json!("hf1")),
            ("/UI/Enabled", json!(true)),
            ("/UI/ShowCLIHints", json!(true)),
            ("/ACL/Enabled", json!(true)),
            ("/TLSConfig/EnableRPC", json!(false)),
            ("/Version/Version", json!("2.0.5")),
            ("/AdvertiseAddrs/RPC", json!("10.0.0.1:4647")),
            ("/Holdfast/HoldTimeout", json!("5s")),
        ] {
            assert_eq!(json.pointer(place), Some(&value), "{place}");
        }
    }

    #[test]
    fn every_key_is_shown() {
        let json = |config: &Config| config_json(config, "10.0.0.1:4647", "10.0.0.1:4646", config.acl_enabled);
        for (key, before, after) in changes() {
            if !key.is_of_relays() && !key.is_of_database() && !NOT_SHOWN.contains(&key.name) {
                assert_ne!(json(&before), json(&after), "give the row of {} a name in /v1/agent/self", key.name);
            }
        }
    }
}
