//! Service discovery: Nomad's `ServiceRegistration.*` methods, and `Holdfast.Service*`.

pub(crate) mod agent_call;
pub(crate) mod agentless;
pub(crate) mod catalog;
pub(crate) mod checks;
mod choose;
pub(super) mod delete;
mod fallback;
mod freshness;
mod nomad_json;
pub(super) mod published;
pub(crate) mod read;
pub(crate) mod results;
pub(crate) mod write;
