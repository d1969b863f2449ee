//! Finds the jobs of a command that is a shell with job control. Each has a process group of its own, which a signal
//! to the command's group does not reach.

use std::fs;
use std::path::Path;

use rustix::process::{Pid, Signal, getpid, kill_process_group};

/// The IDs in `/proc/PID/stat` (proc(5)). An ID is 0 if its process is outside of the PID namespace, as the leader of
/// the session is in many containers.
#[derive(Debug, PartialEq, Eq)]
struct Ids {
    process: i32,
    parent: i32,
    group: i32,
    session: i32,
}

impl Ids {
    fn read(directory: &Path) -> Option<Ids> {
        Ids::parse(&fs::read(directory.join("stat")).ok()?)
    }

    fn parse(stat: &[u8]) -> Option<Ids> {
        let stat = String::from_utf8_lossy(stat);
        // The name of the program may contain spaces and parentheses.
        let mut ids = stat.rsplit_once(')')?.1.split_whitespace().skip(1);
        let mut next = || ids.next()?.parse().ok();
        Some(Ids { process: stat.split_once(' ')?.0.parse().ok()?, parent: next()?, group: next()?, session: next()? })
    }
}

/// Kills the process groups of the command's children that are still in this session. Call it before the command is
/// killed, because its children then get another parent.
pub(super) fn kill_jobs_of(command: Pid) {
    // The /proc of another PID namespace has the same numbers for other processes.
    let own = Ids::read(Path::new("/proc/self")).filter(|own| own.process == getpid().as_raw_pid());
    let (Some(own), Ok(processes)) = (own, fs::read_dir("/proc")) else { return };
    let command = command.as_raw_pid();
    for ids in processes.flatten().filter_map(|entry| Ids::read(&entry.path())) {
        // The caller's own group is its to kill, or to spare. Group 1 would mean all processes to kill(2).
        let is_job = ids.parent == command && ids.session == own.session && ![command, own.group].contains(&ids.group);
        if let Some(group) = (is_job && ids.group > 1).then(|| Pid::from_raw(ids.group)).flatten() {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_stat_ids_parse_after_any_program_name() {
        let ids = |stat: &[u8]| Ids::parse(stat).map(|ids| [ids.process, ids.parent, ids.group, ids.session]);
        assert_eq!(ids(b"7 (a) S 1 (\xff) R 4 5 6 0 -1"), Some([7, 4, 5, 6]));
        assert_eq!((ids(b"2 (sh) S 0 0 0"), ids(b"")), (Some([2, 0, 0, 0]), None));
    }
}
