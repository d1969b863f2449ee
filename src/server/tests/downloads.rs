//! Tests of snapshot downloads that are larger than a client's limit of unread bytes.

use std::sync::Arc;
use std::time::Duration;

use super::rig::Rig;
use crate::api::outcome::StreamOutcome;
use crate::base::id::{ConnId, StreamId};
use crate::server::conns::StreamUse;
use crate::wire::msgpack::Msg;
use crate::wire::streaming::StreamingHeader;

/// Starts the download of 64 MiB to a client that reads nothing by itself.
fn download(rig: &mut Rig) -> ConnId {
    let conn = rig.dial(5);
    rig.say(conn, &StreamingHeader { method: "Operator.SnapshotSave".to_owned() }.to_bytes());
    rig.deaf = Some(conn);
    let Some(StreamUse::Stream(key)) = rig.server.conns.busy(conn, StreamId(0)) else { panic!("no stream") };
    let archive = StreamOutcome::Send(vec![Arc::from(vec![0; 1 << 20]); 64]);
    rig.server.with_streams(rig.now, |streams, cx| streams.on_outcome(cx, key, archive, 0));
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
