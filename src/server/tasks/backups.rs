//! Schedules backups: the leader takes one whenever the newest good one is older than the interval (R8.16).
//!
//! This module only decides, from leadership, the time and the contents of the backup folder. `edge` handles the files
//! and answers each [`BackupRequest`] with a [`BackupReport`], one request at a time. A new leader first scans its own
//! folder. Only the leader reports the backup gauges.

use std::sync::Arc;
use std::time::Duration;

use log::Level;
use ring::digest::{SHA256, digest};

use crate::base::metric::Id;
use crate::base::time::{Instant, WallTime};
use crate::state::State;
use crate::wire::archive::Meta;

use super::{TaskAction, TaskActions};

/// Bounds of the retry delay after a failure, which is a tenth of the interval and never longer than the interval.
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(600);

/// Precedes the cluster's tag at the end of a backup's ID.
const TAG_PREFIX: &str = "-cluster-";

/// Tells a cluster's backups from those that a former or a neighbouring cluster has put into the same folder.
#[derive(Clone, Debug, Default)]
pub struct BackupOwner {
    /// A hash of the cluster's ID, which itself is disclosed only to servers.
    tag: String,
    server_ids: Vec<String>,
}

impl BackupOwner {
    pub(crate) fn new(cluster_id: &str, server_ids: Vec<String>) -> BackupOwner {
        BackupOwner { tag: "holdfast backup".to_owned(), server_ids }.within(cluster_id)
    }

    /// Narrows the owner down by an ID, such as that of the tables that hold the cluster's log.
    pub(crate) fn within(self, id: &str) -> BackupOwner {
        let hash = digest(&SHA256, format!("{} {id}", self.tag).as_bytes());
        BackupOwner { tag: hex::encode(&hash.as_ref()[..8]), ..self }
    }

    pub(crate) fn tag(&self) -> &str {
        &self.tag
    }

    /// Adds the cluster's tag to the metadata of a new backup.
    pub(crate) fn mark(&self, meta: Meta) -> Meta {
        Meta { id: format!("{}{TAG_PREFIX}{}", meta.id, self.tag), ..meta }
    }

    /// Whether a backup is this cluster's. One of an earlier version has no tag, and must name one of its servers.
    pub(crate) fn owns(&self, meta: &Meta) -> bool {
        match meta.id.rsplit_once(TAG_PREFIX) {
            Some((_, tag)) => tag == self.tag,
            None => meta.configuration.servers.iter().any(|server| self.server_ids.contains(&server.id)),
        }
    }
}

/// A request for work in the backup folder.
#[derive(Clone, Debug)]
pub enum BackupRequest {
    /// Verify the existing backups, and remove partial files left by a dead process.
    Look {
        /// Number of backups to keep.
        keep: usize,
    },
    /// Scan the folder as for `Look`, then take a backup, verify it, and remove the oldest beyond `keep`.
    Take {
        /// Number of backups to keep.
        keep: usize,
        /// The state to back up.
        state: Arc<State>,
        /// The most history of variables to back up, in bytes.
        history_bytes: u64,
        /// Metadata of the snapshot.
        meta: Box<Meta>,
        /// Timestamp for the file name.
        at: WallTime,
    },
}

/// A good backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Backup {
    /// Time at which the backup was taken, according to its file name.
    pub at: WallTime,
    /// Size of the file.
    pub bytes: u64,
    /// Path of the file.
    pub file: String,
}

/// The result of a [`BackupRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupReport {
    /// Whether the folder was scanned, so that `newest`, `good` and `damaged` describe its contents.
    pub(crate) looked: bool,
    /// The newest good backup that is not dated in the future.
    pub(crate) newest: Option<Backup>,
    /// Number of good backups, at most the number to keep.
    pub(crate) good: usize,
    /// One message for each damaged backup, naming the file.
    pub(crate) damaged: Vec<String>,
    /// Whether this request took the newest backup.
    pub(crate) taken: bool,
    /// Messages for other problems, such as an old backup that could not be removed. Each names the path.
    pub(crate) troubles: Vec<String>,
    /// The error that prevented the backup or the scan. Names the path.
    pub error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// This server does not lead, or backups are disabled.
    Off,
    /// The folder is to be scanned at this time.
    New(Instant),
    /// The next backup is due at this time.
    Due(Instant),
    /// A request is in progress: whether it takes a backup, when it began, and whether its result still matters.
    Out { take: bool, since: Instant, matters: bool },
}

/// The kind of request to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Look,
    Take,
}

/// The backup scheduler.
#[derive(Clone, Debug)]
pub(in crate::server) struct Backups {
    every: Duration,
    keep: usize,
    leads: bool,
    phase: Phase,
    /// The newest good backup, a time, and the backup's age at that time. From then on the wall clock does not matter.
    newest: Option<(Backup, Instant, Duration)>,
    good: usize,
    damaged: usize,
    /// Whether the last request of this leadership failed.
    is_failing: bool,
}

impl Backups {
    pub(in crate::server) fn new(every: Duration, keep: usize) -> Backups {
        Backups { every, keep, leads: false, phase: Phase::Off, newest: None, good: 0, damaged: 0, is_failing: false }
    }

    /// Applies a new interval and retention count.
    pub(in crate::server) fn set(&mut self, now: Instant, every: Duration, keep: usize) {
        let changed = (self.every, self.keep) != (every, keep);
        (self.every, self.keep) = (every, keep);
        if changed {
            self.begin_anew(now);
        }
    }

    /// Sets whether this server leads and can serve. Only then are backups taken.
    pub(in crate::server) fn lead(&mut self, now: Instant, leads: bool) {
        if self.leads != leads {
            self.leads = leads;
            self.begin_anew(now);
        }
    }

    fn begin_anew(&mut self, now: Instant) {
        let wanted = self.leads && !self.every.is_zero();
        if !wanted {
            (self.newest, self.good, self.damaged) = (None, 0, 0);
            self.is_failing = false;
        }
        self.phase = match self.phase {
            // One request at a time: the next waits for this one to finish.
            Phase::Out { take, since, .. } => Phase::Out { take, since, matters: false },
            _ if wanted => Phase::New(now),
            _ => Phase::Off,
        };
    }

    /// Returns the time at which the next request is due.
    pub(super) fn next(&self) -> Option<Instant> {
        match self.phase {
            Phase::New(at) | Phase::Due(at) => Some(at),
            Phase::Off | Phase::Out { .. } => None,
        }
    }

    fn step(&mut self, now: Instant) -> Option<Step> {
        if self.next().is_none_or(|at| at > now) {
            return None;
        }
        let take = matches!(self.phase, Phase::Due(_));
        self.phase = Phase::Out { take, since: now, matters: true };
        Some(if take { Step::Take } else { Step::Look })
    }

    /// Emits the request that is due, if any.
    pub(super) fn on_due(&mut self, now: Instant, actions: &mut TaskActions) {
        if let Some(step) = self.step(now) {
            actions.push_back(TaskAction::BackUp { keep: self.keep, take: step == Step::Take });
        }
    }

    /// Logs and counts the result of a request, and schedules the next.
    pub(super) fn on_report(&mut self, now: Instant, wall: WallTime, report: &BackupReport, actions: &mut TaskActions) {
        let retry = self.end(now, wall, report);
        let mut say = |level, text| actions.push_back(TaskAction::Log(level, text));
        if report.taken
            && let Some(Backup { bytes, file, .. }) = &report.newest
        {
            say(Level::Info, format!("backup taken: file={file} bytes={bytes} kept={}", report.good));
        }
        for damage in &report.damaged {
            say(Level::Error, format!("backup is damaged: error={damage:?}"));
        }
        for trouble in &report.troubles {
            say(Level::Error, format!("backups: error={trouble:?}"));
        }
        if let Some(error) = &report.error {
            let retry = retry.map(|retry| format!(" retry={retry:?}")).unwrap_or_default();
            say(Level::Error, format!("no backup: error={error:?}{retry}"));
        }
        let counts = [(Id::BackupTaken, report.taken), (Id::BackupFailed, report.error.is_some())];
        actions.extend(counts.into_iter().filter(|(_, is_so)| *is_so).map(|(id, _)| TaskAction::Count(id, 1)));
    }

    /// Whether the last backup, or scan of the folder, failed.
    pub(in crate::server) fn is_failing(&self) -> bool {
        self.is_failing
    }

    /// Returns the values of the backup gauges.
    pub(in crate::server) fn gauges(&self, now: Instant) -> [(Id, f64); 4] {
        let newest = self.newest.as_ref();
        let (age, bytes) =
            newest.map_or((0.0, 0), |(newest, at, age)| ((*age + now.since(*at)).as_secs_f64(), newest.bytes));
        [
            (Id::BackupAge, age.floor()),
            (Id::BackupSize, bytes as f64),
            (Id::BackupKept, self.good as f64),
            (Id::BackupDamaged, self.damaged as f64),
        ]
    }

    /// Finishes the current request and schedules the next. Returns the retry delay if it failed.
    fn end(&mut self, now: Instant, wall: WallTime, report: &BackupReport) -> Option<Duration> {
        let Phase::Out { take, since, matters } = self.phase else { return None };
        self.phase = Phase::Off;
        if !matters {
            self.begin_anew(now);
            return None;
        }
        if report.looked {
            let known = self.newest.take().filter(|(known, ..)| Some(known) == report.newest.as_ref());
            let aged = |newest: &Backup| match report.taken {
                true => (newest.clone(), since, Duration::ZERO),
                false => (newest.clone(), now, age(wall, newest)),
            };
            self.newest = known.or_else(|| report.newest.as_ref().map(aged));
            (self.good, self.damaged) = (report.good, report.damaged.len());
        }
        self.is_failing = report.error.is_some();
        if report.error.is_some() {
            let retry = (self.every / 10).clamp(RETRY_MIN, RETRY_MAX).min(self.every);
            self.phase = if take { Phase::Due(now + retry) } else { Phase::New(now + retry) };
            return Some(retry);
        }
        let (from, age) = self.newest.as_ref().map_or((now, self.every), |(_, at, age)| (*at, *age));
        self.phase = Phase::Due(from + self.every.saturating_sub(age));
        None
    }
}

fn age(wall: WallTime, of: &Backup) -> Duration {
    let nanos = wall.unix_nanos().saturating_sub(of.at.unix_nanos());
    Duration::from_nanos(u64::try_from(nanos).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const MINUTE: Duration = Duration::from_secs(60);
    const WALL: WallTime = WallTime::from_unix_nanos(1_795_317_300_000_000_000);

    fn at(span: Duration) -> Instant {
        Instant::ZERO + span
    }

    fn wall(span: Duration) -> WallTime {
        WallTime::from_unix_nanos(WALL.unix_nanos() + i64::try_from(span.as_nanos()).unwrap())
    }

    fn holds(newest: Option<WallTime>) -> BackupReport {
        let newest = newest.map(|at| Backup { at, bytes: 9, file: "/b/one".to_owned() });
        BackupReport { looked: true, good: usize::from(newest.is_some()), newest, ..BackupReport::default() }
    }

    fn failed() -> BackupReport {
        BackupReport { error: Some("/b: no".to_owned()), ..BackupReport::default() }
    }

    /// Returns a leader's scheduler after it has scanned a folder whose newest backup has this time.
    fn leading(newest: Option<WallTime>) -> Backups {
        let mut backups = Backups::new(HOUR, 7);
        backups.lead(at(HOUR), true);
        assert_eq!(backups.step(at(HOUR)), Some(Step::Look));
        assert_eq!(backups.end(at(HOUR), WALL, &holds(newest)), None);
        backups
    }

    // R8.16
    #[test]
    fn backups_run_only_on_the_leader_and_when_enabled() {
        let mut backups = Backups::new(HOUR, 7);
        assert_eq!((backups.next(), backups.step(at(HOUR * 9))), (None, None));
        backups.lead(at(HOUR), true);
        assert_eq!(backups.next(), Some(at(HOUR)));
        backups.lead(at(HOUR), false);
        assert_eq!((backups.next(), backups.step(at(HOUR * 9))), (None, None));
        let mut never = Backups::new(Duration::ZERO, 7);
        never.lead(at(HOUR), true);
        assert_eq!(never.next(), None);
    }

    #[test]
    fn new_leader_schedules_a_backup_by_the_age_of_the_newest() {
        let from_now = |newest| leading(newest).next().unwrap().since(at(HOUR));
        assert_eq!(from_now(None), Duration::ZERO);
        let before = |span: Duration| Some(WallTime::from_unix_nanos(WALL.unix_nanos() - span.as_nanos() as i64));
        assert_eq!(from_now(before(MINUTE * 20)), MINUTE * 40);
        assert_eq!(from_now(before(HOUR * 100)), Duration::ZERO);
        // A calendar that was set back.
        assert_eq!(from_now(Some(wall(HOUR * 100))), HOUR);
    }

    #[test]
    fn backup_interval_counts_from_the_start_of_the_last_backup() {
        let mut backups = leading(None);
        let began = at(HOUR * 2);
        assert_eq!(backups.step(began), Some(Step::Take));
        assert_eq!((backups.next(), backups.step(began + HOUR * 3)), (None, None), "one at a time");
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
            backups.lead(at(HOUR), true);
            for _ in 0..3 {
                let now = backups.next().unwrap();
                assert_eq!(backups.step(now), Some(Step::Look));
                assert_eq!(backups.end(now, WALL, &failed()), Some(retry), "{every:?}");
                assert_eq!(backups.next(), Some(now + retry));
            }
            let now = backups.next().unwrap();
            backups.step(now);
            backups.end(now, WALL, &holds(None));
            assert_eq!(backups.step(now), Some(Step::Take));
            assert_eq!(backups.end(now, WALL, &failed()), Some(retry));
            assert_eq!(backups.next(), Some(now + retry));
            assert_eq!(backups.step(now + retry), Some(Step::Take), "what failed is what is tried again");
        }
    }

    #[test]
    fn backup_stats_survive_a_failed_attempt() {
        let mut backups = leading(Some(WALL));
        backups.step(at(HOUR * 3));
        backups.end(at(HOUR * 3), wall(HOUR), &failed());
        assert_eq!((backups.good, backups.newest.is_some()), (1, true), "its age goes on");
        let damaged = vec!["/b/x: is cut short".to_owned()];
        backups.step(at(HOUR * 4));
        backups.end(at(HOUR * 4), wall(HOUR), &BackupReport { looked: true, damaged, ..failed() });
        assert_eq!((backups.good, backups.damaged, backups.newest), (0, 1, None), "the directory was looked through");
    }

    #[test]
    fn running_backup_finishes_before_the_next_after_a_leader_or_settings_change() {
        let mut backups = leading(None);
        assert_eq!(backups.step(at(HOUR)), Some(Step::Take));
        backups.lead(at(HOUR), false);
        backups.lead(at(HOUR), true);
        assert_eq!(backups.next(), None);
        assert_eq!(backups.end(at(HOUR * 2), WALL, &failed()), None);
        assert_eq!(backups.step(at(HOUR * 2)), Some(Step::Look));
        backups.set(at(HOUR * 2), Duration::ZERO, 7);
        backups.end(at(HOUR * 2), WALL, &holds(Some(WALL)));
        assert_eq!((backups.next(), backups.newest), (None, None));
        let mut same = leading(Some(WALL));
        let due = same.next();
        same.set(at(HOUR), HOUR, 7);
        assert_eq!(same.next(), due);
        same.set(at(HOUR), MINUTE, 7);
        assert_eq!(same.next(), Some(at(HOUR)));
    }
}
