//! Evaluates the usual templates of go-sockaddr, such as `{{ GetInterfaceIP "eth0" }}`.
//!
//! An action is a pipeline of functions with literal arguments. Go's variables, conditions and loops are not served.
//! The results are those of go-sockaddr 1.0.5.

use std::cmp::Ordering;
use std::net::IpAddr;

use nix::net::if_::InterfaceFlags;
use regex::Regex;

use crate::base::network::Network;
use crate::edge::net::interfaces::InterfaceAddress;

/// The networks whose addresses no router forwards.
const UNFORWARDABLE: &str = "0.0.0.0/8|127.0.0.0/8|169.254.0.0/16|192.0.0.0/24|192.0.2.0/24|198.51.100.0/24|\
    203.0.113.0/24|240.0.0.0/4|::/127|2001::/23|2001:db8::/32|fe80::/10";
const RFC_1918: &str = "10.0.0.0/8|172.16.0.0/12|192.168.0.0/16";
const RFC_4193: &str = "fc00::/7";
const RFC_6598: &str = "100.64.0.0/10";
/// The networks of RFC 6890 that are none of the above.
const OTHER_SPECIAL: &str = "192.88.99.0/24|198.18.0.0/15|64:ff9b::/96|100::/64|2001::/16|2002::/16";

/// The functions that stand for a pipeline. `$` is their argument.
const SHORT_FORMS: [(&str, &str); 9] = [
    ("GetDefaultInterfaces", "GetAllInterfaces | include flags default"),
    (
        "GetPrivateInterfaces",
        "GetAllInterfaces | include flags forwardable | include flags up | sort default,type,size | include rfc 6890",
    ),
    (
        "GetPublicInterfaces",
        "GetAllInterfaces | include flags forwardable | include flags up | sort default,type,size | exclude rfc 6890",
    ),
    ("GetPrivateIP", "GetPrivateInterfaces | attr address"),
    ("GetPublicIP", "GetPublicInterfaces | attr address"),
    (
        "GetPrivateIPs",
        "GetAllInterfaces | include flags forwardable | sort type,size | include rfc 6890 | join address \" \"",
    ),
    ("GetPublicIPs", "GetAllInterfaces | sort type,size | exclude rfc 6890 | join address \" \""),
    ("GetInterfaceIP", "GetAllInterfaces | include name $ | include flags forwardable | sort type,size | attr address"),
    ("GetInterfaceIPs", "GetAllInterfaces | include name $ | sort type,size | join address \" \""),
];

const UNSERVED: &str = "the template uses a function or a form that holdfast lacks; write the IP addresses instead";

type Addresses<'a> = Vec<&'a InterfaceAddress>;

/// The value that passes through a pipeline.
enum Piped<'a> {
    Nothing,
    Addresses(Addresses<'a>),
    Text(String),
}

/// Returns `text` with the result of each action in its place.
///
/// # Errors
/// The reason, which repeats nothing of the text.
pub(super) fn evaluate(text: &str, all: &[InterfaceAddress]) -> Result<String, &'static str> {
    let (mut result, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("{{") {
        let (action, after) = after.split_once("}}").ok_or("the template lacks its closing braces")?;
        let action = action.strip_prefix("- ").unwrap_or(action);
        let Piped::Text(text) = run(action.strip_suffix(" -").unwrap_or(action), "", all)? else {
            return Err(UNSERVED);
        };
        result.extend([before, &text]);
        rest = after;
    }
    Ok(result + rest)
}

/// Splits a pipeline into its commands, and these into words.
fn commands(pipeline: &str, argument: &str) -> Result<Vec<Vec<String>>, &'static str> {
    let (mut done, mut words, mut chars) = (Vec::new(), Vec::new(), pipeline.chars().peekable());
    while let Some(first) = chars.next() {
        let mut word = String::new();
        match first {
            '|' => done.push(std::mem::take(&mut words)),
            '"' | '`' => {
                loop {
                    match chars.next().ok_or("the template lacks a closing quote")? {
                        '\\' if first == '"' => word.extend(chars.next()),
                        next if next == first => break,
                        next => word.push(next),
                    }
                }
                words.push(word);
            }
            _ if first.is_whitespace() => {}
            _ => {
                word.push(first);
                word.extend(std::iter::from_fn(|| chars.next_if(|next| !next.is_whitespace() && *next != '|')));
                words.push(if word == "$" { argument.to_owned() } else { word });
            }
        }
    }
    done.push(words);
    Ok(done)
}

fn run<'a>(pipeline: &str, argument: &str, all: &'a [InterfaceAddress]) -> Result<Piped<'a>, &'static str> {
    commands(pipeline, argument)?.iter().try_fold(Piped::Nothing, |piped, words| {
        match (piped, &words.iter().map(String::as_str).collect::<Vec<_>>()[..]) {
            (Piped::Nothing, ["GetAllInterfaces"]) => Ok(Piped::Addresses(all.iter().collect())),
            (Piped::Nothing, [name, arguments @ ..]) => {
                let fits = |(known, form): &(&str, &str)| known == name && form.matches('$').count() == arguments.len();
                let (_, form) = SHORT_FORMS.into_iter().find(fits).ok_or(UNSERVED)?;
                run(form, arguments.first().unwrap_or(&""), all)
            }
            (Piped::Addresses(addresses), words) => apply(addresses, words).ok_or(UNSERVED),
            _ => Err(UNSERVED),
        }
    })
}

/// Applies one function to a list of addresses.
fn apply<'a>(mut list: Addresses<'a>, words: &[&str]) -> Option<Piped<'a>> {
    match *words {
        [verb @ ("include" | "exclude"), selector, wanted] => {
            let found = list.iter().map(|one| selects(one, selector, wanted)).collect::<Option<Vec<bool>>>()?;
            let kept = list.into_iter().zip(found).filter(|(_, is_found)| *is_found == (verb == "include"));
            list = kept.map(|(one, _)| one).collect();
        }
        ["sort", keys] => {
            // A stable sort by each key, from the last one, leaves the first one deciding.
            for key in keys.rsplit(',').map(str::trim) {
                let order = order_by(&key.trim_start_matches(['+', '-']).to_ascii_lowercase())?;
                list.sort_by(|one, other| if key.starts_with('-') { order(other, one) } else { order(one, other) });
            }
        }
        ["limit", count] => list.truncate(count.parse().ok()?),
        ["offset", count] => {
            let count: isize = count.parse().ok()?;
            let start = if count < 0 { list.len().saturating_add_signed(count) } else { count.unsigned_abs() };
            list.drain(..start.min(list.len()));
        }
        ["unique", name] => list.dedup_by_key(|one| attribute(one, name)),
        ["attr", name] => return list.first().map_or(Some(String::new()), |one| attribute(one, name)).map(Piped::Text),
        ["join", name, between] => {
            let texts = list.iter().map(|one| attribute(one, name)).collect::<Option<Vec<_>>>()?;
            return Some(Piped::Text(texts.join(between)));
        }
        _ => return None,
    }
    Some(Piped::Addresses(list))
}

fn attribute(one: &InterfaceAddress, name: &str) -> Option<String> {
    match &*name.to_ascii_lowercase() {
        "address" => Some(one.address.to_string()),
        "name" => Some(one.name.clone()),
        _ => None,
    }
}

fn order_by(key: &str) -> Option<fn(&InterfaceAddress, &InterfaceAddress) -> Ordering> {
    Some(match key {
        "address" => |one, other| one.address.cmp(&other.address),
        "default" => |one, other| other.is_default.cmp(&one.is_default),
        "name" => |one, other| one.name.cmp(&other.name),
        "private" => |one, other| is_special(other.address).cmp(&is_special(one.address)),
        "size" => |one, other| one.bits.cmp(&other.bits),
        "type" => |one, other| one.address.is_ipv6().cmp(&other.address.is_ipv6()),
        _ => return None,
    })
}

/// Whether an address is in one of the networks, which `|` separates.
fn is_in(address: IpAddr, networks: &str) -> Option<bool> {
    any_of(networks, |text| match Network::parse(text) {
        Ok(network) | Err(crate::base::network::ParseNetworkError::HostBits(network)) => {
            Some(network.contains(address))
        }
        Err(_) => None,
    })
}

/// Whether RFC 6890 sets an address aside, which go-sockaddr calls private.
fn is_special(address: IpAddr) -> bool {
    [UNFORWARDABLE, RFC_1918, RFC_4193, RFC_6598, OTHER_SPECIAL].iter().any(|all| is_in(address, all) == Some(true))
}

fn any_of(choices: &str, holds: impl Fn(&str) -> Option<bool>) -> Option<bool> {
    choices.split('|').try_fold(false, |any, choice| Some(holds(&choice.trim().to_ascii_lowercase())? || any))
}

fn selects(one: &InterfaceAddress, selector: &str, wanted: &str) -> Option<bool> {
    let address = one.address;
    match &*selector.to_ascii_lowercase() {
        "name" | "address" => Some(Regex::new(wanted).ok()?.is_match(&attribute(one, selector)?)),
        "network" => is_in(address, wanted),
        "size" => any_of(wanted, |bits| Some(bits.parse::<u32>().ok()? == one.bits)),
        "type" => any_of(wanted, |kind| match kind {
            "ip" => Some(true),
            "ipv4" | "ipv6" => Some(address.is_ipv4() == (kind == "ipv4")),
            _ => None,
        }),
        "rfc" | "rfcs" => any_of(wanted, |number| match number {
            "1918" => is_in(address, RFC_1918),
            "4193" => is_in(address, RFC_4193),
            "6598" => is_in(address, RFC_6598),
            "6890" => Some(is_special(address)),
            _ => None,
        }),
        "flag" | "flags" => has_flags(one, wanted),
        _ => None,
    }
}

/// Whether the interface has all of the named flags, or the address has one of the named properties.
fn has_flags(one: &InterfaceAddress, names: &str) -> Option<bool> {
    let is_link_local = is_in(one.address, "169.254.0.0/16|fe80::/10")?;
    let (mut flags, mut has_property) = (InterfaceFlags::empty(), false);
    for name in names.to_ascii_lowercase().split('|') {
        match name {
            "up" => flags |= InterfaceFlags::IFF_UP,
            "broadcast" => flags |= InterfaceFlags::IFF_BROADCAST,
            "multicast" => flags |= InterfaceFlags::IFF_MULTICAST,
            "point-to-point" => flags |= InterfaceFlags::IFF_POINTOPOINT,
            "loopback" => {
                (flags, has_property) =
                    (flags | InterfaceFlags::IFF_LOOPBACK, has_property || one.address.is_loopback())
            }
            "default" => has_property |= one.is_default,
            "forwardable" => has_property |= !is_in(one.address, UNFORWARDABLE)?,
            "link-local unicast" => has_property |= is_link_local,
            "global unicast" => has_property |= !is_link_local && !one.address.is_loopback(),
            _ => return None,
        }
    }
    Some(has_property || (!flags.is_empty() && one.flags.contains(flags)))
}
