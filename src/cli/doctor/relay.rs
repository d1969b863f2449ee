//! The checks that only a relay needs: its own token, the warnings about its settings, and who holds its ports.

use serde_json::Value;

use crate::cli::web;
use crate::client;
use crate::edge::node;
use crate::edge::workers::reload::relay_settings;
use crate::wire::body::query::GenericRequest;
use crate::wire::methods::{self};

use super::finding::Finding;
use super::ports::Holder;
use super::settings::key_finding;
use super::{InspectedServer, WAIT_MAX};

/// Checks the token file and the settings. Finds nothing for a server.
///
/// Whether the servers accept the token is among the conditions of the running relay.
pub(super) fn check(server: &InspectedServer) -> Vec<Finding> {
    let Some(relay) = &server.config.relay else { return Vec::new() };
    let warning = |text| Finding::warn("settings", text, "see holdfast-setups(7)");
    // Placeholders are reported with the configuration.
    let warnings = server.config.warnings().into_iter().filter(|text| !server.config.placeholders.contains(text));
    let mut found: Vec<Finding> = warnings.map(warning).collect();
    let what = "relay.token_file";
    found.extend(match relay.token_file.as_deref() {
        None => Some(Finding::note(what, "not set", "holdfast servers with ACLs need it for exactly-once writes")),
        Some(file) => match (std::fs::File::open(file), relay_settings(relay)) {
            (Err(error), _) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                Some(Finding::unseen(what, &error))
            }
            (_, Err(why)) => Some(Finding::fail(what, why, "the relay does not start like this")),
            (_, Ok(_)) => key_finding(what, file),
        },
    });
    found.extend(check_node(server));
    let agent = server.user.as_ref().map_or_else(|| rustix::process::geteuid().as_raw(), |user| user.uid);
    found.extend(super::commands::check(&server.config.node, agent));
    found.extend(super::machine_profile::check(server));
    found
}

/// Checks the files of the node agent, if it is enabled.
fn check_node(server: &InspectedServer) -> Vec<Finding> {
    let config = &server.config.node;
    if !config.enabled {
        return Vec::new();
    }
    let tokens = [("node.token_file", &config.token_file), ("node.intro_token_file", &config.intro_token_file)];
    let tokens = tokens.into_iter().filter_map(|(key, file)| Some((key, file.as_deref()?)));
    // The user who runs this command may be unable to read files that the relay can.
    let mut paths = tokens.clone().map(|(_, file)| file).chain([config.state_dir.as_path()]);
    let is_denied = |error: &std::io::Error| error.kind() == std::io::ErrorKind::PermissionDenied;
    if let Some(error) = paths.find_map(|path| std::fs::File::open(path).err().filter(is_denied)) {
        return vec![Finding::unseen("node", &error)];
    }
    match node::diagnose(&server.config, server.user.as_ref()) {
        Ok(()) => tokens.filter_map(|(key, file)| key_finding(key, file)).collect(),
        Err(why) => vec![Finding::fail("node", why, "see holdfast-services(7)")],
    }
}

/// Identifies the process on the relay's RPC port.
pub(super) fn answers_rpc(server: &InspectedServer, address: &str) -> Result<Holder, String> {
    let client = server.client(address, &server.config.region)?;
    match client.invoke(methods::HoldfastHealth, &GenericRequest::default()) {
        Ok(reply) => Ok(identify_holder(server, reply.relay.is_some(), &reply.name)),
        Err(client::Error::Answered { .. }) => Ok(Holder::Other("a server or agent of Nomad".to_owned())),
        Err(error) => Err(error.to_string()),
    }
}

/// Identifies the process on the relay's HTTP port.
pub(super) fn answers_http(server: &InspectedServer, address: &str) -> Result<Holder, String> {
    let tls = server.http_tls(&server.config.region)?;
    let endpoint = web::Endpoint { address, tls: tls.as_ref(), token: "" };
    let answer = web::get(endpoint, "/v1/holdfast/health", WAIT_MAX, 1024 * 1024)?;
    let reply: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    let name = reply["Name"].as_str().ok_or_else(|| format!("its answer is {}", answer.status))?;
    Ok(identify_holder(server, reply["Relay"].is_object(), name))
}

fn identify_holder(server: &InspectedServer, is_relay: bool, name: &str) -> Holder {
    match is_relay {
        true if name == server.config.name => Holder::Ours(format!("the relay {name}, which answers")),
        true => Holder::Other(format!("the relay {name}")),
        false => Holder::Other(format!("{name}, which is not a relay")),
    }
}
