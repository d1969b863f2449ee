//! Auth methods and binding rules, with their snapshot section, and the memory that the tokens of logins take.
//!
//! **Invariant:** the method of each binding rule exists, and so does that of each token that has one.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::base::id::Index;
use crate::state::State;
use crate::state::operator::row;
use crate::state::section::{Rows, Section, fields, tag};
use crate::state::table::Table;
use crate::state::weight::{ENTRY_BYTES, Weight};
use crate::wire::body::consul_acl::{ConsulAclChanges, ConsulAuthMethod, ConsulBindingRule, ConsulToken, JwtKey};
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};

use super::{ConsulTables, IDENTITY_BYTES};

/// Memory of a token beside its texts, links and identities, in bytes: its rows, its indexes and its secret's copy.
const TOKEN_BYTES: usize = 1536;
/// Tags of rows, in their order. Never reuse one.
const ROW_METHOD: u64 = 1;
const ROW_RULE: u64 = 2;

/// Methods by their names in lower case, and rules by their IDs.
#[derive(Clone, Debug)]
pub(super) struct AuthTables {
    /// Its index is that of the last command that earlier builds lack.
    pub(super) methods: Table<ConsulAuthMethod>,
    pub(super) rules: Table<ConsulBindingRule>,
    /// The memory of the tokens of each method, of each of its subjects, and of all, in bytes.
    owner_bytes: OrdMap<(String, Option<String>), usize>,
    login_bytes: usize,
    /// The keys of the methods whose URLs have secrets.
    pub(super) readable_urls: OrdSet<String>,
    /// Index of the last command that has protected a URL; 0 before the first.
    pub(super) urls_index: Index,
}

impl Default for AuthTables {
    fn default() -> AuthTables {
        let (methods, rules) = (Table::weighed(), Table::weighed());
        let (owner_bytes, login_bytes, readable_urls, urls_index) = Default::default();
        AuthTables { methods, rules, owner_bytes, login_bytes, readable_urls, urls_index }
    }
}

fn owners_of(token: &ConsulToken) -> [(String, Option<String>); 2] {
    [None, Some(token.subject.clone())].map(|subject| (token.auth_method.to_ascii_lowercase(), subject))
}

/// Returns the memory of a login's token. Unlike its weight, that does not change with its secret or its view.
pub(crate) fn login_bytes(token: &ConsulToken) -> usize {
    let identities = token.service_identities.len() + token.node_identities.len() + token.templates.len();
    let texts = token.description.len() + 2 * (token.auth_method.len() + token.subject.len());
    TOKEN_BYTES + texts + (token.policies.len() + token.roles.len()) * ENTRY_BYTES + identities * IDENTITY_BYTES
}

impl AuthTables {
    /// Counts a token that is stored or removed.
    pub(super) fn count(&mut self, token: &ConsulToken, is_stored: bool) {
        if token.auth_method.is_empty() {
            return;
        }
        let bytes = login_bytes(token);
        let changed = |sum: usize| if is_stored { sum + bytes } else { sum - bytes };
        self.login_bytes = changed(self.login_bytes);
        for owner in owners_of(token) {
            match changed(self.owner_bytes.get(&owner).copied().unwrap_or(0)) {
                0 => self.owner_bytes.remove(&owner),
                sum => self.owner_bytes.insert(owner, sum),
            };
        }
    }

    pub(super) fn put_method(&mut self, index: Index, method: ConsulAuthMethod) {
        let key = method.name.to_ascii_lowercase();
        self.readable_urls.remove(&key);
        self.readable_urls.extend(method.has_readable_url().then(|| key.clone()));
        self.methods.put(index, key.into(), Arc::new(method));
    }

    fn remove_method(&mut self, index: Index, name: &str) {
        let key = name.to_ascii_lowercase();
        self.readable_urls.remove(&key);
        self.methods.remove(index, &key);
    }

    pub(super) fn put_rule(&mut self, index: Index, rule: ConsulBindingRule) {
        self.rules.put(index, rule.id.as_str().into(), Arc::new(rule));
    }
}

impl ConsulTables {
    /// Returns the auth method with this name, in any letter case.
    pub(crate) fn method(&self, name: &str) -> Option<&ConsulAuthMethod> {
        self.auth.methods.row(&name.to_ascii_lowercase()).map(Arc::as_ref)
    }

    pub(crate) fn methods(&self) -> impl ExactSizeIterator<Item = &ConsulAuthMethod> {
        self.auth.methods.rows().map(Arc::as_ref)
    }

    pub(crate) fn binding_rule(&self, id: &str) -> Option<&ConsulBindingRule> {
        self.auth.rules.row(id).map(Arc::as_ref)
    }

    pub(crate) fn binding_rules(&self) -> impl ExactSizeIterator<Item = &ConsulBindingRule> {
        self.auth.rules.rows().map(Arc::as_ref)
    }

    /// Returns the tokens of the logins with one method. Visits all tokens.
    pub(crate) fn tokens_of_method<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a ConsulToken> {
        let all = self.tokens().map(|token| &token.body);
        all.filter(move |token| !token.auth_method.is_empty() && token.auth_method.eq_ignore_ascii_case(name))
    }

    /// Returns the memory that the tokens of all logins take, in bytes.
    pub(crate) fn login_bytes(&self) -> usize {
        self.auth.login_bytes
    }

    /// Returns the memory of the tokens with the method of this one, and of those with its subject too, in bytes.
    pub(crate) fn login_bytes_like(&self, token: &ConsulToken) -> [usize; 2] {
        owners_of(token).map(|owner| self.auth.owner_bytes.get(&owner).copied().unwrap_or(0))
    }

    /// Deletes and stores methods and rules. The caller has deleted the tokens of the deleted methods.
    pub(super) fn change_auth(
        &mut self,
        index: Index,
        changes: &ConsulAclChanges,
        indexes: impl Fn(&str, Option<u64>) -> Result<(u64, u64), String>,
    ) -> Result<(), String> {
        let is_orphan = |rule: &&ConsulBindingRule| {
            changes.deleted_methods.iter().any(|name| name.eq_ignore_ascii_case(&rule.auth_method))
        };
        let mut doomed = changes.deleted_binding_rules.clone();
        if !changes.deleted_methods.is_empty() {
            doomed.extend(self.binding_rules().filter(is_orphan).map(|rule| rule.id.clone()));
        }
        doomed.iter().for_each(|id| _ = self.auth.rules.remove(index, id));
        changes.deleted_methods.iter().for_each(|name| self.auth.remove_method(index, name));
        for method in &changes.methods {
            // As in Consul, a creation replaces the method of the same name.
            let create_index = self.method(&method.name).map_or(index.0, |known| known.create_index);
            self.auth.put_method(index, ConsulAuthMethod { create_index, modify_index: index.0, ..method.clone() });
        }
        for rule in &changes.binding_rules {
            let created = self.binding_rule(&rule.id).map(|known| known.create_index);
            let (create_index, modify_index) = indexes("binding rule", created)?;
            self.auth.put_rule(index, ConsulBindingRule { create_index, modify_index, ..rule.clone() });
        }
        let of_tokens = changes.tokens.iter().map(|token| &token.auth_method).filter(|name| !name.is_empty());
        let mut needed = changes.binding_rules.iter().map(|rule| &rule.auth_method).chain(of_tokens);
        needed.find(|name| self.method(name).is_none()).map_or(Ok(()), |name| Err(no_method(name)))
    }
}

/// Returns the error for an auth method that does not exist.
pub(crate) fn no_method(name: &str) -> String {
    format!("ACL not found: there is no auth method {:?}", &name[..name.floor_char_boundary(128)])
}

impl Weight for ConsulAuthMethod {
    fn weight(&self) -> usize {
        let key = |key: &JwtKey| 2 * ENTRY_BYTES + key.id.len() + key.public.0.len();
        let texts = 2 * self.name.len()
            + self.display_name.len()
            + self.description.len()
            + self.config.len()
            + self.key_url.len()
            + self.url_copy.len();
        texts + self.keys.iter().map(key).sum::<usize>()
    }
}

impl Weight for ConsulBindingRule {
    fn weight(&self) -> usize {
        let texts = [&self.description, &self.auth_method, &self.selector, &self.bind_name, &self.bind_variable];
        texts.iter().map(|text| text.len()).sum()
    }
}

/// The methods, then the rules. The section is also in use once a token or a role has a field that earlier builds would
/// drop.
pub(in crate::state) const SECTION: Section = Section {
    tag: tag::CONSUL_AUTH,
    name: "Consul's auth methods",
    introduced_with: Some(CommandTag::ConsulKeysSet),
    index: |state| state.acl.consul.auth.methods.index(),
    rows,
    restore_row,
    restore_index: |state, index| state.acl.consul.auth.methods.touch(index),
    reconcile: |restored, current, restore| {
        let (restored, current) = (&mut restored.acl.consul.auth, &current.acl.consul.auth);
        restored.methods.mark_restored(&current.methods, restore, |row| &mut row.modify_index);
        restored.rules.mark_restored(&current.rules, restore, |row| &mut row.modify_index);
    },
    on_restore: |restored, current, _| restored.acl.consul.auth.methods.touch(current.acl.consul.auth.methods.index()),
    lower_indexes: |state, most| {
        let auth = &mut state.acl.consul.auth;
        auth.methods.lower_indexes(most, |row| [&mut row.create_index, &mut row.modify_index]);
        auth.rules.lower_indexes(most, |row| [&mut row.create_index, &mut row.modify_index]);
    },
    listed_rows: |state| state.acl.consul.auth.methods.len() + state.acl.consul.auth.rules.len(),
    nomad_rows: None,
};

fn rows(state: &State) -> Rows<'_> {
    let auth = &state.acl.consul.auth;
    let methods = auth.methods.rows().map(|method| row(ROW_METHOD, &**method));
    Box::new(methods.chain(auth.rules.rows().map(|rule| row(ROW_RULE, &**rule))))
}

fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error("a row of Consul's auth methods is unknown or out of order");
    let auth = &mut state.acl.consul.auth;
    fields(d, 2, |d| {
        match d.u64()? {
            ROW_METHOD if auth.rules.is_empty() => {
                let method = ConsulAuthMethod::decode(d)?;
                if auth.methods.last().is_some_and(|(last, _)| **last >= *method.name.to_ascii_lowercase()) {
                    return Err(malformed.clone());
                }
                auth.put_method(Index(method.modify_index), method);
            }
            ROW_RULE => {
                let rule = ConsulBindingRule::decode(d)?;
                if auth.rules.last().is_some_and(|(last, _)| **last >= *rule.id) {
                    return Err(malformed.clone());
                }
                auth.put_rule(Index(rule.modify_index), rule);
            }
            _ => return Err(malformed.clone()),
        }
        Ok(())
    })
}
