//! IP networks in CIDR notation: parsing, formatting and membership.
//!
//! As everywhere in holdfast, an IPv4-mapped IPv6 address is treated as the IPv4 address.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

/// Prefix length of the IPv4-mapped range of IPv6, in bits.
const MAPPED_BITS: u8 = 96;

/// An IP network: an address and a prefix length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Network(IpNet);

/// An error from parsing a network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParseNetworkError {
    /// The part before the slash is not an IP address.
    Address,
    /// The prefix length is not a number, or exceeds this many bits.
    Bits(u8),
    /// The address has host bits set. Holds the network that was probably meant.
    HostBits(Network),
}

impl Network {
    /// Reads `10.0.0.1`, `10.0.0.0/8` or `fd00::/64`.
    ///
    /// # Errors
    /// The text is not a valid address or network.
    pub fn parse(text: &str) -> Result<Network, ParseNetworkError> {
        let (address, bits) = text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let host = IpNet::from(address.parse::<IpAddr>().map_err(|_| ParseNetworkError::Address)?);
        // Other programs interpret a sign or a leading zero inconsistently.
        let number = |text: &str| text.parse().ok().filter(|bits: &u8| bits.to_string() == text);
        let network = bits.map_or(Some(host), |bits| IpNet::new(host.addr(), number(bits)?).ok());
        let network = network.ok_or(ParseNetworkError::Bits(host.max_prefix_len()))?;
        if network != network.trunc() {
            return Err(ParseNetworkError::HostBits(Network(network.trunc())));
        }
        let mapped = network.prefix_len().checked_sub(MAPPED_BITS).filter(|_| host.addr().to_canonical().is_ipv4());
        Ok(Network(mapped.and_then(|bits| IpNet::new(host.addr().to_canonical(), bits).ok()).unwrap_or(network)))
    }

    /// Whether the network contains `address`. IPv6 networks, even `::/0`, contain no IPv4 addresses, and vice versa.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.prefix_len() == self.0.max_prefix_len() { self.0.addr().fmt(f) } else { self.0.fmt(f) }
    }
}

/// Returns whether this is the address from which a machine's own programs reach it by default: 127.0.0.1 or ::1.
pub(crate) fn is_localhost(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address == Ipv4Addr::LOCALHOST,
        IpAddr::V6(address) => address.is_loopback(),
    }
}

/// Returns whether a forwarder's caller has an address that only means "the forwarder's machine" to a server. `remote`
/// is either end's address for the other. If that is a loopback address too, both share all such addresses.
pub(crate) fn names_no_other_host(caller: IpAddr, remote: IpAddr) -> bool {
    is_localhost(caller) || (caller.to_canonical().is_loopback() && !remote.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    // R8.12
    #[test]
    fn network_contains_only_addresses_in_its_range() {
        for (network, inside, outside) in [
            ("10.0.0.1", &["10.0.0.1", "::ffff:10.0.0.1"][..], &["10.0.0.2", "::10.0.0.1"][..]),
            ("10.0.0.1/32", &["10.0.0.1"], &["10.0.0.0"]),
            ("10.64.0.0/10", &["10.64.0.0", "10.127.255.255"], &["10.63.255.255", "10.128.0.0", "::1"]),
            ("0.0.0.0/0", &["0.0.0.0", "255.255.255.255", "::ffff:1.2.3.4"], &["::", "fd00::1"]),
            ("::/0", &["::", "fd00::1"], &["1.2.3.4", "::ffff:1.2.3.4"]),
            ("fd00:1::/64", &["fd00:1::", "fd00:1::ffff:ffff:ffff:ffff"], &["fd00:1:0:1::", "fd00::1"]),
            ("::1", &["::1"], &["::2", "127.0.0.1"]),
            ("::ffff:10.0.0.0/104", &["10.255.0.1", "::ffff:10.0.0.1"], &["11.0.0.0"]),
            ("::ffff:10.0.0.7", &["10.0.0.7"], &["10.0.0.8"]),
        ] {
            let network = Network::parse(network).unwrap();
            assert!(inside.iter().all(|address| network.contains(address.parse().unwrap())), "{network}");
            assert!(!outside.iter().any(|address| network.contains(address.parse().unwrap())), "{network}");
            assert_eq!(Network::parse(&network.to_string()), Ok(network));
        }
    }

    #[test]
    fn invalid_network_text_gives_the_cause() {
        for text in ["", "/", "/8", "10.0.0", "10.0.0.1:80", "[::1]", "balancer", "10.0.0.0/8/8x", "fe80::1%eth0"] {
            assert!(Network::parse(text).is_err(), "{text}");
        }
        for (text, bits) in [("10.0.0.0/33", 32), ("10.0.0.0/", 32), ("10.0.0.0/+8", 32), ("10.0.0.0/08", 32)] {
            assert_eq!(Network::parse(text), Err(ParseNetworkError::Bits(bits)), "{text}");
        }
        assert_eq!(Network::parse("::/129"), Err(ParseNetworkError::Bits(128)));
        assert_eq!(Network::parse("0.0.0.0/-1"), Err(ParseNetworkError::Bits(32)));
        let Err(ParseNetworkError::HostBits(meant)) = Network::parse("10.0.0.1/8") else { panic!("taken") };
        assert_eq!(meant.to_string(), "10.0.0.0/8");
    }
}
