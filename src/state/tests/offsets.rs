//! Tests of the calendar offset: dates follow it, and deadlines do not.

use super::acl::{token, upsert};
use super::operators::bytes;
use super::vars::*;
use super::*;
use crate::state::snapshot::read;
use crate::wire::body::acl::AclToken;
use crate::wire::body::node::go_time;
use crate::wire::entry::session::SessionOpen;

const HOUR: i64 = 3_600 * SECOND;
const YEAR: i64 = 365 * 24 * HOUR;

fn calendar(offset: i64) -> Command {
    Command::CalendarSet { offset }
}

#[test]
fn dates_follow_the_calendar_and_deadlines_do_not() {
    let mut world = World::of([all([set("old")]), calendar(-YEAR), all([acquire("a", ID)]), sent("n").command()]);
    world.apply(Command::SessionOpen(SessionOpen { ttl: SECOND, ..SessionOpen::default() }));
    let (var, session) = (world.var("a"), world.state.session(5).unwrap());
    let lock = var.lock.as_ref().unwrap();
    assert_eq!([var.create_time, var.modify_time, lock.since], [time_at(3) - YEAR; 3]);
    assert_eq!(world.state.node("n").unwrap().events[0].timestamp, go_time(time_at(4) - YEAR - SECOND / 2));
    assert_eq!((session.opened, session.deadline()), (time_at(5) - YEAR, time_at(5) + SECOND));
    assert_eq!((lock.deadline, world.var("old").modify_time), (time_at(3) + 15 * SECOND, time_at(1)));
    assert_eq!(read(&bytes(&world.state)).unwrap().date_unix_nanos(), time_at(5) - YEAR);
}

#[test]
fn tokens_are_deleted_by_the_calendar_unless_it_has_just_made_a_large_step() {
    let is_deleted = |steps: &[(i64, i64)], time: i64| {
        let expiring = AclToken { expiration_time: Some(go_time(START + HOUR / 2)), ..token("t") };
        let mut world = World::of([upsert(&[expiring])]);
        steps.iter().for_each(|(time, offset)| drop(world.apply_at(START + time, calendar(*offset))));
        world.state = read(&bytes(&world.state)).unwrap();
        world.apply_at(START + time, Command::AclExpireTokens { accessor_ids: vec![token("t").accessor_id] });
        world.state.tokens_from("").count() == 0
    };
    assert!(is_deleted(&[(0, HOUR)], 0), "a small step counts at once");
    assert!(!is_deleted(&[(0, -YEAR)], HOUR), "log time does not count");
    assert!(!is_deleted(&[(0, YEAR), (60 * SECOND, YEAR + 2 * SECOND)], HOUR / 4));
    assert!(is_deleted(&[(0, YEAR)], HOUR), "it has expired by the earlier calendar too");
    let from_last_year = [(0, -YEAR), (HOUR, YEAR), (20 * HOUR, YEAR + 2 * SECOND)];
    assert!(!is_deleted(&from_last_year, 24 * HOUR) && is_deleted(&from_last_year, 25 * HOUR));
}
