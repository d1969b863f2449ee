//! Replays a log that a release wrote. Every entry must decode to the same command and have the same effect as in that
//! release, or servers of different builds would diverge.
//!
//! A failure here is a fault in the source, not in the fixture. `tests/released/log/write_log.rs` records a release.

#[path = "../released/log/write_log.rs"]
mod write_log;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use holdfast::internal::state::snapshot::digests::differing_tables;
use holdfast::internal::state::{State, snapshot};
use holdfast::internal::wire::entry::{Command, Entry, NEWEST_COMMAND};

use self::write_log::{apply, snapshot_bytes};

/// The recorded logs: a released commit or the build that added commands, and the tag of its newest command.
const RELEASES: &[(&str, u64)] = &[
    ("9a46b5d", 44),
    ("command-47", 47),
    ("command-57", 57),
    ("command-59", 59),
    ("command-63", 63),
    ("command-64", 64),
    ("command-66", 66),
    ("command-67", 67),
    ("command-73", 73),
    ("4222412", 80),
    ("command-82", 82),
    ("command-83", 83),
    ("command-84", 84),
    ("command-86", 86),
    ("command-88", 88),
    ("command-93", 93),
    ("command-94", 94),
    ("8e1abdd", 95),
    ("command-96", 96),
    ("command-100", 100),
    ("f9873aa", 100),
    ("command-103", 103),
    ("command-104", 104),
    ("command-105", 105),
    ("command-108", 108),
    ("command-111", 111),
    ("1ce9abb", 111),
    ("command-116", 116),
    ("command-117", 117),
    ("command-124", 124),
    ("command-129", 129),
];

fn fixture(release: &str, name: &str) -> Vec<u8> {
    fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/log").join(release).join(name)).unwrap()
}

fn lines(release: &str, name: &str) -> Vec<String> {
    String::from_utf8(fixture(release, name)).unwrap().lines().map(str::to_owned).collect()
}

fn stored_bytes(release: &str) -> Vec<Vec<u8>> {
    let byte = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).unwrap(), 16).unwrap();
    lines(release, "entries.hex").iter().map(|line| line.as_bytes().chunks(2).map(byte).collect()).collect()
}

fn stored_entries(release: &str) -> Vec<Entry> {
    stored_bytes(release).iter().map(|bytes| Entry::decode(bytes).unwrap()).collect()
}

/// Applies an entry, and returns whether its command was carried out.
fn takes_effect(state: &mut State, entry: &Entry) -> bool {
    let before = state.table_digests();
    let (result, _) = apply(state, entry);
    // An entry in a session changes the sessions table whatever its command does.
    let changed = entry.session.is_none() && state.table_digests() != before;
    !result.is_refusal() && (changed || matches!(entry.command, Command::Noop | Command::DigestMark))
}

#[test]
fn released_entries_keep_their_meaning_and_their_bytes() {
    let written = write_log::entries();
    for (release, _) in RELEASES {
        for (nth, bytes) in stored_bytes(release).iter().enumerate() {
            let entry = Entry::decode(bytes).unwrap();
            assert_eq!(entry, written[nth], "{release}, entry {}", nth + 1);
            assert_eq!(entry.encode(), *bytes, "{release}, entry {}", nth + 1);
        }
    }
}

// Each log continues the one before it, as the test above shows, so the next two tests apply each entry once.
#[test]
fn every_released_command_takes_effect_in_the_log() {
    let (mut state, mut effective, mut applied) = (State::new(), BTreeSet::new(), 0);
    for (release, newest_command) in RELEASES {
        let entries = stored_entries(release);
        for entry in &entries[applied..] {
            if takes_effect(&mut state, entry) {
                effective.insert(entry.command.tag());
            }
        }
        applied = entries.len();
        assert_eq!(effective, (0..=*newest_command).collect(), "{release}");
    }
}

#[test]
fn replaying_a_released_log_gives_the_same_results_and_state() {
    let (mut state, mut results) = (State::new(), Vec::new());
    for (release, _) in RELEASES {
        for entry in &stored_entries(release)[results.len()..] {
            // A server that restarts from a snapshot at this point must get the same result.
            let mut restarted = snapshot::read(&snapshot_bytes(&state)).unwrap();
            let result = apply(&mut state, entry).1;
            assert_eq!(apply(&mut restarted, entry).1, result, "{release}, after a restart: {entry:?}");
            results.push(result);
        }
        let expected = lines(release, "results.txt");
        assert_eq!(results.len(), expected.len(), "{release}");
        for (nth, (result, expected)) in results.iter().zip(&expected).enumerate() {
            assert_eq!(result, expected, "{release}, entry {}", nth + 1);
        }
        assert_eq!(snapshot_bytes(&state), fixture(release, "snapshot.bin"), "{release}");
    }
}

#[test]
fn a_released_snapshot_is_read_and_written_unchanged() {
    for (release, _) in RELEASES {
        let bytes = fixture(release, "snapshot.bin");
        assert_eq!(snapshot_bytes(&snapshot::read(&bytes).unwrap()), bytes, "{release}");
    }
}

// Checks the steps of adding a command or a table that the compiler cannot enforce.
#[test]
fn every_command_has_a_sample_whose_effect_survives_a_snapshot() {
    let (mut state, mut effective) = (State::new(), BTreeSet::new());
    for entry in write_log::entries() {
        let (before, tag) = (state.table_digests(), entry.command.tag());
        if takes_effect(&mut state, &entry) {
            effective.insert(tag);
        }
        let after = state.table_digests();
        let restarted = snapshot::read(&snapshot_bytes(&state)).unwrap().table_digests();
        assert!(restarted == after, "a snapshot changes {:?} after {entry:?}", differing_tables(&restarted, &after));
        // The list of digests grows when a snapshot section is first used. Builds without this command cannot read that
        // section.
        let is_first_write = after.len() > before.len() && !matches!(entry.command, Command::RestoreEnd(_));
        assert!(!is_first_write || state.newest_command() >= tag, "`introduced_with` is older than {entry:?}");
    }
    let missing: Vec<u64> = (0..=NEWEST_COMMAND).filter(|tag| !effective.contains(tag)).collect();
    assert!(missing.is_empty(), "add commands {missing:?} to `entries` in tests/released/log/write_log.rs");
}
