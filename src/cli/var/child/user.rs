//! The user of `var exec --user`, who gets none of the caller's credentials.
//!
//! **Invariant:** the user changes before the first `execve`, so no process of root's has an item in its environment.

use std::os::fd::RawFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::cli::args::{CERT_VARIABLE, Global, KEY_VARIABLE, TOKEN_VARIABLE};
use crate::cli::enrolment::machine_profile::GROUP;
use crate::cli::enrolment::profile;
use crate::cli::{Failure, environment};
use crate::edge::sys::child::FIRST_DESCRIPTOR;
use crate::edge::sys::os;
use crate::edge::sys::service_user::{self, GROUPS, ServiceUser, USERS};

use super::say;

/// The variables that hold the caller's credentials, or lead to them.
const WITHHELD: [&str; 5] = [TOKEN_VARIABLE, profile::VARIABLE, CERT_VARIABLE, KEY_VARIABLE, "XDG_CONFIG_HOME"];
const STANDARD_INPUT: [&str; 4] = ["-", "/dev/stdin", "/dev/fd/0", "/proc/self/fd/0"];

/// The user as whom a command runs.
pub(crate) struct User {
    account: ServiceUser,
    home: String,
    /// Whether a credential has come from standard input, where the command could read it again.
    withholds_input: bool,
}

impl User {
    /// Looks up a user by name or number.
    ///
    /// # Errors
    /// The user is unknown, or the caller is not root.
    pub(crate) fn prepare(name: &str, global: &Global) -> Result<User, Failure> {
        let unknown = || Failure::Usage(format!("--user: {USERS} has no user {name:?}"));
        let mut account = service_user::by_name(name).ok_or_else(unknown)?;
        if !rustix::process::geteuid().is_root() {
            return Err(Failure::Usage("--user needs root".to_owned()));
        }
        let readers = service_user::id_of(GROUPS, GROUP);
        // A member can get the group back with sg(1).
        if account.uid == 0 || readers.is_some_and(|gid| account.gids.contains(&gid)) {
            say(&format!("warning: the user {} can read this machine's credentials", account.name));
        }
        if account.gids.first() != readers.as_ref() {
            account.gids.retain(|gid| Some(*gid) != readers);
        }
        let of_variables = [KEY_VARIABLE, profile::VARIABLE].map(|name| environment(name).map(PathBuf::from));
        let mut files = of_variables.iter().chain([&global.token_file, &global.key_file]).flatten();
        let withholds_input = files.any(|file| STANDARD_INPUT.map(Path::new).contains(&&**file));
        let home = service_user::home_of(&account.name).unwrap_or_else(|| "/".to_owned());
        Ok(User { account, home, withholds_input })
    }

    /// Makes a command run as this user. Variables that are set afterwards replace the user's.
    pub(crate) fn apply(&self, command: &mut Command) {
        for name in WITHHELD {
            command.env_remove(name);
        }
        command.env("HOME", &self.home).env("USER", &self.account.name).env("LOGNAME", &self.account.name);
        if self.withholds_input {
            command.stdin(Stdio::null());
        }
        os::withhold_descriptors(command, FIRST_DESCRIPTOR + RawFd::from(activated_sockets()));
        os::run_as(command, self.account.uid, &self.account.gids);
    }
}

/// Returns the number of sockets that systemd has passed for the command (`sd_listen_fds(3)`).
fn activated_sockets() -> u16 {
    let is_for_this_process = environment("LISTEN_PID") == Some(std::process::id().to_string());
    environment("LISTEN_FDS").filter(|_| is_for_this_process).and_then(|count| count.parse().ok()).unwrap_or(0)
}
