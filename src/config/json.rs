//! Shows the settings as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Config, path_text};
use crate::base::time::format_duration;

impl Config {
    /// Returns the `Holdfast` object of `/v1/agent/self`: the settings that Nomad does not have, without secrets.
    pub(crate) fn holdfast_json(&self) -> Value {
        let mut json = json!({
            "Version": env!("CARGO_PKG_VERSION"),
            "HoldTimeout": format_duration(self.hold_timeout),
            "UnlistAfter": format_duration(self.heartbeat_unlist_after),
            "KeepFor": format_duration(self.heartbeat_keep_for),
            "MaxQueryTime": format_duration(self.max_query_time),
            "DefaultQueryTime": format_duration(self.default_query_time),
            "ProxyProtocolFrom": self.proxy_protocol_from.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "HTTPOrigins": self.http_origins.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "UI": self.ui,
            "HandshakeTimeout": format_duration(self.handshake_timeout),
            "HandlerThreads": self.handler_threads,
            "MaxMessageBytes": self.max_message_bytes,
            "DrainTimeout": format_duration(self.drain_timeout),
            "VariablesMaxBytes": self.variables_max_size_bytes,
            "LocksMinTTL": format_duration(self.locks_min_ttl),
            "MaxTokenTTL": format_duration(self.max_token_ttl),
            "ConsulAddress": self.listen_consul.map(|address| address.to_string()),
            "ConsulMaxConnsPerClient": self.consul_max_conns_per_client,
            "ConsulMaxValueSize": self.consul_max_value_bytes,
            "ConsulNamespace": self.consul_namespace,
            "DNSAddress": self.listen_dns.map(|address| address.to_string()),
            "DNSTokenFile": path_text(&self.dns_token_file),
            "VariablesPerNamespace": self.variables_per_namespace,
            "VariableBytesPerNamespace": self.variable_bytes_per_namespace,
            "NewNodesPerClient": self.new_nodes_per_client,
            "MemoryBytes": self.memory_bytes,
            "EventsBufferBytes": self.events_buffer_bytes,
            "CRLFile": path_text(&self.tls.crl_file),
            "VerifyHTTPSClient": self.tls.verify_https_client,
            "TrustedRelays": self.tls.trusted_relays,
            "ElectionTimeout": format_duration(self.election_timeout),
            "DeadServerAfter": format_duration(self.dead_server_after),
            "StalledSync": format_duration(self.stalled_sync),
            "MinFreeBytes": self.min_free_bytes,
            "DigestEntries": self.digest_entries,
            "PoolIdleTimeout": format_duration(self.pool_idle_timeout),
            "BackupEvery": format_duration(self.backup_every),
            "BackupKeep": self.backup_keep,
            "BackupDir": path_text(&self.backup_dir),
            "Node": self.node.to_json(),
            "Regions": self.regions.iter().cloned().collect::<BTreeMap<_, _>>(),
        });
        // More fields in the macro would exceed the compiler's limit on recursion.
        json["ConsulAddresses"] = self.consul_addresses().iter().map(ToString::to_string).collect();
        json["ConsulHTTPSAddresses"] = self.listen_consul_https.iter().map(ToString::to_string).collect();
        json["ConsulCertFile"] = json!(path_text(&self.consul_tls.cert_file));
        json["ConsulKeyFile"] = json!(path_text(&self.consul_tls.key_file));
        json["ConsulClientCAFile"] = json!(path_text(&self.consul_tls.client_ca_file));
        json["JoinAddress"] = self.listen_join.map(|address| address.to_string()).into();
        json["Admit"] = format!("{:?}", self.like_consul.admit).to_lowercase().into();
        json["CountAny"] = self.like_consul.counts_any.into();
        json["ConsulOpen"] = self.like_consul.is_open.into();
        json["ConsulDefaultPolicy"] = if self.like_consul.allows_by_default { "allow" } else { "deny" }.into();
        json["ConsulUI"] = self.like_consul.has_ui.into();
        json["ConsulStartEmpty"] = self.like_consul.may_start_empty.into();
        json["InitialTokenFile"] = json!(path_text(&self.initial_token_file));
        json["VariablesHistoryVersions"] = self.history_versions.into();
        json["VariablesHistoryTime"] = format_duration(self.history_time).into();
        json["AuditRotate"] = self.rotates_audit.into();
        json["AuditEnforce"] = self.enforces_audit.into();
        json["ConsulLocalNetworks"] = self.local_networks.iter().map(ToString::to_string).collect();
        json["DNSAddresses"] = self.dns_addresses().iter().map(ToString::to_string).collect();
        json["DNSDomain"] = self.zone.domain.as_str().into();
        let networks = self.recursion.forward_for.as_ref();
        json["DNSForwardFor"] = networks.map(|all| all.iter().map(ToString::to_string).collect::<Value>()).into();
        json["DNSRecursors"] = self.recursion.recursors.iter().map(ToString::to_string).collect();
        json["DNSRecursorTimeout"] = format_duration(self.recursion.timeout).into();
        json["DNSTTL"] = format_duration(Duration::from_secs(self.zone.ttl_seconds.into())).into();
        json["DNSTruncate"] = self.zone.truncates.into();
        json["DNSOnlyPassing"] = self.zone.is_only_passing.into();
        json["ConsulTokenOnlyForHTTPS"] = self.like_consul.token_only_for_https.into();
        json["ConsulTokenFile"] = json!(path_text(&self.consul_token_file));
        json["HTTPNames"] = json!(self.tls.https.names);
        json["HTTPCertFile"] = json!(path_text(&self.tls.https.cert_file));
        json["HTTPKeyFile"] = json!(path_text(&self.tls.https.key_file));
        json["EnrolmentDir"] = json!(path_text(&self.tls.enrolment_dir));
        json
    }
}
