//! Tests of the times at which backups are taken.

use super::*;

const DAY: Duration = Duration::from_secs(86_400);
const MINUTE: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);
const WALL: WallTime = WallTime::from_unix_nanos(1_795_317_300_000_000_000);
/// An old cluster's state that has no change after index 10.
const QUIET: Moment = Moment { index: 10, changed: 10, vital: 10, bytes: 0, is_young: false, is_blank: false };

fn at(span: Duration) -> Instant {
    Instant::ZERO + span
}

fn wall(span: Duration) -> WallTime {
    WallTime::from_unix_nanos(WALL.unix_nanos() + i64::try_from(span.as_nanos()).unwrap())
}

fn holds(regular_at: Option<WallTime>) -> BackupReport {
    let newest = regular_at.map(|at| Backup { at, index: 10, bytes: 9, file: "/b/one".to_owned() });
    BackupReport { looked: true, good: usize::from(newest.is_some()), newest, regular_at, ..BackupReport::default() }
}

fn failed() -> BackupReport {
    BackupReport { error: Some("/b: no".to_owned()), ..BackupReport::default() }
}

/// Returns a scheduler that has scanned its folder at time zero.
fn scanned(every: Duration, report: &BackupReport) -> Backups {
    let mut backups = Backups::new(every, 7);
    assert_eq!(backups.begin(Instant::ZERO, Some(QUIET)), Some(Step::Look));
    assert_eq!(backups.end(Instant::ZERO, WALL, report), None);
    backups
}

/// Runs a daily schedule with a fresh backup for `seconds`. Returns the second and the occasion of each backup.
fn run(seconds: u32, state_at: impl Fn(u32) -> Option<Moment>) -> Vec<(u32, Occasion)> {
    let (mut backups, mut taken) = (scanned(DAY, &holds(Some(WALL))), Vec::new());
    for second in 1..=seconds {
        let (now, wall, moment) = (at(SECOND * second), wall(SECOND * second), state_at(second));
        moment.inspect(|it| backups.on_applied(now, it.vital, it.index));
        let Some(Step::Take(occasion)) = backups.begin(now, moment) else { continue };
        let newest = Some(Backup { at: wall, index: moment.unwrap().index, bytes: 9, file: String::new() });
        let looked = matches!(occasion, Occasion::Interval(_));
        backups.end(now, wall, &BackupReport { newest, looked, taken: true, ..holds(Some(wall)) });
        taken.push((second, occasion));
    }
    taken
}

fn revoked_at(index: u32) -> Moment {
    Moment { index: index.into(), changed: index.into(), vital: index.into(), ..QUIET }
}

// R8.16
#[test]
fn backups_run_only_when_enabled_and_on_a_server_that_is_up_to_date() {
    assert_eq!(Backups::new(Duration::ZERO, 7).next(), None);
    assert_eq!(Backups::new(HOUR, 7).begin(at(HOUR), None), None);
    let back = 90_000;
    assert_eq!(run(back + 9, |second| (second >= back).then_some(QUIET)), [(back, Occasion::Interval(Some(WALL)))]);
}

// R8.16
#[test]
fn a_burst_of_vital_changes_shares_a_backup_and_leaves_the_interval_alone() {
    let burst = |second: u32| Some(if second < 100 { QUIET } else { revoked_at(second.min(102)) });
    assert_eq!(run(86_400, burst), [(103, Occasion::Change(102)), (86_400, Occasion::Interval(Some(WALL)))]);
}

#[test]
fn a_follower_waits_for_what_the_leader_had_when_the_backup_fell_due() {
    let mut backups = Backups::new(HOUR, 7);
    let checks = [(1, Some(5)), (5, Some(9)), (6, Some(9)), (9, None), (9, Some(50))];
    assert_eq!(checks.map(|(own, leader)| backups.has_caught_up(own, leader)), [false, true, false, false, false]);
}

#[test]
fn endless_vital_changes_get_fewer_backups_of_a_large_state() {
    for (bytes, pause) in [(0, 8), (1 << 30, 256)] {
        let taken = run(1000, |second| Some(Moment { bytes, ..revoked_at(10 + second) }));
        assert!(taken[0].0 == 4 && taken.len() > 3 && taken.windows(2).all(|two| two[1].0 - two[0].0 == pause));
    }
}

#[test]
fn a_young_cluster_gets_a_backup_in_each_hour_in_which_it_has_changed() {
    let state_at = |second: u32| {
        let changed = [10, 600, 11_000, 50_000].into_iter().rfind(|at| *at <= second.max(10)).unwrap().into();
        Some(Moment { index: 10 + u64::from(second), changed, is_young: second < 40_000, ..QUIET })
    };
    assert_eq!(run(80_000, state_at), [(3600, Occasion::Change(600)), (14_400, Occasion::Change(11_000))]);
}

#[test]
fn a_restarted_server_takes_the_backup_that_it_owes_or_that_is_of_a_lost_history() {
    for index in [9, 11] {
        let mut report = holds(Some(WALL));
        report.newest.as_mut().unwrap().index = index;
        assert_eq!(scanned(DAY, &report).begin(at(GATHERING), Some(QUIET)), Some(Step::Take(Occasion::Change(10))));
    }
}

#[test]
fn a_blank_cluster_waits_beside_the_backups_of_another() {
    let (blank, first) = (Some(Moment { is_blank: true, ..QUIET }), Some(Step::Take(Occasion::Interval(None))));
    let beside = || scanned(DAY, &BackupReport { has_foreign: true, ..holds(None) });
    assert_eq!((beside().begin(at(HOUR), blank), beside().begin(at(DAY), blank)), (None, first));
    assert_eq!(beside().begin(at(SECOND), Some(QUIET)), first);
    assert_eq!(scanned(DAY, &holds(None)).begin(at(SECOND), blank), first);
}

#[test]
fn the_first_backup_is_scheduled_by_the_age_of_the_newest() {
    let from_now = |newest| scanned(HOUR, &holds(newest)).next().unwrap().since(Instant::ZERO);
    assert_eq!(from_now(None), Duration::ZERO);
    let before = |span: Duration| Some(WallTime::from_unix_nanos(WALL.unix_nanos() - span.as_nanos() as i64));
    assert_eq!(from_now(before(MINUTE * 20)), MINUTE * 40);
    assert_eq!(from_now(before(HOUR * 100)), Duration::ZERO);
    // A calendar that was set back.
    assert_eq!(from_now(Some(wall(HOUR * 100))), HOUR);
}

#[test]
fn backup_interval_counts_from_the_start_of_the_last_backup() {
    let (mut backups, began) = (scanned(HOUR, &holds(None)), at(HOUR));
    assert_eq!(backups.begin(began, Some(QUIET)), Some(Step::Take(Occasion::Interval(None))));
    assert_eq!((backups.next(), backups.begin(began + HOUR * 3, Some(QUIET))), (None, None), "one at a time");
    let taken = BackupReport { taken: true, ..holds(Some(WALL)) };
    assert_eq!(backups.end(began + MINUTE * 5, wall(MINUTE * 5), &taken), None);
    assert_eq!(backups.next(), Some(began + HOUR));
    assert_eq!(backups.gauges(began + MINUTE * 5)[0], (Id::BackupAge, 300.0));
}

#[test]
fn a_failure_is_tried_again_after_a_bounded_while() {
    for (every, retry) in [(1, 1), (60, 10), (3600, 360), (86_400, 600)] {
        let (every, retry) = (Duration::from_secs(every), Duration::from_secs(retry));
        let mut backups = Backups::new(every, 7);
        for _ in 0..3 {
            let now = backups.next().unwrap();
            assert_eq!(backups.begin(now, Some(QUIET)), Some(Step::Look));
            assert_eq!(backups.end(now, WALL, &failed()), Some(retry), "{every:?}");
            assert_eq!(backups.next(), Some(now + retry));
        }
        let (now, take) = (backups.next().unwrap(), Some(Step::Take(Occasion::Interval(None))));
        backups.begin(now, Some(QUIET));
        backups.end(now, WALL, &holds(None));
        assert_eq!(backups.begin(now, Some(QUIET)), take);
        assert_eq!(backups.end(now, WALL, &failed()), Some(retry));
        assert_eq!(backups.next(), Some(now + retry));
        assert_eq!(backups.begin(now + retry, Some(QUIET)), take, "what failed is what is tried again");
    }
}

#[test]
fn a_failed_extra_backup_is_tried_again_soon_and_then_ever_less_often() {
    let mut backups = scanned(DAY, &holds(Some(WALL)));
    backups.on_applied(Instant::ZERO, 11, 11);
    for seconds in [8, 16, 32, 64, 128, 256, 512, 600, 600] {
        let now = backups.next().unwrap();
        assert_eq!(backups.begin(now, Some(revoked_at(11))), Some(Step::Take(Occasion::Change(11))));
        assert_eq!((backups.end(now, WALL, &failed()), backups.is_failing()), (Some(SECOND * seconds), true));
    }
}

#[test]
fn backup_stats_survive_a_failed_attempt() {
    let mut backups = scanned(HOUR, &holds(Some(WALL)));
    backups.begin(at(HOUR * 3), Some(QUIET));
    backups.end(at(HOUR * 3), wall(HOUR), &failed());
    assert_eq!((backups.good, backups.newest.is_some()), (1, true), "its age goes on");
    let damaged = vec!["/b/x: is cut short".to_owned()];
    backups.begin(at(HOUR * 4), Some(QUIET));
    backups.end(at(HOUR * 4), wall(HOUR), &BackupReport { looked: true, damaged, ..failed() });
    assert_eq!((backups.good, backups.damaged, backups.newest), (0, 1, None), "the directory was looked through");
}

#[test]
fn running_backup_finishes_before_the_next_after_a_settings_change() {
    let mut backups = scanned(HOUR, &holds(None));
    assert!(backups.begin(at(HOUR), Some(QUIET)).is_some());
    backups.set(at(HOUR), HOUR, 8);
    assert_eq!(backups.next(), None);
    assert_eq!(backups.end(at(HOUR * 2), WALL, &failed()), None);
    assert_eq!(backups.begin(at(HOUR * 2), Some(QUIET)), Some(Step::Look));
    backups.set(at(HOUR * 2), Duration::ZERO, 7);
    backups.end(at(HOUR * 2), WALL, &holds(Some(WALL)));
    assert_eq!((backups.next(), backups.newest), (None, None));
    let mut same = scanned(HOUR, &holds(Some(WALL)));
    let due = same.next();
    same.set(at(MINUTE), HOUR, 7);
    assert_eq!(same.next(), due);
    same.set(at(MINUTE), MINUTE, 7);
    assert_eq!(same.next(), Some(at(MINUTE)));
}
