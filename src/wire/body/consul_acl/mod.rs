//! Requests and replies of the `Holdfast.ConsulACL*` methods, which manage Consul's policies, roles and tokens.
//!
//! - `Holdfast.ConsulACLRead` takes a [`ConsulAclReadRequest`]. With only `secrets` set, it lists everything.
//! - `Holdfast.ConsulACLWrite` takes a [`ConsulAclWriteRequest`], and applies all of its changes or none.
//! - `Holdfast.ConsulACLSelf` takes a `GenericRequest`, and returns the caller's own token.
//! - `Holdfast.ConsulLogin` takes a [`ConsulLoginRequest`], and returns a new token.
//! - `Holdfast.ConsulLogout` deletes the caller's token, if that is from a login.
//!
//! All reply with a [`ConsulAclResponse`]. The first two need a management token, or Consul's rule `acl`.

use std::collections::BTreeMap;

pub(crate) use crate::wire::entry::consul_acl::{
    ConsulAclChanges, ConsulLink, ConsulNodeIdentity, ConsulPolicy, ConsulRole, ConsulServiceIdentity, ConsulTemplate,
    ConsulToken,
};
pub(crate) use crate::wire::entry::consul_auth::{ConsulAuthMethod, ConsulBindingRule, JwtKey};
use crate::wire_structs;

use super::query::{QueryMeta, QueryOptions, WriteRequest};

/// ID of the built-in policy that makes a token a management token.
pub(crate) const MANAGEMENT_POLICY_ID: &str = "00000000-0000-0000-0000-000000000001";
/// The name that the built-in policy has until it is renamed.
pub(crate) const MANAGEMENT_POLICY_NAME: &str = "global-management";
/// ID and name of the built-in policy that allows every read.
pub(crate) const READ_ONLY_POLICY_ID: &str = "00000000-0000-0000-0000-000000000002";
pub(crate) const READ_ONLY_POLICY_NAME: &str = "builtin/global-read-only";
/// Accessor of the built-in token whose permissions callers without a token have.
pub(crate) const ANONYMOUS_ACCESSOR: &str = "00000000-0000-0000-0000-000000000002";
/// The text that Consul shows as the secret of that token.
pub(crate) const ANONYMOUS_SECRET: &str = "anonymous";
/// The text that Consul shows in place of a secret that the caller may not see.
pub(crate) const HIDDEN_SECRET: &str = "<hidden>";
/// Maximum number of objects that one write may store or delete.
pub(crate) const MAX_CHANGES: usize = 256;

/// The values of [`ConsulAclReadRequest::kind`].
pub(crate) mod kind {
    pub(crate) const POLICY: &str = "policy";
    pub(crate) const ROLE: &str = "role";
    pub(crate) const TOKEN: &str = "token";
    pub(crate) const METHOD: &str = "auth-method";
    pub(crate) const BINDING_RULE: &str = "binding-rule";
    /// The tokens of one auth method. As a kind of its own, it is refused by servers that would list all tokens.
    pub(crate) const LOGIN: &str = "login";
    /// The tokens with the identity of one service, which are a kind for the same reason.
    pub(crate) const OF_SERVICE: &str = "service-token";
    pub(crate) const ALL: [&str; 7] = [POLICY, ROLE, TOKEN, METHOD, BINDING_RULE, LOGIN, OF_SERVICE];
}

/// The values of [`ConsulAclWriteRequest::mode`].
pub(crate) mod mode {
    /// Stores the objects as given, whether or not they exist. All need their IDs, and tokens their secrets. A token
    /// may get another secret or expiration time, which may have passed. Links go by ID, and those to missing objects
    /// are dropped. Deleting a missing object does nothing. A token that links the built-in policy is skipped if one of
    /// holdfast's own management tokens has its secret.
    pub(crate) const COPY: &str = "";
    /// Creates one object by Consul's rules: missing IDs and secrets are generated, and links may go by name.
    pub(crate) const CREATE: &str = "create";
    /// Replaces one existing object by Consul's rules: a token keeps its secret and its expiration time.
    pub(crate) const UPDATE: &str = "update";
    /// Creates a token like the given one, of which only the accessor and the description are read.
    pub(crate) const CLONE: &str = "clone";
    /// Follows the mode in some requests of version 0.1.4, and means nothing.
    pub(crate) const EXTENDED: &str = "+extended";
}

impl ConsulAclWriteRequest {
    /// Creates a request in one of the modes.
    pub(crate) fn new(mode: &str, changes: ConsulAclChanges, write: WriteRequest) -> ConsulAclWriteRequest {
        ConsulAclWriteRequest { mode: mode.to_owned(), changes, write, is_strict: false }
    }
}

wire_structs! {
    /// Arguments of Holdfast.ConsulACLWrite.
    pub struct ConsulAclWriteRequest {
        /// One of [`mode`].
        mode: String = "Mode",
        /// Up to [`MAX_CHANGES`] changes.
        changes: ConsulAclChanges = "Changes",
        ..write: WriteRequest,
        + {
            /// Whether deleting a missing or a built-in object is an error.
            is_strict: bool = "Strict",
        }
    }

    /// Arguments of Holdfast.ConsulACLRead. Expired tokens are never returned.
    pub struct ConsulAclReadRequest {
        /// One of [`kind`]; empty for all kinds.
        kind: String = "Kind",
        /// Unless empty, selects the object with this ID or accessor, or the auth method with this name.
        id: String = "ID",
        /// Unless empty, selects the objects with these IDs or accessors, in this order. At most [`MAX_CHANGES`].
        ids: Vec<String> = "IDs",
        /// Unless empty, selects the policy or role with this name.
        name: String = "Name",
        /// Unless empty, selects the roles and tokens that link the policy with this ID.
        policy: String = "Policy",
        /// Unless empty, selects the tokens that link the role with this ID.
        role: String = "Role",
        /// Whether tokens come with their secrets.
        secrets: bool = "Secrets",
        ..query: QueryOptions,
        + {
            /// Unless empty, selects the binding rules or the logins of the auth method with this name.
            auth_method: String = "AuthMethod",
            /// Unless empty, selects the tokens that have the identity of this service.
            service: String = "ServiceName",
            /// Whether the built-in policy for reading is shown even before it is stored.
            has_built_in: bool = "BuiltIn",
        }
    }

    /// Arguments of Holdfast.ConsulLogin.
    pub struct ConsulLoginRequest {
        /// Name of the auth method.
        auth_method: String = "AuthMethod",
        /// The JWT.
        bearer_token: String = "BearerToken",
        /// Becomes a part of the token's description.
        meta: BTreeMap<String, String> = "Meta",
        ..write: WriteRequest,
    }

    /// The objects that were read, in the order of their IDs. After a creation, update or clone, the stored one.
    pub struct ConsulAclResponse {
        /// The policies.
        policies: Vec<ConsulPolicy> = "Policies",
        /// The roles.
        roles: Vec<ConsulRole> = "Roles",
        /// The tokens.
        tokens: Vec<ConsulToken> = "Tokens",
        /// In the reply to a read: the datacenter by which the servers judge the limits of policies and identities.
        datacenter: String = "Datacenter",
        ..meta: QueryMeta,
        + {
            /// The auth methods.
            methods: Vec<ConsulAuthMethod> = "AuthMethods",
            /// The binding rules.
            binding_rules: Vec<ConsulBindingRule> = "BindingRules",
        }
    }
}
