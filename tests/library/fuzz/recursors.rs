//! Fuzzes the DNS port with the replies of a recursor, both to forwarded questions and for the target of a CNAME.

use std::net::SocketAddr;
use std::sync::Arc;

use holdfast::internal::api::auth::identity::Signer;
use holdfast::internal::api::var::encryption::{EncryptionKey, VariableCipher};
use holdfast::internal::base::id::{ConnId, ReplicaId};
use holdfast::internal::consensus::{LEASE_FOR_EVER, Membership, Notice};
use holdfast::internal::server::io::{Input, Listener, Output, RecursorFault};
use ring::rand::SystemRandom;
use ring::signature::Ed25519KeyPair;

use super::server::{Rig, settings};
use crate::rig::dns::{question, question_for};
use crate::rig::hostile::fuzz::fuzz;

const PEER: &str = "127.0.0.1:4000";
const HOSTED: &str = r#"{"Node": "rds", "Address": "db.example.org", "Service": {"Service": "db"}}"#;

/// Returns a reply for `db.example.org` with a CNAME record, an A record and an AAAA record.
fn sample() -> Vec<u8> {
    let mut reply = question_for("db.example.org");
    let alias = reply.len() as u8 + 12;
    (reply[2], reply[7]) = (0x81, 3);
    reply.extend([0xc0, 12, 0, 5, 0, 1, 0, 0, 0, 9, 0, 5, 2, b'l', b'b', 0xc0, 15]);
    reply.extend([0xc0, alias, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 192, 0, 2, 80]);
    reply.extend([0xc0, alias, 0, 28, 0, 1, 0, 0, 0, 9, 0, 16].into_iter().chain([7; 16]));
    reply
}

/// Sends a question, gives each query that it causes this reply with the right ID, and returns the one response.
fn response_to(rig: &mut Rig, asked: &[u8], reply: &[u8]) -> Vec<u8> {
    rig.input(Input::Datagram { socket: 0, peer: PEER.parse().unwrap(), asked: None, bytes: asked });
    loop {
        match rig.dns.pop().expect("a query or a response") {
            Output::AskRecursor { ticket, is_tcp, bytes, .. } => {
                let (id, rest) = (&bytes[2 * usize::from(is_tcp)..][..2], reply.get(2..).unwrap_or_default());
                let length = (rest.len() as u16).wrapping_add(2).to_be_bytes();
                let reply = [&length[..2 * usize::from(is_tcp)], id, rest].concat();
                rig.input(Input::FromRecursor { ticket, result: Ok(&reply) });
                rig.input(Input::FromRecursor { ticket, result: Err(RecursorFault::NoSocket) });
            }
            Output::Datagram { bytes, .. } if rig.dns.is_empty() => return bytes,
            other => panic!("more than one response: {other:?}"),
        }
    }
}

/// Returns a server that has a recursor, and a service at the host name `db.example.org`.
fn server() -> Rig {
    let mut settings = settings();
    settings.recursion.recursors = vec![SocketAddr::from(([192, 0, 2, 53], 53))];
    let (mut rig, conn) = (Rig::with(settings), ConnId(1));
    // A leader takes a registration only once it has a key, a lease and its members.
    let signer = Signer::new("key", Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap().as_ref()).unwrap();
    let cipher = VariableCipher::new(vec![EncryptionKey::derive("key", &[7; 32]).unwrap()], "key").unwrap();
    rig.input(Input::Keys { signer: Arc::new(signer), cipher: Arc::new(cipher) });
    let members = Membership { voters: vec![ReplicaId(1)], ..Membership::default() };
    rig.input(Input::Notices(vec![Notice::Lease(LEASE_FOR_EVER), Notice::Members(members)]));
    let head = format!("PUT /v1/catalog/register HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {}", HOSTED.len());
    rig.input(Input::Accepted { conn, listener: Listener::Consul, peer: PEER.parse().unwrap() });
    rig.input(Input::Received { conn, bytes: format!("{head}\r\n\r\n{HOSTED}").as_bytes() });
    rig
}

#[test]
fn any_reply_of_a_recursor_leads_to_one_response_that_fits() {
    let mut rig = server();
    assert!(response_to(&mut rig, &question("db"), &sample()).ends_with(&[192, 0, 2, 80]));
    fuzz("replies of recursors", &[sample()], |reply| {
        for asked in [question_for("db.example.org"), question("db")] {
            let response = response_to(&mut rig, &asked, reply);
            assert!(response.len() <= 512 && response[..2] == asked[..2] && response[12..].starts_with(&asked[12..]));
        }
    });
    super::assert_small();
}
