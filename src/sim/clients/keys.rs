//! A simulated operator who rotates and removes keys.

use crate::sim::context::SimContext;
use crate::sim::history::KeyRequest;
use crate::wire::body::keyring::{KeyringDeleteRequest, KeyringRotateRequest};
use crate::wire::body::query::WriteRequest;
use crate::wire::msgpack::Msg;

/// Chooses a rotation, or the removal of any older key, whether or not it is still in use.
pub(super) fn next(cx: &mut SimContext) -> KeyRequest {
    let state = cx.oracle.replay_to(cx.oracle.last());
    let older = state.signing_keys().split_last().map_or(&[][..], |(_, older)| older);
    match older.get(cx.rng.below(older.len() as u64 + 1) as usize) {
        Some(key) => KeyRequest::Remove(key.key_id.clone()),
        None => KeyRequest::Rotate { full: cx.rng.chance(2, 3) },
    }
}

/// Returns the method and encoded body of a request.
pub(super) fn request(request: &KeyRequest, write: WriteRequest) -> (&'static str, Vec<u8>) {
    match request {
        KeyRequest::Rotate { full } => {
            ("Keyring.Rotate", KeyringRotateRequest { full: *full, write, ..Default::default() }.to_bytes())
        }
        KeyRequest::Remove(key_id) => {
            ("Keyring.Delete", KeyringDeleteRequest { key_id: key_id.clone(), write }.to_bytes())
        }
    }
}
