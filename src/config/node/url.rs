//! Parses the URL of an HTTP check (RFC 3986 section 3).

use oxiri::IriRef;

use crate::base::ascii::percent_decoded;
use crate::base::host::{Host, UrlParts, split_credentials};
use crate::config::check::check_text;
use crate::config::keys::Kind;

/// Maximum length of a URL, in bytes.
const URL_BYTES_MAX: usize = 8192;

/// The parts of a check's URL. It has no `Debug`, because the credentials and the query may be secret.
pub(crate) struct CheckUrl {
    pub(crate) is_https: bool,
    pub(crate) host: Host,
    pub(crate) port: u16,
    /// Host and port as written: the value of the Host header.
    pub(crate) authority: String,
    /// The path, which begins with a slash.
    pub(crate) path: String,
    /// The query with its question mark, or an empty text.
    pub(crate) query: String,
    /// `USER:PASSWORD`, percent-decoded.
    pub(crate) credentials: Option<Vec<u8>>,
}

impl CheckUrl {
    /// Parses a URL.
    ///
    /// # Errors
    /// A description of the problem, which repeats no part of the URL.
    pub(crate) fn parse(text: &str) -> Result<CheckUrl, &'static str> {
        let parts = UrlParts::of(text).filter(UrlParts::is_http);
        let parts = parts.ok_or("must be a URL that begins with http:// or https://")?;
        if text.len() > URL_BYTES_MAX {
            return Err("the URL is longer than 8192 bytes");
        }
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("the URL must be ASCII without spaces: percent-encode other characters");
        }
        let (is_https, (credentials, authority)) = (parts.is_https(), split_credentials(parts.authority));
        let credentials = credentials.map(decode_credentials).transpose()?;
        let wrong = "the URL needs a host name or IP address that can be dialled, and a port from 1 to 65535 if any";
        let (host, port) = Host::parse_with_port(authority).ok_or(wrong)?;
        let port = port.unwrap_or(if is_https { 443 } else { 80 });
        check_text(Kind::Address, &format!("{host}:{port}")).map_err(|_| wrong)?;
        let url = IriRef::parse_unchecked(text);
        let path = if url.path().is_empty() { "/" } else { url.path() }.to_owned();
        let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
        Ok(CheckUrl { is_https, host, port, authority: authority.to_owned(), path, query, credentials })
    }

    /// Returns the URL without its credentials and its query.
    pub(crate) fn without_secrets(&self) -> String {
        format!("{}://{}{}", if self.is_https { "https" } else { "http" }, self.authority, self.path)
    }
}

fn decode_credentials(text: &str) -> Result<Vec<u8>, &'static str> {
    let mut bytes = percent_decoded(text).ok_or("a % in the URL's user or password must be written as %25")?;
    if !text.contains(':') {
        bytes.push(b':');
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_split_into_their_parts() {
        for (text, parts) in [
            ("http://a", "false a 80 a / "),
            ("HTTPS://[::1]?x=1#y", "true [::1] 443 [::1] /?x=1 "),
            ("http://u:p%40s@s@127.0.0.1:81/a@b?c", "false 127.0.0.1 81 127.0.0.1:81 /a@b?c u:p@s@s"),
            ("http://u@a/", "false a 80 a / u:"),
            ("http://{u}@a:/../%|<\\?[%z]\"?#a#b", "false a 80 a: /../%|<\\?[%z]\"? {u}:"),
            ("http://[fe80::1%eth0]:1//?", "false [fe80::1] 1 [fe80::1%eth0]:1 //? "),
            ("http://a#/b@c", "false a 80 a / "),
        ] {
            let CheckUrl { is_https, host, port, authority, path, query, credentials } = CheckUrl::parse(text).unwrap();
            let credentials = String::from_utf8(credentials.unwrap_or_default()).unwrap();
            assert_eq!(format!("{is_https} {host} {port} {authority} {path}{query} {credentials}"), parts);
        }
        for rest in ["", "a:0", "a:65536", "a:b", "::1", "0.0.0.0", "1.2.3", "${HOST}", "a/b c", "a/\r\n", "u:%4@a"] {
            assert!(CheckUrl::parse(&format!("http://{rest}")).is_err(), "{rest}");
        }
    }
}
