//! Consul's keys and sessions.

mod keys;
mod session_checks;
