//! Reads the headers and the TLS keys of a check. No error repeats a header's value, which may be secret.

use toml::de::DeValue;

use super::{Reader, Table, text};
use crate::base::host::Host;
use crate::base::secret;
use crate::base::service::{HttpOptions, Probe, Trust};
use crate::config::check::{Checked, check, wrong_type};
use crate::config::keys::Kind;

/// Maximum size of the names and values of a check's headers.
const HEADER_BYTES_MAX: usize = 8192;
/// The headers that concern the connection or a body, which only the probe controls.
const RESERVED: [&str; 6] = ["connection", "content-length", "expect", "te", "transfer-encoding", "upgrade"];

impl Reader {
    /// Returns the probe with the options in its check's table.
    pub(super) fn add_http_options(&mut self, table: &Table<'_>, probe: Probe) -> Probe {
        let headers = self.field(table, "headers", headers).unwrap_or_default();
        let server_name = self.field(table, "tls_server_name", |value| tls_server_name(text(value)?));
        let ca_file = self.field(table, "tls_ca_file", |value| match check(table.name, Kind::Path, value)? {
            Checked::Path(path) => Ok(Trust::File(path)),
            _ => Err(wrong_type(Kind::Path, value.type_str())),
        });
        let skips = self.field(table, "tls_skip_verify", |value| match value.as_bool() {
            Some(true) if ca_file.is_some() => Err("contradicts tls_ca_file: keep one".to_owned()),
            flag => flag.ok_or_else(|| wrong_type(Kind::Flag, value.type_str())),
        }) == Some(true);
        let (is_http, is_plain) = (matches!(probe, Probe::Http(..)), probe.trust().is_none());
        for (key, is_in_vain, scheme) in [
            ("headers", !is_http && !headers.is_empty(), "http"),
            ("tls_server_name", is_plain && server_name.is_some(), "https"),
            ("tls_ca_file", is_plain && ca_file.is_some(), "https"),
            ("tls_skip_verify", is_plain && skips, "https"),
        ] {
            if let Some((line, _)) = table.entries.get(key).filter(|_| is_in_vain) {
                self.error(*line, &format!("{}.{key}", table.name), format!("needs http = \"{scheme}://...\""));
            }
        }
        let trust = if skips { Trust::Any } else { ca_file.unwrap_or_default() };
        let options = HttpOptions { headers, server_name, trust, ..HttpOptions::default() };
        match probe {
            Probe::Http(url, _) => Probe::Http(url, Box::new(options)),
            plain => plain,
        }
    }
}

fn headers(value: &DeValue<'_>) -> Result<Vec<(String, String)>, String> {
    const WRONG: &str = "must be a table of strings or lists of strings, such as { Host = \"example.org\" }";
    let DeValue::Table(table) = value else { return Err(WRONG.to_owned()) };
    let mut all = Vec::new();
    for (name, value) in table {
        let values = match value.get_ref() {
            DeValue::Array(list) => list.iter().collect(),
            _ => vec![value],
        };
        for value in values {
            let value = value.get_ref().as_str().ok_or(WRONG)?.trim_matches([' ', '\t']);
            all.push((name.get_ref().to_string(), value.to_owned()));
        }
    }
    check_headers(&all).map(|()| all)
}

/// Parses the name that a check's TLS asks for.
pub(crate) fn tls_server_name(name: &str) -> Result<Host, String> {
    let host = Host::parse(name).filter(|_| rustls_pki_types::ServerName::try_from(name).is_ok());
    host.ok_or_else(|| "must be a host name or an IP address, without a port".to_owned())
}

/// Checks the names and values of a check's headers.
pub(crate) fn check_headers(all: &[(String, String)]) -> Result<(), String> {
    all.iter().try_for_each(|(name, value)| check_header(name, value))?;
    if all.iter().filter(|(name, _)| name.eq_ignore_ascii_case("host")).count() > 1 {
        return Err("must not have more than one Host".to_owned());
    }
    if all.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > HEADER_BYTES_MAX {
        return Err(format!("must not have more than {HEADER_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// Checks a header against RFC 9110 sections 5.1, 5.5 and 7.2.
fn check_header(name: &str, value: &str) -> Result<(), String> {
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c)) {
        return Err("the name of a header must be one word without a colon, such as X-Api-Key".to_owned());
    }
    let fault = if RESERVED.iter().any(|reserved| name.eq_ignore_ascii_case(reserved)) {
        "cannot be set"
    } else if value.contains(|c: char| c.is_control() && c != '\t') {
        "must not contain a line break or another control character"
    } else if name.eq_ignore_ascii_case("host") && Host::parse_with_port(value).is_none() {
        "must be HOST or HOST:PORT"
    } else {
        return Ok(());
    };
    Err(format!("{} {fault}", secret::quoted(name)))
}
