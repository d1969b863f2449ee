//! Fetches the keys of an auth method, on a thread of its own.

use std::time::{Duration, Instant};
use std::{io, thread};

use super::inbox::{InboxMessage, InboxSender};
use crate::api::acl::jwt::keys::KeySource;
use crate::base::service::Trust;
use crate::edge::kubernetes::api_server::ApiServer;
use crate::edge::node::{download, server_verifier, verifier_of};
use crate::wire::pem;

/// Time for a fetch, with its discovery and its redirects.
const FETCH_TIME: Duration = Duration::from_secs(5);

/// Starts a fetch that begins after `delay`. Its result arrives as [`InboxMessage::KeysFetched`].
///
/// # Errors
/// The thread cannot be spawned.
pub(in crate::edge) fn start(source: KeySource, delay: Duration, inbox: &InboxSender) -> io::Result<()> {
    let inbox = inbox.clone();
    let work = move || {
        thread::sleep(delay);
        let deadline = Instant::now() + FETCH_TIME;
        let verifier = || match &*source.authorities {
            "" => server_verifier(&Trust::System, None),
            given => {
                pem::certificates(given.as_bytes()).ok().and_then(verifier_of).ok_or("the CA is invalid".to_owned())
            }
        };
        let get = |url: &str| download(url, verifier, deadline);
        let result = match ApiServer::of_this_pod() {
            Some(server) => server.fetch_keys(&source, deadline, get),
            None => source.fetch(get),
        };
        inbox.tell(InboxMessage::KeysFetched(source, result))
    };
    thread::Builder::new().name("key-fetch".to_owned()).spawn(work).map(drop)
}
