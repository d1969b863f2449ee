//! The node agent: registers its machine as a node, checks the machine's services and publishes them.
//!
//! [`machine`] makes the decisions, with [`checks`], [`node`] and `publisher` as its parts. [`registrar`] serves the
//! programs that register services themselves. The layer only asks for actions ([`step`]), which a relay performs in
//! `server::relay::agent`.

pub(crate) mod checks;
pub(crate) mod io;
pub(crate) mod machine;
pub(crate) mod node;
pub(crate) mod ping_schedule;
mod publisher;
pub(crate) mod registrar;
pub(crate) mod requests;
pub(crate) mod step;
#[cfg(test)]
mod tests;
mod token;
