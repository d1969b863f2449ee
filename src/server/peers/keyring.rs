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
use crate::api::operator::recovery_key::Replacement;
use crate::api::outcome::{Finish, Resolved};
use crate::api::var::encryption::VariableCipher;
use crate::base::id::CallId;
use crate::base::time::{Instant, WallTime};
use crate::consensus::Resolution;
use crate::server::context::Next;
use crate::state::{ApplyResult, State};
use crate::wire::entry::Command;
use crate::wire::entry::key::RootKey;
use crate::wire::msgpack::Bytes;

use super::FreshKey;
use super::key_files::KeyFiles;
use crate::server::context::consensus_queue::OwnProposal;

/// Time after which a key rotation that has not finished fails.
const KEY_WAIT: Duration = Duration::from_secs(30);

/// The key ring's state machine.
#[derive(Default)]
pub(in crate::server) struct KeyManager {
    pub(in crate::server) files: KeyFiles,
    rotation: Option<KeyRotation>,
    actions: VecDeque<KeyringAction>,
}

/// A key rotation in progress.
struct KeyRotation {
    call: CallId,
    finish: Finish,
    deadline: Instant,
    /// The recovery key that the new key's entry stores too.
    replacement: Option<Replacement>,
    /// The new key, once it is on disk and being added to the log.
    fresh: Option<(Arc<Signer>, Arc<VariableCipher>)>,
}

/// The parts of the server's state that the key ring reads.
pub(in crate::server) struct KeyringContext<'a> {
    pub(in crate::server) wall: WallTime,
    /// The replicated state, which lists the keys.
    pub(in crate::server) state: &'a State,
    pub(in crate::server) leads: bool,
    /// Whether keys must be copied to other servers.
    pub(in crate::server) is_shared: bool,
    /// The signing key in use.
    pub(in crate::server) signer: Option<&'a Signer>,
}

/// An action that the key ring asks the server to perform.
pub(in crate::server) enum KeyringAction {
    /// Generate a key, or load those on disk.
    Load { key_id: Option<String>, fresh: bool },
    /// Store this key on enough servers, then add it to the log.
    Spread(FreshKey),
    /// Fetch the keys that the log names and this server lacks.
    FetchMissing,
    /// Sign and encrypt with these keys.
    Use(Arc<Signer>, Arc<VariableCipher>),
    /// Start serving the calls that need keys, since the newest are in use.
    Serve,
    /// Fail the call that asked for a key, if it still waits.
    Refuse(CallId, Next),
    /// Answer the call that asked for a key, if it still waits.
    Finish(CallId, Finish, Resolved),
    /// Log this line.
    Log(Level, String),
}

impl KeyManager {
    /// Starts from the state with which the process starts.
    pub(in crate::server) fn new(state: &State) -> KeyManager {
        KeyManager { files: KeyFiles::new(state), ..KeyManager::default() }
    }

    /// Returns the deadline of the rotation in progress, or the time of the next correction of the key files.
    pub(in crate::server) fn next(&self) -> Option<Instant> {
        self.rotation.as_ref().map(|making| making.deadline).into_iter().chain(self.files.next()).min()
    }

    /// Returns the next action.
    pub(in crate::server) fn poll_action(&mut self) -> Option<KeyringAction> {
        self.actions.pop_front()
    }

    /// Starts a rotation for a call. Returns `false` if one is already in progress.
    pub(in crate::server) fn make(
        &mut self,
        now: Instant,
        call: CallId,
        finish: Finish,
        replacement: Option<Replacement>,
    ) -> bool {
        if self.rotation.is_some() {
            return false;
        }
        self.rotation = Some(KeyRotation { call, finish, deadline: now + KEY_WAIT, replacement, fresh: None });
        self.actions.push_back(KeyringAction::Load { key_id: None, fresh: true });
        true
    }

    /// Handles keys that were loaded or generated on disk.
    ///
    /// A key that the log does not name yet is added to it before it is used. A key that the log names is used at once,
    /// unless a newer one is in use.
    pub(in crate::server) fn on_keys(
        &mut self,
        cx: &KeyringContext<'_>,
        signer: Arc<Signer>,
        cipher: Arc<VariableCipher>,
    ) {
        if self.files.is_removed(cx.state, signer.key_id()) {
            // The key was removed while it was being loaded, and must not be taken for a new one.
            return self.actions.push_back(KeyringAction::FetchMissing);
        }
        let place = |id: &str| cx.state.signing_keys().iter().position(|key| key.key_id == id);
        let known = place(signer.key_id());
        let (key_id, create_time) = (signer.key_id().to_owned(), cx.wall.unix_nanos());
        if known.is_none()
            && let Some(making) = self.rotation.as_mut().filter(|making| making.fresh.is_none())
        {
            // A plain rotation takes over an unfinished full one, whose key may then be removed like any other.
            let is_full = making.finish == Finish::KeyringRotate { full: true };
            let rekey = is_full || cx.state.rows_to_reencrypt() > 0;
            let public_key = Bytes(signer.public_key().to_vec());
            let key = RootKey { key_id: key_id.clone(), public_key, create_time, rekey };
            let command = match making.replacement.as_ref().map(|new| new.command(key.clone(), &cipher)) {
                None => Command::RootKeyAdd(key),
                Some(Ok(command)) => command,
                Some(Err(error)) => return self.on_no_key(&error.to_string()),
            };
            making.fresh = Some((signer, cipher));
            let internal = OwnProposal::NewKey;
            return self.actions.push_back(KeyringAction::Spread(FreshKey { key_id, command, internal, keys: None }));
        }
        if known.is_none() {
            if cx.is_shared && !cx.leads {
                return;
            }
            let public_key = signer.public_key().to_vec();
            let command = Command::SigningKeyAdd { key_id: key_id.clone(), public_key, create_time };
            let fresh = FreshKey { key_id, command, internal: OwnProposal::Other, keys: Some((signer, cipher)) };
            return self.actions.push_back(KeyringAction::Spread(fresh));
        }
        // The result of an earlier load may arrive after a newer key is in use.
        let held = cx.signer.and_then(|held| place(held.key_id()));
        if known >= held {
            self.actions.push_back(KeyringAction::Use(signer, cipher));
        }
        self.actions.push_back(KeyringAction::Serve);
    }

    /// Puts the newest shared key to use on a new leader, first generating or fetching it if necessary.
    pub(in crate::server) fn use_shared(&mut self, cx: &KeyringContext<'_>) {
        self.actions.push_back(match cx.state.signing_keys().last() {
            None => KeyringAction::Load { key_id: None, fresh: false },
            Some(newest) if cx.signer.is_some_and(|signer| signer.key_id() == newest.key_id) => KeyringAction::Serve,
            Some(_) => KeyringAction::FetchMissing,
        });
    }

    /// Fails the rotation because the new key could not be written to disk.
    pub(in crate::server) fn on_no_key(&mut self, error: &str) {
        if let Some(making) = self.rotation.take_if(|making| making.fresh.is_none()) {
            let failure = Next::fail(format!("cannot make a new key: {error}"));
            self.actions.push_back(KeyringAction::Refuse(making.call, failure));
        }
    }

    /// Finishes the rotation once the entry that adds the new key is resolved.
    pub(in crate::server) fn on_settled(&mut self, resolution: Resolution) {
        let Some(KeyRotation { call, finish, fresh, .. }) = self.rotation.take() else { return };
        let failure = match resolution {
            Resolution::Applied { index, result } => {
                if let Some((signer, cipher)) = fresh.filter(|_| result == ApplyResult::Done) {
                    let text = format!("new key in use: key_id={} index={index}", signer.key_id());
                    self.actions.extend([KeyringAction::Log(Level::Info, text), KeyringAction::Use(signer, cipher)]);
                }
                return self.actions.push_back(KeyringAction::Finish(call, finish, Resolved { index, result }));
            }
            Resolution::NotLeader => Next::no_leader(),
            Resolution::Rejected(kind, text) => Next::refuse(kind, text),
            Resolution::Unknown => Next::leadership_lost(),
        };
        self.actions.push_back(KeyringAction::Refuse(call, failure));
    }

    /// Fails the rotation in progress if its deadline has passed.
    pub(in crate::server) fn on_due(&mut self, now: Instant) {
        if let Some(making) = self.rotation.take_if(|making| making.deadline <= now) {
            self.actions.push_back(KeyringAction::Refuse(making.call, Next::fail("a new key was not made in time")));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(keys: &mut KeyManager) -> Vec<&'static str> {
        let name = |action| match action {
            KeyringAction::Load { fresh: true, .. } => "make",
            KeyringAction::Load { .. } => "load",
            KeyringAction::Spread(_) => "spread",
            KeyringAction::FetchMissing => "look anew",
            KeyringAction::Use(..) => "use",
            KeyringAction::Serve => "serve",
            KeyringAction::Refuse(..) => "refuse",
            KeyringAction::Finish(..) => "finish",
            KeyringAction::Log(..) => "say",
        };
        std::iter::from_fn(|| keys.poll_action()).map(name).collect()
    }

    #[test]
    fn keys_are_created_one_at_a_time_and_the_caller_gets_a_reply() {
        let rotate = Finish::KeyringRotate { full: false };
        let applied = Resolution::Applied { index: crate::base::id::Index(7), result: ApplyResult::Done };
        type End = Box<dyn Fn(&mut KeyManager)>;
        let ends: [(End, &str); 4] = [
            (Box::new(|keys| keys.on_no_key("the disk is full")), "refuse"),
            (Box::new(|keys| keys.on_due(Instant::ZERO + KEY_WAIT)), "refuse"),
            (Box::new(|keys| keys.on_settled(Resolution::Unknown)), "refuse"),
            (Box::new(move |keys| keys.on_settled(applied.clone())), "finish"),
        ];
        let mut keys = KeyManager::default();
        for (end, expected) in ends {
            assert!(keys.make(Instant::ZERO, CallId(1), rotate.clone(), None));
            assert!(!keys.make(Instant::ZERO, CallId(2), rotate.clone(), None), "one at a time");
            assert_eq!(names(&mut keys), ["make"]);
            keys.on_due(Instant::ZERO);
            assert!(keys.next().is_some() && names(&mut keys).is_empty());
            end(&mut keys);
            assert_eq!((names(&mut keys), keys.next()), (vec![expected], None));
        }
    }
}
