//! The workloads on variables: writers that append to lists and set their own variables, readers of both, and the final
//! reads and deletions.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use crate::bench::check::history::Kind;
use crate::bench::check::worker::{KnownList, PAUSE, Worker};
use crate::client::Class;
use crate::wire::body::var::Variable;

/// Time limit for the final read of one variable, after which the cluster is considered dead.
const SETTLE: Duration = Duration::from_secs(30);
/// Time limit for deleting the variables; any that remain are left behind.
const CLEAN_UP: Duration = Duration::from_secs(30);
/// Pause before the deletions that failed are tried again.
const CLEAN_UP_PAUSE: Duration = Duration::from_millis(250);
/// Number of elements after which a writer starts a new list.
const ELEMENTS_MAX: usize = 32;
/// Writers that append to the same list.
const WRITERS_A_LIST: u32 = 2;

/// Appends to lists and sets variables until the load ends. Returns the paths written.
pub(crate) fn write(worker: &mut Worker) -> BTreeSet<String> {
    let (mut keys, nth) = (BTreeSet::new(), worker.process);
    let (mut known, mut generation, mut list): (Option<KnownList>, u64, String) = (None, 0, String::new());
    let mut number = 0u64;
    while !worker.is_over() {
        number += 1;
        // The element is also used in paths, which cannot contain dots.
        let element = format!("{nth}-{number}");
        if worker.rng.chance(1, 2) {
            let key = format!("{}/set/{element}", worker.shared.folder);
            keys.insert(key.clone());
            worker.shared.note_recent(&key);
            worker.write(Kind::Set, &key, element, None);
            continue;
        }
        if list.is_empty() || known.as_ref().is_some_and(|known| known.elements.len() >= ELEMENTS_MAX) {
            generation += u64::from(!list.is_empty());
            list = format!("{}/list/{}/{generation}", worker.shared.folder, nth / WRITERS_A_LIST);
            known = Some(KnownList { index: 0, elements: Vec::new() });
            keys.insert(list.clone());
            worker.shared.note_recent(&list);
            *worker.shared.newest_list() = Some(list.clone());
        }
        // After a refusal or an unknown outcome, read the list again first.
        let Some(was) = known.take().or_else(|| worker.read_and_record(&list)) else { continue };
        if was.elements.len() >= ELEMENTS_MAX {
            known = Some(was);
            continue;
        }
        let index = worker.write(Kind::Append, &list, element.clone(), Some(&was));
        known = index.map(|index| {
            let elements = was.elements.into_iter().chain([element]).collect();
            KnownList { index, elements }
        });
    }
    keys
}

/// Sets a new variable with each call until the load ends. Returns the paths written.
pub(crate) fn set(worker: &mut Worker) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    while !worker.is_over() {
        let element = format!("{}-{}", worker.process, keys.len());
        let key = format!("{}/set/{element}", worker.shared.folder);
        worker.write(Kind::Set, &key, element, None);
        keys.insert(key);
    }
    keys
}

/// Reads recently written variables until the load ends.
pub(crate) fn read(worker: &mut Worker) {
    while !worker.is_over() {
        match worker.recent_key() {
            Some(key) => drop(worker.read_and_record(&key)),
            None => thread::sleep(PAUSE),
        }
    }
}

/// Reads each of `keys` until it gets a reply. Returns false if the cluster stays unavailable.
pub(crate) fn read_back(worker: &mut Worker, keys: &[String]) -> bool {
    keys.iter().all(|key| {
        let until = Instant::now() + SETTLE;
        while worker.read_and_record(key).is_none() {
            if Instant::now() >= until {
                return false;
            }
        }
        true
    })
}

/// Deletes variables. Returns the number not deleted.
///
/// A variable that is still locked can be deleted once its lock has expired, which may take `lock_time`.
pub(crate) fn delete(worker: &Worker, keys: &[String], lock_time: Duration) -> usize {
    let (begun, limit) = (Instant::now(), CLEAN_UP + lock_time.min(CLEAN_UP));
    let (mut pending, mut refused): (Vec<&String>, usize) = (keys.iter().collect(), 0);
    loop {
        pending.retain(|key| {
            if begun.elapsed() >= limit {
                return true;
            }
            match worker.apply("delete", Variable { path: (*key).clone(), ..Variable::default() }) {
                Ok(reply) => reply.result != "ok",
                Err(error) if error.class() == Class::Refused => {
                    refused += 1;
                    false
                }
                Err(_) => true,
            }
        });
        if pending.is_empty() || begun.elapsed() >= limit {
            return pending.len() + refused;
        }
        thread::sleep(CLEAN_UP_PAUSE);
    }
}
