//! Lookups by a program on a host itself, over Consul's port and DNS. Only these can be answered with a kept copy.

use std::net::Ipv4Addr;

use serde_json::Value;

use crate::base::id::ConnId;
use crate::server::io::{Input, Listener};
use crate::sim::host::machine::HostNumber;
use crate::wire::class::Class;

use super::Sites;
use super::callers::Failure;

/// Bytes of the length and the header of a DNS message over TCP.
const DNS_HEAD_BYTES: usize = 14;

/// A lookup that waits for its response.
pub(super) struct Lookup {
    call: u64,
    host: HostNumber,
    incarnation: usize,
    conn: ConnId,
    listener: Listener,
    request: Vec<u8>,
}

impl Sites {
    /// Gets a path from Consul's port, and returns the number of the call. Its reply is the JSON of status 200.
    pub fn get(&mut self, host: HostNumber, path: &str, token: &str) -> u64 {
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: {token}\r\n\r\n");
        self.look_up(host, Listener::Consul, request.into_bytes())
    }

    /// Asks DNS for the addresses of a name, and returns the number of the call. Its reply lists them, and is empty for
    /// NXDOMAIN.
    pub fn resolve(&mut self, host: HostNumber, name: &str) -> u64 {
        let mut request = vec![0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            request.push(label.len() as u8);
            request.extend(label.bytes());
        }
        request.extend([0, 0, 1, 0, 1]);
        request[1] = (request.len() - 2) as u8;
        self.look_up(host, Listener::Dns, request)
    }

    fn look_up(&mut self, host: HostNumber, listener: Listener, request: Vec<u8>) -> u64 {
        let call = self.world.cx.nonce();
        let Some(process) = self.world.process_mut(host) else {
            self.end_call(call, Err(Failure::new(Class::NotSent, "no process runs")));
            return call;
        };
        let (incarnation, conn) = (process.incarnation, ConnId(process.ids.insert(())));
        self.world.feed(host, Input::Accepted { conn, listener, peer: ([127, 0, 0, 1], 40_000).into() });
        self.world.feed(host, Input::Received { conn, bytes: &request });
        self.world.clear_timer_cache(Some(host));
        self.lookups.push(Lookup { call, host, incarnation, conn, listener, request });
        call
    }

    /// Ends the lookups that have their responses, or whose processes have ended.
    pub(super) fn poll_lookups(&mut self) {
        for lookup in std::mem::take(&mut self.lookups) {
            let Lookup { call, host, incarnation, conn, listener, .. } = lookup;
            let Some(process) = self.world.process_mut(host).filter(|it| it.incarnation == incarnation) else {
                self.end_call(call, Err(Failure::new(Class::Broken, "the process has ended")));
                continue;
            };
            let mut result = match process.server.to_send(conn) {
                [] => {
                    self.lookups.push(lookup);
                    continue;
                }
                bytes if listener == Listener::Dns => addresses_in(bytes, lookup.request.len()),
                bytes => json_in(&String::from_utf8_lossy(bytes)),
            };
            self.world.feed(host, Input::Failed { conn, error: "connection reset by peer".to_owned() });
            self.world.process_mut(host).into_iter().for_each(|process| _ = process.ids.remove(conn.0));
            self.world.clear_timer_cache(Some(host));
            self.lookup_mutants.result(&mut self.world.cx, &lookup.request, &mut result);
            self.end_call(call, result);
        }
    }
}

fn json_in(response: &str) -> Result<Value, Failure> {
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((response, ""));
    let status = head.split(' ').nth(1).unwrap_or_default();
    let json = serde_json::from_str(body).ok().filter(|_| status == "200");
    json.ok_or_else(|| Failure::new(Class::Refused, format!("{status} {body}")))
}

/// Reads the A records of a response whose answers begin at this offset.
fn addresses_in(response: &[u8], mut at: usize) -> Result<Value, Failure> {
    let malformed = || Failure::new(Class::Broken, format!("a malformed response: {response:02x?}"));
    let head: &[u8; DNS_HEAD_BYTES] = response.first_chunk().ok_or_else(malformed)?;
    match head[5] & 0x0f {
        0 | 3 => {}
        code => return Err(Failure::new(Class::Refused, format!("RCODE {code}"))),
    }
    let mut addresses = Vec::new();
    for _ in 0..head[9] {
        // A name ends with an empty label or a pointer.
        while let Some(length @ 1..0xc0) = response.get(at).copied() {
            at += 1 + usize::from(length);
        }
        at += if response.get(at) == Some(&0) { 1 } else { 2 };
        // Type, class, TTL and length precede the address.
        let record: &[u8; 14] = response.get(at..).and_then(<[u8]>::first_chunk).ok_or_else(malformed)?;
        addresses.push(Ipv4Addr::new(record[10], record[11], record[12], record[13]).to_string());
        at += record.len();
    }
    Ok(addresses.into())
}
