//! Parses the arguments of a subcommand as Go's package `flag` does: flags come first, and have one dash or two.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::base::secret;
use crate::cli::{Failure, input};
use crate::config::consul::parse_flag;

/// Maximum size of a value or of rules from a file, in bytes. The server has the real limits.
const DATA_BYTES_MAX: u64 = 16 << 20;

/// The arguments of a subcommand. It has no `Debug`, because it may have secrets.
pub(super) struct Line {
    /// The flags in their order. A switch has the value `true` or `false`.
    flags: Vec<(String, String)>,
    pub(super) operands: Vec<OsString>,
}

impl Line {
    /// Parses arguments. Each of `known` has names of flags, with `=` after those that take a value.
    pub(super) fn parse(subcommand: &str, known: &[&str], arguments: &[OsString]) -> Result<Line, Failure> {
        let wrong = |why: String| Failure::Usage(format!("Error! {why}; see \"consul {subcommand} -help\""));
        let text =
            |word: &OsStr| word.to_str().map(str::to_owned).ok_or_else(|| wrong("A flag is not UTF-8".to_owned()));
        let (mut words, mut flags) = (arguments.iter().peekable(), Vec::new());
        while let Some(word) = words.next_if(|word| word.len() > 1 && word.as_bytes().starts_with(b"-")) {
            if word == "--" {
                break;
            }
            let word = text(word)?;
            let bare = word.strip_prefix("--").unwrap_or(&word[1..]);
            let (name, attached) = bare.split_once('=').map_or((bare, None), |(name, value)| (name, Some(value)));
            let mut all = known.iter().flat_map(|all| all.split_whitespace()).chain(["h", "help"]);
            let value = match (all.find(|flag| flag.trim_end_matches('=') == name), attached) {
                (None, _) => {
                    let flag = secret::quoted(&format!("-{name}")).replace('"', "");
                    return Err(wrong(format!("holdfast's \"consul {subcommand}\" has no flag {flag}")));
                }
                (Some(flag), Some(value)) if flag.ends_with('=') => value.to_owned(),
                (Some(flag), None) if flag.ends_with('=') => {
                    text(words.next().ok_or_else(|| wrong(format!("-{name} needs a value")))?)?
                }
                (Some(_), attached) => {
                    let is_on = attached.map_or(Some(true), parse_flag);
                    is_on.ok_or_else(|| wrong(format!("-{name} must be true or false")))?.to_string()
                }
            };
            flags.push((name.to_owned(), value));
        }
        Ok(Line { flags, operands: words.cloned().collect() })
    }

    /// Returns the values of a flag that may be repeated.
    pub(super) fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        Vec::from_iter(self.flags.iter().filter(|(own, _)| own == name).map(|(_, value)| value.as_str())).into_iter()
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.all(name).last()
    }

    /// Like [`Line::get`], where an empty value counts as none.
    pub(super) fn non_empty(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty())
    }

    pub(super) fn required(&self, name: &str) -> Result<&str, Failure> {
        self.non_empty(name).ok_or_else(|| Failure::Usage(format!("Missing required '-{name}' flag")))
    }

    /// Returns the values of a flag of the form `KEY=VALUE` that may be repeated.
    pub(super) fn pairs(&self, name: &str) -> Result<BTreeMap<&str, &str>, Failure> {
        let pairs: Option<_> = self.all(name).map(|pair| pair.split_once('=')).collect();
        pairs.ok_or_else(|| Failure::Usage(format!("Error! -{name} must have the form KEY=VALUE")))
    }

    pub(super) fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        self.get(name) == Some("true")
    }

    /// Returns 0 for a flag that is absent.
    pub(super) fn number(&self, name: &str) -> Result<u64, Failure> {
        let number = self.get(name).map_or(Ok(0), str::parse);
        number.map_err(|_| Failure::Usage(format!("Error! -{name} must be a whole number")))
    }

    /// Returns whether `-format` asks for JSON.
    pub(super) fn wants_json(&self) -> Result<bool, Failure> {
        match self.get("format") {
            None | Some("pretty") => Ok(false),
            Some("json") => Ok(true),
            Some(_) => Err(Failure::Usage("Unknown format: -format must be pretty or json".to_owned())),
        }
    }

    /// Returns an operand that is a text, or an empty one if it is absent.
    pub(super) fn operand(&self, nth: usize) -> Result<&str, Failure> {
        let text = self.operands.get(nth).map_or(Some(""), |word| word.to_str());
        text.ok_or_else(|| Failure::Usage(format!("Error! Argument {} is not UTF-8", nth + 1)))
    }
}

/// Returns the bytes that an argument stands for: those of `@FILE`, of standard input for `-`, or else its own.
pub(super) fn data(argument: &OsStr) -> Result<Vec<u8>, Failure> {
    match argument.as_bytes() {
        b"-" => input::bytes(Path::new("-"), DATA_BYTES_MAX),
        [b'@', file @ ..] => input::bytes(Path::new(OsStr::from_bytes(file)), DATA_BYTES_MAX),
        own => Ok(own.to_vec()),
    }
}

/// Like [`data`], for a text. A file may be in any encoding that editors use.
pub(super) fn data_text(argument: &str) -> Result<String, Failure> {
    match argument.strip_prefix('@').or((argument == "-").then_some("-")) {
        Some(file) => file_text(file),
        None => Ok(argument.to_owned()),
    }
}

pub(super) fn file_text(file: &str) -> Result<String, Failure> {
    input::text(Path::new(file), DATA_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &str) -> Result<Line, Failure> {
        Line::parse("x", &["on name="], &Vec::from_iter(words.split(' ').map(OsString::from)))
    }

    #[test]
    fn flags_end_at_the_first_operand() {
        let line = parse("--name a -on -name=b=c -on=False -name -on - -on").ok().unwrap();
        assert_eq!((Vec::from_iter(line.all("name")), line.is_on("on")), (vec!["a", "b=c", "-on"], false));
        assert_eq!(line.operands, ["-", "-on"]);
        assert_eq!(parse("-on -- -name").ok().unwrap().operands, ["-name"]);
    }

    #[test]
    fn an_error_names_the_flag_and_not_its_value() {
        for (words, part) in [("-tokn=hunter2", "no flag -tokn"), ("-on=hunter2", "-on must"), ("-name", "-name needs")]
        {
            let error = parse(words).err().unwrap().to_string();
            assert!(error.contains(part) && !error.contains("hunter2"), "{error}");
        }
    }
}
