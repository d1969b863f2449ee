//! The secret that a browser gets from `holdfast ui --serve` in place of the profile's token.
//!
//! A tab that outlives the command goes on calling its port, on which any local user may listen next. The tab therefore
//! holds a random stand-in, which means nothing outside this process.

use crate::state::same_secret_bytes;

/// The path at which a browser exchanges its one-time token.
pub(super) const EXCHANGE: &str = "/v1/acl/token/onetime/exchange";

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

    /// Replaces the token in the response to an exchange. The response keeps its length.
    pub(super) fn for_browser(&self, response: &[u8]) -> Vec<u8> {
        let secret = |text: &str| format!("\"SecretID\":\"{text}\"");
        String::from_utf8_lossy(response).replace(&secret(&self.token), &secret(&self.stand_in)).into_bytes()
    }
}
