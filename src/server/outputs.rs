//! The queue of outputs, log lines and metrics that all of the server's state machines write to.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use log::Level;

use crate::base::metric::{Id, Metrics};
use crate::base::time::Instant;
use crate::conn::report::Cause;

use super::io::Output;

/// The server's output queue, metrics and log rate limiter.
pub(super) struct Outputs {
    queue: VecDeque<Output>,
    pub(super) metrics: Metrics,
    limiter: LogLimiter,
}

impl Outputs {
    pub(super) fn new(metrics: Metrics) -> Outputs {
        Outputs { queue: VecDeque::new(), metrics, limiter: LogLimiter::default() }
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
    pub(super) fn log_cause(&mut self, now: Instant, cause: Cause, fields: std::fmt::Arguments<'_>) {
        self.log_limited(now, cause, cause.level(), format!("{}: {fields}", cause.text()));
    }

    /// Logs a line subject to the rate limit. Use this for lines that a remote party can trigger at will.
    pub(super) fn log_limited(&mut self, now: Instant, cause: Cause, level: Level, mut text: String) {
        match self.limiter.admit(now, cause) {
            None => self.metrics.count(Id::LogSuppressed),
            Some(left_out) => {
                if left_out > 0 {
                    text.push_str(&format!(" left_out={left_out}"));
                }
                // Yamux errors have their own log target, so that they can be filtered separately (R1.33).
                let framer = matches!(cause, Cause::MultiplexAccept | Cause::MultiplexV2Accept);
                let target = if framer { "holdfast::yamux" } else { "holdfast::server" };
                self.output(Output::Log { level, target, text });
            }
        }
    }
}

/// Lines that one cause may write in [`WINDOW`].
const LINES_A_WINDOW: u32 = 10;
const WINDOW: Duration = Duration::from_secs(1);

/// A rate limiter per cause, which keeps a remote party from flooding the log.
#[derive(Clone, Debug, Default)]
pub struct LogLimiter {
    causes: BTreeMap<Cause, (Instant, u32, u64)>,
}

impl LogLimiter {
    /// Returns `None` if a line must be suppressed, and otherwise the number of lines suppressed before it.
    pub fn admit(&mut self, now: Instant, cause: Cause) -> Option<u64> {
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
    fn log_flood_is_limited_and_suppressed_lines_are_counted() {
        let mut limiter = LogLimiter::default();
        let at = |ms| Instant::ZERO + Duration::from_millis(ms);
        let written = (0..1000).filter(|_| limiter.admit(at(0), Cause::UnknownByte).is_some()).count();
        assert_eq!(written, 10);
        assert_eq!(limiter.admit(at(0), Cause::NonTls), Some(0));
        assert_eq!(limiter.admit(at(1000), Cause::UnknownByte), Some(990));
    }
}
