//! Hides the secrets of a check's definition in its output, which may repeat them.
//!
//! Anybody who may read an instance sees that output. A secret is also found in Base64, in hexadecimal digits, and with the
//! escapes of URLs, JSON, shells and HTML. One of fewer than three bytes stays visible, and so does one that a command has
//! read from a file.

mod command;
#[cfg(test)]
mod tests;
mod views;

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use memchr::memmem;

use crate::base::ascii::percent_decoded;
use crate::base::service::OUTPUT_BYTES_MAX;
use crate::config::node::url::CheckUrl;

/// Maximum number of bytes from which an output is made, which limits the search for secrets.
pub(super) const SEARCHED_BYTES_MAX: usize = 16 * OUTPUT_BYTES_MAX;
/// Length from which a text is hidden. A shorter one would occur in any output.
const SECRET_BYTES_MIN: usize = 3;
const HIDDEN: &str = "***";

/// The texts to hide, each whole and in the parts that an output may quote.
#[derive(Default)]
pub(super) struct Secrets(BTreeSet<String>);

impl Secrets {
    fn add(&mut self, secret: &str) {
        if secret.len() >= SECRET_BYTES_MIN {
            self.0.insert(secret.to_owned());
        }
    }

    /// Adds a text both as it is and percent-decoded.
    pub(super) fn add_encoded(&mut self, secret: &str) {
        if let Some(decoded) = percent_decoded(secret) {
            self.add(&String::from_utf8_lossy(&decoded));
        }
        self.add(secret);
    }

    /// Adds the values of pairs of the form `NAME=VALUE`.
    pub(super) fn add_values<'a>(&mut self, pairs: impl Iterator<Item = &'a str>) {
        pairs.for_each(|pair| self.add_encoded(pair.split_once('=').map_or(pair, |(_, value)| value)));
    }

    /// Adds the user and the password of `USER:PASSWORD`. A token may stand in the place of either.
    fn add_credentials(&mut self, credentials: &[u8]) {
        String::from_utf8_lossy(credentials).splitn(2, ':').for_each(|part| self.add(part));
    }

    /// Adds the value of a header.
    pub(super) fn add_header(&mut self, value: &str) {
        value
            .split([' ', '=', ';', ',', '"'])
            .chain(value.split(' '))
            .chain([value])
            .for_each(|part| self.add_encoded(part));
        if let Some(credentials) = value.rsplit(' ').next().and_then(|word| STANDARD.decode(word).ok()) {
            self.add_credentials(&credentials);
        }
    }

    /// Adds a body, and the words that it has as a form, as JSON or as XML.
    pub(super) fn add_body(&mut self, body: &str) {
        let words = body.split(|c: char| c.is_whitespace() || "=&;,:\"'{}[]<>".contains(c));
        words.chain(body.split('"')).chain([body]).for_each(|part| self.add_encoded(part));
    }

    /// Adds the credentials and the query of a URL.
    pub(super) fn add_url(&mut self, url: &CheckUrl) {
        if let Some(credentials) = &url.credentials {
            self.add(&STANDARD.encode(credentials));
            self.add_credentials(credentials);
        }
        self.add_values(url.query.strip_prefix('?').unwrap_or_default().split('&'));
    }

    /// Returns the text without the secrets, in any of the encodings of [`views`]. If it `is_cut`, it may end within one.
    pub(super) fn hide(&self, text: &str, is_cut: bool) -> String {
        let mut is_hidden = vec![false; text.len()];
        for view in views::all(text).iter().filter(|_| !self.0.is_empty()) {
            for secret in self.0.iter().map(String::as_bytes) {
                let found = memmem::find_iter(&view.bytes, secret).map(|at| at..at + secret.len());
                let begun = is_cut.then(|| view.start_at_end(secret, SECRET_BYTES_MIN)).flatten();
                for part in found.chain(begun) {
                    is_hidden[view.source(part)].fill(true);
                }
            }
        }
        let mut shown = String::new();
        for (at, character) in text.char_indices() {
            match is_hidden[at] {
                false => shown.push(character),
                true if at == 0 || !is_hidden[at - 1] => shown.push_str(HIDDEN),
                true => {}
            }
        }
        shown
    }
}
