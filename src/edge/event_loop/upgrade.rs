//! Zero-downtime upgrade of a relay: starts the binary that is currently installed at its path, passes it the listening
//! sockets, and exits once it is ready. The sockets stay open throughout, and one of the two processes serves every
//! connection.

use std::env;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::parent_id;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use crate::server::io::{Input, Listener};
use crate::server::machine::Machine;

use super::EventLoop;
use crate::edge::net::listener::ListenSocket;
use crate::edge::sys::systemd;
use crate::edge::workers::inbox::{InboxMessage, InboxSender};

const LOG_TARGET: &str = "holdfast::edge::successor";

/// Environment variable of the successor: the predecessor's PID, then a name and a descriptor for each socket.
const SOCKETS: &str = "HOLDFAST_SOCKETS";
/// Environment variables from the service manager that apply only to this process.
const OF_THIS_PROCESS: [&str; 4] = ["LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES", "WATCHDOG_PID"];
/// Time after which a successor that is not ready is killed.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Starts a successor process.
#[derive(Debug)]
pub struct Succession {
    program: PathBuf,
    under_way: bool,
}

impl Succession {
    /// Records the path of the running program, where a newer one may be installed later.
    ///
    /// # Errors
    /// The path cannot be determined.
    pub(in crate::edge) fn new() -> io::Result<Succession> {
        Ok(Succession { program: env::current_exe()?, under_way: false })
    }

    /// Starts the successor from a new thread, which reports the result as [`InboxMessage::Succeeded`].
    fn start(&mut self, sockets: Vec<(Listener, OwnedFd)>, post: &InboxSender) -> io::Result<()> {
        let (program, post) = (self.program.clone(), post.clone());
        thread::Builder::new().name("successor".to_owned()).spawn(move || {
            post.tell(InboxMessage::Succeeded(run(&program, &sockets)));
        })?;
        self.under_way = true;
        Ok(())
    }
}

/// Starts the successor, waits until it is ready and returns its PID.
fn run(program: &PathBuf, sockets: &[(Listener, OwnedFd)]) -> Result<u32, String> {
    let wrong = |error: io::Error| format!("{}: {error}", program.display());
    let (mut ours, theirs) = UnixStream::pair().map_err(wrong)?;
    ours.set_read_timeout(Some(READY_WITHIN)).map_err(wrong)?;
    let mut text = std::process::id().to_string();
    for (listener, socket) in sockets {
        text.push_str(&format!(" {}={}", systemd::name_of(*listener), socket.as_raw_fd()));
    }
    let mut command = Command::new(program);
    command.args(env::args_os().skip(1)).env(SOCKETS, text).stdin(Stdio::null()).stdout(OwnedFd::from(theirs));
    OF_THIS_PROCESS.iter().for_each(|name| _ = command.env_remove(name));
    let mut child = command.spawn().map_err(wrong)?;
    // `command` holds the other end, which must be closed here for the successor's exit to be noticed.
    drop(command);
    match ours.read(&mut [0]) {
        Ok(1) => Ok(child.id()),
        // Its end of the pair is closed when it ends.
        Ok(_) => Err(format!("it ended at once: {}", child.wait().map_err(wrong)?)),
        Err(_) => {
            let _ = child.kill();
            child.wait().map_err(wrong)?;
            Err(format!("it did not serve within {READY_WITHIN:?}, and was ended"))
        }
    }
}

/// Returns the sockets passed by a predecessor, or `None` if there is no predecessor.
///
/// # Errors
/// The environment variable is not a valid list of such sockets.
pub(in crate::edge) fn inherited() -> Result<Option<Vec<(Listener, ListenSocket)>>, String> {
    let Some(text) = env::var_os(SOCKETS).and_then(|text| text.into_string().ok()) else { return Ok(None) };
    let mut words = text.split(' ');
    // The variable may have been inherited from a more distant ancestor.
    if words.next() != Some(parent_id().to_string().as_str()) {
        return Ok(None);
    }
    let socket = |word: &str| {
        let parts = word.split_once('=').and_then(|(name, number)| Some((name, number.parse().ok()?)));
        let (name, number) = parts.ok_or_else(|| format!("{SOCKETS}: {word:?} is not a name with a number"))?;
        systemd::socket_named(name, number).map_err(|why| format!("{SOCKETS}: {why}"))
    };
    words.map(socket).collect::<Result<_, _>>().map(Some)
}

/// Tells the predecessor, if there is one, that it can go.
pub(super) fn tell_predecessor() {
    if env::var_os(SOCKETS).is_some() {
        let mut out = io::stdout();
        // It may be gone: then nobody has to be told.
        let _ = out.write_all(b"\n").and_then(|()| out.flush());
    }
}

impl<M: Machine> EventLoop<M> {
    /// Starts a successor, in response to SIGUSR2.
    pub(in crate::edge) fn hand_over(&mut self) {
        let Some(succession) = &mut self.services.succession else {
            return log::warn!(
                target: LOG_TARGET,
                "SIGUSR2 has no effect on a server: only a relay starts a new process"
            );
        };
        if succession.under_way || self.stopping {
            return;
        }
        let sockets = self.acceptors.iter().map(|acceptor| Ok((acceptor.listener, acceptor.duplicate()?)));
        let started =
            sockets.collect::<io::Result<Vec<_>>>().and_then(|sockets| succession.start(sockets, &self.services.post));
        match started {
            Ok(()) => {
                log::info!(
                    target: LOG_TARGET,
                    "starting a new process to take over: program={}",
                    succession.program.display()
                )
            }
            Err(error) => {
                log::error!(target: LOG_TARGET, "cannot start the new process, this one continues: error=\"{error}\"")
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
                log::info!(target: LOG_TARGET, "the new process is ready, this one ends: successor={pid}");
                // From now on the manager hears of the successor alone.
                self.stopping = true;
                self.services.notifier.pass_on(pid);
                self.notify_waiting();
                self.feed(Input::Stop);
            }
            Err(why) => {
                log::error!(target: LOG_TARGET, "the new process did not become ready, this one continues: {why}")
            }
        }
    }
}
