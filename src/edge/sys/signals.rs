//! Signals: TERM and INT stop, HUP reloads, USR1 dumps the metrics, USR2 hands over to a successor,
//! PIPE does nothing.
//!
//! Signals are caught from the first instruction of the program and wait as bytes in socket pairs until the loop reads
//! them, so that a reload signal during the start neither kills nor gets lost (R8.8). PIPE is ignored by
//! the runtime of the language before `main`.

use std::io::{self, Read};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mio::net::UnixStream;
use mio::{Interest, Registry, Token};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::{flag, low_level};

/// Signals received since the last check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CaughtSignals {
    /// TERM and INT.
    pub stop: usize,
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
    /// Whether a TERM or INT is unread. Another one then ends the process at once, whatever the loop is doing.
    stop_waits: Arc<AtomicBool>,
}

impl Signals {
    /// Installs the signal handlers. Call it only once per process.
    ///
    /// # Errors
    /// The process is out of descriptors.
    pub fn catch() -> io::Result<Signals> {
        let stop_waits = Arc::new(AtomicBool::new(false));
        for signal in [SIGTERM, SIGINT] {
            // The order counts: the first signal must not meet its own flag.
            flag::register_conditional_shutdown(signal, 0, Arc::clone(&stop_waits))?;
            flag::register(signal, Arc::clone(&stop_waits))?;
        }
        Ok(Signals {
            stop: pipe(&[SIGTERM, SIGINT])?,
            reload: pipe(&[SIGHUP])?,
            dump_metrics: pipe(&[SIGUSR1])?,
            hand_over: pipe(&[SIGUSR2])?,
            stop_waits,
        })
    }

    /// Returns the signals of a second event loop, which gets HUP, and a stop for each byte written to the socket. From
    /// now on USR2 does nothing, because a successor could not replace both loops.
    pub(in crate::edge) fn split_off(&mut self) -> io::Result<(Signals, UnixStream)> {
        let ((stop, writer), stop_waits) = (UnixStream::pair()?, Arc::default());
        self.hand_over = pipe(&[])?;
        Ok((
            Signals { stop, reload: pipe(&[SIGHUP])?, dump_metrics: pipe(&[])?, hand_over: pipe(&[])?, stop_waits },
            writer,
        ))
    }

    /// Sends this process TERM.
    pub(in crate::edge) fn request_stop() {
        // Raising a valid signal cannot fail.
        let _ = low_level::raise(SIGTERM);
    }

    /// Registers all signals with the poll under one token.
    ///
    /// # Errors
    /// Registration failed.
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        for pipe in [&mut self.stop, &mut self.reload, &mut self.dump_metrics, &mut self.hand_over] {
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
        CaughtSignals {
            stop: count(&mut self.stop),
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
