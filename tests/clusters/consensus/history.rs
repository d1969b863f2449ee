//! Tests of the rig's history checker: a sound history passes, and each mutant is reported as its kind of violation.

use crate::rig::cluster::history::{History, Outcome, Read, Verdict, Write};

const SECOND: u64 = 1_000_000_000;

fn write(number: u64, begin: u64, end: u64, outcome: Outcome) -> Write {
    Write { path: "v".to_owned(), number, begin, end, outcome }
}

fn read(number: u64, modify_index: u64, begin: u64, end: u64) -> Read {
    Read { path: "v".to_owned(), number, modify_index, index: modify_index, begin, end, waited: None }
}

fn waited(read: Read, index: u64) -> Read {
    Read { waited: Some(index), ..read }
}

/// Three writes, acknowledged at indexes 10, 20 and 30, at 1 s, 2 s and 3 s.
fn sound() -> History {
    let writes = (1..=3).map(|n| write(n, n * SECOND - 10, n * SECOND, Outcome::Done(n * 10)));
    let reads = vec![
        read(0, 0, 5, 6),
        read(1, 10, SECOND + 1, SECOND + 2),
        // While the second was under way both are right, in this order.
        read(1, 10, 2 * SECOND - 9, 2 * SECOND - 8),
        read(2, 20, 2 * SECOND - 5, 2 * SECOND - 4),
        waited(read(2, 20, SECOND + 1, 2 * SECOND), 10),
        waited(read(3, 30, 2 * SECOND + 1, 3 * SECOND + 1), 20),
        read(3, 30, 4 * SECOND, 4 * SECOND + 1),
    ];
    History { writes: writes.collect(), reads }
}

fn checked(mutate: impl FnOnce(&mut History)) -> Verdict {
    let mut history = sound();
    mutate(&mut history);
    history.check()
}

#[test]
fn a_sound_history_is_clean() {
    let verdict = checked(|_| {});
    assert!(verdict.is_clean(), "{verdict:?}");
    verdict.assert_clean();
    // What nobody knows of may be seen or not, and a refused write is not seen.
    for seen in [3, 4] {
        let verdict = checked(|history| {
            history.writes.push(write(4, 5 * SECOND, 6 * SECOND, Outcome::Unknown));
            history.reads.push(read(seen, if seen == 3 { 30 } else { 40 }, 7 * SECOND, 7 * SECOND + 1));
        });
        assert!(verdict.is_clean(), "{seen}: {verdict:?}");
    }
}

#[test]
fn a_lost_write_is_found() {
    let verdict = checked(|history| history.reads.push(read(2, 20, 9 * SECOND, 9 * SECOND + 1)));
    assert_eq!((verdict.lost.len(), verdict.stale.len()), (1, 1), "{verdict:?}");
}

#[test]
fn a_stale_read_is_found() {
    let verdict = checked(|history| history.reads.insert(3, read(1, 10, 2 * SECOND + 5, 2 * SECOND + 6)));
    assert_eq!((verdict.stale.len(), verdict.lost.len()), (1, 0), "{verdict:?}");
}

#[test]
fn reads_that_go_back_are_found() {
    // Both lie within the write, and still the second forgets what the first has shown.
    let verdict = checked(|history| {
        history.writes.push(write(4, 5 * SECOND, 6 * SECOND, Outcome::Done(40)));
        history.reads.push(read(4, 40, 5 * SECOND + 1, 5 * SECOND + 2));
        history.reads.push(read(3, 30, 5 * SECOND + 3, 5 * SECOND + 4));
    });
    assert_eq!((verdict.backward.len(), verdict.stale.len()), (1, 0), "{verdict:?}");
    let verdict = checked(|history| history.reads.push(waited(read(3, 30, 5 * SECOND, 6 * SECOND), 31)));
    assert_eq!(verdict.backward.len(), 1, "{verdict:?}");
}

#[test]
fn a_doubled_write_is_found() {
    let verdict = checked(|history| history.reads.push(read(3, 31, 9 * SECOND, 9 * SECOND + 1)));
    assert_eq!(verdict.doubled.len(), 1, "{verdict:?}");
    let verdict = checked(|history| history.writes.push(write(4, 5 * SECOND, 6 * SECOND, Outcome::Conflict)));
    assert_eq!(verdict.doubled.len(), 1, "{verdict:?}");
}

#[test]
fn an_old_answer_at_a_deadline_is_found() {
    // Parked before the third write was acknowledged, answered long after it with the second.
    let late = waited(read(2, 20, 2 * SECOND + 2, 3 * SECOND + 1_500_000_000), 20);
    let verdict = checked(|history| history.reads.push(late));
    assert_eq!((verdict.stale_at_deadline.len(), verdict.stale.len()), (1, 0), "{verdict:?}");
    // The same reply to a caller that knew only the first write reports a change, however long it took to arrive.
    let delayed = waited(read(2, 20, 2 * SECOND + 2, 3 * SECOND + 1_500_000_000), 10);
    assert!(checked(|history| history.reads.push(delayed)).stale_at_deadline.is_empty());
}

#[test]
fn read_of_an_unwritten_value_is_found() {
    let verdict = checked(|history| history.reads.push(read(9, 90, 9 * SECOND, 9 * SECOND + 1)));
    assert_eq!(verdict.invented.len(), 1, "{verdict:?}");
    let verdict = checked(|history| {
        history.writes.push(write(4, 5 * SECOND, 6 * SECOND, Outcome::Failed));
        history.reads.push(read(4, 40, 7 * SECOND, 7 * SECOND + 1));
    });
    assert_eq!(verdict.invented.len(), 1, "{verdict:?}");
    // Seen before it began.
    let verdict = checked(|history| history.reads.insert(0, read(2, 20, 1, 2)));
    assert_eq!(verdict.invented.len(), 1, "{verdict:?}");
}
