//! Finds the address to advertise for a listener that is bound to all interfaces.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use crate::base::service::zone::LINK_ADDRESS;
use crate::config::Config;

/// Maximum number of bytes that are read of one of the kernel's tables.
const TABLE_BYTES_MAX: u64 = 1 << 20;

/// The address that is advertised in place of a wildcard. Displays as the address and the reason for its choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Advertised {
    pub(crate) address: SocketAddr,
    choice: Choice,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Choice {
    DefaultRoute,
    OnlyAddress,
    FirstOfSeveral,
    Loopback,
}

impl Advertised {
    /// Chooses the address for a listener whose IP address is unspecified. Returns `None` for any other listener.
    pub(crate) fn instead_of(bound: SocketAddr) -> Option<Advertised> {
        if !bound.ip().is_unspecified() {
            return None;
        }
        // A listener on `::` accepts IPv4 too. Both addresses are reserved for documentation (RFC 3849, RFC 5737).
        let far: [IpAddr; 2] =
            [Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(), Ipv4Addr::new(198, 51, 100, 1).into()];
        let is_accepted = |ip: &IpAddr| bound.is_ipv6() || ip.is_ipv4();
        let (ip, choice) = match far.into_iter().filter(is_accepted).find_map(source_towards) {
            Some(ip) => (ip, Choice::DefaultRoute),
            None => {
                let mut own = machine_addresses();
                own.retain(is_accepted);
                match own.as_slice() {
                    [] => (Ipv4Addr::LOCALHOST.into(), Choice::Loopback),
                    [only] => (*only, Choice::OnlyAddress),
                    [first, ..] => (*first, Choice::FirstOfSeveral),
                }
            }
        };
        Some(Advertised { address: SocketAddr::new(ip, bound.port()), choice })
    }

    /// Whether other machines may well be unable to connect to the address.
    pub(crate) fn is_doubtful(&self) -> bool {
        matches!(self.choice, Choice::FirstOfSeveral | Choice::Loopback)
    }
}

impl fmt::Display for Advertised {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.choice {
            Choice::DefaultRoute => "the address of the default route",
            Choice::OnlyAddress => "the only address of this machine",
            Choice::FirstOfSeveral => "the lowest of several addresses, since there is no default route",
            Choice::Loopback => "which other machines cannot reach, since this machine has no other address",
        };
        write!(f, "{}, {reason}", self.address)
    }
}

fn source_towards(far: IpAddr) -> Option<IpAddr> {
    route_source(far).ok().filter(|own| !own.is_unspecified() && !own.is_loopback())
}

/// Returns the source address of the route to `far`. Connecting a UDP socket only looks up the route and sends nothing.
pub(crate) fn route_source(far: IpAddr) -> io::Result<IpAddr> {
    let any: IpAddr = if far.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect((far, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// Whether a peer has called the address of the resolver's link from elsewhere. The kernel accepts that from a neighbour,
/// on any interface.
pub(in crate::edge) fn is_stranger_on_link(own: impl FnOnce() -> io::Result<SocketAddr>, peer: SocketAddr) -> bool {
    let peer = peer.ip().to_canonical();
    !peer.is_loopback() && peer != LINK_ADDRESS && own().is_ok_and(|own| own.ip().to_canonical() == LINK_ADDRESS)
}

/// Returns this machine's addresses, sorted, without loopback and link-local ones.
pub(crate) fn machine_addresses() -> Vec<IpAddr> {
    interface_addresses(&table("/proc/net/fib_trie"), &table("/proc/net/if_inet6"))
}

fn table(path: &str) -> String {
    let mut text = String::new();
    // Without the table there are only fewer addresses to choose from.
    let _ = File::open(path).and_then(|file| file.take(TABLE_BYTES_MAX).read_to_string(&mut text));
    text
}

/// Returns this machine's addresses, sorted, without loopback and link-local ones, from the texts of
/// `/proc/net/fib_trie` and `/proc/net/if_inet6`.
fn interface_addresses(fib_trie: &str, if_inet6: &str) -> Vec<IpAddr> {
    let (mut found, mut leaf) = (Vec::new(), None);
    for line in fib_trie.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            let is_own = |ip: &Ipv4Addr| !ip.is_loopback() && !ip.is_link_local() && *ip != LINK_ADDRESS;
            leaf = address.parse().ok().filter(is_own);
        } else if line == "/32 host LOCAL" {
            found.extend(leaf.map(IpAddr::V4));
        }
    }
    let v6 = if_inet6.lines().filter_map(|line| u128::from_str_radix(line.split(' ').next()?, 16).ok());
    found.extend(v6.map(Ipv6Addr::from).filter(|ip| !ip.is_loopback() && !ip.is_unicast_link_local()).map(IpAddr::V6));
    found.sort();
    found.dedup();
    found
}

/// Lists the listeners that are bound to all interfaces and have no advertised address configured, each as the key and
/// the address that would be advertised. For checks before the server runs.
pub(crate) fn implicit_advertised(config: &Config) -> Vec<(&'static str, Advertised)> {
    let ports = [
        ("advertise.rpc", config.listen_rpc, &config.advertise_rpc),
        ("advertise.http", config.listen_http, &config.advertise_http),
    ];
    let unset = ports.into_iter().filter(|(_, _, given)| given.is_none());
    unset.filter_map(|(key, bound, _)| Some((key, Advertised::instead_of(bound)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_address_is_never_advertised() {
        assert_eq!(Advertised::instead_of("127.0.0.1:4647".parse().unwrap()), None);
        for all in ["0.0.0.0:4647", "[::]:4647"] {
            let chosen = Advertised::instead_of(all.parse().unwrap()).unwrap().address;
            assert!(!chosen.ip().is_unspecified() && chosen.port() == 4647, "{chosen}");
        }
    }

    #[test]
    fn a_stranger_on_the_link_is_recognized_at_a_socket_for_both_families() {
        let is_stranger =
            |peer: &str| is_stranger_on_link(|| Ok("[::ffff:192.0.0.8]:53".parse().unwrap()), peer.parse().unwrap());
        assert!(is_stranger("[::ffff:10.0.0.2]:9"));
        assert!(!is_stranger("[::ffff:127.0.0.1]:9") && !is_stranger("[::ffff:192.0.0.8]:9"));
    }

    #[test]
    fn only_addresses_that_others_can_dial_are_taken_from_the_kernels_tables() {
        let trie = "  |-- 127.0.0.1\n /32 host LOCAL\n |-- 10.0.0.0\n /24 link UNICAST\n |-- 10.0.0.2\n\
                    /32 host LOCAL\n |-- 10.0.0.255\n /32 link BROADCAST\n";
        let inet6 = "fd000000000000000000000000000002 04 40 00 82 eth0\n\
                     fe800000000000000000000000000001 04 40 20 80 eth0\n\
                     00000000000000000000000000000001 01 80 10 80 lo\n";
        let found: Vec<String> = interface_addresses(&trie.repeat(2), inet6).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["10.0.0.2", "fd00::2"]);
    }
}
