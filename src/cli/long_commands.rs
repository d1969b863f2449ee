//! Shows progress for the commands that may work for long before they print anything.
//!
//! A command that can count its work, such as the transfer of a snapshot, has a [`Progress`] of its own instead.

use std::io::{self, Write};

use crate::cli::Context;
use crate::cli::args::{Command, KeyringCommand, OperatorCommand, RaftCommand, SnapshotCommand};
use crate::cli::progress::Progress;

/// A command's standard output. The first write erases the line of progress.
pub(super) struct Output<'a> {
    progress: Option<Progress>,
    out: &'a mut dyn Write,
}

impl<'a> Output<'a> {
    /// Starts to show progress if `command` may take long.
    pub(super) fn new(context: &Context, command: &Command, out: &'a mut dyn Write) -> Output<'a> {
        Output { progress: step(command).map(|name| Progress::new(context, name)), out }
    }
}

impl Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.progress = None;
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn step(command: &Command) -> Option<&'static str> {
    Some(match command {
        Command::Doctor(_) => "Checking",
        Command::Bench(_) => "Measuring",
        Command::Operator(command) => match command {
            OperatorCommand::Check { .. } => "Checking the log",
            OperatorCommand::Debug(_) => "Collecting logs and metrics",
            OperatorCommand::Recover { .. } => "Reading the data directory",
            OperatorCommand::Snapshot(SnapshotCommand::Inspect { .. }) => "Checking the snapshot",
            OperatorCommand::Keyring(KeyringCommand::Rotate { .. }) => "Distributing the new key",
            OperatorCommand::Raft(RaftCommand::TransferLeadership(_)) => "Transferring leadership",
            _ => return None,
        },
        _ => return None,
    })
}
