//! Runs the commands of checks, each on a thread of its own.
//!
//! A command runs in the process group of a guard, which kills the group when its pipe from the agent ends. So no
//! command outlives an agent that is killed. The guard is reaped last, which keeps the group's ID from being reused.
//!
//! **Invariant:** a run is reported only once all its processes have ended. Its check starts no other run before that, so
//! processes that cannot be killed do not pile up.

mod leftovers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, PipeReader, Read};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{env, thread};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, geteuid, kill_process_group, test_kill_process_group};

use self::leftovers::MARK;
use super::exposure;
use super::secrets::{SEARCHED_BYTES_MAX, Secrets};
use crate::base::service::{CHECKS_PER_OWNER_MAX, CONFIGURED_CHECKS_MAX, OUTPUT_BYTES_MAX, shown_program};
use crate::base::time::format_duration;
use crate::edge::sys::as_user::as_user;
use crate::edge::sys::panics::lock;
use crate::edge::sys::service_user::{self, ServiceUser};
use crate::edge::sys::{child, open_files};
use crate::edge::workers::resolver::STACK_BYTES;
use crate::server::io::NodeInput;

/// Maximum number of runs. Each check has one, and those of the checks before a reload may still go on.
const RUNS_MAX: usize = 2 * (CONFIGURED_CHECKS_MAX + CHECKS_PER_OWNER_MAX);
/// Longest time between two looks at a command that is silent, and the first such time once its output has ended.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
const FIRST_PAUSE: Duration = Duration::from_millis(1);
/// Longest time between two searches for the processes of a run that do not end. A search reads all of `/proc`.
const STUCK_PAUSE: Duration = Duration::from_secs(5);
/// Least time between two searches for processes of which their runs showed no sign.
const SWEEP_PAUSE: Duration = Duration::from_secs(60);

/// The only variables of the agent's environment that a command gets.
const INHERITED: [&str; 7] = ["PATH", "HOME", "USER", "LOGNAME", "LANG", "LC_ALL", "TZ"];
/// The guard ignores the signals with which scripts end their own group.
const GUARD: &str = "trap '' HUP INT QUIT TERM; read _; kill -s KILL 0";
const SANDBOX: &str = " in the sandbox of the agent's systemd unit";

/// Whether the agent has the whole sandbox of its unit, which `packaging/commands.conf` lifts.
pub(super) fn is_sandboxed() -> bool {
    let is_in_unit = env::var_os("INVOCATION_ID").is_some() && env::var_os("HOLDFAST_COMMANDS").is_none();
    is_in_unit && rustix::thread::no_new_privs().unwrap_or(false)
}

struct Job {
    ticket: u64,
    command: Vec<String>,
    /// `node.command_user`
    user: Option<String>,
    timeout: Duration,
    deadline: Instant,
    mark: String,
    is_cancelled: Arc<AtomicBool>,
}

/// The state that the threads of all runs share.
#[derive(Default)]
struct Runs {
    /// The marks of the runs that have not ended, each with the flag that cancels it.
    marks: BTreeMap<String, Arc<AtomicBool>>,
    /// The time of the next sweep, once a command has run.
    sweep_at: Option<Instant>,
}

/// The running commands, which are killed when this is dropped.
pub(super) struct Commands {
    /// The start of the marks of all its runs.
    prefix: String,
    runs: Arc<Mutex<Runs>>,
}

impl Default for Commands {
    fn default() -> Commands {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let prefix = format!("{}.{}.", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        Commands { prefix, runs: Arc::default() }
    }
}

impl Drop for Commands {
    fn drop(&mut self) {
        if lock(&self.runs).sweep_at.is_some() {
            leftovers::sweep(|mark| mark.starts_with(&self.prefix));
        }
    }
}

impl Commands {
    /// Starts a command.
    ///
    /// # Errors
    /// The check has failed at once, and gets no reply.
    pub(super) fn run(
        &self,
        (ticket, command, timeout): (u64, Vec<String>, Duration),
        user: Option<&str>,
        reply: impl FnOnce(NodeInput) -> bool + Send + 'static,
    ) -> Result<(), String> {
        let (mut runs, now, mark) = (lock(&self.runs), Instant::now(), format!("{}{ticket}", self.prefix));
        if runs.marks.len() >= RUNS_MAX {
            return Err("too many commands of removed checks are still running".to_owned());
        }
        if runs.marks.len() >= open_files::commands_max(open_files::limit()) {
            return Err("too many commands are running for the agent's limit on open files".to_owned());
        }
        let sweeps = runs.sweep_at.take_if(|at| *at <= now).is_some();
        runs.sweep_at.get_or_insert(now + SWEEP_PAUSE);
        let (user, flag) = (user.map(str::to_owned), Arc::default());
        let job =
            Job { ticket, command, user, timeout, deadline: now + timeout, mark, is_cancelled: Arc::clone(&flag) };
        let (shared, prefix, mark) = (Arc::clone(&self.runs), self.prefix.clone(), job.mark.clone());
        let work = move || {
            let result = result_of(&job);
            lock(&shared).marks.remove(&job.mark);
            reply(result);
            if sweeps {
                leftovers::sweep(|mark| mark.starts_with(&prefix) && !lock(&shared).marks.contains_key(mark));
            }
        };
        let started = thread::Builder::new().name("command".to_owned()).stack_size(STACK_BYTES).spawn(work);
        started.map(|_| _ = runs.marks.insert(mark, flag)).map_err(|error| format!("cannot start a thread: {error}"))
    }

    /// Makes a run time out now.
    pub(super) fn cancel(&self, ticket: u64) {
        if let Some(flag) = lock(&self.runs).marks.get(&format!("{}{ticket}", self.prefix)) {
            flag.store(true, Ordering::Relaxed);
        }
    }
}

/// Runs a command to its end, and returns the input that reports it.
fn result_of(job: &Job) -> NodeInput {
    let (ticket, mut output) = (job.ticket, Vec::new());
    let ended = supervise(job, &mut output);
    let code = ended.as_ref().ok().and_then(|status| status.as_ref()?.code());
    let text = String::from_utf8_lossy(&output).replace("\r\n", "\n");
    let text =
        Secrets::of_command(&job.command).hide(text.trim(), output.len() >= SEARCHED_BYTES_MAX || code.is_none());
    let text = text[..text.floor_char_boundary(OUTPUT_BYTES_MAX)].trim_end();
    let cause = match (code, ended) {
        (Some(0), _) => return NodeInput::Passed { ticket, output: text.to_owned() },
        (Some(code), _) => format!("exit status {code}"),
        (None, Ok(Some(status))) => format!("killed by signal {}", status.signal().unwrap_or_default()),
        (None, Ok(None)) => format!("timed out after {}", format_duration(job.timeout)),
        (None, Err(what)) => what,
    };
    // A sandbox shows only as an ordinary error of the command, so every failure names it.
    let place = if is_sandboxed() { SANDBOX } else { "" };
    let output = if text.is_empty() { format!("{cause}{place}") } else { format!("{cause}{place}: {text}") };
    if code == Some(1) {
        NodeInput::Warned { ticket, output }
    } else {
        NodeInput::Probed { ticket, result: Err(output) }
    }
}

/// The leader of a command's process group. Dropping it kills the group.
struct Guard(Child);

impl Drop for Guard {
    fn drop(&mut self) {
        // Both fail only if nothing is left to end.
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}

/// Returns the user of `node.command_user`, unless that is the agent's own.
fn other_user(name: &str) -> Result<Option<ServiceUser>, String> {
    let user = service_user::by_name(name).ok_or_else(|| format!("node.command_user: there is no user {name}"))?;
    match geteuid() {
        own if own.as_raw() == user.uid => Ok(None),
        own if own.is_root() => Ok(Some(user)),
        _ => Err(format!("node.command_user: only an agent that runs as root or as {name} can run commands as {name}")),
    }
}

/// Returns the command's exit status, or `None` after its timeout, and collects the start of its output.
fn supervise(job: &Job, output: &mut Vec<u8>) -> Result<Option<ExitStatus>, String> {
    let (program, arguments) = job.command.split_first().ok_or("the command is empty")?;
    exposure::refusal_of_command(&job.command).map_or(Ok(()), Err)?;
    let user = job.user.as_deref().map(other_user).transpose()?.flatten();
    let mut guard = child::command("/bin/sh");
    guard.args(["-c", GUARD]).env_clear().stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    let guard = guard.process_group(0).spawn().map(Guard);
    let guard = guard.map_err(|error| format!("cannot run /bin/sh, which guards the command: {error}"))?;
    let group = Pid::from_child(&guard.0);
    let start = || -> io::Result<(Child, PipeReader)> {
        let (reader, writer) = io::pipe()?;
        rustix::io::ioctl_fionbio(&reader, true)?;
        let mut command = child::command(program);
        command.args(arguments).current_dir("/").env_clear().env(MARK, &job.mark);
        command.envs(INHERITED.into_iter().filter_map(|name| Some((name, env::var_os(name)?))));
        if let Some(ServiceUser { name, .. }) = &user {
            let home = service_user::home_of(name).unwrap_or_else(|| "/".to_owned());
            command.envs([("HOME", &home), ("USER", name), ("LOGNAME", name)]);
        }
        open_files::restore_limit_for(&mut command);
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        Ok((command.process_group(group.as_raw_pid()).spawn()?, reader))
    };
    let shown = shown_program(&job.command);
    let unstarted = |error: io::Error| match error.kind() {
        ErrorKind::NotFound if program.contains(char::is_whitespace) => format!(
            "cannot run {shown}: the first item of the command has a space; no shell splits it, so make each word an item"
        ),
        _ => format!("cannot run {shown}: {error}"),
    };
    // A process has the user and the groups of the thread that starts it.
    let ids = user.as_ref().and_then(|user| Some((user.uid, *user.gids.first()?)));
    let groups = user.as_ref().map_or(&[][..], |user| &user.gids);
    let (mut child, mut reader) = as_user(ids, groups, || start().map_err(unstarted))?;
    let ended = wait(&mut child, &mut reader, job, output);
    drop(guard);
    // The output has not ended if the command has left a process behind.
    let is_gone = matches!(ended, Ok(Some(_))) && matches!(reader.read(&mut [0]), Ok(0));
    if !is_gone || test_kill_process_group(group) != Err(Errno::SRCH) {
        // A process that cannot be killed must not wait for a reader.
        drop(reader);
        let _ = child.kill();
        let mut pause = FIRST_PAUSE;
        while leftovers::kill(Some(group), |mark| mark == job.mark) {
            thread::sleep(pause);
            pause = STUCK_PAUSE.min(pause * 2);
        }
        let _ = child.wait();
    }
    ended.map_err(|error| format!("cannot wait for {shown}: {error}"))
}

fn wait(child: &mut Child, reader: &mut PipeReader, job: &Job, output: &mut Vec<u8>) -> io::Result<Option<ExitStatus>> {
    let (mut buffer, mut pause) = ([0; 16 * 1024], FIRST_PAUSE);
    loop {
        // The status is taken first, so that the read has all that the command wrote before its end.
        let status = child.try_wait()?;
        let count = match reader.read(&mut buffer) {
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => None,
            read => Some(read?),
        };
        let room = SEARCHED_BYTES_MAX.saturating_sub(output.len());
        output.extend(buffer.iter().take(count.unwrap_or(0).min(room)));
        let left = job.deadline.saturating_duration_since(Instant::now());
        match count {
            _ if status.is_some() || left.is_zero() || job.is_cancelled.load(Ordering::Relaxed) => return Ok(status),
            Some(0) => {
                thread::sleep(pause.min(left));
                pause = LOOK_PAUSE.min(pause * 2);
            }
            Some(_) => {}
            None => {
                let limit = Timespec::try_from(LOOK_PAUSE.min(left)).map_err(io::Error::other)?;
                // A signal only shortens the wait.
                let _ = poll(&mut [PollFd::new(&*reader, PollFlags::IN)], Some(&limit));
            }
        }
    }
}
