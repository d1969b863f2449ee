//! Relays.

mod operators;
