//! Builds the configuration from the values that were read.

use std::path::PathBuf;

use super::reader::Values;
use super::{Config, Overrides, PostgresConfig, RelayConfig, TlsConfig, Url, consul, https, placeholder};
use crate::base::service::recursion::RecursionOptions;
use crate::base::service::zone::{ZoneOptions, parse_domain};
use consul::LikeConsul;

/// Returns a path as text, or an empty string if it is not set.
pub(crate) fn path_text(path: &Option<PathBuf>) -> String {
    path.as_deref().map(|path| path.display().to_string()).unwrap_or_default()
}

/// Whether the daemon is to be a relay.
pub(super) fn is_relay(values: &Values) -> bool {
    values.text("role").as_deref() == Some("relay")
}

/// Builds the configuration from validated values and defaults.
pub(super) fn assemble(file: &str, values: &Values, overrides: &Overrides, host_name: &str) -> Config {
    let max_query_time = values.span("rpc.max_query_time");
    let tls_rpc = values.flag("tls.rpc");
    let dials = is_relay(values) && values.path("tls.ca_file").is_some();
    Config {
        name: values.text("name").unwrap_or_else(|| host_name.to_owned()),
        region: values.text("region").unwrap_or_default(),
        datacenter: values.text("datacenter").unwrap_or_default(),
        data_dir: values.path("data_dir"),
        relay: is_relay(values).then(|| RelayConfig {
            servers: values.list("relay.servers"),
            token_file: values.path("relay.token_file"),
            proxy_protocol: values.flag("relay.proxy_protocol"),
            migrate: values.flag("relay.migrate"),
            transfer_timeout: values.span("relay.transfer_timeout"),
            replay_bytes: values.size("relay.replay_buffer"),
            stale_lookups: values.flag("relay.stale_lookups"),
        }),
        node: values.node(file),
        listen_rpc: values.listen("listen.rpc"),
        listen_http: values.listen("listen.http"),
        listen_join: values.set_listen("listen.join"),
        like_consul: LikeConsul::read(values),
        initial_token_file: values.path("acl.initial_token_file"),
        given: consul::GivenSecrets::default(),
        is_half: false,
        own_server: None,
        listen_consul: values.listens("listen.consul").first().copied(),
        more_consul: values.listens("listen.consul").into_iter().skip(1).collect(),
        listen_consul_https: values.listens("listen.consul_https"),
        consul_tls: consul::ConsulTls::read(values),
        listen_dns: values.listens("listen.dns").first().copied(),
        more_dns: values.listens("listen.dns").into_iter().skip(1).collect(),
        local_networks: values.networks("consul.local_networks"),
        zone: ZoneOptions {
            domain: parse_domain(&values.text("dns.domain").unwrap_or_default()).unwrap_or_default(),
            ttl_seconds: u32::try_from(values.span("dns.ttl").as_secs()).unwrap_or(0),
            truncates: values.flag("dns.truncate"),
            is_only_passing: values.flag("dns.only_passing"),
        },
        recursion: RecursionOptions {
            recursors: values.listens("dns.recursors"),
            forward_for: values.set_networks("dns.forward_for"),
            timeout: values.span("dns.recursor_timeout"),
        },
        dns_token_file: values.path("dns.token_file"),
        consul_token_file: values.path("consul.token_file"),
        listen_unix: values.path("listen.unix"),
        proxy_protocol_from: values.networks("listen.proxy_protocol_from"),
        http_origins: values.origins("listen.http_origins"),
        ui: values.flag("listen.ui"),
        advertise_rpc: values.text("advertise.rpc"),
        advertise_http: values.text("advertise.http"),
        postgres: (values.text("cluster.engine").as_deref() == Some("postgres")).then(|| PostgresConfig {
            url: values.text("cluster.postgres.url").map(Url),
            schema: values.text("cluster.postgres.schema").unwrap_or_default(),
            lease_duration: values.span("cluster.postgres.lease_duration"),
            lease_refresh: values.span("cluster.postgres.lease_refresh"),
        }),
        bootstrap_expect: values.number("cluster.bootstrap_expect"),
        join: values.list("cluster.join"),
        secret_file: values.path("cluster.secret_file"),
        wrapping_key_file: values.path("cluster.wrapping_key_file"),
        election_timeout: values.span("cluster.election_timeout"),
        dead_server_after: values.span("cluster.dead_server_after"),
        stalled_sync: values.span("cluster.stalled_sync"),
        min_free_bytes: values.number("cluster.min_free_space"),
        digest_entries: values.number("cluster.digest_entries"),
        regions: values.lists_below("regions."),
        hold_timeout: values.span("rpc.hold_timeout"),
        max_query_time,
        // Only a default can be above the maximum here.
        default_query_time: values.span("rpc.default_query_time").min(max_query_time),
        handshake_timeout: values.span("rpc.handshake_timeout"),
        handler_threads: values.size("rpc.handler_threads"),
        max_message_bytes: values.size("rpc.max_message"),
        drain_timeout: values.span("rpc.drain_timeout"),
        pool_idle_timeout: values.span("rpc.pool_idle_timeout"),
        variables_max_size_bytes: values.size("variables.max_size"),
        history_versions: values.number("variables.history_versions"),
        history_time: values.span("variables.history_time"),
        locks_min_ttl: values.span("locks.min_ttl"),
        consul_namespace: values.text("consul.namespace").unwrap_or_default(),
        consul_max_value_bytes: values.size("consul.max_value_size"),
        events_buffer_bytes: values.size("events.buffer"),
        rpc_max_conns_per_client: values.size("limits.rpc_max_conns_per_client"),
        http_max_conns_per_client: values.size("limits.http_max_conns_per_client"),
        consul_max_conns_per_client: values.size("limits.consul_max_conns_per_client"),
        variables_per_namespace: values.number("limits.variables_per_namespace"),
        variable_bytes_per_namespace: values.number("limits.variable_bytes_per_namespace"),
        memory_bytes: values.size("limits.memory"),
        new_nodes_per_client: values.number("limits.new_nodes_per_client"),
        tls: TlsConfig {
            rpc: tls_rpc,
            http: values.flag("tls.http"),
            dials,
            ca_file: values.path("tls.ca_file"),
            cert_file: values.path("tls.cert_file"),
            key_file: values.path("tls.key_file"),
            verify_server_hostname: values.set_flag("tls.verify_server_hostname").unwrap_or(tls_rpc || dials),
            rpc_upgrade_mode: values.flag("tls.rpc_upgrade_mode"),
            crl_file: values.path("tls.crl_file"),
            verify_https_client: values.flag("tls.verify_https_client"),
            trusted_relays: values.list("tls.trusted_relays"),
            https: https::HttpsConfig::read(values),
            relay_cert_file: values.path("relay.cert_file").filter(|_| dials),
            relay_key_file: values.path("relay.key_file").filter(|_| dials),
            enrolment_dir: values.path("enrolment.dir"),
        },
        acl_enabled: values.flag("acl.enabled"),
        max_token_ttl: values.span("acl.max_token_ttl"),
        heartbeat_unlist_after: values.span("heartbeat.unlist_after"),
        heartbeat_keep_for: values.span("heartbeat.keep_for"),
        heartbeat_min_ttl: values.span("heartbeat.min_ttl"),
        heartbeat_grace: values.span("heartbeat.grace"),
        heartbeat_max_per_second: values.rate("heartbeat.max_per_second"),
        heartbeat_failover_ttl: values.span("heartbeat.failover_ttl"),
        heartbeat_purge_after: values.span("heartbeat.purge_after"),
        prometheus: values.flag("telemetry.prometheus"),
        audit_file: values.path("audit.file"),
        rotates_audit: values.flag("audit.rotate"),
        enforces_audit: values.flag("audit.enforce"),
        backup_every: values.span("backup.every"),
        backup_keep: values.size("backup.keep"),
        backup_dir: values.path("backup.dir"),
        log_filter: overrides.log.clone(),
        dev: overrides.dev,
        placeholders: values.iter().filter_map(|(name, value)| placeholder::warning(name, value)).collect(),
    }
}
