//! Tests of the DNS port of a whole server.

use super::rig::Rig;
use crate::server::io::Listener;

#[test]
fn a_leader_answers_more_pipelined_questions_than_may_wait() {
    const NAME_ERROR: u8 = 3;
    let question = b"\0\x24\0\0\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x06consul\0\0\x01\0\x01";
    let mut rig = Rig::new();
    let conn = rig.accept(Listener::Dns, "127.0.0.1:1");
    rig.say(conn, &question.repeat(1100));
    let responses = rig.received(conn);
    let length = 2 + usize::from(responses[1]);
    assert_eq!(responses.chunks(length).filter(|response| response[5] & 15 == NAME_ERROR).count(), 1100);
}
