//! Tests of histories with a restore. Unless a test says otherwise, the snapshot is taken between the times 10 and 14,
//! and restored between 30 and 34.

use super::{append, found, probe, read, record, refused, set, unknown};
use crate::bench::check::checker::check;
use crate::bench::check::history::{CONFLICT, Consistency, Kind, Record};

fn restore() -> Record {
    Record { snapshot_ns: [10, 14], ..record(Kind::Restore, "counter", None, (30, 34), 0) }
}

/// An append that the snapshot contains.
fn saved() -> Record {
    append("a", 0, (1, 2), 5)
}

/// An append that the restore undoes.
fn undone() -> Record {
    append("b", 5, (20, 21), 6)
}

fn last(value: &str, index: u64) -> Record {
    read("list", value, (90, 91), index)
}

// R2.34
#[test]
fn the_writes_that_a_restore_undoes_are_excused() {
    let stale = |value, index| probe(Consistency::Stale, read("list", value, (40, 41), index));
    let again = Record { call_ns: 60, return_ns: 64, ..restore() };
    let forward = Record { snapshot_ns: [24, 26], ..again.clone() };
    for (what, calls, count) in [
        ("a list goes back", vec![saved(), undone(), last("a", 900)], 1),
        ("a variable disappears", vec![set("a", (20, 21), 5), read("one", "", (40, 41), 0)], 1),
        ("a variable keeps its index", vec![saved(), last("a", 5)], 0),
        ("a variable gets a new index", vec![set("a", (1, 2), 5), read("one", "a", (40, 41), 900)], 0),
        ("a write during the snapshot stays", vec![saved(), append("b", 5, (11, 12), 6), last("a b", 6)], 0),
        ("a write during the snapshot goes", vec![saved(), append("b", 5, (11, 12), 6), last("a", 900)], 1),
        ("a stale read lags", vec![saved(), undone(), stale("a b", 6), last("a", 900)], 1),
        (
            "the list grows again",
            vec![
                saved(),
                undone(),
                refused(append("c", 6, (31, 32), 0), CONFLICT),
                read("list", "a", (33, 35), 900),
                append("d", 900, (40, 41), 901),
                last("a d", 901),
            ],
            1,
        ),
        (
            "the list is created again",
            vec![
                append("a", 0, (20, 21), 5),
                read("list", "", (40, 41), 0),
                append("b", 0, (42, 43), 901),
                last("b", 901),
            ],
            1,
        ),
        (
            "a write of unknown outcome is saved",
            vec![unknown(saved()), stale("a", 900), read("list", "a", (3, 4), 5), undone(), last("a", 900)],
            1,
        ),
        ("the snapshot is restored twice", vec![saved(), undone(), again, last("a", 950)], 1),
        ("a second restore brings a write back", vec![saved(), undone(), forward, last("a b", 950)], 0),
    ] {
        let findings = check(&[calls, vec![restore()]].concat());
        assert!(!findings.is_broken() && findings.is_whole(), "{what}: {:?}", findings.examples);
        assert_eq!(findings.undone, count, "{what}");
    }
    assert_eq!(check(&[saved(), undone(), last("a", 900)]).lost, 1, "without the record of a restore");
}

// R2.34
#[test]
fn a_restore_excuses_nothing_else() {
    let (lost, doubled, unordered) = ([1, 0, 0, 0, 0, 1], [0, 1, 0, 0, 0, 1], [0, 0, 0, 0, 0, 1]);
    let at = |value, time: u64, index| read("list", value, (time, time + 1), index);
    for (what, calls, expected) in [
        ("a write before the snapshot is lost", vec![saved(), last("", 0)], lost),
        ("a write after the restore is lost", vec![saved(), append("b", 5, (40, 41), 901), last("a", 5)], lost),
        ("a write after the snapshot stays", vec![saved(), undone(), last("a b", 6)], unordered),
        ("a write vanishes early", vec![saved(), undone(), at("a", 24, 900), last("a", 900)], doubled),
        ("a write vanishes late", vec![saved(), undone(), at("a b", 40, 6), last("a", 900)], unordered),
        ("the index goes back", vec![saved(), undone(), last("a", 5)], unordered),
        ("the index changes twice", vec![saved(), undone(), at("a", 40, 900), last("a", 901)], unordered),
    ] {
        let findings = check(&[calls, vec![restore()]].concat());
        assert_eq!(found(&findings), expected, "{what}: {:?}", findings.examples);
    }
}

#[test]
fn only_a_new_cluster_may_apply_a_write_of_a_session_again() {
    let calls = [set("a", (20, 40), 901), read("one", "a", (22, 23), 5), read("one", "a", (50, 51), 901)];
    for new_cluster in [false, true] {
        let findings = check(&[&calls[..], &[Record { new_cluster, ..restore() }]].concat());
        assert_eq!(findings.is_broken(), !new_cluster, "{:?}", findings.examples);
    }
}

#[test]
fn many_restores_of_vaguely_dated_snapshots_are_accepted() {
    // Each round appends 20 elements, and a restore then removes all but the first.
    let (mut history, mut kept) = (Vec::new(), Vec::new());
    for round in 0..40 {
        let start = 1000 * round;
        for nth in 1..=20 {
            let base = if round == 0 && nth == 1 { 0 } else { start + nth - 1 };
            history.push(append(
                &format!("{round}-{nth}"),
                base,
                (start + 10 * nth, start + 10 * nth + 1),
                start + nth,
            ));
        }
        kept.push(format!("{round}-1"));
        let restore = record(Kind::Restore, "counter", None, (start + 500, start + 510), 0);
        history.push(Record { snapshot_ns: [start + 5, start + 400], ..restore });
        history.push(read("list", &kept.join(" "), (start + 600, start + 601), start + 1000));
    }
    let findings = check(&history);
    assert!(!findings.is_broken() && findings.is_whole(), "{:?}", findings.examples);
    assert_eq!(findings.undone, 40 * 19);
}
