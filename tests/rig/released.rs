//! The programs of the latest release. `tests/released/build` compiles them once and keeps them.

use std::env;
use std::path::PathBuf;
use std::process::Command;

/// Returns the program of the latest release, or the one that `HOLDFASTD_PREVIOUS` names. Its `holdfast` is beside it.
pub fn latest() -> PathBuf {
    env::var_os("HOLDFASTD_PREVIOUS").map_or_else(build, PathBuf::from)
}

fn build() -> PathBuf {
    let features = if cfg!(feature = "postgres") { "--features postgres" } else { "" };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/build");
    let built = Command::new(script).env("HOLDFAST_FEATURES", features).output().unwrap();
    let errors = String::from_utf8_lossy(&built.stderr);
    assert!(built.status.code() != Some(3), "SKIP: {}", errors.trim());
    assert!(built.status.success(), "{errors}");
    String::from_utf8(built.stdout).unwrap().trim_end().into()
}
