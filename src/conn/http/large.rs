//! Large HTTP bodies: reports the head of a request before its body is read, and sends a shared body in pieces.

use crate::conn::Event;
use crate::conn::large::{Grant, UNASKED_BYTES};
use crate::conn::stream::LayerContext;
use crate::wire::http::{self, HttpRequest};

use super::{Http, Progress, Remaining, Stage, after};

/// The body that is reported with a head. It is not empty, because some routes take an empty body for the defaults.
const PLACEHOLDER: &[u8] = b"?";

impl Http {
    /// Reports the head of the current request if its body needs a grant. Returns whether it did.
    pub(super) fn announce_if_large(&mut self, layer_cx: &mut LayerContext<'_>) -> bool {
        let Stage::Body(incoming) = &self.stage else { return false };
        let is_large = match incoming.remaining {
            Remaining::Bytes(left) => left > UNASKED_BYTES.max(self.input.len()) as u64,
            Remaining::Chunks(_) => incoming.request.body.len() > UNASKED_BYTES,
        };
        if !is_large || incoming.grant.is_some() || layer_cx.answer_bytes_max == 0 {
            return false;
        }
        layer_cx
            .events
            .push_back(Event::HttpHead(HttpRequest { body: PLACEHOLDER.to_vec(), ..incoming.request.clone() }));
        if let Stage::Body(incoming) = std::mem::take(&mut self.stage) {
            (self.stage, self.deadline, self.expects_continue) = (Stage::Announced(incoming), None, false);
        }
        true
    }

    /// Returns the length of the body that waits for a grant. A chunked body has none.
    pub(in crate::conn) fn pending_body(&self) -> Option<Option<usize>> {
        let Stage::Announced(incoming) = &self.stage else { return None };
        Some(if let Remaining::Bytes(left) = incoming.remaining { usize::try_from(left).ok() } else { None })
    }

    /// Begins to read the announced body.
    pub(in crate::conn) fn grant(&mut self, layer_cx: &mut LayerContext<'_>, bytes: usize, grant: Grant) {
        let Some(length) = self.pending_body() else { return };
        let Stage::Announced(mut incoming) = std::mem::take(&mut self.stage) else { return };
        incoming.grant = Some((grant, bytes));
        incoming.request.body.reserve_exact(length.unwrap_or(0));
        self.stage = Stage::Body(incoming);
        self.deadline = after(layer_cx.now, layer_cx.limits.http_body_timeout);
        if std::mem::take(&mut self.expects_continue) {
            http::encode_reply_head(layer_cx.out, 100, []);
        }
        self.advance(layer_cx);
    }

    /// Gives up the announced body of a request that is being answered. Many clients read the reply only once they have
    /// sent the body, so it is dropped as it arrives.
    pub(super) fn decline_body(&mut self) {
        if matches!(self.stage, Stage::Announced(_))
            && let Stage::Announced(incoming) = std::mem::replace(&mut self.stage, Stage::InHand)
        {
            // A client that waits for `100 Continue` may or may not send the body.
            self.keeps_alive &= !self.expects_continue;
            self.unwanted = (!self.expects_continue).then(|| Box::new(incoming.remaining));
        }
    }

    pub(super) fn skip_body(&mut self, layer_cx: &mut LayerContext<'_>) -> Progress {
        let Stage::Skipping(remaining, left) = &mut self.stage else { return Progress::Waits };
        match remaining.take(&self.input, &mut Vec::new(), usize::MAX) {
            Ok((taken, is_done)) if taken <= *left => {
                *left -= taken;
                self.input.drain(..taken);
                if is_done {
                    self.answered(layer_cx);
                }
            }
            _ => self.over(),
        }
        Progress::Waits
    }

    /// Sends the next piece of a shared body, if there is one.
    pub(super) fn send_shared(&mut self, layer_cx: &mut LayerContext<'_>) {
        let Stage::Sending(body) = &mut self.stage else { return };
        body.refill(layer_cx.now, layer_cx.out, layer_cx.waiting_bytes);
        self.deadline = body.deadline;
        if body.is_done() {
            self.answered(layer_cx);
        }
    }

    pub(in crate::conn) fn transferred(&self) -> Option<usize> {
        match &self.stage {
            Stage::Body(incoming) if incoming.grant.is_some() => Some(incoming.request.body.len()),
            Stage::Sending(body) => Some(body.sent),
            _ => None,
        }
    }
}
