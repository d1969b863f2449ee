//! Lists the addresses of the machine's network interfaces (`getifaddrs(3)`).

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

use super::own_address::Advertised;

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

/// Returns all addresses in the kernel's order, or none if they cannot be read.
pub(in crate::edge) fn list() -> Vec<InterfaceAddress> {
    let all = getifaddrs().into_iter().flatten().filter_map(|one| {
        let bits = match ip_of(one.netmask.as_ref()?)? {
            IpAddr::V4(mask) => mask.to_bits().count_ones(),
            IpAddr::V6(mask) => mask.to_bits().count_ones(),
        };
        let address = ip_of(one.address.as_ref()?)?;
        Some(InterfaceAddress { name: one.interface_name, address, bits, flags: one.flags, is_default: false })
    });
    let mut all: Vec<InterfaceAddress> = all.collect();
    let routed = Advertised::instead_of(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))).map(|it| it.address.ip());
    let default = all.iter().find(|one| Some(one.address) == routed).map(|one| one.name.clone());
    all.iter_mut().for_each(|one| one.is_default = Some(&one.name) == default.as_ref());
    all
}
