//! The options of `holdfast ui` for which its released variant has no field. `cli::target` reads them.

use clap::{Arg, ArgAction, value_parser};

/// The IDs of `--serve` and its `--port`.
pub(in crate::cli) const SERVE_ID: &str = "serve";
pub(in crate::cli) const SERVE_PORT_ID: &str = "serve_port";

pub(super) fn serve_options() -> [Arg; 2] {
    let serve = Arg::new(SERVE_ID).long("serve").action(ArgAction::SetTrue);
    let port = Arg::new(SERVE_PORT_ID).long("port").value_name("NUMBER").value_parser(value_parser!(u16));
    [
        serve.help("Serve the page on 127.0.0.1 until interrupted, which avoids the browser's certificate warning"),
        port.requires(SERVE_ID).help("The port for --serve, as \"ssh -L\" needs it [default: a free one]"),
    ]
}
