//! The flags of `holdfast var set`, `unset`, `export` and `import`.

use std::path::PathBuf;

use clap::Args;

/// Arguments that `holdfast var set` and `holdfast var unset` share.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct EditArgs {
    /// Namespace of the variable [default: the one in a file of items, or "default"]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub namespace: String,
    /// Change the variable only if this is its ModifyIndex
    #[arg(long, value_name = "N")]
    pub check_index: Option<u64>,
    /// Change the variable only if the server has not seen a higher fence at this path
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub fence: u64,
    /// File that contains the ID of the lock held on the variable
    #[arg(long, value_name = "FILE")]
    pub lock_file: Option<PathBuf>,
    /// Path of the variable
    #[arg(value_name = "PATH")]
    pub path: String,
}

/// Arguments of `holdfast var export`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct ExportArgs {
    /// Namespace of the variables, or "*" for all namespaces
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub namespace: String,
    /// Write to this file instead of standard output; only the owner can read it
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Read the variables from this snapshot, without a server
    #[arg(long, value_name = "FILE")]
    pub snapshot: Option<PathBuf>,
    /// File with the snapshot's recovery key, or a copy of the key ring
    #[arg(long, value_name = "PATH", requires = "snapshot")]
    pub keyring: Option<PathBuf>,
    /// File with the wrapping key, if the key ring is encrypted
    #[arg(long, value_name = "FILE", requires = "keyring")]
    pub wrapping_key: Option<PathBuf>,
    /// Export only the variable at PREFIX, and none below it
    #[arg(long, requires = "prefix")]
    pub exact: bool,
    /// Export only the variable at this path and those below it
    #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true)]
    pub prefix: String,
}

/// Arguments of `holdfast var import`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct ImportArgs {
    /// Write to this namespace instead of the one in the file
    #[arg(long, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Print what would change, and write nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Replace variables that exist with other items
    #[arg(long)]
    pub force: bool,
    /// File that "holdfast var export" wrote, or "-" for standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}
