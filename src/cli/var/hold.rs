//! Runs a command while holding a lock.
//!
//! **Invariant:** the command has ended before the lock can pass to another holder. Times are measured from before each
//! renewal was sent, so that the server's deadline is never earlier than the local one, and with a clock that counts
//! system suspend. Rule: R8.2.

use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitStatus};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

use crate::base::time::{Instant, format_duration};
use crate::cli::args::LockArgs;
use crate::cli::var::path;
use crate::cli::var::under_lock::{self, FORWARDED_SIGNALS, Guard};
use crate::cli::{Context, Exit, Failure};
use crate::client::lock::{AcquireError, AcquirePolicy, Claim, Grant, RENEWALS_A_TTL, RETRY, says_lost};
use crate::client::{self, LockOptions, Scope, boot_now as now};
use crate::console::log_line;

/// Safety margin between killing the command and the time at which the lock can pass on. Short TTLs use a tenth of the
/// TTL.
const MARGIN_MAX: Duration = Duration::from_secs(1);
/// Maximum time to wait for killed processes to disappear.
const DYING_TIME_MAX: Duration = Duration::from_millis(500);
/// Polling interval for that wait.
const DYING_STEP: Duration = Duration::from_millis(2);

/// An event that occurs while the command runs.
enum HoldEvent {
    Ended(std::io::Result<ExitStatus>),
    Signal(Signal),
    /// The send time and the result of a renewal.
    Renewed(Instant, Result<(), client::Error>),
}

/// Acquires the lock, runs the command, and releases the lock.
///
/// # Errors
/// Fails if a call fails, the durations in `args` are inconsistent, or the command cannot be started.
pub(crate) fn run(context: &Context, args: &LockArgs) -> Result<Exit, Failure> {
    check_times(args)?;
    let claim = new_claim(context, args)?;
    let Some(grant) = acquire(context, args, &claim)? else {
        log_line(&format!(
            "another client holds the lock on {}: see \"holdfast var lock show\", and --wait",
            claim.path
        ));
        return Ok(Exit::NotLocked);
    };
    let outcome = run_under(context, args, &claim, grant);
    // A lost lock belongs to another holder, or soon will.
    if outcome != Ok(Exit::LockLost)
        && let Err(error) = release(context, &claim)
    {
        log_line(&format!("the lock on {} was not released and ends after its TTL: {error}", claim.path));
    }
    outcome
}

fn new_claim(context: &Context, args: &LockArgs) -> Result<Claim, Failure> {
    let path = path::resolve(context, &args.namespace, args.path.as_deref().unwrap_or_default());
    let scope =
        Scope { region: context.region.clone(), namespace: args.namespace.clone(), token: context.token.clone() };
    let owner = args.owner.clone().unwrap_or_else(default_owner);
    Ok(Claim::new(scope, path, LockOptions { ttl: args.ttl, delay: args.delay, wait: args.wait, owner })?)
}

/// Returns `user@host`, with the user's ID if the environment has no name.
fn default_owner() -> String {
    let named = ["USER", "LOGNAME"].iter().find_map(|name| std::env::var(name).ok().filter(|user| !user.is_empty()));
    let user = named.unwrap_or_else(|| format!("uid{}", rustix::process::getuid().as_raw()));
    format!("{user}@{}", rustix::system::uname().nodename().to_string_lossy())
}

/// Acquires the lock, and logs the first error that is retried. Returns `None` if another client still holds the lock
/// after `--wait`.
fn acquire(context: &Context, args: &LockArgs, claim: &Claim) -> Result<Option<Grant>, Failure> {
    let mut logged = false;
    let mut should_retry = |error: &client::Error| {
        let failure = Failure::Call(error.clone());
        let retries = is_temporary(&failure);
        if retries && !logged {
            log_line(&format!("{failure}: trying again"));
            logged = true;
        }
        retries
    };
    let policy = AcquirePolicy {
        clock: now,
        always_renews: !args.wait.is_zero(),
        should_retry: &mut should_retry,
        abandon: &|| drop(release(context, claim)),
    };
    claim.acquire(&context.client(), policy).map_err(|error| match error {
        AcquireError::Failed(error) => Failure::Call(error),
        AcquireError::NotRenewed(error) => {
            Failure::Lost(format!("the lock on {} was acquired but not renewed: {}", claim.path, Failure::Call(error)))
        }
    })
}

/// Returns whether to retry an acquisition: the server was unreachable or had no leader. Unlike the library, the
/// command gives up on a malformed reply.
fn is_temporary(failure: &Failure) -> bool {
    match failure {
        Failure::Call(client::Error::OutcomeUnknown { cause, .. }) => !matches!(**cause, client::Error::Malformed(_)),
        Failure::Call(client::Error::Malformed(_)) => false,
        Failure::Call(error) => error.class().may_try_again(true),
        _ => false,
    }
}

/// Releases the lock, on a new connection and within `--timeout`.
fn release(context: &Context, claim: &Claim) -> Result<(), Failure> {
    let released = claim.release(&context.client(), context.settings.timeout)?;
    if released { Ok(()) } else { Err(Failure::Other("another holds it".to_owned())) }
}

/// Returns the deadlines for SIGTERM and for SIGKILL, for a lock that was renewed at `since`.
fn limits(args: &LockArgs, since: Instant) -> (Instant, Instant) {
    let last = since + last_of(args);
    let asked = last_of(args).saturating_sub(args.kill_after).min(args.ttl);
    (since + asked, last)
}

/// Returns the time after a renewal by which the command must have ended.
fn last_of(args: &LockArgs) -> Duration {
    (args.ttl + args.delay).saturating_sub(MARGIN_MAX.min(args.ttl / 10))
}

/// Checks that all but one of the renewals of a TTL fit before the deadline for SIGTERM.
fn check_times(args: &LockArgs) -> Result<(), Failure> {
    if args.ttl.is_zero() {
        return Err(Failure::Usage("--ttl must be longer than 0s".to_owned()));
    }
    let renewals = args.ttl / RENEWALS_A_TTL * (RENEWALS_A_TTL - 1);
    let longest = last_of(args).saturating_sub(renewals);
    if args.kill_after > longest {
        let longest = format_duration(Duration::from_millis(u64::try_from(longest.as_millis()).unwrap_or(u64::MAX)));
        return Err(Failure::Usage(format!(
            "--kill-after is too long for this --ttl and --delay: {longest} at most, or the command could outlive its lock"
        )));
    }
    Ok(())
}

fn run_under(context: &Context, args: &LockArgs, claim: &Claim, grant: Grant) -> Result<Exit, Failure> {
    let (events, inbox) = unbounded();
    let signals = listen(&events)?;
    let mut guard = under_lock::start_guard()?;
    guard.set_deadline(limits(args, grant.since).1);
    // This thread lives as long as the command: the system ties the command's life to the thread that started it.
    let child = start(args, claim, grant, &guard)?;
    let group = guard.group();
    let exit = thread::scope(|scope| {
        let (ask, asked) = unbounded::<()>();
        let ended = events.clone();
        scope.spawn(move || {
            let mut child: Child = child;
            let _ = ended.send(HoldEvent::Ended(child.wait()));
        });
        scope.spawn(move || {
            let client = context.client();
            for () in asked {
                let sent = now();
                let renewed = claim.renew(&client);
                if events.send(HoldEvent::Renewed(sent, renewed)).is_err() {
                    return;
                }
            }
        });
        Supervisor::new(args, claim, grant, &mut guard).run(&inbox, &ask)
    });
    signals.close();
    // Processes that the command left in its group must not outlive the lock either.
    signal_group(group, Signal::KILL);
    guard.wait();
    let deadline = now() + DYING_TIME_MAX;
    while test_kill_process_group(group).is_ok() && now() < deadline {
        thread::sleep(DYING_STEP);
    }
    exit
}

fn start(args: &LockArgs, claim: &Claim, grant: Grant, guard: &Guard) -> Result<Child, Failure> {
    let mut command = guard.command(&args.run)?;
    command.env("HOLDFAST_LOCK_PATH", &claim.path).env("HOLDFAST_LOCK_NAMESPACE", &args.namespace);
    command.env("HOLDFAST_LOCK_ID", &claim.id).env("HOLDFAST_LOCK_FENCE", grant.fence.to_string());
    command.spawn().map_err(|error| Failure::Other(format!("cannot start the command: {error}")))
}

/// Sends the signals that this process receives to `news`, from its own thread, until the handle is closed.
fn listen(events: &Sender<HoldEvent>) -> Result<signal_hook::iterator::Handle, Failure> {
    // Signals that were ignored at startup, such as HUP under nohup(1), stay ignored, also for the command.
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let wanted = FORWARDED_SIGNALS.map(|(number, _)| number).into_iter().filter(|number| !is_ignored(&status, *number));
    let mut signals = signal_hook::iterator::Signals::new(wanted)
        .map_err(|error| Failure::Other(format!("cannot catch signals: {error}")))?;
    let handle = signals.handle();
    let events = events.clone();
    thread::spawn(move || {
        for number in &mut signals {
            if let Some((_, signal)) = FORWARDED_SIGNALS.iter().find(|(known, _)| *known == number)
                && events.send(HoldEvent::Signal(*signal)).is_err()
            {
                return;
            }
        }
    });
    Ok(handle)
}

/// Whether a process with this status (proc(5)) ignores a signal.
fn is_ignored(status: &str, number: i32) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    u32::try_from(number - 1).is_ok_and(|bit| mask.checked_shr(bit).is_some_and(|mask| mask & 1 == 1))
}

/// Signals a process group, ignoring the error if it no longer exists.
fn signal_group(group: Pid, signal: Signal) {
    let _ = kill_process_group(group, signal);
}

/// Renews the lock while the command runs, and ends the command when the lock is lost.
struct Supervisor<'a> {
    args: &'a LockArgs,
    path: &'a str,
    guard: &'a mut Guard,
    ask_to_end: Instant,
    gone: Instant,
    /// Time of the next renewal; `None` while one is in flight.
    next_renewal: Option<Instant>,
    /// The reason why the last renewal failed, if known.
    trouble: String,
    lost: bool,
    killed: bool,
}

impl<'a> Supervisor<'a> {
    fn new(args: &'a LockArgs, claim: &'a Claim, grant: Grant, guard: &'a mut Guard) -> Supervisor<'a> {
        let (ask_to_end, gone) = limits(args, grant.since);
        let next_renewal = Some(grant.since + args.ttl / RENEWALS_A_TTL);
        let trouble = "no answer".to_owned();
        Supervisor {
            args,
            path: &claim.path,
            guard,
            ask_to_end,
            gone,
            next_renewal,
            trouble,
            lost: false,
            killed: false,
        }
    }

    fn run(mut self, inbox: &Receiver<HoldEvent>, ask: &Sender<()>) -> Result<Exit, Failure> {
        loop {
            let time = now();
            if !self.lost && time >= self.ask_to_end {
                self.lose(&format!("was not renewed in time ({})", self.trouble));
            }
            if self.lost && !self.killed && time >= self.gone {
                self.killed = true;
                signal_group(self.guard.group(), Signal::KILL);
            }
            if !self.lost && self.next_renewal.is_some_and(|at| time >= at) {
                self.next_renewal = None;
                let _ = ask.send(());
            }
            let wake = match (self.lost, self.killed) {
                (false, _) => self.next_renewal.unwrap_or(self.ask_to_end).min(self.ask_to_end),
                (true, false) => self.gone,
                (true, true) => time + MARGIN_MAX,
            };
            match inbox.recv_timeout(wake.since(time)) {
                Ok(HoldEvent::Signal(signal)) => signal_group(self.guard.group(), signal),
                Ok(HoldEvent::Renewed(sent, answer)) if !self.lost => self.on_renewed(sent, answer),
                Ok(HoldEvent::Renewed(..)) | Err(_) => {}
                Ok(HoldEvent::Ended(status)) => return self.on_ended(status),
            }
        }
    }

    fn on_renewed(&mut self, sent: Instant, answer: Result<(), client::Error>) {
        match answer {
            Ok(()) => {
                (self.ask_to_end, self.gone) = limits(self.args, sent);
                self.next_renewal = Some(sent + self.args.ttl / RENEWALS_A_TTL);
                self.guard.set_deadline(self.gone);
            }
            Err(error) if says_lost(&error) => {
                self.gone = self.gone.min(now() + self.args.kill_after);
                self.guard.set_deadline(self.gone);
                self.lose(&format!("is lost ({})", Failure::Call(error)));
            }
            Err(error) => {
                self.trouble = Failure::Call(error).to_string();
                self.next_renewal = Some(now() + RETRY);
            }
        }
    }

    fn lose(&mut self, why: &str) {
        log_line(&format!("the lock on {} {why}: ending the command", self.path));
        self.lost = true;
        signal_group(self.guard.group(), Signal::TERM);
    }

    fn on_ended(&mut self, status: std::io::Result<ExitStatus>) -> Result<Exit, Failure> {
        let status = status.map_err(|error| Failure::Other(format!("cannot wait for the command: {error}")))?;
        if !self.lost && now() >= self.gone {
            // This process stalled, and cannot tell whether the command ended in time or the guard killed it.
            log_line(&format!("the lock on {} expired while this process was paused", self.path));
            self.lost = true;
        }
        Ok(if self.lost { Exit::LockLost } else { Exit::Of(status_of(status)) })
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

    fn args(ttl: u64, delay: u64, kill_after: u64) -> LockArgs {
        LockArgs {
            command: None,
            namespace: String::new(),
            ttl: Duration::from_secs(ttl),
            delay: Duration::from_secs(delay),
            wait: Duration::ZERO,
            owner: None,
            kill_after: Duration::from_secs(kill_after),
            path: None,
            run: Vec::new(),
        }
    }

    // R8.2: gone before ttl + delay, asked before that, and never asked after the deadline.
    #[test]
    fn the_command_is_asked_and_gone_in_time() {
        let since = Instant::from_nanos(7);
        for (ttl, delay, kill_after, asked, gone) in
            [(15, 15, 5, 15_000, 29_000), (10, 0, 2, 7_000, 9_000), (10, 2, 4, 7_000, 11_000), (2, 1, 1, 1_800, 2_800)]
        {
            let (ask, end) = limits(&args(ttl, delay, kill_after), since);
            let millis = |at: Instant| at.since(since).as_millis();
            assert_eq!((millis(ask), millis(end)), (asked, gone), "{ttl} {delay} {kill_after}");
            assert_eq!(check_times(&args(ttl, delay, kill_after)), Ok(()));
        }
    }

    #[test]
    fn times_that_leave_no_room_for_renewals_are_refused() {
        for (ttl, delay, kill_after, longest) in [(10, 0, 3, "2.333s"), (2, 0, 5, "466ms"), (2, 1, 2, "1.466s")] {
            let Err(Failure::Usage(text)) = check_times(&args(ttl, delay, kill_after)) else {
                panic!("{ttl} {delay} {kill_after}")
            };
            assert!(text.contains(&format!("{longest} at most")), "{text}");
        }
        assert!(check_times(&args(0, 10, 0)).is_err());
    }

    #[test]
    fn what_passes_is_asked_for_again() {
        let refused = |text: &str| Failure::Call(client::Error::answered(text));
        assert!(is_temporary(&refused("rpc error: No cluster leader")));
        assert!(is_temporary(&Failure::Call(client::Error::Broken("reset".to_owned()))));
        assert!(!is_temporary(&refused("Permission denied")));
        assert!(!is_temporary(&Failure::Usage("wrong".to_owned())));
    }

    #[test]
    fn signals_that_were_ignored_stay_ignored() {
        let status = "Name:\tx\nSigBlk:\tffffffffffffffff\nSigIgn:\t0000000000001001\nSigCgt:\t0\n";
        let ignored: Vec<i32> = (1..=64).filter(|number| is_ignored(status, *number)).collect();
        assert_eq!(ignored, [1, 13]);
        assert!(!is_ignored("", 1) && !is_ignored(status, 0) && !is_ignored(status, 65));
    }

    #[test]
    fn a_status_is_what_shells_say() {
        for (raw, status) in [(0, 0), (7 << 8, 7), (255 << 8, 255), (9, 137), (15, 143)] {
            assert_eq!(status_of(ExitStatus::from_raw(raw)), status);
        }
    }
}
