//! Relays in front of a cluster.

pub mod clients;
mod matrix;
mod outages;
mod trust;
