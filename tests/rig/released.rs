//! The server programs of earlier releases. `tests/released/build` compiles each once and keeps it.

use std::env;
use std::path::PathBuf;
use std::process::Command;

/// Returns the program of the latest release, or the one that `HOLDFASTD_PREVIOUS` names. Its `holdfast` is beside it.
pub fn latest() -> PathBuf {
    let commit = include_str!("../released/commit").trim();
    env::var_os("HOLDFASTD_PREVIOUS").map_or_else(|| build(commit), PathBuf::from)
}

/// Returns the last release that cannot correct the cluster's wall-clock time and has the first PostgreSQL schema.
pub fn before_calendar_correction() -> PathBuf {
    build("9a46b5d")
}

/// Returns a release that stores secrets instead of their digests. a584293 is the last one, but it would be one more
/// build; `tests/data_dirs` has its files.
pub fn before_secret_digests() -> PathBuf {
    build("9a46b5d")
}

/// Returns the last release that stores no individual checks, neither of services nor in Consul sessions.
pub fn before_checks() -> PathBuf {
    build("4222412")
}

/// Returns the last release whose join tokens grant no permissions and whose enrolments do not expire.
pub fn before_machine_permissions() -> PathBuf {
    build("4222412")
}

/// Returns a release that keeps no history of variables.
pub fn before_history() -> PathBuf {
    build("4222412")
}

fn build(commit: &str) -> PathBuf {
    let features = if cfg!(feature = "postgres") { "--features postgres" } else { "" };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/build");
    let built = Command::new(script).arg(commit).env("HOLDFAST_FEATURES", features).output().unwrap();
    let errors = String::from_utf8_lossy(&built.stderr);
    assert!(built.status.code() != Some(3), "SKIP: {}", errors.trim());
    assert!(built.status.success(), "{errors}");
    String::from_utf8(built.stdout).unwrap().trim_end().into()
}
