//! The start of `holdfastd --dev`, as a new user sees it: few log lines, and then a summary of the addresses.

use std::sync::{Mutex, PoisonError};

use log::{Level, Record};

/// The beginnings of the lines about routine steps, which matter only in a real cluster. All other lines stay, since a
/// script may wait for any of them. `dev_start_is_short` in `tests/daemons/process/start.rs` notices a reworded one.
const ROUTINE: [&str; 9] = [
    "planning with ",
    "Recovering raft logs ",
    "starting: ",
    "cluster leadership acquired",
    "secrets are stored as digests",
    "key file added",
    "the cluster has a secret now",
    "node agent enabled",
    "leader of the servers",
];

/// Collects the summary while the process starts.
pub(in crate::edge) struct DevStart(Mutex<Summary>);

struct Summary {
    text: String,
    /// Number of event loops that are not ready yet.
    starting: usize,
}

impl DevStart {
    pub(in crate::edge) fn new(title: &str, event_loops: usize) -> DevStart {
        DevStart(Mutex::new(Summary { text: format!("\n{title}\n"), starting: event_loops }))
    }

    /// Whether a line is left out. A warning never is.
    pub(super) fn omits(record: &Record<'_>) -> bool {
        let is_routine = |text: String| ROUTINE.iter().any(|start| text.starts_with(start));
        record.level() == Level::Info && is_routine(record.args().to_string())
    }

    /// Adds a row to the summary.
    pub(in crate::edge) fn add(&self, name: &str, place: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).text += &format!("  {name:<13} {place}\n");
    }

    /// Records that an event loop is ready. Returns the summary if it was the last one.
    pub(super) fn ready(&self) -> Option<String> {
        let mut summary = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        summary.starting = summary.starting.checked_sub(1)?;
        (summary.starting == 0).then(|| format!("{}\n", summary.text))
    }
}
