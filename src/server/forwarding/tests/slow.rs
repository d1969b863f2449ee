//! Tests of forwarded calls whose answers arrive slowly.

use std::time::Duration;

use super::{SECOND, connect, follower, in_flight, read};
use crate::wire::msgpack::Encoder;
use crate::wire::rpc::encode_reply_head;
use crate::wire::yamux::{FrameType, Header};

#[test]
fn a_forwarded_read_times_out_only_when_its_answer_stops_arriving() {
    for stalls in [false, true] {
        let mut rig = follower(2);
        let caller = read(&mut rig, "global", false);
        connect(&mut rig, SECOND);
        let (_, conn, stream) = in_flight(&rig.server.forwarding).remove(0);
        let (mut reply, text) = (Encoder::default(), "x".repeat(3000));
        encode_reply_head(&mut reply, "", 1, "Status.Leader");
        reply.str(&text);
        for piece in reply.out.chunks(100).take(if stalls { 21 } else { usize::MAX }) {
            rig.wait(Duration::from_secs(3));
            assert!(rig.received(caller).is_empty());
            let length = piece.len().try_into().unwrap();
            let header = Header { frame_type: FrameType::Data, flags: 0, stream: stream.0, length };
            rig.say(conn, &[&header.encode(), piece].concat());
        }
        rig.wait(Duration::from_secs(10));
        assert_eq!(rig.answer::<String>(caller).ok(), (!stalls).then_some(text));
    }
}
