//! The recovery key, which opens the keys that snapshots carry, and the methods that show and replace it.
//!
//! Its text, in format 1, is `hfr1-` and 32 random bytes in hexadecimal digits.

use std::fmt;

use ring::digest::{SHA256, digest};

use crate::api::Ctx;
use crate::api::answer::{Call, HandlerError, HandlerResult, coded, query_meta};
use crate::api::auth::access::access;
use crate::api::auth::secrets::{secret_bits, secret_uuid};
use crate::api::operator::keyring::make_key;
use crate::api::outcome::{Finish, Outcome};
use crate::api::var::encryption::{DecryptError, VariableCipher};
use crate::api::var::read::NO_KEY_RING;
use crate::state::State;
use crate::wire::body::keyring::RecoveryKeyResponse;
use crate::wire::entry::Command;
use crate::wire::entry::key::{RecoveryRecord, RootKey};
use crate::wire::methods::{RecoveryKeyRead, RecoveryKeyStatus, RecoveryKeyWrite};

const PREFIX: &str = "hfr1-";
const KEY_BYTES: usize = 32;
/// The namespace under which the key is encrypted, with its ID as the path. No variable can be in it.
const NAMESPACE: &str = "\u{1}recovery";

/// A recovery key.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct RecoveryKey(pub(crate) [u8; KEY_BYTES]);

impl fmt::Debug for RecoveryKey {
    /// Never shows the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RecoveryKey({})", self.id())
    }
}

impl RecoveryKey {
    /// Returns the keys that stand anywhere in a text, such as the output of `holdfast init`.
    pub(crate) fn find_all(text: &str) -> impl Iterator<Item = RecoveryKey> {
        text.split(PREFIX).skip(1).filter_map(|rest| {
            let mut bytes = [0; KEY_BYTES];
            hex::decode_to_slice(rest.get(..2 * KEY_BYTES)?, &mut bytes).ok().map(|()| RecoveryKey(bytes))
        })
    }

    pub(crate) fn to_text(&self) -> String {
        format!("{PREFIX}{}", hex::encode(self.0))
    }

    /// Returns the name by which a snapshot says which key it needs.
    pub(crate) fn id(&self) -> String {
        hex::encode(&digest(&SHA256, self.to_text().as_bytes()).as_ref()[..8])
    }

    /// Decrypts the cluster's key.
    ///
    /// # Errors
    /// The key of the key ring that encrypts it is missing.
    pub(crate) fn open(record: &RecoveryRecord, cipher: &VariableCipher) -> Result<RecoveryKey, DecryptError> {
        let bytes = cipher.open(NAMESPACE, &record.id, &record.encrypted)?;
        bytes.try_into().map(RecoveryKey).map_err(|_| DecryptError::Damaged)
    }

    /// Returns the command that stores this key under the newest key of the key ring. `cluster` names a cluster that has
    /// no name yet.
    ///
    /// # Errors
    /// The cipher fails.
    pub(crate) fn command(
        &self,
        (cluster, is_shown): (String, bool),
        state: &State,
        cipher: &VariableCipher,
    ) -> Result<Command, DecryptError> {
        let record = self.record(cluster, is_shown, cipher)?;
        Ok(Command::RecoveryKeySet { record, replaces: state.recovery().map(|old| old.id.clone()).unwrap_or_default() })
    }

    fn record(&self, cluster: String, is_shown: bool, cipher: &VariableCipher) -> Result<RecoveryRecord, DecryptError> {
        let id = self.id();
        Ok(RecoveryRecord { cluster, encrypted: cipher.encrypt(NAMESPACE, &id, 0, &self.0)?, id, is_shown })
    }

    fn generate(ctx: &Ctx) -> RecoveryKey {
        let halves = [0, 1].map(|nth| secret_bits(ctx, nth).to_be_bytes());
        RecoveryKey(std::array::from_fn(|nth| halves.as_flattened()[nth]))
    }
}

/// A new recovery key that waits for the new key of the key ring, which will encrypt it.
pub(crate) struct Replacement {
    key: RecoveryKey,
    /// The name for a cluster that has none yet.
    cluster: String,
}

impl Replacement {
    pub(crate) fn generate(ctx: &Ctx) -> Replacement {
        Replacement { key: RecoveryKey::generate(ctx), cluster: secret_uuid(ctx, 2) }
    }

    /// Returns the command that stores both keys. `cipher` encrypts with `key`.
    ///
    /// # Errors
    /// The cipher fails.
    pub(crate) fn command(&self, key: RootKey, cipher: &VariableCipher) -> Result<Command, DecryptError> {
        let record = self.key.record(self.cluster.clone(), false, cipher)?;
        Ok(Command::RecoveryKeyReplace { key: RootKey { rekey: true, ..key }, record })
    }
}

/// Returns the command that gives the cluster its first recovery key, or moves the present one to the newest key.
pub(crate) fn upkeep(state: &State, ctx: &Ctx) -> Option<Command> {
    let cipher = ctx.cipher.as_deref()?;
    let key = state.recovery().map_or_else(|| Ok(RecoveryKey::generate(ctx)), |it| RecoveryKey::open(it, cipher));
    key.and_then(|key| key.command((secret_uuid(ctx, 2), false), state, cipher)).ok()
}

/// Returns the cluster's recovery key, if it has one that this server can decrypt.
pub(crate) fn present(state: &State, ctx: &Ctx) -> Option<RecoveryKey> {
    RecoveryKey::open(state.recovery()?, ctx.cipher.as_deref()?).ok()
}

fn required(state: &State, ctx: &Ctx) -> Result<RecoveryKey, HandlerError> {
    let none = || coded(503, "there is no recovery key until all servers run this version, each with a data directory");
    let (record, cipher) = (state.recovery().ok_or_else(none)?, ctx.cipher.as_deref().ok_or(NO_KEY_RING)?);
    RecoveryKey::open(record, cipher).map_err(|_| {
        let key_id = &record.encrypted.key_id;
        format!(
            "the recovery key is encrypted with the missing key {key_id}: bring that back, or replace the recovery key"
        )
        .into()
    })
}

/// Whether the cluster has a recovery key that no administrator has seen.
pub(crate) fn is_unsaved(state: &State) -> bool {
    state.recovery().is_some_and(|it| !it.is_shown)
}

pub(in crate::api) fn read(request: &Call<'_, RecoveryKeyRead>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    access(&args.query.auth_token, state, ctx)?.require_management()?;
    let (key, meta) = (required(state, ctx)?, query_meta(ctx, state.api_index().0));
    Ok(request.reply(&RecoveryKeyResponse { id: key.id(), key: key.to_text(), is_unsaved: is_unsaved(state), meta }))
}

/// Holdfast.RecoveryKeyStatus. Only an administrator is told that nobody has seen the key.
pub(in crate::api) fn status(request: &Call<'_, RecoveryKeyStatus>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let is_administrator = access(&args.query.auth_token, state, ctx)?.require_management().is_ok();
    // A container needs the key only in the case that its health reports.
    let is_unsaved = is_administrator && is_unsaved(state) && !ctx.server.gives_open_snapshots();
    let meta = query_meta(ctx, state.api_index().0);
    Ok(request.reply(&RecoveryKeyResponse { is_unsaved, meta, ..RecoveryKeyResponse::default() }))
}

/// Holdfast.RecoveryKeyWrite. A replacement rotates the key ring too, since any earlier snapshot yields that to the old key.
pub(in crate::api) fn write(request: &Call<'_, RecoveryKeyWrite>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    access(&args.write.auth_token, state, ctx)?.require_management()?;
    if args.shown_id.is_empty() {
        return make_key(true, Finish::WriteMeta, ctx);
    }
    let key = required(state, ctx)?;
    if key.id() != args.shown_id {
        return Err(coded(409, "the recovery key has just been replaced: try again"));
    }
    let command = key.command((secret_uuid(ctx, 2), true), state, ctx.cipher.as_deref().ok_or(NO_KEY_RING)?)?;
    Ok(Outcome::Propose { command, finish: Finish::WriteMeta })
}
