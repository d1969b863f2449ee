//! The parts that all commands share: exit statuses, errors, the context of a run, output formatting and HTTP requests.

pub(crate) mod output;
pub(crate) mod web;

use std::fmt;
use std::io;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use serde_json::{Value, json};

use crate::api::http::PATH_RULE;
use crate::base::secret;
use crate::client;
use crate::client::interactive::Interactive;
use crate::client::{Client, Settings};
use crate::wire::body::query::{QueryOptions, WriteRequest};
use crate::wire::class::ErrorKind;
use crate::wire::class::client::{HandshakeFault, display_text};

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
    /// Creates the usage error for a file that the command line names.
    pub(crate) fn in_file(file: &Path, why: impl fmt::Display) -> Failure {
        Failure::Usage(format!("{}: {why}", file.display()))
    }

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

    /// Returns the kind of the server's error. [`Failure::Other`] holds the errors of streams, and errors that a command
    /// has put a place in front of.
    pub(crate) fn kind(&self) -> ErrorKind {
        match self {
            Failure::Call(error) => error.kind(),
            Failure::Other(text) => ErrorKind::of_reply(text),
            _ => ErrorKind::Other,
        }
    }

    /// Returns a remedy, if there is one that the error text does not already give.
    pub(crate) fn hint(&self) -> Option<&'static str> {
        match (self, self.kind()) {
            (_, ErrorKind::Denied) => Some("see --token-file, HOLDFAST_TOKEN and \"holdfast acl token whoami\""),
            (_, ErrorKind::ExpiredToken) => Some("get a new one from \"holdfast acl token create\""),
            (Failure::Call(error), _) => hint_for_call(error),
            _ => None,
        }
    }

    /// Returns the failure as JSON: its text, its hint, and the [`client::Class`] of a failed call.
    pub(crate) fn to_json(&self) -> Value {
        let mut json = json!({ "error": self.to_string() });
        if let Failure::Call(error) = self {
            json["class"] = error.class().word().into();
        }
        if let Some(hint) = self.hint() {
            json["hint"] = hint.into();
        }
        json
    }
}

/// Returns the remedy for a failed call whose token was neither denied nor expired.
fn hint_for_call(error: &client::Error) -> Option<&'static str> {
    const CERTIFICATE: &str = "see --cert-file, --key-file and \"holdfast tls cert\"";
    Some(match error {
        client::Error::Connect { cause, .. } => match HandshakeFault::of(cause) {
            // The cause has the remedy.
            Some(HandshakeFault::Protocol) => return None,
            Some(HandshakeFault::ServerName) => "see --region and --tls-server-name",
            Some(HandshakeFault::ServerCertificate) => "see --ca-file and HOLDFAST_CA_FILE",
            Some(HandshakeFault::ClientCertificate) => CERTIFICATE,
            None => "is it up, and is the address right?",
        },
        client::Error::NotSent(cause) if HandshakeFault::of(cause) == Some(HandshakeFault::ClientCertificate) => {
            CERTIFICATE
        }
        client::Error::Deadline { .. } => "see --timeout",
        client::Error::OutcomeUnknown { .. } => "it may or may not have been applied: check before retrying",
        client::Error::Answered { class: client::Class::NotLeader, .. } => {
            "the request was not carried out: try again, or see \"holdfast server health\""
        }
        _ => match error.kind() {
            ErrorKind::TokenTtlTooLong => "see acl.max_token_ttl in holdfastd.toml(5)",
            ErrorKind::AclDisabled => "see acl.enabled in holdfastd.toml(5)",
            ErrorKind::KeyInUse => {
                "\"holdfast operator keyring rotate --full\" moves variables, keys, their earlier versions and secrets \
                 to a new key; for a key that is lost, see holdfast-troubleshooting(7)"
            }
            ErrorKind::InvalidPath => PATH_RULE,
            ErrorKind::InvalidUuid => {
                "a token is the Secret that \"holdfast acl token create\" printed, as in \
                 5ee8a9de-51fb-4d38-a8e0-3d2ab3d8b6a9"
            }
            ErrorKind::UnknownMethod => "this server has no such method: it may be another program, or an older one",
            _ => return None,
        },
    })
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Usage(text) | Failure::Other(text) | Failure::Lost(text) => f.write_str(text),
            Failure::Call(client::Error::Answered { text, .. }) => f.write_str(display_text(text)),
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
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) settings: Settings,
    /// Where the address in the settings is from, as words that follow "from".
    pub(crate) address_origin: String,
    pub(crate) region: String,
    pub(crate) token: String,
    pub(crate) json: bool,
    /// Whether `--stale` lets any server answer the reads that are otherwise the leader's.
    pub(crate) allows_stale: bool,
    /// Whether the settings and the token are from a profile, whose servers have TLS on every port.
    pub(crate) has_profile: bool,
    /// The enrolment of the server on which the profile was made, if it was made on one.
    pub(crate) enrolment_dir: Option<PathBuf>,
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

    /// Returns the sentence that says where the address is from, for a command that no server has answered.
    pub(crate) fn about_address(&self) -> String {
        let addresses = self.settings.addresses();
        let (noun, verb) = if addresses.len() == 1 { ("address", "is") } else { ("addresses", "are") };
        format!("the {noun} {} {verb} from {}", addresses.join(", "), self.address_origin)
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
        QueryOptions { allow_stale: self.allows_stale, ..self.query() }
    }

    /// Returns the options for a write.
    pub(crate) fn write(&self) -> WriteRequest {
        WriteRequest { region: self.region.clone(), auth_token: self.token.clone(), ..WriteRequest::default() }
    }

    /// Prints the confirmation of a write, with its index.
    pub(crate) fn done(&self, out: &mut dyn Write, what: &str, name: &str, index: u64) -> Result<Exit, Failure> {
        let text = format!("{what} {}, index {index}", output::clean(name));
        self.print(out, &json!({ "name": name, "index": index }), &text)
    }

    /// Prints the result of a command: `value` with `--json`, otherwise the line `text`.
    pub(crate) fn print(&self, out: &mut dyn Write, value: &Value, text: &str) -> Result<Exit, Failure> {
        if self.json {
            output::json(out, value)?;
        } else {
            writeln!(out, "{text}")?;
        }
        Ok(Exit::Done)
    }

    /// Prints one object: `value` with `--json`, otherwise the names and values in `pairs`.
    pub(crate) fn print_pairs(
        &self,
        out: &mut dyn Write,
        value: &Value,
        pairs: &[(&str, String)],
    ) -> Result<Exit, Failure> {
        if self.json {
            output::json(out, value)?;
        } else {
            output::pairs(out, pairs)?;
        }
        Ok(Exit::Done)
    }

    /// Prints items: as an array with `--json`, otherwise as a table with the headings `head`.
    pub(crate) fn print_list<T, const N: usize>(
        &self,
        out: &mut dyn Write,
        items: &[T],
        to_json: impl Fn(&T) -> Value,
        head: [&str; N],
        row: impl Fn(&T) -> [String; N],
    ) -> Result<Exit, Failure> {
        if self.json {
            output::json(out, &items.iter().map(to_json).collect())?;
        } else {
            output::list(out, items, head, row)?;
        }
        Ok(Exit::Done)
    }
}

/// The values of the arguments and variables of this process.
static GIVEN: OnceLock<Vec<String>> = OnceLock::new();

/// Makes [`scrubbed`] and [`log_line`] hide the secrets among these values.
pub(crate) fn never_repeat(given: &[String]) {
    GIVEN.get_or_init(|| given.to_vec());
}

/// Returns a message without the secrets that the user has given.
pub(crate) fn scrubbed(text: &str) -> String {
    secret::scrub(text, GIVEN.get().into_iter().flatten().map(String::as_str))
}

/// Prints a message on standard error, which leaves standard output to the command's results.
pub(crate) fn log_line(text: &str) {
    // A closed pipe or a terminal that has hung up is no reason to abandon the work.
    let _ = io::stderr().write_all(format!("holdfast: {}\n", scrubbed(text)).as_bytes());
}
