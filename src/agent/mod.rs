//! The node agent: registers its machine as a node, checks the machine's services and publishes them.
//!
//! [`machine`] makes the decisions, with [`checks`], [`node`] and `publisher` as its parts. [`changes`] queues what
//! programs and operators change at run time. The layer only asks for actions ([`step`]), which a relay performs in
//! `server::relay::agent`.

pub(crate) mod changes;
pub(crate) mod checks;
pub(crate) mod files;
pub(crate) mod io;
pub(crate) mod machine;
pub(crate) mod node;
pub(crate) mod ping_schedule;
mod publisher;
pub(crate) mod requests;
pub(crate) mod step;
#[cfg(test)]
pub(crate) mod tests;
mod token;
pub(crate) mod token_trial;
