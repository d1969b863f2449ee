//! Checks the blocking queries: a watcher's index never falls, and no watcher sleeps through a change.
//!
//! A fault may delay any reply, so a late reply counts only if the read probes show that the watcher's server answered
//! promptly for as long as the query lasted.

use std::collections::BTreeMap;

use crate::bench::check::history::{Consistency, Kind, Outcome, Record};
use crate::bench::check::restores::Restores;

/// Time for which a server may answer reads that follow a change without waking the watcher, in nanoseconds.
const WAKE_WITHIN_NS: u64 = 1_500_000_000;
/// Minimum number of reads in that time. A bench that was itself suspended has fewer.
const READS_MIN: usize = 4;
/// Duration of a read that is taken as the sign of a fault, in nanoseconds.
const SLOW_READ_NS: u64 = 500_000_000;

/// Counts of the blocking queries, and of the violations among them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WatchFindings {
    pub(crate) answered: u64,
    /// Queries whose answer differs from the one before.
    pub(crate) changed: u64,
    /// Queries that kept waiting after a change, or whose answer changed without a higher index.
    pub(crate) slept: u64,
    /// Queries whose index is below the one that they waited on.
    pub(crate) index_fell: u64,
}

/// The calls that tell when a watcher had to wake.
struct Evidence<'a> {
    /// The writes that can have taken effect, by path.
    writes: BTreeMap<&'a str, Vec<&'a Record>>,
    /// The calls of each read probe, ordered by their start.
    probes: BTreeMap<(&'a str, Consistency), Vec<&'a Record>>,
    restores: &'a Restores<'a>,
}

impl<'a> Evidence<'a> {
    fn new(records: &'a [Record], restores: &'a Restores<'a>) -> Evidence<'a> {
        let mut evidence = Evidence { writes: BTreeMap::new(), probes: BTreeMap::new(), restores };
        for record in records {
            if record.element().is_some() && record.outcome != Outcome::Fail {
                evidence.writes.entry(&record.key).or_default().push(record);
            } else if record.kind == Kind::Read && !record.server.is_empty() {
                evidence.probes.entry((&record.server, record.consistency)).or_default().push(record);
            }
        }
        evidence.probes.values_mut().for_each(|reads| reads.sort_by_key(|read| read.call_ns));
        evidence
    }

    /// Returns a time by which the watched variables had certainly changed after the index `base`.
    fn changed_by(&self, watch: &'a Record, base: u64, has_new_answer: bool) -> Option<u64> {
        let is_watched =
            |path: &str| if watch.kind == Kind::Watch { path == watch.key } else { path.starts_with(&watch.key) };
        let watched = self.writes.range(watch.key.as_str()..).take_while(|(path, _)| is_watched(path));
        let writes = watched.flat_map(|(_, writes)| writes);
        let written = writes.clone().filter(|write| write.index > base).map(|write| write.return_ns).min();
        if written.is_some() || !has_new_answer || writes.clone().any(|write| write.outcome == Outcome::Unknown) {
            return written;
        }
        // No write explains the new answer, so a restore does.
        let restores = self.restores.0.iter().filter(|restore| restore.call_ns <= watch.return_ns);
        restores.map(|restore| restore.return_ns).max()
    }

    /// Returns whether the server answered every read promptly during the query, and for too long after `changed_ns`.
    fn served_others(&self, watch: &'a Record, changed_ns: u64) -> bool {
        let reads = self.probes.get(&(watch.server.as_str(), watch.consistency)).map_or(&[][..], Vec::as_slice);
        let begin = reads.partition_point(|read| read.return_ns < watch.call_ns);
        let during = reads.iter().skip(begin).take_while(|read| read.call_ns <= watch.return_ns);
        let is_prompt = |read: &&Record| read.outcome == Outcome::Ok && read.return_ns - read.call_ns < SLOW_READ_NS;
        let starts = during.clone().map(|read| read.call_ns);
        let later: Vec<u64> = starts.filter(|start| *start >= changed_ns.max(watch.call_ns)).collect();
        let span = later.last().zip(later.first()).map_or(0, |(last, first)| last - first);
        span >= WAKE_WITHIN_NS && later.len() >= READS_MIN && during.clone().all(is_prompt)
    }
}

/// Checks the blocking queries of a history, and passes a description of each violation to `say`.
pub(crate) fn check(records: &[Record], restores: &Restores<'_>, say: &mut dyn FnMut(String)) -> WatchFindings {
    let mut watches: Vec<&Record> =
        records.iter().filter(|record| record.kind.is_of_watch() && record.outcome == Outcome::Ok).collect();
    watches.sort_by_key(|watch| (watch.process, watch.call_ns));
    let (evidence, mut findings) = (Evidence::new(records, restores), WatchFindings::default());
    for (before, watch) in watches.iter().zip(watches.iter().skip(1)) {
        let Some(base) = watch.base.filter(|_| (before.process, &before.key) == (watch.process, &watch.key)) else {
            continue;
        };
        let has_new_answer = watch.value != before.value;
        findings.answered += 1;
        findings.changed += u64::from(has_new_answer);
        let who = || format!("a watcher of {} at {}", watch.key, watch.server);
        if watch.index < base {
            findings.index_fell += 1;
            say(format!("{} got index {} after {base}", who(), watch.index));
        } else if watch.index == base && has_new_answer {
            findings.slept += 1;
            say(format!("{} got another answer with the same index {base}", who()));
        } else if let Some(changed_ns) = evidence.changed_by(watch, base, has_new_answer)
            && evidence.served_others(watch, changed_ns)
        {
            findings.slept += 1;
            say(format!("{} slept until {} ns through a change at {changed_ns} ns", who(), watch.return_ns));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::check::checker::check as check_history;

    const MS: u64 = 1_000_000;

    fn call(kind: Kind, key: &str, value: &str, times_ms: (u64, u64), index: u64) -> Record {
        let request = Record::new(0, kind, key, Some(value.to_owned()), times_ms.0 * MS);
        Record { return_ns: times_ms.1 * MS, outcome: Outcome::Ok, index, ..request }
    }

    fn at_server(record: Record) -> Record {
        Record { server: "s1".to_owned(), ..record }
    }

    /// Returns a read of `a` at index 5, and a blocking query from 10 ms to `until_ms` with this answer and index.
    fn watcher(kind: Kind, until_ms: u64, value: &str, index: u64) -> Vec<Record> {
        let blocking = Record { base: Some(5), ..call(kind, "a", value, (10, until_ms), index) };
        vec![at_server(call(kind, "a", "5", (0, 5), 5)), at_server(blocking)]
    }

    fn probes() -> Vec<Record> {
        (0..50).map(|nth| at_server(call(Kind::Read, "other", "", (nth * 100, nth * 100 + 1), 0))).collect()
    }

    fn write(key: &str, at_ms: u64) -> Vec<Record> {
        vec![call(Kind::Set, key, "e", (at_ms, at_ms + 1), 9)]
    }

    fn restore(at_ms: u64) -> Vec<Record> {
        vec![call(Kind::Restore, "counter", "", (at_ms, at_ms + 50), 0)]
    }

    /// Returns the counts of watchers that slept and of indexes that fell.
    fn violations(parts: &[Vec<Record>]) -> [u64; 2] {
        let findings = check_history(&parts.concat());
        let counts = [findings.watches.slept, findings.watches.index_fell];
        assert_eq!((findings.watches.answered, findings.is_broken()), (1, counts != [0; 2]));
        counts
    }

    // R2.34
    #[test]
    fn a_watcher_that_sleeps_or_whose_index_falls_is_found() {
        let (one, list) = (Kind::Watch, Kind::WatchList);
        for (what, parts, expected) in [
            ("a write", vec![watcher(one, 4000, "9", 9), write("a", 500), probes()], [1, 0]),
            ("a write that is never shown", vec![watcher(one, 4000, "5", 5), write("a", 500), probes()], [1, 0]),
            ("a write under the prefix", vec![watcher(list, 4000, "5 9", 9), write("ab", 500), probes()], [1, 0]),
            ("a restore", vec![watcher(one, 4000, "", 900), restore(500), probes()], [1, 0]),
            ("another answer with the same index", vec![watcher(list, 4000, "3", 5)], [1, 0]),
            ("a lower index", vec![watcher(one, 4000, "3", 3), restore(500)], [0, 1]),
        ] {
            assert_eq!(violations(&parts), expected, "{what}");
        }
    }

    #[test]
    fn watchers_that_wake_or_meet_a_fault_are_accepted() {
        let late = || watcher(Kind::Watch, 4000, "9", 9);
        let troubled = |change: fn(&mut Record)| {
            let mut probes = probes();
            change(&mut probes[1]);
            probes
        };
        let unknown = vec![Record { outcome: Outcome::Unknown, index: 0, ..write("a", 20).remove(0) }];
        let suspended = probes().into_iter().filter(|read| !(700 * MS..4000 * MS).contains(&read.call_ns)).collect();
        for (what, parts) in [
            ("it wakes", vec![watcher(Kind::Watch, 600, "9", 9), write("a", 500), probes()]),
            ("the write is late", vec![late(), write("a", 3900), restore(500), probes()]),
            ("a write of unknown outcome can be late", vec![late(), unknown, restore(500), probes()]),
            ("another variable changes", vec![watcher(Kind::Watch, 4000, "5", 5), write("ab", 500), probes()]),
            ("a restore changes nothing", vec![watcher(Kind::WatchList, 4000, "5", 900), restore(500), probes()]),
            ("a read fails", vec![late(), write("a", 500), troubled(|read| read.outcome = Outcome::Fail)]),
            ("a read is slow", vec![late(), write("a", 500), troubled(|read| read.return_ns += SLOW_READ_NS)]),
            ("the bench is suspended", vec![late(), write("a", 500), suspended]),
        ] {
            assert_eq!(violations(&parts), [0; 2], "{what}");
        }
    }
}
