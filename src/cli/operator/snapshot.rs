//! `holdfast operator snapshot`: save, inspect, restore.

use std::io::{Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use ring::digest;
use serde_json::json;

use crate::base::suggest::shell_word;
use crate::base::time::format_rfc3339;
use crate::cli::args::SnapshotCommand;
use crate::cli::input::{self, Rereadable};
use crate::cli::kv::{asks, confirm};
use crate::cli::output;
use crate::cli::private_file::PrivateFile;
use crate::cli::progress::Progress;
use crate::cli::var::history::words::ago;
use crate::cli::{Context, Exit, Failure, target};
use crate::client::Error;
use crate::console::log_line;
use crate::edge::storage::wrapping::WrappingKeys;
use crate::edge::workers::snapshot_keys::SnapshotKeys;
use crate::state::snapshot::summary::{Summary, first_pass, summarize_once};
use crate::wire::archive;
use crate::wire::body::operator::{
    SnapshotBeforeRestore, SnapshotRestoreRequest, SnapshotRestoreResponse, SnapshotSaveResponse,
};
use crate::wire::body::query::GenericRequest;
use crate::wire::class::Class;
use crate::wire::json::push_base64;
use crate::wire::methods::{self};
use crate::wire::msgpack::{Bytes, Msg};
use crate::wire::streaming::{StreamErrWrapper, StreamError};

/// Time limit for the server's reply, which comes only after it has compressed or restored the snapshot.
const PACKING_TIME_MAX: Duration = Duration::from_secs(3600);
/// Time without progress after which a transfer fails.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Time for which a save is repeated while the server is too busy for it.
const BUSY_TIME_MAX: Duration = Duration::from_secs(300);
/// Bounds of the pause between those attempts. It doubles, because each attempt makes the server compress its state.
const BUSY_PAUSE_MIN: Duration = Duration::from_secs(1);
const BUSY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Size of one chunk of a transfer.
const PIECE_BYTES: usize = 64 * 1024;

const NO_RECOVERY_KEY: &str = "--keyring needs a file with the recovery key here. Copy the files of a key ring into the \
                               directory keyring in the leader's data directory instead";
pub(in crate::cli) const NO_BACKUP: &str =
    "the leader runs an earlier version, and has not saved the state from before the restore";

/// Runs a `snapshot` subcommand.
///
/// # Errors
/// Fails if a call fails, a file cannot be read or written, or the archive is invalid.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &SnapshotCommand) -> Result<Exit, Failure> {
    match command {
        SnapshotCommand::Save { stale, file, .. } => save(context, out, *stale, file),
        SnapshotCommand::Inspect { file } => inspect(context, out, file),
        SnapshotCommand::Restore { force, all, no_backup, yes, keyring, file } => {
            let (force, all, no_backup) = (*force, *all, *no_backup);
            let request =
                SnapshotRestoreRequest { force, all, no_backup, write: context.write(), ..Default::default() };
            restore(context, out, request, keyring.as_deref(), file, asks(context, *yes))
        }
    }
}

fn save(context: &Context, out: &mut dyn Write, stale: bool, file: &Path) -> Result<Exit, Failure> {
    let mut request = GenericRequest { query: context.query() };
    request.query.allow_stale = stale;
    let progress = Progress::new(context, "Waiting for the server to compress the snapshot");
    let ask = || {
        let mut stream = context.client().open_stream(methods::OperatorSnapshotSave, &request)?;
        let head =
            stream.next(PACKING_TIME_MAX)?.ok_or_else(|| Failure::Lost("the server sent no reply".to_owned()))?;
        let head = SnapshotSaveResponse::from_bytes(&head)
            .map_err(|error| Failure::Other(format!("answer cannot be read: {error}")))?;
        Ok((head, stream))
    };
    let began = Instant::now();
    let (head, mut stream) = ask_while_busy(ask, |pause| {
        progress.begin("Waiting for the server, which is busy", None);
        std::thread::sleep(pause);
        began.elapsed()
    })?;
    // The file gets its final name only after its checksum was verified.
    let mut to = if file.as_os_str() == "-" { None } else { Some(PrivateFile::create(file)?) };
    let mut sum = digest::Context::new(&digest::SHA256);
    progress.begin("Downloading", None);
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        let len = stream.read(&mut piece, SILENCE_MAX)?;
        let Some(bytes) = piece.get(..len).filter(|bytes| !bytes.is_empty()) else { break };
        sum.update(bytes);
        match &mut to {
            Some(to) => to.write_all(bytes)?,
            None => out.write_all(bytes)?,
        }
        progress.add(len);
    }
    let bytes = progress.end();
    let mut text = "sha-256=".to_owned();
    push_base64(sum.finish().as_ref(), &mut text);
    if text != head.snapshot_checksum {
        return Err(Failure::Lost("the snapshot was damaged or incomplete and was not saved: try again".to_owned()));
    }
    if head.lacks_keys {
        log_line(&format!("warning: {}", archive::LACKS_KEYS));
    }
    let Some(to) = to.filter(|to| !to.is_standard_output()) else { return Ok(Exit::Done) };
    to.keep()?;
    if context.json {
        let mut value =
            json!({"file": file.to_string_lossy(), "bytes": bytes, "index": head.meta.index, "checksum": text});
        if let Some(name) = target::name(context) {
            value["server"] = name.into();
        }
        output::json(out, &value)?;
    } else {
        writeln!(out, "Saved {bytes} bytes, index {}, to {}", head.meta.index, file.display())?;
    }
    Ok(Exit::Done)
}

/// Repeats `ask` until the server accepts the save, or for [`BUSY_TIME_MAX`]. `wait` pauses, and returns the time since
/// the first attempt.
fn ask_while_busy<S>(
    mut ask: impl FnMut() -> Result<(SnapshotSaveResponse, S), Failure>,
    mut wait: impl FnMut(Duration) -> Duration,
) -> Result<(SnapshotSaveResponse, S), Failure> {
    let (mut pause, mut elapsed) = (BUSY_PAUSE_MIN, Duration::ZERO);
    loop {
        let (head, stream) = ask()?;
        if head.error_code != 429 || elapsed >= BUSY_TIME_MAX {
            return refused(&head).map(|()| (head, stream));
        }
        drop(stream);
        elapsed = wait(pause.min(BUSY_TIME_MAX.saturating_sub(elapsed)));
        pause = BUSY_PAUSE_MAX.min(pause * 2);
    }
}

fn refused(head: &SnapshotSaveResponse) -> Result<(), Failure> {
    if head.error_code == 0 && head.error_msg.is_empty() {
        return Ok(());
    }
    Err(Failure::Other(head.error_msg.clone()))
}

/// Checks a file, and returns its metadata, its figures and its size in bytes.
pub(in crate::cli) fn summarized(file: &Path) -> Result<(archive::Meta, Summary, u64), Failure> {
    let source = input::open(file)?;
    let checked = if input::is_pipe(file) {
        summarize_once(source)
    } else {
        let reopen = || std::fs::File::open(file).map_err(|error| error.to_string());
        first_pass(source, |_| ()).and_then(|(figures, rest)| rest.finish(reopen).map(|()| figures))
    };
    checked.map_err(|why| Failure::in_file(file, format!("damaged or not a snapshot that this version reads: {why}")))
}

/// Returns the IDs of the keys that a snapshot needs and does not carry.
pub(in crate::cli) fn missing_keys<'a>(meta: &archive::Meta, held: &'a Summary) -> Vec<&'a str> {
    let is_carried = |key_id: &str| meta.keyring.as_ref().is_some_and(|carried| carried.keys.contains_key(key_id));
    held.required_keys().map(|key| &*key.key_id).filter(|id| !is_carried(id)).collect()
}

fn inspect(context: &Context, out: &mut dyn Write, file: &Path) -> Result<Exit, Failure> {
    let (meta, held, archive_bytes) = summarized(file)?;
    let figures = held.counts();
    let keys: Vec<&str> = held.keys().iter().map(|key| &*key.key_id).collect();
    let recovery_key_id = meta.keyring.as_ref().map(|carried| carried.recovery_key_id.as_str());
    let is_readable = held.has_readable_secrets() || recovery_key_id == Some("");
    let required = missing_keys(&meta, &held);
    let counts: serde_json::Map<String, serde_json::Value> =
        figures.iter().map(|(name, count)| (name.to_lowercase().replace(' ', "_"), json!(count))).collect();
    let value = json!({
        "id": meta.id, "index": meta.index, "term": meta.term, "state_bytes": held.bytes,
        "archive_bytes": archive_bytes, "holds": counts, "keys": keys, "readable_secrets": is_readable,
        "recovery_key_id": recovery_key_id.filter(|id| !id.is_empty()), "missing_keys": required,
    });

    let mut pairs = vec![
        ("ID", output::clean(&meta.id)),
        ("Index", meta.index.to_string()),
        ("Term", meta.term.to_string()),
        ("Bytes", format!("{} ({archive_bytes} compressed)", held.bytes)),
    ];
    pairs.extend(figures.iter().map(|(name, count)| (*name, count.to_string())));
    pairs.push(("Secrets", if is_readable { "readable" } else { "protected" }.to_owned()));
    pairs.push(("Recovery key", output::or_dash(recovery_key_id.unwrap_or_default())));
    pairs.push(("Required keys", output::or_dash(&required.join(", "))));
    context.print_pairs(out, &value, &pairs)
}

fn restore(
    context: &Context,
    out: &mut dyn Write,
    mut request: SnapshotRestoreRequest,
    keys: Option<&Path>,
    file: &Path,
    is_asked: bool,
) -> Result<Exit, Failure> {
    let wrong = |error: &dyn std::fmt::Display| Failure::in_file(input::name(file), error);
    let mut source = Rereadable::open(file)?;
    let mut progress = Progress::new(context, "Checking the snapshot");
    // Validate the archive before sending it.
    let (meta, bytes) = archive::scan(&mut source, |_| ()).map_err(|error| wrong(&error))?;
    if keys.is_some() {
        let keys = SnapshotKeys::find(&meta, keys, &WrappingKeys::default()).map_err(Failure::Usage)?;
        request.recovery_key = keys.secret().ok_or_else(|| Failure::Usage(NO_RECOVERY_KEY.to_owned()))?;
    }
    if is_asked {
        let read = source.rewound().map_err(|error| wrong(&error))?;
        let ((_, held, _), _) = first_pass(read, |_| ()).map_err(|why| wrong(&why))?;
        progress.end();
        confirm(&question(&held, &request))?;
        progress = Progress::new(context, "Uploading");
    }
    let source = source.rewound().map_err(|error| wrong(&error))?;
    let mut stream = context.client().open_stream(methods::OperatorSnapshotRestore, &request)?;
    progress.begin("Uploading", Some(bytes));
    let mut sent = Ok(());
    let mut buffer = vec![0; PIECE_BYTES];
    while let len @ 1.. = source.read(&mut buffer).map_err(|error| wrong(&error))? {
        let piece = &buffer[..len];
        let frame = StreamErrWrapper { error: None, payload: Some(Bytes(piece.to_vec())) };
        sent = stream.send_within(&frame.to_bytes(), SILENCE_MAX);
        if sent.is_err() {
            break;
        }
        progress.add(piece.len());
    }
    progress.begin("Waiting for the servers to restore the snapshot", None);
    let end = StreamErrWrapper { error: Some(StreamError { message: "EOF".to_owned(), code: None }), payload: None };
    let sent = sent.and_then(|()| stream.send_within(&end.to_bytes(), SILENCE_MAX));
    // If sending failed, the server has probably replied with the reason.
    let reply = stream.next(PACKING_TIME_MAX);
    progress.end();
    let SnapshotRestoreResponse { warnings, result, backup } = restore_result(reply, sent)?;
    let lacks_backup = (backup.is_none() && !request.no_backup).then(|| NO_BACKUP.to_owned());
    for warning in warnings.into_iter().flatten().chain(lacks_backup) {
        log_line(&format!("warning: {}", output::clean(&warning)));
    }
    let (name, index) = (file.display().to_string(), result.meta.index);
    let mut value = json!({ "name": name, "index": index });
    let mut text = format!("Restored {}, index {index}", output::clean(&name));
    if let Some(backup) = backup {
        let (command, advice) = way_back(&backup);
        text += &format!("\n{advice}");
        value["backup"] = json!({ "server": backup.server, "file": backup.file, "command": command });
    }
    context.print(out, &value, &text)
}

/// Describes a snapshot, and asks whether to restore it.
fn question(held: &Summary, request: &SnapshotRestoreRequest) -> String {
    let date = held.date_unix_nanos();
    let written = format!("{}, at {}", ago(date), format_rfc3339(date / 1_000_000_000, 0));
    let counts: String = held.counts().iter().map(|(name, count)| format!("  {name:<19}{count}\n")).collect();
    let what = if request.all { "all data, policies, roles, tokens and history" } else { "all data" };
    let saving = if request.no_backup { "is not saved" } else { "is saved first" };
    format!(
        "The snapshot's last write was {written}. It holds:\n{counts}The present state {saving}. Replace {what} with \
         the snapshot's?"
    )
}

/// Returns the command that takes a restore back, and the lines that show it to a person.
pub(in crate::cli) fn way_back(backup: &SnapshotBeforeRestore) -> (String, String) {
    let all = if backup.needs_all { "--all " } else { "" };
    let command = format!("holdfast operator snapshot restore {all}{}", shell_word(&backup.file));
    let [server, line] = [&backup.server, &command].map(|text| output::clean(text));
    (command, format!("The earlier state is saved on the server {server}. To go back to it, run there:\n  {line}"))
}

/// Interprets the reply to a restore. Once the archive is `sent`, a missing reply leaves the outcome unknown.
fn restore_result(
    reply: Result<Option<Vec<u8>>, Error>,
    sent: Result<(), Error>,
) -> Result<SnapshotRestoreResponse, Failure> {
    let unknown = |cause| Failure::Call(Error::OutcomeUnknown { place: None, cause: Box::new(cause) });
    let reply = match (reply, sent) {
        (Ok(Some(reply)), _) => reply,
        (_, Err(error)) => return Err(error.into()),
        (Err(error), Ok(())) => return Err(error.of_write(None).into()),
        (Ok(None), Ok(())) => return Err(unknown(Error::Malformed("the server sent no reply".to_owned()))),
    };
    let reply =
        SnapshotRestoreResponse::from_bytes(&reply).map_err(|why| unknown(Error::Malformed(why.to_string())))?;
    let text = &reply.result.error_msg;
    if Class::of_text(text) == Class::OutcomeUnknown {
        return Err(unknown(Error::System(text.clone())));
    }
    refused(&reply.result).map(|()| reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_save_is_repeated_for_a_bounded_time_and_only_while_the_server_is_busy() {
        for (codes, is_saved, seconds) in [(&[429, 429, 0][..], true, 3), (&[403], false, 0), (&[429; 99], false, 300)]
        {
            let (mut codes, mut elapsed) = (codes.iter(), Duration::ZERO);
            let ask = || Ok((SnapshotSaveResponse { error_code: *codes.next().unwrap(), ..Default::default() }, ()));
            let result = ask_while_busy(ask, |pause| {
                elapsed += pause;
                elapsed
            });
            assert_eq!((result.is_ok(), elapsed.as_secs()), (is_saved, seconds));
        }
    }

    #[test]
    fn a_restore_that_may_have_happened_is_not_reported_as_refused() {
        let answer = |text: &str| {
            let reply = SnapshotSaveResponse { error_code: 500, error_msg: text.to_owned(), ..Default::default() };
            Ok(Some(reply.to_bytes()))
        };
        let late = || Error::Deadline { sent: true };
        for (reply, sent, exit) in [
            (answer("outcome unknown: the leader was lost after the write was sent"), Ok(()), Exit::OutcomeUnknown),
            (answer("leadership lost while restoring the snapshot: nothing was changed"), Ok(()), Exit::Failed),
            (Ok(None), Ok(()), Exit::OutcomeUnknown),
            (Err(late()), Ok(()), Exit::OutcomeUnknown),
            (Ok(None), Err(late()), Exit::Unreachable),
        ] {
            assert_eq!(restore_result(reply, sent).unwrap_err().exit(), exit);
        }
    }
}
