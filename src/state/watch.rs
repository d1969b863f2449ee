//! Keys that match blocking queries with the writes that affect them.
//!
//! A key is a 64-bit hash of an object's kind and name. On a collision, a query runs once too often and waits again,
//! which costs time but is never wrong.
//!
//! A write to a variable affects every prefix of its path, both in its namespace and across all namespaces. The write
//! names only the variable; the table of parked queries then checks the prefix lengths that some query watches.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::state::fnv;

/// The namespace under which Consul's keys are watched like variables. No variable can be in it.
pub(crate) const KV_NAMESPACE: &str = "\u{1}kv";
/// Length of the longest prefix that a key can describe, in bytes.
pub(crate) const PREFIX_BYTES_MAX: usize = 253;

/// The data that an entry changed, for waking parked queries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Touched {
    /// Keys of the changed objects and tables.
    pub keys: SmallVec<WatchKey, 2>,
    /// Further keys, which only wake queries. Unlike `keys`, no command depends on them, so a released one may gain more.
    pub names: Vec<WatchKey>,
    /// Namespace and path of each changed variable. Each also affects all prefixes of its path.
    pub vars: SmallVec<(Arc<str>, Arc<str>), 1>,
    /// Whether the whole state was replaced, so that every parked query must run again (R1.95).
    pub everything: bool,
}

impl<const N: usize> From<[WatchKey; N]> for Touched {
    fn from(keys: [WatchKey; N]) -> Touched {
        Touched { keys: keys.as_slice().into(), ..Touched::default() }
    }
}

impl Touched {
    /// Returns whether nothing changed.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.names.is_empty() && self.vars.is_empty() && !self.everything
    }
}

/// Identifies data that a blocking query can watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchKey(pub u64);

impl WatchKey {
    /// Returns the key of one node, whether or not it exists.
    pub fn node(id: &str) -> WatchKey {
        WatchKey::of(1, id)
    }

    /// Returns the key of the nodes that have this name in any letter case, whether or not there is one.
    pub(crate) fn machine(name: &str) -> WatchKey {
        WatchKey::of(41, &name.to_ascii_lowercase())
    }

    /// Returns the key of the nodes table.
    pub fn nodes() -> WatchKey {
        WatchKey::of(2, "")
    }

    /// Returns the key of the nodes that share a name with another.
    pub(crate) fn namesakes() -> WatchKey {
        WatchKey::of(42, "")
    }

    /// Returns the key of the nodes and the instances that are troubled.
    pub(crate) fn trouble() -> WatchKey {
        WatchKey::of(43, "")
    }

    /// Returns the key of the nodes that have an instance of a service in any letter case, or of any for an empty name.
    pub(crate) fn nodes_of_service(namespace: &str, service: &str) -> WatchKey {
        WatchKey::of_parts(44, namespace, &service.to_ascii_lowercase()).with_length(0)
    }

    /// Returns the key of the nodes that the index of metadata has under this hash.
    pub(super) fn nodes_with_meta(hash: u64) -> WatchKey {
        WatchKey(fnv::extend(WatchKey::of(45, "").0, &hash.to_be_bytes())).with_length(0)
    }

    /// Returns the key of one node's allocations.
    pub(crate) fn node_allocs(id: &str) -> WatchKey {
        WatchKey::of(3, id)
    }

    /// Returns the key of the signing keys.
    pub fn signing_keys() -> WatchKey {
        WatchKey::of(4, "")
    }

    /// Returns the key of one variable and its lock, whether or not it exists.
    pub fn var(namespace: &str, path: &str) -> WatchKey {
        WatchKey::of_parts(5, namespace, path).with_length(0)
    }

    /// Returns the key of all variables with this path prefix, in one namespace or, for `*`, in all. A prefix longer
    /// than any path is never touched.
    pub(crate) fn vars_under(namespace: &str, prefix: &str) -> WatchKey {
        WatchKey::of_parts(6, namespace, prefix).with_length(prefix.len().saturating_add(1))
    }

    /// Returns the prefix length of a key from [`WatchKey::vars_under`], or `None` for other keys.
    pub(crate) fn prefix_bytes(self) -> Option<usize> {
        usize::from(self.0 as u8).checked_sub(1)
    }

    /// Returns the key of all tokens, policies and roles, for the queries that show them.
    pub fn acl() -> WatchKey {
        WatchKey::of(7, "")
    }

    /// Returns the key of the tokens that logins create, which [`WatchKey::acl`] leaves out.
    pub(crate) fn logins() -> WatchKey {
        WatchKey::of(7, "logins")
    }

    /// Returns the key of the token with this accessor, whether it is holdfast's or Consul's.
    pub(crate) fn token(accessor_id: &str) -> WatchKey {
        WatchKey::of(46, accessor_id)
    }

    /// Returns the key of a policy by that which links to it: the name of holdfast's, or the ID of Consul's.
    pub(crate) fn policy(link: &str) -> WatchKey {
        WatchKey::of(47, link)
    }

    /// Returns the key of the role with this ID, whether it is holdfast's or Consul's.
    pub(crate) fn role(id: &str) -> WatchKey {
        WatchKey::of(48, id)
    }

    /// Returns the key of the namespaces table.
    pub(crate) fn namespaces() -> WatchKey {
        WatchKey::of(8, "")
    }

    /// Returns the key of the operator configurations.
    pub fn operator() -> WatchKey {
        WatchKey::of(9, "")
    }

    /// Returns the key of the servers table.
    pub fn servers() -> WatchKey {
        WatchKey::of(10, "")
    }

    /// Returns the key of the explicitly created node pools.
    pub(crate) fn node_pools() -> WatchKey {
        WatchKey::of(11, "")
    }

    /// Returns the key of one Consul key, whether or not it exists.
    pub(crate) fn kv(key: &str) -> WatchKey {
        WatchKey::var(KV_NAMESPACE, key)
    }

    /// Returns the key of all Consul keys with this prefix. A long prefix is watched by its beginning.
    pub(crate) fn kv_under(prefix: &str) -> WatchKey {
        WatchKey::vars_under(KV_NAMESPACE, prefix.split_at(prefix.floor_char_boundary(PREFIX_BYTES_MAX)).0)
    }

    /// Returns the key that stands for a change to more Consul keys than are worth naming.
    pub(crate) fn all_kv() -> WatchKey {
        WatchKey::of(20, "")
    }

    /// Returns the key of the table of Consul sessions.
    pub(crate) fn kv_sessions() -> WatchKey {
        WatchKey::of(21, "")
    }

    /// Returns the key of one Consul session, whether or not it exists.
    pub(crate) fn kv_session(id: &str) -> WatchKey {
        WatchKey::of(49, id)
    }

    /// Returns the key of the Consul sessions of the node that has this name in any letter case.
    pub(crate) fn kv_sessions_of(node: &str) -> WatchKey {
        WatchKey::of(50, &node.to_ascii_lowercase())
    }

    /// Returns the key of a scope of service instances.
    pub(super) fn services(scope: &str) -> WatchKey {
        WatchKey::of(22, scope)
    }

    /// Returns the key of the cluster's own CA.
    pub(crate) fn authority() -> WatchKey {
        WatchKey::of(23, "")
    }

    /// Returns the key that every revocation of an enrolment touches.
    pub(crate) fn revocations() -> WatchKey {
        WatchKey::of(24, "")
    }

    /// Returns the key of the liveness and the checks of all agents. No command returns it, since released commands must
    /// not change: the server touches it after an entry that has changed liveness or services.
    pub(crate) fn agents() -> WatchKey {
        WatchKey::of(40, "")
    }

    /// Returns the key of the links to other sites.
    pub(crate) fn sites() -> WatchKey {
        WatchKey::of(60, "")
    }

    /// Returns the key of the prepared queries.
    pub(crate) fn queries() -> WatchKey {
        WatchKey::of(61, "")
    }

    fn of_parts(kind: u8, first: &str, second: &str) -> WatchKey {
        let hash = fnv::extend(fnv::OFFSET_BASIS ^ u64::from(kind), first.as_bytes());
        WatchKey(fnv::extend(fnv::extend(hash, &[0]), second.as_bytes()))
    }

    /// Sets the lowest byte to `length`: the prefix length plus one, or 0 for a key that is not a prefix.
    fn with_length(self, length: usize) -> WatchKey {
        WatchKey(self.0 & !0xff | length.min(0xff) as u64)
    }

    /// Hashes the kind and the name with FNV-1a, which gives the same key in every process.
    fn of(kind: u8, name: &str) -> WatchKey {
        WatchKey(fnv::extend(fnv::extend(fnv::OFFSET_BASIS, &[kind]), name.as_bytes())).with_length(0)
    }
}
