//! DNS with a mock recursor on loopback: forwarding, the targets of CNAME records, health and reloads.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;

use crate::consul::discovery::PORTS;
use crate::rig::consul::Consul;
use crate::rig::dns::{dns_of, question, question_for};
use crate::rig::{Daemon, TIMEOUT, eventually, json, own_address};
use crate::services::agent::{config, start_agent};

const ADDRESS: [u8; 4] = [192, 0, 2, 80];
const SERVFAIL: u8 = 2;
const REFUSED: u8 = 5;

/// Returns the reply with one A record to a query.
fn reply(query: &[u8], address: [u8; 4]) -> Vec<u8> {
    let end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap() + 5;
    let record = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4];
    [&query[..2], &[0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0], &query[12..end], &record, &address].concat()
}

fn read_message(stream: &mut TcpStream) -> Vec<u8> {
    let mut length = [0; 2];
    stream.set_read_timeout(Some(TIMEOUT)).and_then(|()| stream.read_exact(&mut length)).unwrap();
    let mut message = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut message).unwrap();
    message
}

fn write_message(stream: &mut TcpStream, message: &[u8]) {
    stream.write_all(&[&(message.len() as u16).to_be_bytes(), message].concat()).unwrap();
}

fn receive(socket: &UdpSocket) -> (Vec<u8>, SocketAddr) {
    let mut buffer = [0; 512];
    let (length, from) = socket.set_read_timeout(Some(TIMEOUT)).and_then(|()| socket.recv_from(&mut buffer)).unwrap();
    (buffer[..length].to_vec(), from)
}

fn send(agent: &Daemon, question: &[u8]) -> UdpSocket {
    let client = UdpSocket::bind("127.0.0.1:0").unwrap();
    client.send_to(question, dns_of(agent)).unwrap();
    client
}

fn code_of(agent: &Daemon, name: &str) -> u8 {
    receive(&send(agent, &question_for(name))).0[3] & 0xf
}

#[test]
fn questions_are_forwarded_and_an_alias_gets_the_address_of_its_target() {
    let (server, address) = (Daemon::start(""), own_address());
    let (udp, tcp) = (UdpSocket::bind(address).unwrap(), TcpListener::bind(address).unwrap());
    let agent = start_agent(&server, &format!("{PORTS}dns.recursors = ['{address}']"));
    let host = json!({ "Node": "rds", "Address": "db.example.org", "Service": { "Service": "db" } });
    assert!(Consul::of(&agent).done("PUT", "catalog/register", host.to_string()));

    let (mut ports, other_socket) = (BTreeSet::new(), UdpSocket::bind((address.ip(), 0)).unwrap());
    for (asked, name, answers) in [
        (question_for("a.example.org"), "a.example.org", 1),
        (question_for("b.example.org"), "b.example.org", 1),
        (question("db"), "db.example.org", 2),
    ] {
        let client = send(&agent, &asked);
        let (query, from) = receive(&udp);
        assert!(query[12..].starts_with(&question_for(name)[12..]), "{name}");
        ports.insert(from.port());
        // Only the recursor's own socket may reply.
        other_socket.send_to(&reply(&query, [192, 0, 2, 66]), from).unwrap();
        // More datagrams that are no reply come first than the agent reads in one turn.
        (0..40).for_each(|_| _ = udp.send_to(&query, from).unwrap());
        udp.send_to(&reply(&query, ADDRESS), from).unwrap();
        let (response, _) = receive(&client);
        assert!(response[..2] == asked[..2] && response[7] == answers && response.ends_with(&ADDRESS), "{response:?}");
    }
    assert!(ports.len() > 1);

    let recursor = thread::spawn(move || {
        let (mut stream, _) = tcp.accept().unwrap();
        let query = read_message(&mut stream);
        write_message(&mut stream, &reply(&query, ADDRESS));
    });
    let (mut client, asked) = (TcpStream::connect(dns_of(&agent)).unwrap(), question_for("c.example.org"));
    write_message(&mut client, &asked);
    assert_eq!(read_message(&mut client), reply(&asked, ADDRESS));
    recursor.join().unwrap();
    assert_eq!(agent.metrics().labelled("holdfast.dns.recursor_queries", "answered"), 4.0);
}

#[test]
fn a_reload_changes_recursors_and_networks_and_health_reports_a_dead_recursor() {
    let (server, dead) = (Daemon::start(""), own_address());
    let agent = start_agent(&server, PORTS);
    let reload = |lines: &str| {
        agent.setup.clone().config(&config(&server, &format!("{PORTS}dns.recursors = ['{dead}']\n{lines}")));
        agent.reload();
    };
    let is_reported = || agent.http("GET /v1/holdfast/health").text().contains("dns_recursors_failing");
    assert_eq!(code_of(&agent, "example.org"), REFUSED);

    reload("");
    assert_eq!(code_of(&agent, "example.org"), SERVFAIL);
    agent.log.until(&format!("a DNS recursor does not answer: recursor={dead} error=\"Connection refused"));
    eventually("the condition", || is_reported().then_some(()));

    reload("dns.forward_for = ['127.0.0.2']");
    assert_eq!(code_of(&agent, "example.org"), REFUSED);
    eventually("the end of the condition", || (!is_reported()).then_some(()));
    assert_eq!(agent.log.count("need a restart"), 0);
}
