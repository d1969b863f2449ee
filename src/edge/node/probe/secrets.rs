//! Hides the secrets of an HTTP probe in the text of a response, which may repeat them.

use std::cmp::Reverse;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::location::Location;
use crate::base::ascii::percent_decoded;
use crate::config::node::url::CheckUrl;

/// Length from which a part of the request is hidden in the output. A shorter one would occur in any text.
const SECRET_BYTES_MIN: usize = 3;
const HIDDEN: &str = "***";

/// The texts to hide, each whole and in the parts that a server may quote.
#[derive(Default)]
pub(super) struct Secrets(Vec<String>);

impl Secrets {
    fn add(&mut self, secret: &str) {
        if secret.len() >= SECRET_BYTES_MIN {
            self.0.push(secret.to_owned());
        }
    }

    /// Adds a text both as it is and percent-decoded.
    fn add_encoded(&mut self, secret: &str) {
        if let Some(decoded) = percent_decoded(secret).filter(|decoded| decoded != secret.as_bytes()) {
            self.add(&String::from_utf8_lossy(&decoded));
        }
        self.add(secret);
    }

    /// Adds the values of pairs of the form `NAME=VALUE`.
    fn add_values<'a>(&mut self, pairs: impl Iterator<Item = &'a str>) {
        pairs.for_each(|pair| self.add_encoded(pair.split_once('=').map_or(pair, |(_, value)| value)));
    }

    /// Adds the value of a header.
    pub(super) fn add_header(&mut self, value: &str) {
        value.split([' ', '=', ';', ',', '"']).chain([value]).for_each(|part| self.add(part));
    }

    /// Adds a body, and the words that it has as a form, as JSON or as XML.
    pub(super) fn add_body(&mut self, body: &str) {
        let words = body.split(|c: char| c.is_whitespace() || "=&;,:\"'{}[]<>".contains(c));
        words.chain(body.split('"')).chain([body]).for_each(|part| self.add_encoded(part));
    }

    /// Adds the password and the query of a URL.
    pub(super) fn add_url(&mut self, url: &CheckUrl) {
        if let Some(credentials) = &url.credentials {
            self.add(&STANDARD.encode(credentials));
            self.add(&String::from_utf8_lossy(credentials.splitn(2, |byte| *byte == b':').nth(1).unwrap_or_default()));
        }
        self.add_values(url.target.split_once('?').map_or("", |(_, query)| query).split('&'));
    }

    /// Adds all of a Location but its scheme and host. A server may put a session or a ticket even into the path.
    pub(super) fn add_location(&mut self, location: &Location) {
        if let Some((user, _)) = location.authority.as_ref().and_then(|authority| authority.rsplit_once('@')) {
            user.split(':').for_each(|part| self.add_encoded(part));
        }
        self.add_encoded(location.path.trim_start_matches(['.', '/']));
        self.add_values(location.rest.split(['?', '#', '&']));
    }

    /// Returns the text without the secrets. If it `is_cut`, it may end within one.
    pub(super) fn hide(&self, mut text: String, is_cut: bool) -> String {
        let mut secrets: Vec<&str> = self.0.iter().map(String::as_str).collect();
        secrets.sort_by_key(|secret| Reverse(secret.len()));
        for secret in secrets {
            text = text.replace(secret, HIDDEN);
            let starts = (SECRET_BYTES_MIN..secret.len()).rev().filter_map(|length| secret.get(..length));
            if let Some(start) = starts.filter(|_| is_cut).find(|start| text.ends_with(start)) {
                text.replace_range(text.len() - start.len().., HIDDEN);
            }
        }
        text
    }
}
