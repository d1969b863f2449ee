//! The DNS zone at a real agent: the zone's name, parent domains, and queries followed by invalid bytes.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::consul::discovery::{PORTS, register};
use crate::rig::consul::Consul;
use crate::rig::dns::dns_of;
use crate::rig::{Daemon, TIMEOUT, json};
use crate::services::agent::start_agent;

/// Sends an A query over TCP, then an invalid length prefix. Returns the response code and the number of answers.
fn ask(daemon: &Daemon, name: &str) -> (u8, u8) {
    let labels = name.split('.').chain([""]).flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()));
    let question: Vec<u8> =
        [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0].into_iter().chain(labels).chain([0, 1, 0, 1]).collect();
    let (mut stream, mut response) = (TcpStream::connect(dns_of(daemon)).unwrap(), Vec::new());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(&[&[0, question.len() as u8][..], &question, &[0, 0]].concat()).unwrap();
    stream.read_to_end(&mut response).unwrap();
    (response[5], response[9])
}

#[test]
fn names_are_served_in_the_configured_domain_and_their_parents_exist() {
    let server = Daemon::start("");
    let agent = start_agent(&server, &format!("{PORTS}dns.domain = 'shop.internal'"));
    let consul = Consul::of(&agent);
    register(&consul, ("web", 1), json!({ "Tags": ["v1.2"] }), 200);
    let host = json!({ "Service": "db", "Address": "web.service.shop.internal" });
    let node = json!({ "Node": "rds.example.org", "Address": "192.0.2.9", "Service": host });
    assert!(consul.done("PUT", "catalog/register", node.to_string()));
    for (name, expected) in [
        ("v1.2.web.service", (0, 1)),
        ("2.web.service", (0, 0)),
        ("1.2.web.service", (3, 0)),
        ("db.service", (0, 2)),
        ("rds.example.org.node", (0, 1)),
        ("example.org.node", (0, 0)),
        ("ample.org.node", (3, 0)),
    ] {
        assert_eq!(ask(&agent, &format!("{name}.shop.internal")), expected, "{name}");
    }
    assert_eq!(ask(&agent, "web.service.consul"), (5, 0));
}
