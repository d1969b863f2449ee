//! Keyring.*: manages the keys that sign identities and encrypt variables. Replies hold IDs and public keys only.
//!
//! Source: Nomad `nomad/keyring_endpoint.go`.

use crate::base::id::Index;
use crate::state::State;
use crate::state::acl::rules::OperatorCapability;
use crate::state::keyring::{ACTIVE_KEY, ALGORITHM, KEY_IN_USE};
use crate::state::watch::WatchKey;
use crate::wire::body::keyring::{KeyringListResponse, KeyringRotateResponse, ListPublicResponse, PublicKey};
use crate::wire::body::query::WriteMeta;
use crate::wire::entry::Command;
use crate::wire::methods::{KeyringDelete, KeyringList, KeyringListPublic, KeyringRotate};
use crate::wire::msgpack::Bytes;

use crate::api::Ctx;
use crate::api::answer::{Call, HandlerResult, blocking, body, coded};
use crate::api::auth::access::access;
use crate::api::operator::recovery_key;
use crate::api::outcome::{Finish, Outcome};

/// The rotation threshold to report, in nanoseconds (Nomad's default, 30 days). Keys are never rotated automatically.
const ROTATION_THRESHOLD_NANOS: i64 = 720 * 3600 * 1_000_000_000;

/// Keyring.ListPublic, which everybody may read.
pub(in crate::api) fn list_public(request: &Call<'_, KeyringListPublic>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    blocking(request, ctx, &args.query, state.signing_keys_index(), watch_keys, |meta| {
        let public_keys = state.signing_keys().iter().map(|key| PublicKey {
            key_id: key.key_id.clone(),
            public_key: Bytes(key.public_key.clone()),
            algorithm: "EdDSA".to_owned(),
            usage: "sig".to_owned(),
            create_time: key.create_time,
        });
        Ok(request.reply(&ListPublicResponse {
            public_keys: public_keys.collect(),
            rotation_threshold: ROTATION_THRESHOLD_NANOS,
            meta,
        }))
    })
}

/// Keyring.List, newest first. The newest key is active. Older keys whose variables still await re-encryption are
/// `rekeying`.
pub(in crate::api) fn list(request: &Call<'_, KeyringList>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.operator(OperatorCapability::KeyringRead))?;
    blocking(request, ctx, &args.query, state.signing_keys_index(), watch_keys, |meta| {
        let keys = state.signing_keys().iter().rev().enumerate().map(|(nth, key)| {
            let word = match nth {
                0 => "active",
                _ if state.keys_to_reencrypt().any(|(key_id, _)| key_id == key.key_id) => "rekeying",
                _ => "inactive",
            };
            key.meta(word)
        });
        Ok(request.reply(&KeyringListResponse { keys: keys.collect(), meta }))
    })
}

fn watch_keys() -> Vec<WatchKey> {
    vec![WatchKey::signing_keys()]
}

pub(in crate::api) fn rotate(request: &Call<'_, KeyringRotate>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.write.auth_token, state, ctx)?;
    access.require(access.acl.operator(OperatorCapability::KeyringRotate))?;
    if !args.algorithm.is_empty() && args.algorithm != ALGORITHM {
        return Err(coded(400, format!("unknown algorithm {:?}: {ALGORITHM} is the only one", args.algorithm)));
    }
    if args.publish_time != 0 {
        return Err(coded(400, "publish time must be 0: keys are in use as soon as they are there"));
    }
    make_key(false, Finish::KeyringRotate { full: args.full }, ctx)
}

/// Asks the server to rotate the key ring.
pub(super) fn make_key(replaces_recovery_key: bool, finish: Finish, ctx: &Ctx) -> HandlerResult {
    if ctx.signer.is_none() {
        return Err(coded(503, "keyring has not been initialized yet"));
    }
    Ok(Outcome::MakeKey { replaces_recovery_key, finish })
}

/// The reply: the key that was added at this index.
pub(in crate::api) fn finish_rotate(full: bool, index: Index, state: &State) -> HandlerResult {
    let word = if full { "rekeying" } else { "active" };
    let key = state.signing_keys().iter().find(|key| key.create_index == index.0).map(|key| key.meta(word));
    let reply = KeyringRotateResponse { key, meta: WriteMeta { index: index.0 } };
    Ok(body(&reply))
}

pub(in crate::api) fn delete(request: &Call<'_, KeyringDelete>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.write.auth_token, state, ctx)?;
    access.require(access.acl.operator(OperatorCapability::KeyringDelete))?;
    if args.key_id.is_empty() {
        return Err(coded(400, "must specify key ID"));
    }
    if state.signing_keys().last().is_some_and(|key| key.key_id == args.key_id) {
        return Err(coded(400, ACTIVE_KEY));
    }
    if !state.is_key_listed(&args.key_id) {
        return Err(coded(404, format_args!("there is no key {:?}", args.key_id)));
    }
    if state.key_uses().any(|(used, _)| used == args.key_id) {
        return Err(coded(400, KEY_IN_USE));
    }
    // A recovery key that can be decrypted moves to the newest key ahead of the deletion.
    if state.is_recovery_key_under(&args.key_id) && recovery_key::present(state, ctx).is_none() {
        let remedy = "bring it back, or run \"holdfast operator keyring recovery-key --replace\"";
        return Err(coded(400, format_args!("the recovery key is encrypted with this missing key: {remedy}")));
    }
    let finish = Finish::KeyringDelete { key_id: args.key_id.clone() };
    Ok(Outcome::Propose { command: Command::RootKeyDelete { key_id: args.key_id }, finish })
}
