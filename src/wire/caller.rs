//! The complete note about the original caller of a forwarded call: [`CallerInfo`], and further fields in the same
//! map.

use ring::digest::{Context, SHA256};

use crate::wire::body::query::{CALLER, CallerInfo};
use crate::wire::msgpack::{Bytes, Decoder, Encoder, Kind, Msg};
use crate::wire::patch::{Patch, rewrite};
use crate::wire_structs;

/// Length of a [`CertificateId`], in bytes.
const CERTIFICATE_ID_BYTES: usize = 16;
/// Maximum number of certificates read from a note. TLS accepts no longer chain.
const CERTIFICATES_MAX: usize = 8;

/// Identifies a certificate as a revocation list does: by its issuer and serial number.
pub(crate) type CertificateId = [u8; CERTIFICATE_ID_BYTES];

/// Returns the ID of a certificate, given the DER of its issuer's name and the content octets of its serial number.
pub(crate) fn certificate_id(issuer: &[u8], serial: &[u8]) -> CertificateId {
    let mut digest = Context::new(&SHA256);
    digest.update(issuer);
    digest.update(serial);
    digest.finish().as_ref().first_chunk().copied().unwrap_or_default()
}

wire_structs! {
    /// The value of the field [`CALLER`].
    pub struct CallerNote {
        /// Name of the relay that the caller is connected to, or empty.
        relay: String = "Relay",
        /// That relay's address as the first server saw it. Empty in the relay's own note.
        relay_peer: String = "RelayPeer",
        /// The IDs of the certificates that the caller presented, concatenated.
        certificates: Bytes = "Certificates",
        /// Present if the forwarder vouches that the caller is on loopback. It holds the node secret of a forwarder that
        /// is an agent, and is otherwise empty.
        voucher: Option<String> = "Voucher",
        ..info: CallerInfo,
    }
}

impl CallerNote {
    /// Finds the note in a request's body.
    ///
    /// A forwarder writes its note before the caller's own fields, so no malformed field of the caller can hide it.
    pub(crate) fn find(body: &[u8]) -> Option<CallerNote> {
        let mut d = Decoder::new(body);
        if body.is_empty() || d.kind().ok()? != Kind::Map {
            return None;
        }
        for _ in 0..d.map().ok()?? {
            if d.bytes().ok()? == CALLER.as_bytes() {
                return Option::decode(&mut d).ok()?;
            }
            d.skip().ok()?;
        }
        None
    }

    /// Returns `body` with `patch` applied and with this note in place of any other, or `None` if it is malformed.
    pub(crate) fn attach(&self, body: &[u8], patch: &Patch<'_>) -> Option<Vec<u8>> {
        attach_note(body, patch, &|e| self.encode(e))
    }

    /// Returns the IDs of the caller's certificates.
    pub(crate) fn certificate_ids(&self) -> &[CertificateId] {
        let (ids, _) = self.certificates.0.as_chunks();
        ids.get(..CERTIFICATES_MAX).unwrap_or(ids)
    }
}

/// Like [`CallerNote::attach`], for the note that `write` encodes.
pub(crate) fn attach_note(body: &[u8], patch: &Patch<'_>, write: &dyn Fn(&mut Encoder)) -> Option<Vec<u8>> {
    rewrite(body, patch, Some((CALLER, write)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::body::query::route_fields;

    #[test]
    fn a_note_replaces_the_callers_own_and_is_read_by_older_servers() {
        let info = |peer: &str| CallerInfo { peer: peer.to_owned(), ..CallerInfo::default() };
        let forged = CallerNote { info: info("forged"), ..CallerNote::default() }.attach(b"", &Patch::default());
        let note = CallerNote { relay: "r".to_owned(), info: info("real"), ..CallerNote::default() };
        let body = note.attach(&forged.unwrap(), &Patch::default()).unwrap();
        assert_eq!(CallerNote::find(&body), Some(note));
        assert_eq!(route_fields(&body, 0).unwrap().caller.as_deref(), Some(&info("real")));
    }
}
