//! Service discovery: Nomad's `ServiceRegistration.*` methods, and `Holdfast.Service*`.

pub(crate) mod catalog;
mod choose;
mod freshness;
pub(super) mod read;
pub(crate) mod write;
