//! What the holder of a site's key can make, and the methods that it can try.

use serde_json::Value;

use crate::api::auth::identity::base64url;
use crate::api::auth::site::{pass_of, token_of};
use crate::api::methods::Row;
use crate::base::rng::Rng;
use crate::server::io::Input;
use crate::sim::host::machine::{Host, HostNumber};
use crate::state::secret::copies::Holder;
use crate::wire::body::site::token::{Invitation, Seed};
use crate::wire::body::site::vouched;
use crate::wire::methods::{METHODS, STREAMING};

use super::{Sites, json};

/// The private key of a site or of an invitation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SiteKey(pub [u8; 32]);

impl SiteKey {
    /// Returns the public key in hexadecimal digits.
    pub fn public(self) -> String {
        Seed(self.0).key()
    }

    /// Returns the text of the invitation with this key, from the inviting site's reply to Holdfast.SiteList.
    pub fn invitation(self, listed: &Value) -> String {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let servers = listed["Servers"].as_array().into_iter().flatten().map(text).collect();
        Invitation { name: text(&listed["Name"]), servers, key: text(&listed["Key"]), seed: Seed(self.0) }.to_text()
    }

    /// Returns the signature by which this invitation vouches for a site, as the field of a request.
    pub fn vouch(self, site: SiteKey, name: &str) -> String {
        format!("{}{}", json::HEX, hex::encode(Seed(self.0).sign(&vouched(&site.public(), name))))
    }
}

/// Returns the text that stands for a caller's token on a link, from the fields of `CallerRules`.
pub fn caller_rules(fields: &Value) -> String {
    base64url(&json::encode(fields))
}

/// Returns the token that a server of the site with the key `receiver` makes for a call from `sender`.
pub fn site_token(receiver: SiteKey, sender: SiteKey, rules: &str) -> String {
    token_of(&pass_of(&Seed(receiver.0)), &sender.public(), rules)
}

/// Returns the name of each method that does not stream, and whether the table lets it cross a link.
pub fn methods() -> impl Iterator<Item = (&'static str, bool)> {
    METHODS.iter().map(|method| (method.name, Row::of(method.name).crosses))
}

/// Returns the names of the streaming methods.
pub fn streaming_methods() -> impl Iterator<Item = &'static str> {
    STREAMING.iter().map(|(name, _)| *name)
}

impl Sites {
    /// Returns a site's key, as a thief of a server's disk would get it; `None` before the site has one.
    pub fn key_of(&mut self, site: usize) -> Option<SiteKey> {
        let known = self.keys.get(&site).copied();
        let key = known.or_else(|| self.options().servers_of(site).find_map(|host| self.key_at(host)))?;
        Some(*self.keys.entry(site).or_insert(key))
    }

    fn key_at(&self, host: HostNumber) -> Option<SiteKey> {
        let state = self.world.process(host)?.published_state();
        let copy = state.secret_copy(Holder::Site, &state.site_identity()?.seed)?;
        let mut files = Host { signing_keys: self.world.cx.hosts[host].signing_keys.clone(), ..Host::default() };
        let Input::Keys { cipher, .. } = files.load_keys(&mut Rng::from_seed(0), None, false)? else { return None };
        Some(SiteKey(hex::decode(cipher.decrypt_secret(copy).ok()?).ok()?.try_into().ok()?))
    }
}
