//! Validates a single value against the type and bounds of its key. Rules between keys are in `reader`.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use toml::de::{DeArray, DeFloat, DeInteger, DeValue};

use super::keys::{Key, Kind, Unsupported};
use super::recursion::{RECURSORS_MAX, parse_recursor};
use crate::base::host::{TrustedOrigin, not_an_address, split_address};
use crate::base::network::{Network, ParseNetworkError};
use crate::base::secret::quoted;
use crate::base::service::{CheckDefinition, Definition};
use crate::base::time::parse_duration;

/// Connection limits from 1 to this are rejected: the limit for streaming connections is 20 lower and must stay usable.
const CONNS_TOO_FEW_MAX: i64 = 25;
/// Beyond any number of sockets a process can hold.
const CONNS_MAX: i64 = 1_000_000;
/// Maximum number of addresses of one listener.
pub(crate) const LISTENS_MAX: usize = 16;
/// Maximum number of networks. Every accepted connection is matched against all of them.
const NETWORKS_MAX: usize = 256;
/// Maximum number of origins. Every request from a web page is matched against all of them.
const ORIGINS_MAX: usize = 256;
/// Maximum number of names in a list. Every forwarded call is matched against all of them.
const NAMES_MAX: usize = 256;
/// Bytes of a name.
const NAME_BYTES_MAX: usize = 128;
/// Maximum length of a text, in bytes.
const TEXT_BYTES_MAX: usize = 1024;

/// A validated value.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Checked {
    Text(String),
    Path(PathBuf),
    Listen(SocketAddr),
    Listens(Vec<SocketAddr>),
    List(Vec<String>),
    Networks(Vec<Network>),
    Origins(Vec<TrustedOrigin>),
    Flag(bool),
    /// Counts, and sizes in bytes.
    Number(u64),
    Span(Duration),
    Rate(f64),
    Services(Vec<Definition>),
    Checks(Vec<CheckDefinition>),
}

/// Checks a value of the file.
///
/// # Errors
/// A sentence that says what is wrong.
pub(super) fn check(name: &str, kind: Kind, value: &DeValue<'_>) -> Result<Checked, String> {
    match (kind, value) {
        (Kind::Size(..), DeValue::String(text)) => size(kind, text),
        (kind @ (Kind::Size(..) | Kind::Count(..)), DeValue::Integer(number)) => {
            let number = integer(number)?;
            let found = number.to_string();
            within(kind, u64::try_from(number).map_err(|_| out_of_bounds(kind, &found))?, &found)
        }
        (Kind::Conns, DeValue::Integer(number)) => conns(name, integer(number)?),
        (Kind::Rate(..), DeValue::Float(number)) => rate(kind, float(number)?),
        (Kind::Rate(..), DeValue::Integer(number)) => rate(kind, integer(number)? as f64),
        (Kind::Flag, DeValue::Boolean(flag)) => Ok(Checked::Flag(*flag)),
        (Kind::Addresses, DeValue::Array(list)) => addresses(list),
        (Kind::Listens, DeValue::Array(list)) => listens(list),
        (Kind::NameServers, DeValue::Array(list)) => name_servers(list),
        (Kind::Networks, DeValue::Array(list)) => networks(list),
        (Kind::Origins, DeValue::Array(list)) => origins(list),
        (Kind::Names, DeValue::Array(list)) => names(list),
        // `check_text` rejects the kinds that do not take a string.
        (kind, DeValue::String(text)) => check_text(kind, text),
        (kind, other) => Err(wrong_type(kind, other.type_str())),
    }
}

/// Checks a text, from the file or from the command line, for a key that takes one.
///
/// # Errors
/// A sentence that says what is wrong.
pub(super) fn check_text(kind: Kind, text: &str) -> Result<Checked, String> {
    let shown = quoted(text);
    match kind {
        Kind::Name => name(text),
        Kind::Text if text.len() > TEXT_BYTES_MAX || text.contains(char::is_control) => {
            Err(format!("must have at most {TEXT_BYTES_MAX} bytes and no control character"))
        }
        Kind::Text => Ok(Checked::Text(text.to_owned())),
        Kind::Choice(words) if words.contains(&text) => Ok(Checked::Text(text.to_owned())),
        Kind::Choice(words) => {
            let words: Vec<String> = words.iter().map(|word| format!("{word:?}")).collect();
            Err(format!("must be {}; found: {shown}", words.join(" or ")))
        }
        Kind::Path if text.is_empty() => Err("must not be empty".to_owned()),
        Kind::Path => Ok(Checked::Path(PathBuf::from(text))),
        Kind::Listen => listen(text).map(Checked::Listen),
        Kind::Listens => listen(text).map(|address| Checked::Listens(vec![address])),
        Kind::Address => address(text).map(|()| Checked::Text(text.to_owned())),
        Kind::Url if text.starts_with("postgres://") || text.starts_with("postgresql://") => {
            Ok(Checked::Text(text.to_owned()))
        }
        // The text may hold a password, so it is not repeated.
        Kind::Url => Err("must begin with postgres://".to_owned()),
        Kind::Span(min, max) => {
            let span = parse_duration(text)?;
            if (min..=max).contains(&span) {
                return Ok(Checked::Span(span));
            }
            Err(out_of_bounds(kind, text))
        }
        Kind::Addresses
        | Kind::Networks
        | Kind::Origins
        | Kind::Names
        | Kind::NameServers
        | Kind::Flag
        | Kind::Count(..)
        | Kind::Conns
        | Kind::Size(..)
        | Kind::Services
        | Kind::Rate(..) => Err(wrong_type(kind, "string")),
    }
}

/// Returns the feature that a validated value needs and this build lacks, if any.
pub(super) fn refused(key: &Key, value: &Checked) -> Option<&'static str> {
    match (key.unsupported(), value) {
        (Unsupported::Set(what), _) => Some(what),
        (Unsupported::Word(word, what), Checked::Text(text)) if text == word => Some(what),
        _ => None,
    }
}

pub(super) fn wrong_type(kind: Kind, found: &str) -> String {
    let wanted = match kind {
        Kind::Name | Kind::Choice(_) | Kind::Url | Kind::Text => "a string",
        Kind::Services => "an array of tables, each under a header in double brackets",
        Kind::Path => "a path in quotes",
        Kind::Listen | Kind::Address => "an address such as \"127.0.0.1:4647\"",
        Kind::Listens => "an address such as \"127.0.0.1:4650\", or a list of them",
        Kind::Networks => "a list of addresses and networks such as [\"10.0.0.10\", \"fd00:1::/64\"]",
        Kind::Origins => "a list of origins such as [\"https://tools.example.org\"]",
        Kind::Names => "a list of names such as [\"relay.global.nomad\"]",
        Kind::Addresses => "a list of addresses such as [\"10.0.0.2:4647\"]",
        Kind::NameServers => "a list of IP addresses such as [\"10.0.0.2\", \"10.0.0.3:5353\"]",
        Kind::Flag => "true or false",
        Kind::Count(..) | Kind::Conns => "a whole number",
        Kind::Size(..) => "a size such as \"64KiB\" or \"1MiB\", or a number of bytes",
        Kind::Span(..) => "a duration such as \"5s\" or \"1m30s\"",
        Kind::Rate(..) => "a number",
    };
    let article = if found.starts_with(['a', 'i', 'o']) { "an" } else { "a" };
    format!("must be {wanted}; found {article} {found}")
}

fn integer(number: &DeInteger<'_>) -> Result<i64, String> {
    i64::from_str_radix(number.as_str(), number.radix())
        .map_err(|_| format!("{} is too large a number", number.as_str()))
}

fn float(number: &DeFloat<'_>) -> Result<f64, String> {
    number.as_str().parse().map_err(|_| format!("{} is not a number", number.as_str()))
}

fn rate(kind: Kind, number: f64) -> Result<Checked, String> {
    match kind {
        Kind::Rate(min, max) if (min..=max).contains(&number) => Ok(Checked::Rate(number)),
        _ => Err(out_of_bounds(kind, &number.to_string())),
    }
}

/// Validates a connection limit. The error texts are Nomad's (R1.2).
fn conns(name: &str, number: i64) -> Result<Checked, String> {
    let last = name.rsplit('.').next().unwrap_or(name);
    if number < 0 || (1..=CONNS_TOO_FEW_MAX).contains(&number) {
        return Err(format!("{last} must be > {CONNS_TOO_FEW_MAX}; found: {number}"));
    }
    let within = u64::try_from(number).ok().filter(|_| number <= CONNS_MAX);
    within.map(Checked::Number).ok_or_else(|| format!("{last} must be <= {CONNS_MAX}; found: {number}"))
}

fn size(kind: Kind, text: &str) -> Result<Checked, String> {
    let shown = quoted(text);
    let wrong = |why: &str| format!("{shown} is not a size: {why}, write for example \"64KiB\" or \"1MiB\"");
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let scale: u64 = match unit {
        "B" => 1,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        "" => return Err(wrong("a unit is missing")),
        _ => return Err(wrong("the unit is none of B, KiB, MiB and GiB")),
    };
    if number.is_empty() {
        return Err(wrong("a number is missing"));
    }
    let bytes = number.parse().ok().and_then(|number: u64| number.checked_mul(scale));
    within(kind, bytes.ok_or_else(|| wrong("it is too large"))?, text)
}

/// A count or a size within its bounds.
fn within(kind: Kind, number: u64, found: &str) -> Result<Checked, String> {
    match kind {
        Kind::Count(min, max) | Kind::Size(min, max) if (min..=max).contains(&number) => Ok(Checked::Number(number)),
        _ => Err(out_of_bounds(kind, found)),
    }
}

/// Returns the error message for a value outside its bounds.
fn out_of_bounds(kind: Kind, found: &str) -> String {
    format!("must be from {}; found: {found}", kind.bounds().unwrap_or_default())
}

fn name(text: &str) -> Result<Checked, String> {
    let wrong = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '/' | '*' | '"');
    if text.is_empty() {
        Err("must not be empty".to_owned())
    } else if text.len() > NAME_BYTES_MAX {
        Err(format!("must not be longer than {NAME_BYTES_MAX} bytes"))
    } else if text.contains(wrong) {
        let shown = quoted(text);
        Err(format!("{shown} is not a name: no spaces, quotes, \"/\" or \"*\""))
    } else {
        Ok(Checked::Text(text.to_owned()))
    }
}

/// Parses each item of a list, which must be a string that holds `what`.
fn strings<T>(list: &DeArray<'_>, what: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    let items = list.iter().map(|item| match item.get_ref() {
        DeValue::String(text) => parse(text),
        other => Err(format!("must be {what} in quotes; found in the list: {}", other.type_str())),
    });
    items.collect()
}

fn names(list: &DeArray<'_>) -> Result<Checked, String> {
    if list.len() > NAMES_MAX {
        return Err(format!("must not have more than {NAMES_MAX} names; found: {}", list.len()));
    }
    strings(list, "a name", |text| name(text).map(|_| text.to_owned())).map(Checked::List)
}

fn addresses(list: &DeArray<'_>) -> Result<Checked, String> {
    let texts = list.iter().map(|item| match item.get_ref() {
        DeValue::String(text) => address(text).map(|()| text.as_ref().to_owned()),
        other => Err(format!("{} in the list", wrong_type(Kind::Address, other.type_str()))),
    });
    texts.collect::<Result<_, _>>().map(Checked::List)
}

fn listen(text: &str) -> Result<SocketAddr, String> {
    let wrong = "is not an address to listen on: write IP:PORT, for example \"127.0.0.1:4647\"";
    text.parse().map_err(|_| format!("{} {wrong}", quoted(text)))
}

fn listens(list: &DeArray<'_>) -> Result<Checked, String> {
    if list.len() > LISTENS_MAX {
        return Err(format!("must not name more than {LISTENS_MAX} addresses; found: {}", list.len()));
    }
    strings(list, "an address", listen).map(Checked::Listens)
}

fn name_servers(list: &DeArray<'_>) -> Result<Checked, String> {
    if list.len() > RECURSORS_MAX {
        return Err(format!("must not name more than {RECURSORS_MAX} addresses; found: {}", list.len()));
    }
    let wrong = "is not the address of a name server: write IP or IP:PORT, for example \"10.0.0.2\"";
    let parse = |text: &str| parse_recursor(text).ok_or_else(|| format!("{} {wrong}", quoted(text)));
    strings(list, "an address", parse).map(Checked::Listens)
}

fn networks(list: &DeArray<'_>) -> Result<Checked, String> {
    if list.len() > NETWORKS_MAX {
        return Err(format!("must not name more than {NETWORKS_MAX} networks; found: {}", list.len()));
    }
    strings(list, "an address or network", network).map(Checked::Networks)
}

fn origins(list: &DeArray<'_>) -> Result<Checked, String> {
    if list.len() > ORIGINS_MAX {
        return Err(format!("must not name more than {ORIGINS_MAX} origins; found: {}", list.len()));
    }
    let wrong = "is no origin and no name: write for example \"https://tools.example.org\", without a path";
    let origin = |text: &str| TrustedOrigin::parse(text).ok_or_else(|| format!("{} {wrong}", quoted(text)));
    strings(list, "an origin", origin).map(Checked::Origins)
}

fn network(text: &str) -> Result<Network, String> {
    let shown = quoted(text);
    Network::parse(text).map_err(|wrong| match wrong {
        ParseNetworkError::Address => {
            format!("{shown} is not an address or network: write for example \"10.0.0.10\" or \"fd00:1::/64\"")
        }
        ParseNetworkError::Bits(most) => format!("{shown} is not a network: write 0 to {most} after the slash"),
        ParseNetworkError::HostBits(meant) => {
            format!("{shown} has bits set after the first ones that count: write {:?}", meant.to_string())
        }
    })
}

/// An address that others dial: a host name or IP, and a port.
fn address(text: &str) -> Result<(), String> {
    let wrong = |why: &str| not_an_address(text, why);
    if let Some(form) = super::placeholder::bracketed(text) {
        return Err(wrong(&format!("{form} is not expanded")));
    }
    let (host, _) = split_address(text).map_err(|why| wrong(&why))?;
    let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let ip = match inner {
        Some(inner) => Some(IpAddr::V6(inner.parse::<Ipv6Addr>().map_err(|_| wrong("the host is no IPv6 address"))?)),
        None => host.parse::<IpAddr>().ok().filter(IpAddr::is_ipv4),
    };
    if ip.is_some_and(|ip| ip.is_unspecified()) {
        return Err(wrong("nobody can dial it"));
    }
    // No name ends in a number: the last part of one is a domain of the top level.
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if ip.is_none() && host.rsplit('.').next().is_some_and(is_number) {
        return Err(wrong("the host is no IPv4 address, which has four numbers up to 255"));
    }
    let named = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if ip.is_none() && (host.is_empty() || !host.chars().all(named)) {
        return Err(wrong("the host is wrong"));
    }
    Ok(())
}
