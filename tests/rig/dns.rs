//! A client of the DNS port.

use std::net::{SocketAddr, UdpSocket};

use super::{Daemon, TIMEOUT, eventually};

pub fn dns_of(daemon: &Daemon) -> SocketAddr {
    daemon.log.until(" dns=").rsplit('=').next().unwrap().trim().parse().unwrap()
}

/// Returns the question for the A records of `NAME.service.consul`.
pub fn question(name: &str) -> Vec<u8> {
    question_for(&format!("{name}.service.consul"))
}

/// Returns the question for the A records of any name.
pub fn question_for(name: &str) -> Vec<u8> {
    let labels = name.split('.').chain([""]);
    let labels = labels.flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()));
    [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0].into_iter().chain(labels).chain([0, 1, 0, 1]).collect()
}

/// Returns the last byte of each address of `NAME.service.consul`, or the response code.
pub fn dig(daemon: &Daemon, name: &str) -> Result<Vec<u8>, u8> {
    dig_for(daemon, &format!("{name}.service.consul"))
}

/// Like [`dig`], for any name.
pub fn dig_for(daemon: &Daemon, name: &str) -> Result<Vec<u8>, u8> {
    let (socket, asked, mut response) = (UdpSocket::bind("127.0.0.1:0").unwrap(), question_for(name), [0; 512]);
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.send_to(&asked, dns_of(daemon)).unwrap();
    let length = socket.recv(&mut response).unwrap();
    let mut found: Vec<u8> =
        response[asked.len()..length].as_chunks::<16>().0.iter().map(|record| record[15]).collect();
    found.sort_unstable();
    if response[3] == 0 { Ok(found) } else { Err(response[3]) }
}

#[track_caller]
pub fn until_dig(daemon: &Daemon, name: &str, wanted: Result<Vec<u8>, u8>) {
    eventually(&format!("{name} is {wanted:?}"), || (dig(daemon, name) == wanted).then_some(()));
}
