//! The parts that all commands share: exit statuses, errors, the context of a run, output formatting and an HTTP client.

pub(crate) mod output;
pub(crate) mod web;

use std::fmt;
use std::io;
use std::io::Write;
use std::sync::Arc;

use crate::api::http::PATH_RULE;
use crate::client;
use crate::client::interactive::Interactive;
use crate::client::{Client, Settings};
use crate::wire::body::query::{QueryOptions, WriteRequest};

/// The result of a run, which determines the exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The command succeeded.
    Done,
    /// The server refused the request, or the requested object does not exist.
    Failed,
    /// The command line, or a file it names, is wrong.
    Usage,
    /// The server did not answer: it was unreachable, the connection broke, or the call timed out.
    Unreachable,
    /// The outcome of a write is unknown.
    OutcomeUnknown,
    /// Another client holds the lock.
    NotLocked,
    /// A lock was lost while its command ran.
    LockLost,
    /// The exit status of a command that ran under a lock.
    Of(u8),
}

impl Exit {
    /// Returns the exit status.
    pub fn status(self) -> u8 {
        match self {
            Exit::Done => 0,
            Exit::Failed => 1,
            Exit::Usage => 2,
            Exit::Unreachable => 3,
            Exit::OutcomeUnknown => 4,
            Exit::NotLocked => 75,
            Exit::LockLost => 76,
            Exit::Of(status) => status,
        }
    }
}

/// The error of a command.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Failure {
    /// The command line, or a file it names, is wrong.
    Usage(String),
    /// A call to the server failed.
    Call(client::Error),
    /// Any other failure, with its message.
    Other(String),
    /// The server did not answer; contains the message.
    Lost(String),
    /// The reader of standard output has closed it, which counts as success.
    OutputClosed,
}

impl Failure {
    pub(crate) fn exit(&self) -> Exit {
        match self {
            Failure::Usage(_) => Exit::Usage,
            Failure::Call(error) if error.is_outcome_unknown() => Exit::OutcomeUnknown,
            Failure::Call(client::Error::Answered { .. } | client::Error::Malformed(_)) | Failure::Other(_) => {
                Exit::Failed
            }
            Failure::Call(_) | Failure::Lost(_) => Exit::Unreachable,
            Failure::OutputClosed => Exit::Done,
        }
    }
}

impl Failure {
    /// Returns a remedy, if there is one that the error text does not already give.
    pub(crate) fn hint(&self) -> Option<&'static str> {
        match self {
            // The cause has the remedy.
            Failure::Call(client::Error::Connect { cause, .. })
                if cause.contains("it speaks ") || cause.contains("when TLS began") =>
            {
                None
            }
            Failure::Call(client::Error::Connect { cause, .. }) if cause.contains("lacks the expected name") => {
                Some("see --region and --tls-server-name")
            }
            Failure::Call(client::Error::Connect { cause, .. }) if cause.contains("invalid peer certificate") => {
                Some("see --ca-file and HOLDFAST_CA_FILE")
            }
            Failure::Call(client::Error::Connect { cause, .. } | client::Error::NotSent(cause))
                if cause.contains("client certificate") =>
            {
                Some("see --cert-file, --key-file and \"holdfast tls cert\"")
            }
            Failure::Call(client::Error::Connect { .. }) => {
                Some("is it up, and is --address or HOLDFAST_RPC_ADDR right?")
            }
            Failure::Call(client::Error::Deadline { .. }) => Some("see --timeout"),
            Failure::Call(client::Error::OutcomeUnknown { .. }) => {
                Some("it may or may not have been applied: check before retrying")
            }
            Failure::Call(client::Error::Answered { text, .. }) | Failure::Other(text)
                if text.ends_with("Permission denied") =>
            {
                Some("see --token-file, HOLDFAST_TOKEN and \"holdfast acl token self\"")
            }
            Failure::Call(client::Error::Answered { class: client::Class::NotLeader, .. }) => {
                Some("the request was not carried out: try again, or see \"holdfast server health\"")
            }
            Failure::Call(client::Error::Answered { text, .. }) | Failure::Other(text)
                if text.ends_with("ACL token expired") =>
            {
                Some("get a new one from \"holdfast acl token create\"")
            }
            Failure::Call(client::Error::Answered { text, .. })
                if text.contains("expiration time cannot be more than") =>
            {
                Some("see acl.max_token_ttl in holdfastd.toml(5)")
            }
            Failure::Call(client::Error::Answered { text, .. }) if text.ends_with("ACL support disabled") => {
                Some("see acl.enabled in holdfastd.toml(5)")
            }
            Failure::Call(client::Error::Answered { text, .. }) if text.contains("invalid path ") => Some(PATH_RULE),
            Failure::Call(client::Error::Answered { text, .. }) if text.contains("UUID must be 36 characters") => Some(
                "a token is the Secret that \"holdfast acl token create\" printed, as in 5ee8a9de-51fb-4d38-a8e0-3d2ab3d8b6a9",
            ),
            Failure::Call(client::Error::Answered { text, .. }) if text.contains("can't find") => {
                Some("this server has no such method: it may be another program, or an older one")
            }
            _ => None,
        }
    }

    /// Returns the failure as JSON: its text, its hint, and the [`client::Class`] of a failed call.
    pub(crate) fn to_json(&self) -> serde_json::Value {
        let mut json = serde_json::json!({ "error": self.to_string() });
        if let (Failure::Call(error), Some(fields)) = (self, json.as_object_mut()) {
            fields.insert("class".to_owned(), error.class().word().into());
        }
        if let (Some(hint), Some(fields)) = (self.hint(), json.as_object_mut()) {
            fields.insert("hint".to_owned(), hint.into());
        }
        json
    }

    /// Returns a server's error text for display: without the status code, and without the header of a list that holds
    /// a single error.
    pub(crate) fn display_text(text: &str) -> &str {
        let numbered = text.strip_prefix("RPC Error:: ").and_then(|rest| rest.split_once(','));
        let text = numbered.filter(|(number, _)| number.parse::<u16>().is_ok()).map_or(text, |(_, words)| words);
        text.strip_prefix("1 error occurred:\n\t* ").unwrap_or(text).trim_end()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Usage(text) | Failure::Other(text) | Failure::Lost(text) => f.write_str(text),
            Failure::Call(client::Error::Answered { text, .. }) => f.write_str(Failure::display_text(text)),
            Failure::Call(error) => error.fmt(f),
            Failure::OutputClosed => f.write_str("standard output is closed"),
        }
    }
}

impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Failure {
        Failure::Call(error)
    }
}

impl From<io::Error> for Failure {
    /// Converts an error from writing to standard output, the only I/O error that commands pass on unconverted.
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::OutputClosed,
            _ => Failure::Other(format!("cannot write: {error}")),
        }
    }
}

/// The connection settings and output options of a run.
pub(crate) struct Context {
    pub(crate) settings: Settings,
    pub(crate) region: String,
    pub(crate) token: String,
    pub(crate) json: bool,
    /// Whether standard output is a terminal.
    pub(crate) is_terminal: bool,
    /// Whether to show progress, which is the case if standard error is a terminal.
    pub(crate) shows_progress: bool,
    /// State that the run's clients share. `None` if they must make no call beyond those requested, as in a benchmark.
    pub(crate) interactive: Option<Arc<Interactive>>,
}

impl Context {
    /// Creates a client, which is not connected yet.
    pub(crate) fn client(&self) -> Client {
        Client::of_command(self.settings.clone(), self.interactive.clone())
    }

    /// Returns the options for a read that any server may answer.
    pub(crate) fn query(&self) -> QueryOptions {
        QueryOptions {
            region: self.region.clone(),
            auth_token: self.token.clone(),
            allow_stale: true,
            ..QueryOptions::default()
        }
    }

    /// Returns the options for a read that the leader must answer, so that a write based on it undoes nothing newer.
    pub(crate) fn fresh_query(&self) -> QueryOptions {
        QueryOptions { allow_stale: false, ..self.query() }
    }

    /// Returns the options for a write.
    pub(crate) fn write(&self) -> WriteRequest {
        WriteRequest { region: self.region.clone(), auth_token: self.token.clone(), ..WriteRequest::default() }
    }

    /// Prints the confirmation of a write, with its index.
    pub(crate) fn done(&self, out: &mut dyn Write, what: &str, name: &str, index: u64) -> Result<Exit, Failure> {
        if self.json {
            output::json(out, &serde_json::json!({ "name": name, "index": index }))?;
        } else {
            writeln!(out, "{what} {}, index {index}", output::clean(name))?;
        }
        Ok(Exit::Done)
    }
}

/// Prints a message on standard error, which leaves standard output to the command's results.
pub(crate) fn log_line(text: &str) {
    // A closed pipe or a terminal that has hung up is no reason to abandon the work.
    let _ = io::stderr().write_all(format!("holdfast: {text}\n").as_bytes());
}
