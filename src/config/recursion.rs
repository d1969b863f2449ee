//! The settings with which DNS asks other name servers, and the rule for whom it forwards.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

pub(crate) use super::keys::RecursionOptions;
use super::keys::Table;
use super::reader::Values;
use crate::base::service::zone::DNS_PORT;

/// Maximum number of addresses in `dns.recursors`.
pub(crate) const RECURSORS_MAX: usize = 8;
/// The values of `dns.recursor_timeout`.
pub(crate) const TIMEOUTS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(30);

impl Default for RecursionOptions {
    fn default() -> RecursionOptions {
        RecursionOptions::read(&Values::default())
    }
}

impl RecursionOptions {
    /// Whether a client's questions outside the zone are forwarded.
    ///
    /// `gateways` are those of the default routes, or `None` if they are unknown. A gateway may pass on the questions
    /// of outsiders under its own address, as a container's does for a published port.
    pub(crate) fn forwards_for(&self, client: IpAddr, gateways: Option<&[IpAddr]>) -> bool {
        if self.recursors.is_empty() {
            return false;
        }
        let client = client.to_canonical();
        if let Some(networks) = &self.forward_for {
            return networks.iter().any(|network| network.contains(client));
        }
        let is_private = match client {
            IpAddr::V4(address) => address.is_private(),
            IpAddr::V6(address) => address.is_unique_local(),
        };
        client.is_loopback() || (is_private && gateways.is_some_and(|gateways| !gateways.contains(&client)))
    }

    /// Whether [`RecursionOptions::forwards_for`] depends on the gateways.
    pub(crate) fn needs_gateways(&self) -> bool {
        !self.recursors.is_empty() && self.forward_for.is_none()
    }

    /// Whether `dns.forward_for` is empty, so that recursors serve only the targets of CNAME records.
    pub(crate) fn is_for_targets_only(&self) -> bool {
        self.forward_for.as_ref().is_some_and(Vec::is_empty)
    }
}

/// Parses `IP` or `IP:PORT`. Returns `None` for any other text, and for an address at which no server can be.
pub(crate) fn parse_recursor(text: &str) -> Option<SocketAddr> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let mut address = text.parse().or_else(|_| bare.parse().map(|ip| SocketAddr::new(ip, DNS_PORT))).ok()?;
    address.set_ip(address.ip().to_canonical());
    (address.port() != 0 && !address.ip().is_unspecified() && !address.ip().is_multicast()).then_some(address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::network::Network;

    #[test]
    fn by_default_only_loopback_and_private_clients_other_than_gateways_are_served() {
        let mut options = RecursionOptions { recursors: vec![([192, 0, 2, 53], 53).into()], ..Default::default() };
        let gateways = ["172.17.0.1", "fd00::1"].map(|ip| ip.parse().unwrap());
        let served = |options: &RecursionOptions, gateways: Option<&[IpAddr]>| {
            let clients = "127.0.0.9 ::1 10.1.2.3 ::ffff:192.168.0.2 172.17.0.2 fd00::2 \
                           172.17.0.1 ::ffff:172.17.0.1 fd00::1 172.32.0.1 100.64.0.1 192.0.2.1 2001:db8::1 fe80::1";
            let is_served = |client: &&str| options.forwards_for(client.parse().unwrap(), gateways);
            clients.split(' ').filter(is_served).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(served(&options, Some(&gateways)), "127.0.0.9 ::1 10.1.2.3 ::ffff:192.168.0.2 172.17.0.2 fd00::2");
        assert_eq!(served(&options, None), "127.0.0.9 ::1");
        options.forward_for = Some(vec![Network::parse("172.17.0.0/16").unwrap()]);
        assert_eq!(served(&options, Some(&gateways)), "172.17.0.2 172.17.0.1 ::ffff:172.17.0.1");
        options.recursors.clear();
        assert_eq!(served(&options, Some(&gateways)), "");
    }

    #[test]
    fn a_recursor_is_an_ip_address_with_port_53_or_its_own() {
        for (text, address) in [
            ("10.0.0.2", "10.0.0.2:53"),
            ("[::ffff:10.0.0.2]:54", "10.0.0.2:54"),
            ("fd00::53", "[fd00::53]:53"),
            ("[fd00::53]", "[fd00::53]:53"),
        ] {
            assert_eq!(parse_recursor(text), Some(address.parse().unwrap()));
        }
        for text in ["", "ns.example.org", "10.0.0.2:0", "10.0.0.2:65536", "0.0.0.0", "::", "224.0.0.251", "10.0.0.0/8"]
        {
            assert_eq!(parse_recursor(text), None, "{text}");
        }
    }
}
