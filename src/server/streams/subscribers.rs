//! Delivers new events to subscribers, and ends the subscriptions that have lost their permission or their state.

use std::collections::BTreeSet;

use crate::api::Ctx;
use crate::api::auth::access::permission_keys;
use crate::api::event::{is_persistent, still_allowed};
use crate::base::metric::Id;
use crate::base::slab::Key;
use crate::state::State;
use crate::state::watch::{Touched, WatchKey};

use super::context::StreamContext;
use super::events;
use super::{SUBSCRIPTION_CLOSED, ServedStream, ServedStreams, StreamKind};

/// Maximum number of subscribers notified in one step, so that the writer and other clients are served in between.
const NOTIFIED_A_STEP: usize = 256;

/// The progress of notifying subscribers of new events.
#[derive(Default)]
pub(super) struct NotifyRound {
    waiting: std::vec::IntoIter<Key>,
    /// Whether more events have arrived since the round began, so that another round is needed.
    again: bool,
}

impl ServedStreams {
    /// Returns whether any subscriber has yet to be notified of new events.
    pub(in crate::server) fn has_pending_notifications(&self) -> bool {
        self.notifying.waiting.len() > 0 || self.notifying.again
    }

    /// Schedules a round that notifies every subscriber of new events in the buffer.
    pub(in crate::server) fn notify_subscribers(&mut self) {
        self.notifying.again |= !self.by_key.is_empty();
    }

    /// Notifies the next batch of subscribers.
    pub(in crate::server) fn notify_batch(&mut self, cx: &mut StreamContext<'_>) {
        if self.notifying.waiting.len() == 0 && std::mem::take(&mut self.notifying.again) {
            self.notifying.waiting = self.by_key.keys().into_iter();
        }
        for _ in 0..NOTIFIED_A_STEP {
            let Some(key) = self.notifying.waiting.next() else { return };
            if matches!(self.by_key.get(key), Some(ServedStream { kind: StreamKind::Events { .. }, .. })) {
                self.pump(cx, key);
            }
        }
    }

    /// Closes the subscriptions to the state that the entry at `index` replaced, so that their clients resubscribe.
    /// Persistent ones, and those that began on the new state, continue after a gap for the events that they cannot get.
    pub(in crate::server) fn close_subscribers(&mut self, cx: &mut StreamContext<'_>, index: u64) {
        let end = self.events.end();
        for key in self.by_key.keys() {
            let Some(served) = self.by_key.get_mut(key) else { continue };
            let StreamKind::Events { filter, since, position, seen, .. } = &mut served.kind else { continue };
            let is_outdated = *since < index;
            if is_outdated && !is_persistent(filter.topics.iter().map(|(topic, _)| topic)) {
                self.close_subscription(cx, key, SUBSCRIPTION_CLOSED);
                continue;
            }
            // Index 0 asks for the oldest buffered events, so nothing is missing unless some were read already.
            let wanted = u64::try_from(filter.index).ok().filter(|wanted| *wanted > 0 || *seen > 0);
            let missing = wanted.map(|wanted| wanted.max(*seen + 1)).filter(|from| *from <= index);
            let missing = if is_outdated { Some(index.min(*seen + 1)) } else { missing };
            (*position, *seen) = (end, index);
            if let Some(from) = missing {
                cx.outputs.metrics.count(Id::EventsGap);
                served.unsent.push_back((events::gap_message(from, index), 0));
                self.pump(cx, key);
            }
        }
    }

    /// Rechecks the subscriptions whose permissions depend on something that has changed.
    pub(in crate::server) fn recheck_subscribers(
        &mut self,
        cx: &mut StreamContext<'_>,
        state: &State,
        ctx: &Ctx,
        touched: &Touched,
    ) {
        let changed: BTreeSet<WatchKey> = touched.keys.iter().chain(&touched.names).copied().collect();
        let concerned = self.by_key.iter().filter(|(_, served)| match &served.kind {
            StreamKind::Events { filter, .. } => {
                touched.everything || filter.permission_keys.iter().any(|key| changed.contains(key))
            }
            _ => false,
        });
        for key in concerned.map(|(key, _)| key).collect::<Vec<_>>() {
            self.recheck_subscriber(cx, key, state, ctx);
        }
    }

    /// Closes a subscription with an error if its caller has lost the permission for its events (R1.103), and otherwise
    /// notes what that permission now depends on.
    pub(in crate::server) fn recheck_subscriber(
        &mut self,
        cx: &mut StreamContext<'_>,
        key: Key,
        state: &State,
        ctx: &Ctx,
    ) {
        let Some(ServedStream { kind: StreamKind::Events { filter, .. }, .. }) = self.by_key.get_mut(key) else {
            return;
        };
        match still_allowed(filter, state, ctx) {
            Ok(()) => filter.permission_keys = permission_keys(&filter.auth_token, state, ctx),
            Err(why) => self.close_subscription(cx, key, &why),
        }
    }

    pub(super) fn close_subscription(&mut self, cx: &mut StreamContext<'_>, key: Key, why: &str) {
        // A reader that is behind first gets the queued messages, then the error.
        self.send_last(cx, key, events::error_message(why, 500));
    }

    /// Returns the number of event subscribers.
    pub(in crate::server) fn subscribers(&self) -> usize {
        self.by_key.iter().filter(|(_, served)| matches!(served.kind, StreamKind::Events { .. })).count()
    }
}
