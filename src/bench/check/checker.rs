//! Checks a history: counts the calls by outcome and finds consistency violations. The check depends only on the
//! history, so it also works on one written by another program.
//!
//! Each variable is checked separately. The guarantee is that its calls are linearizable ([`order`]); the other rules
//! classify a violation. [`indexes`], [`locks`], [`watches`] and [`outages`] check the indexes of all writes, the calls
//! on locks, the blocking queries and the servers' health reports.

use std::collections::{BTreeMap, BTreeSet};

use crate::bench::check::history::{Kind, Outcome, Record};
use crate::bench::check::locks::LockFindings;
use crate::bench::check::order::Order;
use crate::bench::check::outages::ServerFindings;
use crate::bench::check::restores::Restores;
use crate::bench::check::values::{Values, elements};
use crate::bench::check::watches::WatchFindings;
use crate::bench::check::{indexes, locks, order, outages, watches};

/// Maximum number of violations described in the report.
const EXAMPLES_MAX: usize = 8;

/// The result of checking a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// Calls of the writers and readers, excluding the final reads.
    pub(crate) calls: u64,
    pub(crate) writes: u64,
    pub(crate) reads: u64,
    /// Calls that definitely had no effect because of the cluster's state, including unanswered reads.
    pub(crate) failed: u64,
    /// Appends that were refused because another came first.
    pub(crate) conflicts: u64,
    pub(crate) unknown: u64,
    /// Writes of unknown outcome that a read observed.
    pub(crate) unknown_applied: u64,
    /// Calls that failed or have an unknown outcome, by error class.
    pub(crate) classes: BTreeMap<(Outcome, String), u64>,
    /// Longest time that one process waited from one success to the next.
    pub(crate) longest_gap_ns: u64,
    /// Time from the first request of the load to its last reply.
    pub(crate) span_ns: u64,
    pub(crate) keys: u64,
    /// Writes that were acknowledged or observed but are missing at the end.
    pub(crate) lost: u64,
    pub(crate) restores: u64,
    /// Writes that are missing at the end because a restore undid them. They do not count as lost.
    pub(crate) undone: u64,
    /// Writes whose index was given out before, or is below that of an earlier write.
    pub(crate) indexes_reused: u64,
    /// Writes that took place twice.
    pub(crate) doubled: u64,
    /// Reads that returned a value overwritten before the read began.
    pub(crate) stale: u64,
    /// Writes that were refused but took effect.
    pub(crate) refused_there: u64,
    /// Elements that were observed before, or without, being written.
    pub(crate) invented: u64,
    /// Variables whose calls are not linearizable.
    pub(crate) unordered: u64,
    /// Variables for which the search exceeded its budget.
    pub(crate) undecided: u64,
    /// Variables with acknowledged writes that nobody read afterwards.
    pub(crate) unread: u64,
    pub(crate) locks: LockFindings,
    pub(crate) watches: WatchFindings,
    pub(crate) servers: ServerFindings,
    /// Descriptions of the first findings.
    pub(crate) examples: Vec<String>,
}

impl Findings {
    /// Returns whether any guarantee was violated.
    pub(crate) fn is_broken(&self) -> bool {
        self.lost + self.doubled + self.stale + self.refused_there + self.invented + self.unordered > 0
            || self.indexes_reused + self.watches.slept + self.watches.index_fell > 0
            || self.locks.is_broken()
            || self.servers.unreported > 0
    }

    /// Returns whether every variable, and the health of every watched server, was fully checked.
    pub(crate) fn is_whole(&self) -> bool {
        self.undecided + self.unread + self.servers.unwatched == 0
    }

    fn say(&mut self, what: impl FnOnce() -> String) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(what());
        }
    }
}

/// Checks a history.
pub(crate) fn check(records: &[Record]) -> Findings {
    let mut findings = Findings::default();
    count(records, &mut findings);
    let restores = Restores::of(records);
    findings.restores = restores.0.len() as u64;
    let mut by_key: BTreeMap<&str, Vec<&Record>> = BTreeMap::new();
    for record in records.iter().filter(|record| record.kind.is_of_value()) {
        by_key.entry(&record.key).or_default().push(record);
    }
    for (key, records) in by_key {
        findings.keys += 1;
        rules(key, &records, &restores, &mut findings);
        match order::find(&records, &restores) {
            Order::Fits => {}
            Order::None(stuck) => {
                findings.unordered += 1;
                findings.say(|| format!("no order of the calls on {key} fits: {stuck}"));
            }
            Order::Undecided => {
                findings.undecided += 1;
                findings.say(|| format!("too many orders of the calls on {key} to look at"));
            }
        }
    }
    // Each subject has its own share of examples, so that a flood of one kind hides no other.
    let [mut of_indexes, mut of_locks, mut of_watches, mut of_servers] = [const { Vec::new() }; 4];
    findings.indexes_reused = indexes::check(records, &mut |text| keep_example(&mut of_indexes, text));
    findings.watches = watches::check(records, &restores, &mut |text| keep_example(&mut of_watches, text));
    findings.locks = locks::check(records, &restores, &mut |text| keep_example(&mut of_locks, text));
    findings.servers = outages::check(records, &mut |text| keep_example(&mut of_servers, text));
    findings.examples.extend([of_indexes, of_locks, of_watches, of_servers].into_iter().flatten());
    findings
}

fn keep_example(examples: &mut Vec<String>, text: String) {
    if examples.len() < EXAMPLES_MAX {
        examples.push(text);
    }
}

fn count(records: &[Record], into: &mut Findings) {
    let load = || records.iter().filter(|record| record.is_of_load());
    let begin = load().map(|record| record.call_ns).min().unwrap_or(0);
    let end = load().map(|record| record.return_ns).max().unwrap_or(0);
    into.span_ns = end.saturating_sub(begin);
    let mut processes: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    for record in load() {
        into.calls += 1;
        *if record.kind == Kind::Read { &mut into.reads } else { &mut into.writes } += 1;
        let successes = processes.entry(record.process).or_insert_with(|| vec![begin, end]);
        match record.outcome {
            // A conflict counts as a success: the server is available.
            _ if record.outcome == Outcome::Ok || record.is_conflict() => {
                into.conflicts += u64::from(record.is_conflict());
                successes.push(record.return_ns);
                continue;
            }
            Outcome::Unknown => into.unknown += 1,
            Outcome::Ok | Outcome::Fail => into.failed += 1,
        }
        *into.classes.entry((record.outcome, record.class.clone())).or_insert(0) += 1;
    }
    for mut successes in processes.into_values() {
        successes.sort_unstable();
        let gaps = successes.iter().zip(successes.iter().skip(1)).map(|(one, next)| next - one);
        into.longest_gap_ns = into.longest_gap_ns.max(gaps.max().unwrap_or(0));
    }
}

/// The calls on one variable, as the rules need them.
struct OfKey<'a> {
    key: &'a str,
    writers: BTreeMap<&'a str, &'a Record>,
    /// Successful reads, ordered by return time.
    reads: Vec<&'a Record>,
    /// The last linearizable read, if it began after every acknowledged write had returned.
    last: Option<&'a Record>,
    values: Values<'a, ()>,
    /// For each observed element, the return time of the first read that saw it.
    seen: BTreeMap<&'a str, u64>,
    restores: &'a Restores<'a>,
}

/// Checks the calls on one variable for each specific kind of violation.
fn rules(key: &str, records: &[&Record], restores: &Restores<'_>, into: &mut Findings) {
    let writers: BTreeMap<&str, &Record> =
        records.iter().filter_map(|record| Some((record.element()?, *record))).collect();
    let mut reads: Vec<&Record> =
        records.iter().filter(|one| one.kind == Kind::Read && one.outcome == Outcome::Ok).copied().collect();
    reads.sort_by_key(|read| read.return_ns);
    let acknowledged = writers.values().filter(|write| write.outcome == Outcome::Ok);
    let settled = acknowledged.map(|write| write.return_ns).max();
    let last = reads.iter().filter(|read| !read.allows_stale()).max_by_key(|read| read.call_ns).copied();
    let last = last.filter(|read| settled.is_none_or(|settled| read.call_ns >= settled));
    let mut values = Values::default();
    let mut seen = BTreeMap::new();
    for read in &reads {
        let value = read.value.as_deref().unwrap_or_default();
        for element in values.split(value).1 {
            seen.entry(element).or_insert(read.return_ns);
        }
        values.insert(value, ());
    }
    let of = OfKey { key, writers, reads, last, values, seen, restores };
    if settled.is_some() && of.last.is_none() {
        into.unread += 1;
        into.say(|| format!("{key} was not read after its last write"));
    }
    let unknown = of.seen.keys().filter_map(|element| of.writers.get(element));
    into.unknown_applied += unknown.filter(|write| write.outcome == Outcome::Unknown).count() as u64;
    refused_there(&of, into);
    invented(&of, into);
    doubled(&of, into);
    // If values overwrite each other, only the linearizability search can find a loss.
    let is_list = of.writers.values().all(|write| write.kind == Kind::Append);
    if is_list || of.writers.len() == 1 {
        lost(&of, into);
        stale(&of, into);
    }
}

fn refused_there(of: &OfKey<'_>, into: &mut Findings) {
    for (element, write) in &of.writers {
        if write.outcome == Outcome::Fail && of.seen.contains_key(element) && !of.restores.may_repeat(write) {
            into.refused_there += 1;
            into.say(|| format!("{element} was refused ({}) and is in {}", write.class, of.key));
        }
    }
}

fn invented(of: &OfKey<'_>, into: &mut Findings) {
    for (element, first) in &of.seen {
        if of.writers.get(element).is_none_or(|write| write.call_ns > *first) {
            into.invented += 1;
            into.say(|| format!("{element} was seen in {} before anybody wrote it", of.key));
        }
    }
}

fn doubled(of: &OfKey<'_>, into: &mut Findings) {
    let mut twice: BTreeMap<&str, String> = BTreeMap::new();
    let mut indexes: BTreeMap<&str, u64> = BTreeMap::new();
    let acknowledged = of.writers.values().filter(|write| write.outcome == Outcome::Ok);
    let write_indexes: BTreeSet<u64> = acknowledged.map(|write| write.index).collect();
    // A value that is a prefix of another is covered by the longer one.
    for value in of.values.last_ones() {
        let mut once = BTreeSet::new();
        for element in elements(value).filter(|element| !once.insert(*element)) {
            twice.entry(element).or_insert_with(|| format!("{element} is twice in {}", of.key));
        }
    }
    for read in &of.reads {
        let Some(newest) = read.elements().next_back() else { continue };
        // A restore gives a variable a new index.
        if of.writers.get(newest).is_some_and(|write| of.restores.may_separate(write, read)) {
            continue;
        }
        let known = *indexes.entry(read.value.as_deref().unwrap_or_default()).or_insert(read.index);
        // A value at the index of another write is misplaced, not duplicated.
        let is_misplaced = write_indexes.contains(&read.index);
        let written = of.writers.get(newest).filter(|write| write.outcome == Outcome::Ok && !is_misplaced);
        let written = written.map_or(read.index, |write| write.index);
        for other in [known, written] {
            if other != read.index {
                let words = || format!("{newest} was written to {} at {other} and at {}", of.key, read.index);
                twice.entry(newest).or_insert_with(words);
            }
        }
        let is_single = of.writers.len() == 1 && of.writers.contains_key(newest) && read.create_index > 0;
        if is_single && read.create_index != read.index {
            let words = || format!("{newest} was written to {} at {} and at {}", of.key, read.create_index, read.index);
            twice.entry(newest).or_insert_with(words);
        }
    }
    into.doubled += twice.len() as u64;
    for words in twice.into_values() {
        into.say(|| words);
    }
}

fn lost(of: &OfKey<'_>, into: &mut Findings) {
    let Some(last) = of.last else { return };
    let there: BTreeSet<&str> = last.elements().collect();
    for (element, write) in &of.writers {
        // A write of unknown outcome may be applied, and seen by a stale read, after the last read.
        let was_seen = of.seen.get(element).is_some_and(|first| *first <= last.call_ns);
        let was_there = write.outcome == Outcome::Ok || was_seen;
        if !was_there || there.contains(element) {
            continue;
        }
        if of.restores.may_undo(write) {
            into.undone += 1;
        } else {
            into.lost += 1;
            into.say(|| format!("{element}, written to {} at index {}, is not there in the end", of.key, write.index));
        }
    }
}

/// Counts linearizable reads whose index is below one returned before the read began, unless that later write is lost
/// or undone.
fn stale(of: &OfKey<'_>, into: &mut Findings) {
    let Some(last) = of.last else { return };
    let writes = of.writers.values().filter(|write| write.outcome == Outcome::Ok).copied();
    let reads = || of.reads.iter().copied().filter(|read| !read.allows_stale());
    let stays = |one: &&Record| one.index <= last.index && !of.restores.may_undo(one);
    let mut replies: Vec<(u64, u64)> =
        writes.chain(reads()).filter(stays).map(|one| (one.return_ns, one.index)).collect();
    replies.sort_unstable();
    let mut highest = 0;
    for (_, index) in &mut replies {
        highest = highest.max(*index);
        *index = highest;
    }
    for read in reads() {
        let before = replies.partition_point(|(at, _)| *at < read.call_ns);
        let least = before.checked_sub(1).and_then(|at| replies.get(at)).map_or(0, |(_, index)| *index);
        if read.index < least {
            into.stale += 1;
            into.say(|| {
                let by = match read.server.as_str() {
                    "" => format!("by process {}", read.process),
                    server => format!("({}) at {server}", read.consistency.word()),
                };
                format!("a read of {} {by} saw index {}, and {least} was told before", of.key, read.index)
            });
        }
    }
}
