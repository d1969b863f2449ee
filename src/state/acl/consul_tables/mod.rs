//! The tables of Consul's policies, roles and tokens, and the rules that a token gets from them.
//!
//! Objects are linked by ID, and a link to a deleted object grants nothing. Each token has a *view*: a token of
//! holdfast with the same accessor, secret and expiration time, by which all code that is not about Consul knows it.
//!
//! **Invariants:** the indexes match the tables. A view is a management token exactly if its token links the built-in
//! policy, directly or by a role, and none that restricts it, and is not from a login. The anonymous token has no secret,
//! and its view is never handed out.

pub(in crate::state) mod auth;
mod merge;
pub(in crate::state) mod rows;
pub(crate) mod urls;
mod writes;

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use imbl::OrdSet;

use crate::base::id::Index;
use crate::state::State;
use crate::state::acl::Token;
use crate::state::acl::consul::ConsulRules;
use crate::state::secret::{Presented, SecretIndex};
use crate::state::table::Table;
use crate::state::watch::WatchKey;
use crate::state::weight::{ENTRY_BYTES, RULES_COPIES, Weight};
use crate::wire::body::consul_acl::{
    ANONYMOUS_ACCESSOR, ConsulLink, ConsulNodeIdentity, ConsulPolicy, ConsulRole, ConsulServiceIdentity,
    ConsulTemplate, ConsulToken, MANAGEMENT_POLICY_ID, MANAGEMENT_POLICY_NAME,
};

use self::auth::AuthTables;
pub(crate) use self::auth::{login_bytes, no_method};

/// The rules of the built-in policy. They judge the tokens that link it without being management tokens: the anonymous
/// token, and those that another policy restricts.
const MANAGEMENT_RULES: &str = r#"acl = "write"
agent_prefix "" { policy = "write" }
event_prefix "" { policy = "write" }
key_prefix "" { policy = "write" }
keyring = "write"
node_prefix "" { policy = "write" }
operator = "write"
query_prefix "" { policy = "write" }
service_prefix "" { policy = "write" intentions = "write" }
session_prefix "" { policy = "write" }
"#;
/// Memory of the rules of an identity, and of a token's view beyond its name, in bytes.
const IDENTITY_BYTES: usize = 1024;
const VIEW_BYTES: usize = 448;

/// The tables before their first write. A state does not store them until then, as digests must match those of 0.1.4.
static BUILT_IN: LazyLock<ConsulTables> = LazyLock::new(|| {
    let mut tables = ConsulTables::default();
    let policy = ConsulPolicy {
        id: MANAGEMENT_POLICY_ID.to_owned(),
        name: MANAGEMENT_POLICY_NAME.to_owned(),
        description: "A built-in policy that makes a token a management token".to_owned(),
        rules: MANAGEMENT_RULES.to_owned(),
        create_index: 1,
        modify_index: 1,
        ..ConsulPolicy::default()
    };
    let token = ConsulToken {
        accessor_id: ANONYMOUS_ACCESSOR.to_owned(),
        description: "Anonymous Token".to_owned(),
        create_index: 1,
        modify_index: 1,
        ..ConsulToken::default()
    };
    tables.put_policy(Index(1), policy);
    tables.put_token(Index(1), token);
    tables
});

/// A policy, with its rules parsed once.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PolicyRow {
    pub(crate) body: ConsulPolicy,
    /// `None` if this build cannot read them.
    rules: Option<Arc<ConsulRules>>,
}

/// A role, with the rules of its identities.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RoleRow {
    pub(crate) body: ConsulRole,
    identities: Vec<IdentityRules>,
}

/// A token, with its view and the rules of its identities.
#[derive(Clone, PartialEq)]
pub(crate) struct TokenRow {
    pub(crate) body: ConsulToken,
    pub(crate) view: Arc<Token>,
    identities: Vec<IdentityRules>,
}

impl std::fmt::Debug for TokenRow {
    /// Never shows the secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Consul{:?}", self.view)
    }
}

impl TokenRow {
    fn is_anonymous(&self) -> bool {
        self.body.accessor_id == ANONYMOUS_ACCESSOR
    }
}

/// The rules of a service identity, a node identity or a templated policy.
#[derive(Clone, Debug, PartialEq)]
struct IdentityRules {
    /// Empty for all.
    datacenters: Vec<String>,
    rules: Arc<ConsulRules>,
}

fn identity_rules(
    services: &[ConsulServiceIdentity],
    nodes: &[ConsulNodeIdentity],
    templates: &[ConsulTemplate],
) -> Vec<IdentityRules> {
    let of_services = services.iter().map(|identity| IdentityRules {
        datacenters: identity.datacenters.clone(),
        rules: Arc::new(ConsulRules::of_service_identity(&identity.service_name)),
    });
    let of_nodes = nodes.iter().map(|identity| IdentityRules {
        datacenters: vec![identity.datacenter.clone()],
        rules: Arc::new(ConsulRules::of_node_identity(&identity.node_name)),
    });
    let of_templates = templates.iter().map(|policy| IdentityRules {
        datacenters: policy.datacenters.clone(),
        rules: Arc::new(ConsulRules::of_template(&policy.template, &policy.variable)),
    });
    of_services.chain(of_nodes).chain(of_templates).collect()
}

/// Names in lower case, each with the ID of its object. A name has several IDs only in the middle of a write.
#[derive(Clone, Debug, Default)]
struct Names(OrdSet<(String, String)>);

impl Names {
    fn key(name: &str, id: &str) -> (String, String) {
        (name.to_ascii_lowercase(), id.to_owned())
    }

    fn ids<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let first = Names::key(name, "");
        self.0.range(first.clone()..).take_while(move |(name, _)| *name == first.0).map(|(_, id)| id.as_str())
    }
}

/// Consul's policies and roles by ID, and its tokens by accessor.
#[derive(Clone, Debug)]
pub(crate) struct ConsulTables {
    policies: Table<PolicyRow>,
    roles: Table<RoleRow>,
    pub(super) tokens: Table<TokenRow>,
    policy_names: Names,
    role_names: Names,
    secrets: SecretIndex,
    /// Expiration time and accessor of each token that expires.
    pub(super) expirations: OrdSet<(i64, Arc<str>)>,
    /// The datacenter that an import has named; empty before that.
    datacenter: String,
    auth: AuthTables,
}

impl Default for ConsulTables {
    fn default() -> ConsulTables {
        let (policies, roles, tokens) = (Table::weighed(), Table::weighed(), Table::weighed());
        let (policy_names, role_names, secrets, expirations, datacenter, auth) = Default::default();
        ConsulTables { policies, roles, tokens, policy_names, role_names, secrets, expirations, datacenter, auth }
    }
}

impl State {
    /// Returns Consul's policies, roles and tokens, including the built-in ones.
    pub(crate) fn consul_acl(&self) -> &ConsulTables {
        self.acl.consul.or_built_in()
    }
}

impl ConsulTables {
    fn or_built_in(&self) -> &ConsulTables {
        if self.index() == Index(0) { &BUILT_IN } else { self }
    }

    /// Returns the index of the last change to any of the tables.
    pub(crate) fn index(&self) -> Index {
        self.policies.index().max(self.roles.index()).max(self.tokens.index())
    }

    pub(super) fn row_count(&self) -> usize {
        self.policies.len() + self.roles.len() + self.tokens.len()
    }

    pub(super) fn weight(&self) -> usize {
        let of_auth = self.auth.methods.weight() + self.auth.rules.weight();
        self.policies.weight() + self.roles.weight() + self.tokens.weight() + of_auth
    }

    /// Returns the datacenter by which limits are judged at a server in the datacenter `own`.
    pub(crate) fn datacenter<'a>(&'a self, own: &'a str) -> &'a str {
        if self.datacenter.is_empty() { own } else { &self.datacenter }
    }

    pub(crate) fn policy(&self, id: &str) -> Option<&PolicyRow> {
        self.policies.row(id).map(Arc::as_ref)
    }

    pub(crate) fn role(&self, id: &str) -> Option<&RoleRow> {
        self.roles.row(id).map(Arc::as_ref)
    }

    /// Returns the token with this accessor, even if it has expired.
    pub(crate) fn token(&self, accessor_id: &str) -> Option<&TokenRow> {
        self.tokens.row(accessor_id).map(Arc::as_ref)
    }

    /// Returns the policy with this name, in any letter case.
    pub(crate) fn policy_by_name(&self, name: &str) -> Option<&PolicyRow> {
        self.policy(self.policy_names.ids(name).next()?)
    }

    /// Returns the role with this name, in any letter case.
    pub(crate) fn role_by_name(&self, name: &str) -> Option<&RoleRow> {
        self.role(self.role_names.ids(name).next()?)
    }

    pub(crate) fn policies(&self) -> impl Iterator<Item = &PolicyRow> {
        self.policies.rows().map(Arc::as_ref)
    }

    pub(crate) fn roles(&self) -> impl Iterator<Item = &RoleRow> {
        self.roles.rows().map(Arc::as_ref)
    }

    pub(crate) fn tokens(&self) -> impl Iterator<Item = &TokenRow> {
        self.tokens.rows().map(Arc::as_ref)
    }

    pub(super) fn view(&self, accessor_id: &str) -> Option<&Arc<Token>> {
        self.token(accessor_id).filter(|token| !token.is_anonymous()).map(|token| &token.view)
    }

    pub(super) fn view_by_secret(&self, presented: &Presented<'_>) -> Option<&Arc<Token>> {
        let candidates = self.secrets.candidates_for(presented).iter();
        candidates.filter_map(|id| self.view(id)).find(|token| presented.is(&token.body.secret_id))
    }

    /// Returns the views in accessor order, starting at the first accessor at or after `from`.
    pub(crate) fn views_from<'a>(&'a self, from: &str) -> impl Iterator<Item = &'a Arc<Token>> + use<'a> {
        self.tokens.rows_from(from).filter(|token| !token.is_anonymous()).map(|token| &token.view)
    }

    fn roles_of<'a>(&'a self, token: &'a ConsulToken) -> impl Iterator<Item = &'a RoleRow> {
        token.roles.iter().filter_map(|link| self.role(&link.id))
    }

    /// Returns the IDs of the policies of a token and of its roles, including those that have been deleted.
    fn policy_ids<'a>(&'a self, token: &'a ConsulToken) -> BTreeSet<&'a str> {
        let by_roles = self.roles_of(token).flat_map(|role| &role.body.policies);
        token.policies.iter().chain(by_roles).map(|link| link.id.as_str()).collect()
    }

    /// Whether a token has the built-in management policy, directly or by a role, whatever its other policies are.
    pub(crate) fn links_management(&self, token: &ConsulToken) -> bool {
        token.policies.iter().any(|link| link.id == MANAGEMENT_POLICY_ID)
            || self.roles_of(token).any(|role| role.body.links_management())
    }

    /// Like [`ConsulTables::policy_ids`], for the policies that take effect. The role of a login's token may have got
    /// the built-in one since.
    fn effective_policy_ids<'a>(&'a self, token: &'a ConsulToken) -> BTreeSet<&'a str> {
        let mut ids = self.policy_ids(token);
        if !token.auth_method.is_empty() {
            ids.remove(MANAGEMENT_POLICY_ID);
        }
        ids
    }

    fn identities_of<'a>(&'a self, token: &'a TokenRow) -> impl Iterator<Item = &'a IdentityRules> {
        token.identities.iter().chain(self.roles_of(&token.body).flat_map(|role| &role.identities))
    }

    /// Returns the rules that apply to a token at a server in the datacenter `own`. Returns `None` if one of its
    /// policies cannot be read, since that one may deny what the others or the default allow.
    pub(crate) fn grant(&self, token: &TokenRow, own: &str) -> Option<Vec<Arc<ConsulRules>>> {
        self.grant_in(token, self.datacenter(own))
    }

    /// Like [`ConsulTables::grant`], for the datacenter with exactly this name.
    pub(crate) fn grant_in(&self, token: &TokenRow, here: &str) -> Option<Vec<Arc<ConsulRules>>> {
        let applies = |datacenters: &[String]| datacenters.is_empty() || datacenters.iter().any(|name| name == here);
        let policies = self.effective_policy_ids(&token.body).into_iter().filter_map(|id| self.policy(id));
        let policies = policies.filter(|policy| applies(&policy.body.datacenters)).map(|policy| policy.rules.clone());
        let identities = self.identities_of(token).filter(|identity| applies(&identity.datacenters));
        policies.chain(identities.map(|identity| Some(Arc::clone(&identity.rules)))).collect()
    }

    /// Returns the index of the last change to a token's permissions, or 0 if there was none since its creation.
    pub(crate) fn changed_at(&self, token: &TokenRow) -> u64 {
        // A policy or role that is missing was deleted at the last change at the latest.
        let of_policy = |id| self.policy(id).map_or(self.index().0, |policy| policy.body.modify_index);
        let of_role = |link: &ConsulLink| self.role(&link.id).map_or(self.index().0, |it| it.body.modify_index);
        let linked =
            self.policy_ids(&token.body).into_iter().map(of_policy).chain(token.body.roles.iter().map(of_role));
        let last = linked.fold(token.body.modify_index, u64::max);
        if last > token.body.create_index { last } else { 0 }
    }

    /// Returns the keys of a token's roles and policies, including those that have been deleted.
    pub(crate) fn keys_of_links(&self, token: &TokenRow) -> Vec<WatchKey> {
        let roles = token.body.roles.iter().map(|link| WatchKey::role(&link.id));
        self.policy_ids(&token.body).into_iter().map(WatchKey::policy).chain(roles).collect()
    }

    /// Returns the size of the rules of a token, in bytes.
    pub(crate) fn rules_bytes(&self, token: &TokenRow) -> usize {
        /// Size of the rules of an identity as text.
        const TEXT_BYTES: usize = 192;
        let policies = self.policy_ids(&token.body).into_iter().filter_map(|id| self.policy(id));
        let of_policies: usize = policies.map(|policy| policy.body.rules.len().max(1)).sum();
        of_policies + self.identities_of(token).count() * TEXT_BYTES
    }

    /// Panics unless the indexes and the views match the tables.
    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        assert_eq!(self.secrets.pairs(), self.views_from("").count());
        assert_eq!((self.policy_names.0.len(), self.role_names.0.len()), (self.policies.len(), self.roles.len()));
        assert_eq!(self.expirations.len(), self.views_from("").filter(|it| it.expires_unix_nanos.is_some()).count());
        let logins = || self.tokens().map(|token| &token.body).filter(|token| !token.auth_method.is_empty());
        assert_eq!(self.login_bytes(), logins().map(login_bytes).sum::<usize>());
        assert!(logins().all(|token| self.method(&token.auth_method).is_some()));
        assert!(self.binding_rules().all(|rule| self.method(&rule.auth_method).is_some()));
        assert!(self.tokens().all(|token| *token.view == self.view_of(&token.body)));
    }
}

fn texts_weight<'a>(texts: impl IntoIterator<Item = &'a String>) -> usize {
    texts.into_iter().map(|text| ENTRY_BYTES + text.len()).sum()
}

impl Weight for Vec<IdentityRules> {
    fn weight(&self) -> usize {
        self.iter().map(|identity| IDENTITY_BYTES + 2 * texts_weight(&identity.datacenters)).sum()
    }
}

impl Weight for PolicyRow {
    fn weight(&self) -> usize {
        let ConsulPolicy { name, description, rules, datacenters, .. } = &self.body;
        2 * name.len() + description.len() + rules.len() * RULES_COPIES + texts_weight(datacenters)
    }
}

impl Weight for RoleRow {
    fn weight(&self) -> usize {
        let ConsulRole { name, description, policies, .. } = &self.body;
        let links = texts_weight(policies.iter().map(|link| &link.id));
        2 * name.len() + description.len() + links + self.identities.weight()
    }
}

impl Weight for TokenRow {
    fn weight(&self) -> usize {
        let ConsulToken { description, policies, roles, auth_method, subject, .. } = &self.body;
        let links = texts_weight(policies.iter().chain(roles).map(|link| &link.id));
        let texts = description.len() + 2 * (auth_method.len() + subject.len());
        VIEW_BYTES + self.view.weight() + texts + links + self.identities.weight()
    }
}
