//! Runs a command while holding a lock.
//!
//! **Invariant:** the command has ended before the lock can pass to another holder. Times are measured from before each
//! renewal was sent, so that the server's deadline is never earlier than the local one, and with a clock that counts
//! system suspend. Rule: R8.2.

use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};

use crate::base::time::{Instant, format_duration, parse_duration};
use crate::cli::args::{Global, LockArgs};
use crate::cli::connection::Connection;
use crate::cli::var::child::{self, End, Event, Mailbox, Program, Supervisor, say};
use crate::cli::var::{once, path};
use crate::cli::{Context, Exit, Failure};
use crate::client::lock::{AcquireError, AcquirePolicy, Claim, Grant, RENEWALS_A_TTL, RETRY, says_lost};
use crate::client::{self, LockOptions, boot_now as now};
use crate::wire::class::ErrorKind;

/// Safety margin between killing the command and the time at which the lock can pass on. Short TTLs use a tenth of the
/// TTL.
const MARGIN_MAX: Duration = Duration::from_secs(1);
/// Minimum wait for the lock with `--once-per`. Machines that start together each hold the lock for a moment, only to
/// find that the command is not due.
const ONCE_WAIT_MIN: Duration = Duration::from_secs(2);

/// The send time and the result of a renewal.
type Renewal = (Instant, Result<(), Failure>);

/// Acquires the lock, runs the command, and releases the lock.
///
/// # Errors
/// Fails if a call fails, the durations in `args` are inconsistent, or the command cannot be started.
pub(crate) fn run(context: &Context, global: &Global, args: &LockArgs) -> Result<Exit, Failure> {
    check_times(args)?;
    child::end_on_signals_as_init()?;
    let path = path::resolve(context, &args.namespace, args.path.as_deref().unwrap_or_default());
    let mut connection = Connection::new(context, global, &args.namespace);
    connection.keep_current();
    let Some((mut claim, grant)) = acquire(&mut connection, args, &path)? else {
        say(&format!("another client holds the lock on {path}: see \"holdfast var lock show\", and --wait"));
        return Ok(Exit::NotLocked);
    };
    let outcome = run_if_due(&mut connection, args, &claim, grant);
    // A lost lock belongs to another holder, or soon will.
    if outcome != Ok(Outcome::Lost)
        && let Err(error) = release(&mut connection, &mut claim)
    {
        say(&format!("the lock on {path} was not released and ends after its TTL: {error}"));
    }
    Ok(match outcome? {
        Outcome::Skipped => Exit::Done,
        Outcome::Ran(end) => end.pass_on(),
        Outcome::Lost => Exit::LockLost,
    })
}

/// The result of holding the lock.
#[derive(Debug, PartialEq)]
enum Outcome {
    /// The command was not due.
    Skipped,
    Ran(End),
    /// The lock was lost while the command ran.
    Lost,
}

/// Returns `user@host`, with the user's ID if the environment has no name.
fn default_owner() -> String {
    let named = ["USER", "LOGNAME"].iter().find_map(|name| std::env::var(name).ok().filter(|user| !user.is_empty()));
    let user = named.unwrap_or_else(|| format!("uid{}", rustix::process::getuid().as_raw()));
    format!("{user}@{}", rustix::system::uname().nodename().to_string_lossy())
}

/// Acquires the lock, and logs the first error that is retried. Returns `None` if another client still holds the lock
/// after `--wait`.
fn acquire(connection: &mut Connection, args: &LockArgs, path: &str) -> Result<Option<(Claim, Grant)>, Failure> {
    let give_up = now() + if args.once_per.is_some() { args.wait.max(ONCE_WAIT_MIN) } else { args.wait };
    let owner = args.owner.clone().unwrap_or_else(default_owner);
    let options = LockOptions { ttl: args.ttl, delay: args.delay, wait: give_up.since(now()), owner };
    let (always_renews, mut logged) = (!options.wait.is_zero(), false);
    // The servers know a waiter by its claim's ID, so the claim outlasts new credentials and new addresses.
    let mut claim = Claim::new(connection.scope().clone(), path.to_owned(), options)?;
    claim.checks_namespace = true;
    let error = loop {
        claim.set_scope(connection.scope());
        let client = connection.client().clone();
        let mut has_new_credentials = false;
        let mut should_retry = |error: &client::Error| {
            let failure = Failure::Call(error.clone());
            has_new_credentials = connection.recover(&failure);
            let retries = !has_new_credentials && !connection.is_revoked() && is_temporary(&failure);
            if retries && !logged {
                say(&format!("{failure}: trying again"));
                logged = true;
            }
            retries
        };
        let policy = AcquirePolicy { clock: now, give_up, always_renews, should_retry: &mut should_retry };
        match claim.acquire(&client, policy) {
            Ok(grant) => return Ok(grant.map(|grant| (claim, grant))),
            Err(_) if has_new_credentials || (now() < give_up && connection.reload()) => {}
            Err(error) => break error,
        }
    };
    claim.abandon(connection.client(), connection.client().settings().timeout);
    Err(match error {
        AcquireError::Failed(error) => connection.explained(Failure::Call(error)),
        AcquireError::NotRenewed(error) => {
            let error = connection.explained(Failure::Call(error));
            Failure::Lost(format!("the lock on {path} was acquired but not renewed: {error}"))
        }
    })
}

/// Returns whether to retry an acquisition: the server or the site was unreachable, or had no leader. Unlike the
/// library, the command gives up on a malformed reply.
fn is_temporary(failure: &Failure) -> bool {
    match failure {
        Failure::Call(client::Error::OutcomeUnknown { cause, .. }) => !matches!(**cause, client::Error::Malformed(_)),
        Failure::Call(client::Error::Malformed(_)) => false,
        Failure::Call(error) => error.class().may_try_again(true) || error.kind() == ErrorKind::SiteUnreachable,
        _ => false,
    }
}

/// Releases the lock, on a new connection and within `--timeout`.
fn release(connection: &mut Connection, claim: &mut Claim) -> Result<(), Failure> {
    connection.reload();
    connection.reconnect();
    claim.set_scope(connection.scope());
    let released = claim.release(connection.client(), connection.client().settings().timeout);
    let released = released.map_err(|error| connection.explained(Failure::Call(error)))?;
    if released { Ok(()) } else { Err(Failure::Other("another holds it".to_owned())) }
}

/// Returns the deadlines for SIGTERM and for SIGKILL, for a lock that was renewed at `since`.
fn limits(args: &LockArgs, since: Instant) -> (Instant, Instant) {
    let last = since + last_of(args);
    let term_after = last_of(args).saturating_sub(args.kill_after).min(args.ttl);
    (since + term_after, last)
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
    if args.once_per.is_some_and(|period| period.is_zero()) {
        return Err(Failure::Usage("--once-per must be longer than 0s".to_owned()));
    }
    let is_offset = |path: &&str| args.aligned == Some(Duration::ZERO) && parse_duration(path).is_ok();
    if let Some(offset) = args.path.as_deref().filter(is_offset) {
        return Err(Failure::Usage(format!("{offset} would be the lock's path: write --aligned={offset}")));
    }
    if args.aligned.is_some() && args.aligned >= args.once_per {
        return Err(Failure::Usage("the offset of --aligned must be shorter than --once-per".to_owned()));
    }
    let renewals = args.ttl / RENEWALS_A_TTL * (RENEWALS_A_TTL - 1);
    let longest = last_of(args).saturating_sub(renewals);
    if args.kill_after > longest {
        let longest = format_duration(Duration::from_millis(u64::try_from(longest.as_millis()).unwrap_or(u64::MAX)));
        return Err(Failure::Usage(format!(
            "--kill-after is too long for this --ttl and --delay: set it to {longest} at most, or the command could \
             outlive its lock"
        )));
    }
    Ok(())
}

/// Runs the command unless `--once-per` skips it, and records a successful run for that option.
fn run_if_due(connection: &mut Connection, args: &LockArgs, claim: &Claim, grant: Grant) -> Result<Outcome, Failure> {
    let Some(period) = args.once_per else { return run_under(connection, args, claim, grant) };
    let Some(began) = once::begin(connection, &claim.path, period, args.aligned)? else { return Ok(Outcome::Skipped) };
    let outcome = run_under(connection, args, claim, grant)?;
    if matches!(&outcome, Outcome::Ran(end) if end.status == 0)
        && let Err(error) = once::record(connection, claim, began)
    {
        say(&format!(
            "the command succeeded, but that was not recorded in {}, so it may run again: {error}",
            claim.path
        ));
    }
    Ok(outcome)
}

fn run_under(connection: &mut Connection, args: &LockArgs, claim: &Claim, grant: Grant) -> Result<Outcome, Failure> {
    let env = [
        ("HOLDFAST_LOCK_PATH", claim.path.clone()),
        ("HOLDFAST_LOCK_NAMESPACE", args.namespace.clone()),
        ("HOLDFAST_LOCK_ID", claim.id.clone()),
        ("HOLDFAST_LOCK_FENCE", grant.fence.to_string()),
    ];
    let env = env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let program = Program { line: &args.run, env: &env, user: None, is_main: true, kill_after: args.kill_after };
    if now() >= limits(args, grant.since).0 {
        return Err(Failure::Lost(format!("the lock on {} expired before the command could start", claim.path)));
    }
    thread::scope(|scope| {
        // Dropping these two ends the thread that renews, before the scope waits for it.
        let mut supervisor = Supervisor::new()?;
        let (_keep_renewing, stop) = bounded(0);
        supervisor.start(&program, Some(limits(args, grant.since)))?;
        let renewals = supervisor.mailbox();
        scope.spawn(move || renew(connection, claim.clone(), args.ttl, grant.since, &renewals, &stop));
        supervise(&mut supervisor, args, &claim.path, grant)
    })
}

/// Renews a lock that was granted at `since`, until it is lost or the sender of `stop` is dropped.
fn renew(
    connection: &mut Connection,
    mut claim: Claim,
    ttl: Duration,
    since: Instant,
    renewals: &Mailbox<Renewal>,
    stop: &Receiver<()>,
) {
    let mut next = since + ttl / RENEWALS_A_TTL;
    // The timeout does not count system suspend, so it is short and the clock decides.
    while stop.recv_timeout(next.since(now()).min(MARGIN_MAX)) == Err(RecvTimeoutError::Timeout) {
        let sent = now();
        if sent < next {
            continue;
        }
        connection.reload();
        claim.set_scope(connection.scope());
        let answer = claim.renew(connection.client());
        next = sent + ttl / RENEWALS_A_TTL;
        if answer.is_err() {
            connection.try_next_server();
            next = now() + RETRY;
        }
        let is_lost = answer.as_ref().is_err_and(says_lost);
        let answer = answer.map_err(Failure::Call);
        let answer = if is_lost { answer } else { answer.map_err(|failure| connection.explained(failure)) };
        if !renewals.send((sent, answer)) || is_lost {
            return;
        }
    }
}

/// Moves the command's deadlines with each renewal, until the command has ended.
fn supervise(
    supervisor: &mut Supervisor<Renewal>,
    args: &LockArgs,
    path: &str,
    grant: Grant,
) -> Result<Outcome, Failure> {
    let mut gone = limits(args, grant.since).1;
    let mut problem = "no answer".to_owned();
    let mut is_lost = false;
    loop {
        match supervisor.next(None) {
            Ok(Event::Ended(_)) if is_lost => return Ok(Outcome::Lost),
            Ok(Event::Ended(_)) if now() >= gone => {
                // This process stalled, and cannot tell whether the command ended in time or the guard killed it.
                say(&format!("the lock on {path} expired while this process was paused"));
                return Ok(Outcome::Lost);
            }
            Ok(Event::Ended(end)) => return Ok(Outcome::Ran(end)),
            Err(failure) if is_lost => {
                say(&failure.to_string());
                return Ok(Outcome::Lost);
            }
            Err(failure) => return Err(failure),
            Ok(_) if is_lost => {}
            Ok(Event::Overdue) => {
                is_lost = true;
                say(&format!("the lock on {path} was not renewed in time ({problem}): ending the command"));
            }
            Ok(Event::Message((sent, Ok(())))) => {
                gone = limits(args, sent).1;
                "no answer".clone_into(&mut problem);
                supervisor.set_deadlines(limits(args, sent));
            }
            Ok(Event::Message((_, Err(Failure::Call(error))))) if says_lost(&error) => {
                is_lost = true;
                supervisor.set_deadlines((now(), gone.min(now() + args.kill_after)));
                say(&format!("the lock on {path} is lost ({}): ending the command", Failure::Call(error)));
            }
            Ok(Event::Message((_, Err(failure)))) => problem = failure.to_string(),
            Ok(Event::Signal(_) | Event::Timeout) => {}
        }
    }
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
            once_per: None,
            aligned: None,
            owner: None,
            kill_after: Duration::from_secs(kill_after),
            path: None,
            run: Vec::new(),
        }
    }

    // R8.2: gone before ttl + delay, asked before that, and never asked after the deadline.
    #[test]
    fn term_and_kill_deadlines_precede_the_end_of_the_lock_delay() {
        let since = Instant::from_nanos(7);
        for (ttl, delay, kill_after, term_after, gone) in
            [(15, 15, 5, 15_000, 29_000), (10, 0, 2, 7_000, 9_000), (10, 2, 4, 7_000, 11_000), (2, 1, 1, 1_800, 2_800)]
        {
            let (ask, end) = limits(&args(ttl, delay, kill_after), since);
            let millis = |at: Instant| at.since(since).as_millis();
            assert_eq!((millis(ask), millis(end)), (term_after, gone), "{ttl} {delay} {kill_after}");
            assert_eq!(check_times(&args(ttl, delay, kill_after)), Ok(()));
        }
    }

    #[test]
    fn timings_too_short_for_renewals_are_refused() {
        for (ttl, delay, kill_after, longest) in [(10, 0, 3, "2.333s"), (2, 0, 5, "466ms"), (2, 1, 2, "1.466s")] {
            let Err(Failure::Usage(text)) = check_times(&args(ttl, delay, kill_after)) else {
                panic!("{ttl} {delay} {kill_after}")
            };
            assert!(text.contains(&format!("{longest} at most")), "{text}");
        }
        assert!(check_times(&args(0, 10, 0)).is_err());
    }

    #[test]
    fn leader_and_connection_errors_are_temporary() {
        let refused = |text: &str| Failure::Call(client::Error::answered(text));
        assert!(is_temporary(&refused("rpc error: No cluster leader")));
        assert!(is_temporary(&Failure::Call(client::Error::Broken("reset".to_owned()))));
        assert!(!is_temporary(&refused("Permission denied")));
        assert!(!is_temporary(&Failure::Usage("wrong".to_owned())));
    }
}
