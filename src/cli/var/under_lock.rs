//! The process group that runs under a lock: the command, and a guard that kills the group if the lock's holder dies or
//! stalls.
//!
//! Both start by running this program again. The holder sends the guard the group's deadline through a pipe, and the
//! guard treats the end of the pipe as the holder's death. The guard leads the group, so the group ID cannot be reused
//! while it lives. Before it executes the command, the other process asks the kernel to kill it when the holder dies.
//! Only the process itself can ask for that (prctl(2), `PR_SET_PDEATHSIG`; the setting survives execve(2)).

use std::ffi::OsString;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, unbounded};
use rustix::process::{Pid, Signal, getpgrp, getppid, kill_process_group, set_parent_process_death_signal};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};

use crate::base::time::Instant;
use crate::cli::{Exit, Failure};
use crate::client::boot_now as now;
use crate::console::log_line;

/// The first argument, which marks this internal use of the program.
pub(crate) const MARK: &str = "__under-lock";
/// Second argument of the guard.
const GUARD: &str = "guard";
/// Second argument of the command; the holder's process id follows.
const RUN: &str = "run";

/// Signals that the holder forwards to the group. The guard ignores them.
pub(crate) const FORWARDED_SIGNALS: [(i32, Signal); 6] = [
    (SIGHUP, Signal::HUP),
    (SIGINT, Signal::INT),
    (SIGQUIT, Signal::QUIT),
    (SIGTERM, Signal::TERM),
    (SIGUSR1, Signal::USR1),
    (SIGUSR2, Signal::USR2),
];

/// The shell's exit status for a command that was not found.
const NOT_FOUND: u8 = 127;
/// The shell's exit status for a command that cannot be executed.
const NOT_RUNNABLE: u8 = 126;
/// The byte that the guard writes once it is ready.
const READY: u8 = b'!';
/// Maximum interval between two checks of the clock by the guard. The clock counts system suspend, but the timeout on
/// the pipe does not.
const LOOK_PAUSE: Duration = Duration::from_secs(1);

/// Returns the arguments after [`MARK`], or `None` if the command line does not begin with it.
pub(crate) fn internal_args(line: &[OsString]) -> Option<&[OsString]> {
    line.get(1).filter(|first| *first == MARK).and_then(|_| line.get(2..))
}

/// Runs the guard or executes the command. Returns only on failure.
pub(crate) fn run_internal(line: &[OsString], err: &mut dyn Write) -> Exit {
    match line {
        [what] if what == GUARD => guard(),
        [what, holder, command, arguments @ ..] if what == RUN => become_command(holder, command, arguments, err),
        _ => Exit::Usage,
    }
}

fn become_command(holder: &OsString, command: &OsString, arguments: &[OsString], err: &mut dyn Write) -> Exit {
    let asked = set_parent_process_death_signal(Some(Signal::KILL));
    // If the holder died before that call, no signal will come and nothing renews the lock.
    let is_held = getppid().is_some_and(|parent| holder.to_str() == Some(&parent.as_raw_nonzero().to_string()));
    if asked.is_err() || !is_held {
        return Exit::LockLost;
    }
    let error = Command::new(command).args(arguments).exec();
    let _ = writeln!(err, "holdfast: {}: {error}", command.to_string_lossy());
    Exit::Of(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_RUNNABLE })
}

// The holder's handle to the guard.

/// The guard process, which leads the group of the command.
pub(crate) struct Guard {
    child: Child,
    pipe: ChildStdin,
    program: std::path::PathBuf,
}

/// Starts the guard and waits until it is ready.
///
/// # Errors
/// Fails if the process cannot be started.
pub(crate) fn start_guard() -> Result<Guard, Failure> {
    let failed =
        |error: std::io::Error| Failure::Other(format!("cannot start the process that guards the lock: {error}"));
    let program = std::env::current_exe().map_err(failed)?;
    let mut command = Command::new(&program);
    command.args([MARK, GUARD]).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
    let mut child = command.spawn().map_err(failed)?;
    let lost = || failed(ErrorKind::BrokenPipe.into());
    let pipe = child.stdin.take().ok_or_else(lost)?;
    let mut ready = [0];
    child.stdout.take().ok_or_else(lost)?.read_exact(&mut ready).map_err(failed)?;
    // A stopped guard must not block the holder's writes to the pipe.
    rustix::io::ioctl_fionbio(&pipe, true).map_err(|error| failed(error.into()))?;
    Ok(Guard { child, pipe, program })
}

impl Guard {
    /// Returns the ID of the process group.
    pub(crate) fn group(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Builds the command so that it starts in the guard's group.
    ///
    /// # Errors
    /// Fails if the guard's process ID is out of range.
    pub(crate) fn command(&self, run: &[OsString]) -> Result<Command, Failure> {
        let group = i32::try_from(self.child.id()).map_err(|error| Failure::Other(error.to_string()))?;
        let mut command = Command::new(&self.program);
        command.args([MARK, RUN]).arg(std::process::id().to_string()).args(run).process_group(group);
        Ok(command)
    }

    /// Sets the deadline at which the guard kills the group, replacing the previous one. A dead guard is no reason to
    /// end the command, because the holder still enforces the deadline.
    pub(crate) fn set_deadline(&mut self, time: Instant) {
        let _ = self.pipe.write_all(format!("{}\n", time.as_nanos()).as_bytes());
    }

    /// Reaps the guard, which was killed with its group.
    pub(crate) fn wait(mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

// The guard itself.

/// Runs the guard: kills its own group when the latest deadline passes or the holder exits.
fn guard() -> Exit {
    let ignored = Arc::new(AtomicBool::new(false));
    for (number, _) in FORWARDED_SIGNALS {
        if signal_hook::flag::register(number, Arc::clone(&ignored)).is_err() {
            return Exit::Failed;
        }
    }
    let (heard, hears) = unbounded();
    thread::spawn(move || {
        for line in BufReader::new(std::io::stdin()).lines() {
            let Some(time) = line.ok().and_then(|line| line.parse().ok()) else { return };
            if heard.send(Instant::from_nanos(time)).is_err() {
                return;
            }
        }
    });
    let mut out = std::io::stdout();
    if out.write_all(&[READY]).and_then(|()| out.flush()).is_err() {
        return Exit::Failed;
    }
    let mut gone_by: Option<Instant> = None;
    loop {
        let left = gone_by.map_or(LOOK_PAUSE, |by| by.since(now()).min(LOOK_PAUSE));
        match hears.recv_timeout(left) {
            Ok(time) => gone_by = Some(time),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
        if gone_by.is_some_and(|by| now() >= by) {
            log_line("the lock expired while its holder was paused: killing the command");
            break;
        }
    }
    let _ = kill_process_group(getpgrp(), Signal::KILL);
    Exit::LockLost
}
