//! Schedules backups (R8.16). Every server takes a *regular* one whenever the newest is older than the interval. It takes
//! an *extra* one soon after a vital change, such as a revocation, and each hour on a cluster's first day.
//!
//! This module only decides, from the state, the time and the contents of the backup folder. `edge` handles the files
//! and answers each [`BackupRequest`] with a [`BackupReport`], one request at a time. A server first scans its folder.

use std::sync::Arc;
use std::time::Duration;

use log::Level;
use ring::digest::{SHA256, digest};

use crate::api::operator::carried_keys::KeysForToken;
use crate::base::metric::Id;
use crate::base::time::{Instant, WallTime};
use crate::state::State;
use crate::wire::archive::Meta;

use super::{TaskAction, TaskActions};

/// Bounds of the retry delay after a failure, which is a tenth of the interval and never longer than the interval.
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(600);
/// Time for which a vital change waits for others that can share its backup.
const GATHERING: Duration = Duration::from_secs(3);
/// The shortest pause between two extra backups.
const REST_MIN: Duration = Duration::from_secs(8);
/// Size of the state that earns one second of that pause, in bytes.
const BYTES_PER_SECOND_OF_REST: u64 = 4 * 1024 * 1024;
/// Interval at which a server that cannot take a due backup checks again.
const RECHECK: Duration = Duration::from_millis(250);
/// Time for which a leader's backup waits for keys that are missing, as those of a restored snapshot are for a moment.
const KEYS_WAIT: Duration = Duration::from_secs(5);
const HOUR: Duration = Duration::from_secs(3600);
/// Age up to which a cluster gets hourly backups.
const YOUTH: Duration = Duration::from_secs(24 * 3600);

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
        /// Number of regular backups to keep.
        keep: usize,
    },
    /// Take a backup, verify it, and remove the oldest. Another server that shares the folder may have done so already.
    Take {
        /// Number of regular backups to keep.
        keep: usize,
        /// The reason for the backup.
        occasion: Occasion,
        /// The snapshot to write.
        contents: Box<BackupContents>,
    },
}

/// The reason for a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// A regular backup is due, unless there is a newer one than that of this time. The folder is scanned as for `Look`.
    Interval(Option<WallTime>),
    /// An extra backup is due, unless the newest has the change with this index.
    Change(u64),
}

/// A snapshot that is to be written.
#[derive(Clone, Debug)]
pub struct BackupContents {
    pub(crate) state: Arc<State>,
    /// The most history of variables to back up, in bytes.
    pub(crate) history_bytes: u64,
    pub(crate) meta: Meta,
    /// The keys that are to be added to `meta`.
    pub(crate) for_token: Option<KeysForToken>,
    /// Timestamp for the file name.
    pub(crate) at: WallTime,
}

impl BackupContents {
    /// Returns the state and the metadata of the archive. This takes too long for the event loop.
    pub(crate) fn finish(self) -> (State, Meta) {
        let mut meta = self.meta;
        self.for_token.into_iter().for_each(|keys| keys.add_to(&mut meta));
        (State::clone(&self.state).with_history_within(self.history_bytes), meta)
    }
}

/// A good backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Backup {
    /// Time at which the backup was taken, according to its file name.
    pub at: WallTime,
    /// API index of the backup's last entry.
    pub index: u64,
    /// Size of the file.
    pub bytes: u64,
    /// Path of the file.
    pub file: String,
}

/// The result of a [`BackupRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupReport {
    /// Whether the folder was scanned, so that the next five fields describe its contents.
    pub(crate) looked: bool,
    /// The newest good backup that is not dated in the future. Without a scan, it is set only if it is known.
    pub(crate) newest: Option<Backup>,
    /// The time of the newest such backup that is a regular one.
    pub(crate) regular_at: Option<WallTime>,
    /// Number of good regular backups, at most the number to keep.
    pub(crate) good: usize,
    /// One message for each damaged backup, naming the file.
    pub(crate) damaged: Vec<String>,
    /// Whether the folder has backups of another cluster.
    pub(crate) has_foreign: bool,
    /// Whether this request took the newest backup.
    pub(crate) taken: bool,
    /// Messages for other problems, such as an old backup that could not be removed. Each names the path.
    pub(crate) troubles: Vec<String>,
    /// The error that prevented the backup or the scan. Names the path.
    pub error: Option<String>,
}

/// The facts about an up-to-date state that decide whether it needs a backup.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::server) struct Moment {
    /// The API indexes of the last entry, of the last change to a table, and of the last vital change.
    index: u64,
    changed: u64,
    vital: u64,
    bytes: u64,
    is_young: bool,
    is_blank: bool,
}

impl Moment {
    pub(in crate::server) fn of(state: &State, wall: WallTime) -> Moment {
        let first_key = state.signing_keys().first().map(|key| WallTime::from_unix_nanos(key.create_time));
        Moment {
            index: state.api_index().0,
            changed: state.changed_index(),
            vital: state.vital_index().0,
            bytes: state.bytes_about(),
            is_young: first_key.is_none_or(|made| age(wall, made) < YOUTH),
            is_blank: state.is_blank(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Backups are disabled.
    Off,
    /// The folder is to be scanned.
    New,
    /// The next backup is awaited.
    Idle,
    /// A request is in progress: its kind, when it began, and whether its result still matters.
    Out { step: Step, since: Instant, matters: bool },
}

/// The kind of request to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Step {
    Look,
    Take(Occasion),
}

/// The backup scheduler.
#[derive(Clone, Debug)]
pub(in crate::server) struct Backups {
    every: Duration,
    keep: usize,
    phase: Phase,
    /// The state as it was last seen.
    seen: Moment,
    /// The leader's log index that this follower must reach before its next request.
    awaited: Option<u64>,
    /// The time since which this leader's due requests have found keys missing.
    keyless_since: Option<Instant>,
    /// The time in the name of the newest regular backup.
    regular_at: Option<WallTime>,
    /// The times at which a regular backup, one for a vital change, and an hourly one are due.
    regular_due: Instant,
    change_due: Option<Instant>,
    hourly_due: Option<Instant>,
    /// The times before which no request begins, no extra backup, and no backup of a blank state.
    held_until: Instant,
    rest_until: Instant,
    blank_until: Instant,
    /// The newest good backup, a time, and the backup's age at that time. From then on the wall clock does not matter.
    newest: Option<(Backup, Instant, Duration)>,
    good: usize,
    damaged: usize,
    /// Number of the requests that have failed since the last success.
    failures: u32,
}

impl Backups {
    pub(in crate::server) fn new(every: Duration, keep: usize) -> Backups {
        Backups {
            every,
            keep,
            phase: if every.is_zero() { Phase::Off } else { Phase::New },
            seen: Moment::default(),
            awaited: None,
            keyless_since: None,
            regular_at: None,
            regular_due: Instant::ZERO,
            change_due: None,
            hourly_due: None,
            held_until: Instant::ZERO,
            rest_until: Instant::ZERO,
            blank_until: Instant::ZERO,
            newest: None,
            good: 0,
            damaged: 0,
            failures: 0,
        }
    }

    /// Applies a new interval and retention count.
    pub(in crate::server) fn set(&mut self, now: Instant, every: Duration, keep: usize) {
        if (self.every, self.keep) == (every, keep) {
            return;
        }
        let mut new = Backups { held_until: now, ..Backups::new(every, keep) };
        if new.is_on() {
            (new.newest, new.good, new.damaged) = (self.newest.take(), self.good, self.damaged);
        }
        // One request at a time: the next waits for this one to finish.
        if let Phase::Out { step, since, .. } = self.phase {
            new.phase = Phase::Out { step, since, matters: false };
        }
        *self = new;
    }

    pub(in crate::server) fn is_on(&self) -> bool {
        !self.every.is_zero()
    }

    /// Returns the number of regular backups to keep.
    pub(in crate::server) fn keep(&self) -> usize {
        self.keep
    }

    /// Returns the time at which the next request is due.
    pub(super) fn next(&self) -> Option<Instant> {
        match self.phase {
            Phase::New => Some(self.held_until),
            Phase::Idle => {
                let extra = self.change_due.into_iter().chain(self.hourly_due).map(|due| due.max(self.rest_until));
                Some(extra.fold(self.regular_due, Instant::min).max(self.held_until))
            }
            Phase::Off | Phase::Out { .. } => None,
        }
    }

    /// Notes the API indexes of the last vital change and of the last entry.
    pub(super) fn on_applied(&mut self, now: Instant, vital: u64, index: u64) {
        (self.seen.vital, self.seen.index) = (vital, index);
        if self.phase == Phase::Idle {
            // The first backup is a regular one, which is due already.
            let is_owed = self.newest.is_some() && self.lacks(vital);
            self.change_due = is_owed.then(|| self.change_due.unwrap_or(now + GATHERING));
        }
    }

    /// Whether the newest backup lacks the entry with this index. One that is ahead of the state may be of a history
    /// that the cluster has lost.
    fn lacks(&self, index: u64) -> bool {
        self.newest.as_ref().is_none_or(|(newest, ..)| !(index..=self.seen.index).contains(&newest.index))
    }

    /// Asks for [`Backups::begin`] if a request is due.
    pub(super) fn on_due(&self, now: Instant, actions: &mut TaskActions) {
        if self.next().is_some_and(|at| at <= now) {
            actions.push_back(TaskAction::BackUp);
        }
    }

    /// Whether a follower has `applied` what the leader had when the request fell due. A busy leader is always ahead.
    pub(in crate::server) fn has_caught_up(&mut self, applied: u64, of_leader: Option<u64>) -> bool {
        self.awaited = of_leader.map(|index| self.awaited.unwrap_or(index));
        self.awaited.take_if(|awaited| *awaited <= applied).is_some()
    }

    /// Whether a leader still waits for missing keys. If they are lost, a backup without them is better than none.
    pub(in crate::server) fn awaits_keys(&mut self, now: Instant, has_keys: bool) -> bool {
        self.keyless_since = (!has_keys).then(|| self.keyless_since.unwrap_or(now));
        self.keyless_since.is_some_and(|since| now < since + KEYS_WAIT)
    }

    /// Returns the request to make, if one is due. `moment` is `None` while this server is behind or cut off.
    pub(in crate::server) fn begin(&mut self, now: Instant, moment: Option<Moment>) -> Option<Step> {
        self.next().filter(|at| *at <= now)?;
        let Some(moment) = moment.filter(|it| !it.is_blank || now >= self.blank_until) else {
            self.held_until = now + RECHECK;
            return None;
        };
        self.seen = moment;
        self.on_applied(now, moment.vital, moment.index);
        let is_due = |due: Option<Instant>| due.is_some_and(|due| due <= now);
        if is_due(self.hourly_due) && !(moment.is_young && self.lacks(moment.changed)) {
            self.hourly_due = moment.is_young.then(|| now + HOUR);
        }
        let step = match self.phase {
            Phase::New => Step::Look,
            _ if self.regular_due <= now => Step::Take(Occasion::Interval(self.regular_at)),
            _ if is_due(self.hourly_due) => Step::Take(Occasion::Change(moment.changed.max(moment.vital))),
            _ if is_due(self.change_due) => Step::Take(Occasion::Change(moment.vital)),
            _ => return None,
        };
        self.phase = Phase::Out { step, since: now, matters: true };
        Some(step)
    }

    /// Logs and counts the result of a request, and schedules the next.
    pub(super) fn on_report(&mut self, now: Instant, wall: WallTime, report: &BackupReport, actions: &mut TaskActions) {
        let retry = self.end(now, wall, report);
        let mut say = |level, text| actions.push_back(TaskAction::Log(level, text));
        if report.taken
            && let Some(Backup { bytes, file, .. }) = &report.newest
        {
            say(Level::Info, format!("backup taken: file={file} bytes={bytes} kept={}", self.good));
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
        self.failures > 0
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
        let Phase::Out { step, since, matters } = self.phase else { return None };
        if !matters {
            self.phase = if self.is_on() { Phase::New } else { Phase::Off };
            return None;
        }
        self.learn(now, wall, report, report.taken.then_some(since));
        self.failures = if report.error.is_some() { self.failures.saturating_add(1) } else { 0 };
        let mut retry = (self.every / 10).clamp(RETRY_MIN, RETRY_MAX).min(self.every);
        let rest = REST_MIN.max(Duration::from_secs(self.seen.bytes / BYTES_PER_SECOND_OF_REST));
        self.phase = Phase::Idle;
        match step {
            Step::Look if self.is_failing() => (self.phase, self.held_until) = (Phase::New, now + retry),
            // A cluster that is about to be restored must not put an empty backup on top of those of the lost one.
            Step::Look if report.has_foreign && report.newest.is_none() => self.blank_until = now + self.every,
            Step::Look => {}
            Step::Take(Occasion::Interval(_)) if self.is_failing() => self.regular_due = now + retry,
            Step::Take(Occasion::Change(_)) if self.is_failing() => {
                retry = rest.saturating_mul(2u32.saturating_pow(self.failures - 1)).min(retry.max(rest));
                self.rest_until = now + retry;
            }
            // Another server that shares the folder was faster, or is ahead of this one.
            Step::Take(_) if !report.taken => self.held_until = now + RECHECK,
            Step::Take(Occasion::Interval(_)) => self.regular_due = since + self.every,
            Step::Take(Occasion::Change(_)) => self.rest_until = now + rest,
        }
        self.change_due = None;
        self.on_applied(now, self.seen.vital, self.seen.index);
        self.is_failing().then_some(retry)
    }

    /// Takes over what a report says about the folder. `began` is set if the request has taken the newest backup.
    fn learn(&mut self, now: Instant, wall: WallTime, report: &BackupReport, began: Option<Instant>) {
        if (report.looked || report.newest.is_some()) && report.newest.as_ref() != self.newest.as_ref().map(|it| &it.0)
        {
            self.newest = report.newest.clone().map(|newest| {
                let (at, age) = began.map_or((now, age(wall, newest.at)), |began| (began, Duration::ZERO));
                (newest, at, age)
            });
            self.hourly_due = self.newest.as_ref().map(|(_, at, age)| *at + HOUR.saturating_sub(*age));
        }
        if report.looked {
            (self.good, self.damaged) = (report.good, report.damaged.len());
            if std::mem::replace(&mut self.regular_at, report.regular_at) != report.regular_at {
                let age = report.regular_at.map_or(self.every, |at| age(wall, at));
                self.regular_due = now + self.every.saturating_sub(age);
            }
        }
    }
}

fn age(wall: WallTime, of: WallTime) -> Duration {
    let nanos = wall.unix_nanos().saturating_sub(of.unix_nanos());
    Duration::from_nanos(u64::try_from(nanos).unwrap_or_default())
}

#[cfg(test)]
mod tests;
