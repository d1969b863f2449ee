//! The functions of go-sockaddr that select, order and describe addresses. Each returns `None` for arguments that
//! go-sockaddr refuses, that holdfast cannot evaluate, or that exceed the budget.

use std::cmp::Ordering;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

use nix::net::if_::InterfaceFlags;

use crate::edge::net::interfaces::InterfaceAddress as Address;

use super::Budget;

/// Maximum length of a list of addresses, which each selection by several choices can multiply.
const LIST_MAX: usize = 16_384;

/// The number by which go-sockaddr knows the networks whose addresses no router forwards.
const UNFORWARDABLE: &str = "4294967295";
/// The number of the RFC whose addresses go-sockaddr calls private.
const PRIVATE: &str = "6890";
/// The networks of each RFC.
const RFCS: [(&str, &str); 29] = [
    ("919", "255.255.255.255/32"),
    ("1112", "224.0.0.0/4"),
    ("1122", "0.0.0.0/8 127.0.0.0/8"),
    ("1918", "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16"),
    ("2544", "198.18.0.0/15"),
    ("2765", "::ffff:0:0/96"),
    ("2928", "2001::/16"),
    ("3056", "2002::/16"),
    ("3068", "192.88.99.0/24 2002:c058:6301::/120"),
    ("3171", "224.0.0.0/4"),
    (
        "3330",
        "0.0.0.0/8 10.0.0.0/8 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.0.2.0/24 192.88.99.0/24 192.168.0.0/16 \
         198.18.0.0/15 224.0.0.0/3",
    ),
    ("3849", "2001:db8::/32"),
    ("3927", "169.254.0.0/16"),
    ("4038", "::ffff:0:0/96"),
    ("4193", "fc00::/7"),
    ("4291", "::/96 ::ffff:0:0/96 fe80::/10 fec0::/10 ff00::/8"),
    ("4380", "2001::/32"),
    ("4773", "2001::/23"),
    ("4843", "2001:10::/28"),
    ("5180", "2001:200::/48"),
    ("5735", "192.0.2.0/24 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24"),
    ("5737", "192.0.2.0/24 198.51.100.0/24 203.0.113.0/24"),
    ("6052", "64:ff9b::/96"),
    ("6333", "192.0.0.0/29"),
    ("6598", "100.64.0.0/10"),
    ("6666", "100::/64"),
    (
        PRIVATE,
        "0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.0.0.0/24 192.0.2.0/24 \
         192.88.99.0/24 192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 240.0.0.0/4 ::/128 ::1/128 \
         64:ff9b::/96 ::ffff:0:0/96 100::/64 2001::/16 2002::/16 fc00::/7 fe80::/10",
    ),
    ("7335", "192.0.0.0/29"),
    (
        UNFORWARDABLE,
        "0.0.0.0/8 127.0.0.0/8 169.254.0.0/16 192.0.0.0/24 192.0.2.0/24 198.51.100.0/24 203.0.113.0/24 240.0.0.0/4 \
         ::/128 ::1/128 ::ffff:0:0/96 2001:db8::/32 2001:10::/28 fe80::/10",
    ),
];

/// An address with the length of its network's prefix.
#[derive(Clone, Copy)]
struct Prefix(IpAddr, u32);

impl Prefix {
    fn of(one: &Address) -> Prefix {
        Prefix(one.address, one.bits)
    }

    fn parse(text: &str) -> Option<Prefix> {
        let (address, bits) = text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let whole = Prefix(address.parse().ok()?, 0);
        let bits = bits.map_or(Some(whole.width()), |bits| bits.parse().ok())?;
        (bits <= whole.width()).then_some(Prefix(whole.0, bits))
    }

    fn width(self) -> u32 {
        if self.0.is_ipv4() { Ipv4Addr::BITS } else { Ipv6Addr::BITS }
    }

    fn number(self) -> u128 {
        match self.0 {
            IpAddr::V4(address) => address.to_bits().into(),
            IpAddr::V6(address) => address.to_bits(),
        }
    }

    /// Returns the address of the same family that the lowest bits of a number make.
    fn address(self, number: u128) -> IpAddr {
        if self.0.is_ipv4() { Ipv4Addr::from_bits(number as u32).into() } else { Ipv6Addr::from_bits(number).into() }
    }

    fn host_mask(self) -> u128 {
        u128::MAX.checked_shr(u128::BITS - self.width() + self.1).unwrap_or(0)
    }

    fn first(self) -> u128 {
        self.number() & !self.host_mask()
    }

    /// Whether the whole network of an interface is within this one.
    fn contains(self, one: &Address) -> bool {
        let inner = Prefix::of(one);
        self.width() == inner.width() && self.1 <= inner.1 && self.first() == Prefix(inner.0, self.1).first()
    }
}

fn is_of_rfc(one: &Address, number: &str) -> Option<bool> {
    static NETWORKS: LazyLock<[Vec<Prefix>; RFCS.len()]> =
        LazyLock::new(|| RFCS.map(|(_, networks)| networks.split_whitespace().filter_map(Prefix::parse).collect()));
    let at = RFCS.iter().position(|(own, _)| *own == number)?;
    Some(NETWORKS[at].iter().any(|network| network.contains(one)))
}

pub(super) fn attribute(one: &Address, name: &str) -> Option<String> {
    let prefix = Prefix::of(one);
    let (first, last) = (prefix.first(), prefix.first() | prefix.host_mask());
    let reserved = u128::from(one.address.is_ipv4() && one.bits < 31);
    let number = match &*name.to_ascii_lowercase() {
        "name" => return Some(one.name.clone()),
        "port" => return Some("0".to_owned()),
        "mask_bits" => return Some(one.bits.to_string()),
        "type" => return Some(if one.address.is_ipv4() { "IPv4" } else { "IPv6" }.to_owned()),
        "string" if one.bits < prefix.width() => return Some(format!("{}/{}", one.address, one.bits)),
        "address" | "host" | "string" => prefix.number(),
        "network" => first,
        "first_usable" => first + reserved,
        "last_usable" => last - reserved,
        "broadcast" if one.address.is_ipv4() => last,
        "netmask" => !prefix.host_mask(),
        _ => return None,
    };
    Some(prefix.address(number).to_string())
}

/// Returns the addresses that `include` or else `exclude` leaves. As in go-sockaddr, several networks, RFCs or types
/// each give a list of their own, so that an `exclude` of two leaves whatever either leaves.
pub(super) fn select(
    list: &[Address],
    includes: bool,
    selector: &str,
    wanted: &str,
    budget: &mut Budget,
) -> Option<Vec<Address>> {
    let (selector, choices) = (selector.to_ascii_lowercase(), Vec::from_iter(wanted.split('|')));
    budget.visit(list.len().saturating_mul(choices.len()), "")?;
    let pairs: Vec<(&Address, &str)> = match &*selector {
        "network" | "rfc" | "rfcs" => choices.iter().flat_map(|it| list.iter().map(move |one| (one, *it))).collect(),
        "type" => list.iter().flat_map(|one| choices.iter().map(move |it| (one, *it))).collect(),
        _ => list.iter().map(|one| (one, wanted)).collect(),
    };
    let pattern = matches!(&*selector, "name" | "port" | "address").then(|| budget.compile(wanted)).flatten();
    let mut kept = Vec::new();
    for (one, wanted) in pairs {
        let holds = match &*selector {
            "name" | "port" => budget.is_match(pattern.as_ref()?, &attribute(one, &selector)?)?,
            "address" => budget.is_match(pattern.as_ref()?, &attribute(one, "string")?)?,
            "network" => Prefix::parse(wanted)?.contains(one),
            "rfc" | "rfcs" => is_of_rfc(one, wanted)?,
            "size" => wanted.parse::<u32>().ok().filter(|bits| *bits <= Prefix::of(one).width())? == one.bits,
            "type" => match &*wanted.to_ascii_lowercase() {
                kind @ ("ip" | "ipv4" | "ipv6" | "unix") => attribute(one, "type")?.to_lowercase().starts_with(kind),
                _ => return None,
            },
            "flag" | "flags" => has_flags(one, wanted)?,
            _ => return None,
        };
        kept.extend((holds == includes).then(|| one.clone()));
        budget.require(kept.len() <= LIST_MAX)?;
    }
    Some(kept)
}

/// Whether the interface has all of the named flags, or the address has one of the named properties.
fn has_flags(one: &Address, names: &str) -> Option<bool> {
    let address = one.address;
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    let (mut flags, mut has_property) = (None::<InterfaceFlags>, false);
    for name in names.to_ascii_lowercase().split('|') {
        let flag = match name {
            "up" => Some(InterfaceFlags::IFF_UP),
            "broadcast" => Some(InterfaceFlags::IFF_BROADCAST),
            "loopback" => Some(InterfaceFlags::IFF_LOOPBACK),
            "multicast" => Some(InterfaceFlags::IFF_MULTICAST),
            "point-to-point" => Some(InterfaceFlags::IFF_POINTOPOINT),
            _ => None,
        };
        flags = flag.map(|flag| flag | flags.unwrap_or(flag)).or(flags);
        has_property |= match name {
            // This only takes back an earlier `up`.
            "down" => {
                flags = Some(flags.unwrap_or(InterfaceFlags::empty()) - InterfaceFlags::IFF_UP);
                false
            }
            "loopback" => address.is_loopback(),
            "forwardable" => !is_of_rfc(one, UNFORWARDABLE)?,
            "link-local unicast" => is_link_local,
            "global unicast" => !is_link_local && !address.is_loopback(),
            // No interface has such an address.
            "interface-local multicast" | "link-local multicast" | "unspecified" => false,
            _ => flag.map(|_| false)?,
        };
    }
    Some(has_property || flags.is_some_and(|flags| one.flags.contains(flags)))
}

/// Compares two addresses by one key. Some keys cannot tell IPv4 from IPv6.
fn compare(one: &Address, other: &Address, key: &str) -> Option<Ordering> {
    let (is_alike, is_private) = (one.address.is_ipv4() == other.address.is_ipv4(), |it| is_of_rfc(it, PRIVATE));
    Some(match key {
        "address" | "size" if !is_alike => Ordering::Equal,
        "address" => one.address.cmp(&other.address),
        "size" => one.bits.cmp(&other.bits),
        "default" => other.is_default.cmp(&one.is_default),
        "name" => one.name.cmp(&other.name),
        "port" => Ordering::Equal,
        "private" if !is_alike && is_private(one)? => Ordering::Less,
        "private" if !is_alike => Ordering::Equal,
        "private" => is_private(other).cmp(&is_private(one)),
        "type" => one.address.is_ipv6().cmp(&other.address.is_ipv6()),
        _ => return None,
    })
}

/// Sorts by insertion, as Go does up to 12 items. The keys may contradict themselves, which would make the standard
/// sort panic.
pub(super) fn sort(list: &mut [Address], keys: &str, budget: &mut Budget) -> Option<()> {
    let keys = keys.to_ascii_lowercase();
    let order = |one: &Address, other: &Address| {
        keys.split(',').map(str::trim).try_fold(Ordering::Equal, |earlier, key| {
            let order = compare(one, other, key.strip_prefix(['+', '-']).unwrap_or(key))?;
            Some(earlier.then(if key.starts_with('-') { order.reverse() } else { order }))
        })
    };
    for mut at in 1..list.len() {
        while at > 0 && order(&list[at], &list[at - 1])?.is_lt() {
            budget.spend(keys.len())?;
            list.swap(at, at - 1);
            at -= 1;
        }
    }
    Some(())
}

/// Applies `math` to an address.
pub(super) fn calculate(one: &mut Address, operation: &str, value: &str) -> Option<()> {
    let prefix = Prefix::of(one);
    let signed = || value.parse::<i64>().ok().filter(|_| value.starts_with(['+', '-'])).map(i128::from);
    let number = match &*operation.to_ascii_lowercase() {
        "address" => prefix.number().wrapping_add_signed(signed()?),
        "network" => prefix.first() | (signed()?.cast_unsigned() & prefix.host_mask()),
        "mask" => {
            let masked = Prefix(one.address, value.parse().ok().filter(|bits| *bits <= prefix.width())?);
            one.bits = one.bits.min(masked.1);
            masked.first()
        }
        _ => return None,
    };
    one.address = prefix.address(number);
    Some(())
}
