//! Sends signals to the programs that a test has started.

use std::fs;
use std::path::PathBuf;

use rustix::process::{Pid, Signal, kill_process};

use super::eventually;

/// Sends a signal. After SIGSTOP, waits until all threads have stopped, since they run on until one receives it.
#[track_caller]
pub fn send(pid: Pid, signal: Signal) {
    kill_process(pid, signal).unwrap();
    if signal == Signal::STOP {
        eventually("every thread stands still", || is_stopped(pid).then_some(()));
    }
}

fn is_stopped(pid: Pid) -> bool {
    let tasks = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())).unwrap();
    let state = |task: PathBuf| fs::read_to_string(task.join("stat")).unwrap_or_default();
    // The thread name in parentheses may contain any character, so parse from the right.
    tasks
        .map(|task| state(task.unwrap().path()))
        .all(|stat| stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('T')))
}
