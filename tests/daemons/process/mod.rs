//! The program `holdfastd`: its start, options, signals and defaults.

mod lifecycle;
mod options;
mod safe_defaults;
pub mod start;
