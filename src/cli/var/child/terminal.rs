//! The controlling terminal: its foreground process group, and its modes.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, IsTerminal};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, test_kill_process_group};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr, tcsetpgrp};

use crate::cli::var::child::job::Foreground;
use crate::console::log_line;
use crate::edge::sys::os::{Disposition, process_group, with_disposition};

/// Prints a message on standard error, also while the command has the terminal. Only the main thread calls it, because
/// a command that started meanwhile would inherit the ignored signal.
pub(crate) fn say(text: &str) {
    from_background(|| log_line(text));
}

/// Runs `work` without being stopped for using the terminal from the background.
fn from_background<T>(work: impl FnOnce() -> T) -> T {
    with_disposition(Signal::TTOU, Disposition::Ignore, work)
}

/// The controlling terminal of this process.
pub(super) struct Terminal {
    file: File,
    /// The modes before the command started, if it had the terminal from its start.
    modes: Option<Termios>,
    /// Whether the terminal was lent and not taken back.
    is_lent: Cell<bool>,
}

impl Terminal {
    /// Opens the controlling terminal, if there is one.
    pub(super) fn open() -> Option<Terminal> {
        File::open("/dev/tty").ok().map(|file| Terminal { file, modes: None, is_lent: Cell::new(false) })
    }

    /// Returns who has the terminal. `command` lists the process groups of the command.
    pub(super) fn foreground(&self, command: &[Pid]) -> Foreground {
        match tcgetpgrp(&self.file) {
            Ok(group) if Some(group) == process_group() => Foreground::Supervisor,
            Ok(group) if command.contains(&group) => Foreground::Command,
            // The empty group is that of a job which the command started.
            Ok(group) if self.is_lent.get() && test_kill_process_group(group) == Err(Errno::SRCH) => {
                Foreground::Command
            }
            Ok(_) => Foreground::Other,
            // The group is outside of this PID namespace. If ours is too, the two cannot be told apart.
            Err(Errno::OPNOTSUPP) if process_group().is_none() => Foreground::Supervisor,
            Err(Errno::OPNOTSUPP) => Foreground::Other,
            Err(_) => Foreground::NoTerminal,
        }
    }

    /// Lends the terminal to a command that is about to start, if this process is a foreground job by itself. In a
    /// pipeline or a script, other processes need the terminal or its signals, and the command gets it on demand.
    pub(super) fn lend_if_alone(&mut self, group: Pid) {
        let is_alone = process_group() == Some(getpid()) && io::stdin().is_terminal() && io::stdout().is_terminal();
        if is_alone && self.foreground(&[]) == Foreground::Supervisor {
            self.modes = tcgetattr(&self.file).ok();
            self.give_to(group);
        }
    }

    /// Makes `group` the foreground group. That fails only if the terminal or the group is gone.
    pub(super) fn give_to(&self, group: Pid) {
        let _ = from_background(|| tcsetpgrp(&self.file, group));
        self.is_lent.set(Some(group) != process_group());
    }

    /// Makes this process's group the foreground group.
    pub(super) fn take(&self) {
        if let Some(group) = process_group() {
            self.give_to(group);
        }
    }

    /// Restores the modes that a killed command could not, such as the echo after a password prompt.
    pub(super) fn restore_modes(&self) {
        if let Some(modes) = &self.modes {
            let _ = from_background(|| tcsetattr(&self.file, OptionalActions::Now, modes));
        }
    }
}
