//! Finds the primary among the hosts of the URL, and keeps all connections of the process on that one server.
//!
//! libpq's non-blocking interface waits for a silent host for ever, so it is given one address at a time. When a new
//! connection reaches another server than the earlier ones, those end at once. Otherwise each of them would have to
//! time out in turn after a failover.

use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use log::info;

use super::super::libpq::{Connection, Error, Instance};
use super::url::{Host, Url};
use crate::edge::sys::panics::lock;

/// Time limit for connecting to one of several addresses, unless the URL sets `connect_timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The server that was last accepted for a URL.
#[derive(Clone)]
struct Primary {
    /// Position in the URL's list of hosts.
    host: usize,
    address: Option<IpAddr>,
    /// Start time of the server, which tells servers apart even behind one address.
    started: String,
    instance: Arc<Instance>,
}

/// Returns the primary of each URL. A server has one URL.
fn primaries() -> MutexGuard<'static, BTreeMap<String, Primary>> {
    static PRIMARIES: Mutex<BTreeMap<String, Primary>> = Mutex::new(BTreeMap::new());
    lock(&PRIMARIES)
}

/// One address to connect to.
pub(super) struct Target {
    conninfo: String,
    /// Time limit for connecting, and for each statement that sets the connection up.
    pub(super) timeout: Duration,
}

impl Target {
    /// Opens a connection, which is neither checked nor set up.
    pub(super) fn dial(&self) -> Result<Connection, Error> {
        let silent = || Error::Unreached(format!("no answer within {:?}", self.timeout));
        Connection::dial(&self.conninfo, self.timeout)?.ok_or_else(silent)
    }
}

/// Returns the first connection that `open` makes and accepts, starting at the last known primary.
///
/// `single_timeout` limits connecting if there is only one address, and `silence_max` is TCP's limit afterwards.
/// The URL's own limits take precedence.
///
/// # Errors
/// No host was accepted. The message has the reason for each.
pub(super) fn search(
    text: &str,
    single_timeout: Duration,
    silence_max: Duration,
    mut open: impl FnMut(&Target) -> Result<Connection, Error>,
) -> Result<Connection, Error> {
    let url = Url::parse(text)?;
    let last = primaries().get(text).cloned();
    let first = last.as_ref().map_or(0, |last| last.host + usize::from(last.instance.is_suspect()));
    let mut failures = Vec::new();
    for (nth, host) in url.hosts.iter().enumerate().cycle().skip(first).take(url.hosts.len()) {
        let mut addresses = addresses(host).unwrap_or_else(|why| {
            failures.push((host.label(), why));
            Vec::new()
        });
        if let Some(last) = &last {
            addresses.sort_by_key(|address| (*address == last.address) == last.instance.is_suspect());
        }
        let is_only = url.hosts.len() == 1 && addresses.len() == 1;
        let timeout = url.connect_timeout().unwrap_or(if is_only {
            single_timeout.max(CONNECT_TIMEOUT)
        } else {
            CONNECT_TIMEOUT
        });
        for address in addresses {
            let target = Target { conninfo: url.conninfo(host, address, silence_max), timeout };
            let opened = open(&target).and_then(|mut connection| {
                let started = connection.run_script("SELECT pg_postmaster_start_time()", timeout)?.text(0, 0);
                connection.attach(adopt(text, Primary { host: nth, address, started, instance: Arc::default() }, host));
                Ok(connection)
            });
            match opened {
                Ok(connection) => return Ok(connection),
                Err(why) => failures.push((host.label(), why)),
            }
        }
    }
    Err(summary(&failures))
}

/// Returns how many hosts `url` lists.
pub(in crate::edge) fn count(url: &str) -> usize {
    Url::parse(url).map_or(0, |url| url.hosts.len())
}

/// Resolves a host name. `None` leaves the address to libpq, which is enough if there is only one.
fn addresses(host: &Host) -> Result<Vec<Option<IpAddr>>, Error> {
    if !host.address.is_empty() || host.name.is_empty() || host.name.starts_with(['/', '@']) {
        return Ok(vec![None]);
    }
    let found = (host.name.as_str(), 0).to_socket_addrs().map_err(|why| Error::Unreached(why.to_string()))?;
    let mut all: Vec<_> = found.map(|address| Some(address.ip())).collect();
    all.dedup();
    Ok(if all.len() > 1 { all } else { vec![None] })
}

/// Records `found` as the primary of `url`, and ends the connections to any other.
fn adopt(url: &str, mut found: Primary, host: &Host) -> Arc<Instance> {
    let mut primaries = primaries();
    match primaries.get(url) {
        Some(last) if last.started == found.started => found.instance = Arc::clone(&last.instance),
        Some(last) => {
            info!("the database has restarted or failed over: primary=\"{}\"", host.label());
            last.instance.replace();
        }
        None => {}
    }
    let instance = Arc::clone(&found.instance);
    instance.set_suspect(false);
    primaries.insert(url.to_owned(), found);
    instance
}

/// Combines the failures of all hosts. A permanent refusal keeps its code; anything else means that nothing was sent.
fn summary(failures: &[(String, Error)]) -> Error {
    let refusal = failures.iter().find_map(|(host, why)| match why {
        Error::Refused { code, text } if why.is_permanent() => {
            Some(Error::Refused { code: code.clone(), text: format!("{host}: {text}") })
        }
        _ => None,
    });
    let reasons: Vec<String> = failures.iter().map(|(host, why)| format!("{host}: {why}")).collect();
    refusal.unwrap_or_else(|| Error::Unreached(reasons.join("; ")))
}
