//! Tests that a key rotation finishes, and that the key files follow the state.

use std::time::Duration;

use super::restores::{force, leader};
use super::rig::{Log, Rig, query_options, write};
use crate::server::io::Input;
use crate::state::{State, snapshot};
use crate::wire::body::keyring::{KeyringDeleteRequest, KeyringListResponse};
use crate::wire::body::query::{GenericRequest, GenericResponse};
use crate::wire::entry::Command;
use crate::wire::entry::key::RootKey;
use crate::wire::entry::var::{VarApply, VarOp, VarOpKind};
use crate::wire::msgpack::Bytes;

const UNLISTED_KEY: &str = "ffffffff-0000-4000-8000-000000000000";

impl Rig {
    fn remove_key(&mut self, key_id: &str) {
        let conn = self.call("Keyring.Delete", &KeyringDeleteRequest { key_id: key_id.to_owned(), write: write() });
        self.answer::<GenericResponse>(conn).unwrap();
    }

    /// Returns the state of each key, newest first.
    fn key_states(&mut self) -> Vec<String> {
        let conn = self.call("Keyring.List", &GenericRequest { query: query_options() });
        self.answer::<KeyringListResponse>(conn).unwrap().keys.into_iter().map(|key| key.state).collect()
    }

    fn holds_key(&self, key_id: &str) -> bool {
        let is_loaded = self.server.ctx.cipher.as_ref().unwrap().has(key_id);
        assert_eq!(is_loaded, self.keys.contains_key(key_id), "the loaded keys are not those on disk");
        is_loaded
    }

    /// Tells the server that the state has changed.
    fn notify(&mut self) {
        self.feed(Input::Notices(Vec::new()));
    }

    fn reports(&mut self, condition: &str) -> bool {
        for _ in 0..12 {
            self.wait(Duration::from_secs(1));
            self.notify();
        }
        self.server.ctx.conditions.iter().any(|reported| reported.name == condition)
    }

    /// Starts another server on a snapshot of this one's state, with a copy of its key files.
    fn successor(&self) -> Rig {
        let bytes: Vec<u8> = snapshot::write(&self.current_state.load()).flatten().collect();
        Rig::on(snapshot::read(&bytes).unwrap(), self.keys.clone())
    }
}

/// Returns a leader that has rotated its key, and the ID of the first key.
fn rotated() -> (Rig, String) {
    let mut rig = Rig::new();
    let old = rig.newest();
    rig.rotate(false);
    (rig, old)
}

#[test]
fn a_plain_rotation_does_not_end_a_full_one() {
    let mut rig = Rig::new();
    let first = rig.newest();
    (0..300).for_each(|nth| rig.put(&format!("a/{nth:03}"), &first, b"x"));
    rig.held_jobs = Some(Vec::new());
    rig.rotate(true);
    rig.run_jobs();
    rig.rotate(false);
    assert_eq!(rig.key_states(), ["active", "rekeying", "rekeying"]);
    let mut next = rig.successor();
    assert_eq!(next.others(&next.newest()), 0);
    assert_eq!(next.key_states(), ["active", "inactive", "inactive"]);
}

#[test]
fn a_full_rotation_that_an_earlier_version_abandoned_is_finished() {
    let mut rig = Rig::new();
    rig.put("a", &rig.newest(), b"x");
    for (key_id, rekey) in [("full", true), ("plain", false)] {
        rig.keys.insert(key_id.to_owned(), [7; 32]);
        let public_key = Bytes(vec![1; 32]);
        rig.apply(Command::RootKeyAdd(RootKey { key_id: key_id.to_owned(), public_key, create_time: 1, rekey }));
    }
    assert_eq!(rig.successor().others("plain"), 0);
}

#[test]
fn writes_and_locks_during_re_encryption_are_kept() {
    let mut rig = Rig::new();
    let old = rig.newest();
    ["locked", "written"].into_iter().for_each(|path| rig.put(path, &old, b"before"));
    rig.held_jobs = Some(Vec::new());
    rig.rotate(true);
    rig.log = Log::Waits;
    rig.run_jobs();
    // Both change between the reading of the batch and its entry.
    let new = rig.newest();
    rig.put("written", &new, b"after");
    let (kind, lock_id, namespace) = (VarOpKind::LockAcquire, "holder".to_owned(), "default".into());
    let op =
        VarOp { kind, lock_id, namespace, path: "locked".into(), ttl: 1 << 40, keep_items: true, ..VarOp::default() };
    let (locked_at, _) = rig.apply(Command::VarApply(VarApply { ops: vec![op] }));
    rig.held_jobs = None;
    rig.agree();
    let state = rig.current_state.load_full();
    let var = |path| state.var("default", path).unwrap();
    let items = |path| rig.cipher(&new).open("default", path, var(path).encrypted.as_ref().unwrap()).unwrap();
    assert_eq!((items("locked"), items("written"), rig.others(&new)), (b"before".to_vec(), b"after".to_vec(), 0));
    assert!(var("locked").lock.is_some() && var("locked").modify_index == locked_at.0);
}

#[test]
fn re_encryption_without_the_old_key_is_reported_and_goes_on_once_the_key_is_back() {
    let mut rig = Rig::new();
    let old = rig.newest();
    rig.put("a", &old, b"x");
    rig.rotate(false);
    let file = rig.keys.remove_entry(&old);
    rig.forgotten.push(old);
    rig.rotate(true);
    assert!(rig.reports("reencryption_stalled"));
    rig.keys.extend(file);
    rig.wait(Duration::from_secs(60));
    assert_eq!(rig.others(&rig.newest()), 0);
    assert!(!rig.reports("reencryption_stalled"));
}

#[test]
fn re_encryption_whose_jobs_are_refused_is_reported() {
    let mut rig = Rig::new();
    rig.put("a", &rig.newest(), b"x");
    rig.runs = false;
    rig.rotate(true);
    assert!(rig.reports("reencryption_stalled"));
    rig.runs = true;
    rig.wait(Duration::from_secs(10));
    assert!(!rig.reports("reencryption_stalled") && rig.others(&rig.newest()) == 0);
}

#[test]
fn a_server_that_never_saw_the_removal_sets_aside_that_key_and_no_other() {
    let (mut rig, old) = rotated();
    let mut files = rig.keys.clone();
    files.insert(UNLISTED_KEY.to_owned(), [9; 32]);
    rig.remove_key(&old);
    assert!(!rig.holds_key(&old) && rig.server.ctx.older_signer.is_none());
    rig.keys = files.clone();
    let late = rig.successor();
    assert!(!late.holds_key(&old) && late.holds_key(UNLISTED_KEY));
    assert!(Rig::on(State::new(), files).forgotten.is_empty(), "an empty state removes nothing");
}

#[test]
fn a_removed_key_that_arrives_or_is_loaded_late_does_not_return() {
    let (mut rig, old) = rotated();
    rig.wanted.push_back((Some(old.clone()), false));
    let late_load = rig.answer_keys();
    rig.remove_key(&old);
    late_load.into_iter().for_each(|keys| rig.feed(keys));
    assert_eq!(rig.key_states(), ["active"]);
    rig.keys.extend(rig.set_aside.clone());
    rig.feed(Input::KeyKept { key_id: old.clone(), error: None });
    assert!(!rig.holds_key(&old));
}

#[test]
fn a_write_that_lands_after_the_removal_of_its_key_stays_readable() {
    let (mut rig, old) = rotated();
    let encrypted = Some(rig.cipher(&old).encrypt("default", "late", 1, b"x").unwrap());
    rig.remove_key(&old);
    let op = VarOp { namespace: "default".into(), path: "late".into(), encrypted, ..VarOp::default() };
    rig.apply(Command::VarApply(VarApply { ops: vec![op] }));
    rig.notify();
    assert!(rig.others(&rig.newest()) == 0 && !rig.holds_key(&old));
}

#[test]
fn a_forced_restore_puts_back_the_removed_key_that_it_needs() {
    let mut rig = leader();
    let old = rig.newest();
    rig.put("a", &old, b"x");
    let archive = rig.save();
    rig.rotate(true);
    rig.remove_key(&old);
    assert!(rig.restore(&archive, 1000).error_code == 409 && !rig.holds_key(&old));
    force(&mut rig, &archive);
    assert!(rig.holds_key(&old) && rig.others(&rig.newest()) == 0);
    rig.remove_key(&old);
    assert!(!rig.holds_key(&old));
}

#[test]
fn a_file_that_cannot_be_renamed_is_reported_and_retried() {
    let (mut rig, old) = rotated();
    rig.is_read_only = true;
    rig.remove_key(&old);
    assert!(rig.reports("removed_key_present"));
    assert!((2..=5).contains(&rig.forgotten.len()), "the attempts back off: {:?}", rig.forgotten);
    rig.is_read_only = false;
    rig.wait(Duration::from_secs(60));
    assert!(!rig.holds_key(&old) && !rig.reports("removed_key_present"));
}
