//! The commands of `holdfast consul`.

use std::path::PathBuf;

use clap::Subcommand;

/// The commands for a machine that moves from Consul.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
#[non_exhaustive]
pub enum ConsulCommand {
    /// Show which of Consul's definitions and settings carry over; calls no server and changes nothing
    #[command(after_help = "\
Exit status: 0 if nothing is lost, 1 if something is, 2 for wrong usage.

Example: sudo holdfast consul check /etc/consul.d")]
    Check {
        /// Directory with Consul's .json and .hcl files
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
}
