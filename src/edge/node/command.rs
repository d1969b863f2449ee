//! Runs the commands of checks, each on one of a limited number of threads.
//!
//! A command runs in the process group of a guard, which kills the group when its pipe from the agent ends. So no
//! command outlives an agent that is killed. The guard is reaped last, which keeps the group's ID from being reused.

use std::io::{self, ErrorKind, PipeReader, Read};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use crossbeam_channel::{Receiver, Sender};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, geteuid, kill_process, kill_process_group};

use super::secrets::{SEARCHED_BYTES_MAX, Secrets};
use crate::base::service::{CONFIGURED_CHECKS_MAX, OUTPUT_BYTES_MAX, shown_program};
use crate::base::time::format_duration;
use crate::edge::sys::as_user::as_member;
use crate::edge::sys::service_user::{self, ServiceUser};
use crate::server::io::NodeInput;

/// Maximum number of commands that run at once, and of those that wait.
const RUNNING_MAX: usize = 64;
const WAITING_MAX: usize = 2 * CONFIGURED_CHECKS_MAX;
/// Longest time between two looks at a command that is silent, and the first such time once its output has ended.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
const FIRST_PAUSE: Duration = Duration::from_millis(1);
/// Number of searches for the processes that have left a command's group. Each may miss one that is just starting.
const SWEEPS_MAX: usize = 8;
/// Least time between two such searches of a thread that has no sign of such a process. A search reads all of `/proc`.
const SWEEP_PAUSE: Duration = Duration::from_secs(60);

/// The only variables of the agent's environment that a command gets.
const INHERITED: [&str; 7] = ["PATH", "HOME", "USER", "LOGNAME", "LANG", "LC_ALL", "TZ"];
/// The variable by which the processes that one thread has started are found.
const MARK: &str = "HOLDFAST_CHECK";
/// The guard ignores the signals with which scripts end their own group.
const GUARD: &str = "trap '' HUP INT QUIT TERM; read _; kill -s KILL 0";
const SANDBOX: &str = " in the sandbox of the agent's systemd unit";
const TOO_MANY: &str = "too many commands are running";

struct Job {
    ticket: u64,
    command: Vec<String>,
    /// `node.command_user`
    user: Option<String>,
    timeout: Duration,
    deadline: Instant,
}

/// The threads that run commands. They and their commands end when this is dropped.
pub(super) struct Commands {
    queue: (Sender<Job>, Receiver<Job>),
    threads: usize,
    /// The start of the marks of all its threads.
    mark: String,
    /// Number of jobs that wait or run.
    open: Arc<AtomicUsize>,
}

impl Default for Commands {
    fn default() -> Commands {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let mark = format!("{}.{}.", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        Commands { queue: crossbeam_channel::bounded(WAITING_MAX), threads: 0, mark, open: Arc::default() }
    }
}

impl Drop for Commands {
    fn drop(&mut self) {
        if self.threads > 0 {
            kill_marked(&self.mark);
        }
    }
}

impl Commands {
    /// Queues a command. Its timeout begins now. Every call must pass an equivalent `reply`.
    ///
    /// # Errors
    /// The check has failed at once, and gets no reply.
    pub(super) fn run(
        &mut self,
        (ticket, command, timeout): (u64, Vec<String>, Duration),
        user: Option<&str>,
        reply: impl Fn(NodeInput) -> bool + Send + 'static,
    ) -> Result<(), String> {
        if self.threads < RUNNING_MAX && self.threads <= self.open.load(Ordering::SeqCst) {
            let (jobs, open) = (self.queue.1.clone(), Arc::clone(&self.open));
            let (mark, mut swept_at) = (format!("{}{}.", self.mark, self.threads), Instant::now());
            let work = move || {
                for job in jobs {
                    let result = result_of(&job, &mark);
                    open.fetch_sub(1, Ordering::SeqCst);
                    reply(result);
                    if swept_at.elapsed() >= SWEEP_PAUSE {
                        kill_marked(&mark);
                        swept_at = Instant::now();
                    }
                }
            };
            let started = thread::Builder::new().name("command".to_owned()).spawn(work);
            started.map_err(|error| format!("cannot start a thread: {error}"))?;
            self.threads += 1;
        }
        self.open.fetch_add(1, Ordering::SeqCst);
        let job = Job { ticket, command, user: user.map(str::to_owned), timeout, deadline: Instant::now() + timeout };
        self.queue.0.try_send(job).map_err(|_| {
            self.open.fetch_sub(1, Ordering::SeqCst);
            TOO_MANY.to_owned()
        })
    }
}

/// Runs a command to its end, and returns the input that reports it.
fn result_of(job: &Job, mark: &str) -> NodeInput {
    let (ticket, mut output) = (job.ticket, Vec::new());
    if job.deadline <= Instant::now() {
        return NodeInput::Probed { ticket, result: Err(TOO_MANY.to_owned()) };
    }
    let ended = supervise(job, mark, &mut output);
    let cause = match &ended {
        Ok(Some(status)) => match status.code() {
            Some(0) => return NodeInput::Probed { ticket, result: Ok(()) },
            Some(code) => format!("exit status {code}"),
            None => format!("killed by signal {}", status.signal().unwrap_or_default()),
        },
        Ok(None) => format!("timed out after {}", format_duration(job.timeout)),
        Err(what) => what.clone(),
    };
    // A sandbox shows only as an ordinary error of the command, so every failure names it.
    let is_sandboxed = env::var_os("INVOCATION_ID").is_some() && rustix::thread::no_new_privs().unwrap_or(false);
    let text = String::from_utf8_lossy(&output).replace("\r\n", "\n");
    let is_cut =
        output.len() >= SEARCHED_BYTES_MAX || !ended.as_ref().is_ok_and(|it| it.is_some_and(|it| it.code().is_some()));
    let text = Secrets::of_command(&job.command).hide(text.trim(), is_cut);
    let (place, text) =
        (if is_sandboxed { SANDBOX } else { "" }, text[..text.floor_char_boundary(OUTPUT_BYTES_MAX)].trim_end());
    let output = if text.is_empty() { format!("{cause}{place}") } else { format!("{cause}{place}: {text}") };
    match ended {
        Ok(Some(status)) if status.code() == Some(1) => NodeInput::Warned { ticket, output },
        _ => NodeInput::Probed { ticket, result: Err(output) },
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
fn supervise(job: &Job, mark: &str, output: &mut Vec<u8>) -> Result<Option<ExitStatus>, String> {
    let (program, arguments) = job.command.split_first().ok_or("the command is empty")?;
    let user = job.user.as_deref().map(other_user).transpose()?.flatten();
    let mut guard = Command::new("/bin/sh");
    guard.args(["-c", GUARD]).env_clear().stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    let guard = guard.process_group(0).spawn().map(Guard);
    let guard = guard.map_err(|error| format!("cannot run /bin/sh, which guards the command: {error}"))?;
    let start = || -> io::Result<(Child, PipeReader)> {
        let (reader, writer) = io::pipe()?;
        rustix::io::ioctl_fionbio(&reader, true)?;
        let mut command = Command::new(program);
        command.args(arguments).current_dir("/").env_clear().env(MARK, mark);
        command.envs(INHERITED.into_iter().filter_map(|name| Some((name, env::var_os(name)?))));
        if let Some(ServiceUser { name, .. }) = &user {
            let home = service_user::home_of(name).unwrap_or_else(|| "/".to_owned());
            command.envs([("HOME", &home), ("USER", name), ("LOGNAME", name)]);
        }
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        Ok((command.process_group(Pid::from_child(&guard.0).as_raw_pid()).spawn()?, reader))
    };
    let program = shown_program(&job.command);
    // A process has the user and the groups of the thread that starts it.
    let ids = user.as_ref().and_then(|user| Some((user.uid, *user.gids.first()?)));
    let groups = user.as_ref().map_or(&[][..], |user| &user.gids);
    let (mut child, mut reader) =
        as_member(ids, groups, || start().map_err(|error| format!("cannot run {program}: {error}")))?;
    let ended = wait(&mut child, &mut reader, job.deadline, output);
    drop(guard);
    // The output has not ended if the command has left a process behind.
    if !matches!(ended, Ok(Some(_))) || !matches!(reader.read(&mut [0]), Ok(0)) {
        let _ = child.kill();
        kill_marked(mark);
        // A process that hangs in the kernel holds this thread, so such processes cannot pile up.
        let _ = child.wait();
    }
    ended.map_err(|error| format!("cannot wait for {program}: {error}"))
}

fn wait(
    child: &mut Child,
    reader: &mut PipeReader,
    deadline: Instant,
    output: &mut Vec<u8>,
) -> io::Result<Option<ExitStatus>> {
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
        let left = deadline.saturating_duration_since(Instant::now());
        match count {
            _ if status.is_some() || left.is_zero() => return Ok(status),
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

/// Kills the processes whose mark begins with this one. Those of timeout(1) and setsid(1) leave their run's group.
fn kill_marked(mark: &str) {
    let variable = format!("{MARK}={mark}");
    let is_marked = |pid: &i32| {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|one| one.starts_with(variable.as_bytes()))
    };
    for _ in 0..SWEEPS_MAX {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok()).filter(is_marked);
        if pids.filter_map(Pid::from_raw).filter(|pid| kill_process(*pid, Signal::KILL).is_ok()).count() == 0 {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(30);

    fn run(command: &[&str], timeout: Duration) -> String {
        run_as(None, command, timeout)
    }

    fn run_as(user: Option<&str>, command: &[&str], timeout: Duration) -> String {
        let (sender, results) = crossbeam_channel::unbounded();
        let (mut commands, command) = (Commands::default(), command.iter().map(ToString::to_string).collect());
        commands.run((7, command, timeout), user, move |input| sender.send(input).is_ok()).unwrap();
        match results.recv_timeout(2 * LONG).unwrap() {
            NodeInput::Probed { ticket: 7, result } => result.err().unwrap_or_else(|| "passes".to_owned()),
            NodeInput::Warned { ticket: 7, output } => format!("warning: {output}"),
            other => panic!("{other:?}"),
        }
        .replace(SANDBOX, "")
    }

    fn until_gone(pid: &str) {
        let deadline = Instant::now() + LONG;
        // A zombie has no command line.
        while !fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().is_empty() {
            assert!(Instant::now() < deadline, "{pid} still runs");
            thread::sleep(FIRST_PAUSE);
        }
    }

    #[test]
    fn the_exit_status_decides_and_the_output_explains() {
        for (script, result) in [
            ("echo fine", "passes"),
            ("echo slow; exit 1", "warning: exit status 1: slow"),
            ("echo a; echo b >&2; exit 2", "exit status 2: a\nb"),
            ("kill -s KILL $$", "killed by signal 9"),
            ("head -c 1000000 /dev/zero", "passes"),
            ("cat; pwd; exit 3", "exit status 3: /"),
        ] {
            assert_eq!(run(&["sh", "-c", script], LONG), result, "{script}");
        }
        assert!(run(&["echo a; true"], LONG).starts_with("cannot run echo: No such file"));
        let long = run(&["sh", "-c", "yes | head -c 1000000; exit 2"], LONG);
        assert!((OUTPUT_BYTES_MAX..OUTPUT_BYTES_MAX + 20).contains(&long.len()), "{long}");
    }

    #[test]
    fn the_output_has_no_argument() {
        let repeats = ["sh", "-c", "echo \"failed: $1\"; exit 2", "curl", "--password=hunter2"];
        assert_eq!(run(&repeats, LONG), "exit status 2: failed: ***");
        for line in ["PGPASSWORD=hunter2 psql", "PGPASSWORD='a hunter2' psql", "psql\thunter2", "https://u:hunter2@db"]
        {
            let output = run(&[line], LONG);
            assert!(output.starts_with("cannot run ") && !output.contains("hunter2"), "{output}");
        }
    }

    #[test]
    fn a_command_does_not_run_without_its_user() {
        assert_eq!(run_as(Some("no-such-user"), &["true"], LONG), "node.command_user: there is no user no-such-user");
        let as_root = run_as(Some("root"), &["true"], LONG);
        assert_eq!(as_root.contains("only an agent that runs as root"), !geteuid().is_root(), "{as_root}");
    }

    #[test]
    #[ignore = "needs root"]
    fn root_runs_a_command_as_the_configured_user() {
        assert!(geteuid().is_root(), "SKIP: needs root");
        let ServiceUser { uid, gids, .. } = service_user::by_name("nobody").unwrap();
        let output = run_as(Some("nobody"), &["sh", "-c", "echo $USER $(id -u) $(id -ru) $(id -G); exit 2"], LONG);
        assert_eq!(output, format!("exit status 2: nobody {uid} {uid} {}", gids[0]));
        assert_eq!(run(&["sh", "-c", "id -u; exit 2"], LONG), "exit status 2: 0");
    }

    #[test]
    fn a_command_gets_only_the_harmless_variables() {
        let output = run(&["sh", "-c", "tr '\\0' '\\n' </proc/$$/environ | cut -d= -f1; exit 2"], LONG);
        let names: Vec<&str> = output.strip_prefix("exit status 2: ").unwrap().lines().collect();
        assert!(names.contains(&MARK) && names.iter().all(|it| *it == MARK || INHERITED.contains(it)), "{names:?}");
    }

    #[test]
    #[ignore = "needs setsid"]
    fn no_process_outlasts_the_timeout_or_the_end_of_its_command() {
        let output = run(&["sh", "-c", "sleep 99 & echo $!; setsid sleep 99 & echo $!; wait"], Duration::from_secs(3));
        let pids: Vec<&str> = output.strip_prefix("timed out after 3s: ").unwrap().lines().collect();
        assert_eq!(pids.len(), 2);
        pids.into_iter().for_each(until_gone);
        until_gone(run(&["sh", "-c", "sleep 99 & echo $!; exit 2"], LONG).strip_prefix("exit status 2: ").unwrap());
        let escaping = "setsid sleep 99 & echo $!; until [ $(cut -d' ' -f6 /proc/$!/stat) = $! ]; do :; done; exit 2";
        until_gone(run(&["sh", "-c", escaping], LONG).strip_prefix("exit status 2: ").unwrap());
        let silent = escaping.replace("99", "99 >/dev/null 2>&1");
        until_gone(run(&["sh", "-c", &silent], LONG).strip_prefix("exit status 2: ").unwrap());
    }

    #[test]
    fn commands_beyond_the_limit_wait_for_a_thread() {
        let ((sender, results), mut commands) = (crossbeam_channel::unbounded(), Commands::default());
        for ticket in 0..RUNNING_MAX as u64 + 5 {
            let sender = sender.clone();
            let job = (ticket, vec!["sleep".to_owned(), "1".to_owned()], LONG);
            commands.run(job, None, move |input| sender.send(input).is_ok()).unwrap();
        }
        assert!(commands.threads <= RUNNING_MAX);
        for _ in 0..RUNNING_MAX + 5 {
            assert!(matches!(results.recv_timeout(2 * LONG), Ok(NodeInput::Probed { result: Ok(()), .. })));
        }
    }
}
