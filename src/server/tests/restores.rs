//! Tests of the checks before a restore, and of what a restore means for waiting clients.

use std::sync::Arc;
use std::time::Duration;

use super::large_calls::{roomy, with_settings};
use super::operators::{frame, last_frame};
use super::rig::{Rig, query_options, write};
use crate::api::operator::snapshot::lacks_keys;
use crate::api::outcome::EventFilter;
use crate::consensus::{Leadership, Notice};
use crate::server::io::{Input, Settings};
use crate::server::streams::events::Next;
use crate::server::tasks::backups::BackupRequest;
use crate::wire::body::operator::{SnapshotRestoreRequest, SnapshotRestoreResponse};
use crate::wire::body::query::QueryOptions;
use crate::wire::body::var::{VariablesReadRequest, VariablesReadResponse};
use crate::wire::entry::Command;
use crate::wire::entry::restore::RestoreBegin;
use crate::wire::entry::var::{EncryptedItems, VarApply, VarOp};
use crate::wire::msgpack::{Msg, SharedBytes};

const FOREIGN_KEY: &str = "ffffffff-0000-4000-8000-000000000000";
const NO_ITEMS: &[u8] = b"\x80";

/// Returns a leader that knows the members.
pub(super) fn leader() -> Rig {
    let mut rig = Rig::new();
    super::stored_secrets::learn_members(&mut rig);
    rig
}

/// Returns an archive of another cluster with one variable, `theirs`, under [`FOREIGN_KEY`].
fn foreign_archive() -> Vec<u8> {
    let mut rig = Rig::new();
    rig.keys.insert(FOREIGN_KEY.to_owned(), [9; 32]);
    rig.wanted.push_back((Some(FOREIGN_KEY.to_owned()), false));
    rig.answer_keys().into_iter().for_each(|keys| rig.feed(keys));
    rig.put("theirs", FOREIGN_KEY, NO_ITEMS);
    rig.save()
}

/// Forces a restore, and returns its warnings.
pub(super) fn force(rig: &mut Rig, archive: &[u8]) -> Vec<String> {
    let conn = rig.stream(
        "Operator.SnapshotRestore",
        &SnapshotRestoreRequest { force: true, all: true, write: write(), ..Default::default() },
    );
    rig.say(conn, &[frame(archive), last_frame("EOF")].concat());
    SnapshotRestoreResponse::from_bytes(&rig.received(conn)).unwrap().warnings.unwrap()
}

fn has(rig: &Rig, path: &str) -> bool {
    rig.current_state.load().var("default", path).is_some()
}

#[test]
fn a_restore_needs_the_keys_of_its_variables() {
    let (mut rig, archive) = (leader(), foreign_archive());
    rig.put("ours", &rig.newest(), NO_ITEMS);
    for wrong_key in [None, Some([8; 32])] {
        rig.keys.extend(wrong_key.map(|seed| (FOREIGN_KEY.to_owned(), seed)));
        let reply = rig.restore(&archive, 1000);
        assert!(reply.error_code == 409 && reply.error_msg.contains(FOREIGN_KEY), "{reply:?}");
        assert!(has(&rig, "ours") && !has(&rig, "theirs"));
    }
    rig.keys.insert(FOREIGN_KEY.to_owned(), [9; 32]);
    assert_eq!(rig.restore(&archive, 1000).error_msg, "");
    assert!(has(&rig, "theirs") && rig.server.ctx.cipher.as_ref().unwrap().has(FOREIGN_KEY));
}

#[test]
fn the_backup_after_a_restore_waits_for_the_snapshots_keys_but_not_for_ever() {
    for are_loaded in [true, false] {
        let backup_every = Duration::from_secs(3600);
        let mut rig =
            with_settings(super::rig::settings().with(|it| (it.backup_every, it.is_half) = (backup_every, true)));
        super::stored_secrets::learn_members(&mut rig);
        rig.wait(Duration::from_secs(1));
        assert!(matches!(rig.backups.pop(), Some(BackupRequest::Look { .. })));
        rig.keys.insert(FOREIGN_KEY.to_owned(), [9; 32]);
        rig.disk = Ok(false);
        assert_eq!(rig.restore(&foreign_archive(), 1000).error_msg, "");
        rig.feed(Input::BackedUp(Default::default()));
        rig.wait(Duration::from_secs(1));
        assert!(rig.backups.is_empty());
        while are_loaded && !rig.wanted.is_empty() {
            rig.answer_keys().into_iter().for_each(|keys| rig.feed(keys));
        }
        rig.wait(Duration::from_secs(if are_loaded { 1 } else { 5 }));
        let Some(BackupRequest::Take { contents, .. }) = rig.backups.pop() else { panic!("no backup was taken") };
        assert_eq!(lacks_keys(&contents.state, &contents.meta), !are_loaded);
    }
}

#[test]
fn a_restore_whose_backup_hangs_fails_and_frees_its_place() {
    let mut rig = leader();
    let (archive, file) = (rig.save(), rig.backup_file.take());
    let conn = rig.stream("Operator.SnapshotRestore", &write());
    rig.say(conn, &[frame(&archive), last_frame("EOF")].concat());
    for (seconds, has_failed) in [(59, false), (1, true)] {
        rig.wait(Duration::from_secs(seconds));
        rig.feed(Input::Process(Default::default()));
        assert_eq!(String::from_utf8_lossy(&rig.received(conn)).contains("--no-backup"), has_failed);
    }
    assert!(!rig.proposed.iter().any(|command| matches!(command, Command::RestoreBegin(_))));
    rig.backup_file = file;
    assert_eq!(rig.restore(&archive, 1000).error_msg, "");
}

#[test]
fn a_forced_restore_warns_and_a_reload_loads_keys_that_were_copied_in() {
    let mut rig = leader();
    assert!(force(&mut rig, &foreign_archive())[0].contains(FOREIGN_KEY));
    assert!(rig.lines.iter().any(|line| line.contains("cannot be read until") && line.contains(FOREIGN_KEY)));
    rig.keys.insert(FOREIGN_KEY.to_owned(), [9; 32]);
    let before = Arc::clone(rig.server.ctx.cipher.as_ref().unwrap());
    rig.server.at_peers(rig.now, |peers, cx| peers.exchange(cx, |keys, ring, _| keys.reload(ring)));
    rig.feed(Input::Timeout);
    assert!(!before.has(FOREIGN_KEY) && rig.server.ctx.cipher.as_ref().unwrap().has(FOREIGN_KEY));
}

#[test]
fn a_snapshot_that_is_dated_in_the_future_is_restored_a_warning() {
    let mut rig = leader();
    let sound = rig.save();
    rig.apply(Command::CalendarSet { offset: 3_600_000_000_000 });
    let postdated = rig.save();
    assert_eq!(force(&mut rig, &sound), [""; 0]);
    assert!(force(&mut rig, &postdated)[0].starts_with("the snapshot is dated after"));
}

#[test]
fn a_restore_that_exceeds_the_memory_never_reaches_the_log() {
    let mut large = Rig::new();
    let encrypted = Some(EncryptedItems { key_id: "key".into(), bytes: SharedBytes(vec![0; 4 << 20].into()) });
    let op = VarOp { namespace: "default".into(), path: "large".into(), encrypted, ..VarOp::default() };
    large.apply_and_notify(Command::VarApply(VarApply { ops: vec![op] }));
    // The first is too large once it is unpacked, the second already as an upload.
    for (archive, code) in [(large.save(), 500), (vec![0; (7 << 19) + 1], 413)] {
        let mut rig = with_settings(Settings { memory_bytes: 8 << 20, ..roomy() });
        let reply = rig.restore(&archive, 32_000);
        assert!(reply.error_code == code && reply.error_msg.contains("limits.memory"), "{reply:?}");
        assert!(!rig.proposed.iter().any(|command| matches!(command, Command::RestoreBegin(_))));
    }
}

// R1.95
#[test]
fn a_restore_wakes_the_watcher_of_a_variable_that_goes_back() {
    let mut rig = leader();
    rig.put("a", &rig.newest(), NO_ITEMS);
    let archive = rig.save();
    rig.put("a", &rig.newest(), NO_ITEMS);
    let min_query_index = rig.current_state.load().api_index().0;
    let query = QueryOptions { min_query_index, ..query_options() };
    let watcher = rig.call("Variables.Read", &VariablesReadRequest { path: "a".to_owned(), query });
    assert!(rig.received(watcher).is_empty());
    assert!(rig.restore(&archive, 1000).meta.index > 1 << 32);
    assert!(!rig.received(watcher).is_empty());
}

#[test]
fn a_new_leader_drops_the_chunks_of_an_unfinished_restore() {
    let mut rig = leader();
    rig.apply(Command::RestoreBegin(RestoreBegin { id: 7, total_bytes: 100 }));
    let known = rig.server.leader.known.clone();
    let next = Leadership { term: crate::base::id::Term(known.term.0 + 1), ..known };
    rig.feed(Input::Notices(vec![Notice::Leadership(Leadership::default()), Notice::Leadership(next)]));
    assert_eq!(rig.current_state.load().restore_under_way(), None);
}

#[test]
fn the_watcher_of_a_lost_write_wakes_after_a_restart_and_its_index_never_falls() {
    let mut before = leader();
    before.put("a", &before.newest(), NO_ITEMS);
    let kept = before.current_state.load().api_index().0;
    before.apply(Command::IndexSkip { min_index: 1 << 40 });
    let snapshot: Vec<u8> = crate::state::snapshot::write(&before.current_state.load()).flatten().collect();
    let mut rig = Rig::on(crate::state::snapshot::read(&snapshot).unwrap(), before.keys.clone());
    let mut watch = |min_query_index: u64| {
        let (region, max_query_time) = ("global".to_owned(), 1_000_000_000);
        let query = QueryOptions { region, min_query_index, max_query_time, ..QueryOptions::default() };
        let conn = rig.call("Variables.Read", &VariablesReadRequest { path: "a".to_owned(), query });
        let has_waited = rig.server.parking.parked.waiters() == 1;
        rig.wait(Duration::from_secs(2));
        (has_waited, rig.answer::<VariablesReadResponse>(conn).unwrap().meta.index)
    };
    assert_eq!([watch(kept + 10), watch(1 << 40), watch(kept)], [(false, 1 << 40), (true, 1 << 40), (true, kept)]);
}

#[test]
fn the_subscriber_of_the_last_lost_write_gets_a_gap_after_a_restart() {
    for raise in [Command::IndexSkip { min_index: 1000 }, Command::IndexRaise { min_index: 1000 }] {
        let mut before = leader();
        before.put("a", &before.newest(), NO_ITEMS);
        before.apply(raise);
        let mut rig = Rig::on((**before.current_state.load()).clone(), before.keys.clone());
        let (events, filter) = (&mut rig.server.streams.events, EventFilter { index: 1000, ..EventFilter::default() });
        assert_eq!(events.next(events.begin(1000).0, 0, &filter), Next::Gap { from: 1000, to: 1000, position: 1 });
    }
}
