//! Computes the `Hash` field of tokens, policies, roles, namespaces and node pools: SHA-256 over their defining fields.
//!
//! The hashes are opaque; replication only compares them. They never cover a secret, because clients can see them.

use ring::digest;

use crate::wire::body::acl::{AclPolicy, AclRole, AclToken};
use crate::wire::body::namespace::Namespace;
use crate::wire::body::node_pool::NodePool;
use crate::wire::msgpack::{Encoder, Msg, Raw, owned, shared};

/// Hashes what `write` writes.
fn of(write: impl FnOnce(&mut Encoder)) -> Raw {
    let hash = digest::digest(&digest::SHA256, &owned(write));
    Raw(shared(|e| e.bytes(hash.as_ref())))
}

/// Hashes a token. Roles are included by ID, because their names may change.
pub(super) fn of_token(token: &AclToken) -> Raw {
    of(|e| {
        [&token.accessor_id, &token.name, &token.kind].into_iter().for_each(|text| e.str(text));
        token.policies.encode(e);
        token.roles.iter().flatten().for_each(|role| e.str(&role.id));
        e.bool(token.global);
        token.create_time.encode(e);
        token.expiration_time.encode(e);
    })
}

/// Hashes a policy.
pub(super) fn of_policy(policy: &AclPolicy) -> Raw {
    of(|e| {
        [&policy.name, &policy.description, &policy.rules].into_iter().for_each(|text| e.str(text));
        policy.job_acl.encode(e);
    })
}

/// Hashes a role.
pub(super) fn of_role(role: &AclRole) -> Raw {
    of(|e| {
        [&role.name, &role.description].into_iter().for_each(|text| e.str(text));
        role.policies.encode(e);
    })
}

/// Hashes all fields of a namespace except its hash and indexes.
pub(in crate::state) fn of_namespace(namespace: &Namespace) -> Raw {
    let bare = Namespace { hash: Raw::default(), create_index: 0, modify_index: 0, ..namespace.clone() };
    of(|e| bare.encode(e))
}

/// Hashes all fields of a node pool except its hash and indexes.
pub(in crate::state) fn of_node_pool(pool: &NodePool) -> Raw {
    let bare = NodePool { hash: Raw::default(), create_index: 0, modify_index: 0, ..pool.clone() };
    of(|e| bare.encode(e))
}
