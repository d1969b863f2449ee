//! Finds the servers' HTTP ports and records what `/v1/agent/health` reports during the load.

use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use serde_json::Value;

use crate::base::host::{not_an_address, split_address};
use crate::bench::check::history::{Kind, Outcome};
use crate::bench::check::outages::NO_ANSWER;
use crate::bench::check::preflight::is_denied;
use crate::bench::check::worker::Worker;
use crate::client::TlsSettings;
use crate::console::web::{self, Endpoint, HttpResponse};
use crate::console::{Context, Failure};
use crate::wire::body::query::GenericRequest;
use crate::wire::body::status::Member;
use crate::wire::methods::{self};

/// The route that reports conditions of both severities. It needs no token.
const PATH: &str = "/v1/agent/health";
/// Time limit of one request.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of a reply's body.
const BODY_BYTES_MAX: usize = 64 * 1024;
/// The error class of a health request that was answered with a condition.
const REPORTED: &str = "condition";

/// The HTTP port of one server or relay.
pub(crate) struct HealthPort {
    /// The server's RPC address, as given on the command line.
    pub(crate) server: String,
    address: String,
    /// The settings to use if the port turns out to require TLS.
    tls: Option<TlsSettings>,
}

/// Returns the HTTP port for each RPC address: from `given`, or from the servers if that is empty.
///
/// # Errors
/// Fails if `given` does not match the RPC addresses, or a server does not tell a usable address.
pub(crate) fn ports(context: &Context, given: &[String]) -> Result<Vec<HealthPort>, Failure> {
    let servers = context.settings.addresses();
    let addresses = if given.is_empty() { discover(context, &servers)? } else { given.to_vec() };
    if addresses.len() != servers.len() {
        let (needed, given) = (servers.len(), addresses.len());
        let text = format!("--health needs one HTTP address for each RPC address: {needed}, not {given}");
        return Err(Failure::Usage(text));
    }
    let port = |(server, address): (&str, String)| {
        split_address(&address)
            .map_err(|why| Failure::Usage(format!("--health: {}", not_an_address(&address, &why))))?;
        Ok(HealthPort { server: server.to_owned(), address, tls: context.settings.tls.clone() })
    };
    servers.into_iter().zip(addresses).map(port).collect()
}

/// Asks for the members of the cluster and returns the HTTP address of each of `servers`.
fn discover(context: &Context, servers: &[&str]) -> Result<Vec<String>, Failure> {
    let unknown = |why: String| Failure::Other(format!("{why}: give the HTTP addresses to --health"));
    let client = context.client();
    let reply = match client.invoke(methods::StatusMembers, &GenericRequest { query: context.query() }) {
        Err(error) if is_denied(&error) => {
            return Err(unknown("the token lacks node:read, which is needed to list the servers".to_owned()));
        }
        reply => reply?,
    };
    servers.iter().map(|server| http_address(server, &reply.members).map_err(unknown)).collect()
}

/// Returns the HTTP address of the member that advertises the RPC address `server`.
fn http_address(server: &str, members: &[Member]) -> Result<String, String> {
    let resolve = |address: &str| -> Vec<SocketAddr> { address.to_socket_addrs().into_iter().flatten().collect() };
    let tag = |member: &Member, name: &str| member.tags.get(name).cloned().unwrap_or_default();
    let wanted = resolve(server);
    let member = members.iter().find(|member| {
        let advertised = (tag(member, "rpc_addr"), tag(member, "port").parse().unwrap_or(0u16)).to_socket_addrs();
        advertised.into_iter().flatten().any(|address| wanted.contains(&address))
    });
    let member = member.ok_or_else(|| format!("no server advertises the address {server}, which may be a relay"))?;
    let address = tag(member, "http_addr");
    let is_local = |addresses: &[SocketAddr]| addresses.iter().all(|address| address.ip().is_loopback());
    // The loopback address of another machine would lead to whatever runs on this one.
    if address.is_empty() || (is_local(&resolve(&address)) && !is_local(&wanted)) {
        return Err(format!("the server at {server} advertises no HTTP address that other machines can reach"));
    }
    Ok(address)
}

/// Asks a server for its health until the load ends.
pub(crate) fn watch(worker: &mut Worker, port: &HealthPort) {
    let (url, mut tls) = (format!("{}{PATH}", port.address), None);
    while !worker.is_over() {
        let mut record = worker.begin_record(Kind::Health, &url, None);
        let response = web::get(Endpoint { address: &port.address, tls, token: "" }, PATH, TIMEOUT, BODY_BYTES_MAX);
        record.return_ns = worker.shared.now();
        // A port that requires TLS answers plain HTTP with status 400.
        if tls.is_none() && port.tls.is_some() && response.as_ref().is_ok_and(|response| response.status == 400) {
            tls = port.tls.as_ref();
            continue;
        }
        (record.outcome, record.class) = match response.ok().as_ref().and_then(is_green) {
            Some(true) => (Outcome::Ok, String::new()),
            Some(false) => (Outcome::Fail, REPORTED.to_owned()),
            None => (Outcome::Fail, NO_ANSWER.to_owned()),
        };
        worker.record_call(record);
    }
}

/// Returns whether a response reports no condition, or `None` if it is not a health report.
fn is_green(response: &HttpResponse) -> Option<bool> {
    let report: Value = serde_json::from_slice(&response.body).ok()?;
    let server = report.get("server")?;
    // A degraded server answers with status 200 and describes its condition in the message.
    Some(response.status == 200 && server.get("ok")?.as_bool()? && server.get("message")? == "ok")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_degraded_server_is_not_green_and_another_program_is_no_answer() {
        for (status, body, expected) in [
            (200, r#"{"server":{"message":"ok","ok":true}}"#, Some(true)),
            (200, r#"{"server":{"message":"the disk is full","ok":true}}"#, Some(false)),
            (500, r#"{"server":{"ok":false,"message":"no leader"}}"#, Some(false)),
            (200, "{}", None),
            (404, "not found", None),
        ] {
            let response = HttpResponse { status, body: body.into(), ..HttpResponse::default() };
            assert_eq!(is_green(&response), expected, "{body}");
        }
    }

    #[test]
    fn a_discovered_address_belongs_to_the_server_that_is_called() {
        let member = |ip: &str, http: &str| Member {
            tags: [("rpc_addr", ip), ("port", "4647"), ("http_addr", http)].map(|(k, v)| (k.into(), v.into())).into(),
            ..Member::default()
        };
        let members = [
            member("192.0.2.1", "192.0.2.1:4646"),
            member("192.0.2.2", "127.0.0.1:4646"),
            member("127.0.0.3", "127.0.0.3:4646"),
        ];
        assert_eq!(http_address("192.0.2.1:4647", &members).unwrap(), "192.0.2.1:4646");
        assert_eq!(http_address("127.0.0.3:4647", &members).unwrap(), "127.0.0.3:4646");
        assert!(http_address("192.0.2.2:4647", &members).unwrap_err().contains("that other machines can reach"));
        assert!(http_address("192.0.2.1:5647", &members).unwrap_err().contains("may be a relay"));
    }
}
