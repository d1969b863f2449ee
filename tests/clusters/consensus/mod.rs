//! Leaders, links and clocks under faults, and writes that happen once.

mod clocks;
mod failover;
mod health;
mod history;
mod links;
mod sessions;
