//! Checks that no index is given out twice: across all variables and locks, each acknowledged write has an index of
//! its own, above those that were acknowledged before it began. A restore is no exception.

use std::collections::BTreeMap;

use crate::bench::check::history::{Kind, Outcome, Record};

/// Returns the number of writes whose index is repeated or too low, and passes a description of each to `say`.
pub(crate) fn check(records: &[Record], say: &mut dyn FnMut(String)) -> u64 {
    let is_write = |record: &&Record| matches!(record.kind, Kind::Append | Kind::Set | Kind::Acquire);
    let mut writes: Vec<&Record> =
        records.iter().filter(is_write).filter(|write| write.outcome == Outcome::Ok && write.index > 0).collect();
    writes.sort_by_key(|write| write.return_ns);
    // For each position, the write with the highest index up to there.
    let mut highest: Vec<&Record> = Vec::new();
    let mut by_index: BTreeMap<u64, &Record> = BTreeMap::new();
    let mut reused = 0;
    for write in &writes {
        let earlier = writes.partition_point(|other| other.return_ns < write.call_ns);
        let higher = earlier.checked_sub(1).and_then(|at| highest.get(at)).filter(|other| other.index > write.index);
        if let Some(other) = by_index.insert(write.index, write).or(higher.copied()) {
            reused += 1;
            say(format!("{} got index {} after {} got {}", write.key, write.index, other.key, other.index));
        }
        highest.push(highest.last().copied().filter(|last| last.index > write.index).unwrap_or(write));
    }
    reused
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::check::checker::check as check_history;

    fn write(kind: Kind, key: &str, times: (u64, u64), index: u64) -> Record {
        let request = Record::new(0, kind, key, Some("e".to_owned()), times.0);
        Record { return_ns: times.1, outcome: Outcome::Ok, index, ttl_ns: 100, ..request }
    }

    // R2.34
    #[test]
    fn an_index_that_is_repeated_or_falls_is_found() {
        for (what, second, reused) in [
            ("a higher index", write(Kind::Set, "b", (5, 6), 24), 0),
            ("a lower index of a concurrent write", write(Kind::Set, "b", (2, 6), 7), 0),
            ("a lower index", write(Kind::Set, "b", (5, 6), 7), 1),
            ("the same index at the same time", write(Kind::Set, "b", (2, 6), 23), 1),
            ("the same index for a lock", write(Kind::Acquire, "b", (5, 6), 23), 1),
        ] {
            let findings = check_history(&[write(Kind::Set, "a", (1, 4), 23), second]);
            assert_eq!((findings.indexes_reused, findings.is_broken()), (reused, reused > 0), "{what}");
        }
    }
}
