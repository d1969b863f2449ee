//! Streams of events: told of what is new, and ended when their right to it is.

use crate::api::Ctx;
use crate::api::event::still_allowed;
use crate::base::slab::Key;
use crate::state::State;

use super::super::events;
use super::super::hands::Hands;
use super::{Kind, SUBSCRIPTION_CLOSED, Source, Sources};

/// Subscribers told in one step, so that whoever wrote is answered and others are served in between.
const TOLD_A_STEP: usize = 256;

/// Who is still to be told that there are new events.
#[derive(Default)]
pub(super) struct Telling {
    waiting: std::vec::IntoIter<Key>,
    /// More came since: all are told once more.
    again: bool,
}

impl Sources {
    /// Whether somebody is still to be told of events.
    pub(in crate::server) fn tells(&self) -> bool {
        self.telling.waiting.len() > 0 || self.telling.again
    }

    /// New events are in the buffer: every subscriber is to be told.
    pub(in crate::server) fn tell_subscribers(&mut self) {
        self.telling.again |= !self.by_key.is_empty();
    }

    /// Tells some of those that are still to be told.
    pub(in crate::server) fn step_telling(&mut self, h: &mut Hands<'_>) {
        if self.telling.waiting.len() == 0 && std::mem::take(&mut self.telling.again) {
            self.telling.waiting = self.by_key.keys().into_iter();
        }
        for _ in 0..TOLD_A_STEP {
            let Some(key) = self.telling.waiting.next() else { return };
            if matches!(self.by_key.get(key), Some(Source { kind: Kind::Events { .. }, .. })) {
                self.pump(h, key);
            }
        }
    }

    /// The state was replaced by the entry at `index`: whoever followed the old one begins again. Who has begun since
    /// then, before this was told, goes on.
    pub(in crate::server) fn close_subscribers(&mut self, h: &mut Hands<'_>, index: u64) {
        let end = self.events.end();
        for key in self.by_key.keys() {
            match self.by_key.get_mut(key).map(|source| &mut source.kind) {
                Some(Kind::Events { since, position, seen, .. }) if *since >= index => {
                    (*position, *seen) = (end, index)
                }
                Some(Kind::Events { .. }) => self.close_subscription(h, key, SUBSCRIPTION_CLOSED),
                _ => {}
            }
        }
    }

    /// Who lost the right to its events is told so (R1.103).
    pub(in crate::server) fn recheck_subscribers(&mut self, h: &mut Hands<'_>, state: &State, ctx: &Ctx) {
        let lost: Vec<(Key, String)> = (self.by_key.iter())
            .filter_map(|(key, source)| match &source.kind {
                Kind::Events { filter, .. } => still_allowed(filter, state, ctx).err().map(|why| (key, why)),
                _ => None,
            })
            .collect();
        for (key, why) in lost {
            self.close_subscription(h, key, &why);
        }
    }

    pub(super) fn close_subscription(&mut self, h: &mut Hands<'_>, key: Key, why: &str) {
        if let Some(source) = self.by_key.get_mut(key) {
            // A reader that is behind gets what is on its way, and then the end of it.
            source.unsent.push_back((events::error_message(why, 500), 0));
        }
        self.end_after_sending(h, key);
    }

    /// Streams that subscribe to events.
    pub(in crate::server) fn subscribers(&self) -> usize {
        self.by_key.iter().filter(|(_, source)| matches!(source.kind, Kind::Events { .. })).count()
    }
}
