//! Restores a snapshot: receives the archive, unpacks and validates all of it, saves the present state, and only then
//! replicates the snapshot through the log (R1.95).
//!
//! One restore runs at a time. The state changes only with the last entry, so any earlier failure changes nothing. This
//! module knows no connections: a caller is the key of its served stream, on which it receives the result.

pub(crate) mod backup;
pub(in crate::server) mod free_space;
pub(in crate::server) mod plan;
mod upload;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use ring::digest::{SHA256, digest};

use self::free_space::FreeSpace;
use self::plan::{Plan, Target};
pub(in crate::server) use self::upload::{UPLOAD_IDLE, Upload};
use crate::api::operator::carried_keys::HiddenToken;
use crate::api::operator::recovery_key::RecoveryKey;
use crate::api::operator::snapshot::RESTORE_FAILED;
use crate::api::var::encryption::VariableCipher;
use crate::base::id::Index;
use crate::base::secret::Token;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::consensus::Resolution;
use crate::state::keyring::SigningKey;
use crate::state::snapshot::summary::{Summary, first_pass};
use crate::state::{ApplyResult, State, snapshot};
use crate::wire::archive::{MAX_ARCHIVE_BYTES, Meta};
use crate::wire::body::operator::{SnapshotBeforeRestore, SnapshotRestoreRequest};
use crate::wire::class::{Class, NO_LEADER};
use crate::wire::entry::Command;
use crate::wire::entry::restore::{RestoreBegin, RestoreChunk, RestoreEnd};
use crate::wire::msgpack::Bytes;
use crate::wire::raft::KeyFile;

/// Least and most bytes of the state per log entry, and the number of entries that is aimed at between them. Each thread
/// that handles the entries in flight keeps a buffer of their size, which must be small beside the state.
const CHUNK_BYTES_MIN: usize = 64 * 1024;
const CHUNK_BYTES_MAX: usize = 256 * 1024;
const CHUNKS: usize = 512;
/// Maximum number of a restore's entries in flight.
const IN_FLIGHT: usize = 4;
/// Size up to which the rest of the state is moved to free the part that is in the log, in bytes. It is moved on the
/// event loop.
const MOVED_BYTES_MAX: usize = 16 * 1024 * 1024;
const LOST: &str = "leadership lost while restoring the snapshot: nothing was changed";
const UNKNOWN: &str =
    "outcome unknown: leadership lost while restoring the snapshot: whether it was restored is not known";

/// The result of a restore. An error has an HTTP status and a message for the caller.
pub(in crate::server) type RestoreResult<T> = Result<T, (u16, String)>;

/// A successful restore.
pub(in crate::server) struct Restored {
    /// API index of its last entry.
    pub(in crate::server) index: Index,
    /// The harm that it may have done, for the log and the caller.
    pub(in crate::server) warnings: Vec<String>,
    pub(in crate::server) backup: Option<SnapshotBeforeRestore>,
    /// IDs of the keys that the snapshot has brought, and that its data needs.
    pub(in crate::server) new_keys: Vec<String>,
}

/// The caller's choices.
#[derive(Default)]
pub(in crate::server) struct Options {
    /// Whether keys may be missing.
    force: bool,
    /// Whether the cluster's own snapshot also brings back policies, roles, tokens and history.
    all: bool,
    /// Whether the present state is not saved first.
    no_backup: bool,
    recovery_key: Option<RecoveryKey>,
    /// The token that may open the snapshot's keys instead: the given one, or else the caller's own.
    token: Token,
}

impl From<SnapshotRestoreRequest> for Options {
    fn from(
        SnapshotRestoreRequest { force, all, no_backup, recovery_key: given, write }: SnapshotRestoreRequest,
    ) -> Options {
        let recovery_key = RecoveryKey::find_all(&given).next();
        let token = Token(if given.is_empty() { write.auth_token } else { given });
        Options { force, all, no_backup, recovery_key, token }
    }
}

/// A restore that is under way.
struct Restore {
    /// The stream that receives the result, unless it is gone.
    caller: Option<Key>,
    options: Options,
    phase: Phase,
}

enum Phase {
    /// The archive is being uploaded.
    Receiving(Vec<u8>, FreeSpace),
    /// The archive is being unpacked and validated, by the job with this run number. The archive has so many bytes.
    Unpacking(u64, u64),
    /// The snapshot's keys are being looked for on the disk.
    ReadingKeys(Writing),
    /// The present state is being saved, at most until this time.
    BackingUp(Writing, Instant),
    /// The state is being written to the log.
    Writing(Writing),
}

struct Writing {
    id: u64,
    /// The state without its first `freed_bytes`.
    state: Vec<u8>,
    freed_bytes: usize,
    sha256: [u8; 32],
    memory_bytes: u64,
    plan: Plan,
    /// IDs of the keys that the snapshot has brought.
    new_keys: Vec<String>,
    backup: Option<SnapshotBeforeRestore>,
    begun: bool,
    /// Bytes of `state` that have been proposed.
    offset: usize,
    in_flight: usize,
    ending: bool,
}

/// The encoded state from a snapshot archive.
#[derive(Clone, PartialEq, Eq)]
pub struct Unpacked {
    /// The encoded state.
    pub state: Vec<u8>,
    /// SHA-256 digest of `state`.
    pub(crate) sha256: [u8; 32],
    /// Tag of the newest log command that a build must know to read this state.
    pub newest_command: u64,
    /// The memory that its restore takes.
    memory_bytes: u64,
    /// Date of the state's last entry, in nanoseconds since the Unix epoch.
    date: i64,
    /// The keys that encrypt the state's variables.
    keys: Vec<Arc<SigningKey>>,
    /// All keys that the state lists.
    listed_keys: Vec<Arc<SigningKey>>,
    /// The names of the state's tokens, by accessor.
    tokens: BTreeMap<String, String>,
    /// Whether the state's ACLs have been bootstrapped.
    has_acls: bool,
    meta: Meta,
}

impl fmt::Debug for Unpacked {
    /// Prints only the size, never the contents.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Unpacked({} bytes)", self.state.len())
    }
}

/// Validates an archive and the state in it completely, as a restore does. Returns its metadata and the encoded state.
///
/// # Errors
/// Returns the reason why the archive cannot be restored.
#[cfg(test)]
pub(crate) fn look_through(bytes: &[u8]) -> Result<(Meta, Vec<u8>), String> {
    let (meta, state, _) = looked_through(bytes, &FreeSpace::UNLIMITED)?;
    Ok((meta, state))
}

fn looked_through(bytes: &[u8], free_space: &FreeSpace) -> Result<(Meta, Vec<u8>, Summary), String> {
    if bytes.len() > MAX_ARCHIVE_BYTES {
        return Err(format!("snapshot is larger than {MAX_ARCHIVE_BYTES} bytes"));
    }
    let (mut state, mut fits) = (Vec::new(), Ok(()));
    let ((meta, summary, _), rest) = first_pass(bytes, |piece| {
        if fits.is_ok() {
            fits = free_space.append(&mut state, piece);
        }
    })?;
    // The summary knows the whole need, so its error is preferred.
    free_space.check_decoding(&summary, 0).and(fits)?;
    rest.finish(|| Ok(bytes))?;
    Ok((meta, state, summary))
}

/// Unpacks an archive and validates the state in it. With a `cipher`, that state then has no readable secret. One of
/// `secrets` may open a container's scheduled snapshot.
///
/// # Errors
/// Returns the reason why the archive cannot be restored, worded for the caller.
pub(in crate::server) fn unpack(
    bytes: &[u8],
    cipher: Option<&VariableCipher>,
    secrets: &[Token],
    free_space: &FreeSpace,
) -> Result<Unpacked, String> {
    let failed = |error: &dyn fmt::Display| format!("{RESTORE_FAILED}{error}");
    let (mut meta, mut state, summary) = looked_through(bytes, free_space).map_err(|error| failed(&error))?;
    let (mut keys, mut newest_command) = (summary.required_keys().cloned().collect(), summary.newest_command);
    let hidden = meta.keyring.as_mut().and_then(|carried| HiddenToken::find(carried, secrets));
    let cipher = cipher.filter(|_| summary.has_readable_secrets());
    if hidden.is_some() || cipher.is_some() {
        free_space.check_decoding(&summary, bytes.len()).map_err(|error| failed(&error))?;
        let mut read = snapshot::read(&state).map_err(|error| failed(&error))?;
        if let Some(hidden) = hidden {
            hidden.reveal(&mut read).ok_or_else(|| failed(&"the secret of the configured token is damaged"))?;
        }
        if let Some(cipher) = cipher {
            read.protect_secrets(|copy| cipher.reencrypt_secret(copy)).map_err(|error| failed(&error))?;
        }
        state.clear();
        snapshot::write(&read)
            .try_for_each(|chunk| free_space.append(&mut state, &chunk))
            .map_err(|error| failed(&error))?;
        keys = read.signing_keys().iter().filter(|key| read.is_key_used(&key.key_id)).cloned().collect();
        newest_command = read.newest_command();
    }
    let mut sha256 = [0; 32];
    sha256.copy_from_slice(digest(&SHA256, &state).as_ref());
    let (date, listed_keys) = (summary.date_unix_nanos(), summary.keys().to_vec());
    let memory_bytes = free_space::decoding_bytes(summary.bytes, summary.row_count() as u64);
    let (has_acls, tokens) = (summary.acl_bootstrap_index().0 > 0, summary.tokens);
    Ok(Unpacked { state, sha256, newest_command, memory_bytes, date, keys, listed_keys, tokens, has_acls, meta })
}

/// Returns the error of a restore that would do harm unless the caller prepares or forces it.
fn refusal(why: String) -> (u16, String) {
    (
        409,
        format!("{RESTORE_FAILED}{why}. Nothing was changed; --force, or ?force=true over HTTP, restores all the same"),
    )
}

/// An action that a restore asks the server to perform.
pub(in crate::server) enum RestoreAction {
    /// Unpack this archive, and report the result to [`Restores::on_unpacked`].
    Unpack { run: u64, archive: Arc<Vec<u8>>, token: Token },
    /// Store the `carried` keys. Then read the files of the `needed` ones, and report them to [`Restores::on_key_files`].
    ReadKeys { id: u64, carried: Vec<(String, KeyFile)>, needed: Vec<String> },
    /// Save the present state, and report the result to [`Restores::on_backup`].
    BackUp { id: u64 },
    /// Propose this command, and report the resolution to [`Restores::on_settled`].
    Propose(Command, u64),
    /// The restore has ended. Send the result to the caller, if it is still there.
    Ended(Option<Key>, RestoreResult<Restored>, Class),
    /// Send this result to the caller and do nothing else, since nothing was changed.
    Tell(Key, RestoreResult<Restored>),
}

/// The restore that is under way, if one is.
#[derive(Default)]
pub(in crate::server) struct Restores {
    current: Option<Restore>,
    /// Number of the latest unpack job.
    run: u64,
    actions: VecDeque<RestoreAction>,
}

impl Restores {
    /// Returns the next action.
    pub(in crate::server) fn poll_action(&mut self) -> Option<RestoreAction> {
        self.actions.pop_front()
    }

    /// Begins to gather an archive.
    ///
    /// # Errors
    /// Another restore is under way, or this server does not lead.
    pub(in crate::server) fn begin(
        &mut self,
        caller: Key,
        leads: bool,
        options: Options,
        free_space: FreeSpace,
    ) -> RestoreResult<()> {
        if self.current.is_some() {
            return Err((429, "another snapshot is being restored".to_owned()));
        }
        if !leads {
            return Err((500, NO_LEADER.to_owned()));
        }
        self.current = Some(Restore { caller: Some(caller), options, phase: Phase::Receiving(Vec::new(), free_space) });
        Ok(())
    }

    pub(in crate::server) fn is_under_way(&self) -> bool {
        self.current.is_some()
    }

    /// Returns the memory that the restore under way is known to need, in bytes.
    pub(in crate::server) fn needed_bytes(&self) -> u64 {
        match self.current.as_ref().map(|restore| &restore.phase) {
            Some(Phase::ReadingKeys(writing) | Phase::BackingUp(writing, _) | Phase::Writing(writing)) => {
                writing.memory_bytes
            }
            Some(Phase::Unpacking(_, archive_bytes)) => 2 * archive_bytes,
            Some(Phase::Receiving(..)) | None => 0,
        }
    }

    fn of(&mut self, caller: Key) -> Option<&mut Restore> {
        self.current.as_mut().filter(|restore| restore.caller == Some(caller))
    }

    /// Detaches a caller that is gone or has given up. A completely uploaded archive is still restored.
    pub(in crate::server) fn abandon(&mut self, caller: Key) {
        let Some(restore) = self.of(caller) else { return };
        restore.caller = None;
        if matches!(restore.phase, Phase::Receiving(..)) {
            self.current = None;
        }
    }

    /// Returns whether the caller's archive is completely uploaded, so that it only waits for the result.
    pub(in crate::server) fn is_running(&mut self, caller: Key) -> bool {
        self.of(caller).is_some_and(|restore| !matches!(restore.phase, Phase::Receiving(..)))
    }

    /// Plans the restore of an unpacked archive, or fails it. `id` identifies the restore in the log.
    pub(in crate::server) fn on_unpacked(
        &mut self,
        id: u64,
        run: u64,
        result: Result<Arc<Unpacked>, String>,
        target: &Target<'_>,
    ) {
        let is_its = |restore: &&mut Restore| matches!(restore.phase, Phase::Unpacking(its, _) if its == run);
        let Some(restore) = self.current.as_mut().filter(is_its) else { return };
        let unpacked = match result {
            Ok(unpacked) => unpacked,
            Err(text) => return self.end(Err((500, text))),
        };
        let plan = Plan::new(&unpacked, target, &restore.options);
        let Unpacked { state, sha256, memory_bytes, .. } = Arc::unwrap_or_clone(unpacked);
        let mut writing = Writing {
            id,
            state,
            freed_bytes: 0,
            sha256,
            memory_bytes,
            new_keys: plan.carried.iter().map(|(key_id, _)| key_id.clone()).collect(),
            plan,
            backup: None,
            begun: false,
            offset: 0,
            in_flight: 0,
            ending: false,
        };
        let (carried, needed) = (std::mem::take(&mut writing.plan.carried), writing.plan.keys_to_read());
        restore.phase = Phase::ReadingKeys(writing);
        if carried.is_empty() && needed.is_empty() {
            return self.on_key_files(id, &[]);
        }
        self.actions.push_back(RestoreAction::ReadKeys { id, carried, needed });
    }

    /// Goes on to the backup or the log, or fails the restore if keys are missing.
    pub(in crate::server) fn on_key_files(&mut self, id: u64, files: &[(String, KeyFile)]) {
        let is_its = |restore: &mut Restore| matches!(&restore.phase, Phase::ReadingKeys(its) if its.id == id);
        let Some(Restore { caller, options, phase: Phase::ReadingKeys(mut writing) }) = self.current.take_if(is_its)
        else {
            return;
        };
        let (checked, no_backup) = (writing.plan.check_keys(files, options.force), options.no_backup);
        let never = Instant::from_nanos(u64::MAX);
        let phase = if no_backup { Phase::Writing(writing) } else { Phase::BackingUp(writing, never) };
        self.current = Some(Restore { caller, options, phase });
        match checked {
            Ok(()) if no_backup => self.write(),
            Ok(()) => self.actions.push_back(RestoreAction::BackUp { id }),
            Err(why) => self.end(Err(refusal(why))),
        }
    }

    /// Sets the time by which the present state must be saved.
    pub(in crate::server) fn limit_backup(&mut self, until: Instant) {
        if let Some(Restore { phase: Phase::BackingUp(_, deadline), .. }) = &mut self.current {
            *deadline = until;
        }
    }

    /// Fails a restore whose backup takes too long. Called every few seconds.
    pub(in crate::server) fn check_backup(&mut self, now: Instant) {
        if let Some(Restore { phase: Phase::BackingUp(writing, deadline), .. }) = &self.current
            && *deadline <= now
        {
            self.on_backup(writing.id, Err("writing to backup.dir takes too long".to_owned()));
        }
    }

    /// Starts writing the state to the log once the present one is in this file, or fails the restore.
    pub(in crate::server) fn on_backup(&mut self, id: u64, file: Result<String, String>) {
        let is_its = |restore: &mut Restore| matches!(&restore.phase, Phase::BackingUp(its, _) if its.id == id);
        let Some(Restore { caller, options, phase: Phase::BackingUp(mut writing, _) }) = self.current.take_if(is_its)
        else {
            return;
        };
        match file {
            Ok(file) => writing.backup = Some(writing.plan.way_back(file)),
            Err(why) => {
                let refusal = backup::refusal(&writing.plan.leader, &why);
                return self.actions.push_back(RestoreAction::Ended(caller, Err(refusal), Class::Refused));
            }
        }
        self.current = Some(Restore { caller, options, phase: Phase::Writing(writing) });
        self.write();
    }

    /// Returns the command that drops the chunks of a restore that nobody will finish, if `state` has any.
    pub(in crate::server) fn cleanup(&self, state: &State) -> Option<Command> {
        let is_ours = |id| matches!(&self.current, Some(Restore { phase: Phase::Writing(ours), .. }) if ours.id == id);
        // A wrong checksum ends the restore and changes nothing else.
        let id = state.restore_under_way().filter(|id| !is_ours(*id))?;
        Some(Command::RestoreEnd(RestoreEnd { id, sha256: Bytes::default() }))
    }

    /// Proposes the next entries, up to the limit in flight.
    fn write(&mut self) {
        let Some(Restore { phase: Phase::Writing(writing), .. }) = &mut self.current else { return };
        let id = writing.id;
        let chunk_bytes =
            ((writing.freed_bytes + writing.state.len()) / CHUNKS).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX);
        let mut commands = Vec::new();
        if !writing.begun {
            writing.begun = true;
            commands.extend(writing.plan.first_command());
            commands.push(Command::RestoreBegin(RestoreBegin { id, total_bytes: writing.state.len() as u64 }));
        }
        while writing.in_flight + commands.len() < IN_FLIGHT && writing.offset < writing.state.len() {
            let end = writing.state.len().min(writing.offset + chunk_bytes);
            let bytes = Bytes(writing.state[writing.offset..end].to_vec());
            let offset = (writing.freed_bytes + writing.offset) as u64;
            commands.push(Command::RestoreChunk(RestoreChunk { id, offset, bytes }));
            writing.offset = end;
        }
        // The applied chunks are a second copy, and the last entry decodes a third.
        if writing.state.len() - writing.offset <= writing.offset.min(MOVED_BYTES_MAX) {
            writing.state.drain(..writing.offset);
            writing.state.shrink_to_fit();
            writing.freed_bytes += std::mem::take(&mut writing.offset);
        }
        writing.in_flight += commands.len();
        // Propose the final entry only once all earlier ones are applied.
        if writing.in_flight == 0 && !writing.ending {
            writing.ending = true;
            writing.in_flight = 1;
            commands.push(writing.plan.last_command(RestoreEnd { id, sha256: Bytes(writing.sha256.to_vec()) }));
        }
        self.actions.extend(commands.into_iter().map(|command| RestoreAction::Propose(command, id)));
    }

    /// Continues or ends the restore once one of its entries is resolved.
    pub(in crate::server) fn on_settled(&mut self, id: u64, resolution: Resolution, state: &State) {
        let Some(Restore { phase: Phase::Writing(writing), .. }) = &mut self.current else { return };
        if writing.id != id {
            return;
        }
        writing.in_flight -= 1;
        let ending = writing.ending;
        match resolution {
            Resolution::Applied { result: ApplyResult::Refused(why), .. } => {
                self.end(Err((500, format!("{RESTORE_FAILED}{why}"))));
            }
            Resolution::Applied { index, .. } if ending => {
                let (warnings, backup) = (writing.plan.warnings(state), writing.backup.take());
                let mut new_keys = std::mem::take(&mut writing.new_keys);
                new_keys.retain(|key_id| state.is_key_used(key_id));
                self.end(Ok(Restored { index, warnings, backup, new_keys }));
            }
            Resolution::Applied { .. } => self.write(),
            Resolution::Unknown if ending => {
                let saved =
                    writing.backup.take().map(|it| format!("; {} has the earlier state in {}", it.server, it.file));
                self.end_in(Class::OutcomeUnknown, Err((500, format!("{UNKNOWN}{}", saved.unwrap_or_default()))));
            }
            Resolution::NotLeader | Resolution::Unknown => self.end(Err((500, LOST.to_owned()))),
            Resolution::Rejected(_, text) => self.end(Err((500, format!("{RESTORE_FAILED}{text}")))),
        }
    }

    fn end(&mut self, result: RestoreResult<Restored>) {
        self.end_in(Class::Refused, result);
    }

    /// Like [`Self::end`], with the class of the error.
    fn end_in(&mut self, class: Class, result: RestoreResult<Restored>) {
        if let Some(restore) = self.current.take() {
            self.actions.push_back(RestoreAction::Ended(restore.caller, result, class));
        }
    }
}
