//! This server's key ring: selects the signing and encryption keys, and rotates them on an operator's request.
//!
//! A new key is written to disk first, then added to the log, and only then used. Whichever step fails, no variable is
//! encrypted under a key that does not exist.
//!
//! **Invariant:** the encryption key in use is the newest key in the log, or the one that is about to be.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::auth::identity::Signer;
use crate::api::outcome::{Finish, Resolved};
use crate::api::var::encryption::Sealer;
use crate::base::id::CallId;
use crate::base::time::{Instant, WallTime};
use crate::consensus::Resolution;
use crate::state::{ApplyResult, State};
use crate::wire::class::{LEADERSHIP_LOST, NO_LEADER};
use crate::wire::entry::Command;
use crate::wire::entry::key::RootKey;
use crate::wire::msgpack::Bytes;

use super::Fresh;
use crate::server::context::writing::Internal;

/// Time after which a key rotation that has not finished fails.
const KEY_WAIT: Duration = Duration::from_secs(30);

/// The key ring's state machine.
#[derive(Default)]
pub(in crate::server) struct Keys {
    making: Option<Making>,
    acts: VecDeque<Act>,
}

/// A key rotation in progress.
struct Making {
    call: CallId,
    finish: Finish,
    deadline: Instant,
    /// The new key, once it is on disk and being added to the log.
    fresh: Option<(Arc<Signer>, Arc<Sealer>)>,
}

/// The parts of the server's state that the key ring reads.
pub(in crate::server) struct Facts<'a> {
    pub(in crate::server) wall: WallTime,
    /// The replicated state, which lists the keys.
    pub(in crate::server) state: &'a State,
    /// This server's replica ID.
    pub(in crate::server) replica: u64,
    pub(in crate::server) leads: bool,
    /// Whether keys must be copied to other servers.
    pub(in crate::server) is_shared: bool,
    /// The signing key in use; `sealer` has the encryption keys in use.
    pub(in crate::server) signer: Option<&'a Signer>,
    pub(in crate::server) sealer: Option<&'a Sealer>,
}

/// An action that the key ring asks the server to perform.
pub(in crate::server) enum Act {
    /// Generate a key, or load those on disk.
    Load { key_id: Option<String>, fresh: bool },
    /// Store this key on enough servers, then add it to the log.
    Spread(Fresh),
    /// Fetch the keys that the log names and this server lacks.
    LookAnew,
    /// Sign and encrypt with these keys.
    Use(Arc<Signer>, Arc<Sealer>),
    /// Start serving the calls that need keys, since the newest are in use.
    Serve,
    /// Re-encrypt all variables under the newest key.
    Reseal,
    /// Resume an unfinished re-encryption, if this server leads.
    ResumeResealing,
    /// Fail the call that asked for a key, if it still waits.
    Refuse(CallId, String),
    /// Answer the call that asked for a key, if it still waits.
    Finish(CallId, Finish, Resolved),
    /// Log this line.
    Say(Level, String),
}

impl Keys {
    /// Returns the deadline of the rotation in progress.
    pub(in crate::server) fn next(&self) -> Option<Instant> {
        self.making.as_ref().map(|making| making.deadline)
    }

    /// Returns the next action.
    pub(in crate::server) fn poll_act(&mut self) -> Option<Act> {
        self.acts.pop_front()
    }

    /// Starts a rotation for `Keyring.Rotate`. Returns `false` if one is already in progress.
    pub(in crate::server) fn make(&mut self, now: Instant, call: CallId, finish: Finish) -> bool {
        if self.making.is_some() {
            return false;
        }
        self.making = Some(Making { call, finish, deadline: now + KEY_WAIT, fresh: None });
        self.acts.push_back(Act::Load { key_id: None, fresh: true });
        true
    }

    /// Handles keys that were loaded or generated on disk.
    ///
    /// A key that the log does not name yet is added to it before it is used. A key that the log names is used at once,
    /// unless a newer one is in use.
    pub(in crate::server) fn on_keys(&mut self, facts: &Facts<'_>, signer: Arc<Signer>, sealer: Arc<Sealer>) {
        let place = |id: &str| facts.state.signing_keys().iter().position(|key| key.key_id == id);
        let known = place(signer.key_id());
        let (key_id, create_time) = (signer.key_id().to_owned(), facts.wall.unix_nanos());
        if known.is_none()
            && let Some(making) = self.making.as_mut().filter(|making| making.fresh.is_none())
        {
            let rekey = making.finish == Finish::KeyringRotate { full: true };
            let public_key = Bytes(signer.public_key().to_vec());
            let key = RootKey { key_id: key_id.clone(), public_key, create_time, rekey };
            making.fresh = Some((signer, sealer));
            return self.spread(facts, key_id, Command::RootKeyAdd(key), Internal::NewKey, None);
        }
        if known.is_none() {
            if facts.is_shared && !facts.leads {
                return;
            }
            let public_key = signer.public_key().to_vec();
            let command = Command::SigningKeyAdd { key_id: key_id.clone(), public_key, create_time };
            self.spread(facts, key_id, command, Internal::Other, Some((signer, sealer)));
            return self.resume_resealing(facts, facts.sealer);
        }
        // The result of an earlier load may arrive after a newer key is in use.
        let held = facts.signer.and_then(|held| place(held.key_id()));
        let is_newest = known >= held;
        if is_newest {
            self.acts.push_back(Act::Use(signer, Arc::clone(&sealer)));
        }
        self.acts.push_back(Act::Serve);
        self.resume_resealing(facts, if is_newest { Some(&sealer) } else { facts.sealer });
    }

    /// Asks for a new key to be added to the log once enough servers have it. `keys` are put to use then.
    fn spread(
        &mut self,
        facts: &Facts<'_>,
        key_id: String,
        command: Command,
        internal: Internal,
        keys: Option<(Arc<Signer>, Arc<Sealer>)>,
    ) {
        self.acts.push_back(Act::Spread(Fresh { replica: facts.replica, key_id, command, internal, keys }));
    }

    /// Puts the newest shared key to use on a new leader, first generating or fetching it if necessary.
    pub(in crate::server) fn use_shared(&mut self, facts: &Facts<'_>) {
        self.acts.push_back(match facts.state.signing_keys().last() {
            None => Act::Load { key_id: None, fresh: false },
            Some(newest) if facts.signer.is_some_and(|signer| signer.key_id() == newest.key_id) => Act::Serve,
            Some(_) => Act::LookAnew,
        });
    }

    /// Fails the rotation because the new key could not be written to disk.
    pub(in crate::server) fn on_no_key(&mut self, error: &str) {
        if let Some(making) = self.making.take_if(|making| making.fresh.is_none()) {
            self.acts.push_back(Act::Refuse(making.call, format!("cannot make a new key: {error}")));
        }
    }

    /// Finishes the rotation once the entry that adds the new key is resolved.
    pub(in crate::server) fn on_settled(&mut self, resolution: Resolution) {
        let Some(Making { call, finish, fresh, .. }) = self.making.take() else { return };
        let text = match resolution {
            Resolution::Applied { index, result } => {
                if let Some((signer, sealer)) = fresh.filter(|_| result == ApplyResult::Done) {
                    let text = format!("new key in use: key_id={} index={index}", signer.key_id());
                    self.acts.extend([Act::Say(Level::Info, text), Act::Use(signer, sealer)]);
                }
                // Re-encrypt even if the caller no longer waits.
                if finish == (Finish::KeyringRotate { full: true }) {
                    self.acts.push_back(Act::Reseal);
                }
                return self.acts.push_back(Act::Finish(call, finish, Resolved { index, result }));
            }
            Resolution::NotLeader => NO_LEADER.to_owned(),
            Resolution::Rejected(text) => text,
            Resolution::Unknown => LEADERSHIP_LOST.to_owned(),
        };
        self.acts.push_back(Act::Refuse(call, text));
    }

    /// Fails the rotation in progress if its deadline has passed.
    pub(in crate::server) fn on_due(&mut self, now: Instant) {
        if let Some(making) = self.making.take_if(|making| making.deadline <= now) {
            self.acts.push_back(Act::Refuse(making.call, "a new key was not made in time".to_owned()));
        }
    }

    /// Resumes a re-encryption left unfinished by another leader, or by this server before a restart.
    fn resume_resealing(&mut self, facts: &Facts<'_>, sealer: Option<&Sealer>) {
        let Some(newest) = facts.state.signing_keys().last().filter(|key| key.rekey) else { return };
        let is_used = sealer.is_some_and(|sealer| **sealer.active_id() == *newest.key_id);
        if is_used && !facts.state.vars_not_under(&newest.key_id, 1).is_empty() {
            self.acts.push_back(Act::ResumeResealing);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(keys: &mut Keys) -> Vec<&'static str> {
        let name = |act| match act {
            Act::Load { fresh: true, .. } => "make",
            Act::Load { .. } => "load",
            Act::Spread(_) => "spread",
            Act::LookAnew => "look anew",
            Act::Use(..) => "use",
            Act::Serve => "serve",
            Act::Reseal | Act::ResumeResealing => "reseal",
            Act::Refuse(..) => "refuse",
            Act::Finish(..) => "finish",
            Act::Say(..) => "say",
        };
        std::iter::from_fn(|| keys.poll_act()).map(name).collect()
    }

    #[test]
    fn one_key_is_made_at_a_time_and_its_caller_always_hears() {
        let rotate = Finish::KeyringRotate { full: false };
        let applied = Resolution::Applied { index: crate::base::id::Index(7), result: ApplyResult::Done };
        type End = Box<dyn Fn(&mut Keys)>;
        let ends: [(End, &str); 4] = [
            (Box::new(|keys| keys.on_no_key("the disk is full")), "refuse"),
            (Box::new(|keys| keys.on_due(Instant::ZERO + KEY_WAIT)), "refuse"),
            (Box::new(|keys| keys.on_settled(Resolution::Unknown)), "refuse"),
            (Box::new(move |keys| keys.on_settled(applied.clone())), "finish"),
        ];
        let mut keys = Keys::default();
        for (end, told) in ends {
            assert!(keys.make(Instant::ZERO, CallId(1), rotate.clone()));
            assert!(!keys.make(Instant::ZERO, CallId(2), rotate.clone()), "one at a time");
            assert_eq!(names(&mut keys), ["make"]);
            keys.on_due(Instant::ZERO);
            assert!(keys.next().is_some() && names(&mut keys).is_empty());
            end(&mut keys);
            assert_eq!((names(&mut keys), keys.next()), (vec![told], None));
        }
    }
}
