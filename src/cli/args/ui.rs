//! The flags of `holdfast ui`.

use clap::Args;

use super::server::{READS, server_name};

/// Arguments of `holdfast ui`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct UiArgs {
    /// Print the address, and open no browser
    #[arg(long)]
    pub print: bool,
    #[arg(long, value_name = "NAME", value_parser = server_name(), help = READS)]
    pub server: Option<String>,
    /// Serve the page on 127.0.0.1 until interrupted, which avoids the browser's certificate warning
    #[arg(long)]
    pub serve: bool,
    /// The port for --serve, as "ssh -L" needs it [default: a free one]
    #[arg(long, value_name = "NUMBER", requires = "serve")]
    pub port: Option<u16>,
}
