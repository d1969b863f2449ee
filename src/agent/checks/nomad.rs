//! Hides and removes those of Nomad's instances whose token has ended.
//!
//! Nomad registers an instance again only if `agent/services` lacks it, and deregisters only what that list has.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Checks, Instance};
use crate::base::time::Instant;
use crate::wire::body::registration::token_digest;

/// The start of the IDs of Nomad's instances.
const ID_START: &str = "_nomad-";
/// Time for which an instance that the servers refuse is kept.
const HIDDEN_FOR: Duration = Duration::from_secs(3600);

impl Checks {
    /// Returns the time at which to remove an instance, if `agent/services` hides it.
    pub(in crate::agent) fn hidden_until(&self, instance: &Instance) -> Option<Instant> {
        self.unwanted_at.get(&instance.definition.program()?.id).copied()
    }

    /// Hides those among the instances that the servers refuse, and no others.
    pub(super) fn hide_refused(&mut self, now: Instant, refused: &BTreeSet<String>) {
        self.unwanted_at.retain(|id, at| refused.contains(id) || *at <= now);
        for id in refused.iter().filter(|id| id.starts_with(ID_START)) {
            self.unwanted_at.entry(id.clone()).or_insert(now + HIDDEN_FOR);
        }
    }

    /// Removes the instances of a token that has logged out. Nomad's deregistration may come later, and then miss them.
    pub(in crate::agent) fn on_logout(&mut self, now: Instant, token: &str) {
        let (programs, digest) =
            (self.instances.iter().filter_map(|one| one.definition.program()), token_digest(token));
        let ended = programs.filter(|it| it.id.starts_with(ID_START) && token_digest(&it.token.0) == digest);
        self.unwanted_at.extend(ended.map(|it| (it.id.clone(), now)));
        self.update_due();
    }

    /// Forgets the instances that are gone, so that a new one with the same ID is not hidden.
    pub(super) fn forget_removed(&mut self) {
        self.unwanted_at.retain(|id, _| self.index.key_of(id).is_some());
    }
}
