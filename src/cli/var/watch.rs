//! `holdfast var watch`: keeps a file equal to an item, and runs a command after each change.
//!
//! After the start, no error and no deletion removes or empties the file.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;

use crate::base::backoff::Backoff;
use crate::base::time::{Instant, format_duration};
use crate::cli::args::{Global, WatchArgs};
use crate::cli::private_file::PrivateFile;
use crate::cli::var::changes::{self, Items, Problem, Reading};
use crate::cli::var::child::{self, End, Event, Leftovers, Program, Supervisor};
use crate::cli::var::connection::Connection;
use crate::cli::var::path;
use crate::cli::{Context, Exit, Failure};
use crate::client::boot_now as now;

/// Time between TERM and KILL for the command.
const KILL_AFTER: Duration = Duration::from_secs(5);

/// Keeps the file current until a signal arrives.
///
/// # Errors
/// Fails if the item cannot be read or the file cannot be written at the start, or the command cannot be supervised.
pub(super) fn run(context: &Context, global: &Global, args: &WatchArgs) -> Result<Exit, Failure> {
    if args.command_timeout.is_zero() {
        return Err(Failure::Usage("--command-timeout must be longer than 0s".to_owned()));
    }
    child::end_on_signals_as_init()?;
    let connection = Connection::new(context, global, &args.namespace);
    let path = path::resolve(context, &args.namespace, &args.path);
    let value = value_of(changes::read(&connection, &path)?, &path, &args.item)?;
    let supervisor = Supervisor::new()?;
    write_if_different(&args.out, &value)?;
    changes::follow(connection, 0, path.clone(), supervisor.mailbox());
    // The command runs at the start even if the file was current: an earlier watch may have ended between the two steps.
    let reload = Step::due();
    Watcher { args, path, supervisor, value, reading: Problem::default(), write: Step::default(), reload }.run()
}

fn value_of(mut items: Items, path: &str, item: &str) -> Result<String, Failure> {
    items.remove(item).ok_or_else(|| Failure::Other(format!("{path} has no item {item:?}")))
}

/// Replaces the file unless it is private and contains `value`. Returns whether it did.
fn write_if_different(file: &Path, value: &str) -> Result<bool, Failure> {
    if let Ok(there) = fs::symlink_metadata(file) {
        if !there.is_file() {
            return Err(Failure::Usage(format!("{}: --out must name a regular file, not a link", file.display())));
        }
        let may_be_current = there.permissions().mode() & 0o077 == 0 && there.len() == value.len() as u64;
        if may_be_current && fs::read(file).is_ok_and(|bytes| bytes == value.as_bytes()) {
            return Ok(false);
        }
    }
    PrivateFile::create(file)?.write_and_keep(value.as_bytes()).map(|()| true)
}

/// Work that is repeated until it succeeds.
#[derive(Default)]
struct Step {
    /// The time of the next attempt, if one is needed.
    due: Option<Instant>,
    backoff: Backoff,
    problem: Problem,
}

impl Step {
    fn due() -> Step {
        Step { due: Some(now()), ..Step::default() }
    }

    /// Returns whether an attempt is due, which the caller then makes.
    fn begin(&mut self) -> bool {
        self.due.take_if(|due| now() >= *due).is_some()
    }

    fn succeeded(&mut self, news: &str) {
        self.backoff = Backoff::default();
        self.problem.end(news);
    }

    fn failed(&mut self, failure: &Failure, consequence: &str) {
        self.due = self.due.or(Some(self.backoff.next_attempt(now(), changes::RETRY_DELAYS)));
        self.problem.report(failure, consequence);
    }
}

struct Watcher<'a> {
    args: &'a WatchArgs,
    path: String,
    supervisor: Supervisor<Reading>,
    /// The last known value of the item.
    value: String,
    reading: Problem,
    write: Step,
    reload: Step,
}

impl Watcher<'_> {
    fn run(mut self) -> Result<Exit, Failure> {
        let mut is_overdue = false;
        loop {
            self.write_if_due();
            self.reload_if_due();
            let reload = self.reload.due.filter(|_| !self.supervisor.is_running());
            match self.supervisor.next(self.write.due.into_iter().chain(reload).min())? {
                Event::Message((_, read)) => self.on_reading(read),
                Event::Signal(signal @ (Signal::HUP | Signal::INT | Signal::QUIT | Signal::TERM)) => {
                    return self.stop(signal);
                }
                Event::Overdue => is_overdue = true,
                Event::Ended(end) if end.is_interrupted() => return Ok(end.pass_on()),
                Event::Ended(end) => self.on_ended(end, std::mem::take(&mut is_overdue)),
                Event::Signal(_) | Event::Timeout => {}
            }
        }
    }

    fn on_reading(&mut self, read: Result<Items, Failure>) {
        match read.and_then(|items| value_of(items, &self.path, &self.args.item)) {
            Ok(value) => {
                self.reading.end(&format!("{} can be read again", self.path));
                self.value = value;
            }
            Err(failure) => self.reading.report(&failure, &format!("{} keeps its content", self.args.out.display())),
        }
        // Also without a change, to repair a file that was removed or edited.
        self.write.due = Some(now());
    }

    fn write_if_due(&mut self) {
        if !self.write.begin() {
            return;
        }
        match write_if_different(&self.args.out, &self.value) {
            Ok(was_written) => {
                self.write.succeeded(&format!("{} is current again", self.args.out.display()));
                if was_written {
                    self.reload.due = Some(now());
                }
            }
            Err(failure) => self.write.failed(&failure, "the file is out of date, trying again"),
        }
    }

    fn reload_if_due(&mut self) {
        if self.supervisor.is_running() || !self.reload.begin() || self.args.run.is_empty() {
            return;
        }
        let env = BTreeMap::new();
        let program = Program { line: &self.args.run, env: &env, is_main: false, leftovers: Leftovers::Keep };
        match self.supervisor.start(&program, None) {
            Ok(()) => self.supervisor.terminate(now() + self.args.command_timeout, KILL_AFTER),
            Err(failure) => self.reload.failed(&failure, "the command failed, trying again"),
        }
    }

    fn on_ended(&mut self, end: End, is_overdue: bool) {
        let why = match end.status {
            _ if is_overdue => {
                format!("it ran for {}; see --command-timeout", format_duration(self.args.command_timeout))
            }
            0 => return self.reload.succeeded("the command has succeeded"),
            status => format!("exit status {status}"),
        };
        self.reload.failed(&Failure::Other(why), "the command failed, trying again");
    }

    /// Waits for a running command, which has got `signal` too. TERM is the regular way to end a service.
    fn stop(mut self, signal: Signal) -> Result<Exit, Failure> {
        self.supervisor.terminate(now() + KILL_AFTER, KILL_AFTER);
        while self.supervisor.is_running() {
            self.supervisor.next(None)?;
        }
        Ok(if signal == Signal::TERM { Exit::Done } else { Exit::Of(u8::try_from(128 + signal.as_raw()).unwrap_or(1)) })
    }
}
