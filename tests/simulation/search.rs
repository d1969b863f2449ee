//! The search for a seed that catches a mutant.
//!
//! `mutant_seeds.txt` records such seeds. A change to the server can make one stale, which costs only the time of a new
//! search. `tests/seeds mutants` writes the file again.

use std::io::{Write, stderr};
use std::panic::Location;
use std::path::Path;

/// Tries the recorded seed of `mutant` and then those below `limit`, until `finding` returns the expected violation.
///
/// A seed is recorded for the calling file and the mutant's name.
#[track_caller]
pub fn until_caught(mutant: &str, limit: u64, mut finding: impl FnMut(u64) -> Option<String>) {
    let file = Path::new(Location::caller().file()).file_stem().unwrap().display();
    let key = format!("{file} {mutant} ");
    let recorded = include_str!("mutant_seeds.txt").lines().find_map(|line| line.strip_prefix(&key)?.parse().ok());
    let mut seeds = recorded.into_iter().chain((0..limit).filter(|seed| Some(*seed) != recorded));
    let Some((seed, violation)) = seeds.find_map(|seed| Some((seed, finding(seed)?))) else {
        panic!("{mutant} was not caught in {limit} seeds")
    };
    // `tests/seeds` reads the first line. `tests/run` reads the second, which therefore bypasses the runner's capture.
    println!("\ncaught: {key}{seed}: {violation}");
    if Some(seed) != recorded {
        stderr().write_all(format!("stale seed: {key}{seed}\n").as_bytes()).unwrap();
    }
}
