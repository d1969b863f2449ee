//! Tests of the history checker, with injected violations and with histories from a correct model.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::checker::{Findings, check};
use super::history::{CONFLICT, Consistency, Kind, Outcome, Record};
use crate::base::rng::Rng;

mod restores;

fn record(kind: Kind, key: &str, value: Option<&str>, times: (u64, u64), index: u64) -> Record {
    let request = Record::new(0, kind, key, value.map(str::to_owned), times.0);
    Record { return_ns: times.1, outcome: Outcome::Ok, index, ..request }
}

fn append(element: &str, base: u64, times: (u64, u64), index: u64) -> Record {
    Record { base: Some(base), ..record(Kind::Append, "list", Some(element), times, index) }
}

fn set(element: &str, times: (u64, u64), index: u64) -> Record {
    record(Kind::Set, "one", Some(element), times, index)
}

fn read(key: &str, value: &str, times: (u64, u64), index: u64) -> Record {
    let value = (!value.is_empty()).then_some(value);
    Record { create_index: index.min(5), ..record(Kind::Read, key, value, times, index) }
}

fn unknown(write: Record) -> Record {
    Record { outcome: Outcome::Unknown, index: 0, class: "broken".to_owned(), ..write }
}

fn refused(write: Record, class: &str) -> Record {
    Record { outcome: Outcome::Fail, index: 0, class: class.to_owned(), ..write }
}

/// Lost, doubled, stale, refused and there, invented, variables without an order.
fn found(findings: &Findings) -> [u64; 6] {
    [findings.lost, findings.doubled, findings.stale, findings.refused_there, findings.invented, findings.unordered]
}

// R2.34: what is right is accepted, with unknown outcomes either way.
#[test]
fn correct_histories_are_accepted() {
    let a = || append("a", 0, (1, 2), 5);
    for history in [
        vec![],
        vec![read("list", "", (0, 1), 0), a(), read("list", "a", (3, 4), 5)],
        // At the same time, either order.
        vec![append("a", 0, (1, 6), 5), read("list", "", (2, 3), 0), read("list", "a", (7, 8), 5)],
        vec![append("a", 0, (1, 6), 5), read("list", "a", (2, 3), 5), read("list", "a", (7, 8), 5)],
        // Another came first.
        vec![a(), refused(append("b", 0, (3, 4), 0), CONFLICT), read("list", "a", (5, 6), 5)],
        // Unknown: never, at once, late; one after the other.
        vec![a(), unknown(append("b", 5, (3, 4), 0)), read("list", "a", (5, 6), 5)],
        vec![a(), unknown(append("b", 5, (3, 4), 0)), read("list", "a b", (5, 6), 9)],
        vec![a(), unknown(append("b", 5, (3, 4), 0)), read("list", "a", (5, 6), 5), read("list", "a b", (7, 8), 9)],
        vec![
            a(),
            unknown(append("b", 5, (3, 4), 0)),
            unknown(append("c", 5, (3, 4), 0)),
            read("list", "a c", (7, 8), 9),
        ],
        vec![a(), refused(append("b", 5, (3, 4), 0), "not-leader"), read("list", "a", (5, 6), 5)],
        vec![set("a", (1, 2), 5), read("one", "a", (3, 4), 5)],
        vec![unknown(set("a", (1, 2), 0)), read("one", "", (3, 4), 0), read("one", "a", (5, 6), 5)],
    ] {
        let findings = check(&history);
        assert_eq!(found(&findings), [0; 6], "{:?}", findings.examples);
        assert!(!findings.is_broken() && findings.is_whole());
    }
}

// R2.34: each kind of violation is reported by its name.
#[test]
fn injected_violations_are_found() {
    let (a, b) = (|| append("a", 0, (1, 2), 5), || append("b", 5, (3, 4), 6));
    for (history, expected) in [
        // Lost, when it was acknowledged and when it was only seen.
        (vec![a(), b(), read("list", "a", (5, 6), 5)], [1, 0, 0, 0, 0, 1]),
        (vec![set("a", (1, 2), 5), read("one", "", (3, 4), 0)], [1, 0, 0, 0, 0, 1]),
        (
            vec![a(), unknown(append("b", 5, (3, 4), 0)), read("list", "a b", (5, 6), 6), read("list", "a", (7, 8), 5)],
            [1, 0, 0, 0, 0, 1],
        ),
        // Doubled: twice there, or there once by two writes.
        (vec![a(), b(), read("list", "a b b", (5, 6), 7)], [0, 1, 0, 0, 0, 1]),
        (vec![set("a", (1, 2), 5), read("one", "a", (3, 4), 6)], [0, 1, 0, 0, 0, 1]),
        (vec![unknown(set("a", (1, 2), 0)), read("one", "a", (3, 4), 6)], [0, 1, 0, 0, 0, 0]),
        (
            vec![unknown(append("a", 0, (1, 2), 0)), read("list", "a", (3, 4), 5), read("list", "a", (5, 6), 8)],
            [0, 1, 0, 0, 0, 1],
        ),
        // A stale read, of what was acknowledged and of what another has seen.
        (vec![a(), b(), read("list", "a", (5, 6), 5), read("list", "a b", (7, 8), 6)], [0, 0, 1, 0, 0, 1]),
        (
            vec![
                append("a", 0, (1, 9), 5),
                read("list", "a", (2, 3), 5),
                read("list", "", (4, 5), 0),
                read("list", "a", (10, 11), 5),
            ],
            [0, 0, 1, 0, 0, 1],
        ),
        // Refused, and there all the same; also when it was tried twice, and the second try came second.
        (vec![refused(a(), "not-leader"), read("list", "a", (5, 6), 5)], [0, 0, 0, 1, 0, 1]),
        (vec![refused(a(), CONFLICT), read("list", "a", (5, 6), 5)], [0, 0, 0, 1, 0, 1]),
        // In another order than they were acknowledged.
        (vec![a(), b(), read("list", "b a", (5, 6), 6)], [0, 0, 0, 0, 0, 1]),
        (vec![a(), append("b", 5, (1, 2), 4), read("list", "a b", (5, 6), 4)], [0, 0, 0, 0, 0, 1]),
        // Nobody wrote it, or only later.
        (vec![a(), read("list", "a z", (5, 6), 6)], [0, 0, 0, 0, 1, 1]),
        (
            vec![read("list", "a", (0, 1), 5), append("a", 0, (2, 3), 5), read("list", "a", (4, 5), 5)],
            [0, 0, 0, 0, 1, 1],
        ),
        // Accepted although another had been.
        (vec![a(), append("b", 0, (3, 4), 6), read("list", "a b", (5, 6), 6)], [0, 0, 0, 0, 0, 1]),
        // Refused although nothing had changed.
        (vec![a(), refused(append("b", 5, (3, 4), 0), CONFLICT), read("list", "a", (5, 6), 5)], [0, 0, 0, 0, 0, 1]),
    ] {
        let findings = check(&history);
        assert_eq!(found(&findings), expected, "{:?} of {history:?}", findings.examples);
        assert!(findings.is_broken());
    }
}

fn probe(consistency: Consistency, read: Record) -> Record {
    Record { consistency, server: "s2:4647".to_owned(), ..read }
}

// R2.34
#[test]
fn each_kind_of_read_is_checked_against_its_own_guarantee() {
    let (a, b) = (|| append("a", 0, (1, 2), 5), || append("b", 5, (3, 4), 6));
    let last = || read("list", "a b", (20, 21), 6);
    for (value, index) in [("", 0), ("a", 5)] {
        for consistency in Consistency::ALL {
            let findings = check(&[a(), b(), probe(consistency, read("list", value, (5, 6), index)), last()]);
            let violations = u64::from(consistency != Consistency::Stale);
            assert_eq!(
                found(&findings),
                [0, 0, violations, 0, 0, violations],
                "{consistency:?} {:?}",
                findings.examples
            );
            assert_eq!(findings.examples.iter().any(|text| text.contains("at s2:4647")), violations == 1);
            assert_eq!(findings.calls, 3, "a probe is not a call of the load");
        }
    }
}

// R2.34
#[test]
fn a_stale_read_returns_a_committed_state_of_any_age() {
    let (a, b) = (|| append("a", 0, (1, 2), 5), || append("b", 5, (3, 4), 6));
    let stale = |value, times, index| probe(Consistency::Stale, read("list", value, times, index));
    let (only_a, both) = (|times| read("list", "a", times, 5), || read("list", "a b", (20, 21), 6));
    for (history, expected) in [
        // Stale reads may go backwards, and a follower may apply an entry before the leader does.
        (vec![a(), b(), stale("a b", (5, 6), 6), stale("", (7, 8), 0), both()], [0; 6]),
        (vec![a(), append("b", 5, (3, 9), 6), stale("a b", (4, 5), 6), only_a((6, 7)), both()], [0; 6]),
        (vec![a(), unknown(b()), stale("a b", (5, 6), 6), both()], [0; 6]),
        (vec![a(), unknown(b()), only_a((5, 6)), stale("a b", (7, 8), 6)], [0; 6]),
        // The entry was not committed, was refused, or was not sent yet.
        (vec![a(), unknown(b()), stale("a b", (5, 6), 6), only_a((7, 8))], [1, 0, 0, 0, 0, 0]),
        (vec![a(), refused(b(), "not-leader"), stale("a b", (5, 6), 6), only_a((7, 8))], [1, 0, 0, 1, 0, 1]),
        (vec![a(), b(), stale("a b", (1, 2), 6), both()], [0, 0, 0, 0, 1, 0]),
        // The variable never had this state.
        (vec![a(), b(), stale("b", (5, 6), 6), both()], [0, 0, 0, 0, 0, 1]),
        (vec![a(), b(), stale("a", (5, 6), 6), both()], [0, 0, 0, 0, 0, 1]),
    ] {
        let findings = check(&history);
        assert_eq!(found(&findings), expected, "{:?} of {history:?}", findings.examples);
        assert!(findings.is_whole());
    }
    assert_eq!(check(&[a(), stale("a", (3, 4), 5)]).unread, 1, "a stale read does not prove that a write survived");
}

#[test]
fn unread_write_leaves_the_check_incomplete() {
    let findings = check(&[append("a", 0, (1, 4), 5), read("list", "a", (2, 3), 5)]);
    assert_eq!((findings.unread, findings.is_broken(), findings.is_whole()), (1, false, false));
}

#[test]
fn calls_gaps_and_classes_are_counted() {
    let second = 1_000_000_000;
    let history = [
        append("a", 0, (second, second + 1), 5),
        refused(append("b", 5, (second, 2 * second), 0), "not-sent"),
        refused(append("c", 5, (2 * second, 2 * second), 0), CONFLICT),
        unknown(append("d", 5, (2 * second, 3 * second), 0)),
        read("list", "a d", (4 * second, 5 * second), 6),
        Record { is_final: true, ..read("list", "a d", (9 * second, 9 * second), 6) },
    ];
    let findings = check(&history);
    assert_eq!((findings.calls, findings.writes, findings.reads), (5, 4, 1));
    assert_eq!((findings.failed, findings.conflicts, findings.unknown, findings.unknown_applied), (1, 1, 1, 1));
    assert_eq!((findings.span_ns, findings.longest_gap_ns), (4 * second, 3 * second));
    let classes = [((Outcome::Fail, "not-sent".to_owned()), 1), ((Outcome::Unknown, "broken".to_owned()), 1)];
    assert_eq!(findings.classes, BTreeMap::from(classes));
}

/// A model of a correct cluster whose callers do not always get a reply.
struct Model {
    rng: Rng,
    now: u64,
    index: u64,
    /// Create index, modify index, elements.
    vars: BTreeMap<String, (u64, u64, String)>,
    /// Writes that may yet be applied.
    late: Vec<Record>,
    records: Vec<Record>,
    troubled: u64,
}

impl Model {
    fn apply(&mut self, write: &Record) -> Option<u64> {
        let known = self.vars.get(&write.key).cloned().unwrap_or_default();
        if write.base.is_some_and(|base| base != known.1) {
            return None;
        }
        self.index += 1 + self.rng.below(3);
        let element = write.value.clone().unwrap();
        let list = if known.2.is_empty() { element } else { format!("{} {element}", known.2) };
        let created = if known.0 == 0 { self.index } else { known.0 };
        self.vars.insert(write.key.clone(), (created, self.index, list));
        Some(self.index)
    }

    fn see(&self, read: &mut Record) {
        if let Some((created, index, list)) = self.vars.get(&read.key) {
            (read.create_index, read.index, read.value) = (*created, *index, Some(list.clone()));
        }
        read.outcome = Outcome::Ok;
    }

    /// The moment at which a call takes effect.
    fn effect(&mut self, call: &mut Record) {
        if call.kind == Kind::Read {
            return self.see(call);
        }
        match self.rng.below(100) {
            draw if draw < self.troubled => {
                *call = unknown(call.clone());
                match self.rng.below(3) {
                    0 => drop(self.apply(call)),
                    1 => self.late.push(call.clone()),
                    _ => {}
                }
            }
            draw if draw < 2 * self.troubled => *call = refused(call.clone(), "not-leader"),
            _ => match self.apply(call) {
                Some(index) => (call.index, call.outcome) = (index, Outcome::Ok),
                None => *call = refused(call.clone(), CONFLICT),
            },
        }
    }

    /// Runs `calls` calls of 4 processes on some lists and variables, then reads all back.
    fn run(seed: u64, calls: u64, lists: u64, troubled: u64) -> Vec<Record> {
        let rng = Rng::from_seed(seed);
        let (vars, late, records) = (BTreeMap::new(), Vec::new(), Vec::new());
        let mut model = Model { rng, now: 0, index: 1, vars, late, records, troubled };
        // Of each process its call, whether it took effect, and the indexes that it knows.
        let mut processes: [Process; 4] = Default::default();
        let mut begun = 0;
        while begun < calls || processes.iter().any(|(call, _)| call.is_some()) {
            model.now += 1;
            if model.rng.chance(1, 20) && !model.late.is_empty() {
                let write = model.late.swap_remove(0);
                model.apply(&write);
            }
            let nth = model.rng.below(4);
            let (call, known) = &mut processes[nth as usize];
            match call.take() {
                Some((mut one, false)) => {
                    model.effect(&mut one);
                    *call = Some((one, true));
                }
                Some((mut one, true)) => {
                    one.return_ns = model.now;
                    if one.outcome == Outcome::Ok {
                        known.insert(one.key.clone(), one.index);
                    }
                    model.records.push(one);
                }
                None if begun < calls => {
                    begun += 1;
                    let list = format!("list{}", model.rng.below(lists));
                    let element = format!("{nth}.{begun}");
                    let mut one = match model.rng.below(3) {
                        0 => record(Kind::Set, &format!("set{element}"), Some(&element), (model.now, 0), 0),
                        1 => record(Kind::Read, &list, None, (model.now, 0), 0),
                        _ => {
                            let base = Some(known.get(&list).copied().unwrap_or(0));
                            Record { base, ..record(Kind::Append, &list, Some(&element), (model.now, 0), 0) }
                        }
                    };
                    one.process = nth as u32;
                    *call = Some((one, false));
                }
                None => {}
            }
        }
        let keys: std::collections::BTreeSet<String> = model.records.iter().map(|one| one.key.clone()).collect();
        for key in keys {
            model.now += 1;
            let mut last = Record { is_final: true, ..record(Kind::Read, &key, None, (model.now, model.now), 0) };
            model.see(&mut last);
            model.records.push(last);
        }
        model.records
    }
}

/// Injects a violation into a history. Returns false if the history has no suitable call.
fn mutate(records: &mut [Record], how: usize) -> bool {
    let there: Vec<String> =
        records.iter().filter(|one| one.is_final).flat_map(|one| one.elements().map(str::to_owned)).collect();
    let Some(at) = records.iter().position(|one| {
        one.outcome == Outcome::Ok && one.element().is_some_and(|element| there.iter().any(|other| other == element))
    }) else {
        return false;
    };
    let (key, element, returned) = (records[at].key.clone(), records[at].value.clone().unwrap(), records[at].return_ns);
    let reads = records.iter_mut().filter(|one| one.kind == Kind::Read && one.key == key && one.value.is_some());
    let edit = |read: &mut Record, to: &dyn Fn(&str) -> Vec<String>| {
        let list: Vec<String> = read.elements().flat_map(to).collect();
        read.value = (!list.is_empty()).then(|| list.join(" "));
    };
    match how {
        0 => reads.for_each(|read| edit(read, &|one| if one == element { vec![] } else { vec![one.to_owned()] })),
        1 => reads.for_each(|read| edit(read, &|one| vec![one.to_owned(); 1 + usize::from(one == element)])),
        2 => {
            let late = reads.filter(|read| !read.is_final && read.call_ns > returned).last();
            let Some(late) = late else { return false };
            (late.value, late.index, late.create_index) = (None, 0, 0);
        }
        3 => records[at] = refused(records[at].clone(), "refused"),
        _ => {
            let mut any = false;
            for read in reads.filter(|read| read.elements().count() > 1) {
                let mut list: Vec<&str> = read.elements().collect();
                list.swap(0, 1);
                read.value = Some(list.join(" "));
                any = true;
            }
            return any;
        }
    }
    true
}

/// The call that a process is in, with whether it will be answered, and what it has seen.
type Process = (Option<(Record, bool)>, BTreeMap<String, u64>);

proptest! {
    // R2.34: every history of a correct cluster is accepted, and each mutant of that history is caught.
    #[test]
    fn model_histories_pass_and_their_mutants_fail(seed: u64, calls in 1u64..150, lists in 1u64..4) {
        let records = Model::run(seed, calls, lists, 10);
        let findings = check(&records);
        prop_assert_eq!(found(&findings), [0; 6], "{:?} of {:#?}", findings.examples, records);
        prop_assert!(findings.is_whole());
        for how in 0..5 {
            let mut harmed = records.clone();
            if mutate(&mut harmed, how) {
                let found = found(&check(&harmed));
                // A reordering has no figure of its own.
                let figure = if how == 4 { 5 } else { how };
                prop_assert!(found[figure] > 0, "harm {} gave {:?}", how, found);
            }
        }
    }
}

proptest! {
    // Any read of a correct history may be repeated later as a stale read.
    #[test]
    fn late_copies_of_reads_are_accepted_as_stale_reads(seed: u64, calls in 1u64..150, lag in 0u64..500) {
        let mut records = Model::run(seed, calls, 2, 10);
        let late = |read: &Record| Record { call_ns: read.call_ns + lag, return_ns: read.return_ns + lag, ..read.clone() };
        let reads = records.iter().filter(|one| one.kind == Kind::Read);
        let copies: Vec<Record> = reads.map(|read| probe(Consistency::Stale, late(read))).collect();
        records.extend(copies);
        let findings = check(&records);
        prop_assert!(!findings.is_broken() && findings.is_whole(), "{:?}", findings.examples);
    }
}

#[test]
fn history_of_a_hundred_thousand_calls_is_checked() {
    let records = Model::run(7, 100_000, 40, 5);
    let findings = check(&records);
    assert_eq!((findings.calls, found(&findings)), (100_000, [0; 6]), "{:?}", findings.examples);
    assert!(findings.is_whole() && findings.unknown > 1000);
}

#[test]
fn history_with_too_many_orderings_is_undecided() {
    // Any of these writes may be there or not, in any order, and what is read fits none of them.
    let mut history: Vec<Record> =
        (0..40).map(|nth| unknown(Record { base: None, ..append(&format!("e{nth}"), 0, (1, 2), 0) })).collect();
    let all: Vec<String> = (0..40).map(|nth| format!("e{nth}")).collect();
    history.push(read("list", &format!("{} e0", all.join(" ")), (3, 4), 99));
    history.push(refused(append("x", 1, (1, 9), 0), CONFLICT));
    assert_eq!(check(&history).undecided, 1);
}
