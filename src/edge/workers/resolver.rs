//! Resolves host names for dials and health checks, without blocking the caller.
//!
//! The system's resolver blocks and has only its own timeouts. Each name that is being resolved therefore has a thread,
//! which all requests for that name share, so that a stalled lookup delays no other name. Nothing is cached: a later
//! request resolves again (R8.19).

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use crate::base::service::SERVICES_PER_NODE_MAX;
use crate::edge::sys::panics::lock;

/// Maximum number of names that are being resolved, and so of threads. Each service of a node may have its own name.
const NAMES_MAX: usize = SERVICES_PER_NODE_MAX;
/// Stack of a thread. While DNS hangs there is one for each name, and each counts towards `RLIMIT_AS` in full.
pub(in crate::edge) const STACK_BYTES: usize = 256 * 1024;

/// The addresses of a name, or the reason why it has none.
pub(in crate::edge) type Addresses = Result<Vec<SocketAddr>, String>;
/// A blocking lookup of a name. In its result, port 0 stands for the port of each request.
pub(in crate::edge) type Lookup = fn(&str) -> Addresses;

/// A request that waits for a lookup.
struct Request {
    ticket: u64,
    port: u16,
    /// Time after which the result is no longer needed.
    deadline: Instant,
}

/// The lookups that are under way.
#[derive(Clone)]
pub(in crate::edge) struct Resolver {
    lookup: Lookup,
    reply: Arc<dyn Fn(u64, Addresses) + Send + Sync>,
    /// The requests for each name that has a thread. The caller limits the number of those that have not expired.
    waiting: Arc<Mutex<BTreeMap<String, Vec<Request>>>>,
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl Resolver {
    /// Creates a resolver whose threads pass the ticket and the result of each request to `reply`.
    pub(in crate::edge) fn new(lookup: Lookup, reply: impl Fn(u64, Addresses) + Send + Sync + 'static) -> Resolver {
        Resolver { lookup, reply: Arc::new(reply), waiting: Arc::default() }
    }

    /// Requests the addresses of a name. There is no reply if the lookup outlasts `timeout`.
    ///
    /// # Errors
    /// Too many names are being resolved, or a thread cannot be spawned.
    pub(in crate::edge) fn resolve(&self, ticket: u64, name: &str, port: u16, timeout: Duration) -> Result<(), String> {
        self.resolve_by((self.lookup, STACK_BYTES), ticket, name, port, timeout)
    }

    /// Like [`Resolver::resolve`], with another lookup and the size of its stack.
    pub(in crate::edge) fn resolve_by(
        &self,
        (lookup, stack_bytes): (impl FnOnce(&str) -> Addresses + Send + 'static, usize),
        ticket: u64,
        name: &str,
        port: u16,
        timeout: Duration,
    ) -> Result<(), String> {
        let mut waiting = lock(&self.waiting);
        if !waiting.contains_key(name) {
            if waiting.len() >= NAMES_MAX {
                return Err("too many names wait to be resolved".to_owned());
            }
            let (resolver, name) = (self.clone(), name.to_owned());
            let thread = thread::Builder::new().name("resolver".to_owned()).stack_size(stack_bytes);
            let spawned = thread.spawn(move || resolver.reply_all(&name, &lookup(&name)));
            spawned.map_err(|error| format!("cannot start a thread: {error}"))?;
        }
        let (requests, now) = (waiting.entry(name.to_owned()).or_default(), Instant::now());
        requests.retain(|request| now < request.deadline);
        requests.push(Request { ticket, port, deadline: now + timeout });
        Ok(())
    }

    /// Replies to the requests that still wait for a name.
    fn reply_all(&self, name: &str, found: &Addresses) {
        let requests = lock(&self.waiting).remove(name);
        for request in requests.into_iter().flatten().filter(|request| Instant::now() < request.deadline) {
            let mut result = found.clone();
            result
                .iter_mut()
                .flatten()
                .filter(|address| address.port() == 0)
                .for_each(|address| address.set_port(request.port));
            (self.reply)(request.ticket, result);
        }
    }
}

/// Looks a name up with the system's resolver.
pub(in crate::edge) fn system_lookup(name: &str) -> Addresses {
    let addresses: Vec<SocketAddr> = (name, 0).to_socket_addrs().map_err(|error| go_error_text(&error))?.collect();
    if addresses.is_empty() { Err("no such host".to_owned()) } else { Ok(addresses) }
}

/// Translates a resolver error into the wording of Go's `net` package.
fn go_error_text(error: &io::Error) -> String {
    let text = error.to_string();
    let none = ["Name or service not known", "No address associated", "Name does not resolve", "nodename nor servname"];
    if none.iter().any(|known| text.contains(known)) {
        "no such host".to_owned()
    } else if text.contains("Temporary failure") || text.contains("Try again") {
        "server misbehaving".to_owned()
    } else {
        text.strip_prefix("failed to lookup address information: ").unwrap_or(&text).to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A timeout that no test reaches.
    const LONG: Duration = Duration::from_secs(60);

    fn resolve(host: &str, timeout: Duration) -> Option<Addresses> {
        let (sender, results) = crossbeam_channel::unbounded();
        Resolver::new(system_lookup, move |ticket, result| drop(sender.send((ticket, result))))
            .resolve(7, host, 4647, timeout)
            .unwrap();
        let (ticket, result) = results.recv_timeout(LONG).ok()?;
        assert_eq!(ticket, 7);
        Some(result)
    }

    #[test]
    fn requests_for_one_name_share_a_lookup_and_keep_their_ports() {
        static STALL: Mutex<()> = Mutex::new(());
        let lookup: Lookup = |_| STALL.lock().map(|_| vec![([127, 0, 0, 1], 0).into()]).map_err(|_| String::new());
        let (sender, results) = crossbeam_channel::unbounded();
        let resolver =
            Resolver::new(lookup, move |ticket, result| sender.send((ticket, result.unwrap()[0].port())).unwrap());
        let stall = STALL.lock().unwrap();
        for (ticket, port, timeout) in [(1, 81, LONG), (2, 82, Duration::ZERO), (3, 83, LONG)] {
            resolver.resolve(ticket, "a", port, timeout).unwrap();
        }
        assert_eq!(resolver.waiting.lock().unwrap()["a"].len(), 2, "the expired request is dropped");
        drop(stall);
        assert_eq!([(); 2].map(|()| results.recv_timeout(LONG).unwrap()), [(1, 81), (3, 83)]);
    }

    // R8.19
    #[test]
    fn names_are_resolved_only_before_their_deadline() {
        let found = resolve("localhost", LONG).unwrap().unwrap();
        assert!(!found.is_empty() && found.iter().all(|address| address.ip().is_loopback() && address.port() == 4647));
        assert!(resolve("localhost", Duration::ZERO).is_none());
        // A label of 64 bytes is no name: no server is asked for it.
        assert!(resolve(&"x".repeat(64), LONG).unwrap().is_err());
    }

    #[test]
    fn resolver_error_texts_match_go() {
        let wrapped = |text: &str| io::Error::other(format!("failed to lookup address information: {text}"));
        for (text, wanted) in [
            ("Name or service not known", "no such host"),
            ("No address associated with hostname", "no such host"),
            ("Temporary failure in name resolution", "server misbehaving"),
            ("Memory allocation failure", "Memory allocation failure"),
        ] {
            assert_eq!(go_error_text(&wrapped(text)), wanted);
        }
    }
}
