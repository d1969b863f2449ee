//! Consul's keys, sessions and routes for operators.

mod keys;
mod leadership;
mod session_checks;
