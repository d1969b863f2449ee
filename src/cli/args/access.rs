//! The flags that say who may use the file of `--out`.

use clap::Args;

use crate::edge::sys::service_user::{GROUPS, USERS, id_of};

/// The mode and the owners that a written file gets. What is not given stays as it was.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct AccessArgs {
    /// Mode of the file, in octal [default: unchanged, or 0600 for a new file]
    #[arg(long, value_name = "MODE", requires = "out", value_parser = parse_mode)]
    pub mode: Option<u32>,
    /// User who owns the file, by name or number
    #[arg(long, value_name = "USER", requires = "out", value_parser = |text: &str| parse_id(USERS, text))]
    pub owner: Option<u32>,
    /// Group that may read the file, by name or number
    #[arg(long, value_name = "GROUP", requires = "out", value_parser = |text: &str| parse_id(GROUPS, text))]
    pub group: Option<u32>,
}

fn parse_mode(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777 && mode & 0o400 != 0);
    mode.ok_or_else(|| "write an octal mode that lets the owner read, such as 0640".to_owned())
}

fn parse_id(table: &str, text: &str) -> Result<u32, String> {
    if text.contains(':') {
        return Err("give the user with --owner, and the group with --group".to_owned());
    }
    // The largest number means "unchanged" to chown(2).
    let id = id_of(table, text).or_else(|| text.parse().ok()).filter(|id| *id != u32::MAX);
    id.ok_or_else(|| format!("{table} has no such name; write the number if it is defined elsewhere"))
}
