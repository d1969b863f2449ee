//! Mutants: deliberate faults in the simulated I/O, which prove that each checker can fail.

pub(super) mod cluster;
pub(crate) mod fault;
mod kv;
pub(super) mod relay;
mod services;
pub(super) mod sessions;
pub(super) mod vars;
