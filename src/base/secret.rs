//! Keeps possible secrets in user input out of error messages.
//!
//! Users paste a key or a token where a file name belongs, or put a password in an address. Errors end up in logs,
//! which more people can read than the keys.

use std::path::Path;

use crate::base::uuid::is_uuid;

/// Longest run of letters and digits that still counts as a word, in characters.
const RUN_MAX: usize = 39;
/// Longest text of only Base64 characters that still counts as a name, in characters.
const BASE64_MAX: usize = 59;

/// The start of every join token.
pub(crate) const JOIN_TOKEN_PREFIX: &str = "hfj";

/// Whether a text may be a key, a token or an address with a password.
pub fn may_be_secret(text: &str) -> bool {
    let text = text.trim();
    let in_run = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '=');
    text.contains("-----")
        || text.contains("PRIVATE KEY")
        || text.contains('\n')
        || text.contains("://") && text.contains('@')
        || text.contains("password=")
        || text.len() > RUN_MAX && text.starts_with(JOIN_TOKEN_PREFIX)
        // An access token is a UUID.
        || is_uuid(text)
        || text.split(|c| !in_run(c)).any(|run| run.len() > RUN_MAX)
        || text.len() > BASE64_MAX && text.chars().all(|c| in_run(c) || matches!(c, '/' | '\\'))
}

/// Returns `text` in quotes, or only its length if it may be a secret.
pub fn quoted(text: &str) -> String {
    if may_be_secret(text) { hidden(text) } else { format!("{text:?}") }
}

/// Returns `path` as text, or only its length if it may be a secret.
pub fn path(path: &Path) -> String {
    let text = path.display().to_string();
    if is_content(path) { hidden(&text) } else { text }
}

/// Whether `path` looks like the contents of a secret file rather than its name.
pub fn is_content(path: &Path) -> bool {
    let text = path.to_string_lossy();
    // Folders may have long names; no key and no token begins so.
    let is_path = text.starts_with(['/', '.', '~']) && !text.contains("-----") && !text.contains('\n');
    !is_path && may_be_secret(&text)
}

/// Redacts from the message `message` every argument in the command line `line` that may be a secret.
pub fn scrub<'a>(message: &str, line: impl IntoIterator<Item = &'a str>) -> String {
    let mut message = message.to_owned();
    for argument in line {
        // In `--key-file=...` only the value is checked; the option's name may stay.
        let given = if argument.starts_with("--") && !argument.starts_with("---") {
            argument.split_once('=').map_or(argument, |(_, value)| value)
        } else {
            argument
        };
        // A key that begins with hyphens is taken for an option, and named without what comes after its first `=`.
        for part in std::iter::once(given).chain(given.split('=')).filter(|part| may_be_secret(part)) {
            message = message.replace(part, &hidden(part));
        }
    }
    message
}

fn hidden(text: &str) -> String {
    format!("({} characters, not repeated: they may be a secret)", text.chars().count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_secrets_are_redacted_from_errors() {
        let key = "-----BEGIN PRIVATE KEY-----\nMIGHAgEA\n-----END PRIVATE KEY-----";
        let token = "5ee8a9de-51fb-4d38-a8e0-3d2ab3d8b6a9";
        let with_option = format!("--timeout={token}");
        let message =
            scrub(&format!("error: '{key}' found, and '{token}' for --timeout"), [key, &with_option, "found"]);
        assert!(
            !message.contains("MIGH") && !message.contains(token) && message.ends_with("for --timeout"),
            "{message}"
        );
        let padded = "-----BEGIN PRIVATE KEY-----MFECAQEwBQYDK2VwBCIE==-----END PRIVATE KEY-----";
        let message = scrub("error: '-----BEGIN PRIVATE KEY-----MFECAQEwBQYDK2VwBCIE' found", [padded]);
        assert!(!message.contains("MFEC"), "{message}");
    }

    #[test]
    fn names_are_repeated_and_secrets_are_not() {
        for name in [
            "/etc/holdfast/tls/server-key.pem",
            "/var/lib/holdfast/keyring/5ee8a9de-51fb-4d38-a8e0-3d2ab3d8b6a9.pk8",
            "10.0.0.1:4647",
            "hf1.a-very-long-name-of-a-machine.in-a-very-long-domain.example.com:4647",
            "global",
            "",
        ] {
            assert_eq!(quoted(name), format!("{name:?}"));
            assert_eq!(path(Path::new(name)), name);
        }
        let layer = format!("/var/lib/docker/overlay2/{}/merged/key.pem", "0123456789abcdef".repeat(4));
        assert_eq!(path(Path::new(&layer)), layer);
        for secret in [
            "-----BEGIN PRIVATE KEY-----",
            "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQg",
            "MIGHAgEAMBMGByqGSM49AgE/GCCqGSM49AwEHBG0wawIBAQQgQx/abcdefghijk+MN",
            "5ee8a9de-51fb-4d38-a8e0-3d2ab3d8b6a9\n",
            "postgres://holdfast:word@db/holdfast",
            "postgres://db/holdfast?password=word",
            "host=db password=word",
        ] {
            assert!(may_be_secret(secret) && !quoted(secret).contains(secret.trim()), "{secret}");
            assert!(is_content(Path::new(secret)));
        }
    }
}
