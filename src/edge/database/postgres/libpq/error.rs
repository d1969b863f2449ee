//! Failures of database requests, classified by what the caller may do next.

use std::fmt;

/// A failed database request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::edge) enum Error {
    /// The database could not be reached or takes no writes. The request had no effect, and the connection is unusable.
    Unreached(String),
    /// The database rejected the statement, which had no effect.
    Refused {
        /// `SQLSTATE`, five characters.
        code: String,
        /// The server's error message.
        text: String,
    },
    /// The statement's outcome is unknown: the connection was lost or timed out, or the commit may not be replicated.
    Lost(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Unreached(text) | Error::Lost(text) => f.write_str(text),
            Error::Refused { code, text } => write!(f, "{text} (SQLSTATE {code})"),
        }
    }
}

impl Error {
    /// Classifies an error that the server returned for a statement.
    pub(super) fn of_statement(code: String, text: String) -> Error {
        match code.as_str() {
            // Another host may be the primary by now.
            "25006" => Error::Unreached(format!("the database is read-only: {text} (SQLSTATE {code})")),
            // A prepared statement is missing or exists already, so the connection has changed its session.
            "26000" | "42P05" => {
                Error::Unreached(format!("{text} (SQLSTATE {code}): is a pooler in transaction mode?"))
            }
            // The server ends connections with class 08 and with 57P01 to 57P05. Errors of libpq itself have no code.
            _ if code.is_empty() || code.starts_with("08") || code.starts_with("57P") => Error::Lost(text),
            _ => Error::Refused { code, text },
        }
    }

    /// Converts libpq's verbose message about a failed connection attempt. That message is the only source of the
    /// `SQLSTATE`, and has it as in `FATAL:  28P01: text`, followed by a line with the place in the server's source.
    pub(super) fn of_connecting(message: &str) -> Error {
        let mut lines = Vec::new();
        for line in message.lines() {
            let coded = line.split_once(":  ").and_then(|(before, rest)| Some((before, rest.split_once(": ")?)));
            match coded {
                Some((before, (code, text))) if is_code(code) => {
                    lines.push(format!("{before}: {text} (SQLSTATE {code})"))
                }
                _ if line.starts_with("LOCATION:") => {}
                _ => lines.push(line.to_owned()),
            }
        }
        Error::Unreached(one_line(&lines.join(" ")))
    }

    /// Whether retrying cannot help, as with a wrong password or a missing privilege.
    pub(in crate::edge) fn is_permanent(&self) -> bool {
        // Conflicts, exhausted resources, startup and shutdown, timeouts, and a standby that may be promoted.
        let is_transient = |code: &str| ["40", "53", "57", "55P03", "25006"].iter().any(|kind| code.starts_with(kind));
        match self {
            Error::Refused { code, .. } => !is_transient(code),
            // The text has the code of each host that answered.
            Error::Unreached(text) => {
                text.contains("(SQLSTATE ") && !text.split("(SQLSTATE ").skip(1).any(is_transient)
            }
            Error::Lost(_) => false,
        }
    }
}

fn is_code(text: &str) -> bool {
    text.len() == 5 && text.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_uppercase())
}

/// Joins the lines of a message.
pub(super) fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connect_error_is_classified_by_sqlstate_in_any_language() {
        let error_of = |line: &str| Error::of_connecting(&format!("failed: {line}\nLOCATION:  f, postmaster.c:1\n"));
        let starting = error_of("FATAL:  57P03: das Datenbanksystem startet");
        assert_eq!(starting.to_string(), "failed: FATAL: das Datenbanksystem startet (SQLSTATE 57P03)");
        assert!(!starting.is_permanent());
        assert!(!error_of("FATAL:  53300: zu viele Verbindungen").is_permanent());
        assert!(!error_of("Connection refused").is_permanent());
        assert!(error_of("ВАЖНО:  28P01: пароль").is_permanent());
    }
}
