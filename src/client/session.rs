//! Sessions, in which each write is carried out exactly once, however often its answer is lost.
//!
//! The session numbers each write. The client sends an unanswered write again with the same number, to any server,
//! until its deadline. The servers carry it out once and repeat the same answer. Many threads can write at once through
//! clones of the handle. A background thread of the client keeps the session alive. Rules: R2.22 to R2.30.

mod writes;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::client::error::{Class, Error, Place};
use crate::client::retry::{CallKind, Failed};
use crate::client::sequence::SequenceTracker;
use crate::client::stamp::with_min_index;
use crate::client::{Client, is_read, takes_stamp};
use crate::wire::body::query::{QueryOptions, WriteRequest};
use crate::wire::body::session::{
    SessionKey, SessionOpenRequest, SessionOutcomeReply, SessionOutcomeRequest, SessionReply, SessionRequest,
};
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;

/// Time limit for closing the session when its last handle is dropped.
const CLOSE_LIMIT: Duration = Duration::from_secs(1);
/// Number of renewals per TTL.
pub(crate) const RENEWALS_A_TTL: u32 = 3;
/// The TTL to assume if the server reports none.
const FALLBACK_TTL: Duration = Duration::from_secs(60);

/// Options for opening a session.
#[derive(Clone)]
pub struct SessionOptions {
    /// The name that operators see, at most 128 bytes long.
    pub name: String,
    /// Time for which the session lives without a renewal. Zero selects the servers' default.
    pub ttl: Duration,
    /// The region of the session and of its writes; `global` by default.
    pub region: String,
    /// The secret of the ACL token that opens the session. It is never printed.
    pub token: String,
}

impl Default for SessionOptions {
    fn default() -> SessionOptions {
        let (name, token) = (String::new(), String::new());
        SessionOptions { name, ttl: Duration::ZERO, region: "global".to_owned(), token }
    }
}

impl std::fmt::Debug for SessionOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SessionOptions")
            .field("name", &self.name)
            .field("ttl", &self.ttl)
            .field("region", &self.region)
            .finish_non_exhaustive()
    }
}

/// The outcome of a write, as the servers remember it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The write was carried out.
    Applied {
        /// The index of the write, or 0 if the servers no longer know it.
        index: u64,
    },
    /// The servers refused the write. Nothing changed.
    Refused {
        /// The index of the refusal.
        index: u64,
        /// The reason for the refusal.
        error: String,
    },
    /// The write had not been carried out at the time of the query. It may still be carried out while a copy of the
    /// request is in transit, but never after the session was closed or has expired.
    NotApplied,
    /// The client has acknowledged the write, normally because it received the answer, and the servers have forgotten
    /// the outcome.
    Acknowledged,
    /// The session has expired, and the servers have forgotten its outcomes.
    Expired,
}

/// A handle to a session. Clones share the session, which is closed when the last clone is dropped.
///
/// While a write waits for a lock, other writes go through a further session of the handle, so that neither delays the
/// other. Such a session is closed soon after its last write.
///
/// ```no_run
/// use holdfast::client::{Class, Client, SessionOptions, Settings};
/// use holdfast::wire::body::var::{Variable, VariablesApplyRequest, VariablesApplyResponse};
///
/// let client = Client::new(Settings::new("10.0.0.1:4647,10.0.0.2:4647"));
/// let session = client.session(SessionOptions { name: "billing".to_owned(), ..SessionOptions::default() })?;
/// let var = Variable { path: "app/db".to_owned(), ..Variable::default() };
/// let request = VariablesApplyRequest { op: "set".to_owned(), var: Some(var), ..VariablesApplyRequest::default() };
/// match session.call::<_, VariablesApplyResponse>("Variables.Apply", &request) {
///     Ok(reply) => println!("written once, at index {}", reply.meta.index),
///     Err(error) if error.is_outcome_unknown() => {
///         if let Some(place) = error.place() {
///             println!("{place}: {:?}", session.outcome(place)?);
///         }
///     }
///     Err(error) => println!("surely not written: {error}"),
/// }
/// # Ok::<(), holdfast::client::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Session {
    core: Arc<SessionCore>,
    /// The sessions that take the writes while `core` is reserved for a slow one.
    spares: Arc<Mutex<Vec<Arc<SessionCore>>>>,
}

/// The state that all handles of a session share.
#[derive(Debug)]
pub(crate) struct SessionCore {
    client: Client,
    options: SessionOptions,
    sequences: Mutex<SequenceTracker>,
    times: Mutex<Times>,
    /// Held while a session is opened, so that concurrent writers open only one.
    opening: Mutex<()>,
    /// Index of the last write that was answered in any session of the handle (R2.30).
    seen: Arc<AtomicU64>,
    /// Whether the session is closed rather than renewed when it is idle.
    is_spare: bool,
}

#[derive(Debug)]
struct Times {
    ttl: Duration,
    /// Send time of the last request that renewed the session.
    renewed: Instant,
}

impl Client {
    /// Opens a session.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::call`]. Servers that do not support sessions refuse the call.
    pub fn session(&self, options: SessionOptions) -> Result<Session, Error> {
        let core = Arc::new(SessionCore::new(self.clone(), options, Arc::default(), false));
        core.ensure_open(Instant::now() + self.core.settings.timeout)?;
        self.core.keeper.keep(&core)?;
        Ok(Session { core, spares: Arc::default() })
    }
}

impl Session {
    /// Returns the ID of the handle's main session. It changes when the session expires and a new one replaces it.
    pub fn id(&self) -> Option<u64> {
        self.core.sequences().current()
    }

    /// Returns the client that opened the session.
    pub fn client(&self) -> &Client {
        &self.core.client
    }

    /// Returns the index of the last write that was answered. Reads through this session see at least this index.
    pub fn seen(&self) -> u64 {
        self.core.seen.load(Ordering::Relaxed)
    }

    /// Calls `method` and waits for the reply, up to the time limit in the settings. A write is carried out exactly
    /// once.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::call`]. [`Error::OutcomeUnknown`] occurs only if the deadline passed or the
    /// session expired, and contains the write's session ID and sequence number.
    pub fn call<Q: Msg, R: Msg>(&self, method: &str, request: &Q) -> Result<R, Error> {
        self.call_within(method, request, self.core.client.core.settings.timeout)
    }

    /// Like [`Session::call`], but with its own time limit.
    ///
    /// # Errors
    /// Returns the same errors as [`Session::call`].
    pub fn call_within<Q: Msg, R: Msg>(&self, method: &str, request: &Q, limit: Duration) -> Result<R, Error> {
        let deadline = Instant::now() + limit;
        let body = request.to_bytes();
        let reply = if is_read(method) {
            let body = match self.seen() {
                0 => body,
                index => with_min_index(&body, index).ok_or_else(nameless)?,
            };
            self.core.client.call_bytes(method, body, limit)?
        } else if !takes_stamp(method) {
            // The method gets no sequence number, because its effect is not a single log entry. It runs at most once.
            self.core.client.call_bytes(method, body, limit)?
        } else {
            self.write(method, &body, deadline)?
        };
        R::from_bytes(&reply).map_err(|error| Error::Malformed(format!("{method}: {error}")))
    }

    /// Asks the servers for the outcome of a write whose outcome is unknown. The write may belong to this session or to
    /// an earlier one of this handle.
    ///
    /// Ask soon. When later writes have filled the session, after 4,096 at most, the client gives the write up, and the
    /// outcome is [`Outcome::Acknowledged`].
    ///
    /// # Errors
    /// Returns the same errors as [`Client::call`], and an error if the session never belonged to this handle.
    pub fn outcome(&self, place: Place) -> Result<Outcome, Error> {
        let found = self.find(place.session);
        let (core, key) =
            found.ok_or_else(|| Error::System(format!("session {} is none of this handle", place.session)))?;
        let options = &self.core.options;
        let request = SessionOutcomeRequest {
            id: place.session,
            key,
            sequence: place.sequence,
            query: QueryOptions {
                region: options.region.clone(),
                auth_token: options.token.clone(),
                ..QueryOptions::default()
            },
        };
        let client = &self.core.client;
        let deadline = Instant::now() + client.core.settings.timeout;
        let body = request.to_bytes();
        let reply =
            client.core.perform(methods::SessionOutcome::NAME, CallKind::Read, deadline, &mut || Some(body.clone()));
        let reply = match reply {
            Ok(reply) => {
                SessionOutcomeReply::from_bytes(&reply).map_err(|error| Error::Malformed(error.to_string()))?
            }
            Err(Failed { error, .. }) if error.class() == Class::SessionExpired => return Ok(Outcome::Expired),
            Err(failed) => return Err(failed.error),
        };
        let outcome = read_outcome(reply)?;
        if matches!(outcome, Outcome::Applied { .. } | Outcome::Refused { .. }) {
            core.sequences().settle(place.session, place.sequence);
        }
        Ok(outcome)
    }

    /// Returns the secret key of one of this handle's sessions in hexadecimal digits. `holdfast session outcome` needs
    /// the key to ask for the outcome of a write later.
    pub fn key_text(&self, session: u64) -> Option<String> {
        self.find(session).map(|(_, key)| key.to_hex())
    }

    /// Returns the state and the key of one of this handle's sessions.
    fn find(&self, session: u64) -> Option<(Arc<SessionCore>, SessionKey)> {
        let with_key = |core: &Arc<SessionCore>| core.sequences().key(session).map(|key| (Arc::clone(core), key));
        with_key(&self.core).or_else(|| self.spares().iter().find_map(with_key))
    }

    /// Closes the session, even if other handles to it exist. A later write opens a new session.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::call`].
    pub fn close(&self) -> Result<(), Error> {
        let (limit, spares) = (self.core.client.core.settings.timeout, self.spares().clone());
        let mut result = self.core.close(limit);
        for spare in spares {
            result = result.and(spare.close(limit));
        }
        result
    }
}

fn read_outcome(reply: SessionOutcomeReply) -> Result<Outcome, Error> {
    Ok(match reply.outcome.as_str() {
        "applied" => Outcome::Applied { index: reply.write_index },
        "refused" => Outcome::Refused { index: reply.write_index, error: reply.error },
        "not-applied" => Outcome::NotApplied,
        "acknowledged" => Outcome::Acknowledged,
        "expired" => Outcome::Expired,
        other => return Err(Error::Malformed(format!("an outcome is none: {other:?}"))),
    })
}

impl SessionCore {
    fn new(client: Client, options: SessionOptions, seen: Arc<AtomicU64>, is_spare: bool) -> SessionCore {
        let times = Mutex::new(Times { ttl: FALLBACK_TTL, renewed: Instant::now() });
        let sequences = Mutex::new(SequenceTracker::new());
        SessionCore { client, options, sequences, times, opening: Mutex::new(()), seen, is_spare }
    }

    fn sequences(&self) -> MutexGuard<'_, SequenceTracker> {
        self.sequences.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the time at which the next renewal is due.
    pub(crate) fn renewal_due(&self) -> Instant {
        let times = self.times();
        times.renewed + times.ttl / RENEWALS_A_TTL
    }

    fn renewed(&self, sent: Instant) {
        let mut times = self.times();
        times.renewed = times.renewed.max(sent);
    }

    fn write_request(&self) -> WriteRequest {
        let (region, auth_token) = (self.options.region.clone(), self.options.token.clone());
        WriteRequest { region, auth_token, ..WriteRequest::default() }
    }

    /// Opens a session unless one is open. A session that was not renewed within its TTL, for example because this
    /// process stalled, counts as ended, whatever the servers' clock says.
    fn ensure_open(&self, deadline: Instant) -> Result<(), Error> {
        let stands = || {
            let is_late = {
                let times = self.times();
                times.renewed.elapsed() >= times.ttl
            };
            let mut sequences = self.sequences();
            if let Some(id) = sequences.current().filter(|_| is_late) {
                sequences.end(id);
            }
            sequences.current().is_some()
        };
        if stands() {
            return Ok(());
        }
        let _one = self.opening.lock().unwrap_or_else(PoisonError::into_inner);
        if stands() {
            return Ok(());
        }
        let sent = Instant::now();
        let request = SessionOpenRequest {
            ttl: i64::try_from(self.options.ttl.as_nanos()).unwrap_or(i64::MAX),
            name: self.options.name.clone(),
            write: self.write_request(),
            ..SessionOpenRequest::default()
        };
        // If a reply is lost, the retry opens a second session and the first expires after its TTL.
        let reply = self.repeat(methods::SessionOpen::NAME, &request.to_bytes(), deadline)?;
        let reply = SessionReply::from_bytes(&reply).map_err(|error| Error::Malformed(error.to_string()))?;
        let ttl = u64::try_from(reply.ttl).ok().filter(|ttl| *ttl > 0).map_or(FALLBACK_TTL, Duration::from_nanos);
        *self.times() = Times { ttl, renewed: sent };
        self.seen.fetch_max(reply.meta.index, Ordering::Relaxed);
        self.sequences().open(reply.id, reply.key);
        Ok(())
    }

    fn repeat(&self, method: &str, body: &[u8], deadline: Instant) -> Result<Vec<u8>, Error> {
        let answer = self.client.core.perform(method, CallKind::Repeatable, deadline, &mut || Some(body.to_vec()));
        answer.map_err(|failed| failed.error)
    }

    /// Renews the session, or closes a spare one that is idle. The keep-alive thread calls this.
    pub(crate) fn keep_alive(&self) {
        let (sent, limit) = (Instant::now(), self.times().ttl / RENEWALS_A_TTL);
        let (id, key, method) = {
            let mut sequences = self.sequences();
            let Some(id) = sequences.current() else {
                drop(sequences);
                return self.renewed(sent);
            };
            let closes = self.is_spare && sequences.is_idle();
            if closes {
                sequences.end(id);
            }
            (
                id,
                sequences.key(id).unwrap_or_default(),
                if closes { methods::SessionClose::NAME } else { methods::SessionKeepAlive::NAME },
            )
        };
        let limit = limit.min(self.client.core.settings.timeout);
        match self.request(method, id, key, sent + limit) {
            Ok(_) => self.renewed(sent),
            Err(error) if error.class() == Class::SessionExpired => {
                log::warn!("session {id} has ended: it was not renewed in time");
                self.sequences().end(id);
            }
            Err(error) => log::info!("session {id} not renewed, trying again: {error}"),
        }
    }

    /// Closes connections that were idle for too long.
    pub(crate) fn sweep(&self) {
        self.client.core.pool.sweep();
    }

    fn request(&self, method: &str, id: u64, key: SessionKey, deadline: Instant) -> Result<Vec<u8>, Error> {
        self.repeat(method, &SessionRequest { id, key, write: self.write_request() }.to_bytes(), deadline)
    }

    fn close(&self, limit: Duration) -> Result<(), Error> {
        let (id, key) = {
            let mut sequences = self.sequences();
            let Some(id) = sequences.current() else { return Ok(()) };
            let key = sequences.key(id).unwrap_or_default();
            sequences.end(id);
            (id, key)
        };
        match self.request(methods::SessionClose::NAME, id, key, Instant::now() + limit) {
            Err(error) if error.class() != Class::SessionExpired => Err(error),
            _ => Ok(()),
        }
    }
}

impl Drop for SessionCore {
    fn drop(&mut self) {
        if let Err(error) = self.close(CLOSE_LIMIT) {
            log::debug!("session not closed, it ends after its TTL: {error}");
        }
        self.client.core.keeper.wake();
    }
}

fn nameless() -> Error {
    Error::System("the request's fields have no names: it cannot be made in a session".to_owned())
}
