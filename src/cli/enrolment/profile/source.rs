//! Finds the profile: in a file, or in the value of `HOLDFAST_PROFILE`, which is how CI systems pass secrets.
//!
//! **Invariant:** a value that may be a profile, even a damaged one, never becomes a path, since messages name paths.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use crate::base::suggest::shell_path;
use crate::base::{encoding, secret};
use crate::cli::enrolment::machine_profile::AccessDir;
use crate::cli::{Failure, environment};

use super::{FILE, Profile, VARIABLE};

/// Number of Base64 digits by whose bytes the start of a profile is recognized.
const START_DIGITS: usize = 16;

/// The place of a profile.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::cli::enrolment) enum Source {
    File(PathBuf),
    /// The value of the variable.
    Content(String),
}

impl Source {
    /// Returns the source that commands read: the one that the environment gives, or else the user's file.
    pub(in crate::cli::enrolment) fn find() -> Option<Source> {
        let absolute = |name| environment(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let of_user = || absolute("XDG_CONFIG_HOME").or_else(|| Some(std::env::home_dir()?.join(".config")));
        Source::of_variable().or_else(|| Some(Source::File(of_user()?.join("holdfast").join(FILE))))
    }

    pub(in crate::cli::enrolment) fn of_variable() -> Option<Source> {
        std::env::var_os(VARIABLE).filter(|value| !value.is_empty()).map(Source::of)
    }

    fn of(value: OsString) -> Source {
        let (path, text) = (Path::new(&value), value.to_string_lossy());
        // The name of a file that is yet to be written may have a hash or a UUID in it.
        let is_name = text.ends_with(".json") && !text.contains(['\n', '"']);
        let start: String = digits(&text).chars().take(START_DIGITS).collect();
        let begins_profile =
            is_json(&text) || (start.len() == START_DIGITS && decode(&start).is_some_and(|start| is_json(&start)));
        let is_content = !is_name && (begins_profile || secret::is_content(path)) && !path.exists();
        if is_content { Source::Content(text.into_owned()) } else { Source::File(path.to_owned()) }
    }

    pub(in crate::cli::enrolment) fn file(&self) -> Option<&Path> {
        if let Source::File(path) = self { Some(path) } else { None }
    }

    /// Reads the profile; `None` if its file does not exist.
    pub(in crate::cli::enrolment) fn read(&self) -> Result<Option<Profile>, Failure> {
        let value = match self {
            Source::File(path) => return Profile::read(path),
            Source::Content(value) => value,
        };
        let text = Some(plain(value)).filter(|text| is_json(text)).or_else(|| decode(value));
        let profile: Option<Profile> = text.and_then(|text| serde_json::from_str(&text).ok());
        let profile = profile.ok_or_else(|| {
            Failure::Usage(format!(
                "{VARIABLE} is neither the name of a file nor a whole profile, plain or in base64; its {} characters \
                 are not repeated, since they may be a secret",
                value.chars().count()
            ))
        })?;
        profile.credentials.record.check_format(Path::new(VARIABLE)).map_err(Failure::Usage)?;
        Ok(Some(profile))
    }

    /// Names the profile as the origin of addresses, with the reason why it was chosen.
    pub(in crate::cli::enrolment) fn origin(&self) -> String {
        match self {
            Source::Content(_) => format!("the profile in {VARIABLE}"),
            _ if Source::of_variable().as_ref() == Some(self) => format!("the profile {self}, which {VARIABLE} names"),
            Source::File(path) if *path == AccessDir::of_caller().profile_file() => {
                format!("this machine's profile {self}")
            }
            Source::File(_) => format!("your profile {self}"),
        }
    }

    /// Returns the error for a profile that cannot be used.
    pub(in crate::cli::enrolment) fn fault(&self, why: impl fmt::Display) -> Failure {
        Failure::in_file(self.file().unwrap_or(Path::new(VARIABLE)), why)
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file().map_or_else(|| VARIABLE.to_owned(), shell_path))
    }
}

/// Decodes a value as the file that it was copied from.
fn plain(value: &str) -> String {
    encoding::read(value.as_bytes()).unwrap_or_default()
}

/// Whether a text begins like a JSON object with a field.
fn is_json(text: &str) -> bool {
    let text = plain(text);
    let rest = text.trim_start().strip_prefix('{').map(str::trim_start);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('"'))
}

/// Returns the digits of Base64 in either alphabet, without line breaks and padding.
fn digits(text: &str) -> String {
    plain(text).replace(|c: char| c.is_whitespace() || c == '=', "").replace('-', "+").replace('_', "/")
}

fn decode(text: &str) -> Option<String> {
    encoding::read(&STANDARD_NO_PAD.decode(digits(text)).ok()?).ok()
}

/// Whether a text begins like a profile that holdfast has written, plain or in Base64.
pub(in crate::cli) fn is_content(text: &str) -> bool {
    let start: String = digits(text).chars().take(4 * START_DIGITS).collect();
    let is_profile = |text: &str| is_json(text) && text.contains("\"format\"");
    is_profile(text) || decode(&start).is_some_and(|start| is_profile(&start))
}

/// Refuses a command that must store the profile, if the variable has its content.
///
/// # Errors
/// The variable names no file.
pub(in crate::cli) fn check_is_file(command: &str) -> Result<(), Failure> {
    if !matches!(Source::of_variable(), Some(Source::Content(_))) {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "\"holdfast {command}\" must write the profile, so {VARIABLE} must name a file and not hold a profile's \
         content; nothing was changed"
    )))
}

/// Keeps a profile's content out of the environment of another program. The name of a file is passed on.
pub(in crate::cli) fn withhold(command: &mut Command) -> &mut Command {
    if matches!(Source::of_variable(), Some(Source::Content(_))) { command.env_remove(VARIABLE) } else { command }
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

    use super::*;

    const PROFILE: &str = include_str!("../../../../tests/released/enrolment/profile.json");

    #[test]
    fn content_is_read_in_every_form_and_is_no_path_when_truncated() {
        let windows = format!("\u{feff}{}", PROFILE.replace('\n', "\r\n"));
        let wide: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let wrapped = |bytes: &[u8], end: &str| -> String {
            let text = STANDARD.encode(bytes);
            text.as_bytes().chunks(76).map(|line| String::from_utf8_lossy(line) + end).collect()
        };
        for value in [
            PROFILE.to_owned(),
            URL_SAFE_NO_PAD.encode(PROFILE),
            wrapped(PROFILE.as_bytes(), "\n"),
            wrapped(PROFILE.as_bytes(), " "),
            format!("\u{feff}{}", wrapped(windows.as_bytes(), "\r\n")),
            wrapped(&wide, ""),
            windows,
        ] {
            assert_eq!(Source::of(value.as_str().into()).read().unwrap().unwrap().token, "TOKEN", "{value}");
            for length in 20..value.len() - 8 {
                let source = Source::of(value[..length].into());
                assert!(source.file().is_none() && source.read().is_err(), "{}", &value[..length]);
            }
        }
    }

    #[test]
    fn names_of_missing_files_are_paths() {
        for name in ["example", "/etc/a b/profile", "{name}", "ci/0123456789abcdef0123456789abcdef01234567.json"] {
            assert_eq!(Source::of(name.into()).file(), Some(Path::new(name)));
        }
    }
}
