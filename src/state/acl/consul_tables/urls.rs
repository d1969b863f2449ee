//! Keeps the secrets in the URLs of auth methods out of the state: the user, the password, the query and the fragment.
//!
//! A protected method has its URL without them, and names an encrypted copy of the whole URL. That name has the form of
//! a digest, but does not depend on the secrets, because a password can be guessed.

use serde_json::{Map, Value};

use crate::base::id::Index;
use crate::state::secret::copies::Holder;
use crate::state::secret::digest_of;
use crate::state::section::{Section, tag};
use crate::state::table::EntryPosition;
use crate::state::{Applied, State};
use crate::wire::body::consul_acl::{ConsulAclChanges, ConsulAuthMethod};
use crate::wire::entry::CommandTag;

/// The fields of a method's configuration that may have its URL, in lower case.
const URL_FIELDS: [&str; 2] = ["jwksurl", "oidcdiscoveryurl"];

/// Returns a URL without its secrets. Log commands depend on the result, so it must never change, not even with a
/// new version of a library.
pub(crate) fn public_url(url: &str) -> String {
    let url = url.split(['?', '#']).next().unwrap_or_default();
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + "://".len()));
    let authority = rest.split('/').next().unwrap_or_default();
    [scheme, &rest[authority.rfind('@').map_or(0, |at| at + 1)..]].concat()
}

impl ConsulAuthMethod {
    /// Whether the method's URL has a secret.
    pub(crate) fn has_readable_url(&self) -> bool {
        public_url(&self.key_url) != self.key_url
    }

    /// Returns the method with another form of its URL.
    pub(crate) fn with_url(&self, url: &str) -> ConsulAuthMethod {
        let mut config: Map<String, Value> = serde_json::from_str(&self.config).unwrap_or_default();
        for (name, value) in &mut config {
            if URL_FIELDS.contains(&&*name.to_ascii_lowercase()) && *value == self.key_url {
                *value = url.into();
            }
        }
        ConsulAuthMethod { config: Value::from(config).to_string(), key_url: url.to_owned(), ..self.clone() }
    }

    /// Returns the method without the secrets in its URL.
    pub(crate) fn with_public_url(&self) -> ConsulAuthMethod {
        if self.has_readable_url() { self.with_url(&public_url(&self.key_url)) } else { self.clone() }
    }
}

impl State {
    /// Whether a stored method has a secret in its URL, as 0.1.4 has kept it.
    pub(crate) fn has_readable_urls(&self) -> bool {
        !self.acl.consul.auth.readable_urls.is_empty()
    }

    /// Applies `ConsulProtectedWrite`.
    pub(in crate::state) fn write_protected(
        &mut self,
        at: EntryPosition,
        changes: &ConsulAclChanges,
        must_exist: Option<bool>,
    ) -> Applied {
        let applied = self.acl.write_consul_auth(at, changes, must_exist);
        if !applied.result.is_refusal() {
            self.acl.consul.auth.urls_index = at.index;
        }
        applied
    }

    /// Applies `ConsulUrlsProtect`. The copies await their encryption, and no index that clients see changes.
    pub(in crate::state) fn protect_urls(&mut self, index: Index) -> Applied {
        if !self.stores_digests() {
            return Applied::default();
        }
        let readable: Vec<_> = self.consul_acl().methods().filter(|it| it.has_readable_url()).cloned().collect();
        for method in readable {
            // Another cluster's snapshot must not have a copy of the same name.
            let url_copy = digest_of(&format!("{} {index} {}", method.name, self.time_unix_nanos()));
            let copy = Holder::Method(&method.name).unencrypted_copy(&url_copy, &method.key_url);
            let auth = &mut self.acl.consul.auth;
            auth.put_method(index, ConsulAuthMethod { url_copy, ..method.with_public_url() });
            auth.urls_index = index;
            self.keep_copies(&[copy]);
        }
        Applied::default()
    }
}

/// A section without rows. It keeps the builds that would drop the copies from reading the state.
pub(in crate::state) const SECTION: Section = Section {
    tag: tag::CONSUL_URLS,
    name: "URLs of Consul's auth methods",
    introduced_with: Some(CommandTag::ConsulUrlsProtect),
    index: |state| state.acl.consul.auth.urls_index,
    rows: |_| Box::new(std::iter::empty()),
    restore_row: |_, d| Err(d.error("the URLs of auth methods have no rows")),
    restore_index: |state, index| state.acl.consul.auth.urls_index = index,
    reconcile: |_, _, _| {},
    on_restore: |restored, current, _| {
        let index = &mut restored.acl.consul.auth.urls_index;
        *index = current.acl.consul.auth.urls_index.max(*index);
    },
    lower_indexes: |state, most| state.acl.consul.auth.urls_index = most,
    listed_rows: |_| 0,
    nomad_rows: None,
};
