//! Builds the settings of a server or relay from the configuration, the host and the bound listeners.

use std::io::Read;
use std::time::Duration;

use log::{info, warn};

use crate::api::shares::Shares;
use crate::base::host::{Host, loopback_names};
use crate::base::id::ReplicaId;
use crate::config::Config;
use crate::conn;
use crate::mux::session;
use crate::server::port::{Belonging, ClusterFile, Listener, Settings};

use super::config_json::config_json;
use super::daemon::host_name;
use super::doors::Ear;
use super::listeners::address_of;
use super::own_address::dialable;
use super::reload::Reloaded;
use super::{entropy, relay};

const LOG_TARGET: &str = "holdfast::edge::settings";

/// Incomplete requests of all streams of a connection together.
const PARTIAL_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Replies that a connection's peer has not read.
const UNSENT_BYTES_MAX: usize = 4 * 1024 * 1024;
const HTTP_HEAD_BYTES_MAX: usize = 16 * 1024;
const HTTP_BODY_BYTES_MAX: usize = 16 * 1024 * 1024;
const HTTP_HEAD_TIMEOUT: Duration = Duration::from_secs(10);
const HTTP_BODY_TIMEOUT: Duration = Duration::from_secs(60);
const HTTP_IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the settings, without those that come from a server's disk.
///
/// # Errors
/// A listener has no address, a token cannot be read, or the system's random number generator fails.
pub(super) fn settings(
    config: &Config,
    loaded: &Reloaded,
    server_id: String,
    seed: u64,
    listeners: &[(Listener, Ear)],
) -> Result<Settings, String> {
    let advertised = |given: &Option<String>, listener| {
        if let Some(address) = given {
            return Ok(address.clone());
        }
        let bound = address_of(listeners, listener)?;
        let told = dialable(bound).unwrap_or_else(|| {
            warn!(
                target: LOG_TARGET,
                "no address to advertise instead of {bound}: set advertise.rpc and advertise.http"
            );
            bound
        });
        if told != bound {
            info!(target: LOG_TARGET, "advertising the address of the default route instead of {bound}: {told}");
        }
        Ok::<_, String>(told.to_string())
    };
    let (rpc, http) =
        (advertised(&config.advertise_rpc, Listener::Rpc)?, advertised(&config.advertise_http, Listener::Http)?);
    Ok(Settings {
        name: config.name.clone(),
        server_id,
        region: config.region.clone(),
        datacenter: config.datacenter.clone(),
        bootstrap_expect: config.bootstrap_expect,
        relay: config.relay.as_ref().map(relay::settings).transpose()?,
        join: config.join.clone(),
        regions: config.regions.clone(),
        replica: ReplicaId(0),
        cluster: ClusterFile::default(),
        belonging: Belonging::default(),
        dial_tls: loaded.tls.dial.clone(),
        dead_server_after: config.dead_server_after,
        election_timeout: config.election_timeout,
        // A log that is stored in a database needs no free space here.
        min_free_bytes: if config.postgres.is_some() { 0 } else { config.min_free_bytes },
        shares_log: config.postgres.is_some(),
        digest_entries: config.digest_entries,
        pool_idle_timeout: config.pool_idle_timeout,
        conn: conn_limits(config),
        rpc_security: loaded.tls.rpc.clone(),
        http_security: loaded.tls.http.clone(),
        verify_tls_names: config.tls.checks_names(),
        rpc_max_conns_per_client: config.rpc_max_conns_per_client,
        http_max_conns_per_client: config.http_max_conns_per_client,
        proxy_protocol_from: config.proxy_protocol_from.clone(),
        http_names: own_names(config, [&rpc, &http]),
        http_origins: config.http_origins.clone(),
        ui: config.ui,
        hold_timeout: config.hold_timeout,
        max_query_time: config.max_query_time,
        default_query_time: config.default_query_time,
        drain_timeout: config.drain_timeout,
        heartbeat_min_ttl: config.heartbeat_min_ttl,
        heartbeat_grace: config.heartbeat_grace,
        heartbeat_max_per_second: config.heartbeat_max_per_second,
        heartbeat_failover_ttl: config.heartbeat_failover_ttl,
        events_buffer_bytes: config.events_buffer_bytes,
        prometheus: config.prometheus,
        seed,
        entropy: crate::api::secrets::Entropy(entropy::bytes()?),
        acl_enabled: config.acl_enabled,
        variables_max_bytes: config.variables_max_size_bytes,
        locks_min_ttl: config.locks_min_ttl,
        shares: Shares {
            variables: config.variables_per_namespace,
            variable_bytes: config.variable_bytes_per_namespace,
            new_nodes: config.new_nodes_per_client,
        },
        audit: config.audit_file.is_some(),
        backup_every: config.backup_every,
        backup_keep: config.backup_keep,
        config_json: config_json(config, &rpc, &http, config.acl_enabled).into(),
        advertise_rpc: rpc,
        advertise_http: http,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    })
}

/// Bytes that are read of the hosts file, and names that are taken from it: lists of blocked sites make it long.
const HOSTS_FILE_BYTES_MAX: u64 = 64 * 1024;
const HOSTS_FILE_NAMES_MAX: usize = 256;

/// Returns the names of this server: its own, the host's, those that the hosts file maps to loopback addresses, and the
/// advertised hosts.
fn own_names(config: &Config, advertised: [&str; 2]) -> Vec<Host> {
    let machine = host_name();
    let names = [config.name.as_str(), &machine].into_iter().filter_map(Host::parse);
    let hosts = advertised.into_iter().filter_map(Host::parse_with_port).map(|(host, _)| host);
    let mut file = Vec::new();
    // Without it there are only fewer names.
    let _ = std::fs::File::open("/etc/hosts").and_then(|hosts| hosts.take(HOSTS_FILE_BYTES_MAX).read_to_end(&mut file));
    let file = String::from_utf8_lossy(&file);
    names.chain(hosts).chain(loopback_names(&file).take(HOSTS_FILE_NAMES_MAX)).collect()
}

fn conn_limits(config: &Config) -> conn::Limits {
    conn::Limits {
        handshake_timeout: config.handshake_timeout,
        max_message_bytes: config.max_message_bytes,
        max_partial_bytes: PARTIAL_BYTES_MAX.max(config.max_message_bytes),
        max_unsent_bytes: UNSENT_BYTES_MAX,
        idle_streams: 64,
        max_raft_unsent_bytes: 8 * 1024 * 1024,
        mux: session::Limits::default(),
        http_max_head_bytes: HTTP_HEAD_BYTES_MAX,
        http_max_body_bytes: HTTP_BODY_BYTES_MAX,
        http_head_timeout: HTTP_HEAD_TIMEOUT,
        http_body_timeout: HTTP_BODY_TIMEOUT,
        http_idle_timeout: HTTP_IDLE_TIMEOUT,
        http_uploads: &[("PUT", "/v1/operator/snapshot"), ("POST", "/v1/operator/snapshot")],
    }
}
