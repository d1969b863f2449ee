//! The key ring of this server: which key signs and seals, and a new one when operators ask.
//!
//! A fresh key is on disk first, then in the log, then in use: whatever is lost in between, no variable is under a key
//! that is not there.
//!
//! **Invariant:** what is sealed with is the newest key of the log, or the one that will be it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::identity::Signer;
use crate::api::outcome::{Finish, Resolved};
use crate::api::seal::Sealer;
use crate::base::id::CallId;
use crate::base::time::{Instant, WallTime};
use crate::consensus::Resolution;
use crate::state::{ApplyResult, State};
use crate::wire::class::{LEADERSHIP_LOST, NO_LEADER};
use crate::wire::entry::Command;
use crate::wire::entry::key::RootKey;
use crate::wire::msgpack::Bytes;

use super::peers::Fresh;
use super::writing::Internal;

/// Whoever asked for a key hears by then.
const KEY_WAIT: Duration = Duration::from_secs(30);

/// What is going on with keys.
#[derive(Default)]
pub(super) struct Keys {
    making: Option<Making>,
    acts: VecDeque<Act>,
}

/// A key that was asked for.
struct Making {
    call: CallId,
    finish: Finish,
    deadline: Instant,
    /// It is on disk, and on its way into the log.
    fresh: Option<(Arc<Signer>, Arc<Sealer>)>,
}

/// What is true while keys are seen to.
pub(super) struct Facts<'a> {
    pub(super) wall: WallTime,
    /// The log names the keys in it.
    pub(super) state: &'a State,
    /// This server.
    pub(super) replica: u64,
    pub(super) leads: bool,
    /// Keys are to be on other servers too.
    pub(super) is_shared: bool,
    /// What is signed and sealed with now.
    pub(super) signer: Option<&'a Signer>,
    pub(super) sealer: Option<&'a Sealer>,
}

/// What the owner is to do.
pub(super) enum Act {
    /// Have a key made, or those on disk loaded.
    Load { key_id: Option<String>, fresh: bool },
    /// Put this on enough disks, then into the log.
    Spread(Fresh),
    /// Ask for keys that the log names and that are not here.
    LookAnew,
    /// Sign and seal with these.
    Use(Arc<Signer>, Arc<Sealer>),
    /// The newest keys are in use: what needs them can be served.
    Serve,
    /// Put all variables under the newest key.
    Reseal,
    /// The same, when this server leads: it was left half done.
    ResumeResealing,
    /// Whoever asked for a key gets an error, if they still wait.
    Refuse(CallId, String),
    /// Or the answer.
    Finish(CallId, Finish, Resolved),
    /// Tell the log.
    Say(Level, String),
}

impl Keys {
    /// When something is due.
    pub(super) fn next(&self) -> Option<Instant> {
        self.making.as_ref().map(|making| making.deadline)
    }

    /// The next thing to do.
    pub(super) fn poll_act(&mut self) -> Option<Act> {
        self.acts.pop_front()
    }

    /// Keyring.Rotate: one at a time. False when a key is being made already.
    pub(super) fn make(&mut self, now: Instant, call: CallId, finish: Finish) -> bool {
        if self.making.is_some() {
            return false;
        }
        self.making = Some(Making { call, finish, deadline: now + KEY_WAIT, fresh: None });
        self.acts.push_back(Act::Load { key_id: None, fresh: true });
        true
    }

    /// Keys are on disk. A fresh one goes into the log before it is used; of others the newest is used at once, and is
    /// made known unless it is.
    pub(super) fn on_keys(&mut self, facts: &Facts<'_>, signer: Arc<Signer>, sealer: Arc<Sealer>) {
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
        // An answer to an earlier question may come after a newer key is in use.
        let held = facts.signer.and_then(|held| place(held.key_id()));
        let is_newest = known >= held;
        if is_newest {
            self.acts.push_back(Act::Use(signer, Arc::clone(&sealer)));
        }
        self.acts.push_back(Act::Serve);
        self.resume_resealing(facts, if is_newest { Some(&sealer) } else { facts.sealer });
    }

    /// A fresh key goes into the log once enough servers have it; `keys` are taken into use then.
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

    /// A leader that shares its keys takes them into use as soon as they are here.
    pub(super) fn use_shared(&mut self, facts: &Facts<'_>) {
        self.acts.push_back(match facts.state.signing_keys().last() {
            None => Act::Load { key_id: None, fresh: false },
            Some(newest) if facts.signer.is_some_and(|signer| signer.key_id() == newest.key_id) => Act::Serve,
            Some(_) => Act::LookAnew,
        });
    }

    /// A fresh key could not be put on disk.
    pub(super) fn on_no_key(&mut self, error: &str) {
        if let Some(making) = self.making.take_if(|making| making.fresh.is_none()) {
            self.acts.push_back(Act::Refuse(making.call, format!("cannot make a new key: {error}")));
        }
    }

    /// What became of a fresh key in the log.
    pub(super) fn on_settled(&mut self, resolution: Resolution) {
        let Some(Making { call, finish, fresh, .. }) = self.making.take() else { return };
        let text = match resolution {
            Resolution::Applied { index, result } => {
                if let Some((signer, sealer)) = fresh.filter(|_| result == ApplyResult::Done) {
                    let text = format!("new key in use: key_id={} index={index}", signer.key_id());
                    self.acts.extend([Act::Say(Level::Info, text), Act::Use(signer, sealer)]);
                }
                // Whether somebody still waits for the answer or not.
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

    /// A deadline of these may be due.
    pub(super) fn on_due(&mut self, now: Instant) {
        if let Some(making) = self.making.take_if(|making| making.deadline <= now) {
            self.acts.push_back(Act::Refuse(making.call, "a new key was not made in time".to_owned()));
        }
    }

    /// Goes on with what another leader, or this server before it was started again, has left half done.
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
