//! Decides whether a command uses the machine profile, and explains why it does not.

use std::path::PathBuf;

use crate::base::suggest::shell_path;
use crate::cli::Failure;
use crate::cli::args::{Command, OperatorCommand, ServerCommand, UiArgs};

use super::{AccessDir, GROUP, JOIN_AGAIN};

/// Whether a command concerns the process that it calls. On an agent's machine that is the agent, and the machine
/// profile would turn the command against a server.
pub(in crate::cli) fn concerns_agent(command: &Command) -> bool {
    use OperatorCommand::{Connections, Drain, Health, Relay, Reload};
    matches!(
        command,
        Command::Ui(UiArgs { server: None, .. })
            | Command::Server(ServerCommand::Health)
            | Command::Operator(Health | Relay { .. })
            | Command::Operator(Connections { server: None } | Drain { server: None, .. } | Reload { server: None })
    )
}

/// Returns the file of the machine profile, if there is one that the caller may read.
///
/// # Errors
/// The profile was made on another machine.
pub(in crate::cli::enrolment) fn readable() -> Result<Option<PathBuf>, Failure> {
    let dir = AccessDir::of_caller();
    if !dir.has_profile() || dir.is_closed() {
        return Ok(None);
    }
    if dir.checked_binding()?.is_none_or(|binding| binding.is_copy()) {
        let file = shell_path(&dir.profile_file());
        return Err(Failure::Other(format!("the profile in {file} is a copy of another machine's; {JOIN_AGAIN}")));
    }
    Ok(Some(dir.profile_file()))
}

/// Adds a remark to a message, if this machine has a profile that the caller may not read.
pub(in crate::cli) fn with_readers(text: &str) -> String {
    why_closed().map_or_else(|| text.to_owned(), |why| format!("{text}; {why}"))
}

/// Returns a remark, if this machine has a profile that the caller may not read.
pub(in crate::cli) fn why_closed() -> Option<String> {
    let remark = || format!("only root and the members of the group {GROUP} have this machine's permissions");
    AccessDir::of(None).is_closed().then(remark)
}
