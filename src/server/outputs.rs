//! The queue of outputs, log lines and metrics that all of the server's state machines write to.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Arguments;
use std::net::SocketAddr;
use std::time::Duration;

use log::Level;

use crate::base::metric::{Id, Metrics};
use crate::base::time::Instant;
use crate::conn::report::Cause;

use super::io::Output;
use super::usage::logged::{LoggedRefusals, RefusalKey};
use super::usage::{Usage, UsageMeter};

/// The server's output queue, metrics and log rate limiter.
pub(super) struct Outputs {
    queue: VecDeque<Output>,
    pub(super) metrics: Metrics,
    pub(super) usage: UsageMeter,
    limiter: LogLimiter,
    /// A separate limiter, so that one client's repetitions cannot suppress the first line of another.
    debug_limiter: LogLimiter,
    logged: LoggedRefusals,
}

impl Outputs {
    pub(super) fn new(metrics: Metrics) -> Outputs {
        Outputs {
            queue: VecDeque::new(),
            metrics,
            usage: UsageMeter::default(),
            limiter: LogLimiter::default(),
            debug_limiter: LogLimiter::default(),
            logged: LoggedRefusals::default(),
        }
    }

    /// Returns the next output for the event loop to perform.
    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.queue.pop_front()
    }

    pub(super) fn output(&mut self, output: impl Into<Output>) {
        self.queue.push_back(output.into());
    }

    pub(super) fn log(&mut self, level: Level, text: String) {
        self.output(Output::Log { level, target: "holdfast::server", text });
    }

    /// Returns whether this log level is enabled, so that callers can skip formatting a line.
    pub(super) fn log_enabled(&self, level: Level) -> bool {
        log::max_level() >= level
    }

    /// Logs a cause with its own text and level, followed by `fields`, subject to the rate limit.
    pub(super) fn log_cause(&mut self, now: Instant, cause: Cause, fields: Arguments<'_>) {
        self.log_limited(now, cause, cause.level(), format!("{}: {fields}", cause.text()));
    }

    /// Logs a line subject to the rate limit. Use this for lines that a remote party can trigger at will.
    pub(super) fn log_limited(&mut self, now: Instant, cause: Cause, level: Level, text: String) {
        self.try_log(now, cause, level, format_args!("{text}"));
    }

    /// Counts that a client was refused, and logs that once for its address, the cause and the `reason`. The line has
    /// the cause's text and level, the address, and then `fields`, each of which begins with a space.
    ///
    /// This is for refusals outside a call. A connection's report, and a call's error that is a denial, an overload or
    /// has the status 413 or 429, are counted and logged without it.
    pub(crate) fn refuse_client(
        &mut self,
        now: Instant,
        peer: SocketAddr,
        cause: Cause,
        reason: &str,
        fields: Arguments<'_>,
    ) {
        self.usage.add_by_address(now, peer.ip(), "(connection)", Usage::REFUSAL);
        self.log_cause_once(now, RefusalKey::new(peer.ip(), cause, reason), format_args!("remote_addr={peer}{fields}"));
    }

    /// Like [`Outputs::log_once`], with the text and level of the key's cause.
    pub(super) fn log_cause_once(&mut self, now: Instant, key: RefusalKey, fields: Arguments<'_>) {
        self.log_once(now, key, key.1.level(), format_args!("{}: {fields}", key.1.text()));
    }

    /// Logs a refusal subject to the rate limit. Its repetitions are logged only at debug level.
    pub(super) fn log_once(&mut self, now: Instant, key: RefusalKey, level: Level, text: Arguments<'_>) {
        if !self.logged.is_new(now, key) {
            self.try_log(now, key.1, Level::Debug, text);
        } else if self.try_log(now, key.1, level, text) {
            self.logged.insert(now, key);
        }
    }

    /// Logs a line and returns `true`, unless the rate limit suppresses it.
    fn try_log(&mut self, now: Instant, cause: Cause, level: Level, text: Arguments<'_>) -> bool {
        let limiter = if level == Level::Debug { &mut self.debug_limiter } else { &mut self.limiter };
        let Some(left_out) = limiter.admit(now, cause) else {
            self.metrics.count(Id::LogSuppressed);
            return false;
        };
        let text = if left_out > 0 { format!("{text} left_out={left_out}") } else { text.to_string() };
        // Yamux errors have their own log target, so that they can be filtered separately (R1.33).
        let framer = matches!(cause, Cause::MultiplexAccept | Cause::MultiplexV2Accept);
        let target = if framer { "holdfast::yamux" } else { "holdfast::server" };
        self.output(Output::Log { level, target, text });
        true
    }
}

/// Lines that one cause may write in [`WINDOW`].
const LINES_A_WINDOW: u32 = 10;
const WINDOW: Duration = Duration::from_secs(1);

/// A rate limiter per cause, which keeps a remote party from flooding the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogLimiter {
    causes: BTreeMap<Cause, (Instant, u32, u64)>,
}

impl LogLimiter {
    /// Returns `None` if a line must be suppressed, and otherwise the number of lines suppressed before it.
    pub(crate) fn admit(&mut self, now: Instant, cause: Cause) -> Option<u64> {
        let (since, written, left_out) = self.causes.entry(cause).or_insert((now, 0, 0));
        if now.since(*since) >= WINDOW {
            (*since, *written) = (now, 0);
        }
        if *written >= LINES_A_WINDOW {
            *left_out += 1;
            return None;
        }
        *written += 1;
        Some(std::mem::take(left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_client_is_logged_once_whatever_others_do() {
        let mut outputs = Outputs::new(Metrics::default());
        let mut is_logged = |seconds, host: u32, reason: &str| {
            let (now, peer) =
                (Instant::ZERO + Duration::from_secs(seconds), (host.to_be_bytes(), seconds as u16).into());
            outputs.refuse_client(now, peer, Cause::OverLimit, reason, format_args!(""));
            matches!(outputs.poll_output(), Some(Output::Log { level: Level::Warn, .. }))
        };
        assert!(is_logged(0, 1, "a") && !is_logged(1, 1, "a") && is_logged(1, 1, "b"));
        assert_eq!((2..1000).filter(|host| is_logged(2, *host, "a")).count(), 10);
        // A client whose line the rate limit has suppressed gets it later.
        assert!(is_logged(3, 999, "a"));
        assert_eq!((4..100).filter(|seconds| is_logged(*seconds, 0, &seconds.to_string())).count(), 10);
        assert!(!is_logged(599, 1, "a") && is_logged(600, 1, "a"));
    }

    #[test]
    fn log_flood_is_limited_and_suppressed_lines_are_counted() {
        let mut limiter = LogLimiter::default();
        let at = |ms| Instant::ZERO + Duration::from_millis(ms);
        let written = (0..1000).filter(|_| limiter.admit(at(0), Cause::UnknownByte).is_some()).count();
        assert_eq!(written, 10);
        assert_eq!(limiter.admit(at(0), Cause::NonTls), Some(0));
        assert_eq!(limiter.admit(at(1000), Cause::UnknownByte), Some(990));
    }
}
