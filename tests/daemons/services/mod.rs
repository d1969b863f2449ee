//! Nodes, their services and their checks.

pub mod agent;
mod agentless;
mod checks;
mod commands;
mod consumers;
mod definitions;
mod host;
mod probes;
mod recorded_agents;
mod states;
