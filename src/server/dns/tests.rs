//! Tests of the DNS port.

use super::*;
use crate::server::io::Listener;
use crate::server::tests::rig::Rig;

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

#[test]
fn a_burst_for_a_large_service_is_cut_and_spares_small_ones() {
    let (mut dns, now) = (Dns::default(), Instant::ZERO);
    assert_eq!((0..WAITING_MAX).filter(|_| dns.has_time_for(now, 1 << 20)).count(), 8);
    assert!(dns.has_time_for(now, SMALL_RESULT_BYTES));
    assert!(dns.has_time_for(now + PERIOD, 2 * PERIOD_BYTES_MAX));
}
