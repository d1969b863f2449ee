//! The sets of instances that blocking queries can watch.

use crate::state::watch::WatchKey;

use super::Instance;

/// A set of instances. In the constructors, the namespace `*` and the empty service name select all.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Scope(String);

impl Scope {
    /// Returns the scope of the listed and the unconfirmed instances of a service.
    pub(crate) fn listed(namespace: &str, service: &str) -> Scope {
        Scope(["listed", namespace, service].join("\0"))
    }

    /// Returns the scope of all instances of a service.
    pub(crate) fn all(namespace: &str, service: &str) -> Scope {
        Scope(["all", namespace, service].join("\0"))
    }

    /// Returns the scope of all instances of the services that spell this name with a capital letter.
    pub(crate) fn capitalized(namespace: &str, service: &str) -> Scope {
        Scope(["capitalized", namespace, &service.to_ascii_lowercase()].join("\0"))
    }

    /// Returns the scope that changes when a service or one of its tags appears or disappears.
    ///
    /// Its key is never touched, so a query watches that of all instances in the namespace.
    pub(crate) fn names(namespace: &str) -> Scope {
        Scope(["names", namespace].join("\0"))
    }

    /// Returns the scope of all instances on a node.
    pub(crate) fn node(id: &str) -> Scope {
        Scope(["node", id].join("\0"))
    }

    /// Returns every scope that contains an instance.
    pub(super) fn containing(instance: &Instance) -> impl Iterator<Item = Scope> {
        Scope::around(instance, instance.may_be_returned())
    }

    /// Like [`Scope::containing`], but has the scopes of listed instances only `with_listed`.
    pub(super) fn around(instance: &Instance, with_listed: bool) -> impl Iterator<Item = Scope> {
        let (namespace, service) = (&*instance.spec.name.namespace, &*instance.spec.name.service);
        let names = [(namespace, service), (namespace, ""), ("*", service), ("*", "")];
        let listed = names.into_iter().filter(move |_| with_listed);
        let all = names.into_iter().map(|(namespace, service)| Scope::all(namespace, service));
        listed
            .map(|(namespace, service)| Scope::listed(namespace, service))
            .chain(all)
            .chain(service.contains(char::is_uppercase).then(|| Scope::capitalized(namespace, service)))
            .chain([Scope::node(&instance.node.id)])
    }

    /// Returns the key that a change in this scope touches.
    pub(crate) fn watch_key(&self) -> WatchKey {
        WatchKey::services(&self.0)
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}
