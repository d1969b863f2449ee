//! Operator.SnapshotSave and Operator.SnapshotRestore: save the whole state to an archive, and restore it (R1.95).
//!
//! The archive is built here from a single version of the state, so it is consistent. The server receives an uploaded
//! archive itself, and the log carries it to every replica. Source: Nomad `nomad/operator_endpoint.go`.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::api::memory::smallest_limit;
use crate::api::operator::{carried_keys, recovery_key};
use crate::api::portions;
use crate::state::State;
use crate::state::snapshot::{self, nomad_rows};
use crate::wire::archive::{Configuration, Envelope, Meta, Server, Tally};
use crate::wire::body::operator::{
    SnapshotBeforeRestore, SnapshotRestoreRequest, SnapshotRestoreResponse, SnapshotSaveResponse,
};
use crate::wire::body::query::GenericRequest;
use crate::wire::class::{ErrorKind, NO_LEADER, split_status};
use crate::wire::methods::{OperatorSnapshotRestore, OperatorSnapshotSave};
use crate::wire::msgpack::Msg;

use crate::api::answer::{Call, HandlerError, arguments, query_meta};
use crate::api::auth::access::access;
use crate::api::operator::archive_stream::ArchiveStream;
use crate::api::outcome::StreamOutcome;
use crate::api::stream_error::response;
use crate::api::{Ctx, Request};
use crate::state::acl::rules::OperatorCapability;

/// Prefix of the error text of a failed restore.
pub(crate) const RESTORE_FAILED: &str = "failed to restore from snapshot: ";

/// Size of the largest archive that is held in memory whole.
const KEPT_BYTES_MAX: u64 = 256 * 1024;

pub(in crate::api) fn save(request: &Call<'_, OperatorSnapshotSave>, state: &State, ctx: &Ctx) -> StreamOutcome {
    download(request, state, ctx).unwrap_or_else(|failure| refuse(&failure))
}

fn download(request: &Request<'_>, state: &State, ctx: &Ctx) -> Result<StreamOutcome, HandlerError> {
    let args: GenericRequest = arguments(request)?;
    check_served_here(&args.query.region, args.query.allow_stale, ctx)?;
    may_save(&args.query.auth_token, state, ctx)?;
    // Such a caller can read every secret anyway, and expects of the file what it expects of Consul's.
    let is_open =
        ctx.server.gives_open_snapshots() && access(&args.query.auth_token, state, ctx)?.require_management().is_ok();
    let (state, described) = contents(state, ctx, is_open);
    let state = &state.with_history_within(saved_history_bytes(ctx));
    let lacks_keys = lacks_keys(state, &described);
    let envelope = Envelope::new(described, snapshot::write(state), nomad_rows::write(state));
    let envelope = envelope.map_err(|error| error.to_string())?;
    // The checksum precedes the archive, so a large one is compressed twice instead of kept.
    let (mut tally, mut kept) = (Tally::default(), Vec::new());
    for piece in envelope.clone().pieces(snapshot::write(state), nomad_rows::write(state)) {
        tally.add(&piece);
        kept.extend((tally.bytes <= KEPT_BYTES_MAX).then(|| Arc::from(piece)));
    }
    let is_kept = tally.bytes <= KEPT_BYTES_MAX;
    let sha256 = tally.finish().map_err(|error| error.to_string())?;
    let snapshot_checksum = format!("sha-256={}", STANDARD.encode(sha256));
    let meta = query_meta(ctx, state.api_index().0);
    let first = SnapshotSaveResponse { snapshot_checksum, meta, lacks_keys, ..SnapshotSaveResponse::default() };
    if is_kept {
        return Ok(StreamOutcome::Send([first.to_shared()].into_iter().chain(kept).collect()));
    }
    Ok(StreamOutcome::Download(first.to_shared(), ArchiveStream::new(envelope, state.clone())))
}

/// Requires the operator capability `snapshot-save`.
fn may_save(auth_token: &str, state: &State, ctx: &Ctx) -> Result<(), HandlerError> {
    let access = access(auth_token, state, ctx)?;
    access.require(access.acl.operator(OperatorCapability::SnapshotSave))
}

/// Whether the caller of a download in progress is still authorized.
pub(in crate::api) fn still_saves(request: &Request<'_>, state: &State, ctx: &Ctx) -> bool {
    let args = arguments::<GenericRequest>(request);
    args.is_ok_and(|args| may_save(&args.query.auth_token, state, ctx).is_ok())
}

/// Returns whether an archive of `state` needs a key that its metadata does not carry.
pub(crate) fn lacks_keys(state: &State, meta: &Meta) -> bool {
    state.key_uses().any(|(key_id, _)| meta.keyring.as_ref().is_none_or(|it| !it.keys.contains_key(key_id)))
}

/// Returns the state and the metadata for an archive. With `is_open`, its keys are not encrypted.
pub(crate) fn contents(state: &State, ctx: &Ctx, is_open: bool) -> (State, Meta) {
    let recovery = recovery_key::present(state, ctx).filter(|_| !is_open);
    let ring = ctx.cipher.as_deref().filter(|_| is_open || recovery.is_some());
    let servers = ctx.servers.iter().map(|server| Server {
        suffrage: u64::from(!server.voter),
        id: server.id.clone(),
        address: server.rpc_addr.clone(),
    });
    let (index, term) = (state.api_index().0, ctx.raft.last_term);
    let meta = Meta {
        cluster: state.recovery().map(|it| it.cluster.clone()).unwrap_or_default(),
        keyring: ring.and_then(|ring| carried_keys::pack(state, ring, recovery.as_ref())),
        id: format!("{term}-{index}-{}", state.date_unix_nanos() / 1_000_000),
        index,
        term,
        configuration: Configuration { servers: servers.collect() },
        ..Meta::default()
    };
    (state.for_archive(), meta)
}

/// Returns the most history that a snapshot gets, in bytes. Trimming the history takes too long for the event loop.
pub(crate) fn saved_history_bytes(ctx: &Ctx) -> u64 {
    portions::SMALL_HISTORY.of(smallest_limit(ctx).0) as u64
}

/// Operator.SnapshotRestore. Only validates the request; the server receives and restores the archive.
pub(in crate::api) fn restore(request: &Call<'_, OperatorSnapshotRestore>, state: &State, ctx: &Ctx) -> StreamOutcome {
    let allowed = || -> Result<(), HandlerError> {
        let args = request.arguments()?;
        check_served_here(&args.write.region, false, ctx)?;
        may_restore(&args, state, ctx)
    };
    match allowed() {
        Ok(()) => StreamOutcome::Restore,
        Err(failure) => refuse(&failure),
    }
}

/// Requires a management token.
fn may_restore(args: &SnapshotRestoreRequest, state: &State, ctx: &Ctx) -> Result<(), HandlerError> {
    access(&args.write.auth_token, state, ctx)?.require_management()
}

/// Whether the caller of an upload in progress is still authorized.
pub(in crate::api) fn still_restores(request: &Request<'_>, state: &State, ctx: &Ctx) -> bool {
    arguments::<SnapshotRestoreRequest>(request).is_ok_and(|args| may_restore(&args, state, ctx).is_ok())
}

/// Checks that this server may answer: it is in the requested region, and leads unless `allow_stale` is set.
pub(in crate::api) fn check_served_here(region: &str, allow_stale: bool, ctx: &Ctx) -> Result<(), HandlerError> {
    if region.is_empty() {
        return Err(crate::api::answer::coded(400, "missing target region"));
    }
    if region != ctx.server.region {
        return Err("No path to region".into());
    }
    if !allow_stale && !ctx.is_leader {
        return Err(NO_LEADER.into());
    }
    Ok(())
}

/// Ends the stream with an error. One without a status gets 403 if it is a denial, and 500 otherwise.
pub(in crate::api) fn refuse(failure: &HandlerError) -> StreamOutcome {
    let (kind, text) = match failure {
        HandlerError::Text(code, text) => (code.kind, text.to_string()),
        HandlerError::Arguments(error) => (ErrorKind::Other, error.to_string()),
    };
    let (status, text) = split_status(&text).unwrap_or((if kind == ErrorKind::Denied { 403 } else { 500 }, &text));
    StreamOutcome::Refuse(response(status, text), kind)
}

/// Encodes the message that reports a successful restore and its index.
pub(crate) fn restored(ctx: &Ctx, index: u64, warnings: Vec<String>, backup: Option<SnapshotBeforeRestore>) -> Vec<u8> {
    let result = SnapshotSaveResponse { meta: query_meta(ctx, index), ..SnapshotSaveResponse::default() };
    SnapshotRestoreResponse { warnings: Some(warnings), result, backup }.to_bytes()
}
