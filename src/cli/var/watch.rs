//! `holdfast var watch`: keeps a file equal to an item or a whole variable, and runs a command after each change.
//!
//! After the start, no error and no deletion removes or empties the file.

use std::collections::BTreeMap;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use crate::base::backoff::Backoff;
use crate::base::time::{Instant, format_duration};
use crate::cli::args::{AccessArgs, Global, WatchArgs};
use crate::cli::connection::Connection;
use crate::cli::private_file::access;
use crate::cli::var::changes::{self, Items, Problem, Reading};
use crate::cli::var::child::{self, End, Event, Program, Supervisor, say};
use crate::cli::var::environment::{is_name, is_reserved};
use crate::cli::var::{dotenv, once, path};
use crate::cli::{Context, Exit, Failure};
use crate::client::boot_now as now;

/// Time between TERM and KILL for the command.
const KILL_AFTER: Duration = Duration::from_secs(5);

/// Number of warnings that are remembered, so that they are not repeated.
const WARNINGS_MAX: usize = 1000;

/// Keeps the file current until a signal arrives.
///
/// # Errors
/// Fails if the item cannot be read or the file cannot be written at the start, or the command cannot be supervised.
pub(super) fn run(context: &Context, global: &Global, args: &WatchArgs) -> Result<Exit, Failure> {
    if args.command_timeout.is_zero() {
        return Err(Failure::Usage("--command-timeout must be longer than 0s".to_owned()));
    }
    let format = Format::of(args, context.json)?;
    child::end_on_signals_as_init()?;
    let connection = Connection::new(context, global, &args.namespace);
    let path = path::resolve(context, &args.namespace, &args.path);
    let (content, warnings) = format.render(changes::read(context, &args.namespace, &path)?, &path)?;
    // The command runs at the start even if the file was current: an earlier watch may have ended between the two steps.
    let (write, reload) = (Step::default(), Step::due());
    let (supervisor, reading) = (Supervisor::new()?, Problem::default());
    let mut watcher =
        Watcher { args, format, path, supervisor, content, next: None, warned: Vec::new(), reading, write, reload };
    watcher.warn(warnings);
    watcher.write_file(true)?;
    connection.keep_current();
    changes::follow(connection, 0, watcher.path.clone(), watcher.supervisor.mailbox());
    watcher.run()
}

/// The form of the file.
#[derive(Clone, Copy)]
enum Format<'a> {
    Item(&'a str),
    /// A .env file, which may set these reserved names.
    Env(&'a [String]),
    Json,
}

impl<'a> Format<'a> {
    fn of(args: &'a WatchArgs, is_json: bool) -> Result<Format<'a>, Failure> {
        match (&args.item, args.env, is_json) {
            (Some(item), ..) => Ok(Format::Item(item)),
            (None, true, false) => Ok(Format::Env(&args.allow)),
            (None, false, true) => Ok(Format::Json),
            _ => {
                Err(Failure::Usage("say what the file is to contain, with one of --item, --env and --json".to_owned()))
            }
        }
    }

    /// Returns the content of the file, and the warnings about it.
    fn render(self, mut items: Items, path: &str) -> Result<(String, Vec<String>), Failure> {
        if let Format::Item(item) = self {
            let value = items.remove(item).ok_or_else(|| Failure::Other(format!("{path} has no item {item:?}")))?;
            return Ok((value, Vec::new()));
        }
        // The record of `var lock --once-per` is no setting, and must not cause a reload.
        items.remove(once::ITEM);
        match self {
            _ if items.is_empty() => Err(Failure::Other(format!("{path} has no items"))),
            Format::Env(allowed) => match items.keys().find(|name| is_reserved(name) && !allowed.contains(name)) {
                Some(name) if is_name(name) => Err(Failure::Other(format!(
                    "the item {name} of {path} could make programs run other code: use --allow {name}"
                ))),
                _ => dotenv::export(&items, path),
            },
            _ => Ok((format!("{:#}\n", json!(items)), Vec::new())),
        }
    }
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
    format: Format<'a>,
    path: String,
    supervisor: Supervisor<Reading>,
    /// The content that the file must have.
    content: String,
    /// A newer content, and the time until which `--splay` holds it back.
    next: Option<(Instant, String)>,
    warned: Vec<String>,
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
            let due = [self.write.due, reload, self.next.as_ref().map(|(at, _)| *at)];
            match self.supervisor.next(due.into_iter().flatten().min())? {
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
        match read.and_then(|items| self.format.render(items, &self.path)) {
            Ok((content, warnings)) => {
                self.reading.end(&format!("{} can be read again", self.path));
                self.warn(warnings);
                // Further changes do not postpone the time.
                let at = self.next.take().map(|(at, _)| at);
                self.next = (content != self.content)
                    .then(|| (at.unwrap_or_else(|| now() + changes::splay(self.args.follow.splay)), content));
            }
            Err(failure) => self.reading.report(&failure, &format!("{} keeps its content", self.args.out.display())),
        }
        // Also without a change, to repair a file that was removed or edited.
        self.write.due = Some(now());
    }

    fn warn(&mut self, warnings: impl IntoIterator<Item = String>) {
        for warning in warnings {
            if !self.warned.contains(&warning) && self.warned.len() < WARNINGS_MAX {
                say(&warning);
                self.warned.push(warning);
            }
        }
    }

    /// Replaces the file if its content differs, and returns whether it did. Its mode is not compared, because the
    /// command may change that. At the start it is replaced anyway if options apply to it, or if others can use it.
    fn write_file(&mut self, is_start: bool) -> Result<bool, Failure> {
        let (WatchArgs { out, access, .. }, bytes) = (self.args, self.content.as_bytes());
        let is_current = access::contains(out, bytes)?;
        if is_current && !(is_start && (*access != AccessArgs::default() || access::is_exposed(out))) {
            return Ok(false);
        }
        let warning = if is_start { access::write(out, access, bytes) } else { access::rewrite(out, access, bytes) }?;
        self.warn(warning);
        Ok(true)
    }

    fn write_if_due(&mut self) {
        if let Some((_, content)) = self.next.take_if(|(at, _)| now() >= *at) {
            (self.content, self.write.due) = (content, Some(now()));
        }
        if !self.write.begin() {
            return;
        }
        match self.write_file(false) {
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
        let program = Program { line: &self.args.run, env: &env, user: None, is_main: false, kill_after: KILL_AFTER };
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
