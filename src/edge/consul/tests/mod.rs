//! Tests of the reading of Consul's settings.

mod access;
mod agent;
mod data_dir;
mod gossip_key;
mod members;
mod table;
mod template;
mod values;

use nix::net::if_::InterfaceFlags;

use crate::edge::net::interfaces::InterfaceAddress;

/// Returns the interfaces of a machine with a bridge, a private default interface and a public one.
fn interfaces() -> Vec<InterfaceAddress> {
    let all = [
        ("lo", "127.0.0.1", 8),
        ("docker0", "172.17.0.1", 16),
        ("eth0", "fe80::1", 64),
        ("eth0", "fd00::5", 64),
        ("eth0", "10.0.0.5", 24),
        ("eth1", "9.9.9.5", 24),
    ];
    let one = |(name, address, bits): (&str, &str, u32)| InterfaceAddress {
        name: name.to_owned(),
        address: address.parse().unwrap(),
        bits,
        flags: InterfaceFlags::IFF_UP,
        is_default: name == "eth0",
    };
    all.map(one).into()
}
