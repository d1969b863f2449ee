//! Ends open streams whose caller has lost the permission for them, or whose connection no longer belongs to their
//! node.

use std::sync::Arc;

use crate::api::{Caller, Ctx, Request};
use crate::base::id::ConnId;
use crate::base::slab::Key;
use crate::state::State;
use crate::wire::caller::CallerNote;
use crate::wire::class::{PERMISSION_DENIED, with_status};

use super::context::StreamContext;
use super::{ServedStream, ServedStreams, StreamKind};

/// Whether a stream still has the permission that it was granted with, if it needed one here.
fn may_go_on(served: &ServedStream, state: &State, ctx: &Ctx, caller: &Arc<Caller>) -> bool {
    let Some(body) = &served.granted else { return true };
    let request = Request { method: served.method.name, body, base: 0, caller, last_run: true };
    let rest = served.download.as_ref().and_then(|download| download.rest.as_ref());
    (served.method.may_go_on)(&request, state, ctx) && rest.is_none_or(|rest| rest.is_permitted(state, ctx))
}

impl ServedStreams {
    /// Includes an accepted stream in the rechecks while it waits to begin.
    pub(in crate::server) fn watch_permission(&mut self, key: Key) {
        if let Some(ServedStream { kind: StreamKind::Starting { body, .. }, granted, .. }) = self.by_key.get_mut(key) {
            *granted = Some(Arc::clone(body));
        }
    }

    /// Rechecks the permission that each stream was granted with. Streams that another server serves are checked there.
    pub(in crate::server) fn recheck_streams(
        &mut self,
        cx: &mut StreamContext<'_>,
        state: &State,
        ctx: &Ctx,
        caller: &Arc<Caller>,
    ) {
        let lost = self.by_key.iter().filter(|(_, served)| !may_go_on(served, state, ctx, caller)).map(|(key, _)| key);
        for key in lost.collect::<Vec<_>>() {
            self.deny_stream(cx, key);
        }
    }

    /// Like [`ServedStreams::recheck_streams`], for one stream.
    pub(in crate::server) fn recheck_stream(
        &mut self,
        cx: &mut StreamContext<'_>,
        key: Key,
        state: &State,
        ctx: &Ctx,
        caller: &Arc<Caller>,
    ) {
        if self.by_key.get(key).is_some_and(|served| !may_go_on(served, state, ctx, caller)) {
            self.deny_stream(cx, key);
        }
    }

    /// Ends the forwarded streams whose original caller presented a certificate that has been revoked.
    pub(in crate::server) fn end_revoked(&mut self, cx: &mut StreamContext<'_>) {
        let is_revoked = |served: &ServedStream| {
            let note = served.granted.as_deref().and_then(CallerNote::find);
            note.is_some_and(|note| cx.settings.certificates.revokes(note.certificate_ids()))
        };
        let revoked = self.by_key.iter().filter(|(_, served)| is_revoked(served)).map(|(key, _)| key);
        for key in revoked.collect::<Vec<_>>() {
            self.deny_stream(cx, key);
        }
    }

    fn deny_stream(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        // A completely uploaded archive is still restored: the caller had permission throughout the upload.
        if cx.restores.is_running(key) {
            return;
        }
        cx.restores.abandon(key);
        let Some(served) = self.by_key.get_mut(key) else { return };
        served.granted = None;
        // Reset instead of sending an error: a bridge knows no message boundaries, and the rest of an archive must not
        // go out.
        if served.ending || matches!(served.kind, StreamKind::Bridge(_)) {
            return self.remove_stream(cx, key, None);
        }
        served.kind = StreamKind::AwaitsArgument;
        self.update_monitor_level(cx);
        self.refuse(cx, key, &with_status(403, PERMISSION_DENIED));
    }

    /// Ends the bridges over a connection that is no longer bound to its node.
    pub(in crate::server) fn end_bridges_over(&mut self, cx: &mut StreamContext<'_>, conn: ConnId) {
        let leads_there =
            |served: &ServedStream| matches!(&served.kind, StreamKind::Bridge(bridge) if bridge.to.0 == conn);
        let bridges = self.by_key.iter().filter(|(_, served)| leads_there(served)).map(|(key, _)| key);
        for key in bridges.collect::<Vec<_>>() {
            self.remove_stream(cx, key, None);
        }
    }
}
