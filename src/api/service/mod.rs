//! Service discovery: Nomad's `ServiceRegistration.*` methods, and `Holdfast.Service*`.

mod choose;
pub(super) mod read;
pub(super) mod write;
