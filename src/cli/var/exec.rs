//! `holdfast var exec`: runs a command with the items of variables in its environment.
//!
//! Without `--watch` the command replaces this process. With it, only a new and usable environment restarts the
//! command: no error and no deletion ends it.

use std::io;
use std::time::Duration;

use rustix::process::Signal;

use crate::base::time::Instant;
use crate::cli::args::{ExecArgs, Global};
use crate::cli::connection::Connection;
use crate::cli::var::changes::{self, Items, Problem, Reading};
use crate::cli::var::child::{self, Event, Program, Supervisor, User, guard, say};
use crate::cli::var::environment::{self, Environment};
use crate::cli::var::path;
use crate::cli::{Context, Exit, Failure};
use crate::client::boot_now as now;
use crate::edge::sys::child::callers_command;

/// Time between a change and the restart. Changes within it, such as those of one transaction, cause one restart.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// Runs the command.
///
/// # Errors
/// Fails if a variable cannot be read or used at the start, or the command cannot be supervised.
pub(super) fn run(context: &Context, global: &Global, args: &ExecArgs) -> Result<Exit, Failure> {
    if args.name_prefix.as_deref().is_some_and(|prefix| !prefix.is_empty() && !environment::is_name(prefix)) {
        return Err(Failure::Usage("--prefix has only letters, digits and _, and begins with no digit".to_owned()));
    }
    if args.follow.splay.is_some() && !args.watch {
        return Err(Failure::Usage("--splay needs --watch".to_owned()));
    }
    let Some((program, arguments)) = args.run.split_first() else {
        return Err(Failure::Usage("the command is missing: write it after --".to_owned()));
    };
    let user = args.user.as_deref().map(|name| User::prepare(name, global)).transpose()?;
    child::end_on_signals_as_init()?;
    let connection = Connection::new(context, global, &args.namespace);
    let paths: Vec<String> = args.paths.iter().map(|typed| path::resolve(context, &args.namespace, typed)).collect();
    let items = paths.iter().map(|path| changes::read(context, &args.namespace, path)).collect::<Result<_, _>>()?;
    let variables = Variables { args, paths, items };
    let environment = variables.environment()?;
    environment.warnings.iter().for_each(|warning| say(warning));
    if !args.watch {
        let mut command = callers_command(program);
        user.iter().for_each(|user| user.apply(&mut command));
        return Ok(guard::execute(command.args(arguments).envs(&environment.values), &mut io::stderr()));
    }
    let supervisor = Supervisor::new()?;
    connection.keep_current();
    for (nth, path) in variables.paths.iter().enumerate() {
        changes::follow(connection.clone(), nth, path.clone(), supervisor.mailbox());
    }
    drop(connection);
    let problems = variables.paths.iter().map(|_| Problem::default()).collect();
    let unusable = Problem::default();
    Restarter { supervisor, user, variables, environment, problems, unusable, phase: Phase::Running }.run()
}

/// The variables, with their last known items.
struct Variables<'a> {
    args: &'a ExecArgs,
    paths: Vec<String>,
    items: Vec<Items>,
}

impl Variables<'_> {
    fn environment(&self) -> Result<Environment, Failure> {
        let prefix = self.args.name_prefix.as_deref().unwrap_or_default();
        environment::build(self.paths.iter().zip(&self.items), prefix, &self.args.allow)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    /// An item has changed, and the environment is compared at this time.
    Settling(Instant),
    /// The command has been told to end, and will be started again.
    Restarting,
    /// The user has told the command to end.
    Ending,
}

/// Restarts the command when its environment changes.
struct Restarter<'a> {
    supervisor: Supervisor<Reading>,
    user: Option<User>,
    variables: Variables<'a>,
    /// The environment of the running command; during a restart, that of the next one.
    environment: Environment,
    /// The state of reading each path.
    problems: Vec<Problem>,
    /// The state of turning the items into an environment.
    unusable: Problem,
    phase: Phase,
}

impl Restarter<'_> {
    fn run(mut self) -> Result<Exit, Failure> {
        self.start()?;
        loop {
            let until = if let Phase::Settling(until) = self.phase { Some(until) } else { None };
            match self.supervisor.next(until)? {
                Event::Message(reading) => self.on_reading(reading),
                Event::Signal(Signal::INT | Signal::QUIT | Signal::TERM) => self.phase = Phase::Ending,
                Event::Timeout if self.update_environment() => {
                    self.phase = Phase::Restarting;
                    self.supervisor.terminate(now(), self.variables.args.kill_after);
                    say("an item has changed: restarting the command");
                }
                Event::Timeout => self.phase = Phase::Running,
                Event::Ended(end) if self.phase == Phase::Restarting && !end.is_interrupted() => {
                    self.update_environment();
                    self.start()?;
                }
                Event::Ended(end) => return Ok(end.pass_on()),
                Event::Signal(_) | Event::Overdue => {}
            }
        }
    }

    fn start(&mut self) -> Result<(), Failure> {
        self.phase = Phase::Running;
        let args = self.variables.args;
        let (env, user) = (&self.environment.values, self.user.as_ref());
        self.supervisor.start(&Program { line: &args.run, env, user, is_main: true, kill_after: args.kill_after }, None)
    }

    fn on_reading(&mut self, (nth, read): Reading) {
        let (Some(path), Some(known), Some(problem)) =
            (self.variables.paths.get(nth), self.variables.items.get_mut(nth), self.problems.get_mut(nth))
        else {
            return;
        };
        match read {
            Err(failure) => problem.report(&failure, &format!("the command keeps the last items of {path}")),
            Ok(items) => {
                problem.end(&format!("{path} can be read again"));
                if items != *known && self.phase == Phase::Running {
                    self.phase =
                        Phase::Settling(now() + SETTLE_TIME + changes::splay(self.variables.args.follow.splay));
                }
                *known = items;
            }
        }
    }

    /// Builds the environment from the last known items, and returns whether its values have changed.
    fn update_environment(&mut self) -> bool {
        match self.variables.environment() {
            Err(failure) => {
                self.unusable.report(&failure, "the command keeps its environment");
                false
            }
            Ok(new) => {
                self.unusable.end("the items can be used again");
                new.warnings.iter().filter(|text| !self.environment.warnings.contains(text)).for_each(|text| say(text));
                let has_changed = new.values != self.environment.values;
                self.environment = new;
                has_changed
            }
        }
    }
}
