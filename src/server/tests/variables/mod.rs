//! Tests of the entries with which a leader accompanies writes to variables.

mod fences;
mod history;
mod policy_migration;
