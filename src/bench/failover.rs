//! `bench failover`: measures what callers observe while something else kills, stops or moves the leader.
//!
//! Each writer increments a counter in its own variable, with a check-and-set on the index of its previous write. An
//! acknowledged write that is lost or applied twice therefore makes the next one fail. After an unknown outcome, the
//! writer reads until it knows the result. Readers compare each value with what was acknowledged before the read began.
//! Each worker is a thread connected to one server, and never switches servers.
//!
//! The calls are those of `bench check`. Its checker is not used, because it needs a history, whose size limits the
//! length of a run, and counts lost writes only in lists. Here each reply is checked at once, in constant memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::bench::Bench;
use crate::bench::args::Workers;
use crate::bench::check::counter;
use crate::bench::check::worker::{self, Caller, PAUSE, UNLIMITED};
use crate::bench::report::{Latencies, Report};
use crate::client;
use crate::client::{Client, Settings};
use crate::console::Failure;
use crate::wire::body::var::Variable;

/// Time that a verifying read waits for a leader.
const SETTLE: Duration = Duration::from_secs(30);
/// Maximum number of distinct error texts reported.
const TEXTS_MAX: usize = 8;

/// Counts of the outcomes that workers observed.
#[derive(Debug, Default)]
struct Tally {
    done: u64,
    failed: u64,
    unknown: u64,
    /// Writes of unknown outcome that were found to be applied.
    applied: u64,
    lost: u64,
    doubled: u64,
    stale: u64,
    /// The longest time that one worker waited from one success to the next.
    longest: Duration,
    texts: BTreeMap<String, u64>,
}

impl Tally {
    fn add(&mut self, other: &Tally) {
        self.done += other.done;
        self.failed += other.failed;
        self.unknown += other.unknown;
        self.applied += other.applied;
        self.lost += other.lost;
        self.doubled += other.doubled;
        self.stale += other.stale;
        self.longest = self.longest.max(other.longest);
        for (text, count) in &other.texts {
            self.note(text, *count);
        }
    }

    fn note(&mut self, text: &str, count: u64) {
        if self.texts.len() < TEXTS_MAX || self.texts.contains_key(text) {
            *self.texts.entry(text.to_owned()).or_insert(0) += count;
        }
    }

    fn is_broken(&self) -> bool {
        self.lost + self.doubled + self.stale > 0
    }
}

/// State shared by all workers.
#[derive(Default)]
struct Shared {
    /// The last acknowledged count of each writer.
    acknowledged: Vec<AtomicUsize>,
    /// Time of the last acknowledged write of any writer, in nanoseconds since the start. `longest_without` is the
    /// longest gap between two such writes.
    last_write: AtomicU64,
    longest_without: AtomicU64,
    latencies: [Mutex<Latencies>; 2],
}

/// Index of the latencies of writes and of reads.
const WRITES: usize = 0;
const READS: usize = 1;

impl Shared {
    fn took(&self, what: usize, time: Duration) {
        if let Some(latencies) = self.latencies.get(what) {
            latencies.lock().unwrap_or_else(PoisonError::into_inner).record(time);
        }
    }

    fn write_acknowledged(&self, now: u64) {
        let before = self.last_write.fetch_max(now, Ordering::Relaxed);
        self.longest_without.fetch_max(now.saturating_sub(before), Ordering::Relaxed);
    }
}

/// Returns whether a write that failed with `error` may have been applied.
fn is_unknown(error: &client::Error) -> bool {
    !error.class().surely_not_applied()
}

/// One thread and its connection.
struct Worker<'a> {
    calls: worker::Worker,
    shared: &'a Shared,
    tally: Tally,
    since: Instant,
}

/// The count in a variable and the index of its write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Seen {
    count: usize,
    index: u64,
}

impl Worker<'_> {
    /// Records a successful call and the gap since the previous one.
    fn succeeded(&mut self, what: usize, began: Instant) {
        self.shared.took(what, began.elapsed());
        self.tally.done += 1;
        self.tally.longest = self.tally.longest.max(self.since.elapsed());
        self.since = Instant::now();
    }

    fn note_and_pause(&mut self, text: impl ToString) {
        self.tally.note(&text.to_string(), 1);
        thread::sleep(PAUSE);
    }

    /// Retries a read until it succeeds or [`SETTLE`] has passed.
    fn read_surely(&self, path: &str) -> Option<Seen> {
        let until = Instant::now() + SETTLE;
        loop {
            match counter::read(&self.calls, path) {
                Ok((count, index)) => return Some(Seen { count, index }),
                Err(_) if Instant::now() >= until => return None,
                Err(_) => thread::sleep(PAUSE),
            }
        }
    }

    /// Increments the counter until the run ends, then verifies its final value.
    fn count(&mut self, path: &str, nth: usize) {
        let mut chain = Chain::default();
        while !self.calls.is_over() {
            let (count, began) = (chain.next + 1, Instant::now());
            chain.next = count;
            match counter::write(&self.calls, path, count, chain.last.index) {
                Ok(Some(index)) => {
                    chain.acknowledged(Seen { count, index });
                    if let Some(slot) = self.shared.acknowledged.get(nth) {
                        slot.store(count, Ordering::Release);
                    }
                    self.shared.write_acknowledged(self.calls.shared.now());
                    self.succeeded(WRITES, began);
                }
                // Either an earlier write of unknown outcome was applied late, or this write was applied despite the
                // conflict.
                Ok(None) => {
                    let before = chain.last;
                    self.look(path, &mut chain);
                    if chain.last == before {
                        self.tally.failed += 1;
                        self.note_and_pause("conflict with a variable that has not changed");
                    }
                }
                Err(error) if !is_unknown(&error) => {
                    self.tally.failed += 1;
                    self.note_and_pause(Failure::Call(error));
                }
                Err(error) => {
                    self.tally.unknown += 1;
                    chain.unknown.insert(count);
                    self.note_and_pause(Failure::Call(error));
                    self.look(path, &mut chain);
                }
            }
        }
        self.look(path, &mut chain);
    }

    /// Reads the counter and compares it with the expected value.
    fn look(&mut self, path: &str, chain: &mut Chain) {
        match self.read_surely(path) {
            None => self.tally.note("a variable could not be read back", 1),
            Some(there) => match chain.found(there) {
                Verdict::Unchanged => {}
                Verdict::Applied => self.tally.applied += 1,
                Verdict::Lost => self.tally.lost += 1,
                Verdict::Doubled => self.tally.doubled += 1,
            },
        }
    }

    /// Reads the writers' variables in turn until the run ends, and counts stale reads.
    fn watch(&mut self, paths: &[String]) {
        for nth in (0..paths.len()).cycle() {
            let (Some(path), Some(slot)) = (paths.get(nth), self.shared.acknowledged.get(nth)) else { return };
            if self.calls.is_over() {
                return;
            }
            let (before, began) = (slot.load(Ordering::Acquire), Instant::now());
            match counter::read(&self.calls, path) {
                Ok((count, _)) => {
                    self.tally.stale += u64::from(count < before);
                    self.succeeded(READS, began);
                }
                Err(error) => {
                    self.tally.failed += 1;
                    self.note_and_pause(Failure::Call(error));
                }
            }
        }
    }
}

/// A writer's knowledge of its variable.
#[derive(Debug, Default)]
struct Chain {
    last: Seen,
    /// The count that was tried last.
    next: usize,
    /// Counts whose writes may still be applied.
    unknown: BTreeSet<usize>,
}

/// The result of comparing a variable with its last acknowledged value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Unchanged,
    /// A write of unknown outcome took place.
    Applied,
    /// An acknowledged write is missing.
    Lost,
    /// A write was applied twice, or a refused write was applied.
    Doubled,
}

impl Chain {
    /// Records a confirmed value. Earlier writes can no longer be applied, because they expect an older index.
    fn acknowledged(&mut self, seen: Seen) {
        self.last = seen;
        self.unknown.clear();
    }

    fn found(&mut self, there: Seen) -> Verdict {
        let verdict = if there == self.last {
            Verdict::Unchanged
        } else if there.count < self.last.count || there.index < self.last.index {
            Verdict::Lost
        } else if there.count == self.last.count {
            Verdict::Doubled
        } else if self.unknown.contains(&there.count) {
            Verdict::Applied
        } else {
            Verdict::Doubled
        };
        if verdict != Verdict::Unchanged {
            self.acknowledged(there);
        }
        verdict
    }
}

/// Runs `bench failover`. Returns the report and whether a guarantee was violated.
///
/// # Errors
/// Fails if a server is unreachable at the start.
pub(crate) fn run(bench: &Bench<'_>, params: &Workers) -> Result<(Report, bool), Failure> {
    let addresses: Vec<&str> = bench.context.settings.addresses();
    let run = worker::Shared::new(bench.context, format!("bench/failover/{}", std::process::id()), None);
    let paths: Vec<String> = (0..params.writers).map(|nth| format!("{}/{nth}", run.folder)).collect();
    let shared = Shared { acknowledged: paths.iter().map(|_| AtomicUsize::new(0)).collect(), ..Shared::default() };
    let worker = |nth: usize| {
        let address = addresses.get(nth % addresses.len().max(1)).copied().unwrap_or_default();
        let settings = Settings { address: address.to_owned(), ..bench.context.settings.clone() };
        let calls = worker::Worker::new(Caller::Library(Client::new(settings)), &run, nth, UNLIMITED);
        Worker { calls, shared: &shared, tally: Tally::default(), since: Instant::now() }
    };
    for (nth, path) in paths.iter().enumerate() {
        let read = counter::read(&worker(nth).calls, path).map_err(Failure::Call);
        read.map_err(|failure| Failure::Other(format!("before the beginning: {failure}")))?;
    }
    let start = bench.meter.read()?;
    let (mut writers, mut readers) = (Tally::default(), Tally::default());
    thread::scope(|scope| {
        let writing: Vec<_> = paths
            .iter()
            .enumerate()
            .map(|(nth, path)| {
                let mut worker = worker(nth);
                scope.spawn(move || {
                    worker.count(path, nth);
                    worker.tally
                })
            })
            .collect();
        let reading: Vec<_> = (0..params.readers)
            .map(|nth| {
                let (mut worker, paths) = (worker(nth), &paths);
                scope.spawn(move || {
                    worker.watch(paths);
                    worker.tally
                })
            })
            .collect();
        thread::sleep(params.duration);
        run.over.store(true, Ordering::Relaxed);
        // A thread that panicked has said so itself.
        writing.into_iter().filter_map(|thread| thread.join().ok()).for_each(|tally| writers.add(&tally));
        reading.into_iter().filter_map(|thread| thread.join().ok()).for_each(|tally| readers.add(&tally));
    });
    let usage = bench.meter.since(&start).ok();
    for (nth, path) in paths.iter().enumerate() {
        // After an error, the report already shows that the server is failing.
        let _ = worker(nth).calls.apply("delete", Variable { path: path.clone(), ..Variable::default() });
    }
    let mut report = report(bench, params, &shared, &writers, &readers);
    // A server that was killed meanwhile has no figures.
    if let Some(usage) = usage {
        report.generator(&usage);
    }
    Ok((report, writers.is_broken() || readers.is_broken()))
}

fn report(bench: &Bench<'_>, params: &Workers, shared: &Shared, writers: &Tally, readers: &Tally) -> Report {
    let mut report = bench.report("failover");
    report.parameter("writers", params.writers);
    report.parameter("readers", params.readers);
    report.parameter("duration", format!("{:?}", params.duration));
    for (text, count) in writers.texts.iter().chain(&readers.texts) {
        report.note(format!("{count} times: {text}"));
    }
    let millis = |time: Duration| time.as_secs_f64() * 1e3;
    for (what, tally, word) in [("writes", writers, "acknowledged"), ("reads", readers, "answered")] {
        report.row(&format!("{what}_{word}"), &format!("{what} {word}"), tally.done as f64, "");
        report.row(&format!("{what}_failed"), &format!("{what} failed"), tally.failed as f64, "");
        let key = format!("{what}_longest_gap_ms");
        report.row(&key, &format!("{what}: longest gap of one caller"), millis(tally.longest), "ms");
    }
    let without = Duration::from_nanos(shared.longest_without.load(Ordering::Relaxed));
    report.row("no_write_longest_ms", "longest time without any write", millis(without), "ms");
    report.row("writes_unknown", "writes of unknown outcome", writers.unknown as f64, "");
    report.row("writes_unknown_applied", "  of them applied", writers.applied as f64, "");
    report.row("writes_lost", "acknowledged writes lost", writers.lost as f64, "");
    report.row("writes_doubled", "writes applied twice", writers.doubled as f64, "");
    report.row("reads_stale", "reads older than what was acknowledged", readers.stale as f64, "");
    for (what, latencies) in ["writes", "reads"].iter().zip(&shared.latencies) {
        let latencies = latencies.lock().unwrap_or_else(PoisonError::into_inner);
        report.quantiles(&format!("{what}_latency"), &format!("{what} latency"), &latencies);
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(count: usize, index: u64) -> Seen {
        Seen { count, index }
    }

    #[test]
    fn chain_distinguishes_lost_from_duplicated_writes() {
        let chain = || Chain { last: at(5, 50), next: 7, unknown: BTreeSet::from([6]) };
        for (there, verdict) in [
            (at(5, 50), Verdict::Unchanged),
            (at(6, 51), Verdict::Applied),
            (at(4, 40), Verdict::Lost),
            (at(0, 0), Verdict::Lost),
            (at(6, 49), Verdict::Lost),
            (at(5, 52), Verdict::Doubled),
            (at(7, 52), Verdict::Doubled),
        ] {
            let mut chain = chain();
            assert_eq!(chain.found(there), verdict, "{there:?}");
            assert_eq!((chain.last, chain.found(there)), (there, Verdict::Unchanged), "it goes on from there");
        }
    }

    #[test]
    fn unknown_outcomes_are_distinguished_from_failures() {
        use client::Error;
        for (error, unknown) in [
            (Error::answered("No cluster leader"), false),
            (Error::answered("rpc error: outcome unknown: leader lost"), true),
            (Error::Connect { address: String::new(), cause: String::new() }, false),
            (Error::NotSent(String::new()), false),
            (Error::Broken(String::new()), true),
            (Error::Deadline { sent: false }, false),
            (Error::Deadline { sent: true }, true),
        ] {
            assert_eq!(is_unknown(&error), unknown, "{error:?}");
        }
    }
}
