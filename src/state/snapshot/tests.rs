//! Compares the verdicts of a restore and of a summary on snapshots whose rows have been tampered with.

use std::collections::BTreeSet;

use super::references::References;
use super::row_checker::RowChecker;
use super::*;
use crate::base::id::Term;
use crate::state::section::tag;
use crate::wire::entry::Entry;

/// The rows of each of [`SECTIONS`].
type Tables = Vec<Vec<Vec<u8>>>;

fn encode(state: &State, tables: &Tables) -> Vec<u8> {
    let head = owned(|e| {
        e.array(FIRST_FIELDS + 1);
        [state.index().0, 0, 1, 1, tables[0].len() as u64, tables[1].len() as u64].into_iter().for_each(|n| e.u64(n));
        e.array(SECTIONS.len() - 2);
        for (section, rows) in SECTIONS.iter().zip(tables).skip(2) {
            e.array(3);
            [section.tag, (section.index)(state).0, rows.len() as u64].into_iter().for_each(|n| e.u64(n));
        }
    });
    let records = std::iter::once(head).chain(tables.iter().flatten().cloned());
    Chunks { records, pending: Vec::new(), number: 0, payload_bytes: 0, ended: false }.collect::<Vec<_>>().concat()
}

/// Checks a snapshot with batches of one row, and as many passes as `names_max` requires.
fn check(bytes: &[u8], names_max: usize) -> Result<usize, SnapshotError> {
    let (mut next, mut passes) = (Some(References::new(names_max)), 0);
    while let Some(references) = next {
        let mut reader = StateReader::for_summary(RowChecker::new(references, 0));
        reader.take(bytes)?;
        (next, passes) = (reader.finish_summary()?.1, passes + 1);
    }
    Ok(passes)
}

fn tables_of(state: &State) -> Tables {
    SECTIONS.iter().map(|section| (section.rows)(state).collect()).collect()
}

/// Returns the state after each entry of the recorded log.
fn states() -> Vec<State> {
    let mut state = State::new();
    let lines = include_str!("../../../tests/released/log/command-73/entries.hex").lines().zip(1..);
    let apply = |(line, index)| {
        state.apply(Index(index), Term(1), &Entry::decode(&hex::decode::<&str>(line).unwrap()).unwrap());
        state.clone()
    };
    lines.map(apply).collect()
}

/// Returns the ways to tamper with the row at `at`: drop, repeat, move and damage it.
fn variants(rows: &[Vec<u8>], at: usize) -> Vec<Vec<Vec<u8>>> {
    let mut all = vec![rows.to_vec(); 4];
    all[0].remove(at);
    all[1].insert(at, rows[at].clone());
    all[2].swap(at, (at + 1) % rows.len());
    all[3][at] = owned(|e| e.u64(7));
    all
}

impl State {
    /// Panics unless a summary and a restore agree on this state whenever a row of the section with the tag `tag` is
    /// tampered with, or all its rows are dropped. Returns the errors.
    pub(in crate::state) fn check_verdicts(&self, tag: u64) -> BTreeSet<String> {
        let (mut tables, mut errors) = (tables_of(self), BTreeSet::new());
        let rows = tables[place(tag)].clone();
        let chosen = (0..rows.len()).filter(|at| *at < 2 || at + 2 >= rows.len());
        for variant in chosen.flat_map(|at| variants(&rows, at)).chain([Vec::new()]) {
            tables[place(tag)] = variant;
            let bytes = encode(self, &tables);
            let expected = read(&bytes).err();
            assert_eq!(check(&bytes, usize::MAX).err(), expected, "section {tag}");
            if let Some(SnapshotError::Damaged { what, .. }) = expected
                && errors.insert(what)
            {
                assert!(check(&bytes, 8).is_err(), "section {tag}, in several passes");
            }
        }
        errors
    }
}

fn place(tag: u64) -> usize {
    SECTIONS.iter().position(|section| section.tag == tag).unwrap()
}

#[test]
fn a_summary_refuses_what_a_restore_refuses() {
    let (states, mut errors) = (states(), BTreeSet::new());
    for section in SECTIONS {
        let fullest = states.iter().step_by(3).max_by_key(|state| (section.rows)(state).count()).unwrap();
        errors.extend(fullest.check_verdicts(section.tag));
    }
    let last = states.last().unwrap();
    last.check_summary();
    assert!(check(&encode(last, &tables_of(last)), 8).unwrap() > 1);
    errors.extend(
        [tag::NODES, tag::NAMESPACES, tag::KV, tag::SERVICES].into_iter().flat_map(|it| last.check_verdicts(it)),
    );
    for part in ["variables are", "namespaces are", "roles are", "their sessions", "services is", "details", "liveness"]
    {
        assert!(errors.iter().any(|what| what.contains(part)), "{part}: {errors:#?}");
    }
}

#[test]
fn a_summary_refuses_the_fence_of_a_variable_that_exists() {
    let state = states().pop().unwrap();
    let mut tables = tables_of(&state);
    let mut var = crate::wire::msgpack::Decoder::new(&tables[place(tag::VARS)][0]);
    var.array().unwrap();
    let key = [var.str().unwrap(), var.str().unwrap()].join("\0");
    tables[place(tag::FENCES)] = vec![owned(|e| {
        e.array(2);
        e.str(&key);
        e.u64(9);
    })];
    let bytes = encode(&state, &tables);
    assert_eq!(check(&bytes, 8), Err(read(&bytes).unwrap_err()));
}
