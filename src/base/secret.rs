//! Keeps possible secrets in user input out of error messages.
//!
//! Users paste a key or a token where a file name belongs, or put a password in an address. Errors end up in logs,
//! which more people can read than the keys.

use std::collections::BTreeSet;
use std::path::Path;

use crate::base::uuid::is_uuid;

/// Longest run of letters and digits that still counts as a word, in characters.
const RUN_MAX: usize = 39;
/// Longest text of only Base64 characters that still counts as a name, in characters.
const BASE64_MAX: usize = 59;
/// Longest path of only Base64 characters, in characters. Longer ones are Base64 that happens to begin with a slash.
const BASE64_PATH_MAX: usize = 199;
/// Shortest part of a secret that is hidden on its own, in characters.
const PIECE_CHARS: usize = 16;

/// The start of every join token.
pub(crate) const JOIN_TOKEN_PREFIX: &str = "hfj";
/// The same for an invitation to link two sites.
pub(crate) const INVITATION_PREFIX: &str = "hfs";

/// A token's secret, which is never shown.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Token(pub String);

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_empty() { "Token(none)" } else { "Token(hidden)" })
    }
}

/// Whether a text may be a key, a token or an address with a password.
pub(crate) fn may_be_secret(text: &str) -> bool {
    let text = text.trim();
    let in_run = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '=');
    has_mark(text)
        || text.split(|c| !in_run(c)).any(|run| run.len() > RUN_MAX)
        || text.len() > BASE64_MAX && text.chars().all(|c| in_run(c) || matches!(c, '/' | '\\'))
}

/// Whether a text has something that names do not have, and that keys, tokens, profiles or passwords come with.
fn has_mark(text: &str) -> bool {
    text.contains("-----")
        || text.contains("PRIVATE KEY")
        || text.contains("\"token\"")
        || text.contains('\n')
        || has_password(text)
        || text.len() > RUN_MAX && [JOIN_TOKEN_PREFIX, INVITATION_PREFIX].iter().any(|start| text.starts_with(start))
        // An access token is a UUID.
        || is_uuid(text)
}

/// Whether a text has a private key in PEM, or is a join token.
#[cfg(feature = "server")]
pub(crate) fn is_key_or_join_token(text: &str) -> bool {
    text.contains("PRIVATE KEY-----")
        || [JOIN_TOKEN_PREFIX, INVITATION_PREFIX].iter().any(|start| text.starts_with(&format!("{start}1-")))
}

fn has_password(text: &str) -> bool {
    text.contains("://") && text.contains('@') || text.contains("password=")
}

/// Returns `text` in quotes, or only its length if it may be a secret.
pub(crate) fn quoted(text: &str) -> String {
    if may_be_secret(text) { hidden(text) } else { format!("{text:?}") }
}

/// Returns `path` as text, or only its length if it may be a secret.
pub(crate) fn path(path: &Path) -> String {
    let text = path.display().to_string();
    if is_content(path) { hidden(&text) } else { text }
}

/// Whether `path` looks like the contents of a secret file rather than its name.
pub(crate) fn is_content(path: &Path) -> bool {
    let text = path.to_string_lossy();
    // Folders may have long names; no key and no token begins so.
    let is_base64 = text.len() > BASE64_PATH_MAX
        && text.contains(|c: char| c.is_ascii_uppercase())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "+/= ".contains(c));
    let is_path = text.starts_with(['/', '.', '~']) && !text.contains("-----") && !text.contains('\n') && !is_base64;
    !is_path && may_be_secret(&text)
}

/// Whether a text has the form of a key, a token or a profile, and not that of a name with a hash in it.
pub(crate) fn is_credential(text: &str) -> bool {
    let has = |is_wanted: fn(&u8) -> bool| text.as_bytes().iter().any(is_wanted);
    let is_random = has(u8::is_ascii_digit) && has(u8::is_ascii_alphabetic);
    let is_name = !is_random || (text.contains(['/', '.']) && !has(u8::is_ascii_uppercase));
    is_content(Path::new(text)) && (!is_name || has_mark(text.trim()))
}

/// Redacts from the message `message` every argument in the command line `line` that may be a secret, also where the
/// message has escaped it or has only a part of it.
pub fn scrub<'a>(message: &str, line: impl IntoIterator<Item = &'a str>) -> String {
    let mut message = message.to_owned();
    for argument in line {
        // In `--key-file=...` and in `key=...`, the name may stay.
        let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_lowercase() || b"-_.".contains(&byte));
        let given = argument.split_once('=').filter(|(name, _)| is_name(name)).map_or(argument, |(_, value)| value);
        let words = given.split(|c: char| c.is_whitespace() || ",:;=@'\"".contains(c));
        for part in std::iter::once(given).chain(words).map(str::trim).filter(|part| is_credential(part)) {
            let escaped = format!("{part:?}");
            for form in [part, escaped.get(1..escaped.len() - 1).unwrap_or(part)] {
                message = message.replace(form, &hidden(part));
            }
        }
        if is_credential(given) && !has_password(given) {
            message = without_pieces(&message, given);
        }
    }
    message
}

/// Hides each word of `message` that has [`PIECE_CHARS`] consecutive characters in common with `secret`.
fn without_pieces(message: &str, secret: &str) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"+/=-_".contains(c);
    let lower = secret.to_ascii_lowercase();
    let pieces: BTreeSet<&[u8]> = lower.as_bytes().windows(PIECE_CHARS).collect();
    let shown = |with_end: &str| {
        let word = with_end.trim_end_matches(is_separator);
        let is_piece = word.to_ascii_lowercase().as_bytes().windows(PIECE_CHARS).any(|piece| pieces.contains(piece));
        if is_piece { with_end.replacen(word, &hidden(word), 1) } else { with_end.to_owned() }
    };
    message.split_inclusive(is_separator).map(shown).collect()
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
