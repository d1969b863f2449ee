//! Recognizes restores from the outside: a worker keeps raising a counter, which only a restore can set back.
//!
//! The number that comes back tells when the snapshot was taken. Every write is conditional, so a restore between two
//! calls is not overwritten unseen.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::bench::args::RestoreTarget;
use crate::bench::check::history::{Kind, Outcome, Record};
use crate::bench::check::variables;
use crate::bench::check::worker::Worker;
use crate::client;
use crate::wire::body::var::Variable;

/// Pause between two writes of the counter, which is the precision with which a snapshot and a restore are dated.
const TICK: Duration = Duration::from_millis(50);
/// The item that holds the number.
const ITEM: &str = "n";

/// The earliest and the latest time of an event, in nanoseconds since the start of the run.
type Span = [u64; 2];

/// The numbers that the counter has had. No number is written twice, and 0 stands for a missing variable.
struct Counter {
    /// For each number, the span outside of which the counter cannot have had it.
    spans: Vec<Span>,
    /// The number and the modify index in the last reply.
    current: (usize, u64),
    /// Start of the call that got the last reply.
    confirmed_ns: u64,
    /// The lowest number that was sent after the counter last changed.
    first_pending: usize,
}

impl Counter {
    fn new() -> Counter {
        Counter { spans: vec![[0, u64::MAX]], current: (0, 0), confirmed_ns: 0, first_pending: 1 }
    }

    /// Returns the number for a write that starts at `now_ns`.
    fn next_number(&mut self, now_ns: u64) -> usize {
        self.spans.push([now_ns, u64::MAX]);
        self.spans.len() - 1
    }

    /// Notes the number and modify index that a call returned. If a restore put them there, returns the spans of its
    /// snapshot and of the restore itself.
    fn observe(&mut self, seen: (usize, u64), [call_ns, return_ns]: Span) -> Option<(Span, Span)> {
        let confirmed_ns = std::mem::replace(&mut self.confirmed_ns, call_ns);
        let before = std::mem::replace(&mut self.current, seen);
        if before == seen {
            return None;
        }
        let first_pending = std::mem::replace(&mut self.first_pending, self.spans.len());
        self.spans.get_mut(before.0)?[1] = return_ns;
        let [from, until] = *self.spans.get(seen.0)?;
        (seen.0 < first_pending).then_some(([from, until.min(return_ns)], [confirmed_ns, return_ns]))
    }
}

/// The thread that raises the counter. It outlives the load, because a restore may also precede a final read.
pub(crate) struct CounterThread {
    /// Dropping the sender ends the thread.
    running: Sender<()>,
    thread: JoinHandle<(usize, Vec<Record>)>,
}

impl CounterThread {
    pub(crate) fn start(mut worker: Worker, target: RestoreTarget) -> CounterThread {
        let (running, end) = mpsc::channel();
        let thread = thread::spawn(move || {
            let path = format!("{}/counter", worker.shared.folder);
            count(&mut worker, &path, target, &end);
            (variables::delete(&worker, &[path], Duration::ZERO), worker.records)
        });
        CounterThread { running, thread }
    }

    /// Ends the thread and deletes the counter. Returns the number of variables not deleted, and the restores.
    pub(crate) fn finish(self) -> (usize, Vec<Record>) {
        drop(self.running);
        self.thread.join().unwrap_or_default()
    }
}

/// Raises the counter until `end` is disconnected, and records each restore that sets it back.
fn count(worker: &mut Worker, path: &str, target: RestoreTarget, end: &Receiver<()>) {
    let (mut counter, mut is_last) = (Counter::new(), false);
    loop {
        let call_ns = worker.shared.now();
        let number = counter.next_number(call_ns);
        let written = write(worker, path, number, counter.current.1).ok().flatten();
        let seen = written.map(|index| (number, index)).or_else(|| read(worker, path).ok());
        let restore = seen.and_then(|seen| counter.observe(seen, [call_ns, worker.shared.now()]));
        if let Some((snapshot_ns, [call_ns, return_ns])) = restore {
            worker.record_call(Record {
                return_ns,
                outcome: Outcome::Ok,
                snapshot_ns,
                new_cluster: target == RestoreTarget::NewCluster,
                ..Record::new(worker.process, Kind::Restore, path, None, call_ns)
            });
        }
        if is_last {
            return;
        }
        // One more call after the end finds a restore in the last moments.
        is_last = end.recv_timeout(TICK) == Err(RecvTimeoutError::Disconnected);
    }
}

/// Writes `number` if the counter still has `modify_index`. Returns the new index, or `None` after a conflict.
pub(crate) fn write(
    worker: &Worker,
    path: &str,
    number: usize,
    modify_index: u64,
) -> Result<Option<u64>, client::Error> {
    let items = Some(BTreeMap::from([(ITEM.to_owned(), number.to_string())]));
    let reply = worker.apply("cas", Variable { path: path.to_owned(), items, modify_index, ..Variable::default() })?;
    Ok((reply.result == "ok").then(|| reply.output.map_or(reply.meta.index, |var| var.modify_index)))
}

/// Returns the counter's number and modify index. A missing variable has the number 0 at index 0.
pub(crate) fn read(worker: &Worker, path: &str) -> Result<(usize, u64), client::Error> {
    let Some(var) = worker.read(path)? else { return Ok((0, 0)) };
    let number = var.items.and_then(|items| items.get(ITEM)?.parse().ok());
    Ok((number.ok_or_else(|| client::Error::Malformed(format!("{path} is no counter")))?, var.modify_index))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a counter whose numbers 1 to 3 were written at the times 10, 20 and 30, with the same indexes.
    fn counted_to_three() -> Counter {
        let mut counter = Counter::new();
        for time in [10, 20, 30] {
            let number = counter.next_number(time);
            assert_eq!(counter.observe((number, time), [time, time + 2]), None);
        }
        counter
    }

    #[test]
    fn counter_rollback_dates_the_snapshot_and_the_restore() {
        for (what, seen, snapshot) in [
            ("an earlier number", (1, 900), [10, 22]),
            ("a snapshot from before the run", (0, 0), [0, 12]),
            ("the same number with a new index", (3, 900), [30, 45]),
        ] {
            let mut counter = counted_to_three();
            counter.next_number(40);
            assert_eq!(counter.observe(seen, [40, 45]), Some((snapshot, [30, 45])), "{what}");
            let number = counter.next_number(50);
            assert_eq!(counter.observe((number, 901), [50, 52]), None, "{what}");
            assert_eq!(counter.observe((2, 950), [60, 62]), Some(([20, 32], [50, 62])), "{what}: a second restore");
        }
    }

    #[test]
    fn a_write_of_unknown_outcome_is_no_restore() {
        let mut counter = counted_to_three();
        let late = counter.next_number(40);
        assert_eq!(counter.observe((3, 30), [40, 45]), None);
        counter.next_number(50);
        assert_eq!(counter.observe((late, 48), [50, 55]), None);
    }
}
