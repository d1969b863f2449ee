//! Zero-downtime upgrade of a relay: starts the binary that is currently installed at its path, passes it the listening
//! sockets, and exits once it is ready. The sockets stay open throughout, and one of the two processes serves every
//! connection.

use std::env;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::thread;
use std::time::Duration;

use crate::base::time::Clock;
use crate::server::io::{Input, Listener, NodeInput};
use crate::server::machine::Machine;

use super::{EventLoop, Timer};
use crate::edge::net::listener::ListenSocket;
use crate::edge::sys::{child, open_files, os, systemd};
use crate::edge::workers::inbox::{InboxMessage, InboxSender};

/// Environment variable of the successor: the predecessor's PID, then a name and a descriptor for each socket.
const SOCKETS: &str = "HOLDFAST_SOCKETS";
/// Environment variables from the service manager that apply only to this process.
const OF_THIS_PROCESS: [&str; 4] = ["LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES", "WATCHDOG_PID"];
/// Time after which a successor that is not ready is killed.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// Time for which a successor must go on running after it has reported that it is ready.
const CONFIRMATION: Duration = Duration::from_millis(250);

/// Starts a successor process.
#[derive(Debug)]
pub(crate) struct Succession {
    program: PathBuf,
    pub(super) under_way: bool,
    /// Whether a successor is to start once the registrations are saved.
    pub(super) is_postponed: bool,
}

impl Succession {
    /// Records the path of the running program, where a newer one may be installed later.
    ///
    /// # Errors
    /// The path cannot be determined.
    pub(in crate::edge) fn new() -> io::Result<Succession> {
        let (name, search_path) = (env::args_os().next().unwrap_or_default(), env::var_os("PATH").unwrap_or_default());
        let program = installed_path(Path::new(&name), &search_path, &working_directory(), env::current_exe()?);
        Ok(Succession { program, under_way: false, is_postponed: false })
    }

    /// Starts the successor from a new thread, which reports the result as [`InboxMessage::Succeeded`].
    fn start(&mut self, sockets: Vec<(Listener, OwnedFd)>, inbox: &InboxSender) -> io::Result<()> {
        let (program, inbox) = (self.program.clone(), inbox.clone());
        thread::Builder::new().name("successor".to_owned()).spawn(move || {
            inbox.tell(InboxMessage::Succeeded(run(&program, &sockets)));
        })?;
        self.under_way = true;
        Ok(())
    }
}

/// Returns the working directory, by the path through which the shell has entered it if that is known.
fn working_directory() -> PathBuf {
    let actual = env::current_dir().unwrap_or_default();
    let entered = env::var_os("PWD").map(PathBuf::from).filter(|path| path.is_absolute() && leads_to(path, &actual));
    entered.unwrap_or(actual)
}

fn leads_to(path: &Path, target: &Path) -> bool {
    fs::canonicalize(path).is_ok_and(|resolved| resolved == target)
}

/// Returns the path by which the program was started as `name`. Symbolic links stay unresolved, so that switching one
/// installs a new version. Falls back to the `running` file if the name does not lead to it.
fn installed_path(name: &Path, search_path: &OsStr, directory: &Path, running: PathBuf) -> PathBuf {
    let folders = match name.components().count() {
        1 => env::split_paths(search_path).collect(),
        _ => vec![PathBuf::new()],
    };
    let mut candidates = folders.iter().map(|folder| directory.join(folder).join(name));
    candidates.find(|path| leads_to(path, &running)).unwrap_or(running)
}

/// Starts the successor, waits until it is ready and returns its PID.
fn run(program: &Path, sockets: &[(Listener, OwnedFd)]) -> Result<u32, String> {
    let wrong = |error: io::Error| format!("{}: {error}", program.display());
    let (mut ours, theirs) = UnixStream::pair().map_err(wrong)?;
    ours.set_read_timeout(Some(READY_WITHIN)).map_err(wrong)?;
    let mut text = std::process::id().to_string();
    for (listener, socket) in sockets {
        text.push_str(&format!(" {}={}", systemd::name_of(*listener), socket.as_raw_fd()));
    }
    let mut command = child::command(program);
    os::pass_descriptors(&mut command, sockets.iter().map(|(_, socket)| socket.as_raw_fd()).collect());
    command.args(env::args_os().skip(1)).env(SOCKETS, text).stdin(Stdio::null()).stdout(OwnedFd::from(theirs));
    OF_THIS_PROCESS.iter().for_each(|name| _ = command.env_remove(name));
    open_files::restore_limit_for(&mut command);
    let mut child = command.spawn().map_err(wrong)?;
    // `command` holds the other end, which must be closed here for the successor's exit to be noticed.
    drop(command);
    let result = await_ready(&mut ours, &mut child).map(|()| child.id());
    if result.is_err() {
        // A failed successor must not keep the sockets.
        let _ = child.kill();
        child.wait().map_err(wrong)?;
    }
    result
}

/// Waits for the empty line with which a successor reports that it is ready. Any other program may print one too, but
/// will hardly begin with it and then go on running.
fn await_ready(output: &mut UnixStream, child: &mut Child) -> Result<(), String> {
    let mut first = [0];
    let fault = match output.read_exact(&mut first) {
        Ok(()) if first == *b"\n" => None,
        Ok(()) => return Err("it printed something that a relay does not, and was ended".to_owned()),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Some("it closed its standard output, and was ended"),
        Err(_) => return Err(format!("it did not serve within {READY_WITHIN:?}, and was ended")),
    };
    thread::sleep(CONFIRMATION);
    match child.try_wait().map_err(|error| error.to_string())? {
        Some(status) => Err(format!("it ended at once: {status}")),
        None => fault.map_or(Ok(()), |fault| Err(fault.to_owned())),
    }
}

/// Returns the list of sockets from this process's predecessor, if it has one.
fn handed_over() -> Option<String> {
    let text = env::var(SOCKETS).ok()?;
    let (pid, sockets) = text.split_once(' ')?;
    // The variable may have been inherited from a more distant ancestor.
    (pid == parent_id().to_string()).then(|| sockets.to_owned())
}

/// Whether this process was started to replace one that is still serving.
pub(in crate::edge) fn is_successor() -> bool {
    handed_over().is_some()
}

/// Returns the sockets passed by a predecessor, or `None` if there is no predecessor.
///
/// # Errors
/// The environment variable is not a valid list of such sockets.
pub(in crate::edge) fn inherited() -> Result<Option<Vec<(Listener, ListenSocket)>>, String> {
    let Some(text) = handed_over() else { return Ok(None) };
    let socket = |word: &str| {
        let parts = word.split_once('=').and_then(|(name, number)| Some((name, number.parse().ok()?)));
        let (name, number) = parts.ok_or_else(|| format!("{SOCKETS}: {word:?} is not a name with a number"))?;
        systemd::socket_named(name, number).map_err(|why| format!("{SOCKETS}: {why}"))
    };
    text.split(' ').map(socket).collect::<Result<_, _>>().map(Some)
}

impl<M: Machine> EventLoop<M> {
    /// Stops a successor from accepting connections before it is ready, since its predecessor can serve them. The pause
    /// has a limit in case the predecessor exits meanwhile.
    pub(super) fn leave_clients_to_predecessor(&mut self) {
        if handed_over().is_none() {
            return;
        }
        let until = self.clock.now() + READY_WITHIN;
        for (number, acceptor) in self.acceptors.iter_mut().enumerate() {
            acceptor.paused_until = Some(until);
            self.timers.set(until, Timer::Accept(number));
        }
    }

    /// Begins to accept connections and tells the predecessor that it can go, if there is one.
    pub(super) fn take_over(&mut self) {
        if env::var_os(SOCKETS).is_some() {
            self.acceptors.iter_mut().for_each(|acceptor| acceptor.paused_until = None);
            let mut out = io::stdout();
            // The write fails if the predecessor has already exited.
            let _ = out.write_all(b"\n").and_then(|()| out.flush());
        }
    }

    /// Starts a successor, in response to SIGUSR2.
    pub(in crate::edge) fn hand_over(&mut self) {
        let Some(succession) = &mut self.services.succession else {
            return log::warn!("SIGUSR2 has no effect on a server: only a relay starts a new process");
        };
        if succession.under_way || self.stopping {
            return log::warn!("SIGUSR2 ignored: this process is already being replaced or stopped");
        }
        // The successor reads the files once, and a late write would replace its own.
        succession.is_postponed = self.node_workers.is_saving;
        if succession.is_postponed {
            return log::info!("the new process starts once the registered services are saved");
        }
        if self.node_workers.has_failed.contains(&true) {
            return log::error!(
                "SIGUSR2 ignored: a new process would undo unsaved changes; repeat it once they are saved"
            );
        }
        let sockets = self.acceptors.iter().map(|acceptor| Ok((acceptor.listener, acceptor.duplicate()?)));
        let started =
            sockets.collect::<io::Result<Vec<_>>>().and_then(|sockets| succession.start(sockets, &self.services.inbox));
        match started {
            Ok(()) => {
                log::info!("starting a new process to take over: program={}", succession.program.display())
            }
            Err(error) => {
                log::error!("cannot start the new process, this one continues: error=\"{error}\"")
            }
        }
    }

    /// Stops this process if the successor is ready, or logs why it failed.
    pub(super) fn end_succession(&mut self, result: Result<u32, String>) {
        if let Some(succession) = &mut self.services.succession {
            succession.under_way = false;
        }
        match result {
            Ok(pid) => {
                log::info!("the new process is ready, this one ends: successor={pid}");
                // From now on the manager hears of the successor alone.
                self.stopping = true;
                self.services.notifier.pass_on(pid);
                self.notify_waiting();
                self.feed(Input::Node(NodeInput::Replaced));
                self.feed(Input::Stop);
            }
            Err(why) => {
                log::error!("the new process did not become ready, this one continues: {why}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn the_installed_path_keeps_its_links() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        let (running, linked) = (root.join("v1/holdfastd"), root.join("current/holdfastd"));
        fs::create_dir(root.join("v1")).unwrap();
        fs::write(&running, "").unwrap();
        symlink("v1", root.join("current")).unwrap();
        let found = |name: &Path| installed_path(name, OsStr::new("/nowhere:current"), &root, running.clone());
        for name in [linked.as_path(), Path::new("./current/holdfastd"), Path::new("holdfastd")] {
            assert_eq!(found(name), linked, "{name:?}");
        }
        assert_eq!(found(Path::new("renamed")), running);
    }

    #[test]
    fn another_program_is_not_taken_for_a_successor() {
        for (script, why) in [
            ("echo usage; exec sleep 20", "printed something"),
            ("exit 3", "exit status: 3"),
            ("exec sleep 20 >&-", "closed its standard output"),
        ] {
            let (mut ours, theirs) = UnixStream::pair().unwrap();
            let mut child = child::command("sh").args(["-c", script]).stdout(OwnedFd::from(theirs)).spawn().unwrap();
            if script.starts_with("exit") {
                child.wait().unwrap();
            }
            let result = await_ready(&mut ours, &mut child);
            let _ = child.kill();
            child.wait().unwrap();
            assert!(result.as_ref().is_err_and(|error| error.contains(why)), "{script}: {result:?}");
        }
    }
}
