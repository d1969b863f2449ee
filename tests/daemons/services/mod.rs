//! Nodes, their services and their checks.

pub mod agent;
mod agentless;
mod checks;
mod commands;
mod consumers;
mod definitions;
mod full_disk;
mod host;
mod probes;
mod recorded_agents;
mod states;
