//! The program `holdfast`, and the client library below it.

mod bench_check;
mod client_library;
mod coordination;
mod errors;
mod input;
mod program;
mod regions;
mod run;
mod tools;
