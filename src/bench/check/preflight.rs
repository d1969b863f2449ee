//! Checks before the load that the token and the servers allow the calls of `bench check`. Without them, a run whose
//! writes are all refused would find no violation and succeed.

use std::time::Duration;

use crate::bench::args::CheckLoad;
use crate::bench::check::holders::{self, Claim};
use crate::bench::check::worker::Worker;
use crate::client::{self, Settings};
use crate::console::{Failure, log_line};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::var::Variable;
use crate::wire::class::{ErrorKind, PERMISSION_DENIED};
use crate::wire::methods::{self};

/// The TTL of the locks unless `--lock-ttl` is given: the default of `locks.min_ttl`.
const DEFAULT_LOCK_TTL: Duration = Duration::from_secs(10);
/// The longest TTL that servers accept.
const LOCK_TTL_MAX: Duration = Duration::from_secs(24 * 3600);

/// Returns whether a call was refused for lack of a permission.
pub(crate) fn is_denied(error: &client::Error) -> bool {
    error.kind() == ErrorKind::Denied
}

fn lacks(capability: &str) -> String {
    format!(
        "the token lacks the capability \"{capability}\" for the variables bench/check/* in the namespace default, \
         where bench check needs \"read\", \"write\" and \"destroy\""
    )
}

fn denied(capability: &str) -> Failure {
    Failure::Other(format!("{}: {PERMISSION_DENIED}", lacks(capability)))
}

/// Checks that a worker can read.
///
/// # Errors
/// Fails if the read does.
pub(crate) fn may_read(worker: &Worker) -> Result<(), Failure> {
    match worker.read(&worker.shared.folder) {
        Ok(_) => Ok(()),
        Err(error) if is_denied(&error) => Err(denied("read")),
        Err(error) => Err(Failure::Other(format!("before the beginning: {error}"))),
    }
}

/// Checks that the token may write and delete, and returns the TTL for the locks. Other errors are left for the load to
/// record: the cluster may already be suffering a fault.
///
/// # Errors
/// Fails if the token may not write, or the servers do not accept `--lock-ttl`.
pub(crate) fn may_write(worker: &Worker, params: &CheckLoad, notes: &mut Vec<String>) -> Result<Duration, Failure> {
    let absent = || Variable { path: worker.shared.folder.clone(), ..Variable::default() };
    // Servers check the permission before they reject a variable without items, so nothing is written.
    if worker.apply("set", absent()).is_err_and(|error| is_denied(&error)) {
        return Err(denied("write"));
    }
    if worker.apply("delete", absent()).is_err_and(|error| is_denied(&error)) {
        let note = format!("{}: the variables of this run stay", lacks("destroy"));
        log_line(&note);
        notes.push(note);
    }
    let mut ttl = params.lock_ttl.unwrap_or(DEFAULT_LOCK_TTL);
    if params.holders == 0 {
        return Ok(ttl);
    }
    if ttl.is_zero() {
        return Err(Failure::Usage("--lock-ttl must be above 0".to_owned()));
    }
    let claim = Claim::new(&holders::path(&worker.shared.folder, 0), String::new());
    loop {
        match claim.send_acquire(worker, ttl).err().filter(|error| error.kind() == ErrorKind::InvalidTtl) {
            Some(_) if params.lock_ttl.is_none() && ttl < LOCK_TTL_MAX => ttl = (ttl * 2).min(LOCK_TTL_MAX),
            Some(error) => return Err(Failure::Usage(format!("--lock-ttl: {}", Failure::Call(error)))),
            None => {
                // If the release fails, the lock expires and the holders start later.
                let _ = claim.send_release(worker);
                return Ok(ttl);
            }
        }
    }
}

/// Returns a note if the cluster has more servers than the run has addresses.
pub(crate) fn unlisted_servers(worker: &Worker, settings: &Settings) -> Option<String> {
    let query = QueryOptions { allow_stale: true, ..worker.shared.query.clone() };
    let peers: Vec<String> = worker.caller.invoke(methods::StatusPeers, &GenericRequest { query }).ok()?;
    let (servers, given) = (peers.len(), settings.addresses().len());
    (given < servers)
        .then(|| format!("the cluster has {servers} servers, but --address names {given}: name all to check each"))
}
