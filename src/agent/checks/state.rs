//! The state of one check: its status, its output, and the time of its next probe or of its TTL's end.

use std::time::Duration;

use crate::agent::io::NodeOutput;
use crate::agent::step::{Action, Step};
use crate::base::service::{Check, CheckDefinition, CheckKind, CheckStatus, Probe, SavedResult, shown_program};
use crate::base::time::{Instant, WallTime, format_duration};
use crate::config::node::url::CheckUrl;
use crate::wire::entry::check::{CheckRecord, kind, printable_output};
use crate::wire::json::go_duration_text;

use super::schedule::Schedule;

/// Time beyond its timeout after which a probe that the I/O layer has not answered counts as failed.
const ANSWER_MARGIN: Duration = Duration::from_secs(10);
/// The same for a command, which is answered only once its processes have ended.
const KILL_MARGIN: Duration = Duration::from_secs(2);
/// Maximum length of a program's report that the agent shows, in bytes, as in Consul.
const REPORT_BYTES_MAX: usize = 4096;

const NOT_KILLED: &str = "timed out, and cannot be killed; the command runs again once its last run has ended";
pub(in crate::agent) const NOT_PASSED: &str = "the check has not passed yet";

/// Selects the output of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::agent) enum Shown {
    /// The one to publish.
    Published,
    Last,
    /// Like `Last`, and also that of a passing command, which never leaves this machine by itself.
    Private,
}

/// A check with its results so far.
#[derive(Debug)]
pub(crate) struct CheckState {
    pub(in crate::agent) definition: CheckDefinition,
    /// The kind and the target as the servers show them.
    kind: &'static str,
    target: String,
    times: [String; 2],
    /// `None` while too few probes in a row have passed or failed.
    pub(in crate::agent) status: Option<CheckStatus>,
    output: String,
    /// The output that is published, which may lag behind.
    reported: String,
    /// A program's report, if that is more than `output`. Only the agent shows it.
    verbatim: String,
    /// The output of the last command that has passed.
    private: String,
    /// Consecutive failed probes.
    failures: u32,
    /// Consecutive passed probes.
    successes: u32,
    /// Ticket and deadline of the probe in progress.
    probing: Option<(u64, Instant)>,
    /// Whether that probe is the command of an earlier definition, which only has to end.
    is_inherited: bool,
    pub(super) schedule: Schedule,
    /// The end of a TTL.
    expires_at: Instant,
    /// The end of a TTL by the last renewal of an earlier process, until this one has seen a renewal.
    inherited_expiry: Option<Instant>,
    /// The last renewal of a TTL, in milliseconds since the Unix epoch.
    pub(super) renewed_at: i64,
    /// The time from which a critical status counts towards the instance's removal.
    pub(super) critical_since: Instant,
}

pub(in crate::agent) fn unix_millis(wall: WallTime) -> i64 {
    wall.unix_nanos() / 1_000_000
}

/// Returns the kind and the target of a check. A URL loses its credentials and its query, which may be secret.
fn describe(check: &CheckKind) -> (&'static str, String) {
    match check {
        CheckKind::Probe(Check { probe: Probe::Tcp(address) | Probe::Tls(address, _), .. }) => {
            (kind::TCP, address.clone())
        }
        CheckKind::Probe(Check { probe: Probe::Http(url, _), .. }) => {
            (kind::HTTP, CheckUrl::parse(url).map(|url| url.without_secrets()).unwrap_or_default())
        }
        CheckKind::Probe(Check { probe: Probe::Grpc(target, _), .. }) => (kind::GRPC, target.clone()),
        CheckKind::Probe(Check { probe: Probe::Command(command), .. }) => (kind::SCRIPT, shown_program(command).into()),
        CheckKind::Unserved(_) => (kind::UNSERVED, String::new()),
        CheckKind::Ttl(ttl) => (kind::TTL, format!("TTL {}", format_duration(*ttl))),
        CheckKind::Alias { instance, .. } if instance.is_empty() => (kind::ALIAS, "this node".to_owned()),
        CheckKind::Alias { instance, .. } => (kind::ALIAS, instance.clone()),
        CheckKind::RemoteAlias { node, instance, .. } if instance.is_empty() => (kind::ALIAS, format!("node {node}")),
        CheckKind::RemoteAlias { node, instance, .. } => (kind::ALIAS, format!("{instance} on {node}")),
        CheckKind::Maintenance(_) => (kind::MAINTENANCE, "program".to_owned()),
    }
}

/// Returns the interval and the timeout as Consul's API shows them.
fn shown_times(check: &CheckDefinition) -> [String; 2] {
    let text = |time: Duration| go_duration_text(i64::try_from(time.as_nanos()).unwrap_or(i64::MAX));
    let of_probe = check.probe().filter(|_| check.shown_times[0].is_empty());
    of_probe.map_or_else(|| check.shown_times.clone(), |probe| [probe.interval, probe.timeout].map(text))
}

impl CheckState {
    pub(super) fn new(now: Instant, definition: CheckDefinition) -> CheckState {
        let (status, output) = match (&definition.kind, definition.saved.status) {
            (CheckKind::Maintenance(reason) | CheckKind::Unserved(reason), _) => {
                (Some(CheckStatus::Critical), reason.as_str())
            }
            (CheckKind::Probe(_), status @ Some(CheckStatus::Critical)) => (status, NOT_PASSED),
            (_, status) => (status, definition.saved.output.as_str()),
        };
        let ((kind, target), output) = (describe(&definition.kind), printable_output(output));
        CheckState {
            kind,
            target,
            times: shown_times(&definition),
            status,
            reported: output.clone(),
            output,
            verbatim: String::new(),
            private: String::new(),
            failures: 0,
            successes: 0,
            probing: None,
            is_inherited: false,
            schedule: Schedule::new(definition.probe().map_or(Duration::ZERO, |check| check.interval)),
            expires_at: now + definition.ttl().unwrap_or_default(),
            inherited_expiry: None,
            renewed_at: definition.saved.renewed_at,
            critical_since: now,
            definition,
        }
    }

    /// Whether the results so far apply to `other` too.
    pub(super) fn continues_as(&self, other: &CheckDefinition) -> bool {
        let own = &self.definition;
        own.id == other.id && (own.kind == other.kind || (own.ttl().is_some() && other.ttl().is_some()))
    }

    /// Returns the state under a definition that it [continues as](CheckState::continues_as).
    pub(super) fn redefined(self, definition: CheckDefinition) -> CheckState {
        CheckState { target: describe(&definition.kind).1, times: shown_times(&definition), definition, ..self }
    }

    /// Takes the status of the check that a program has replaced with this one, so that the instance does not flap.
    pub(super) fn succeed(&mut self, old: CheckState) {
        (self.status, self.output) = match old.status {
            _ if matches!(self.definition.kind, CheckKind::Unserved(_)) => return,
            None if self.definition.ttl().is_some() => (Some(CheckStatus::Critical), String::new()),
            status => (status, old.output),
        };
        self.reported.clone_from(&self.output);
    }

    /// Forgets the results of a probe or of an alias of another node, after a start or a pause.
    pub(super) fn recheck(&mut self, now: Instant) {
        if self.definition.probe().is_some() || self.definition.is_remote_alias() {
            let (probing, is_inherited) = (self.running_command(), self.is_inherited);
            let fresh = CheckState { probing, is_inherited, ..CheckState::new(now, self.definition.clone()) };
            *self = CheckState { status: None, output: String::new(), reported: String::new(), ..fresh };
        }
    }

    /// Lets this command wait for that of its earlier definition, if `old` is that and its command is still running.
    pub(super) fn inherit_run(&mut self, now: Instant, old: &mut CheckState) {
        let is_heir = self.definition.id == old.definition.id && self.definition.command().is_some();
        if let Some((ticket, _)) = old.running_command().filter(|_| is_heir && self.probing.is_none()) {
            (self.probing, self.is_inherited, old.probing) = (Some((ticket, now + KILL_MARGIN)), true, None);
        }
    }

    fn running_command(&self) -> Option<(u64, Instant)> {
        self.probing.filter(|_| self.definition.command().is_some())
    }

    /// Continues a TTL that an earlier process has saved. One that has run out ends at once. Any other starts anew,
    /// because its program may have tried to renew it during the restart.
    pub(super) fn resume_ttl(&mut self, now: Instant, wall: WallTime) {
        let Some(ttl) = self.definition.ttl() else { return };
        // The age is unknown if version 0.1.1 has saved the check, or the clock was set back.
        let age = u64::try_from(unix_millis(wall).saturating_sub(self.renewed_at)).ok().map(Duration::from_millis);
        let age = age.filter(|_| self.renewed_at != 0);
        self.inherited_expiry = Some(now + age.map_or(Duration::ZERO, |age| ttl.saturating_sub(age)));
        if age >= Some(ttl) {
            self.expires_at = now;
        }
    }

    /// Takes back the new start that [`CheckState::resume_ttl`] has given a TTL, because the restart was not a quick one.
    pub(super) fn revert_ttl(&mut self, now: Instant) {
        if let Some(inherited) = self.inherited_expiry.take() {
            self.expires_at = inherited.max(now);
        }
    }

    /// Starts a TTL anew, or probes at once.
    pub(super) fn renew(&mut self, step: &Step<'_>) {
        self.expires_at = step.now + self.definition.ttl().unwrap_or_default();
        (self.inherited_expiry, self.renewed_at) = (None, unix_millis(step.wall));
        self.schedule.hasten(step.now);
    }

    /// Returns the time at which to call [`CheckState::on_due`].
    pub(super) fn due(&self) -> Option<Instant> {
        match self.definition.kind {
            CheckKind::Probe(_) => Some(self.probing.map_or(self.schedule.next_at(), |(_, deadline)| deadline)),
            CheckKind::Ttl(_) => (!self.is_critical()).then_some(self.expires_at),
            CheckKind::Alias { .. }
            | CheckKind::RemoteAlias { .. }
            | CheckKind::Maintenance(_)
            | CheckKind::Unserved(_) => None,
        }
    }

    pub(in crate::agent) fn is_critical(&self) -> bool {
        self.status == Some(CheckStatus::Critical)
    }

    /// Returns the ticket of the probe whose result is awaited.
    pub(super) fn awaited(&self) -> Option<u64> {
        self.ticket().filter(|_| !self.is_inherited)
    }

    /// Like [`CheckState::on_probed`], for an answer of the I/O layer.
    pub(super) fn on_answered(&mut self, step: &mut Step<'_>, result: (CheckStatus, &str)) -> bool {
        if !std::mem::take(&mut self.is_inherited) {
            return self.on_probed(step, result);
        }
        self.probing = None;
        self.schedule.on_ended(step.now);
        false
    }

    /// Returns the ticket of the probe in progress.
    pub(super) fn ticket(&self) -> Option<u64> {
        self.probing.map(|(ticket, _)| ticket)
    }

    /// Delays the probes by the length of a stall, and gives one in progress time to report.
    pub(super) fn postpone(&mut self, now: Instant, stall: Duration) {
        self.schedule.postpone(now, stall);
        if let Some((_, deadline)) = &mut self.probing {
            *deadline = (*deadline).max(now + ANSWER_MARGIN);
        }
    }

    /// Starts a probe, fails an overdue one, or ends a TTL. Returns whether to report the check at once.
    pub(super) fn on_due(&mut self, step: &mut Step<'_>, last_ticket: &mut u64) -> bool {
        match self.definition.probe() {
            None => self.set(step.now, Some(CheckStatus::Critical), "the TTL has expired"),
            Some(&Check { interval, .. }) if self.running_command().is_some() => {
                let goes_on = self.probing.map(|(ticket, _)| (ticket, step.now + interval));
                let is_news = self.on_probed(step, (CheckStatus::Critical, NOT_KILLED));
                self.probing = goes_on;
                is_news
            }
            Some(_) if self.probing.is_some() => {
                self.on_probed(step, (CheckStatus::Critical, "the probe did not end in time"))
            }
            Some(&Check { ref probe, timeout, .. }) => {
                *last_ticket += 1;
                step.actions.push(Action::Io(NodeOutput::Probe {
                    ticket: *last_ticket,
                    probe: probe.clone(),
                    timeout,
                }));
                let margin = if matches!(probe, Probe::Command(_)) { KILL_MARGIN } else { ANSWER_MARGIN };
                self.probing = Some((*last_ticket, step.now + timeout + margin));
                self.schedule.on_started(step.now);
                false
            }
        }
    }

    /// Records the result of the probe in progress. A warning counts as a success. Returns whether to report the check
    /// at once.
    pub(super) fn on_probed(&mut self, step: &mut Step<'_>, (result, output): (CheckStatus, &str)) -> bool {
        self.probing = None;
        self.schedule.on_ended(step.now);
        let output = &output[..output.floor_char_boundary(self.output_bytes_max())];
        let (private, output) = if result == CheckStatus::Passing { (output, "") } else { ("", output) };
        self.private = printable_output(private);
        let passed = result != CheckStatus::Critical;
        step.actions.push(Action::CountProbe { passed });
        self.failures = if passed { 0 } else { self.failures.saturating_add(1) };
        self.successes = if passed { self.successes.saturating_add(1) } else { 0 };
        let Some(&Check { failures, successes, .. }) = self.definition.probe() else { return false };
        let (now, old) = (step.now, self.status);
        let is_up = old.is_some_and(|old| old != CheckStatus::Critical);
        let warns = is_up && (1..=self.failures).contains(&self.definition.failures_before_warning);
        match passed {
            false if self.failures >= failures => self.set(now, Some(result), output),
            false if warns => self.set(now, Some(CheckStatus::Warning), output),
            false => self.set(now, old, if old == Some(CheckStatus::Passing) { "" } else { output }),
            true if self.successes >= successes || old.is_some_and(|old| old <= result) => {
                self.set(now, Some(result), output)
            }
            true => self.set(now, old, &format!("the check has not yet passed {successes} times in a row")),
        }
    }

    fn output_bytes_max(&self) -> usize {
        match self.definition.output_bytes_max as usize {
            0 => REPORT_BYTES_MAX,
            given => given.min(REPORT_BYTES_MAX),
        }
    }

    /// Like [`CheckState::set`], for a program's report, which is cut in Consul's words.
    pub(super) fn on_reported(&mut self, now: Instant, status: CheckStatus, output: &str) -> bool {
        let kept = &output[..output.floor_char_boundary(self.output_bytes_max())];
        let shown = match kept.len() < output.len() {
            true => format!("{kept} ... (captured {} of {} bytes)", kept.len(), output.len()),
            false => kept.to_owned(),
        };
        let is_news = self.set(now, Some(status), &shown);
        if shown != self.output {
            self.verbatim = shown;
        }
        is_news
    }

    /// Sets the result. Returns whether to report it at once: it has another status, or is the first of all.
    pub(super) fn set(&mut self, now: Instant, status: Option<CheckStatus>, output: &str) -> bool {
        let has_changed = status != self.status;
        if has_changed {
            self.critical_since = now;
        }
        (self.status, self.output, self.verbatim) = (status, printable_output(output), String::new());
        has_changed || (status.is_none() && self.reported.is_empty())
    }

    /// Whether [`CheckState::set`] would change nothing.
    pub(super) fn has_result(&self, status: Option<CheckStatus>, output: &str) -> bool {
        self.status == status && self.output == printable_output(output)
    }

    /// Whether the check has an output that is worth a write.
    pub(super) fn has_new_output(&self) -> bool {
        self.status != Some(CheckStatus::Passing) && self.output != self.reported
    }

    /// Lets the next publication have the present output.
    pub(super) fn release_output(&mut self) {
        self.reported.clone_from(&self.output);
    }

    /// Returns the check with the ID that it was given.
    pub(in crate::agent) fn record(&self, shown: Shown) -> CheckRecord<'_> {
        let output = match shown {
            Shown::Published if self.has_new_output() => &self.reported,
            Shown::Private if self.output.is_empty() => &self.private,
            Shown::Last | Shown::Private if !self.verbatim.is_empty() => &self.verbatim,
            _ => &self.output,
        };
        let (name, kind, target, status) = (&*self.definition.name, self.kind, &*self.target, self.status);
        let (id, notes) = (&*self.definition.id, &*self.definition.notes);
        let times = self.times.each_ref().map(String::as_str);
        CheckRecord { id, name, kind, target, status, output, notes, times, ..CheckRecord::default() }
    }

    /// Returns the time at which the instance is removed if the check stays critical.
    pub(super) fn removal_at(&self) -> Option<Instant> {
        self.definition.remove_after.filter(|_| self.is_critical()).map(|after| self.critical_since + after)
    }

    /// Returns the output that is saved with the status of a TTL check.
    pub(super) fn output_to_save(&self) -> &str {
        if self.status == Some(CheckStatus::Passing) { "" } else { &self.reported }
    }

    /// Returns the result of a TTL check if it is not the saved one.
    pub(super) fn unsaved(&self) -> Option<SavedResult> {
        let (saved, status) = (&self.definition.saved, self.status);
        let output = self.output_to_save();
        let differs = self.definition.ttl().is_some() && (status, output) != (saved.status, &*saved.output);
        differs.then(|| SavedResult { status, output: output.to_owned(), renewed_at: self.renewed_at })
    }
}
