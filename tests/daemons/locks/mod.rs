//! Locks.

mod calls;
mod command;
mod stopped_holders;
