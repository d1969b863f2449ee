//! Consul's API, files and commands.

mod agent_routes;
mod catalog;
mod command;
pub mod discovery;
pub mod files;
mod habits;
mod history;
mod import;
mod keys;
mod limits;
mod programs;
mod recording;
mod session_checks;
mod shapes;
