//! Tests of a relay whose servers hang without closing their connections.

use super::*;

#[test]
fn calls_end_one_hold_timeout_after_all_servers_have_fallen_silent() {
    for (is_nomad, allow_stale) in [(false, false), (false, true), (true, false)] {
        let mut fakes = Fakes::new(is_nomad);
        (0..3).for_each(|server| fakes.script(server, Script::Stalls));
        for limit in [8 * SECOND, 5 * SECOND] {
            let conn = fakes.query(0, allow_stale);
            fakes.wait(limit);
            assert!(!fakes.received(conn).is_empty(), "{is_nomad} {allow_stale} {limit:?}");
            assert_eq!(fakes.error_of(conn), NO_LEADER);
        }
    }
}

#[test]
fn streams_and_stale_queries_stay_where_they_are_while_no_server_answers() {
    let mut fakes = Fakes::new(false);
    let (stream, query) = (fakes.subscriber().0, fakes.query(9, true));
    (0..3).for_each(|server| fakes.script(server, Script::Stalls));
    fakes.query(0, true);
    fakes.write_for(2 * TRANSFER_TIMEOUT);
    (0..3).for_each(|server| fakes.script(server, Script::Works));
    fakes.write_for(2 * SECOND);
    fakes.assert_whole(stream);
    assert!(fakes.received(query).is_empty());
}

#[test]
fn a_stream_leaves_a_silent_server_that_the_others_still_hear() {
    let mut fakes = Fakes::new(false);
    let (conn, old) = fakes.subscriber();
    fakes.wait(10 * SECOND);
    fakes.script(old, Script::Stalls);
    fakes.write_for(6 * SECOND);
    fakes.assert_whole(conn);
}
