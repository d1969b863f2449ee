//! Reads the gateways of the default routes from the kernel's tables (`proc_net(5)`).

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::net::{IpAddr, Ipv6Addr};

/// Size of a table from which it is not read to its end, in bytes.
const TABLE_BYTES_MAX: u64 = 1 << 20;

/// Returns the gateways, or `None` if a table cannot be read completely.
pub(in crate::edge) fn default_gateways() -> Option<Vec<IpAddr>> {
    // A unit with `ProcSubset=pid` has no `/proc/net`.
    let ipv6 = match table("/proc/self/net/ipv6_route") {
        Err(ErrorKind::NotFound) => String::new(),
        read => read.ok()?,
    };
    Some(gateways_in(&table("/proc/self/net/route").ok()?, &ipv6))
}

/// Returns the name of the interface with the first default route of IPv4 that has a gateway.
pub(super) fn default_interface() -> Option<String> {
    let routes = table("/proc/self/net/route").ok()?;
    let route = routes.lines().find(|line| !gateways_in(line, "").is_empty())?;
    route.split_whitespace().next().map(str::to_owned)
}

fn table(path: &str) -> Result<String, ErrorKind> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(TABLE_BYTES_MAX).read_to_end(&mut bytes));
    let is_whole = (read.map_err(|error| error.kind())? as u64) < TABLE_BYTES_MAX;
    is_whole.then(|| String::from_utf8_lossy(&bytes).into_owned()).ok_or(ErrorKind::FileTooLarge)
}

fn gateways_in(ipv4: &str, ipv6: &str) -> Vec<IpAddr> {
    let of_ipv4 = ipv4.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        // The kernel prints the bytes of an IPv4 address as a number in the machine's byte order.
        [_, _, via, _, _, _, _, "00000000", ..] => Some(IpAddr::from(u32::from_str_radix(via, 16).ok()?.to_ne_bytes())),
        _ => None,
    });
    let of_ipv6 = ipv6.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, "00", _, _, via, ..] => Some(Ipv6Addr::from(u128::from_str_radix(via, 16).ok()?).into()),
        _ => None,
    });
    of_ipv4.chain(of_ipv6).filter(|gateway| !gateway.is_unspecified()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_gateways_of_default_routes_are_taken() {
        let [bridge, other] = [[172, 17, 0, 1], [172, 17, 0, 9]].map(u32::from_ne_bytes);
        let ipv4 = format!(
            "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
             eth0\t00000000\t{bridge:08X}\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
             eth0\t0000000A\t{other:08X}\t0003\t0\t0\t0\t000000FF\t0\t0\t0\n\
             tun0\t00000000\t00000000\t0001\t0\t0\t0\t00000000\t0\t0\t0\n\neth0\n"
        );
        let route = |bits: &str, via: u128| format!("{0:032x} {bits} {0:032x} 00 {via:032x} 00000400 1 0 3 eth0\n", 0);
        let ipv6 = [route("00", 0xfd00 << 112 | 1), route("40", 0xfd00 << 112 | 9), route("00", 0)].concat();
        assert_eq!(format!("{:?}", gateways_in(&ipv4, &ipv6)), "[172.17.0.1, fd00::1]");
        assert!(default_gateways().is_some());
    }
}
