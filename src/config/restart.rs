//! Names the keys that differ between two configurations and that a reload cannot apply.

use super::Config;

impl Config {
    /// Returns the keys that take effect only at a start and whose values differ in `other`. A name that ends with a
    /// dot stands for a table.
    pub(crate) fn keys_needing_restart(&self, other: &Config) -> Vec<&'static str> {
        macro_rules! differing {
            ($($key:literal $($field:ident)+,)*) => { [$(($key, $(self.$field != other.$field)||+),)*] };
        }
        let keys = differing! {
            "name" name, "region" region, "datacenter" datacenter, "data_dir" data_dir,
            "listen.rpc" listen_rpc, "listen.http" listen_http, "listen.unix" listen_unix, "listen.join" listen_join,
            "listen.consul" listen_consul more_consul, "consul.namespace" consul_namespace,
            "consul.max_value_size" consul_max_value_bytes, "consul.local_networks" local_networks,
            "listen.http_origins" http_origins, "listen.ui" ui, "listen.dns" listen_dns more_dns,
            "listen.consul_https" listen_consul_https,
            "advertise.rpc" advertise_rpc, "advertise.http" advertise_http,
            "cluster." postgres bootstrap_expect join secret_file election_timeout dead_server_after stalled_sync
                min_free_bytes digest_entries,
            "cluster.wrapping_key_file" wrapping_key_file,
            "regions." regions,
            "rpc.hold_timeout" hold_timeout, "rpc.max_query_time" max_query_time,
            "rpc.default_query_time" default_query_time, "rpc.handshake_timeout" handshake_timeout,
            "rpc.handler_threads" handler_threads, "rpc.max_message" max_message_bytes,
            "rpc.drain_timeout" drain_timeout, "rpc.pool_idle_timeout" pool_idle_timeout,
            "variables.max_size" variables_max_size_bytes, "locks.min_ttl" locks_min_ttl,
            "variables.history_versions" history_versions, "variables.history_time" history_time,
            "events.buffer" events_buffer_bytes,
            "limits.variables_per_namespace" variables_per_namespace,
            "limits.variable_bytes_per_namespace" variable_bytes_per_namespace,
            "limits.new_nodes_per_client" new_nodes_per_client, "limits.memory" memory_bytes,
            "acl.enabled" acl_enabled, "acl.max_token_ttl" max_token_ttl,
            "acl.initial_token_file" initial_token_file,
            "heartbeat." heartbeat_unlist_after heartbeat_keep_for,
            "heartbeat." heartbeat_min_ttl heartbeat_grace heartbeat_max_per_second heartbeat_failover_ttl,
            "heartbeat.purge_after" heartbeat_purge_after,
            "telemetry.prometheus" prometheus, "audit.file" audit_file, "backup.dir" backup_dir,
            "audit.enforce" enforces_audit,
            "audit.rotate" rotates_audit,
        };
        let role = ("role", self.relay.is_some() != other.relay.is_some());
        let (like, other_like) = (&self.like_consul, &other.like_consul);
        let nested = [
            ("cluster.count_any", like.counts_any != other_like.counts_any),
            ("cluster.admit", like.admit != other_like.admit),
            ("cluster.secret_file", self.given.cluster != other.given.cluster),
            ("acl.initial_token_file", self.given.initial != other.given.initial),
            ("consul.open", like.is_open != other_like.is_open),
            ("consul.default_policy", like.allows_by_default != other_like.allows_by_default),
            ("consul.ui", like.has_ui != other_like.has_ui),
            ("consul.start_empty", like.may_start_empty != other_like.may_start_empty),
            ("dns.domain", self.zone.domain != other.zone.domain),
            ("dns.ttl", self.zone.ttl_seconds != other.zone.ttl_seconds),
            ("dns.truncate", self.zone.truncates != other.zone.truncates),
            ("dns.only_passing", self.zone.is_only_passing != other.zone.is_only_passing),
            ("consul.token_only_for_https", like.token_only_for_https != other_like.token_only_for_https),
            ("node.enabled", self.node.enabled != other.node.enabled),
            ("node.state_dir", self.node.state_dir != other.node.state_dir),
            ("node.address", self.node.address != other.node.address),
            ("node.pool", self.node.pool != other.node.pool),
        ];
        keys.into_iter().chain([role]).chain(nested).filter(|(_, differs)| *differs).map(|(key, _)| key).collect()
    }
}
