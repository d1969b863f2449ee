//! Tests of a whole server whose I/O is simulated in memory.

mod audit;
mod bounds;
mod budget;
mod departed_writers;
mod downloads;
mod events;
mod full_memory;
mod health;
mod http;
mod keys;
mod large_bodies;
mod large_calls;
mod locks;
mod machines;
mod moves;
mod operators;
mod rechecks;
mod relay;
mod relay_commands;
mod replays;
mod restores;
pub(super) mod rig;
pub(super) mod routes;
mod sessions;
mod stored_secrets;
mod variables;
