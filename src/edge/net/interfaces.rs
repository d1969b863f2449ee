//! Lists the addresses of the machine's network interfaces (`getifaddrs(3)`).

use std::net::{IpAddr, SocketAddrV4};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use nix::sys::socket::SockaddrStorage;

use super::gateways::default_interface;

/// One address of an interface.
#[derive(Clone, Debug)]
pub(in crate::edge) struct InterfaceAddress {
    pub(in crate::edge) name: String,
    pub(in crate::edge) address: IpAddr,
    /// The length of the network's prefix.
    pub(in crate::edge) bits: u32,
    pub(in crate::edge) flags: InterfaceFlags,
    /// Whether the default route leaves through the interface.
    pub(in crate::edge) is_default: bool,
}

fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    let ipv4 = address.as_sockaddr_in().map(|address| IpAddr::from(*SocketAddrV4::from(*address).ip()));
    ipv4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
}

/// Returns all addresses in Go's order, which is that of the interfaces, or none if they cannot be read.
pub(in crate::edge) fn list() -> Vec<InterfaceAddress> {
    let default = default_interface();
    let all = getifaddrs().into_iter().flatten().filter_map(|one| {
        let bits = match ip_of(one.netmask.as_ref()?)? {
            IpAddr::V4(mask) => mask.to_bits().count_ones(),
            IpAddr::V6(mask) => mask.to_bits().count_ones(),
        };
        let address = ip_of(one.address.as_ref()?)?;
        // An IPv4 address may have a label of its own, such as `eth0:1`.
        let name = one.interface_name.split(':').next()?.to_owned();
        Some(InterfaceAddress { is_default: Some(&name) == default.as_ref(), name, address, bits, flags: one.flags })
    });
    let mut all: Vec<InterfaceAddress> = all.collect();
    all.sort_by_cached_key(|one| if_nametoindex(&*one.name).ok());
    all
}
