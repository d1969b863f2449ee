//! The secret that a browser gets from `holdfast ui --serve` in place of the profile's token.
//!
//! A tab that outlives the command goes on calling its port, on which any local user may listen next. The tab therefore
//! holds a random stand-in, which means nothing outside this process.

use crate::state::same_secret_bytes;

/// The header field by which the page learns that a response has the stand-in.
const MARK: &str = "\r\nX-Holdfast-Stand-In: true\r\n";

/// A token and its stand-in, which have the same length.
pub(super) struct StandIn {
    token: String,
    stand_in: String,
}

impl StandIn {
    /// Makes a stand-in of letters from a source of random bytes.
    pub(super) fn new(token: &str, random: impl Iterator<Item = u8>) -> StandIn {
        let stand_in = random.take(token.len()).map(|byte| char::from(b'a' + byte % 16)).collect();
        StandIn { token: token.to_owned(), stand_in }
    }

    /// Returns the token to send to a server for the one that a browser has given.
    pub(super) fn for_server<'a>(&'a self, given: &'a str) -> &'a str {
        if same_secret_bytes(given.as_bytes(), self.stand_in.as_bytes()) { &self.token } else { given }
    }

    /// Replaces the token in a whole response. The body keeps its length.
    pub(super) fn for_browser(&self, response: &[u8]) -> Vec<u8> {
        let given = String::from_utf8_lossy(response);
        // The parameter `pretty` adds the space.
        let replaced = ["", " "].iter().fold(given.to_string(), |text, space| {
            let field = |secret: &str| format!("\"SecretID\":{space}\"{secret}\"");
            text.replace(&field(&self.token), &field(&self.stand_in))
        });
        if replaced == given { response.to_vec() } else { replaced.replacen("\r\n", MARK, 1).into_bytes() }
    }
}
