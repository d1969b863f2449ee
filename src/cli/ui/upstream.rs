//! The HTTP ports to which `holdfast ui --serve` forwards, and the connections to them.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::cli::server::tag;
use crate::cli::web::describe_error;
use crate::cli::{Failure, output};
use crate::client::{self, Channel, TlsSettings, http};
use crate::wire::body::status::ServerMembersResponse;
use crate::wire::class::client::HandshakeFault;

/// The time that one server has to accept a connection, including the handshake.
const CONNECT_LIMIT: Duration = Duration::from_secs(3);
/// The time that a server has to send the page in [`Upstream::check`].
const CHECK_LIMIT: Duration = Duration::from_secs(10);
/// Number of bytes of that response to read at most.
const CHECK_BYTES_MAX: u64 = 64 * 1024;

/// The servers, shared by the proxy's threads.
pub(super) struct Upstream(Mutex<Servers>);

#[derive(Clone)]
struct Servers {
    /// In the order in which they are tried. The first stays until it fails, because the page plots its metrics.
    addresses: Vec<String>,
    tls: Option<TlsSettings>,
}

impl Upstream {
    pub(super) fn new(address: String, tls: Option<TlsSettings>) -> Upstream {
        Upstream(Mutex::new(Servers { addresses: vec![address], tls }))
    }

    fn servers(&self) -> MutexGuard<'_, Servers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_tls(&self, tls: Option<TlsSettings>) {
        self.servers().tls = tls;
    }

    /// Replaces the addresses with those of the members in the region of the server that has replied.
    pub(super) fn update(&self, reply: &ServerMembersResponse) {
        let mut servers = self.servers();
        let place = |address: &str| servers.addresses.iter().position(|known| known == address).unwrap_or(usize::MAX);
        let members = reply.members.iter().filter(|member| tag(member, "region") == reply.server_region);
        let mut found: Vec<_> =
            members.map(|member| (member.status != "alive", output::clean(tag(member, "http_addr")))).collect();
        found.retain(|(_, address)| !address.is_empty());
        found.sort_by_key(|(is_lost, address)| (*is_lost, place(address)));
        if !found.is_empty() {
            servers.addresses = found.into_iter().map(|(_, address)| address).collect();
        }
    }

    /// Connects to the first server that accepts, without a client certificate. Also returns its address.
    ///
    /// # Errors
    /// Returns a message with the cause for each server.
    pub(super) fn connect(&self) -> Result<(Channel, String), String> {
        let Servers { addresses, tls } = self.servers().clone();
        let tls = tls.as_ref().map(TlsSettings::without_certificate);
        let mut causes = Vec::new();
        for address in addresses {
            let opened = client::connect(&address, Instant::now() + CONNECT_LIMIT).and_then(|socket| match &tls {
                Some(tls) => Channel::handshake(socket, tls),
                None => Ok(Channel::Plain(socket)),
            });
            match opened {
                Ok(channel) => return Ok((channel, address)),
                Err(error) => causes.push(format!("{address}: {}", describe_error(&error))),
            }
            self.servers().addresses.sort_by_key(|other| *other == address);
        }
        Err(format!("no server's HTTP port can be reached: {}", causes.join("; ")))
    }

    /// Requests the page once, so that the command fails with the cause where the browser would show an error.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let (mut channel, address) = self.connect().map_err(unusable)?;
        channel.set_deadline(Instant::now() + CHECK_LIMIT);
        let request = http::request_head("GET", "/ui/", &address, &[]);
        match http::exchange(channel, request.as_bytes(), CHECK_BYTES_MAX).map(|response| response.status()) {
            Ok(200) => Ok(()),
            Ok(status) => Err(Failure::Other(format!("{address} has no web page (status {status}): see listen.ui"))),
            Err(error) => Err(unusable(format!("{address}: {}", describe_error(&error)))),
        }
    }
}

fn unusable(cause: String) -> Failure {
    Failure::Lost(match HandshakeFault::of(&cause) {
        Some(HandshakeFault::ClientCertificate) => format!(
            "{cause}; --serve presents none, since every local user would share it: with tls.verify_https_client, \
             install a certificate in the browser and use \"holdfast ui\""
        ),
        _ => cause,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::body::status::Member;

    #[test]
    fn the_server_in_use_stays_first_until_it_is_lost() {
        let upstream = Upstream::new("b".to_owned(), None);
        let update = |members: &[(&str, &str, &str)]| {
            let members = members.iter().map(|(address, region, status)| Member {
                tags: [("http_addr", address), ("region", region)].map(|(k, v)| (k.into(), (*v).into())).into(),
                status: (*status).to_owned(),
                ..Member::default()
            });
            let (members, server_region) = (members.collect(), "eu".to_owned());
            upstream.update(&ServerMembersResponse { members, server_region, ..ServerMembersResponse::default() });
            upstream.servers().addresses.join(" ")
        };
        assert_eq!(update(&[("a", "eu", "alive"), ("b", "eu", "alive"), ("c", "us", "alive")]), "b a");
        assert_eq!(update(&[("a", "eu", "alive"), ("b", "eu", "failed"), ("d", "eu", "alive")]), "a d b");
        assert_eq!(update(&[("b", "eu", "alive"), ("a", "eu", "alive")]), "a b");
        assert_eq!(update(&[("", "eu", "alive")]), "a b");
    }
}
