//! Performs a TLS handshake in memory, so that a configuration is tried before any peer sees it.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::server::NoServerSessionStorage;
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, ClientConnection, Connection, Error, ServerConfig, ServerConnection};
use rustls_pki_types::{ServerName, UnixTime};

use crate::conn::tls::PeerCertificate;

/// Round trips of the longest handshake, with one to spare.
const ROUND_TRIPS_MAX: usize = 4;

#[derive(Debug)]
struct FixedTime(UnixTime);

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.0)
    }
}

/// Connects `client` to `server` at the time `now`, and returns the client's certificate as the server sees it. Leaves
/// no session in the cache of either.
///
/// # Errors
/// The error of the side that fails first.
pub(super) fn perform(
    client: &ClientConfig,
    server: &ServerConfig,
    name: ServerName<'static>,
    now: UnixTime,
) -> Result<PeerCertificate, Error> {
    let (mut client, mut server) = (client.clone(), server.clone());
    client.time_provider = Arc::new(FixedTime(now));
    server.time_provider = Arc::new(FixedTime(now));
    client.resumption = Resumption::disabled();
    server.session_storage = Arc::new(NoServerSessionStorage {});
    let mut client = Connection::from(ClientConnection::new(Arc::new(client), name)?);
    let mut server = Connection::from(ServerConnection::new(Arc::new(server))?);
    for _ in 0..ROUND_TRIPS_MAX {
        transfer(&mut client, &mut server)?;
        transfer(&mut server, &mut client)?;
        if !client.is_handshaking() && !server.is_handshaking() {
            let chain = server.peer_certificates().unwrap_or_default();
            return Ok(PeerCertificate::from_chain(chain.iter().map(|der| der.to_vec()).collect()));
        }
    }
    Err(Error::HandshakeNotComplete)
}

fn transfer(from: &mut Connection, to: &mut Connection) -> Result<(), Error> {
    let failed = |error: std::io::Error| Error::General(error.to_string());
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).map_err(failed)?;
    }
    let mut rest = bytes.as_slice();
    while !rest.is_empty() && to.read_tls(&mut rest).map_err(failed)? > 0 {
        to.process_new_packets()?;
    }
    Ok(())
}
