//! The flags of `holdfast doctor`.

use std::path::PathBuf;

use clap::Args;

/// Arguments of `holdfast doctor`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct DoctorArgs {
    /// Configuration file of the server
    #[arg(short, long, value_name = "FILE", default_value = "/etc/holdfast/holdfastd.toml")]
    pub config: PathBuf,
}
