//! Supervises the commands of `var lock`, `var exec --watch` and `var watch`.
//!
//! [`job`] makes the decisions, and the [`Supervisor`] carries them out. It must run on the main thread: the system ties
//! a command's life to the thread that started it.

pub(crate) mod guard;
mod job;
mod run;
mod shell_jobs;
mod signals;
mod terminal;
mod user;

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_current_process_group, test_kill_process, wait, waitpid};

use self::guard::LOOK_PAUSE;
use self::job::{Action, Foreground, Input, Job, STOP_SIGNALS};
use self::run::{DYING_STEP, Run, Survivor, has_members};
pub(crate) use self::signals::end_on_signals_as_init;
use self::terminal::Terminal;
pub(crate) use self::terminal::say;
pub(crate) use self::user::User;
use crate::base::time::{Instant, format_duration};
use crate::cli::{Exit, Failure};
use crate::client::boot_now as now;

/// Number of signals and messages that can wait for the supervisor. Further senders block.
const INBOX_MAX: usize = 64;
/// Interval at which the terminal follows a command that may have moved to a process group of its own.
const TERMINAL_STEP: Duration = Duration::from_millis(200);

/// A command to run.
pub(crate) struct Program<'a> {
    /// The program's name and its arguments.
    pub(crate) line: &'a [OsString],
    /// Additions to this process's environment.
    pub(crate) env: &'a BTreeMap<String, String>,
    /// The user as whom the command runs, if not the caller.
    pub(crate) user: Option<&'a User>,
    /// Whether the command is the user's job, and not a step of one. A job gets the terminal from its start, and its
    /// processes end with it. Those of a step run on, unless it was asked to end.
    pub(crate) is_main: bool,
    /// Time between TERM and KILL for the processes that remain in the command's group after it has ended.
    pub(crate) kill_after: Duration,
}

/// An event that the owner of a [`Supervisor`] may act on.
pub(crate) enum Event<M> {
    /// Another thread sent a message.
    Message(M),
    /// This process received a signal. It has been forwarded to the command, if one runs.
    Signal(Signal),
    /// The deadline for TERM has passed.
    Overdue,
    /// The command has ended, and so have the processes that must not outlast it.
    Ended(End),
    /// The time given to [`Supervisor::next`] has come.
    Timeout,
}

/// The way in which a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct End {
    /// The exit status as a shell reports it.
    pub(crate) status: u8,
    /// The group that had the terminal, if the command died of Ctrl-C.
    interrupted_in: Option<Foreground>,
}

impl End {
    /// Returns whether the command died of Ctrl-C.
    pub(crate) fn is_interrupted(self) -> bool {
        self.interrupted_in.is_some()
    }

    /// Returns the command's status as that of this process. After Ctrl-C, this process dies of the signal instead.
    pub(crate) fn pass_on(self) -> Exit {
        if let Some(foreground) = self.interrupted_in {
            signals::interrupt(foreground == Foreground::Command);
        }
        Exit::Of(self.status)
    }
}

enum Mail<M> {
    Signal(Signal),
    Message(M),
}

/// The address at which other threads reach a [`Supervisor`].
pub(crate) struct Mailbox<M>(Sender<Mail<M>>);

impl<M> Mailbox<M> {
    /// Sends a message. Returns false if the supervisor is gone.
    pub(crate) fn send(&self, message: M) -> bool {
        self.0.send(Mail::Message(message)).is_ok()
    }
}

/// Runs one command at a time, and waits for its end, for signals and for messages of type `M`.
pub(crate) struct Supervisor<M> {
    sender: Sender<Mail<M>>,
    inbox: Receiver<Mail<M>>,
    signals: signal_hook::iterator::Handle,
    terminal: Option<Terminal>,
    run: Option<Run>,
    events: VecDeque<Result<Event<M>, Failure>>,
}

impl<M: Send + 'static> Supervisor<M> {
    /// Takes over the signals of this process.
    ///
    /// # Errors
    /// Fails if the handlers cannot be installed.
    pub(crate) fn new() -> Result<Supervisor<M>, Failure> {
        let (sender, inbox) = bounded(INBOX_MAX);
        let terminal = Terminal::open();
        let of_signals = sender.clone();
        let signals = signals::listen(terminal.is_some(), move |signal| of_signals.send(Mail::Signal(signal)).is_ok())?;
        Ok(Supervisor { sender, inbox, signals, terminal, run: None, events: VecDeque::new() })
    }

    pub(crate) fn mailbox(&self) -> Mailbox<M> {
        Mailbox(self.sender.clone())
    }

    pub(crate) fn is_running(&self) -> bool {
        self.run.is_some()
    }

    /// Starts a command. `deadlines` are those of its lock, as for [`Supervisor::set_deadlines`].
    ///
    /// # Errors
    /// Fails if no process can be started. A program that cannot be executed ends with status 126 or 127 instead.
    pub(crate) fn start(
        &mut self,
        program: &Program<'_>,
        deadlines: Option<(Instant, Instant)>,
    ) -> Result<(), Failure> {
        debug_assert!(self.run.is_none());
        let mut guard = guard::start_guard()?;
        if let Some((_, kill)) = deadlines {
            guard.set_deadline(kill);
        }
        if let Some(terminal) = self.terminal.as_mut().filter(|_| program.is_main) {
            terminal.lend_if_alone(guard.group());
        }
        let mut command = guard.command(program.line);
        program.user.iter().for_each(|user| user.apply(&mut command));
        // `reap` waits for the process by its ID.
        let pid = match command.envs(program.env).spawn() {
            Ok(child) => Pid::from_child(&child),
            Err(error) => {
                self.take_terminal_from(&[guard.group()]);
                guard.dismiss();
                return Err(Failure::Other(format!("cannot start the command: {error}")));
            }
        };
        guard.add_group(pid);
        let Program { is_main, kill_after, .. } = *program;
        let (job, groups) = (Job::default(), [guard.group(), pid]);
        self.run = Some(Run {
            job,
            guard,
            pid,
            groups,
            is_main,
            kill_after,
            lock_ends: None,
            ended: None,
            survivor: Survivor::default(),
        });
        if let Some(deadlines) = deadlines {
            self.set_deadlines(deadlines);
        }
        Ok(())
    }

    /// Sets the times at which a command under a lock gets TERM and KILL. The guard enforces the second one even if
    /// this process is suspended.
    pub(crate) fn set_deadlines(&mut self, (term, kill): (Instant, Instant)) {
        if let Some(run) = self.run.as_mut().filter(|run| !run.job.is_overdue()) {
            run.guard.set_deadline(kill);
            run.lock_ends = Some((term, kill));
        }
        self.handle(Input::Deadlines(term, kill));
    }

    /// Sends the command TERM at the time `at`, and KILL `kill_after` later.
    pub(crate) fn terminate(&mut self, at: Instant, kill_after: Duration) {
        self.handle(Input::Deadlines(at, at + kill_after));
    }

    /// Waits for the next event, at most until the time `until`.
    ///
    /// # Errors
    /// Fails if the command cannot be waited for, or survives KILL.
    pub(crate) fn next(&mut self, until: Option<Instant>) -> Result<Event<M>, Failure> {
        loop {
            if let Some(end) = self.run.as_ref().and_then(Run::final_end) {
                self.run.take().into_iter().for_each(Run::kill);
                self.events.push_back(Ok(Event::Ended(end)));
            }
            if let Some(event) = self.events.pop_front() {
                return event;
            }
            let due = self.run.as_ref().and_then(|run| run.job.poll_timeout());
            // The timeout does not count system suspend, so it is short and the clock decides.
            let step = match () {
                () if self.has_only_leftovers() => DYING_STEP,
                () if self.follow_with_terminal() => TERMINAL_STEP,
                () => LOOK_PAUSE,
            };
            let wait = due.into_iter().chain(until).map(|at| at.since(now())).fold(step, Duration::min);
            match self.inbox.recv_timeout(wait) {
                Ok(Mail::Signal(Signal::CHILD)) => self.reap(),
                Ok(Mail::Signal(signal)) => self.on_signal(signal),
                Ok(Mail::Message(message)) => self.events.push_back(Ok(Event::Message(message))),
                Err(_) if until.is_some_and(|until| now() >= until) => self.events.push_back(Ok(Event::Timeout)),
                // A parent may have left CHLD blocked.
                Err(_) => self.reap(),
            }
            self.handle(Input::Tick);
        }
    }

    fn has_only_leftovers(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.ended.is_some())
    }

    fn foreground(&self, groups: &[Pid]) -> Foreground {
        self.terminal.as_ref().map_or(Foreground::NoTerminal, |terminal| terminal.foreground(groups))
    }

    /// Moves a lent terminal to the process group that the command has made for itself, so that Ctrl-C still reaches
    /// it. Returns whether the terminal remains with the guard's group.
    fn follow_with_terminal(&self) -> bool {
        let (Some(terminal), Some(run)) = (&self.terminal, &self.run) else { return false };
        let is_lent = terminal.foreground(&[run.guard.group()]) == Foreground::Command;
        if is_lent && has_members(run.pid) {
            terminal.give_to(run.pid);
        }
        is_lent
    }

    /// Takes the terminal back if one of `groups` has it, and returns who had it.
    fn take_terminal_from(&self, groups: &[Pid]) -> Foreground {
        let foreground = self.foreground(groups);
        if let Some(terminal) = self.terminal.as_ref().filter(|_| foreground == Foreground::Command) {
            terminal.take();
        }
        foreground
    }

    fn on_signal(&mut self, signal: Signal) {
        signals::note_delivered(signal);
        self.events.push_back(Ok(Event::Signal(signal)));
        if self.has_only_leftovers() && STOP_SIGNALS.contains(&signal) {
            // Suspended leftovers could not use their time.
        } else if self.run.is_some() {
            self.handle(Input::Signal(signal));
        } else if signal == Signal::TSTP
            || (STOP_SIGNALS.contains(&signal) && self.foreground(&[]) == Foreground::Other)
        {
            signals::suspend(signal);
        }
    }

    /// Passes an input to the job, and carries out its decisions.
    fn handle(&mut self, input: Input) {
        let Some(groups) = self.run.as_ref().map(|run| run.groups) else { return };
        let foreground = self.foreground(&groups);
        let Some(run) = &mut self.run else { return };
        let was_overdue = run.job.is_overdue();
        let actions = run.job.handle(now(), foreground, input);
        if run.job.is_overdue() && !was_overdue {
            self.events.push_back(Ok(Event::Overdue));
        }
        for action in actions {
            self.perform(action);
        }
    }

    fn perform(&mut self, action: Action) {
        let Some(run) = &self.run else { return };
        match action {
            Action::Send(signal) => {
                if signal == Signal::KILL && run.groups[1] == run.pid {
                    shell_jobs::kill_jobs_of(run.pid);
                }
                run.signal(signal);
                if ![Signal::CONT, Signal::WINCH].contains(&signal) && test_kill_process(run.pid) == Err(Errno::PERM) {
                    say("the command runs as another user and cannot be signalled: run holdfast as that user");
                }
            }
            Action::LendTerminal => self.terminal.iter().for_each(|terminal| terminal.give_to(run.current_group())),
            Action::TakeTerminal => self.terminal.iter().for_each(Terminal::take),
            Action::ContinuePipeline => {
                let _ = kill_current_process_group(Signal::CONT);
            }
            Action::Suspend(signal) => {
                if let Some((ends, _)) = run.lock_ends {
                    let left = format_duration(Duration::from_secs(ends.since(now()).as_secs()));
                    say(&format!("a suspended job does not renew its lock, and loses it after {left}"));
                }
                let was_stopped = signals::suspend(signal);
                self.handle(Input::Resumed { was_stopped });
            }
            Action::ReportNoTerminal => {
                say("the command needs the terminal, but no shell can bring it to the foreground")
            }
            Action::GiveUp => {
                let text = format!("the command, process {}, still runs after KILL", run.pid.as_raw_pid());
                self.abandon(Failure::Other(text));
            }
        }
    }

    /// Collects the news of the command. As PID 1, also reaps the orphans that this process inherits.
    fn reap(&mut self) {
        let options = WaitOptions::NOHANG | WaitOptions::UNTRACED;
        loop {
            let command = self.run.as_ref().filter(|run| run.ended.is_none()).map(|run| run.pid);
            let news = match command {
                _ if getpid().is_init() => wait(options),
                Some(pid) => waitpid(Some(pid), options),
                None => return,
            };
            match news {
                Ok(Some((pid, _))) if Some(pid) != command => {}
                Ok(Some((_, status))) => match status.stopping_signal().and_then(Signal::from_named_raw) {
                    // Signals that arrived during a suspension come before further news.
                    Some(signal) => {
                        if signals::is_end_pending() {
                            self.handle(Input::EndCaught);
                        }
                        return self.handle(Input::Stopped(signal));
                    }
                    None => self.finish(ExitStatus::from_raw(status.as_raw())),
                },
                Ok(None) => return,
                Err(_) if command.is_none() => return,
                Err(error) => return self.abandon(Failure::Other(format!("cannot wait for the command: {error}"))),
            }
        }
    }

    /// Takes the terminal back from a command that has ended, and asks its leftovers to end.
    fn finish(&mut self, status: ExitStatus) {
        let Some(mut run) = self.run.take() else { return };
        let foreground = self.take_terminal_from(&run.groups);
        if foreground == Foreground::Command && status.signal().is_some() {
            self.terminal.iter().for_each(Terminal::restore_modes);
        }
        let is_interrupted = status.signal() == Some(Signal::INT.as_raw())
            && matches!(foreground, Foreground::Supervisor | Foreground::Command);
        let end = End { status: status_of(status), interrupted_in: is_interrupted.then_some(foreground) };
        if !run.is_main && !run.job.is_asked_to_end() {
            run.guard.dismiss();
            return self.events.push_back(Ok(Event::Ended(end)));
        }
        run.begin_grace(end);
        self.run = Some(run);
        self.handle(Input::Exited);
    }

    /// Kills the command as far as that is possible, and reports `failure` in place of its end.
    fn abandon(&mut self, failure: Failure) {
        let Some(run) = self.run.take() else { return };
        self.take_terminal_from(&run.groups);
        run.kill();
        self.events.push_back(Err(failure));
    }
}

impl<M> Drop for Supervisor<M> {
    fn drop(&mut self) {
        self.signals.close();
    }
}

/// Returns the exit status as a shell reports it: 128 plus the signal's number for a command that was killed.
fn status_of(status: ExitStatus) -> u8 {
    let number = status.code().or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(1);
    u8::try_from(number).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_status_follows_the_shell_convention() {
        for (raw, status) in [(0, 0), (7 << 8, 7), (255 << 8, 255), (9, 137), (15, 143)] {
            assert_eq!(status_of(ExitStatus::from_raw(raw)), status);
        }
    }
}
