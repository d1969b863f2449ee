//! Support for the tests with invalid input and with kills: raw peers, mutated bytes and seeded randomness.

pub mod daemon;
pub mod fuzz;
pub mod mutate;
pub mod nodes;
pub mod peer;

use std::time::Duration;

use super::wait::{poll, require};

/// Nothing in these tests takes longer, unless it is broken.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// A number from the environment, or what stands here.
pub fn number_from_env(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).map_or(otherwise, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text:?}")))
}

/// The seed of a run: `HOLDFAST_SEED`, or a fresh one; printed, so that a failure can be tried again.
pub fn seed(what: &str) -> u64 {
    let fresh = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_nanos() as u64;
    let seed = number_from_env("HOLDFAST_SEED", fresh);
    eprintln!("{what}: HOLDFAST_SEED={seed}");
    seed
}

/// Polls until `holds` is true. The interval is short, so that a kill follows its trigger closely.
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    poll(TIMEOUT, Duration::from_millis(5), what, || require(holds(), false));
}
