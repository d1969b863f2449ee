//! The decisions about one run of a command: signals, the terminal, and its end by a deadline. Sans-IO.
//!
//! The command has a process group of its own, and only the terminal's foreground group may use the terminal. The
//! supervisor therefore does what a shell does: it lends the terminal to a command that needs it, and when the command
//! is suspended it suspends itself, so that the user's shell sees a stopped job.

use std::time::Duration;

use rustix::process::Signal;

use crate::base::time::Instant;

/// Signals that the supervisor forwards to the command.
pub(super) const FORWARDED_SIGNALS: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];
/// Signals that ask a process to end.
pub(super) const END_SIGNALS: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];
/// Signals by which a terminal stops a process group.
pub(super) const STOP_SIGNALS: [Signal; 3] = [Signal::TSTP, Signal::TTIN, Signal::TTOU];
/// Time after KILL at which the supervisor stops waiting for the command.
const KILLED_WAIT_MAX: Duration = Duration::from_secs(10);

/// The process group that may use the terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Foreground {
    /// There is no controlling terminal.
    NoTerminal,
    /// The supervisor's group, which includes the rest of its pipeline or the script that runs it.
    Supervisor,
    Command,
    /// Another group: the job is in the background.
    Other,
}

/// An event that concerns the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Input {
    /// The supervisor received a signal.
    Signal(Signal),
    /// One of [`END_SIGNALS`] has been caught, and will follow as [`Input::Signal`].
    EndCaught,
    /// A signal stopped the command.
    Stopped(Signal),
    /// [`Action::Suspend`] is over. The kernel does not stop an orphaned process group, which no shell would continue.
    Resumed { was_stopped: bool },
    /// The times for TERM and for KILL. Once TERM has been sent, KILL is never postponed.
    Deadlines(Instant, Instant),
    /// The command has ended, but other processes of its group may still run.
    Exited,
    /// Time has passed.
    Tick,
}

/// A step for the supervisor to take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Send a signal to the command's group.
    Send(Signal),
    /// Make the command's group the foreground group.
    LendTerminal,
    /// Make the supervisor's group the foreground group.
    TakeTerminal,
    /// Continue the other processes of the supervisor's group.
    ContinuePipeline,
    /// Stop the supervisor's group with this signal, and then report [`Input::Resumed`].
    Suspend(Signal),
    /// Tell the user that the command waits for a terminal that it will never get.
    ReportNoTerminal,
    /// Stop waiting for a command that survived KILL.
    GiveUp,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Running,
    /// The deadline for TERM has passed.
    Terminated,
    /// KILL was sent at this time.
    Killed(Instant),
}

/// The state of one run.
#[derive(Debug, Default)]
pub(super) struct Job {
    phase: Phase,
    deadlines: Option<(Instant, Instant)>,
    /// Whether the command has got a signal that asks it to end.
    is_asked_to_end: bool,
    /// Whether it has got TERM.
    has_got_term: bool,
    /// Whether one of [`END_SIGNALS`] has been caught, but not forwarded yet.
    is_end_pending: bool,
    /// Whether TSTP was forwarded and the command has not stopped yet.
    is_asked_to_stop: bool,
    /// Whether the command had the terminal when it was suspended.
    had_terminal: bool,
    /// Whether the command is suspended because it used the terminal from the background.
    needs_terminal: bool,
    /// Number of times that the command was hung up for lack of a terminal.
    hangups: u8,
}

impl Job {
    /// Returns the steps that an input calls for, in order.
    pub(super) fn handle(&mut self, now: Instant, foreground: Foreground, input: Input) -> Vec<Action> {
        if let Input::Deadlines(term, kill) = input {
            let latest = self.deadlines.filter(|_| self.is_overdue()).map_or(kill, |(_, earlier)| earlier);
            self.deadlines = Some((term, kill.min(latest)));
        }
        // Deadlines come first: a command that was suspended beyond them must not run on.
        let mut actions = self.on_time(now);
        actions.extend(match input {
            Input::Signal(signal) => self.on_signal(foreground, signal),
            Input::EndCaught => {
                self.is_end_pending = true;
                Vec::new()
            }
            Input::Stopped(signal) => self.on_stopped(foreground, signal),
            Input::Resumed { was_stopped } => self.on_resumed(foreground, was_stopped),
            // Many programs take a second TERM as an order to skip their orderly shutdown.
            Input::Exited if !self.has_got_term => self.ask_to_end(Signal::TERM),
            Input::Exited | Input::Deadlines(..) | Input::Tick => Vec::new(),
        });
        actions
    }

    /// Returns the time of the next [`Input::Tick`] that has an effect.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.deadlines.map(|(term, kill)| match self.phase {
            Phase::Running => term,
            Phase::Terminated => kill,
            Phase::Killed(at) => at + KILLED_WAIT_MAX,
        })
    }

    /// Returns whether the deadline for TERM has passed.
    pub(super) fn is_overdue(&self) -> bool {
        self.phase != Phase::Running
    }

    /// Returns whether KILL has been sent.
    pub(super) fn is_killed(&self) -> bool {
        matches!(self.phase, Phase::Killed(_))
    }

    /// Returns whether the command's group has got a signal that asks it to end.
    pub(super) fn is_asked_to_end(&self) -> bool {
        self.is_asked_to_end
    }

    fn on_time(&mut self, now: Instant) -> Vec<Action> {
        let Some((term, kill)) = self.deadlines else { return Vec::new() };
        match self.phase {
            Phase::Running | Phase::Terminated if now >= kill => {
                self.phase = Phase::Killed(now);
                vec![Action::Send(Signal::KILL)]
            }
            Phase::Running if now >= term => {
                self.phase = Phase::Terminated;
                self.ask_to_end(Signal::TERM)
            }
            Phase::Killed(at) if now >= at + KILLED_WAIT_MAX => vec![Action::GiveUp],
            _ => Vec::new(),
        }
    }

    /// Sends `signal`, and CONT because a stopped process acts on no signal but KILL.
    fn ask_to_end(&mut self, signal: Signal) -> Vec<Action> {
        self.is_asked_to_end |= signal != Signal::HUP;
        self.has_got_term |= signal == Signal::TERM;
        vec![Action::Send(signal), Action::Send(Signal::CONT)]
    }

    fn on_signal(&mut self, foreground: Foreground, signal: Signal) -> Vec<Action> {
        match (signal, foreground) {
            _ if END_SIGNALS.contains(&signal) => {
                self.is_end_pending = false;
                self.ask_to_end(signal)
            }
            // Another process of the pipeline, such as a pager, needs the terminal.
            (Signal::TTIN | Signal::TTOU, Foreground::Command) => vec![Action::TakeTerminal, Action::ContinuePipeline],
            (Signal::TTIN | Signal::TTOU, Foreground::Supervisor) => Vec::new(),
            (Signal::TSTP | Signal::TTIN | Signal::TTOU, _) => {
                self.is_asked_to_stop = true;
                vec![Action::Send(Signal::TSTP)]
            }
            _ => vec![Action::Send(signal)],
        }
    }

    fn on_stopped(&mut self, foreground: Foreground, signal: Signal) -> Vec<Action> {
        let was_asked = std::mem::take(&mut self.is_asked_to_stop);
        self.needs_terminal = matches!(signal, Signal::TTIN | Signal::TTOU);
        match foreground {
            Foreground::NoTerminal => Vec::new(),
            Foreground::Supervisor | Foreground::Command if self.needs_terminal => {
                vec![Action::LendTerminal, Action::Send(Signal::CONT)]
            }
            // A suspended supervisor could not send KILL.
            _ if self.is_overdue() => Vec::new(),
            // Nor could it forward a signal. A shell kills a stopped job with TERM and CONT, and the command may stop
            // again before TERM is forwarded, which continues it.
            _ if self.is_end_pending => Vec::new(),
            Foreground::Command => {
                self.had_terminal = true;
                vec![Action::TakeTerminal, Action::Suspend(Signal::TSTP)]
            }
            _ if self.needs_terminal => vec![Action::Suspend(signal)],
            _ if was_asked || signal == Signal::TSTP => vec![Action::Suspend(Signal::TSTP)],
            // The sender of STOP, such as a debugger, will continue the command too.
            _ => Vec::new(),
        }
    }

    fn on_resumed(&mut self, foreground: Foreground, was_stopped: bool) -> Vec<Action> {
        let wants_terminal = std::mem::take(&mut self.had_terminal) || self.needs_terminal;
        match foreground {
            Foreground::Supervisor if wants_terminal => vec![Action::LendTerminal, Action::Send(Signal::CONT)],
            // The kernel treats the stopped processes of an orphaned group in the same way.
            Foreground::Other if self.needs_terminal && !was_stopped => {
                self.hangups = self.hangups.saturating_add(1);
                match self.hangups {
                    1 => [vec![Action::ReportNoTerminal], self.ask_to_end(Signal::HUP)].concat(),
                    _ => vec![Action::Send(Signal::KILL)],
                }
            }
            _ => vec![Action::Send(Signal::CONT)],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{ContinuePipeline, GiveUp, LendTerminal, ReportNoTerminal, Send, Suspend, TakeTerminal};
    use super::Foreground::{Command, NoTerminal, Other, Supervisor};
    use super::*;

    const CONT: Action = Send(Signal::CONT);
    const RESUMED: Input = Input::Resumed { was_stopped: true };

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    /// Feeds a new job each input at its second, and compares the actions.
    #[track_caller]
    fn check(steps: &[(u64, Foreground, Input, &[Action])]) {
        let mut job = Job::default();
        for (nth, (second, foreground, input, actions)) in steps.iter().enumerate() {
            assert_eq!(job.handle(at(*second), *foreground, *input), *actions, "step {nth}");
        }
    }

    #[test]
    fn term_and_kill_come_at_their_deadlines_and_kill_is_never_postponed() {
        check(&[
            (0, NoTerminal, Input::Deadlines(at(5), at(9)), &[]),
            (4, NoTerminal, Input::Deadlines(at(10), at(14)), &[]),
            (9, NoTerminal, Input::Tick, &[]),
            (10, NoTerminal, Input::Tick, &[Send(Signal::TERM), CONT]),
            (11, NoTerminal, Input::Deadlines(at(20), at(24)), &[]),
            (14, NoTerminal, Input::Tick, &[Send(Signal::KILL)]),
            (23, NoTerminal, Input::Tick, &[]),
            (24, NoTerminal, Input::Tick, &[GiveUp]),
        ]);
    }

    #[test]
    fn leftovers_get_term_once() {
        check(&[(0, NoTerminal, Input::Exited, &[Send(Signal::TERM), CONT])]);
        check(&[
            (0, NoTerminal, Input::Signal(Signal::TERM), &[Send(Signal::TERM), CONT]),
            (0, NoTerminal, Input::Exited, &[]),
        ]);
    }

    #[test]
    fn the_terminal_goes_to_the_process_that_needs_it() {
        check(&[
            (0, Supervisor, Input::Stopped(Signal::TTIN), &[LendTerminal, CONT]),
            (0, Command, Input::Signal(Signal::TTIN), &[TakeTerminal, ContinuePipeline]),
            (0, Supervisor, Input::Signal(Signal::TTIN), &[]),
            (0, Supervisor, Input::Stopped(Signal::TTOU), &[LendTerminal, CONT]),
        ]);
    }

    #[test]
    fn a_suspended_command_suspends_the_job_and_resumes_with_it() {
        check(&[
            (0, Command, Input::Stopped(Signal::TSTP), &[TakeTerminal, Suspend(Signal::TSTP)]),
            (0, Other, RESUMED, &[CONT]),
            (0, Other, Input::Stopped(Signal::TTIN), &[Suspend(Signal::TTIN)]),
            (0, Supervisor, RESUMED, &[LendTerminal, CONT]),
        ]);
        check(&[
            (0, Supervisor, Input::Signal(Signal::TSTP), &[Send(Signal::TSTP)]),
            (0, Supervisor, Input::Stopped(Signal::STOP), &[Suspend(Signal::TSTP)]),
            (0, Supervisor, RESUMED, &[CONT]),
            (0, Supervisor, Input::Stopped(Signal::STOP), &[]),
            (0, NoTerminal, Input::Stopped(Signal::TSTP), &[]),
        ]);
    }

    #[test]
    fn a_job_is_not_suspended_while_a_signal_to_end_it_is_pending() {
        check(&[
            (0, Other, Input::Stopped(Signal::TTIN), &[Suspend(Signal::TTIN)]),
            (0, Other, RESUMED, &[CONT]),
            (0, Other, Input::EndCaught, &[]),
            (0, Other, Input::Stopped(Signal::TTIN), &[]),
            (0, Other, Input::Signal(Signal::TERM), &[Send(Signal::TERM), CONT]),
            (0, Other, Input::Stopped(Signal::TTIN), &[Suspend(Signal::TTIN)]),
        ]);
    }

    // R8.2
    #[test]
    fn a_command_that_was_suspended_beyond_its_deadline_is_killed_before_it_continues() {
        check(&[
            (0, Other, Input::Deadlines(at(5), at(9)), &[]),
            (1, Other, Input::Stopped(Signal::TTIN), &[Suspend(Signal::TTIN)]),
            (9, Other, RESUMED, &[Send(Signal::KILL), CONT]),
        ]);
        check(&[
            (0, Command, Input::Deadlines(at(0), at(9)), &[Send(Signal::TERM), CONT]),
            (1, Command, Input::Stopped(Signal::TSTP), &[]),
        ]);
    }

    #[test]
    fn a_command_that_can_never_get_the_terminal_is_ended() {
        let not_stopped = Input::Resumed { was_stopped: false };
        check(&[
            (0, Other, Input::Stopped(Signal::TTIN), &[Suspend(Signal::TTIN)]),
            (0, Other, not_stopped, &[ReportNoTerminal, Send(Signal::HUP), CONT]),
            (0, Other, Input::Stopped(Signal::TTIN), &[Suspend(Signal::TTIN)]),
            (0, Other, not_stopped, &[Send(Signal::KILL)]),
        ]);
    }
}
