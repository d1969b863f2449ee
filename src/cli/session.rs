//! `holdfast session`: lists and closes client sessions, and queries the outcome of a write.

use std::io::Write;

use serde_json::json;

use crate::base::size::SECRET_FILE_BYTES_MAX;
use crate::base::time::format_duration;
use crate::cli::args::SessionCommand;
use crate::cli::input;
use crate::cli::output;
use crate::cli::var::time;
use crate::cli::{Context, Exit, Failure};
use crate::wire::body::query::GenericRequest;
use crate::wire::body::session::{KEY_BYTES, SessionKey, SessionOutcomeRequest, SessionRequest, SessionStub};
use crate::wire::methods::{self};

/// Runs a `session` subcommand.
///
/// # Errors
/// Fails if a call fails, or if the session key is invalid.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &SessionCommand) -> Result<Exit, Failure> {
    match command {
        SessionCommand::Ls => list(context, out),
        SessionCommand::Close { id } => {
            let request = SessionRequest { id: *id, key: SessionKey::default(), write: context.write() };
            let reply = context.client().invoke(methods::SessionClose, &request)?;
            context.done(out, "Closed session", &id.to_string(), reply.meta.index)
        }
        SessionCommand::Outcome { secret_file, id, sequence } => {
            let key = read_key(&input::text(secret_file, SECRET_FILE_BYTES_MAX)?)?;
            outcome(context, out, key, *id, *sequence)
        }
    }
}

fn list(context: &Context, out: &mut dyn Write) -> Result<Exit, Failure> {
    let reply = context.client().invoke(methods::SessionList, &GenericRequest { query: context.fresh_query() })?;
    let to_json = |session: &SessionStub| {
        json!({
            "id": session.id, "name": session.name, "server_id": session.server_id,
            "accessor_id": session.accessor_id, "ttl": ttl(session), "opened": time(session.opened),
            "deadline": time(session.deadline), "acknowledged_below": session.acknowledged_below,
            "replies": session.replies, "reply_bytes": session.reply_bytes,
        })
    };
    let head = ["ID", "Name", "Owner", "Server", "TTL", "Created", "Expires", "Acknowledged below", "Replies", "Bytes"];
    context.print_list(out, &reply.sessions, to_json, head, |session| {
        [
            session.id.to_string(),
            output::or_dash(&session.name),
            output::or_dash(&session.accessor_id),
            output::or_dash(&session.server_id),
            ttl(session),
            time(session.opened),
            time(session.deadline),
            session.acknowledged_below.to_string(),
            session.replies.to_string(),
            session.reply_bytes.to_string(),
        ]
    })
}

fn ttl(session: &SessionStub) -> String {
    format_duration(std::time::Duration::from_nanos(u64::try_from(session.ttl).unwrap_or(0)))
}

fn outcome(context: &Context, out: &mut dyn Write, key: SessionKey, id: u64, sequence: u64) -> Result<Exit, Failure> {
    let request = SessionOutcomeRequest { id, key, sequence, query: context.fresh_query() };
    let reply = context.client().invoke(methods::SessionOutcome, &request)?;
    let value = json!({ "outcome": reply.outcome, "index": reply.write_index, "error": reply.error });
    let mut rows = vec![("Outcome", output::clean(&reply.outcome))];
    if reply.write_index > 0 {
        rows.push(("Index", reply.write_index.to_string()));
    }
    if !reply.error.is_empty() {
        rows.push(("Error", output::clean(&reply.error)));
    }
    context.print_pairs(out, &value, &rows)
}

/// Parses a session key from hexadecimal digits.
fn read_key(text: &str) -> Result<SessionKey, Failure> {
    let wrong = || Failure::Usage(format!("a session's key is {} hexadecimal digits", 2 * KEY_BYTES));
    SessionKey::from_hex(text.trim()).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::body::session::SessionListReply;
    use crate::wire::body::session::SessionOutcomeReply;
    use crate::wire::msgpack::Msg;

    #[test]
    fn a_key_is_read_from_digits() {
        let digits = "000102030405060708090a0b0c0d0e0f";
        assert_eq!(read_key(&format!("{digits}\n")).unwrap(), SessionKey((0..16).collect()));
        for wrong in
            ["", "00", "zz0102030405060708090a0b0c0d0e0f", &format!("{digits}0"), "é00102030405060708090a0b0c0d0e0"]
        {
            assert!(read_key(wrong).is_err(), "{wrong:?}");
        }
    }

    // R2.12: what became of a write can be asked from a shell; the list shows no key.
    #[test]
    fn sessions_and_outcomes_are_shown() {
        use crate::client::tests::fake::{FakeAction, reply, serve};
        let address = serve(None, |method, body| match method {
            "Session.List" => {
                let name = "billing".to_owned();
                let session = SessionStub { id: 7, name, ttl: 60_000_000_000, replies: 2, ..SessionStub::default() };
                reply(&SessionListReply { sessions: vec![session], ..SessionListReply::default() })
            }
            "Session.Outcome" => {
                let request = SessionOutcomeRequest::from_bytes(body).unwrap();
                assert_eq!((request.id, request.sequence, request.key.0.len()), (7, 3, 16));
                let outcome = "applied".to_owned();
                reply(&SessionOutcomeReply { outcome, write_index: 41, ..SessionOutcomeReply::default() })
            }
            _ => FakeAction::Refuse("rpc: can't find method"),
        });
        let folder = tempfile::tempdir().unwrap();
        let key = folder.path().join("key");
        std::fs::write(&key, "00".repeat(16)).unwrap();
        let holdfast = |line: &[&str]| {
            let (mut out, mut err) = (Vec::new(), Vec::new());
            let words = [&["holdfast", "--address", &address], line].concat();
            let exit = crate::cli::run(words.into_iter().map(Into::into), &mut out, &mut err);
            assert_eq!((exit, err.as_slice()), (Exit::Done, &b""[..]));
            String::from_utf8(out).unwrap()
        };
        let listed = holdfast(&["session", "ls"]);
        assert!(listed.contains("billing") && listed.contains("1m"), "{listed}");
        let json: serde_json::Value = serde_json::from_str(&holdfast(&["session", "ls", "--json"])).unwrap();
        assert_eq!((&json[0]["id"], &json[0]["replies"]), (&json!(7), &json!(2)));
        let printed = holdfast(&["session", "outcome", "--secret-file", key.to_str().unwrap(), "7", "3"]);
        assert!(printed.contains("applied") && printed.contains("41"), "{printed}");
    }
}
