//! Resolves host names with the system's resolver, on separate threads because it blocks and has only its own timeouts.
//! Nothing is cached: each dial resolves again (R8.19).
//!
//! A request fails at once if too many are queued, and is skipped if its deadline has passed. It never blocks the event
//! loop.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::thread;

use crossbeam_channel::{Receiver, Sender, TrySendError};

use crate::base::time::{Clock, Instant};

use super::inbox::{InboxMessage, InboxSender};
use crate::edge::sys::clock::SystemClock;

/// Threads that ask the system. More than one, so that a name whose servers are silent holds up no other.
const THREADS: usize = 2;
/// Names that wait for a thread.
const WAITING_MAX: usize = 64;

/// A name to be resolved.
struct ResolveRequest {
    ticket: u64,
    host: String,
    port: u16,
    /// Time after which the answer is no longer needed.
    deadline: Instant,
}

/// Handle to the resolver threads. They end when this is dropped or, if blocked in a lookup, with the process.
#[derive(Debug)]
pub(in crate::edge) struct Resolver {
    questions: Sender<ResolveRequest>,
}

impl Resolver {
    /// Starts the threads.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub(in crate::edge) fn start(clock: SystemClock, post: &InboxSender) -> io::Result<Resolver> {
        let (questions, receiver) = crossbeam_channel::bounded(WAITING_MAX);
        for _ in 0..THREADS {
            let (receiver, post): (Receiver<ResolveRequest>, InboxSender) = (receiver.clone(), post.clone());
            thread::Builder::new().name("resolver".to_owned()).spawn(move || {
                for question in receiver {
                    let Some(told) = answer(question, clock.now()) else { continue };
                    if !post.tell(told) {
                        return;
                    }
                }
            })?;
        }
        Ok(Resolver { questions })
    }

    /// Queues a lookup, whose result is sent to the event loop as [`InboxMessage::Resolved`].
    ///
    /// # Errors
    /// Too many lookups are queued.
    pub(in crate::edge) fn ask(
        &self,
        ticket: u64,
        host: &str,
        port: u16,
        deadline: Instant,
    ) -> Result<(), &'static str> {
        let question = ResolveRequest { ticket, host: host.to_owned(), port, deadline };
        self.questions.try_send(question).map_err(|error| match error {
            TrySendError::Full(_) => "too many names wait to be resolved",
            TrySendError::Disconnected(_) => "the resolver has ended",
        })
    }
}

/// Resolves a name. Returns `None` if the deadline has already passed.
fn answer(question: ResolveRequest, now: Instant) -> Option<InboxMessage> {
    if now >= question.deadline {
        return None;
    }
    let found = (question.host.as_str(), question.port).to_socket_addrs();
    let result = match found.map(Iterator::collect::<Vec<SocketAddr>>) {
        Ok(addresses) if addresses.is_empty() => Err("no such host".to_owned()),
        Ok(addresses) => Ok(addresses),
        Err(error) => Err(go_error_text(&error)),
    };
    Some(InboxMessage::Resolved { ticket: question.ticket, result })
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
    use std::time::Duration;

    fn ask(host: &str, now: Instant) -> Option<Result<Vec<SocketAddr>, String>> {
        let deadline = Instant::ZERO + Duration::from_secs(1);
        let question = ResolveRequest { ticket: 7, host: host.to_owned(), port: 4647, deadline };
        answer(question, now).map(|told| match told {
            InboxMessage::Resolved { ticket: 7, result } => result,
            other => panic!("{other:?}"),
        })
    }

    // R8.19
    #[test]
    fn names_are_resolved_only_before_their_deadline() {
        let found = ask("localhost", Instant::ZERO).unwrap().unwrap();
        assert!(!found.is_empty() && found.iter().all(|address| address.ip().is_loopback() && address.port() == 4647));
        assert!(ask("localhost", Instant::ZERO + Duration::from_secs(1)).is_none());
        // A label of 64 bytes is no name: no server is asked for it.
        assert!(ask(&"x".repeat(64), Instant::ZERO).unwrap().is_err());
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
