//! The commands that run programs, as people run them: `var lock` at a terminal, as PID 1 and once per period,
//! `var exec` and `var watch`.

mod exec;
mod long_runs;
mod once;
mod terminal;
mod watch;

use crate::rig::Daemon;

const HOLDFAST: &str = env!("CARGO_BIN_EXE_holdfast");

fn fresh() -> Daemon {
    Daemon::start("locks.min_ttl = \"2s\"").with_keys()
}

#[track_caller]
fn put(daemon: &Daemon, path: &str, items: &[&str]) {
    daemon.holdfast(&[&["var", "put", "--force", path][..], items].concat()).ok();
}

#[track_caller]
fn is_held(daemon: &Daemon, path: &str) -> bool {
    daemon.holdfast(&["var", "lock", "show", "--json", path]).json()["held"] == true
}
