//! Signals: TERM and INT stop, HUP reloads, USR1 dumps the metrics, USR2 hands over to a successor, PWR
//! says that the machine shuts down, and PIPE does nothing.
//!
//! Signals are caught from the first instruction of the program and wait as bytes in socket pairs until the loop reads
//! them, so that a reload signal during the start neither kills nor gets lost (R8.8). PIPE is ignored by
//! the runtime of the language before `main`.

use std::io::{self, Read};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use mio::net::UnixStream;
use mio::{Interest, Registry, Token};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::{flag, low_level};

const SIGPWR: i32 = rustix::process::Signal::POWER.as_raw();

/// Signals received since the last check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CaughtSignals {
    /// TERM and INT.
    pub stop: usize,
    /// Whether the last of those is one on which the process leaves its cluster.
    pub(crate) leaves: bool,
    /// PWR.
    pub(crate) machine_stops: bool,
    /// HUP.
    pub reload: bool,
    /// USR1.
    pub(crate) dump_metrics: bool,
    /// USR2.
    pub(crate) hand_over: bool,
}

/// The signals of this process.
#[derive(Debug)]
pub struct Signals {
    stop: UnixStream,
    reload: UnixStream,
    dump_metrics: UnixStream,
    hand_over: UnixStream,
    machine_stops: UnixStream,
    /// The other end of `stop`.
    stop_writer: StdUnixStream,
    /// 1 after a TERM and 2 after an INT, until it is read.
    last_stop: Arc<AtomicUsize>,
    /// Whether TERM, and whether INT, makes the process leave its cluster.
    pub(in crate::edge) leaves_on: [bool; 2],
    /// Whether a TERM or INT is unread. Another one then ends the process at once, whatever the loop is doing.
    stop_waits: Arc<AtomicBool>,
}

impl Signals {
    /// Installs the signal handlers. Call it only once per process.
    ///
    /// # Errors
    /// The process is out of descriptors.
    pub fn catch() -> io::Result<Signals> {
        let mut signals = Signals::with_reload()?;
        for (number, signal) in [(1, SIGTERM), (2, SIGINT)] {
            // The order counts: the first signal must not meet its own flag, and its byte comes last.
            flag::register_conditional_shutdown(signal, 0, Arc::clone(&signals.stop_waits))?;
            flag::register(signal, Arc::clone(&signals.stop_waits))?;
            flag::register_usize(signal, Arc::clone(&signals.last_stop), number)?;
            low_level::pipe::register(signal, signals.stopper()?)?;
        }
        (signals.dump_metrics, signals.hand_over) = (pipe(&[SIGUSR1])?, pipe(&[SIGUSR2])?);
        signals.machine_stops = pipe(&[SIGPWR])?;
        Ok(signals)
    }

    /// Returns signals that get only HUP.
    fn with_reload() -> io::Result<Signals> {
        let (stop, stop_writer) = StdUnixStream::pair()?;
        stop.set_nonblocking(true)?;
        Ok(Signals {
            stop: UnixStream::from_std(stop),
            reload: pipe(&[SIGHUP])?,
            dump_metrics: pipe(&[])?,
            hand_over: pipe(&[])?,
            machine_stops: pipe(&[])?,
            stop_writer,
            last_stop: Arc::default(),
            leaves_on: [false; 2],
            stop_waits: Arc::default(),
        })
    }

    /// Returns the signals of a second event loop, which gets only HUP. From now on USR2 does nothing, because a successor
    /// could not replace both loops.
    pub(in crate::edge) fn split_off(&mut self) -> io::Result<Signals> {
        self.hand_over = pipe(&[])?;
        Signals::with_reload()
    }

    /// Returns a socket on which each byte is a request to stop without leaving.
    pub(in crate::edge) fn stopper(&self) -> io::Result<StdUnixStream> {
        self.stop_writer.try_clone()
    }

    /// Registers all signals with the poll under one token.
    ///
    /// # Errors
    /// Registration failed.
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        for pipe in
            [&mut self.stop, &mut self.reload, &mut self.dump_metrics, &mut self.hand_over, &mut self.machine_stops]
        {
            registry.register(pipe, token, Interest::READABLE)?;
        }
        Ok(())
    }

    /// Waits up to `time` for TERM or INT, for use before the event loop runs. Returns whether one arrived, and leaves
    /// it unread.
    #[cfg(feature = "postgres")]
    pub(crate) fn wait_for_stop(&mut self, time: std::time::Duration) -> bool {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let Ok(time) = Timespec::try_from(time) else { return false };
        let mut polled = [PollFd::new(&self.stop, PollFlags::IN)];
        poll(&mut polled, Some(&time)).is_ok_and(|count| count > 0)
    }

    /// Returns the signals received since the last call.
    pub fn take(&mut self) -> CaughtSignals {
        // Lowered before the bytes are read: a signal between the two is read here too.
        self.stop_waits.store(false, Ordering::SeqCst);
        let stop = count(&mut self.stop);
        let last_stop = if stop > 0 { self.last_stop.swap(0, Ordering::SeqCst) } else { 0 };
        CaughtSignals {
            stop,
            leaves: last_stop.checked_sub(1).is_some_and(|nth| self.leaves_on[nth]),
            machine_stops: count(&mut self.machine_stops) > 0,
            reload: count(&mut self.reload) > 0,
            dump_metrics: count(&mut self.dump_metrics) > 0,
            hand_over: count(&mut self.hand_over) > 0,
        }
    }
}

/// A socket that gets a byte with each of the signals.
fn pipe(signals: &[i32]) -> io::Result<UnixStream> {
    let (reader, writer) = StdUnixStream::pair()?;
    for signal in signals {
        low_level::pipe::register(*signal, writer.try_clone()?)?;
    }
    reader.set_nonblocking(true)?;
    Ok(UnixStream::from_std(reader))
}

/// Drains a pipe, as edge-triggered polling requires, and returns the number of bytes read.
fn count(pipe: &mut UnixStream) -> usize {
    let mut total = 0;
    let mut bytes = [0; 64];
    loop {
        match pipe.read(&mut bytes) {
            Ok(0) => return total,
            Ok(count) => total += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => return total,
        }
    }
}
