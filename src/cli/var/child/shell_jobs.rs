//! Finds the jobs of a command that is a shell with job control. Each has a process group of its own, which a signal
//! to the command's group does not reach.

use std::fs;

use rustix::process::{Pid, Signal, getpgrp, getsid, kill_process_group};

/// Kills the process groups of the command's children that are still in this session. Call it before the command is
/// killed, because its children then get another parent.
pub(super) fn kill_jobs_of(command: Pid) {
    let (Ok(session), Ok(processes)) = (getsid(None), fs::read_dir("/proc")) else { return };
    let stats = processes.flatten().filter_map(|entry| fs::read_to_string(entry.path().join("stat")).ok());
    for [parent, group, its_session] in stats.filter_map(|stat| family(&stat)) {
        // The caller's own group is its to kill, or to spare.
        if parent == command && its_session == session && ![command, getpgrp()].contains(&group) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Returns the parent, the process group and the session from the content of `/proc/PID/stat` (proc(5)).
fn family(stat: &str) -> Option<[Pid; 3]> {
    // The name of the program may contain spaces and parentheses.
    let mut ids = stat.rsplit_once(')')?.1.split_whitespace().skip(1);
    let mut next = || Pid::from_raw(ids.next()?.parse().ok().filter(|id| *id > 0)?);
    Some([next()?, next()?, next()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ids_follow_the_name_of_the_program() {
        let ids = |stat| family(stat).map(|ids| ids.map(Pid::as_raw_pid));
        assert_eq!(ids("7 (a) S 1 (b) R 4 5 6 0 -1"), Some([4, 5, 6]));
        assert_eq!((ids("2 (kthreadd) S 0 0 0"), ids("")), (None, None));
    }
}
