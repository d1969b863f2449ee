//! The start of a connection from a client that has no certificate, as with Consul's `auto_encrypt`.
//!
//! The client sends [`INTRODUCTION`] and verifies the server in a TLS handshake. It then sends one frame with its node's
//! name, a line feed and its token. The server answers with one frame, which is empty or has the reason for a refusal.
//! The usual first byte follows. A frame is a length in two bytes, most significant first, and that much UTF-8.
//!
//! The deadline of the handshake covers all of this.

use crate::base::secret::Token;
use crate::base::time::Instant;
use crate::conn::layers::Layer;
use crate::conn::report::Cause;
use crate::conn::{Conn, Event};
#[cfg(doc)]
use crate::wire::first_byte::INTRODUCTION;

/// Maximum length of a frame's text, in bytes.
const FRAME_BYTES_MAX: usize = 8 * 1024;
/// Maximum length of a node's name, in bytes.
const NAME_BYTES_MAX: usize = 128;
const MALFORMED: &str = "the introduction is malformed or too long";

/// The name and the token of a client without a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    pub(crate) node: String,
    /// Empty for none.
    pub(crate) token: Token,
}

/// The progress of an introduction.
pub(in crate::conn) enum Stage {
    /// The client waits for the end of the handshake.
    Unsent(Introduction),
    /// Either side has these bytes of the other's frame.
    Reading(Vec<u8>),
    /// The server's owner has yet to call [`Conn::answer_introduction`].
    Unanswered,
    /// The server has admitted the client.
    Admitted,
}

fn frame(text: &str) -> Vec<u8> {
    // The receiver refuses the length of a text that is too long.
    let length = u16::try_from(text.len()).unwrap_or(u16::MAX);
    [&length.to_be_bytes()[..], text.as_bytes()].concat()
}

/// Returns the text of a frame, or `None` if more bytes must come. No byte may follow it before the answer.
fn text_of(bytes: &[u8]) -> Result<Option<&str>, ()> {
    let Some((length, text)) = bytes.split_first_chunk() else { return Ok(None) };
    match usize::from(u16::from_be_bytes(*length)) {
        length if length > FRAME_BYTES_MAX || text.len() > length => Err(()),
        length if text.len() < length => Ok(None),
        _ => str::from_utf8(text).map(Some).map_err(drop),
    }
}

impl Conn {
    /// Makes a connection that was dialled without a certificate introduce itself after its handshake.
    pub(crate) fn introduced_as(mut self, introduction: Introduction) -> Conn {
        self.introduction = Some(Box::new(Stage::Unsent(introduction)));
        self
    }

    /// Begins the handshake with a client that has announced an introduction.
    pub(in crate::conn) fn accept_introduction(&mut self, now: Instant) {
        let Some(server) = self.security.without_certificate.clone() else {
            return self.refuse(Cause::Introduction, "this server does not have auto_encrypt.allow_tls");
        };
        self.introduction = Some(Box::new(Stage::Reading(Vec::new())));
        self.begin_tls(now, &server);
    }

    /// Sends the introduction, if there is one. Returns whether the answer must be awaited.
    pub(in crate::conn) fn send_introduction(&mut self, now: Instant) -> bool {
        let Some(Stage::Unsent(Introduction { node, token })) = self.introduction.as_deref() else { return false };
        let bytes = frame(&format!("{node}\n{}", token.0));
        self.introduction = Some(Box::new(Stage::Reading(Vec::new())));
        self.parts(now).0.out.extend(bytes);
        true
    }

    /// Takes decrypted bytes. Returns `false` if they do not belong to an introduction.
    pub(in crate::conn) fn take_introduction(&mut self, now: Instant, bytes: &[u8]) -> bool {
        let text = match self.introduction.as_deref_mut() {
            None | Some(Stage::Admitted) => return false,
            Some(Stage::Reading(held)) => {
                held.extend_from_slice(bytes);
                text_of(held).map(|text| text.map(str::to_owned))
            }
            Some(Stage::Unsent(_) | Stage::Unanswered) => Err(()),
        };
        match (text, &self.layer) {
            (Ok(None), _) => {}
            (Ok(Some(refusal)), Layer::Dialling { .. }) if !refusal.is_empty() => {
                self.refuse(Cause::Introduction, &refusal)
            }
            (Ok(Some(_)), &Layer::Dialling { dialled, .. }) => {
                self.introduction = None;
                self.begin_dialled(now, dialled);
            }
            (Ok(Some(text)), _) => self.report_introduction(&text),
            (Err(()), _) => self.refuse(Cause::Introduction, MALFORMED),
        }
        true
    }

    fn report_introduction(&mut self, text: &str) {
        let is_name = |node: &str| (1..=NAME_BYTES_MAX).contains(&node.len()) && !node.contains(char::is_control);
        let Some((node, token)) = text.split_once('\n').filter(|(node, _)| is_name(node)) else {
            return self.refuse(Cause::Introduction, MALFORMED);
        };
        self.introduction = Some(Box::new(Stage::Unanswered));
        let introduction = Introduction { node: node.to_owned(), token: Token(token.to_owned()) };
        self.events.push_back(Event::Introduced(Box::new(introduction)));
    }

    /// Answers [`Event::Introduced`], and closes the connection after a refusal.
    pub(crate) fn answer_introduction(&mut self, now: Instant, refusal: Option<&str>) {
        if let Some(why) = refusal {
            return self.turn_away(now, &frame(why));
        }
        if matches!(self.layer, Layer::Sniff(_)) {
            self.introduction = Some(Box::new(Stage::Admitted));
            self.parts(now).0.out.extend(frame(""));
            self.settle(now);
        }
    }
}
