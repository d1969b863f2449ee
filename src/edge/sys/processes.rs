//! Lists the machine's processes, and collects the orphans that process 1 inherits.

use std::time::Duration;
use std::{fs, io, thread};

use rustix::process::{Pid, WaitOptions, getpid, waitpid};

/// Time between two searches for orphans that have ended.
const REAP_PAUSE: Duration = Duration::from_secs(2);

/// A process as `/proc/PID/stat` describes it.
pub(in crate::edge) struct Process {
    pub(in crate::edge) pid: Pid,
    pub(in crate::edge) group: Option<Pid>,
    pub(in crate::edge) is_zombie: bool,
    parent: Option<Pid>,
}

impl Process {
    fn read(name: &str) -> Option<Process> {
        let pid = Pid::from_raw(name.parse().ok()?)?;
        let stat = fs::read(format!("/proc/{name}/stat")).ok()?;
        // The fields follow the program's name, which may have any byte.
        let mut fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?.split_whitespace();
        let is_zombie = matches!(fields.next()?, "Z" | "X");
        let mut next_pid = || Pid::from_raw(fields.next()?.parse::<i32>().ok().filter(|id| *id > 0)?);
        Some(Process { pid, is_zombie, parent: next_pid(), group: next_pid() })
    }
}

/// Returns the processes that this one may see.
pub(in crate::edge) fn all() -> impl Iterator<Item = Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Process::read(entry.file_name().to_str()?))
}

/// Starts a thread that collects the orphans, if this is process 1. Whoever has started a child collects it at once, so
/// a zombie that is still there at the next search is an orphan.
pub(in crate::edge) fn reap_orphans() -> io::Result<()> {
    if !getpid().is_init() {
        return Ok(());
    }
    let reap = || {
        loop {
            let zombies: Vec<_> = all().filter(|it| it.is_zombie && it.parent == Some(Pid::INIT)).collect();
            thread::sleep(REAP_PAUSE);
            zombies.iter().for_each(|zombie| _ = waitpid(Some(zombie.pid), WaitOptions::NOHANG));
        }
    };
    thread::Builder::new().name("orphans".to_owned()).spawn(reap).map(drop)
}
