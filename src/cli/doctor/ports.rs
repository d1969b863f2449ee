//! Checks the listen addresses (free, held by a responding server, or held by another program) and the advertised
//! addresses.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use serde_json::Value;
use socket2::{Domain, Socket, Type};

use crate::cli::web;
use crate::edge::net::listener::is_absent;
use crate::edge::net::own_address;
use crate::edge::storage::files::read_server_id;
use crate::edge::sys::service_user;

use super::finding::Finding;
use super::peers::TOKEN_HINT;
use super::{InspectedServer, WAIT_MAX, relay};

/// Checks the RPC and HTTP ports, and that the machine has the addresses of the others.
pub(super) fn check(server: &InspectedServer) -> Vec<Finding> {
    let (config, tls) = (&server.config, &server.config.tls);
    // Without usable TLS files, the process on the port cannot be identified.
    let blind = |is_on: bool| is_on.then(|| server.tls(&config.region).err()).flatten();
    let rpc = listener("listen.rpc", config.listen_rpc, blind(tls.rpc), |address| answers_rpc(server, address));
    let http = listener("listen.http", config.listen_http, blind(tls.http), |address| answers_http(server, address));
    let mut found = vec![rpc, http];
    for (key, addresses) in [("listen.consul", &config.listen_consul), ("listen.dns", &config.listen_dns)] {
        found.extend(addresses.iter().filter(|address| is_absent(**address)).map(|address| {
            let what = format!("{address}: this machine has no such address; it is served once it appears");
            Finding::warn(key, what, "see ip -brief address")
        }));
    }
    found.extend(own_address::implicit_advertised(config).into_iter().map(|(key, advertised)| {
        match advertised.is_doubtful() {
            false => Finding::ok(key, format!("not set: other machines connect to {}", advertised.address)),
            true => Finding::warn(key, format!("not set: advertising {advertised}"), format!("set {key}")),
        }
    }));
    found
}

/// The identity of the server that answers on a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    /// The server that owns this data folder.
    Ours(String),
    /// A server that may be this one. It reveals its ID only to a caller with a token.
    Perhaps(String),
    /// Another server.
    Other(String),
}

fn listener(
    what: &str,
    address: SocketAddr,
    blind: Option<String>,
    asks: impl Fn(&str) -> Result<Holder, String>,
) -> Finding {
    if address.port() == 0 {
        return Finding::note(what, format!("{address}: the system chooses the port"), "");
    }
    let hint = || format!("to find the process: ss -Hltnp 'sport = :{}'", address.port());
    match bind_only(address) {
        Ok(_) => Finding::ok(what, format!("{address} is free: no server runs here")),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => match (blind, asks(&reached_at(address))) {
            (Some(why), _) => Finding::note(what, format!("another process uses {address}: {why}"), ""),
            (_, Ok(Holder::Ours(who))) => Finding::ok(what, format!("{address} is held by {who}")),
            (_, Ok(Holder::Perhaps(who))) => Finding::note(what, format!("{address} is held by {who}"), TOKEN_HINT),
            (_, Ok(Holder::Other(who))) => Finding::fail(what, format!("another server uses {address}: {who}"), hint()),
            (_, Err(why)) => Finding::fail(what, format!("another program uses {address}: {why}"), hint()),
        },
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Finding::note(what, format!("this user cannot test {address}: {error}"), "run it as root")
        }
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            Finding::fail(what, format!("{address}: this machine has no such address"), "see ip -brief address")
        }
        Err(error) => Finding::fail(what, format!("{address}: {error}"), ""),
    }
}

/// Binds a port without listening on it. A listener would accept the connections of the checks that run meanwhile, and
/// keep a server from starting.
fn bind_only(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Compares the id that a server reported with the one in the data folder.
fn check_id(data_dir: Option<&Path>, reported: Option<&str>, who: &str) -> Holder {
    let read = data_dir.map(read_server_id);
    match (read, reported) {
        (Some(Ok(own)), Some(reported)) if own.trim() == reported => Holder::Ours(format!("{who}, which answers")),
        (Some(Ok(own)), Some(reported)) => {
            Holder::Other(format!("{who} has the id {reported}, data_dir has {}", own.trim()))
        }
        (Some(Err(error)), Some(reported)) if error.kind() == io::ErrorKind::NotFound => {
            Holder::Other(format!("{who} has the id {reported}, and no server has used data_dir yet"))
        }
        // The data folder is in use, so assume that its server is the one that answered.
        _ if data_dir.is_some_and(service_user::is_in_use) => Holder::Ours(format!("{who}, which answers")),
        _ => Holder::Perhaps(format!("{who}, which answers; cannot tell whether it is this one")),
    }
}

/// Returns the address to dial for a listener: loopback if it listens on all interfaces.
fn reached_at(address: SocketAddr) -> String {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    SocketAddr::new(ip, address.port()).to_string()
}

/// Returns the address at which the server's own RPC listener is reachable from this host.
pub(super) fn own_rpc(server: &InspectedServer) -> String {
    reached_at(server.config.listen_rpc)
}

fn answers_rpc(server: &InspectedServer, address: &str) -> Result<Holder, String> {
    if server.config.relay.is_some() {
        return relay::answers_rpc(server, address);
    }
    let members = server.fetch_members(address, &server.config.region)?;
    let data_dir = server.config.data_dir.as_deref();
    let Some(members) = members else { return Ok(check_id(data_dir, None, "a server")) };
    let name = format!("{}.{}", members.server_name, members.server_region);
    let id = members.members.iter().find(|member| member.name == name).and_then(|member| member.tags.get("id"));
    Ok(check_id(data_dir, id.map(String::as_str), &name))
}

/// Identifies the server on an HTTP port by its liveness and member endpoints, which work without a leader.
fn answers_http(server: &InspectedServer, address: &str) -> Result<Holder, String> {
    if server.config.relay.is_some() {
        return relay::answers_http(server, address);
    }
    let tls = server.http_tls(&server.config.region)?;
    let get = |path, token| web::get(web::Endpoint { address, tls: tls.as_ref(), token }, path, WAIT_MAX, 1024 * 1024);
    let alive = get("/livez", "")?;
    if alive.status != 200 || alive.body != b"ok" {
        return Err(format!("its answer is {}", alive.status));
    }
    let known = get("/v1/agent/members", &server.token).ok().filter(|answer| answer.status == 200);
    let known: Value = known.and_then(|answer| serde_json::from_slice(&answer.body).ok()).unwrap_or_default();
    let name = format!("{}.{}", text(&known["ServerName"]), text(&known["ServerRegion"]));
    let members = known["Members"].as_array().map(Vec::as_slice).unwrap_or_default();
    let id =
        members.iter().find(|member| member["Name"] == name.as_str()).and_then(|member| member["Tags"]["id"].as_str());
    Ok(check_id(server.config.data_dir.as_deref(), id, if id.is_some() { &name } else { "a server" }))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::super::finding::Verdict;
    use super::*;

    #[test]
    fn a_server_is_known_by_its_id() {
        let folder = tempfile::tempdir().unwrap();
        let checked = |reported| check_id(Some(folder.path()), reported, "hf1.global");
        assert!(matches!(checked(Some("a-1")), Holder::Other(_)), "this one was never started");
        std::fs::write(folder.path().join("server-id"), "a-1\n").unwrap();
        assert!(matches!(checked(Some("a-1")), Holder::Ours(_)));
        assert!(matches!(checked(Some("b-2")), Holder::Other(_)));
        assert!(matches!(checked(None), Holder::Perhaps(_)));
    }

    #[test]
    fn a_port_under_test_refuses_connections_and_admits_a_server() {
        let bound = bind_only("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = bound.local_addr().unwrap().as_socket().unwrap();
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        TcpListener::bind(address).unwrap();
    }

    #[test]
    fn a_port_is_free_or_ours_or_taken() {
        let held = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = held.local_addr().unwrap();
        let taken = listener("rpc", address, None, |_| Err("it says nothing".to_owned()));
        assert_eq!(taken.verdict, Verdict::Fail);
        assert!(taken.hint.contains(&address.port().to_string()), "{taken:?}");
        let blind = listener("rpc", address, Some("key.pem: no".to_owned()), |_| Err(String::new()));
        assert_eq!(blind.verdict, Verdict::Note);
        for (holder, verdict) in [
            (Holder::Ours("hf1.global".to_owned()), Verdict::Ok),
            (Holder::Perhaps("a server".to_owned()), Verdict::Note),
            (Holder::Other("hf2.global".to_owned()), Verdict::Fail),
        ] {
            assert_eq!(listener("rpc", address, None, |_| Ok(holder.clone())).verdict, verdict);
        }
        drop(held);
        assert_eq!(listener("rpc", address, None, |_| unreachable!()).verdict, Verdict::Ok);
        let elsewhere: SocketAddr = "192.0.2.1:4647".parse().unwrap();
        assert_eq!(listener("rpc", elsewhere, None, |_| unreachable!()).verdict, Verdict::Fail);
        assert_eq!(reached_at("0.0.0.0:4647".parse().unwrap()), "127.0.0.1:4647");
        assert_eq!(reached_at("[::]:4647".parse().unwrap()), "[::1]:4647");
    }
}
