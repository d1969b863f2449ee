//! Service discovery: Nomad's `ServiceRegistration.*` methods, and `Holdfast.Service*`.

mod choose;
pub(super) mod read;
pub(super) mod write;

/// Returns the namespace that a request names, or the default one.
pub(super) fn namespace_or_default(namespace: &str) -> &str {
    if namespace.is_empty() { "default" } else { namespace }
}
