//! Tests of key rotation and of saving and restoring snapshots, on a server with in-memory I/O.

use std::time::Duration;

use super::rig::{Log, Rig, query_options, write};
use crate::api::operator::recovery_key::RecoveryKey;
use crate::base::id::ConnId;
use crate::consensus::Membership;
use crate::server::io::Input;
use crate::state::State;
use crate::wire::body::keyring::{
    KeyringDeleteRequest, KeyringRotateRequest, KeyringRotateResponse, RecoveryKeyWriteRequest,
};
use crate::wire::body::operator::{SchedulerConfiguration, SnapshotSaveResponse};
use crate::wire::body::query::{GenericResponse, QueryOptions, WriteRequest};
use crate::wire::entry::Command;
use crate::wire::entry::key::RootKey;
use crate::wire::entry::var::{VarApply, VarOp};
use crate::wire::msgpack::{Bytes, Decoder, Msg};
use crate::wire::streaming::{StreamErrWrapper, StreamError, StreamingAck, StreamingHeader};

impl Rig {
    pub(super) fn rotate(&mut self, full: bool) -> ConnId {
        self.call("Keyring.Rotate", &KeyringRotateRequest { full, write: write(), ..Default::default() })
    }

    pub(super) fn put(&mut self, path: &str, key_id: &str, plain: &[u8]) {
        let encrypted = Some(self.cipher(key_id).encrypt("default", path, 1, plain).unwrap());
        let op = VarOp { namespace: "default".into(), path: path.into(), encrypted, ..VarOp::default() };
        self.apply(Command::VarApply(VarApply { ops: vec![op] }));
    }

    pub(super) fn newest(&self) -> String {
        self.current_state.load().signing_keys().last().unwrap().key_id.clone()
    }

    /// Returns the number of variables that are not encrypted under this key.
    pub(super) fn others(&self, key_id: &str) -> usize {
        self.current_state.load().vars_not_under(key_id, usize::MAX).len()
    }

    /// Begins a streaming call, past its ack.
    pub(in crate::server) fn stream(&mut self, method: &str, argument: &impl Msg) -> ConnId {
        let conn = self.dial(5);
        let header = StreamingHeader { method: method.to_owned() }.to_bytes();
        self.say(conn, &header);
        assert_eq!(StreamingAck::from_bytes(&self.received(conn)).unwrap().error, "");
        self.say(conn, &argument.to_bytes());
        conn
    }

    /// Saves a snapshot.
    pub(in crate::server) fn save(&mut self) -> Vec<u8> {
        let options = query_options();
        let conn = self.stream("Operator.SnapshotSave", &options);
        let bytes = self.received(conn);
        let mut d = Decoder::new(&bytes);
        let first = SnapshotSaveResponse::decode(&mut d).unwrap();
        assert_eq!((first.error_code, first.error_msg.as_str()), (0, ""));
        assert!(first.snapshot_checksum.starts_with("sha-256="), "{}", first.snapshot_checksum);
        assert_eq!(first.meta.index, self.current_state.load().api_index().0);
        bytes[d.position()..].to_vec()
    }

    /// Begins a restore.
    fn begin_restore(&mut self) -> ConnId {
        self.stream("Operator.SnapshotRestore", &write())
    }

    fn answered(&mut self, conn: ConnId) -> Option<SnapshotSaveResponse> {
        let bytes = self.received(conn);
        (!bytes.is_empty()).then(|| SnapshotSaveResponse::from_bytes(&bytes).unwrap())
    }

    /// Restores, in frames of so many bytes.
    pub(super) fn restore(&mut self, archive: &[u8], frame_bytes: usize) -> SnapshotSaveResponse {
        let conn = self.begin_restore();
        for part in archive.chunks(frame_bytes) {
            self.say(conn, &frame(part));
        }
        self.say(conn, &last_frame("EOF"));
        self.answered(conn).unwrap()
    }
}

pub(super) fn frame(bytes: &[u8]) -> Vec<u8> {
    StreamErrWrapper { error: None, payload: Some(Bytes(bytes.to_vec())) }.to_bytes()
}

pub(super) fn last_frame(text: &str) -> Vec<u8> {
    StreamErrWrapper { error: Some(StreamError { message: text.to_owned(), code: None }), payload: None }.to_bytes()
}

#[test]
fn new_key_signs_and_encrypts_once_it_is_in_the_log() {
    let mut rig = Rig::new();
    let first = rig.newest();
    rig.disk = Ok(false);
    let waiting = rig.rotate(false);
    assert_eq!(rig.wanted, [(None, true)]);
    assert!(rig.received(waiting).is_empty());
    // One at a time.
    let second = rig.rotate(false);
    let error = rig.answer::<KeyringRotateResponse>(second).unwrap_err();
    assert_eq!(error, "RPC Error:: 429,a new key is being made already");
    let keys = rig.answer_keys();
    rig.log = Log::Loses;
    for input in keys {
        rig.feed(input);
    }
    let error = rig.answer::<KeyringRotateResponse>(waiting).unwrap_err();
    assert_eq!(error, "leadership lost while committing log");
    assert_eq!(rig.newest(), first, "what is not in the log is not in use");
    assert_eq!(**rig.server.ctx.cipher.as_ref().unwrap().active_id(), *first);
    rig.log = Log::Applies;
    rig.disk = Ok(true);
    let conn = rig.rotate(false);
    let reply: KeyringRotateResponse = rig.answer(conn).unwrap();
    let key = reply.key.unwrap();
    assert_eq!(
        (key.state.as_str(), key.algorithm.as_str(), key.create_index),
        ("active", "aes256-gcm", reply.meta.index)
    );
    assert_eq!(rig.newest(), key.key_id);
    assert_eq!(**rig.server.ctx.cipher.as_ref().unwrap().active_id(), *key.key_id);
    assert_eq!(rig.server.ctx.signer.as_ref().unwrap().key_id(), key.key_id);
}

#[test]
fn a_key_that_cannot_be_made_is_an_error_and_not_a_wait() {
    let mut rig = Rig::new();
    rig.disk = Err("/var/lib/holdfast/keyring: no space left");
    let conn = rig.rotate(true);
    for input in rig.answer_keys() {
        rig.feed(input);
    }
    let error = rig.answer::<KeyringRotateResponse>(conn).unwrap_err();
    assert_eq!(error, "cannot make a new key: /var/lib/holdfast/keyring: no space left");
    // A disk that never answers.
    rig.disk = Ok(false);
    let conn = rig.rotate(true);
    rig.wait(Duration::from_secs(29));
    assert!(rig.received(conn).is_empty());
    rig.wait(Duration::from_secs(1));
    assert_eq!(rig.answer::<KeyringRotateResponse>(conn).unwrap_err(), "a new key was not made in time");
    // Whoever is gone is not answered, and the key is there all the same.
    rig.wanted.clear();
    let first = rig.newest();
    let conn = rig.rotate(false);
    rig.feed(Input::Failed { conn, error: "reset".to_owned() });
    for input in rig.answer_keys() {
        rig.feed(input);
    }
    assert_ne!(rig.newest(), first);
}

#[test]
fn all_variables_are_put_under_a_new_key_and_the_old_one_can_go() {
    let mut rig = Rig::new();
    let old = rig.newest();
    for nth in 0..300 {
        rig.put(&format!("app/{nth:03}"), &old, format!("items {nth}").as_bytes());
    }
    // More than one entry holds, though they are few.
    rig.put("large/1", &old, &[1; 400 * 1024]);
    rig.put("large/2", &old, &[2; 400 * 1024]);
    let before = rig.current_state.load_full();
    let conn = rig.rotate(true);
    let key = rig.answer::<KeyringRotateResponse>(conn).unwrap().key.unwrap();
    assert_eq!(key.state, "rekeying");
    assert_eq!(rig.others(&key.key_id), 0);
    assert!(rig.lines.iter().any(|line| line == "all variables are encrypted with the newest key"), "{:?}", rig.lines);
    let (state, cipher) = (rig.current_state.load_full(), rig.cipher(&key.key_id));
    for var in state.vars_from("", "") {
        let was = before.var(&var.namespace, &var.path).unwrap();
        let open = |var: &crate::state::var::Var| {
            cipher.open(&var.namespace, &var.path, var.encrypted.as_ref().unwrap()).unwrap()
        };
        assert_eq!(open(var), open(was), "{}", var.path);
        assert_eq!((var.modify_index, var.modify_time), (was.modify_index, was.modify_time), "nobody sees a change");
    }
    assert!(state.api_index().0 > before.index().0 + 4, "in several entries");
    let delete = |key_id: &str| KeyringDeleteRequest { key_id: key_id.to_owned(), write: write() };
    let conn = rig.call("Keyring.Delete", &delete(&key.key_id));
    let error = rig.answer::<KeyringRotateResponse>(conn).unwrap_err();
    assert_eq!(error, "RPC Error:: 400,active root key cannot be deleted - call rotate first");
    let conn = rig.call("Keyring.Delete", &delete(&old));
    rig.answer::<KeyringRotateResponse>(conn).unwrap();
    assert_eq!(rig.forgotten, [old]);
}

#[test]
fn key_in_use_cannot_be_deleted() {
    let mut rig = Rig::new();
    let old = rig.newest();
    rig.put("a", &old, b"x");
    rig.rotate(false);
    assert_eq!(rig.others(&rig.newest()), 1, "only when it is asked for");
    let conn = rig.call("Keyring.Delete", &KeyringDeleteRequest { key_id: old, write: write() });
    let error = rig.answer::<KeyringRotateResponse>(conn).unwrap_err();
    assert_eq!(error, "RPC Error:: 400,root key in use, cannot delete");
    assert!(rig.forgotten.is_empty());
}

#[test]
fn a_key_is_deleted_even_if_the_recovery_key_has_not_left_it_yet() {
    let mut rig = Rig::new();
    let (old, key) = (rig.newest(), RecoveryKey([7; 32]));
    rig.rotate(true);
    let delete = |rig: &mut Rig, under: &str| {
        let command = key.command(("cluster".into(), true), &rig.current_state.load(), &rig.cipher(under)).unwrap();
        rig.apply(command);
        let conn = rig.call("Keyring.Delete", &KeyringDeleteRequest { key_id: under.to_owned(), write: write() });
        rig.answer::<KeyringRotateResponse>(conn).map(drop)
    };
    assert_eq!(delete(&mut rig, &old), Ok(()));
    let (state, newest) = (rig.current_state.load_full(), rig.cipher(&rig.newest()));
    assert_eq!(RecoveryKey::open(state.recovery().unwrap(), &newest).ok(), Some(key.clone()));

    // The recovery key cannot leave a key that is lost.
    let lost = rig.newest();
    rig.keys.insert(lost.clone(), [99; 32]);
    let public_key = Bytes(vec![1; 32]);
    rig.apply(Command::RootKeyAdd(RootKey { key_id: "next".into(), public_key, create_time: 0, rekey: false }));
    assert!(delete(&mut rig, &lost).unwrap_err().contains("recovery-key --replace"));
}

#[test]
fn one_entry_replaces_the_recovery_key_and_the_key_ring_that_the_old_one_opens() {
    let mut rig = alone();
    let (old, leaked) = (rig.newest(), RecoveryKey([7; 32]));
    rig.put("a", &old, b"x");
    let command = leaked.command(("cluster".into(), true), &rig.current_state.load(), &rig.cipher(&old)).unwrap();
    rig.apply(command);
    let request = RecoveryKeyWriteRequest { shown_id: String::new(), write: write() };

    // Without a new key on disk, the old recovery key stays.
    rig.disk = Err("no space left");
    let conn = rig.call("Holdfast.RecoveryKeyWrite", &request);
    for input in rig.answer_keys() {
        rig.feed(input);
    }
    assert!(rig.answer::<GenericResponse>(conn).unwrap_err().contains("no space left"));
    assert_eq!(rig.current_state.load().recovery().unwrap().id, leaked.id());

    rig.disk = Ok(true);
    let conn = rig.call("Holdfast.RecoveryKeyWrite", &request);
    let index = rig.answer::<GenericResponse>(conn).unwrap().meta.index;
    let (state, new) = (rig.current_state.load_full(), rig.newest());
    assert_eq!(state.signing_keys().last().unwrap().create_index, index);
    assert!(new != old && state.is_key_listed(&old) && !state.is_key_used(&old));
    let record = state.recovery().unwrap();
    assert_eq!((&*record.cluster, record.is_shown), ("cluster", false));
    assert_ne!(RecoveryKey::open(record, &rig.cipher(&new)).unwrap(), leaked);
}

#[test]
fn undecryptable_variables_do_not_block_reencryption() {
    let mut rig = Rig::new();
    let old = rig.newest();
    // Whatever is under it cannot be opened here.
    rig.keys.insert("lost".to_owned(), [99; 32]);
    for nth in 0..200 {
        rig.put(&format!("a/{nth:03}"), "lost", b"x");
    }
    rig.put("b/behind", &old, b"x");
    rig.keys.remove("lost");
    rig.rotate(true);
    let newest = rig.newest();
    assert_eq!(rig.others(&newest), 200);
    let state = rig.current_state.load_full();
    assert_eq!(*state.var("default", "b/behind").unwrap().encrypted.as_ref().unwrap().key_id, *newest);
    let line = rig.lines.iter().find(|line| line.contains("not encrypted again")).unwrap();
    assert!(line.contains("count=200") && line.contains("key lost"), "{line}");
}

#[test]
fn next_leader_resumes_an_unfinished_reencryption() {
    let mut rig = Rig::new();
    let old = rig.newest();
    (0..150).for_each(|nth| rig.put(&format!("a/{nth:03}"), &old, b"x"));
    // No handler has time.
    rig.runs = false;
    rig.rotate(true);
    assert_eq!(rig.others(&rig.newest()), 150);
    let mut next = Rig::on(State::clone(&rig.current_state.load()), rig.keys.clone());
    assert_eq!(next.newest(), rig.newest());
    assert_eq!(next.others(&next.newest()), 0);
    // And this one, once one has.
    rig.runs = true;
    rig.wait(Duration::from_secs(1));
    assert_eq!(rig.others(&rig.newest()), 0);
    // One that was not asked to leaves things as they are.
    next.rotate(false);
    let mut third = Rig::on(State::clone(&next.current_state.load()), next.keys.clone());
    third.lead(3);
    assert_eq!(third.others(&third.newest()), 150);
}

/// Returns a leader that knows that it is the only member, and so may use every command.
fn alone() -> Rig {
    let mut rig = Rig::new();
    rig.server.peers.members = Some(Membership { voters: vec![rig.server.settings.replica], ..Membership::default() });
    rig
}

fn scheduler(algorithm: &str) -> Command {
    let config = SchedulerConfiguration { scheduler_algorithm: algorithm.to_owned(), ..Default::default() };
    Command::SchedulerSet { config, cas: false }
}

// R1.95
#[test]
fn saved_snapshot_is_restored() {
    let mut rig = alone();
    let key = rig.newest();
    rig.put("a", &key, &[5; 60_000]);
    (0..30).for_each(|nth| rig.put(&format!("many/{nth}"), &key, &[nth; 60_000]));
    rig.apply(scheduler("spread"));
    let saved = rig.save();
    assert_eq!(rig.save(), saved, "the same state, the same bytes");
    rig.apply(scheduler("binpack"));
    rig.put("later", &key, b"x");
    for frame_bytes in [900_000, 1000] {
        let before = rig.current_state.load().index();
        let reply = rig.restore(&saved, frame_bytes);
        assert_eq!((reply.error_code, reply.error_msg.as_str()), (0, ""));
        let state = rig.current_state.load_full();
        assert_eq!(reply.meta.index, state.api_index().0);
        assert!(state.index().0 > before.0 + 4, "in several entries");
        assert!(state.var("default", "later").is_none() && state.var("default", "many/29").is_some());
        assert_eq!(state.scheduler_config().scheduler_algorithm, "spread");
    }
    // The server goes on: a key can be made, and the next snapshot is of now.
    let conn = rig.rotate(true);
    rig.answer::<KeyringRotateResponse>(conn).unwrap();
    assert_ne!(rig.save(), saved);
}

#[test]
fn damaged_snapshot_is_refused_and_changes_nothing() {
    let mut rig = alone();
    let saved = rig.save();
    let index = rig.current_state.load().index();
    let garbage = b"garbage".as_slice();
    let mut bent = saved.clone();
    let middle = bent.len() / 2;
    bent[middle] ^= 0xff;
    let eof = "failed to restore from snapshot: failed to decompress snapshot: unexpected EOF";
    for (bytes, words) in [
        (garbage, eof),
        (b"garbage that is longer", "failed to decompress snapshot: gzip: invalid header"),
        (&saved[..saved.len() - 9], "unexpected EOF"),
        (&bent, "failed to restore from snapshot: "),
        (b"", "failed to decompress snapshot: EOF"),
    ] {
        let reply = rig.restore(bytes, 100);
        assert_eq!(reply.error_code, 500);
        assert!(reply.error_msg.contains(words), "{}", reply.error_msg);
        assert_eq!(rig.current_state.load().index(), index, "nothing is written");
    }
    // A good one goes through afterwards.
    assert_eq!(rig.restore(&saved, 100).error_code, 0);
}

#[test]
fn restores_are_exclusive_and_time_out() {
    let mut rig = alone();
    let saved = rig.save();
    let first = rig.begin_restore();
    rig.say(first, &frame(&saved[..10]));
    let second = rig.begin_restore();
    let reply = rig.answered(second).unwrap();
    assert_eq!((reply.error_code, reply.error_msg.as_str()), (429, "another snapshot is being restored"));
    // Nothing comes any more.
    rig.wait(Duration::from_secs(59));
    assert!(rig.answered(first).is_none());
    rig.wait(Duration::from_secs(1));
    let reply = rig.answered(first).unwrap();
    assert_eq!(reply.error_code, 408);
    assert!(reply.error_msg.contains("no data received for 60s"), "{}", reply.error_msg);
    // A caller that gives up, one that breaks, one that ends early, one that sends what is no frame.
    let conn = rig.begin_restore();
    rig.say(conn, &last_frame("the disk failed"));
    let reply = rig.answered(conn).unwrap();
    assert_eq!((reply.error_code, reply.error_msg.as_str()), (400, "the disk failed"));
    let conn = rig.begin_restore();
    rig.say(conn, &frame(&saved));
    rig.feed(Input::Failed { conn, error: "reset".to_owned() });
    let conn = rig.begin_restore();
    rig.say(conn, &frame(&saved));
    rig.feed(Input::Eof { conn });
    let conn = rig.begin_restore();
    rig.say(conn, &[0xc1, 0xc1]);
    assert_eq!(rig.answered(conn).unwrap().error_code, 400);
    assert_eq!(rig.restore(&saved, 1 << 20).error_code, 0, "each of them left room for the next");
}

#[test]
fn restore_reports_lost_leadership_and_overload() {
    let mut rig = alone();
    let saved = rig.save();
    rig.put("later", &rig.newest(), b"x");
    rig.log = Log::Loses;
    let reply = rig.restore(&saved, 1000);
    assert_eq!(reply.error_code, 500);
    assert_eq!(reply.error_msg, "leadership lost while restoring the snapshot: nothing was changed");
    assert!(rig.current_state.load().var("default", "later").is_some());
    rig.log = Log::Applies;
    // No handler has time to look through it.
    rig.runs = true;
    let conn = rig.begin_restore();
    rig.runs = false;
    rig.say(conn, &[frame(&saved), last_frame("EOF")].concat());
    let reply = rig.answered(conn).unwrap();
    assert!(reply.error_msg.contains("overloaded"), "{}", reply.error_msg);
    rig.runs = true;
    assert_eq!(rig.restore(&saved, 1000).error_code, 0);
}

#[test]
fn frames_that_come_with_the_argument_are_kept() {
    let mut rig = alone();
    let saved = rig.save();
    let conn = rig.dial(5);
    let header = StreamingHeader { method: "Operator.SnapshotRestore".to_owned() }.to_bytes();
    rig.say(conn, &[header, write().to_bytes(), frame(&saved), last_frame("EOF")].concat());
    let bytes = rig.received(conn);
    let mut d = Decoder::new(&bytes);
    StreamingAck::decode(&mut d).unwrap();
    assert_eq!(SnapshotSaveResponse::decode(&mut d).unwrap().error_code, 0);
}

#[test]
fn snapshot_errors_use_the_methods_own_reply_format() {
    let mut rig = Rig::new();
    for (region, code, text) in [("", 400, "missing target region"), ("mars", 500, "No path to region")] {
        for method in ["Operator.SnapshotSave", "Operator.SnapshotRestore"] {
            let request = WriteRequest { region: region.to_owned(), ..WriteRequest::default() };
            let conn = rig.stream(method, &request);
            let reply = rig.answered(conn).unwrap();
            assert_eq!((reply.error_code, reply.error_msg.as_str()), (code, text), "{method}");
        }
    }
    rig.runs = false;
    let conn = rig.stream("Operator.SnapshotSave", &write());
    let reply = rig.answered(conn).unwrap();
    assert_eq!(reply.error_code, 500);
    assert!(reply.error_msg.contains("overloaded"), "{}", reply.error_msg);
}

#[test]
fn a_reload_whose_files_cannot_be_read_ends_with_an_error() {
    let mut rig = Rig::new();
    let request = query_options();
    let conn = rig.call("Holdfast.Reload", &request);
    rig.wait(Duration::from_secs(29));
    assert!(rig.received(conn).is_empty());
    rig.wait(Duration::from_secs(2));
    assert!(rig.answer::<QueryOptions>(conn).unwrap_err().contains("were not read within 30s"));
    rig.feed(Input::ReloadEnded(Ok(Vec::new())));
    assert!(rig.received(conn).is_empty(), "a call has one answer");
}

#[test]
fn a_restore_keeps_the_tokens_with_the_older_command_while_a_member_may_lack_the_newer() {
    let mut rig = Rig::new();
    let saved = rig.save();
    assert_eq!(rig.restore(&saved, 1000).error_msg, "");
    assert!(rig.proposed.iter().any(|command| matches!(command, Command::RestoreOwn { .. })));
}
