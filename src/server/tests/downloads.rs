//! Tests of snapshot downloads that are larger than a client's limit of unread bytes.

use std::sync::Arc;
use std::time::Duration;

use super::rig::{Rig, query_options, write};
use crate::api::outcome::StreamOutcome;
use crate::base::id::{ConnId, StreamId};
use crate::base::rng::Rng;
use crate::server::conns::StreamUse;
use crate::state::snapshot::summary::summarize_once;
use crate::wire::body::operator::SnapshotSaveResponse;
use crate::wire::entry::Command;
use crate::wire::entry::var::{EncryptedItems, VarApply, VarOp};
use crate::wire::json::push_base64;
use crate::wire::msgpack::{Decoder, Msg, SharedBytes};
use crate::wire::streaming::StreamingHeader;

/// Starts the download of 64 MiB to a client that reads nothing by itself.
fn download(rig: &mut Rig) -> ConnId {
    let conn = rig.dial(5);
    rig.say(conn, &StreamingHeader { method: "Operator.SnapshotSave".to_owned() }.to_bytes());
    rig.deaf = Some(conn);
    let Some(StreamUse::Stream(key)) = rig.server.conns.busy(conn, StreamId(0)) else { panic!("no stream") };
    let archive = StreamOutcome::Send(vec![Arc::from(vec![0; 1 << 20]); 64]);
    rig.server.at_streams(rig.now, |streams, cx| streams.on_outcome(cx, key, archive, 0));
    conn
}

#[test]
fn a_large_download_survives_pauses_but_not_a_stall() {
    let mut rig = Rig::new();
    let conn = download(&mut rig);
    for _ in 0..30 {
        rig.wait(Duration::from_secs(5));
        let bytes = rig.server.to_send(conn).len();
        assert!(bytes > 0, "{:?}", rig.lines);
        rig.server.sent(rig.now, conn, bytes);
    }
    rig.wait(Duration::from_secs(61));
    assert!(rig.server.conns.table.conn(conn).is_none());
}

/// Returns a server whose archive is streamed.
fn with_large_state() -> Rig {
    let (mut rig, mut rng) = (Rig::new(), Rng::from_seed(1));
    let bytes = SharedBytes((0..1 << 18).flat_map(|_| rng.next_u64().to_le_bytes()).collect());
    let encrypted = Some(EncryptedItems { key_id: "key".into(), bytes });
    let op = VarOp { namespace: "default".into(), path: "large".into(), encrypted, ..VarOp::default() };
    rig.apply_and_notify(Command::VarApply(VarApply { ops: vec![op] }));
    rig
}

#[test]
fn a_restore_ends_large_saves_and_refuses_new_ones() {
    let mut rig = with_large_state();
    let slow = rig.dial(5);
    rig.say(slow, &StreamingHeader { method: "Operator.SnapshotSave".to_owned() }.to_bytes());
    rig.deaf = Some(slow);
    rig.say(slow, &query_options().to_bytes());
    assert!(rig.server.conns.table.conn(slow).is_some());
    rig.stream("Operator.SnapshotRestore", &write());
    assert!(rig.server.conns.table.conn(slow).is_none());
    let next = rig.stream("Operator.SnapshotSave", &query_options());
    assert_eq!(SnapshotSaveResponse::from_bytes(&rig.received(next)).unwrap().error_code, 429);
}

#[test]
fn a_streamed_archive_matches_the_checksum_that_precedes_it() {
    let mut rig = with_large_state();
    let conn = rig.dial(5);
    rig.say(conn, &StreamingHeader { method: "Operator.SnapshotSave".to_owned() }.to_bytes());
    rig.received(conn);
    rig.say(conn, &query_options().to_bytes());
    let received = rig.received(conn);
    let mut d = Decoder::new(&received);
    let first = SnapshotSaveResponse::decode(&mut d).unwrap();
    let (archive, mut sum) = (&received[d.position()..], "sha-256=".to_owned());
    push_base64(ring::digest::digest(&ring::digest::SHA256, archive).as_ref(), &mut sum);
    assert_eq!(first.snapshot_checksum, sum);
    let (_, summary, bytes) = summarize_once(archive).unwrap();
    assert_eq!(bytes, archive.len() as u64);
    assert!(summary.counts().contains(&("Variables", 1)) && summary.bytes > 2 << 20);
}

#[test]
fn saves_pause_for_the_lists_that_they_have_crowded_out() {
    let mut rig = with_large_state();
    let save_after = |rig: &mut Rig, seconds| {
        rig.wait(Duration::from_secs(seconds));
        let conn = rig.stream("Operator.SnapshotSave", &query_options());
        SnapshotSaveResponse::decode(&mut Decoder::new(&rig.received(conn))).unwrap().error_code
    };
    let slow = rig.dial(5);
    rig.say(slow, &StreamingHeader { method: "Operator.SnapshotSave".to_owned() }.to_bytes());
    rig.deaf = Some(slow);
    rig.say(slow, &query_options().to_bytes());
    assert_eq!(save_after(&mut rig, 21), 0, "no list has been refused");
    rig.server.streams.on_list_crowded_out(rig.now);
    assert_eq!([19, 2].map(|seconds| save_after(&mut rig, seconds)), [0, 429]);
    rig.server.at_streams(rig.now, |streams, cx| streams.abort_large_downloads(cx));
    assert_eq!([1, 10, 0].map(|seconds| save_after(&mut rig, seconds)), [429, 0, 0]);
}
