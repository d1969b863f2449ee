//! Builds the commands of all processes that either program starts, and decides which descriptors they get.
//!
//! Close-on-exec is not enough: raft-engine 0.4.2 opens the log without it, at any time and on another thread. The
//! descriptors are therefore marked in the new process, between `fork` and `execve`.

use std::ffi::OsStr;
use std::os::fd::RawFd;
use std::process::Command;

use super::os;

/// The first descriptor after the standard streams.
pub(crate) const FIRST_DESCRIPTOR: RawFd = 3;

/// Returns a command that gets no descriptor but its three standard streams.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    os::withhold_descriptors(&mut command, FIRST_DESCRIPTOR);
    command
}

/// Returns a command that `holdfast` runs in its caller's place, as env(1) and flock(1) do.
///
/// The command keeps what the caller has passed, such as `3<file`, `<(command)` or sockets. Only a process that has
/// never opened a Raft log may use this; everything else that it opens is close-on-exec.
pub(crate) fn callers_command(program: impl AsRef<OsStr>) -> Command {
    Command::new(program)
}
