//! Parses the command line of `consul agent` 1.22, in the syntax of Go's package `flag`.

use std::ffi::OsString;

use super::read::Given;
use super::table::{Kind, TABLE};
use crate::base::secret::{self, Token};
use crate::config::Assignment;
use crate::config::consul::{ConsulSources, parse_flag};

/// The arguments of `holdfastd agent`.
#[derive(Clone, Default)]
pub(in crate::edge) struct CommandLine {
    /// The flags that stand for settings.
    pub(super) values: Vec<Given>,
    pub(super) sources: ConsulSources,
    pub(super) is_dev: bool,
    pub(in crate::edge) wants_help: bool,
    /// Each `--set`, which is holdfast's own option.
    pub(super) set: Vec<Assignment>,
}

impl CommandLine {
    /// Parses the arguments that follow `agent`.
    ///
    /// # Errors
    /// The first problem. It names an argument by its flag or its position.
    pub(in crate::edge) fn parse(arguments: &[OsString]) -> Result<CommandLine, String> {
        let mut line = CommandLine::default();
        let mut words = (1..).zip(arguments).map(|(nth, word)| match word.to_str() {
            Some(word) => Ok((nth, word)),
            None => Err(format!("argument {nth} after agent is not UTF-8")),
        });
        while let Some((nth, word)) = words.next().transpose()? {
            // Consul's image passes an empty word for a variable that is not set.
            if word.is_empty() {
                continue;
            }
            let bare = word.strip_prefix("--").or(word.strip_prefix('-'));
            let bare = bare.ok_or_else(|| format!("argument {nth} after agent is no flag, and belongs to none"))?;
            let (flag, attached) = bare.split_once('=').map_or((bare, None), |(name, value)| (name, Some(value)));
            let switch =
                || attached.map_or(Some(true), parse_flag).ok_or_else(|| format!("-{flag} takes only true or false"));
            let mut text = || match attached {
                Some(text) => Ok::<_, String>(text.to_owned()),
                None => Ok(words.next().ok_or_else(|| format!("-{flag} needs a value"))??.1.to_owned()),
            };
            match flag {
                "config-dir" | "config-file" => line.sources.paths.push(text()?.into()),
                "config-format" if ["hcl", "json"].contains(&&*text()?) => line.sources.reads_any_name = true,
                "config-format" => return Err("-config-format takes only hcl or json".to_owned()),
                "dev" => line.is_dev = switch()?,
                "h" | "help" => line.wants_help = switch()?,
                "hcl" => line.sources.texts.push(Token(text()?)),
                "set" => line.set.push(text()?.into()),
                _ => {
                    let unknown = || format!("consul agent has no flag {}", secret::quoted(&format!("-{flag}")));
                    let row = TABLE.iter().find(|row| row.flags.contains(&flag)).ok_or_else(unknown)?;
                    let text = if row.kind == Kind::Flag { switch()?.to_string() } else { text()? };
                    let (path, text) = match (row.kind, text.split_once(':')) {
                        (Kind::Map, Some((key, text))) => (format!("{}.{key}", row.path), text.to_owned()),
                        (Kind::Map, None) => return Err(format!("-{flag} takes KEY:VALUE")),
                        _ => (row.path.to_owned(), text),
                    };
                    line.values.push(Given { file: format!("-{flag}"), line: None, path, text, row });
                }
            }
        }
        Ok(line)
    }
}
