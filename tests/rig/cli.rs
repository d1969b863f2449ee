//! Runs the `holdfast` CLI against a daemon that the test has started.

use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;

use super::daemon::{Daemon, Log};
use super::{TIMEOUT, eventually, within};

/// Returns a `holdfast` command that inherits no token, lock or profile from the test's environment.
pub fn program() -> Command {
    program_at(&super::built("holdfast", env!("CARGO_BIN_EXE_holdfast")))
}

/// Like [`program`], for another build.
pub fn program_at(path: &Path) -> Command {
    let mut command = Command::new(path);
    for name in
        ["HOLDFAST_TOKEN", "HOLDFAST_LOCK_ID", "HOLDFAST_LOCK_PATH", "HOLDFAST_LOCK_NAMESPACE", "HOLDFAST_PROFILE"]
    {
        command.env_remove(name);
    }
    // Hide the profile of the user who runs the tests, because it may point to a real cluster.
    command.env("XDG_CONFIG_HOME", "/nonexistent").env("USER", "tester").stdin(Stdio::null());
    command
}

/// The exit status and output of a finished command.
#[derive(Debug)]
pub struct Ran {
    pub status: Option<i32>,
    pub out: String,
    pub err: String,
}

impl Ran {
    pub fn of(output: Output) -> Ran {
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        Ran { status: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
    }

    /// Asserts that the command succeeded with nothing on standard error, and returns its standard output.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!((self.status, self.err.as_str()), (Some(0), ""), "{}", self.out);
        self.out
    }

    #[track_caller]
    pub fn json(self) -> Value {
        serde_json::from_str(&self.ok()).unwrap()
    }

    /// Asserts that the command exited with `status` and an error message, and returns that message.
    #[track_caller]
    pub fn failed(self, status: i32) -> String {
        assert_eq!(self.status, Some(status), "{self:?}");
        assert!(!self.err.is_empty(), "a failure says why");
        self.err
    }
}

impl Daemon {
    /// Returns a `holdfast` command that connects to this daemon.
    pub fn cli(&self) -> Command {
        let mut command = program();
        command.env("HOLDFAST_RPC_ADDR", self.rpc.to_string());
        command
    }

    /// Runs a command line.
    #[track_caller]
    pub fn holdfast(&self, line: &[&str]) -> Ran {
        Ran::of(self.cli().args(line).output().unwrap())
    }

    /// Runs a command line with an ACL token.
    #[track_caller]
    pub fn holdfast_as(&self, token: &str, line: &[&str]) -> Ran {
        Ran::of(self.cli().env("HOLDFAST_TOKEN", token).args(line).output().unwrap())
    }

    /// Runs a command line with `input` on standard input.
    #[track_caller]
    pub fn holdfast_reads(&self, input: &[u8], line: &[&str]) -> Ran {
        let mut command = self.cli();
        command.args(line).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        Ran::of(child.wait_with_output().unwrap())
    }

    /// Starts a long-running command in the background.
    #[track_caller]
    pub fn follow(&self, line: &[&str]) -> Follow {
        Follow::start(self.cli().args(line))
    }

    /// Waits until variables can be written.
    #[track_caller]
    pub fn with_keys(self) -> Daemon {
        eventually("a key ring", || {
            let ran = self.holdfast(&["var", "put", "--force", "rig/first", "k=v"]);
            assert!(ran.status == Some(0) || ran.err.contains("key ring is not ready"), "{ran:?}");
            (ran.status == Some(0)).then_some(())
        });
        self.holdfast(&["var", "purge", "rig/first"]).ok();
        self
    }
}

/// A background process whose standard output and standard error are captured by line. It is killed when dropped.
pub struct Follow {
    pub child: Child,
    pub out: Log,
    pub err: Log,
}

impl Drop for Follow {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Follow {
    #[track_caller]
    pub fn start(command: &mut Command) -> Follow {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (out, err) = (Log::read(child.stdout.take().unwrap()), Log::read(child.stderr.take().unwrap()));
        Follow { child, out, err }
    }

    #[track_caller]
    pub fn signal(&self, signal: rustix::process::Signal) {
        super::signals::send(rustix::process::Pid::from_child(&self.child), signal);
    }

    /// Waits for the process to exit, and returns its exit code.
    #[track_caller]
    pub fn status(&mut self) -> Option<i32> {
        let exit = || self.child.try_wait().unwrap().ok_or_else(|| format!("{:?}", self.err.lines()));
        within(TIMEOUT, "the program's exit", exit).code()
    }
}

/// Returns whether a process exists and is not a zombie.
pub fn runs(pid: u32) -> bool {
    let stat = std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat"));
    stat.is_ok_and(|stat| !matches!(stat.rsplit(") ").next().and_then(|rest| rest.chars().next()), Some('Z' | 'X')))
}

/// Waits until a process is gone.
#[track_caller]
pub fn until_gone(pid: u32) {
    eventually("the end of a process", || (!runs(pid)).then_some(()));
}

/// How much longer than a deadline a machine under load may take.
pub const SLACK: Duration = Duration::from_secs(5);

const _: () = assert!(SLACK.as_secs() < TIMEOUT.as_secs());
