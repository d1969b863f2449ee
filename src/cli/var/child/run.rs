//! The processes of one run of a command, which lasts until those that the command leaves behind have ended too.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process_group, test_kill_process_group, wait};

use super::End;
use super::guard::{Guard, start_guard};
use super::job::Job;
use crate::base::time::Instant;
use crate::client::boot_now as now;

/// Maximum time to wait for killed processes to disappear.
const DYING_TIME_MAX: Duration = Duration::from_millis(500);
/// Polling interval for the end of a process group.
pub(super) const DYING_STEP: Duration = Duration::from_millis(2);

/// A command that is running, or whose leftover processes are.
pub(super) struct Run {
    pub(super) job: Job,
    pub(super) guard: Guard,
    pub(super) pid: Pid,
    /// The process group in which the command began, and the one that it leads if it has made its own.
    pub(super) groups: [Pid; 2],
    pub(super) is_main: bool,
    pub(super) kill_after: Duration,
    /// The times at which the command gets TERM and KILL, if it runs under a lock.
    pub(super) lock_ends: Option<(Instant, Instant)>,
    /// The end of the command itself, and the time at which its leftovers get KILL.
    pub(super) ended: Option<(End, Instant)>,
    pub(super) survivor: Survivor,
}

impl Run {
    /// Returns the process group that the command is in.
    pub(super) fn current_group(&self) -> Pid {
        if has_members(self.pid) { self.pid } else { self.groups[0] }
    }

    /// Signals the process groups, ignoring one that does not exist.
    pub(super) fn signal(&self, signal: Signal) {
        for group in self.groups {
            let _ = kill_process_group(group, signal);
        }
    }

    /// Records the end of the command, and gives its leftovers their time, which never outlasts the lock.
    pub(super) fn begin_grace(&mut self, end: End) {
        // The ID of a command that has made no group is free now, and another process may get it.
        self.groups[1] = self.current_group();
        let is_late = self.job.is_killed() || self.lock_ends.is_some_and(|(_, kill)| now() >= kill);
        let has_grace = !is_late && self.move_guard_out();
        self.ended = Some((end, if has_grace { now() + self.kill_after } else { now() }));
    }

    /// Replaces the guard by one outside of the groups, so that they can become empty. Returns false if that fails.
    fn move_guard_out(&mut self) -> bool {
        let Ok(mut outside) = start_guard() else { return false };
        self.groups.into_iter().for_each(|group| outside.add_group(group));
        if let Some((_, kill)) = self.lock_ends {
            outside.set_deadline(kill);
        }
        std::mem::replace(&mut self.guard, outside).dismiss();
        // The first group may have had only its guard, whose ID is free now too.
        if !has_members(self.groups[0]) {
            self.groups[0] = self.groups[1];
        }
        true
    }

    /// Returns the end of the command once its leftovers are gone or out of time.
    pub(super) fn final_end(&self) -> Option<End> {
        let (end, until) = self.ended?;
        (now() >= until || self.job.is_killed() || self.survivor.is_gone(self.groups)).then_some(end)
    }

    /// Kills whatever is left, and ends the guard.
    pub(super) fn kill(self) {
        self.signal(Signal::KILL);
        self.guard.dismiss();
        let deadline = now() + DYING_TIME_MAX;
        while !self.survivor.is_gone(self.groups) && now() < deadline {
            thread::sleep(DYING_STEP);
        }
    }
}

/// The directory in /proc of a process that was last seen alive in the groups. It spares most searches of /proc.
#[derive(Default)]
pub(super) struct Survivor(Cell<Option<PathBuf>>);

impl Survivor {
    /// Whether the groups have only zombies, which stay if the process that adopts orphans does not wait for them.
    fn is_gone(&self, groups: [Pid; 2]) -> bool {
        while getpid().is_init() && matches!(wait(WaitOptions::NOHANG), Ok(Some(_))) {}
        if !groups.into_iter().any(has_members) {
            return true;
        }
        let all = std::iter::once("/proc").flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path());
        let mut has_zombie = false;
        for process in self.0.take().into_iter().chain(all) {
            match is_zombie_in(&process, groups) {
                Some(false) => {
                    self.0.set(Some(process));
                    return false;
                }
                Some(true) => has_zombie = true,
                None => {}
            }
        }
        // Without a zombie, the members are hidden from this user.
        has_zombie
    }
}

/// Whether all threads of a process have ended, or `None` if it is in neither group (`proc_pid_stat(5)`).
fn is_zombie_in(process: &Path, groups: [Pid; 2]) -> Option<bool> {
    let stat = fs::read(process.join("stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let (state, group, threads) = (fields.next()?, fields.nth(1)?.parse::<i32>().ok()?, fields.nth(14)?);
    groups.iter().any(|it| it.as_raw_pid() == group).then_some(state == "Z" && threads == "1")
}

pub(super) fn has_members(group: Pid) -> bool {
    test_kill_process_group(group) != Err(Errno::SRCH)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};

    use rustix::process::{WaitId, WaitIdOptions, waitid};

    use super::*;

    #[test]
    fn a_zombie_is_not_waited_for() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).process_group(0).spawn().unwrap();
        let (pid, survivor) = (Pid::from_child(&child), Survivor::default());
        assert!(!survivor.is_gone([pid; 2]));
        drop(child.stdin.take());
        waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).unwrap();
        assert!(has_members(pid) && survivor.is_gone([pid; 2]));
        child.wait().unwrap();
    }
}
