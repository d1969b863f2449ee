//! The process group of a supervised command: the command, and a guard that kills the group if the supervisor dies, or
//! stalls while it holds a lock.
//!
//! Both start by running this program again. The supervisor sends the guard the group's deadline through a pipe, and the
//! guard treats the end of the pipe as the supervisor's death. The guard leads the group, so the group ID cannot be reused
//! while it lives. Before it executes the command, the other process asks the kernel to kill it when the supervisor dies.
//! Only the process itself can ask for that (prctl(2), `PR_SET_PDEATHSIG`; the setting survives execve(2)).

use std::ffi::OsString;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, unbounded};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{
    Pid, Signal, getppid, kill_current_process_group, kill_process_group, set_parent_process_death_signal,
};

use crate::base::secret;
use crate::base::time::Instant;
use crate::cli::enrolment::profile::withhold;
use crate::cli::var::child::job::{FORWARDED_SIGNALS, STOP_SIGNALS};
use crate::cli::var::child::terminal::say;
use crate::cli::{Exit, Failure};
use crate::client::boot_now as now;
use crate::edge::sys::child::{self, callers_command};

/// The first argument, which marks this internal use of the program.
pub(crate) const MARK: &str = "__under-lock";
/// Second argument of the guard.
const GUARD: &str = "guard";
/// Second argument of the command; the supervisor's process id follows.
const RUN: &str = "run";

/// The file of this program. It stays valid when an upgrade replaces the program on disk.
const OWN_FILE: &str = "/proc/self/exe";

/// The shell's exit status for a command that was not found.
const NOT_FOUND: u8 = 127;
/// The shell's exit status for a command that cannot be executed.
const NOT_RUNNABLE: u8 = 126;
/// The byte that the guard writes once it is ready.
const READY: u8 = b'!';
/// Maximum interval between two checks of the clock by the guard. The clock counts system suspend, but the timeout on
/// the pipe does not.
pub(super) const LOOK_PAUSE: Duration = Duration::from_secs(1);

/// Returns the arguments after [`MARK`], or `None` if the command line does not begin with it.
pub(crate) fn internal_args(line: &[OsString]) -> Option<&[OsString]> {
    line.get(1).filter(|first| *first == MARK).and_then(|_| line.get(2..))
}

/// Runs the guard or executes the command. Returns only on failure.
pub(crate) fn run_internal(line: &[OsString], err: &mut dyn Write) -> Exit {
    match line {
        [what] if what == GUARD => guard(),
        [what, supervisor, command, arguments @ ..] if what == RUN => {
            become_command(supervisor, command, arguments, err)
        }
        _ => Exit::Usage,
    }
}

fn become_command(supervisor: &OsString, command: &OsString, arguments: &[OsString], err: &mut dyn Write) -> Exit {
    let requested = set_parent_process_death_signal(Some(Signal::KILL));
    // If the supervisor died before that call, no signal will come and nothing renews the lock.
    let is_supervised =
        getppid().is_some_and(|parent| supervisor.to_str() == Some(&parent.as_raw_nonzero().to_string()));
    if requested.is_err() || !is_supervised {
        return Exit::LockLost;
    }
    execute(callers_command(command).args(arguments), err)
}

/// Replaces this process with `command`. If that fails, reports it and returns the status that a shell would.
pub(crate) fn execute(command: &mut Command, err: &mut dyn Write) -> Exit {
    let error = withhold(command).exec();
    let _ = writeln!(err, "holdfast: {}: {error}", secret::path(Path::new(command.get_program())));
    Exit::Of(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_RUNNABLE })
}

// The supervisor's handle to the guard.

/// The guard process, which leads the group of the command.
pub(crate) struct Guard {
    child: Child,
    pipe: ChildStdin,
}

/// Returns a command from `build` that runs this program again. Without /proc, the program is found by its name.
fn this_program(build: fn(OsString) -> Command) -> Command {
    let name = std::env::args_os().next().unwrap_or_else(|| "holdfast".into());
    let mut command = build(if Path::new(OWN_FILE).exists() { OWN_FILE.into() } else { name.clone() });
    withhold(&mut command).arg0(name);
    command
}

/// Starts the guard and waits until it is ready.
///
/// # Errors
/// Fails if the process cannot be started.
pub(crate) fn start_guard() -> Result<Guard, Failure> {
    let failed =
        |error: std::io::Error| Failure::Other(format!("cannot start the process that guards the command: {error}"));
    let mut command = this_program(child::command);
    command.args([MARK, GUARD]).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
    let mut child = command.spawn().map_err(failed)?;
    let lost = || failed(ErrorKind::BrokenPipe.into());
    let pipe = child.stdin.take().ok_or_else(lost)?;
    let mut ready = [0];
    child.stdout.take().ok_or_else(lost)?.read_exact(&mut ready).map_err(failed)?;
    // A stopped guard must not block the supervisor's writes to the pipe.
    rustix::io::ioctl_fionbio(&pipe, true).map_err(|error| failed(error.into()))?;
    Ok(Guard { child, pipe })
}

impl Guard {
    /// Returns the ID of the process group.
    pub(crate) fn group(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Builds the command so that it starts in the guard's group.
    pub(crate) fn command(&self, run: &[OsString]) -> Command {
        let mut command = this_program(callers_command);
        command.args([MARK, RUN]).arg(std::process::id().to_string()).args(run);
        command.process_group(self.group().as_raw_pid());
        command
    }

    /// Names a process whose group the guard kills too. Some commands, such as timeout(1) and interactive shells, move
    /// to a process group of their own.
    pub(crate) fn add_group(&mut self, pid: Pid) {
        let _ = self.pipe.write_all(format!("{RUN} {}\n", pid.as_raw_pid()).as_bytes());
    }

    /// Sets the deadline at which the guard kills the group, replacing the previous one. A dead guard is no reason to
    /// end the command, because the supervisor still enforces the deadline.
    pub(crate) fn set_deadline(&mut self, time: Instant) {
        let _ = self.pipe.write_all(format!("{}\n", time.as_nanos()).as_bytes());
    }

    /// Kills and reaps the guard alone.
    pub(crate) fn dismiss(mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

// The guard itself.

/// Runs the guard: kills its own group when the latest deadline passes or the supervisor exits.
fn guard() -> Exit {
    let ignored = Arc::new(AtomicBool::new(false));
    for signal in FORWARDED_SIGNALS.into_iter().chain(STOP_SIGNALS) {
        if signal_hook::flag::register(signal.as_raw(), Arc::clone(&ignored)).is_err() {
            return Exit::Failed;
        }
    }
    let (sender, receiver) = unbounded();
    thread::spawn(move || {
        for line in BufReader::new(std::io::stdin()).lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    let mut out = std::io::stdout();
    if out.write_all(&[READY]).and_then(|()| out.flush()).is_err() {
        return Exit::Failed;
    }
    let mut gone_by: Option<Instant> = None;
    let mut groups = Vec::new();
    loop {
        let left = gone_by.map_or(LOOK_PAUSE, |by| by.since(now()).min(LOOK_PAUSE));
        match receiver.recv_timeout(left) {
            Ok(line) => match line.strip_prefix(RUN) {
                Some(pid) => groups.extend(pid.trim().parse().ok().filter(|pid| *pid > 1).and_then(Pid::from_raw)),
                None => gone_by = line.parse().ok().map(Instant::from_nanos).or(gone_by),
            },
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
        if gone_by.is_some_and(|by| now() >= by) {
            if can_log_at_once() {
                say("the lock expired while its holder was paused, or was lost: killing the command");
            }
            break;
        }
    }
    for leader in groups {
        super::shell_jobs::kill_jobs_of(leader);
        let _ = kill_process_group(leader, Signal::KILL);
    }
    let _ = kill_current_process_group(Signal::KILL);
    Exit::LockLost
}

/// Returns whether standard error has room. A full pipe, as before a pager, must not delay the kill.
fn can_log_at_once() -> bool {
    let err = std::io::stderr();
    poll(&mut [PollFd::new(&err, PollFlags::OUT)], Some(&Timespec { tv_sec: 0, tv_nsec: 0 })) == Ok(1)
}
