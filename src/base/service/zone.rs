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

/// The default times of the SOA record in seconds: refresh, retry, expiry, and the TTL of a negative answer.
pub(crate) const SOA_SECONDS: [u32; 4] = [3600, 600, 86_400, 0];
/// The largest values of a limit on the records of an answer, and of a time of the SOA record in seconds.
pub(crate) const ANSWER_LIMIT_MAX: u64 = 65_535;
pub(crate) const SOA_SECONDS_MAX: u64 = 365 * 86_400;

/// The zone that Consul's settings describe, or that `join` configures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ZoneOptions {
    /// The zone's name, in lower case and without a final dot.
    pub(crate) domain: String,
    pub(crate) ttl_seconds: u32,
    pub(crate) a_record_limit: usize,
    pub(crate) udp_answer_limit: usize,
    /// In the order of [`SOA_SECONDS`].
    pub(crate) soa_seconds: [u32; 4],
}

impl Default for ZoneOptions {
    fn default() -> ZoneOptions {
        let domain = DEFAULT_DOMAIN.to_owned();
        ZoneOptions { domain, ttl_seconds: 0, a_record_limit: 0, udp_answer_limit: 0, soa_seconds: SOA_SECONDS }
    }
}

impl ZoneOptions {
    /// Returns the configuration keys, with their values in TOML.
    pub(crate) fn keys(&self) -> [(&'static str, String); 8] {
        let span = |seconds: u32| format!("\"{seconds}s\"");
        let [refresh, retry, expire, min_ttl] = self.soa_seconds.map(span);
        [
            ("dns.domain", format!("\"{}\"", self.domain)),
            ("dns.ttl", span(self.ttl_seconds)),
            ("dns.a_record_limit", self.a_record_limit.to_string()),
            ("dns.udp_answer_limit", self.udp_answer_limit.to_string()),
            ("dns.soa_refresh", refresh),
            ("dns.soa_retry", retry),
            ("dns.soa_expire", expire),
            ("dns.soa_min_ttl", min_ttl),
        ]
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
