//! The engine postgres.

mod connections;
mod history;
mod lease;
