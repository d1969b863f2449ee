//! The tables of tokens, policies and roles: queries, and the commands that change them.
//!
//! A token keeps its references to deleted policies and roles, which grant nothing until they are created again.
//!
//! **Invariants:** the secret and expiry indexes match the tokens table exactly, and the name index the roles table.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::base::id::Index;
use crate::state::acl::consul_tables::ConsulTables;
use crate::state::acl::deletions::Deletions;
use crate::state::acl::migration::Migration;
use crate::state::acl::one_time::OneTimeTokens;
use crate::state::acl::{Policy, Token, hashes};
use crate::state::events::{self, Event, Payload};
use crate::state::secret::conversion::Conversion;
use crate::state::secret::copies::Holder;
use crate::state::secret::{Presented, SecretIndex};
use crate::state::table::{EntryPosition, Table};
use crate::state::table::{Span, SpanRows};
use crate::state::watch::{Touched, WatchKey};
use crate::state::{Applied, State, refused};
use crate::wire::body::acl::{AclPolicy, AclRole, AclToken};
use crate::wire::body::consul_acl::ANONYMOUS_ACCESSOR;
use crate::wire::entry::Command;
use crate::wire::entry::consul_acl::ConsulAclChanges;

/// Tokens, policies, roles, and the index of the last bootstrap.
#[derive(Clone, Debug)]
pub(in crate::state) struct AclTables {
    pub(super) tokens: Table<Token>,
    pub(super) secrets: SecretIndex,
    /// Expiration time and accessor of each token that expires.
    expirations: OrdSet<(i64, Arc<str>)>,
    pub(super) policies: Table<Policy>,
    pub(super) roles: Table<AclRole>,
    /// Role IDs by name.
    pub(super) role_names: OrdMap<Arc<str>, Arc<str>>,
    pub(super) bootstrap_index: Index,
    pub(in crate::state) one_time: OneTimeTokens,
    pub(super) consul: ConsulTables,
    pub(super) migration: Migration,
    pub(in crate::state) deletions: Deletions,
}

impl Default for AclTables {
    fn default() -> AclTables {
        let (tokens, policies, roles) = (Table::weighed(), Table::weighed(), Table::weighed());
        let (secrets, expirations, role_names, bootstrap_index, one_time, consul, migration) = Default::default();
        AclTables {
            tokens,
            secrets,
            expirations,
            policies,
            roles,
            role_names,
            bootstrap_index,
            one_time,
            consul,
            migration,
            deletions: Deletions::default(),
        }
    }
}

impl AclTables {
    /// Returns the number of rows. A token has a second one, with the copy of its secret.
    pub(in crate::state) fn row_count(&self) -> usize {
        self.policies.len()
            + self.roles.len()
            + 2 * self.tokens.len()
            + self.consul.row_count()
            + self.consul.tokens.len()
    }

    pub(in crate::state) fn weight(&self) -> usize {
        self.tokens.weight() + self.policies.weight() + self.roles.weight() + self.consul.weight()
    }

    /// Returns the keys of all tokens, including the anonymous one, for a change that concerns every caller.
    pub(super) fn keys_of_all_tokens(&self) -> Vec<WatchKey> {
        let own = self.tokens.rows().map(|token| token.body.accessor_id.as_str());
        let of_consul = self.consul.tokens().map(|token| token.body.accessor_id.as_str());
        own.chain(of_consul).chain([ANONYMOUS_ACCESSOR]).map(WatchKey::token).collect()
    }

    /// Adds or replaces a token.
    pub(super) fn put_token(&mut self, index: Index, token: Arc<Token>) {
        let accessor: Arc<str> = token.body.accessor_id.as_str().into();
        self.forget_token(&accessor);
        self.secrets.add(&token.body.secret_id, &accessor);
        if let Some(at) = token.expires_unix_nanos {
            self.expirations.insert((at, Arc::clone(&accessor)));
        }
        self.tokens.put(index, accessor, token);
    }

    /// Replaces the secrets of tokens and one-time tokens with digests.
    pub(in crate::state) fn convert_secrets(&mut self, conversion: &mut Conversion) {
        self.tokens.rewrite(|accessor, token| {
            let secret_id = conversion.digest(&token.body.secret_id, Some(Holder::Token(accessor)))?;
            Some(Token { body: AclToken { secret_id, ..token.body.clone() }, ..*token })
        });
        self.one_time.convert_secrets(conversion);
        self.consul.convert_secrets(conversion);
    }

    /// Removes a token from the secondary indexes.
    fn forget_token(&mut self, accessor_id: &str) {
        let Some(token) = self.tokens.row(accessor_id) else { return };
        self.secrets.remove(&token.body.secret_id, accessor_id);
        if let Some(at) = token.expires_unix_nanos {
            self.expirations.remove(&(at, Arc::from(accessor_id)));
        }
    }

    pub(super) fn remove_token(&mut self, index: Index, accessor_id: &str) -> Option<Arc<Token>> {
        self.forget_token(accessor_id);
        self.one_time.remove(index, accessor_id);
        self.tokens.remove(index, accessor_id)
    }

    /// Makes these tokens of a restored snapshot the same as in the `current` state, and adds those of their policies
    /// and of `policies` that the snapshot lacks. A cluster whose ACLs are bootstrapped stays so.
    pub(in crate::state) fn carry_over<'a>(
        &mut self,
        current: &'a State,
        index: Index,
        accessor_ids: impl Iterator<Item = &'a String>,
        policies: impl Iterator<Item = &'a String>,
    ) {
        let mut names: Vec<&String> = policies.collect();
        for accessor_id in accessor_ids {
            self.remove_token(index, accessor_id);
            if let Some(token) = current.acl.tokens.row(accessor_id) {
                names.extend(token.body.policies.iter().flatten());
                self.put_token(index, Arc::clone(token));
            }
        }
        self.add_missing(current, index, names, std::iter::empty());
        self.bootstrap_index = self.bootstrap_index.max(current.acl.bootstrap_index);
    }

    /// Adds those of these policies and roles of the `current` state that a restored snapshot lacks, and the policies
    /// of the added roles.
    pub(in crate::state) fn add_missing<'a>(
        &mut self,
        current: &'a State,
        index: Index,
        mut policies: Vec<&'a String>,
        role_ids: impl Iterator<Item = &'a String>,
    ) {
        for role in role_ids.filter_map(|id| current.acl.roles.row(id)) {
            if self.roles.row(&role.id).is_none() {
                policies.extend(role.policies.iter().flatten().map(|link| &link.name));
                self.add_role(index, role);
            }
        }
        for policy in policies.into_iter().filter_map(|name| current.acl.policies.row(name)) {
            if self.policies.row(&policy.body.name).is_none() {
                self.put_policy(index, self.adopted(current, policy, index));
            }
        }
    }

    /// Adds or replaces a policy.
    pub(super) fn put_policy(&mut self, index: Index, policy: Arc<Policy>) {
        self.policies.put(index, policy.body.name.as_str().into(), policy);
    }

    /// Adds or replaces a role.
    pub(super) fn put_role(&mut self, index: Index, role: AclRole) {
        let id: Arc<str> = role.id.as_str().into();
        self.forget_role(&id);
        self.role_names.insert(role.name.as_str().into(), Arc::clone(&id));
        self.roles.put(index, id, Arc::new(role));
    }

    /// Removes a role from the name index.
    fn forget_role(&mut self, id: &str) {
        if let Some(role) = self.roles.row(id) {
            self.role_names.remove(role.name.as_str());
        }
    }

    pub(super) fn remove_role(&mut self, index: Index, id: &str) -> Option<Arc<AclRole>> {
        self.forget_role(id);
        self.roles.remove(index, id)
    }

    pub(in crate::state) fn bootstrap(&mut self, at: EntryPosition, token: &AclToken, reset_index: u64) -> Applied {
        let made = self.bootstrap_index.0;
        if reset_index != made {
            return refused(if reset_index == 0 {
                format!("RPC Error:: 400,ACL bootstrap already done (reset index: {made})")
            } else {
                format!("RPC Error:: 400,Invalid bootstrap reset index (specified {reset_index}, reset index: {made})")
            });
        }
        match self.written_token(at, token) {
            Ok(token) => {
                let key = WatchKey::token(&token.body.accessor_id);
                self.put_token(at.index, Arc::new(token));
                self.bootstrap_index = at.index;
                changed(vec![key], Vec::new())
            }
            Err(why) => refused(why),
        }
    }

    pub(in crate::state) fn upsert_tokens(&mut self, at: EntryPosition, tokens: &[AclToken]) -> Applied {
        // Validate all tokens before writing any.
        let tokens: Result<Vec<_>, _> = tokens.iter().map(|token| self.written_token(at, token)).collect();
        let tokens = match tokens {
            Ok(tokens) => tokens.into_iter().map(Arc::new),
            Err(why) => return refused(why),
        };
        let mut events = Vec::with_capacity(tokens.len());
        for token in tokens {
            events.push(Event::of_token(events::ACL_TOKEN_UPSERTED, &token));
            self.put_token(at.index, token);
        }
        changed_if_any(events)
    }

    /// Builds the token to store. An existing token keeps its secret, CreateTime and CreateIndex.
    fn written_token(&self, at: EntryPosition, requested: &AclToken) -> Result<Token, String> {
        let mut body = requested.clone();
        body.create_index = at.index.0;
        if let Some(known) = self.tokens.row(&requested.accessor_id) {
            body.secret_id.clone_from(&known.body.secret_id);
            body.create_time.clone_from(&known.body.create_time);
            body.create_index = known.body.create_index;
        }
        if body.accessor_id.is_empty() || body.secret_id.is_empty() {
            return Err("a token has an accessor and a secret".to_owned());
        }
        if self.consul.tokens.row(&body.accessor_id).is_some() {
            return Err("one of Consul's tokens has this accessor".to_owned());
        }
        body.modify_index = at.index.0;
        body.hash = hashes::of_token(&body);
        Token::new(body).ok_or_else(|| "the token's expiration time is malformed".to_owned())
    }

    pub(in crate::state) fn delete_tokens(
        &mut self,
        at: EntryPosition,
        accessor_ids: &[String],
        doomed: impl Fn(&Token) -> bool,
    ) -> Applied {
        let mut events = Vec::new();
        for accessor_id in accessor_ids {
            if !self.tokens.row(accessor_id).is_some_and(|token| doomed(token)) {
                continue;
            }
            if let Some(token) = self.remove_token(at.index, accessor_id) {
                self.deletions.note(at.index, &*token);
                events.push(Event::of_token(events::ACL_TOKEN_DELETED, &token));
            }
        }
        changed_if_any(events)
    }

    pub(in crate::state) fn upsert_policies(&mut self, at: EntryPosition, policies: &[AclPolicy]) -> Applied {
        let mut events = Vec::with_capacity(policies.len());
        for requested in policies {
            let mut body = requested.clone();
            body.create_index = self.policies.row(&requested.name).map_or(at.index.0, |known| known.body.create_index);
            body.modify_index = at.index.0;
            body.hash = hashes::of_policy(&body);
            let policy = Arc::new(Policy::new(body));
            events.push(Event::of_policy(events::ACL_POLICY_UPSERTED, &policy));
            self.put_policy(at.index, policy);
        }
        changed_if_any(events)
    }

    pub(in crate::state) fn delete_policies(&mut self, at: EntryPosition, names: &[String]) -> Applied {
        let removed = names.iter().filter_map(|name| self.policies.remove(at.index, name));
        let removed = removed.inspect(|policy| self.deletions.note(at.index, &**policy));
        changed_if_any(removed.map(|policy| Event::of_policy(events::ACL_POLICY_DELETED, &policy)).collect())
    }

    pub(in crate::state) fn upsert_roles(&mut self, at: EntryPosition, roles: &[AclRole]) -> Applied {
        let before = self.clone();
        for requested in roles {
            if self.role_names.get(requested.name.as_str()).is_some_and(|id| **id != *requested.id) {
                *self = before;
                return refused(format!("role with name {} already exists", requested.name));
            }
            let mut role = requested.clone();
            role.create_index = self.roles.row(&requested.id).map_or(at.index.0, |known| known.create_index);
            role.modify_index = at.index.0;
            role.hash = hashes::of_role(&role);
            self.put_role(at.index, role);
        }
        changed_roles(roles.iter().map(|role| &role.id))
    }

    pub(in crate::state) fn write_roles(&mut self, at: EntryPosition, roles: &[AclRole]) -> Applied {
        match roles.iter().find(|role| role.create_index > 0 && self.roles.row(&role.id).is_none()) {
            Some(deleted) => refused(format!("cannot find role {}", deleted.id)),
            None => self.upsert_roles(at, roles),
        }
    }

    pub(in crate::state) fn delete_roles(&mut self, at: EntryPosition, ids: &[String]) -> Applied {
        let removed: Vec<_> = ids.iter().filter_map(|id| self.remove_role(at.index, id)).collect();
        removed.iter().for_each(|role| self.deletions.note(at.index, &**role));
        changed_roles(removed.iter().map(|role| &role.id))
    }

    /// Panics unless the secondary indexes match the tables.
    #[cfg(test)]
    pub(in crate::state) fn check_invariants(&self) {
        assert_eq!(self.secrets.pairs(), self.tokens.len());
        self.one_time.check_invariants();
        self.consul.check_invariants();
        let ends = self.tokens.rows_from("").filter_map(|token| {
            assert!(self.secrets.candidates(&token.body.secret_id).iter().any(|id| **id == *token.body.accessor_id));
            token.expires_unix_nanos.map(|at| (at, Arc::from(token.body.accessor_id.as_str())))
        });
        assert_eq!(ends.collect::<OrdSet<(i64, Arc<str>)>>(), self.expirations);
        let names = self.roles.rows_from("").map(|role| (Arc::from(&*role.name), Arc::from(&*role.id)));
        assert_eq!(names.collect::<OrdMap<Arc<str>, Arc<str>>>(), self.role_names);
    }
}

/// Returns the effects of a change. `names` must have the key of every token, policy and role that is written or deleted,
/// since only their holders have their permissions checked again.
pub(super) fn changed(names: Vec<WatchKey>, events: Vec<Event>) -> Applied {
    let touched = Touched { names, ..Touched::from([WatchKey::acl()]) };
    Applied { touched, events: events.into(), ..Applied::default() }
}

fn changed_roles<'a>(ids: impl Iterator<Item = &'a String>) -> Applied {
    let names: Vec<WatchKey> = ids.map(|id| WatchKey::role(id)).collect();
    if names.is_empty() { Applied::default() } else { changed(names, Vec::new()) }
}

/// Returns the effects of a command that emits an event for every change, so that no events means no change.
fn changed_if_any(events: Vec<Event>) -> Applied {
    let names = events.iter().filter_map(|event| match &event.payload {
        Payload::Token(token) => Some(WatchKey::token(&token.body.accessor_id)),
        Payload::Policy(policy) => Some(WatchKey::policy(&policy.body.name)),
        _ => None,
    });
    let names: Vec<WatchKey> = names.collect();
    if events.is_empty() { Applied::default() } else { changed(names, events) }
}

impl State {
    /// Returns the token with this accessor. One of Consul's appears as a management token, or as a client token
    /// without policies.
    pub fn token(&self, accessor_id: &str) -> Option<&Arc<Token>> {
        self.acl.tokens.row(accessor_id).or_else(|| self.acl.consul.view(accessor_id))
    }

    /// Returns the command that deletes those of these tokens that are Consul's, if there are any.
    pub(crate) fn deletion_of_consul_tokens(&self, accessor_ids: &[String]) -> Option<Command> {
        let deleted_tokens: Vec<String> = accessor_ids.iter().filter(|id| self.is_consul_token(id)).cloned().collect();
        let changes = Box::new(ConsulAclChanges { deleted_tokens, ..ConsulAclChanges::default() });
        (!changes.deleted_tokens.is_empty()).then_some(Command::ConsulAclWrite { changes, must_exist: None })
    }

    /// Whether the token with this accessor is one of Consul's.
    pub(crate) fn is_consul_token(&self, accessor_id: &str) -> bool {
        self.acl.consul.view(accessor_id).is_some()
    }

    /// Returns the token with this secret, even if it has expired. Looks it up by hash and compares in constant time.
    pub(crate) fn token_by_secret(&self, secret_id: &str) -> Option<&Arc<Token>> {
        let presented = Presented::new(secret_id);
        let candidates = self.acl.secrets.candidates_for(&presented).iter();
        let own = candidates.filter_map(|id| self.acl.tokens.row(id)).find(|token| presented.is(&token.body.secret_id));
        own.or_else(|| self.acl.consul.view_by_secret(&presented))
    }

    /// Returns holdfast's own tokens in accessor order, starting at the first accessor at or after `from`.
    pub(crate) fn tokens_from<'a>(&'a self, from: &str) -> impl DoubleEndedIterator<Item = &'a Arc<Token>> + use<'a> {
        self.acl.tokens.rows_from(from)
    }

    /// Returns the index of the last change to the tokens, or 0 if there was none.
    pub(crate) fn tokens_index(&self) -> Index {
        self.acl.tokens.index()
    }

    /// Like [`State::tokens_index`], but also counts changes to Consul's tokens, roles and policies.
    pub(crate) fn all_tokens_index(&self) -> Index {
        self.tokens_index().max(self.acl.consul.index())
    }

    /// Returns the expiration times and accessors of holdfast's tokens and of Consul's.
    fn expirations(&self) -> impl Iterator<Item = &OrdSet<(i64, Arc<str>)>> {
        [&self.acl.expirations, &self.acl.consul.expirations].into_iter()
    }

    /// Returns the earliest expiration time of any token, in nanoseconds since the Unix epoch.
    pub(crate) fn next_token_expiry(&self) -> Option<i64> {
        self.expirations().filter_map(OrdSet::get_min).map(|(at, _)| *at).min()
    }

    /// Returns the earliest expiration time after `unix_nanos`.
    pub(crate) fn next_token_expiry_after(&self, unix_nanos: i64) -> Option<i64> {
        let later = self.expirations().filter(|set| set.get_max().is_some_and(|(last, _)| *last > unix_nanos));
        later.filter_map(|set| set.range((unix_nanos + 1, Arc::from(""))..).next()).map(|(at, _)| *at).min()
    }

    /// Returns the accessors of up to `most` tokens that have expired at `unix_nanos`, earliest first.
    pub(crate) fn tokens_expired(&self, unix_nanos: i64, most: usize) -> Vec<String> {
        let over = self.expirations().flat_map(|set| set.iter().take_while(|(at, _)| *at <= unix_nanos).take(most));
        let mut over: Vec<_> = over.collect();
        over.sort_unstable();
        over.into_iter().take(most).map(|(_, accessor)| accessor.to_string()).collect()
    }

    /// Returns the keys of the tokens that expire later than `after`, and no later than `until`.
    pub(crate) fn keys_of_expired_tokens(&self, after: i64, until: i64) -> Vec<WatchKey> {
        let first = (after.saturating_add(1), Arc::<str>::from(""));
        let mut keys = Vec::new();
        for set in self.expirations().filter(|set| set.get_max().is_some_and(|(last, _)| *last > after)) {
            let expired = set.range::<_, (i64, Arc<str>)>(first.clone()..).take_while(|(at, _)| *at <= until);
            keys.extend(expired.map(|(_, accessor)| WatchKey::token(accessor)));
        }
        keys
    }

    /// Returns the policy with this name.
    pub fn policy(&self, name: &str) -> Option<&Arc<Policy>> {
        self.acl.policies.row(name)
    }

    pub(crate) fn has_policies(&self) -> bool {
        !self.acl.policies.is_empty()
    }

    /// Returns the policies whose names are in a span.
    pub(crate) fn policies_in(&self, span: &Span) -> SpanRows<'_, &Arc<Policy>> {
        self.acl.policies.rows_in(span)
    }

    /// Returns the policies in name order, starting at the first name at or after `from`.
    pub(crate) fn policies_from<'a>(
        &'a self,
        from: &str,
    ) -> impl DoubleEndedIterator<Item = &'a Arc<Policy>> + use<'a> {
        self.acl.policies.rows_from(from)
    }

    /// Returns the index of the last change to the policies, or 0 if there was none.
    pub(crate) fn policies_index(&self) -> Index {
        self.acl.policies.index()
    }

    /// Returns the role with this ID.
    pub fn role(&self, id: &str) -> Option<&Arc<AclRole>> {
        self.acl.roles.row(id)
    }

    /// Returns the role with this name.
    pub(crate) fn role_by_name(&self, name: &str) -> Option<&Arc<AclRole>> {
        self.role(self.acl.role_names.get(name)?)
    }

    /// Returns the roles whose IDs are in a span.
    pub(crate) fn roles_in(&self, span: &Span) -> SpanRows<'_, &Arc<AclRole>> {
        self.acl.roles.rows_in(span)
    }

    /// Returns the roles in ID order, starting at the first ID at or after `from`.
    pub(crate) fn roles_from<'a>(&'a self, from: &str) -> impl DoubleEndedIterator<Item = &'a Arc<AclRole>> + use<'a> {
        self.acl.roles.rows_from(from)
    }

    /// Returns the index of the last change to the roles, or 0 if there was none.
    pub(crate) fn roles_index(&self) -> Index {
        self.acl.roles.index()
    }

    /// Returns the index of the last ACL bootstrap, or 0 if there was none.
    pub fn acl_bootstrap_index(&self) -> Index {
        self.acl.bootstrap_index
    }
}
