//! The commands of a cluster that has its own CA: `init`, `join`, `leave`, `join-token`, `enrolment`, `ca` and `profile`.

pub(super) mod admin;
mod administrators;
mod agent_settings;
mod agents;
mod config_file;
pub(super) mod init;
pub(super) mod join;
pub(super) mod leave;
mod machine;
pub(super) mod machine_profile;
mod own_server;
pub(super) mod policies;
pub(super) mod profile;
pub(super) mod profile_use;
mod quorum;
mod rebuild;
mod resolver;
mod revoke;
pub(super) mod rotation;
mod unit;

use std::thread;
use std::time::{Duration, Instant};

use crate::cli::Failure;
use crate::server::io::{RenewalError, RenewalErrorKind};
use crate::state::enrolment::LIFETIMES;

pub(super) use self::machine::has_enrolled_server;

/// The warning about a cluster of two servers.
pub(super) const TWO_SERVERS: &str = "\
warning: two servers survive no failure, since both are needed for a majority; unless a third is starting, join one \
with an unused server token, or one from \"holdfast join-token --server\"";
/// Time limit for a machine to start, to join or to follow a new CA.
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Asks until there is a result, or until [`WAIT_MAX`] has passed.
pub(super) fn wait_for<T>(ask: impl FnMut() -> Option<T>) -> Option<T> {
    wait_within(WAIT_MAX, ask)
}

/// Asks until there is a result, or until `limit` has passed.
pub(super) fn wait_within<T>(limit: Duration, mut ask: impl FnMut() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    loop {
        match ask() {
            None if began.elapsed() < limit => thread::sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}

fn whole_seconds(time: Duration) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// Converts the value of `--certificate-lifetime`.
fn lifetime_secs(lifetime: Option<Duration>) -> Result<Option<i64>, Failure> {
    let seconds = lifetime.map(whole_seconds);
    if seconds.is_some_and(|seconds| !LIFETIMES.contains(&seconds)) {
        return Err(Failure::Usage("--certificate-lifetime must be between 5s and 366d".to_owned()));
    }
    Ok(seconds)
}

/// Adds the remedy to the error of a call to enrol or renew. `for_stranger` is that for a key or a CA that is refused.
fn explained(error: &RenewalError, for_stranger: &str) -> Failure {
    let text = crate::cli::output::clean(&error.text);
    match error.kind {
        RenewalErrorKind::Unreachable => Failure::Lost(format!(
            "no server can be reached: {text}; check that one runs, and that no firewall closes its port"
        )),
        RenewalErrorKind::Clock => {
            Failure::Other(format!("{text}; set the clock, for example with \"timedatectl set-ntp true\""))
        }
        RenewalErrorKind::Expired | RenewalErrorKind::MissingKey => {
            Failure::Other(format!("{text}; {}", error.kind.remedy().unwrap_or_default()))
        }
        RenewalErrorKind::Untrusted | RenewalErrorKind::NotEnrolled => {
            Failure::Other(format!("{text}; {for_stranger}"))
        }
        RenewalErrorKind::Failed => Failure::Other(format!("{text}; try again")),
        RenewalErrorKind::TooEarly | RenewalErrorKind::Refused => Failure::Other(text),
    }
}
