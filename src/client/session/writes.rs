//! Makes the writes of a handle, each in a session in which no earlier write holds back its acknowledgement.
//!
//! A session acknowledges results only below its oldest unanswered write, and the servers store a limited amount of
//! them. A write that waits for a lock, or that is so slow that the session has filled, therefore has its session to
//! itself until it ends. Later writes use spare sessions, which are opened on demand and closed when idle.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Instant;

use crate::client::error::{Class, Error, Place};
use crate::client::pauses::Pauses;
use crate::client::retry::{CallKind, Failed};
use crate::client::stamp::stamped;
use crate::wire::body::query::{WriteMeta, route_fields};
use crate::wire::class::{says_session_is_full, says_session_is_outdated};
use crate::wire::methods::acquires_lock;
use crate::wire::msgpack::Msg;

use super::{Session, SessionCore, nameless};

/// The result of a write under one sequence number.
enum Attempt {
    /// The result for the caller.
    Ended(Result<Vec<u8>, Error>),
    /// The session ended before any byte of the write was sent.
    Unsent,
    /// The write was refused with this error, and never will be applied, because the session is full.
    Full(Error),
}

impl Session {
    pub(in crate::client) fn spares(&self) -> MutexGuard<'_, Vec<Arc<SessionCore>>> {
        self.spares.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the first session that takes new writes, adding a spare one if necessary. It may not be open yet.
    fn available(&self) -> Result<Arc<SessionCore>, Error> {
        if !self.core.sequences().is_reserved() {
            return Ok(Arc::clone(&self.core));
        }
        let mut spares = self.spares();
        if let Some(spare) = spares.iter().find(|spare| !spare.sequences().is_reserved()) {
            return Ok(Arc::clone(spare));
        }
        let SessionCore { client, options, seen, .. } = &*self.core;
        let spare = Arc::new(SessionCore::new(client.clone(), options.clone(), Arc::clone(seen), true));
        // The keep-alive thread plans its first renewal before the session is open.
        spare.times().ttl = self.core.times().ttl;
        client.core.keeper.keep(&spare)?;
        spares.push(Arc::clone(&spare));
        Ok(spare)
    }

    /// Makes a write, opening a session if necessary.
    pub(super) fn write(&self, method: &str, body: &[u8], deadline: Instant) -> Result<Vec<u8>, Error> {
        let may_wait = acquires_lock(method) && route_fields(body, 0).is_ok_and(|fields| fields.wait_time > 0);
        let mut pauses = Pauses::default();
        loop {
            let core = self.available()?;
            core.ensure_open(deadline)?;
            let begun = core.sequences().begin(may_wait);
            match begun.map(|(session, sequence)| core.write_as(Place { session, sequence }, method, body, deadline)) {
                Some(Attempt::Ended(answer)) => return answer,
                Some(Attempt::Full(error)) if !pauses.wait(deadline) => return Err(error),
                _ if Instant::now() >= deadline => return Err(Error::Deadline { sent: false }),
                _ => {}
            }
        }
    }
}

impl SessionCore {
    /// Sends a write, and retries it with the same sequence number until it is answered.
    fn write_as(&self, place: Place, method: &str, body: &[u8], deadline: Instant) -> Attempt {
        let Place { session, sequence } = place;
        let mut sent = None;
        let mut is_nameless = false;
        let (mut lowest, mut may_be_done) = (sequence, false);
        let answer = loop {
            let answer = self.client.core.perform(method, CallKind::Repeatable, deadline, &mut || {
                let stamp = self.sequences().stamp(session, sequence)?;
                lowest = stamp.acknowledged_below;
                let stamped = stamped(body, &stamp);
                is_nameless = stamped.is_none();
                sent = stamped.is_some().then(Instant::now).or(sent);
                stamped
            });
            let Err(failed) = answer else { break answer };
            may_be_done |= failed.may_be_done;
            // An unknown outcome that is never queried would keep the session full for ever.
            if !(is_full(&failed.error) && self.sequences().free_slot(session, lowest)) {
                break Err(Failed { may_be_done, ..failed });
            }
        };
        match (answer, sent) {
            (Ok(reply), sent) => {
                self.renewed(sent.unwrap_or_else(Instant::now));
                if let Ok(meta) = WriteMeta::from_bytes(&reply) {
                    self.seen.fetch_max(meta.index, Ordering::Relaxed);
                }
                self.sequences().settle(session, sequence);
                Attempt::Ended(Ok(reply))
            }
            (Err(_), None) => {
                self.sequences().settle(session, sequence);
                if is_nameless { Attempt::Ended(Err(nameless())) } else { Attempt::Unsent }
            }
            (Err(Failed { error, may_be_done: false }), Some(_)) if is_full(&error) => {
                let mut sequences = self.sequences();
                sequences.settle(session, sequence);
                sequences.reserve_for_oldest(session);
                Attempt::Full(error)
            }
            (Err(Failed { error: Error::Answered { text, .. }, .. }), Some(_)) if says_session_is_outdated(&text) => {
                let mut sequences = self.sequences();
                sequences.settle(session, sequence);
                sequences.end(session);
                Attempt::Unsent
            }
            (Err(failed), Some(_)) => Attempt::Ended(Err(self.record_failure(place, failed))),
        }
    }

    /// Records the failure of a write, and returns the error for its caller.
    fn record_failure(&self, place: Place, failed: Failed) -> Error {
        let mut sequences = self.sequences();
        let is_over = failed.error.class() == Class::SessionExpired;
        if is_over {
            sequences.end(place.session);
        }
        // An earlier attempt may have been applied before the session ended (R2.28).
        if is_over || failed.may_be_done {
            sequences.mark_unknown(place.session, place.sequence);
            drop(sequences);
            let cause = Box::new(failed.error);
            return self.client.count_unknown(Error::OutcomeUnknown { place: Some(place), cause });
        }
        sequences.settle(place.session, place.sequence);
        failed.error
    }
}

fn is_full(error: &Error) -> bool {
    matches!(error, Error::Answered { text, .. } if says_session_is_full(text))
}
