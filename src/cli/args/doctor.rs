//! The flags of `holdfast doctor`.

use std::path::PathBuf;

use clap::Args;
use clap::builder::ArgPredicate;

use super::NO_FILE;
use crate::config::Assignment;

/// Arguments of `holdfast doctor`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct DoctorArgs {
    /// Configuration file of the server
    #[arg(short, long, value_name = "FILE", default_value = "/etc/holdfast/holdfastd.toml")]
    #[arg(default_value_if("set", ArgPredicate::IsPresent, NO_FILE))]
    pub config: PathBuf,
    /// A key that the server is given with --set; the default file is then not read
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<Assignment>,
}
