//! The timers of served streams: heartbeats, batches of log lines, and timeouts of idle uploads and blocked readers.

use std::sync::Arc;

use crate::base::metric::Id;
use crate::base::slab::Key;
use crate::base::time::Instant;

use super::context::StreamContext;
use super::{
    EVENT_HEARTBEAT, MONITOR_BATCH, MONITOR_HEARTBEAT, SUBSCRIPTION_CLOSED, ServedStream, ServedStreams, StreamKind,
    lead,
};
use super::{events, monitor};
use crate::server::io::{LogLine, Output};

impl ServedStream {
    /// Returns the time at which the stream is ended unless its client reads more.
    pub(super) fn reader_deadline(&self) -> Option<Instant> {
        let blocked_until = self.http.as_ref().and_then(|http| http.blocked_until);
        blocked_until.into_iter().chain(self.download.as_ref().map(|download| download.deadline)).min()
    }
}

impl ServedStreams {
    pub(super) fn set_due(&mut self, key: Key, at: Option<Instant>) {
        if let Some(served) = self.by_key.get_mut(key) {
            served.due = at;
            self.set_timer(key);
        }
    }

    /// Sets a stream's timer to the earlier of its own deadline and the timeout of its blocked reader.
    pub(super) fn set_timer(&mut self, key: Key) {
        let Some(served) = self.by_key.get_mut(key) else { return };
        let at = served.due.into_iter().chain(served.reader_deadline()).min();
        if at == served.timer {
            return;
        }
        if let Some(old) = std::mem::replace(&mut served.timer, at) {
            self.timers.cancel(old, key);
        }
        if let Some(at) = at {
            self.timers.set(at, key);
        }
    }

    /// Handles one stream whose timer has expired. Returns `false` if there is none.
    pub(in crate::server) fn pop_due(&mut self, cx: &mut StreamContext<'_>) -> bool {
        let Some((_, key)) = self.timers.pop_due(cx.now) else { return false };
        self.on_due(cx, key);
        true
    }

    fn on_due(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        let Some(served) = self.by_key.get_mut(key) else { return };
        served.timer = None;
        if served.reader_deadline().is_some_and(|until| until <= cx.now) {
            return self.remove_stream(cx, key, None);
        }
        if served.due.is_none_or(|due| due > cx.now) {
            return self.set_timer(key);
        }
        if served.moving.is_some() {
            return self.continue_move(cx, key);
        }
        let is_behind = !served.unsent.is_empty() || served.http.as_ref().is_some_and(|http| !http.out.is_empty());
        let next = match &mut served.kind {
            StreamKind::Events { heartbeat_at, filter, position, seen, since } => {
                if *heartbeat_at <= cx.now {
                    *heartbeat_at = cx.now + EVENT_HEARTBEAT;
                    if lead(filter.index, cx.index.0) > 0 {
                        if !cx.is_leader {
                            // Another server may know more.
                            return self.close_subscription(cx, key, SUBSCRIPTION_CLOSED);
                        }
                        // The subscriber's index is from another cluster, or from one that has lost its state. It
                        // gets all events since it subscribed, including those that were passed over until now.
                        cx.outputs.metrics.count(Id::EventsGap);
                        let (start, gone) = self.events.begin(i64::try_from(*since + 1).unwrap_or(i64::MAX));
                        (filter.index, *position, *seen) = (0, start, gone.map_or(*since, |(_, to)| to));
                        served.unsent.push_back((events::gap_message(0, *seen), 0));
                    } else if !is_behind {
                        // A reader that is behind needs no heartbeat.
                        served.unsent.push_back((events::heartbeat_message(), 0));
                    }
                }
                Some(*heartbeat_at)
            }
            StreamKind::Monitor { options, lines, dropped, send_at, heartbeat_at } => {
                if is_behind {
                    *heartbeat_at = cx.now + MONITOR_HEARTBEAT;
                    *send_at = send_at.map(|_| cx.now + MONITOR_BATCH);
                } else if send_at.take_if(|at| *at <= cx.now).is_some() {
                    *heartbeat_at = cx.now + MONITOR_HEARTBEAT;
                    let messages = monitor::messages(options, lines, std::mem::take(dropped));
                    served.unsent.extend(messages.into_iter().map(|message| (message, 0)));
                } else if *heartbeat_at <= cx.now {
                    *heartbeat_at = cx.now + MONITOR_HEARTBEAT;
                    if !options.plain {
                        served.unsent.push_back((monitor::heartbeat(), 0));
                    }
                }
                Some(send_at.map_or(*heartbeat_at, |at| at.min(*heartbeat_at)))
            }
            StreamKind::Restore(_) => return self.upload(cx, key, |restores, upload| restores.on_silence(key, upload)),
            StreamKind::Bridge(_) => return self.on_ack_overdue(cx, key),
            _ => None,
        };
        self.set_due(key, next);
        self.pump(cx, key);
    }

    /// Requests log lines at the most verbose level that any monitor wants.
    pub(super) fn update_monitor_level(&mut self, cx: &mut StreamContext<'_>) {
        let wanted = self
            .by_key
            .iter()
            .filter_map(|(_, served)| match &served.kind {
                StreamKind::Monitor { options, .. } => Some(options.level),
                _ => None,
            })
            .max();
        if wanted != self.monitor_level {
            self.monitor_level = wanted;
            cx.outputs.output(Output::Monitor(wanted));
        }
    }

    pub(in crate::server) fn on_log_line(&mut self, cx: &mut StreamContext<'_>, line: &Arc<LogLine>) {
        for key in self.by_key.keys() {
            let Some(served) = self.by_key.get_mut(key) else { continue };
            let StreamKind::Monitor { options, lines, dropped, send_at, heartbeat_at } = &mut served.kind else {
                continue;
            };
            if line.level > options.level {
                continue;
            }
            if lines.push(line.clone()).is_err() {
                *dropped += 1;
            }
            if send_at.is_none() {
                let at = cx.now + MONITOR_BATCH;
                *send_at = Some(at);
                let next = at.min(*heartbeat_at);
                self.set_due(key, Some(next));
            }
        }
    }
}
