//! Fills in the summary that `holdfastd --dev` prints once it is ready.

use std::env;

use crate::config::Config;
use crate::edge::net::listener::ListenSocket;
use crate::edge::workers::dev_start::DevStart;
use crate::edge::workers::logging::Logs;
use crate::server::io::{Listener, Settings};

use super::listeners::addresses_of;

/// Shortens the log of a development server, unless the user has chosen what is logged.
pub(super) fn begin(config: &Config, logs: &Logs) {
    if !config.dev || config.log_filter.is_some() || env::var_os("RUST_LOG").is_some_and(|filter| !filter.is_empty()) {
        return;
    }
    let data = if config.data_dir.is_some() { "" } else { " Its data is removed when it stops." };
    let title = format!("holdfast {} is running for development.{data}", env!("CARGO_PKG_VERSION"));
    logs.shorten(DevStart::new(&title, if config.is_half { 2 } else { 1 }));
}

/// Adds the addresses of one event loop that a user needs.
pub(super) fn add(config: &Config, settings: &Settings, listeners: &[(Listener, ListenSocket)], logs: &Logs) {
    let Some(summary) = logs.dev_start() else { return };
    let first = |listener| addresses_of(listeners, listener).into_iter().next();
    // An agent beside a server has these two ports too, but only repeats the server there.
    if !(config.is_half && settings.relay.is_some()) {
        let scheme = if settings.http_security.tls.is_some() { "https" } else { "http" };
        let (name, path) = if config.ui { ("Web page", "/ui/") } else { ("HTTP API", "") };
        if let Some(at) = first(Listener::Http) {
            summary.add(name, &format!("{scheme}://{at}{path}"));
        }
        if let Some(at) = first(Listener::Rpc) {
            summary.add("Command line", &format!("holdfast --address {at} status"));
        }
    }
    if let Some(at) = first(Listener::Consul) {
        summary.add("Consul's API", &format!("http://{at}"));
    }
    if let Some(at) = first(Listener::ConsulHttps) {
        summary.add("Consul's API", &format!("https://{at}"));
    }
    if let Some(at) = first(Listener::Dns) {
        summary.add("DNS", &at.to_string());
    }
}
