//! Builds the settings of a server or relay from the configuration, the host and the bound listeners.

use std::net::{IpAddr, SocketAddr};

use log::{Level, log};

use crate::api::auth::secrets::Entropy;
use crate::base::host::{Host, loopback_names};
use crate::config::Config;
use crate::server::io::{Listener, Settings};

use super::config_json::config_json;
use super::host_name;
use super::listeners::address_of;
use crate::edge::kubernetes::pod_name::PodName;
use crate::edge::net::listener::ListenSocket;
use crate::edge::net::own_address::{Advertised, route_source};
use crate::edge::sys::{entropy, hosts_file, memory_limit};
use crate::edge::workers::handler_pool::thread_count;
use crate::edge::workers::reload::LoadedConfig;

/// Returns the settings, without those that come from a server's disk.
///
/// # Errors
/// A listener has no address, a token cannot be read, or the system's random number generator fails.
pub(in crate::edge) fn settings(
    config: &Config,
    loaded: &LoadedConfig,
    server_id: String,
    seed: u64,
    listeners: &[(Listener, ListenSocket)],
) -> Result<Settings, String> {
    let advertised = |key: &str, given: &Option<String>, listener| {
        if let Some(address) = given {
            return Ok(address.clone());
        }
        let bound = address_of(listeners, listener)?;
        let Some(chosen) = Advertised::instead_of(bound) else { return Ok(bound.to_string()) };
        let level = if chosen.is_doubtful() { Level::Warn } else { Level::Info };
        log!(level, "{key} is not set: advertising {chosen}");
        Ok::<_, String>(chosen.address.to_string())
    };
    let rpc = advertised("advertise.rpc", &config.advertise_rpc, Listener::Rpc)?;
    let http = advertised("advertise.http", &config.advertise_http, Listener::Http)?;
    let share = match (config.is_half, &config.relay) {
        (false, _) => memory_limit::Share::All,
        (true, None) => memory_limit::Share::Server,
        (true, Some(_)) => memory_limit::Share::Agent,
    };
    let has_consul = listeners.iter().any(|(listener, _)| listener.is_consul());
    Ok(Settings {
        server_id,
        memory_bytes: memory_limit::effective(config.memory_bytes, thread_count(config.handler_threads), share),
        initial_token: loaded.initial_token.clone(),
        dns_token: loaded.dns_token.clone(),
        consul_token: loaded.consul_token.clone(),
        enrolment: loaded.enrolment.clone(),
        relay: loaded.relay.clone()?,
        dial_tls: loaded.tls.dial.clone(),
        certificates: loaded.tls.policy.clone(),
        rpc_security: loaded.tls.rpc.clone(),
        http_security: loaded.tls.http.clone(),
        consul_security: loaded.consul_security.clone(),
        http_names: own_names(config, [&rpc, &http]),
        config_json: config_json(config, &rpc, &http, config.acl_enabled).into(),
        consul_host: if has_consul { reachable_host(config, &rpc) } else { String::new() },
        dns_address: config.listen_dns.first().and_then(|first| match first.ip() {
            ip if ip.is_unspecified() => reachable_host(config, &rpc).parse().ok(),
            ip => Some(ip),
        }),
        advertise_rpc: rpc,
        advertise_http: http,
        ..Settings::from_config(config, seed, Entropy(entropy::bytes()?))
    })
}

/// Returns the host at which other machines reach this one, given the advertised RPC address. A relay usually listens
/// on loopback, so its address is the one from which it reaches its servers.
fn reachable_host(config: &Config, rpc: &str) -> String {
    if let Some(address) = config.node.address {
        return address.to_string();
    }
    let parse = |address: &str| address.parse::<SocketAddr>().ok().map(|address| address.ip().to_canonical());
    let Some(own) = parse(rpc) else { return rpc.rsplit_once(':').map_or(rpc, |(host, _)| host).to_owned() };
    let relay = config.relay.as_ref().filter(|_| own.is_loopback() && config.advertise_rpc.is_none());
    let routed = relay.and_then(|relay| {
        match relay.servers.iter().filter_map(|one| parse(one)).min_by_key(IpAddr::is_loopback) {
            Some(server) => route_source(server).ok(),
            None => Advertised::instead_of(SocketAddr::from(([0; 4], 0))).map(|chosen| chosen.address.ip()),
        }
    });
    routed.unwrap_or(own).to_string()
}

/// Names that are taken from the hosts file: lists of blocked sites make it long.
const HOSTS_FILE_NAMES_MAX: usize = 256;

/// Returns the names of this server: its own, the host's, those that the hosts file maps to loopback addresses, the
/// advertised hosts, and under `holdfastd agent` the name of its pod's Service.
fn own_names(config: &Config, advertised: [&str; 2]) -> Vec<Host> {
    let machine = host_name();
    let names = [config.name.as_str(), &machine].into_iter().filter_map(Host::parse);
    let hosts = advertised.into_iter().filter_map(Host::parse_with_port).map(|(host, _)| host);
    // No other SERVICE.NAMESPACE counts, because namespaces such as `dev` are public domains too.
    let service = config.is_open.then(PodName::of_this_pod).flatten().and_then(|pod| Host::parse(&pod.service));
    let file = hosts_file::read();
    names.chain(hosts).chain(service).chain(loopback_names(&file).take(HOSTS_FILE_NAMES_MAX)).collect()
}
