//! Finds and kills the processes that a command has left behind.
//!
//! Those of timeout(1) and setsid(1) leave their run's process group, so each process of a run also has a mark in its
//! environment.

use std::fs;

use rustix::process::{Pid, Signal, kill_process};

use crate::edge::sys::processes::{self, Process};

/// The variable that has the mark.
pub(super) const MARK: &str = "HOLDFAST_CHECK";
/// Number of searches in a sweep. Each may miss a process that is just starting.
const SEARCHES_MAX: usize = 8;

fn mark_of(process: &Process) -> Option<String> {
    let environment = fs::read(format!("/proc/{}/environ", process.pid.as_raw_pid())).ok()?;
    let value = |one: &[u8]| Some(str::from_utf8(one).ok()?.strip_prefix(MARK)?.strip_prefix('=')?.to_owned());
    environment.split(|byte| *byte == 0).find_map(value)
}

/// Kills the processes whose mark `is_meant`. Returns whether it has found any, or one in `group`, which has been killed.
pub(super) fn kill(group: Option<Pid>, is_meant: impl Fn(&str) -> bool) -> bool {
    let mut is_found = false;
    for process in processes::all().filter(|process| !process.is_zombie) {
        let is_marked = mark_of(&process).is_some_and(|mark| is_meant(&mark));
        if is_marked {
            // The process may have ended, or sudo(8) may have started it.
            let _ = kill_process(process.pid, Signal::KILL);
        }
        is_found |= is_marked || (group.is_some() && process.group == group);
    }
    is_found
}

/// Like [`kill`], until none is left or it has tried often enough.
pub(super) fn sweep(is_meant: impl Fn(&str) -> bool) {
    (0..SEARCHES_MAX).take_while(|_| kill(None, &is_meant)).for_each(drop);
}
