//! The Consul port and DNS at several addresses. `tests/package/resolver` has the callers from another network.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use crate::consul::discovery::register;
use crate::rig::consul::Consul;
use crate::rig::dns::{dns_of, question, until_dig};
use crate::rig::{Daemon, HttpClient, TIMEOUT, json};
use crate::services::agent::start_agent;

#[test]
fn every_address_answers_for_itself_and_an_absent_one_is_reported() {
    // No interface has the first address. The agent binds it, but the test never connects to it.
    let list = "['203.0.113.77:0', '127.0.0.2:0', '127.0.0.1:0']";
    let server = Daemon::start("");
    let agent = start_agent(&server, &format!("listen.consul = {list}\nlisten.dns = {list}"));
    for key in ["listen.consul", "listen.dns"] {
        agent.log.until(&format!("{key}: this machine has no address 203.0.113.77 yet"));
    }
    let line = agent.log.until(" dns=");
    let present = |prefix: &str| -> [SocketAddr; 2] {
        let all = line.split_whitespace().filter_map(|word| word.strip_prefix(prefix)?.parse().ok());
        all.skip(1).collect::<Vec<_>>().try_into().unwrap()
    };
    let mut consul = Consul::of(&agent);
    consul.address = present("consul=")[0];
    register(&consul, ("web", 1), json!({}), 200);
    until_dig(&agent, "web", Ok(vec![1]));
    assert!(HttpClient::dial(present("consul=")[1]).get("/v1/agent/services").text().contains("web"));

    let (socket, mut response) = (UdpSocket::bind("127.0.0.1:0").unwrap(), [0; 512]);
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    for address in present("dns=") {
        socket.send_to(&question("web"), address).unwrap();
        let (length, from) = socket.recv_from(&mut response).unwrap();
        assert_eq!((from, &response[length - 4..length]), (address, &[192, 0, 2, 1][..]));
    }
}

/// Asks a server that listens on a wildcard at several addresses, each time from the first one of its family.
fn assert_answers_from_each(wildcard: &str, addresses: &[&str]) {
    let server = Daemon::start(&format!("listen.dns = '{wildcard}:0'"));
    for ip in addresses.iter().map(|ip| ip.parse::<IpAddr>().unwrap()) {
        let address = SocketAddr::new(ip, dns_of(&server).port());
        let socket = UdpSocket::bind(if ip.is_ipv4() { "127.0.0.1:0" } else { "[::1]:0" }).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        // The response to this question waits for a read of the catalog.
        socket.send_to(&question("web"), address).unwrap();
        assert_eq!(socket.recv_from(&mut [0; 512]).unwrap().1, address);
    }
}

#[test]
fn dns_at_a_wildcard_answers_from_the_address_that_was_asked() {
    assert_answers_from_each("0.0.0.0", &["127.0.0.1", "127.0.0.2", "127.9.8.7"]);
}

#[test]
#[ignore = "needs IPv6"]
fn dns_at_the_ipv6_wildcard_answers_both_families_from_the_address_that_was_asked() {
    UdpSocket::bind("[::1]:0").expect("SKIP: this host has no IPv6");
    assert_answers_from_each("[::]", &["::1", "127.0.0.1", "127.0.0.2"]);
}
