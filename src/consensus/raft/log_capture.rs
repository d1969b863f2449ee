//! Captures the raft crate's log lines about elections and leadership transfers, so that they leave the replica as
//! outputs.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use slog::{Drain, KV, Key, Level, Logger, Never, OwnedKVList, Record, Serializer};

/// Maximum number of unpolled lines. Further lines are dropped.
const STEPS_MAX: usize = 100;

/// The queue of the crate's log lines that have not been polled.
#[derive(Clone, Debug, Default)]
pub(super) struct LogCapture(Arc<Mutex<VecDeque<String>>>);

impl LogCapture {
    /// Returns a logger for the crate that writes to this queue.
    pub(super) fn logger(&self) -> Logger {
        Logger::root(self.clone(), slog::o!())
    }

    /// Returns the next line.
    pub(super) fn poll(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pop_front()
    }
}

impl Drain for LogCapture {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // The crate logs every message at the lower levels.
        if !record.level().is_at_least(Level::Info) {
            return Ok(());
        }
        let mut text = Text(record.msg().to_string());
        // Writing to a text cannot fail.
        let _ = record.kv().serialize(record, &mut text);
        let _ = values.serialize(record, &mut text);
        let mut steps = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if steps.len() < STEPS_MAX {
            steps.push_back(text.0);
        }
        Ok(())
    }
}

/// A log line to which `key=value` pairs are appended.
struct Text(String);

impl Serializer for Text {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        self.0.push_str(&format!(" {key}={value}"));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn captured_log_lines_include_their_values_and_are_capped() {
        let steps = LogCapture::default();
        let logger = steps.logger().new(slog::o!("replica" => 7));
        slog::debug!(logger, "of every message");
        slog::info!(logger, "became {}", "leader"; "term" => 3);
        assert_eq!((steps.poll().as_deref(), steps.poll()), (Some("became leader term=3 replica=7"), None));
        for _ in 0..2 * STEPS_MAX {
            slog::info!(logger, "again");
        }
        assert_eq!(std::iter::from_fn(|| steps.poll()).count(), STEPS_MAX);
    }
}
