//! Splits URLs, and parses hosts and origins as they appear in URLs and in Host and Origin headers.
//!
//! Names are never resolved. Source: RFC 3986 section 3.2, RFC 6454 section 6, RFC 9110 section 7.2.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use oxiri::{Iri, IriRef};

use super::ascii::split_at_last_byte;
use super::secret::quoted;

/// The longest name of a host, bytes (RFC 1035 section 2.3.4, with the root's dot).
const MAX_NAME_BYTES: usize = 254;

/// The parts of `SCHEME://AUTHORITY...`, as written. It has no `Debug`, because they may be secret.
pub(crate) struct UrlParts<'a> {
    pub(crate) scheme: &'a str,
    /// The credentials, the host and the port.
    pub(crate) authority: &'a str,
    /// The path, the query and the fragment.
    pub(crate) rest: &'a str,
}

impl<'a> UrlParts<'a> {
    /// Splits a URL. Only the scheme is validated, because Go's programs send `{`, `|` or a lone `%` as they are.
    pub(crate) fn of(text: &'a str) -> Option<UrlParts<'a>> {
        let url = IriRef::parse_unchecked(text);
        let (scheme, after) = text.split_at(url.scheme()?.len());
        let (authority, rest) = after.strip_prefix("://")?.split_at(url.authority()?.len());
        Iri::parse(&text[..=scheme.len()]).is_ok().then_some(UrlParts { scheme, authority, rest })
    }

    /// Whether the scheme is `https` or `http`, in any letter case.
    #[cfg(feature = "server")]
    pub(crate) fn is_http(&self) -> bool {
        self.is_https() || self.scheme.eq_ignore_ascii_case("http")
    }

    #[cfg(feature = "server")]
    pub(crate) fn is_https(&self) -> bool {
        self.scheme.eq_ignore_ascii_case("https")
    }
}

/// Splits an authority into its credentials, and its host with the port. A password may contain `@`.
#[cfg(feature = "server")]
pub(crate) fn split_credentials(authority: &str) -> (Option<&str>, &str) {
    authority.rsplit_once('@').map_or((None, authority), |(credentials, host)| (Some(credentials), host))
}

/// A host name or IP address. Letter case and a trailing dot in names are not significant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    /// A host name, in lower case.
    Name(String),
    /// An address.
    Address(IpAddr),
}

impl Host {
    /// Reads a name or an address; IPv6 with brackets or without. `None` for anything else.
    pub fn parse(text: &str) -> Option<Host> {
        if let Ok(address) = text.parse() {
            return Some(Host::Address(IpAddr::V4(address)));
        }
        let inner = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
        // The zone after a `%` says on which of the client's interfaces the address is.
        let bare = inner.map_or(text, |inner| inner.split('%').next().unwrap_or_default());
        if inner.is_some() || bare.contains(':') {
            return bare.parse::<Ipv6Addr>().ok().map(|address| Host::Address(IpAddr::V6(address).to_canonical()));
        }
        let named = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
        let name = text.strip_suffix('.').unwrap_or(text);
        let is_name =
            text.len() <= MAX_NAME_BYTES && text.bytes().all(named) && name.split('.').all(|part| !part.is_empty());
        is_name.then(|| Host::Name(name.to_ascii_lowercase()))
    }

    /// Reads a host that a port may follow, as a Host header has them: `a:80`, `[::1]:80`, `a`.
    pub(crate) fn parse_with_port(text: &str) -> Option<(Host, Option<u16>)> {
        let (host, port) = match split_at_last_byte(text, b':') {
            // The colon is of the address.
            Some(_) if text.ends_with(']') => (text, ""),
            Some((host, port)) => (host, port),
            None => (text, ""),
        };
        if host.bytes().any(|byte| byte == b':') && !host.starts_with('[') {
            return None;
        }
        let port = match port {
            "" => None,
            digits if digits.bytes().all(|byte| byte.is_ascii_digit()) => Some(digits.parse().ok()?),
            _ => return None,
        };
        Some((Host::parse(host)?, port))
    }

    /// Whether [`Host::parse_with_port`] accepts the text. The usual forms take one pass and no allocation.
    #[cfg(feature = "server")]
    pub(crate) fn is_valid_with_port(text: &str) -> bool {
        let (mut rest, mut last) = (text.as_bytes(), b'.');
        // An IPv4 address is also valid as a name.
        while let [byte, after @ ..] = rest
            && (byte.is_ascii_alphanumeric() || *byte == b'-' || (*byte == b'.' && last != b'.'))
        {
            (rest, last) = (after, *byte);
        }
        let is_usual_port = match rest {
            [] => true,
            [b':', port @ ..] => port.iter().all(u8::is_ascii_digit) && (port.len(), port) <= (5, b"65535".as_slice()),
            _ => false,
        };
        (is_usual_port && last != b'.' && text.len() <= MAX_NAME_BYTES) || Host::parse_with_port(text).is_some()
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Name(name) => f.write_str(name),
            Host::Address(IpAddr::V4(address)) => write!(f, "{address}"),
            Host::Address(IpAddr::V6(address)) => write!(f, "[{address}]"),
        }
    }
}

/// Splits an address to dial into host and port.
///
/// # Errors
/// The problem or its remedy, as a clause for [`not_an_address`].
pub(crate) fn split_address(text: &str) -> Result<(&str, u16), String> {
    if let Some((scheme, _)) = text.split_once("://") {
        return Err(format!("leave {scheme}:// out"));
    }
    let address = text.split('/').next().unwrap_or_default();
    if address.len() < text.len() {
        return Err("leave the slash out, and what is after it".to_owned());
    }
    let (host, port) = text.rsplit_once(':').filter(|_| !text.ends_with(']')).ok_or("the port is missing")?;
    let is_number = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    match port.parse::<u16>() {
        Ok(port) if is_number && port > 0 => Ok((host, port)),
        _ => Err("the port is wrong".to_owned()),
    }
}

/// Returns the path in the address of a Unix socket, `unix:/PATH` or `/PATH`, or `None` for any other address.
pub(crate) fn socket_path(address: &str) -> Option<&str> {
    Some(address.strip_prefix("unix:").unwrap_or(address)).filter(|path| path.starts_with('/'))
}

/// Returns the full error message for an invalid address.
pub(crate) fn not_an_address(text: &str, why: &str) -> String {
    format!("{} is not an address: {why}, write for example \"10.0.0.1:4647\"", quoted(text))
}

/// Returns the names that a hosts file maps to loopback addresses (hosts(5)). They are names of the local host.
pub(crate) fn loopback_names(hosts_file: &str) -> impl Iterator<Item = Host> {
    let lines = hosts_file.lines().map(|line| line.split('#').next().unwrap_or_default().split_whitespace());
    let of_loopback = lines.filter_map(|mut words| {
        let address = words.next()?.parse::<IpAddr>().ok()?;
        address.to_canonical().is_loopback().then_some(words)
    });
    of_loopback.flatten().filter_map(Host::parse)
}

/// The origin of a web page: scheme, host and port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The scheme, in lower case.
    pub(crate) scheme: String,
    /// The host.
    pub host: Host,
    /// The port, explicit or the scheme's default. `None` if there is neither.
    pub port: Option<u16>,
}

impl Origin {
    /// Parses `https://a.example:8443`. Returns `None` for anything else, including `null`, which any page can send.
    pub fn parse(text: &str) -> Option<Origin> {
        let url = UrlParts::of(text).filter(|url| url.rest.is_empty())?;
        let scheme = url.scheme.to_ascii_lowercase();
        let (host, port) = Host::parse_with_port(url.authority)?;
        let port = port.or(default_port(&scheme));
        Some(Origin { scheme, host, port })
    }

    /// Whether this origin matches the host and port of a Host header.
    pub(crate) fn is_at(&self, host: &Host, port: Option<u16>) -> bool {
        self.host == *host && self.port == port.or(default_port(&self.scheme))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.host)?;
        match self.port {
            Some(port) if self.port != default_port(&self.scheme) => write!(f, ":{port}"),
            _ => Ok(()),
        }
    }
}

/// An origin or additional host name that a server without ACL tokens trusts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrustedOrigin {
    /// Pages of this origin; its host is a name of the server too.
    Page(Origin),
    /// A name alone.
    Name(Host),
}

impl TrustedOrigin {
    /// Reads `https://a.example:8443` or `a.example`.
    pub fn parse(text: &str) -> Option<TrustedOrigin> {
        Origin::parse(text).map(TrustedOrigin::Page).or_else(|| Host::parse(text).map(TrustedOrigin::Name))
    }

    /// The host.
    pub fn host(&self) -> &Host {
        match self {
            TrustedOrigin::Page(origin) => &origin.host,
            TrustedOrigin::Name(host) => host,
        }
    }

    /// Whether this entry trusts pages of the origin `page`.
    pub(crate) fn is_page(&self, page: &Origin) -> bool {
        matches!(self, TrustedOrigin::Page(origin) if origin == page)
    }
}

impl fmt::Display for TrustedOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TrustedOrigin::Page(origin) => write!(f, "{origin}"),
            TrustedOrigin::Name(host) => write!(f, "{host}"),
        }
    }
}

fn default_port(scheme: &str) -> Option<u16> {
    match scheme {
        "http" => Some(80),
        "https" => Some(443),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Option<String> {
        let (host, port) = Host::parse_with_port(text)?;
        let kind = if matches!(host, Host::Name(_)) { "name" } else { "address" };
        Some(format!("{kind} {host} {}", port.map_or("-".to_owned(), |port| port.to_string())))
    }

    #[test]
    fn an_address_has_a_host_and_a_port_and_nothing_else() {
        for (text, parts) in
            [("a:1", ("a", 1)), ("[::1]:4647", ("[::1]", 4647)), ("10.0.0.1:65535", ("10.0.0.1", 65535))]
        {
            assert_eq!(split_address(text), Ok(parts));
        }
        for (text, why) in [
            ("http://a:4647", "leave http:// out"),
            ("https://a", "leave https:// out"),
            ("a:4647/", "leave the slash out, and what is after it"),
            ("a", "the port is missing"),
            ("[::1]", "the port is missing"),
            ("", "the port is missing"),
            ("a:", "the port is wrong"),
            ("a:0", "the port is wrong"),
            ("a:+1", "the port is wrong"),
            ("a:65536", "the port is wrong"),
            ("a:rpc", "the port is wrong"),
        ] {
            assert_eq!(split_address(text), Err(why.to_owned()), "{text}");
        }
    }

    #[test]
    fn a_host_is_a_name_or_an_address() {
        for (text, host) in [
            ("a", "name a -"),
            ("A.Example.:80", "name a.example 80"),
            ("my_server-1:", "name my_server-1 -"),
            ("127.0.0.1:4646", "address 127.0.0.1 4646"),
            ("[::1]", "address [::1] -"),
            ("[::1]:65535", "address [::1] 65535"),
            ("[fe80::1%25eth0]:80", "address [fe80::1] 80"),
            ("[::ffff:127.0.0.1]:80", "address 127.0.0.1 80"),
            ("127.1", "name 127.1 -"),
        ] {
            assert_eq!(parsed(text).as_deref(), Some(host), "{text}");
        }
        let long = "a".repeat(MAX_NAME_BYTES + 1);
        for text in [
            "",
            ".",
            ":80",
            "a b",
            "a,b",
            "a/b",
            "http://a",
            "a@b",
            "a..b",
            "a:b",
            "a:-1",
            "a:+1",
            "a:65536",
            "::1",
            "::1:80",
            "[::1",
            "[a]",
            "[127.0.0.1]",
            "[::1]80",
            "é",
            "a\"",
            "<a>",
            "a?b",
            "a#b",
            "%61",
            &long,
        ] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }

    #[test]
    fn a_hosts_file_names_the_machine() {
        let file = "127.0.0.1 localhost\n127.0.1.1\thf1.Example.org hf1 # and more\n#127.0.0.1 no\n10.0.0.2 hf2\n\
                    ::1 ip6-localhost\n\n127.0.0.1\nnonsense a\n";
        let names: Vec<String> = loopback_names(file).map(|host| host.to_string()).collect();
        assert_eq!(names, ["localhost", "hf1.example.org", "hf1", "ip6-localhost"]);
    }

    #[test]
    fn an_origin_has_a_scheme_and_a_port() {
        for (text, shown) in [
            ("HTTP://A.example", "http://a.example"),
            ("http://a:80", "http://a"),
            ("https://a:80", "https://a:80"),
            ("https://[::1]:443", "https://[::1]"),
            ("moz-extension://0a1b-2c", "moz-extension://0a1b-2c"),
        ] {
            assert_eq!(Origin::parse(text).map(|origin| origin.to_string()).as_deref(), Some(shown), "{text}");
        }
        for text in ["", "null", "a", "a:80", "://a", "http://", "http://a/", "http://a/b", "1a://b", "http://a b"] {
            assert_eq!(Origin::parse(text), None, "{text}");
        }
    }

    #[test]
    #[cfg(feature = "server")]
    fn the_quick_check_of_a_host_agrees_with_the_parser() {
        let long = "a".repeat(250);
        let parts = ["", "a", "1", ".", "-", "_", ":", "65535", "65536", "[::1]", "é", " ", &long];
        for nth in 0..parts.len().pow(4) {
            let text: String = (0..4).map(|place| parts[nth / parts.len().pow(place) % parts.len()]).collect();
            assert_eq!(Host::is_valid_with_port(&text), Host::parse_with_port(&text).is_some(), "{text}");
        }
    }

    #[test]
    fn origin_matches_only_its_own_host_and_port() {
        for (origin, host, is_at) in [
            ("http://a:4646", "a:4646", true),
            ("http://A:4646", "a.:4646", true),
            ("http://a", "a", true),
            ("https://a", "a:443", true),
            ("http://a:4646", "a", false),
            ("http://a:4646", "a:4647", false),
            ("http://a.b:4646", "a:4646", false),
            ("http://127.0.0.1:1", "[::ffff:127.0.0.1]:1", true),
        ] {
            let found = Origin::parse(origin).zip(Host::parse_with_port(host));
            assert_eq!(found.map(|(origin, (host, port))| origin.is_at(&host, port)), Some(is_at), "{origin} {host}");
        }
    }
}
