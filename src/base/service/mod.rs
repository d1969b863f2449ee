//! The description of a service and its check, and the limits that both the configuration and the servers enforce.

mod definition;
mod extras;
mod ids;
mod usage;
pub(crate) mod zone;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) use self::definition::{
    CheckDefinition, CheckKind, CheckStatus, Definition, Program, SavedResult, Source, in_alias_circles,
};
pub(crate) use self::extras::{Extras, check_locality};
pub(crate) use self::ids::{names_node, service_of_long_id};
pub(crate) use self::usage::Usage;
use super::host::Host;

/// Maximum number of instances that one node publishes.
pub(crate) const SERVICES_PER_NODE_MAX: usize = 4096;
/// Maximum number of instances in one publication and thus in one log entry, and of their checks with their maintenances.
pub(crate) const PUBLISHED_INSTANCES_MAX: usize = 256;
pub(crate) const PUBLISHED_CHECKS_MAX: usize = 6 * PUBLISHED_INSTANCES_MAX;
/// Maximum length of the reason why a check fails, in bytes.
pub(crate) const REASON_BYTES_MAX: usize = 256;
/// Maximum length of a check's output at the servers, in bytes.
pub(crate) const OUTPUT_BYTES_MAX: usize = 512;
/// Maximum number of checks that the servers list for an instance or for the node itself. A log command has this limit.
pub(crate) const CHECKS_PER_OWNER_MAX: usize = 512;
/// Maximum number of all checks in a node's configuration.
pub(crate) const CONFIGURED_CHECKS_MAX: usize = 2 * SERVICES_PER_NODE_MAX;
/// Longest interval and longest timeout of a check: ten years.
pub(crate) const CHECK_TIME_MAX: Duration = Duration::from_secs(3650 * 86_400);
/// Maximum number of the checks that programs have registered at one agent.
pub(crate) const REGISTERED_CHECKS_MAX: usize = 2 * SERVICES_PER_NODE_MAX;
/// The ID of a node's maintenance as a check, and the prefix of that of an instance.
pub(crate) const NODE_MAINTENANCE: &str = "_node_maintenance";
pub(crate) const SERVICE_MAINTENANCE: &str = "_service_maintenance:";
/// The prefix of the ID of the check that stands in for one that a file has for an instance.
const UNCHECKED: &str = "_unchecked:";
const NAME_BYTES_MAX: usize = 63;
/// Maximum length of the ID of an instance, and of the ID and the name of a check, in bytes.
pub(crate) const ID_BYTES_MAX: usize = 256;
/// Maximum number of pairs in the metadata of an instance, and in each map of a node without an agent.
const META_PAIRS_MAX: usize = 64;
const NODE_PAIRS_MAX: usize = 256;
const TAGS_MAX: usize = 64;
pub(crate) const TAG_BYTES_MAX: usize = 1024;
/// Maximum size of all tags of an instance, which keeps a publication within one log entry.
const ALL_TAGS_BYTES_MAX: usize = 4096;
/// Maximum size of the tags, the metadata and the tagged addresses of the registered instances of a publication, for the same
/// reason. One of them may exceed its share.
pub(crate) const REGISTERED_BYTES_MAX: usize = PUBLISHED_INSTANCES_MAX * ALL_TAGS_BYTES_MAX;
const REGISTERED_TAGS_MAX: usize = 2048;
const REGISTERED_TAGS_BYTES_MAX: usize = 128 * 1024;

/// A service that runs on this machine and has at most one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Service {
    /// Namespace of the service.
    pub namespace: String,
    /// Name of the service.
    pub name: String,
    /// Address of the instance; `None` for the machine's address towards the servers.
    pub address: Option<IpAddr>,
    /// Port of the instance.
    pub port: u16,
    /// Tags of the instance.
    pub tags: Vec<String>,
    /// The check; without one, the instance is listed while its node is up.
    pub check: Option<Check>,
}

/// An order to keep an instance of this machine unlisted, whatever its checks say.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Maintenance {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) port: u16,
    /// The words of whoever gave the order; may be empty.
    pub(crate) reason: String,
    /// Whether a program gave the order, for a configured instance. Otherwise an operator did.
    #[serde(default)]
    pub(crate) is_of_program: bool,
    /// The ID of the instance, if a program gave the order for one of Consul's files. It takes the place of the port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
}

impl Maintenance {
    /// Whether the order applies to a service. The address does not count, because that of a machine may change.
    pub(crate) fn covers(&self, service: &Definition) -> bool {
        // A program's call for a registered instance changes only the registration, so it could not end the order.
        !(self.is_of_program && service.program().is_some())
            && self.is_about(&service.namespace, &service.name, service.port, service.registered_id())
    }

    /// Whether the order names the instance that has these properties.
    pub(crate) fn is_about(&self, namespace: &str, name: &str, port: u16, id: Option<&str>) -> bool {
        let is_same = if self.id.is_some() { self.id.as_deref() == id } else { self.port == port };
        is_same && self.namespace == namespace && self.name == name
    }
}

/// A periodic health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Check {
    /// The request that the check makes.
    pub probe: Probe,
    /// Time from the start of one probe to the start of the next.
    pub interval: Duration,
    /// Time after which a probe has failed.
    pub timeout: Duration,
    /// Number of consecutive failed probes after which the check fails.
    pub failures: u32,
    /// Number of consecutive passed probes after which the check passes.
    pub(crate) successes: u32,
}

/// The request of a check.
#[derive(Clone, PartialEq, Eq)]
pub enum Probe {
    /// Passes if `HOST:PORT` accepts a connection.
    Tcp(String),
    /// Passes if a request for the URL has a status from 200 to 299.
    Http(String, Box<HttpOptions>),
    /// Passes if gRPC's health call at `HOST:PORT` or `HOST:PORT/SERVICE` answers `SERVING`. It uses TLS if it has
    /// options, of which only those of TLS count.
    Grpc(String, Option<Box<HttpOptions>>),
    /// Passes if `HOST:PORT` completes a TLS handshake. Only the options of TLS count.
    Tls(String, Box<HttpOptions>),
    /// Runs a program with arguments, which passes with exit status 0 and warns with 1. Only a file can ask for this.
    Command(Vec<String>),
}

/// The options of an HTTP probe. It has no `Debug`, because headers may be secret.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct HttpOptions {
    /// Names and values of headers, which replace the probe's own of the same name.
    pub(crate) headers: Vec<(String, String)>,
    /// The name that TLS asks for and verifies; `None` for the URL's host.
    pub(crate) server_name: Option<Host>,
    pub(crate) trust: Trust,
    /// The method, which is empty for GET, and the body of the request.
    pub(crate) method: String,
    pub(crate) body: String,
    pub(crate) follows_redirects: bool,
    /// Whether status 429 is a warning instead of a failure.
    pub(crate) warns: bool,
}

/// The certificates that an `https` probe accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trust {
    /// Those of the system's CAs and of `tls.ca_file`.
    #[default]
    System,
    /// Those of the CAs in this file.
    File(PathBuf),
    Any,
}

impl Probe {
    /// Returns the certificates that the probe accepts, or `None` if it cannot come to use TLS.
    pub(crate) fn trust(&self) -> Option<&Trust> {
        let (url, trust) = match self {
            Probe::Tcp(_) | Probe::Command(_) => return None,
            Probe::Tls(_, options) => return Some(&options.trust),
            Probe::Grpc(_, options) => return options.as_ref().map(|options| &options.trust),
            // A redirect may lead to `https`.
            Probe::Http(_, options) if options.follows_redirects => return Some(&options.trust),
            Probe::Http(url, options) => (url, &options.trust),
        };
        url.split_once(':')?.0.eq_ignore_ascii_case("https").then_some(trust)
    }
}

impl fmt::Debug for Probe {
    /// Hides the URL and the command, which may contain a password or a token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Probe::Tcp(address) => write!(f, "Tcp({address})"),
            Probe::Tls(address, _) => write!(f, "Tls({address})"),
            Probe::Grpc(target, _) => write!(f, "Grpc({target})"),
            Probe::Command(_) => f.write_str("Command"),
            Probe::Http(..) => f.write_str("Http"),
        }
    }
}

/// Names the field of a request in the error of its validation.
pub(crate) fn in_field<T>(name: &str, result: Result<T, String>) -> Result<T, String> {
    result.map_err(|why| format!("{name}: {why}"))
}

/// Checks the name of a service. The rule is that of a DNS label, with inner underscores.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_label = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
        && !name.starts_with(['-', '_'])
        && !name.ends_with(['-', '_']);
    if is_label {
        Ok(())
    } else {
        Err(format!("a name has 1 to {NAME_BYTES_MAX} letters, digits and inner hyphens or underscores"))
    }
}

/// Parses the address of an instance. Host names are refused, because CoreDNS drops a service that has one.
pub(crate) fn parse_address(text: &str) -> Result<IpAddr, String> {
    let address = text.parse::<IpAddr>().map_err(|_| "the address must be an IP address without a port")?;
    let address = address.to_canonical();
    if address.is_unspecified() || address.is_multicast() || address == IpAddr::from([255; 4]) {
        return Err(format!("{address} is not the address of one machine"));
    }
    Ok(address)
}

/// Parses an address in Consul's API. Returns `None` for any text that is no IP address, such as a host name or a URL.
pub(crate) fn parse_address_or_host(text: &str) -> Result<Option<IpAddr>, String> {
    match Host::parse(text) {
        Some(Host::Address(_)) => parse_address(text.trim_matches(['[', ']'])).map(Some),
        _ if text.len() > extras::HOST_BYTES_MAX || text.contains(|it: char| it.is_whitespace() || it.is_control()) => {
            Err(format!(
                "it must have at most {} bytes, and no white space or control character",
                extras::HOST_BYTES_MAX
            ))
        }
        _ => Ok(None),
    }
}

/// Returns whether an address is a name that may be resolved, or served in DNS. The system's resolver would read one of
/// only digits as an IP address.
pub(crate) fn is_host_name(text: &str) -> bool {
    matches!(Host::parse(text), Some(Host::Name(name)) if name.contains(|it: char| !it.is_ascii_digit() && it != '.'))
}

/// Checks the tags of an instance.
pub(crate) fn check_tags(tags: &[String]) -> Result<(), String> {
    if tags.len() > TAGS_MAX || tags.iter().map(String::len).sum::<usize>() > ALL_TAGS_BYTES_MAX {
        return Err(format!("an instance has at most {TAGS_MAX} tags with {ALL_TAGS_BYTES_MAX} bytes in all"));
    }
    let is_bad = |tag: &String| !(1..=TAG_BYTES_MAX).contains(&tag.len()) || tag.chars().any(char::is_control);
    match tags.iter().position(is_bad) {
        Some(at) => Err(format!("tag {} must have 1 to {TAG_BYTES_MAX} bytes and no control character", at + 1)),
        None => Ok(()),
    }
}

/// Checks the ID that a program gives an instance or a check.
pub(crate) fn check_id(id: &str) -> Result<(), String> {
    let is_valid = (1..=ID_BYTES_MAX).contains(&id.len()) && !id.contains(char::is_control);
    if is_valid { Ok(()) } else { Err(format!("an ID has 1 to {ID_BYTES_MAX} bytes and no control character")) }
}

/// Returns an ID that is not in `used`, and adds it. The ID is `wanted`, shortened and numbered if necessary.
pub(crate) fn claim_id(wanted: &str, used: &mut BTreeSet<String>) -> String {
    let with = |suffix: &str| [&wanted[..wanted.floor_char_boundary(ID_BYTES_MAX - suffix.len())], suffix].concat();
    let (mut id, mut number) = (with(""), 1);
    while !used.insert(id.clone()) {
        number += 1;
        id = with(&format!(":{number}"));
    }
    id
}

/// Refuses the ID of a check that only the agent may have.
pub(crate) fn check_unreserved(id: &str) -> Result<(), String> {
    let is_reserved = ["", "serfHealth", NODE_MAINTENANCE].contains(&id)
        || [SERVICE_MAINTENANCE, UNCHECKED].iter().any(|prefix| id.starts_with(prefix));
    if is_reserved { Err(format!("{id:?} belongs to the agent")) } else { Ok(()) }
}

/// Returns the name under which a command is shown. The arguments may have a password, and so may a line that was meant
/// for a shell.
pub(crate) fn shown_program(command: &[String]) -> &str {
    let program = command.first().and_then(|program| program.split(char::is_whitespace).next()).unwrap_or_default();
    if program.chars().all(|it| it.is_alphanumeric() || "/._-+~[".contains(it)) { program } else { "***" }
}

/// Checks the name of a service that a program registers. DNS serves it only if [`check_name`] accepts it too.
pub(crate) fn check_registered_name(name: &str) -> Result<(), String> {
    check_id(name).map_err(|_| format!("a name has 1 to {ID_BYTES_MAX} bytes and no control character"))
}

/// Checks the tags of an instance that a program registers.
pub(crate) fn check_registered_tags(tags: &[String]) -> Result<(), String> {
    if tags.len() > REGISTERED_TAGS_MAX || tags.iter().map(String::len).sum::<usize>() > REGISTERED_TAGS_BYTES_MAX {
        return Err(format!(
            "an instance has at most {REGISTERED_TAGS_MAX} tags with {REGISTERED_TAGS_BYTES_MAX} bytes in all"
        ));
    }
    let bad = tags.iter().position(|tag| tag.contains(char::is_control));
    bad.map_or(Ok(()), |at| Err(format!("tag {} has a control character", at + 1)))
}

fn meta_bytes(meta: &BTreeMap<String, String>, tags: &[String]) -> usize {
    meta.keys().chain(meta.values()).chain(tags).map(String::len).sum()
}

/// Whether a leader of version 0.1.4 would refuse an instance for its size, and remove the stored one.
pub(crate) fn is_large(meta: &BTreeMap<String, String>, tags: &[String], extras: &Extras) -> bool {
    tags.len() > 256
        || meta_bytes(meta, tags) > 16 * 1024
        || extras.tagged_addresses.len() > 32
        || extras.tagged_bytes() > 4096
}

/// Checks the metadata or the tagged addresses of a node without an agent.
pub(crate) fn check_node_pairs(pairs: &BTreeMap<String, String>) -> Result<(), String> {
    if pairs.len() > NODE_PAIRS_MAX || meta_bytes(pairs, &[]) > REGISTERED_TAGS_BYTES_MAX {
        return Err(format!("a node has at most {NODE_PAIRS_MAX} pairs with {REGISTERED_TAGS_BYTES_MAX} bytes in all"));
    }
    check_keys(pairs)
}

fn check_keys(pairs: &BTreeMap<String, String>) -> Result<(), String> {
    if pairs.contains_key("") { Err("a key must not be empty".to_owned()) } else { Ok(()) }
}

/// Checks the metadata of an instance, which shares its space with the tags.
pub(crate) fn check_meta(meta: &BTreeMap<String, String>, tags: &[String]) -> Result<(), String> {
    if meta.len() > META_PAIRS_MAX || meta_bytes(meta, tags) > REGISTERED_TAGS_BYTES_MAX {
        return Err(format!(
            "an instance has at most {META_PAIRS_MAX} pairs, and {REGISTERED_TAGS_BYTES_MAX} bytes with its tags"
        ));
    }
    check_keys(meta)
}
