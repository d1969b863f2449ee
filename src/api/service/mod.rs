//! Service discovery: Nomad's `ServiceRegistration.*` methods, and `Holdfast.Service*`.

pub(crate) mod catalog;
mod choose;
mod fallback;
mod freshness;
pub(super) mod read;
pub(crate) mod write;
