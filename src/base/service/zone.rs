//! The settings of the DNS zone, and the rules for its names.

/// The usual port of DNS, which `holdfast-relay-dns.socket` opens.
pub(crate) const DNS_PORT: u16 = 53;

/// The zone's name unless `dns.domain` gives another.
pub(crate) const DEFAULT_DOMAIN: &str = "consul";
/// The address of the network link that `packaging/resolver` adds, which RFC 7600 sets aside for such a use. It is never
/// the machine's own address, and only this machine may call it.
pub(crate) const LINK_ADDRESS: std::net::Ipv4Addr = std::net::Ipv4Addr::new(192, 0, 0, 8);
/// Maximum length of a label in bytes (RFC 1035, section 2.3.4).
const LABEL_BYTES_MAX: usize = 63;
/// Maximum length of the zone's name in bytes, which leaves room for an IPv6 address and a datacenter before it.
const DOMAIN_BYTES_MAX: usize = 128;

/// The zone that Consul's settings describe, or that `join` configures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ZoneOptions {
    /// The zone's name, in lower case and without a final dot.
    pub(crate) domain: String,
    pub(crate) ttl_seconds: u32,
}

impl Default for ZoneOptions {
    fn default() -> ZoneOptions {
        ZoneOptions { domain: DEFAULT_DOMAIN.to_owned(), ttl_seconds: 0 }
    }
}

/// Returns whether a name can be one label of the zone. A service whose name has a dot or a space is not in DNS.
pub(crate) fn is_label(name: &[u8]) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=LABEL_BYTES_MAX).contains(&name.len()) && name.iter().all(is_allowed)
}

/// Returns a zone's name in the form of [`ZoneOptions::domain`].
pub(crate) fn parse_domain(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text);
    if name.len() <= DOMAIN_BYTES_MAX && name.split('.').all(|label| is_label(label.as_bytes())) {
        Ok(name.to_ascii_lowercase())
    } else {
        Err(format!("must be a domain of at most {DOMAIN_BYTES_MAX} bytes, such as \"{DEFAULT_DOMAIN}\""))
    }
}
