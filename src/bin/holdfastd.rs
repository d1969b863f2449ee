//! The server program. Parses the arguments, then checks the configuration or runs the daemon. See holdfastd(8).

use std::path::PathBuf;

use clap::{CommandFactory, Parser};
use holdfast::internal::base::secret;
use holdfast::internal::cli::completion;
use holdfast::internal::config::{Assignment, Overrides};
use holdfast::internal::edge::daemon;
use holdfast::internal::edge::sys::exit;
use holdfast::internal::edge::sys::signals::Signals;
use holdfast::internal::edge::workers::reload::ConfigSource;

/// Coordination server for fleets of machines.
#[derive(Parser, Debug)]
#[command(name = "holdfastd", disable_version_flag = true)]
#[command(
    after_help = "\"holdfastd agent\" takes the flags and files of \"consul agent\"; see \"holdfastd agent -help\"."
)]
struct Args {
    /// Run a single server on loopback, with its data in a temporary directory
    #[arg(long)]
    dev: bool,
    /// With --dev: also run a node agent, with Consul's API on port 4650 and DNS on port 4653
    #[arg(long, requires = "dev", conflicts_with_all = ["config", "test"])]
    agent: bool,
    /// Read the configuration from FILE
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Set a key of holdfastd.toml(5), with or without a file; separate the items of a list by commas
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<Assignment>,
    /// Check the configuration and exit
    #[arg(short = 't', long = "test")]
    test: bool,
    /// Set the name of this server
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Set the region of this server
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// Keep the data in DIR
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Listen for RPC on this address
    #[arg(long, value_name = "ADDR:PORT")]
    rpc: Option<String>,
    /// Listen for HTTP on this address
    #[arg(long, value_name = "ADDR:PORT")]
    http: Option<String>,
    /// Set what is logged: a level, or TARGET=LEVEL, separated by commas
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
    /// Print version and build information
    #[arg(short = 'V', long)]
    version: bool,
}

fn main() {
    completion::answer(Args::command);
    // Catch signals first, so that one that arrives during startup is queued and does not kill the process.
    let signals = Signals::catch();
    let line: Vec<_> = std::env::args_os().skip(1).collect();
    // Consul's flags have one dash and a long name, which clap cannot read.
    if let Some((_, flags)) = line.split_first().filter(|(first, _)| *first == "agent") {
        exit::at_once(with_signals(signals, |signals| daemon::run_as_consul(flags, signals)));
    }
    let args = match Args::try_parse() {
        Ok(args) => args,
        Err(error) => exit::at_once(report_usage(&error)),
    };
    exit::at_once(run(args, signals))
}

/// Prints the help or a usage error and returns the exit status. Possible secrets are removed from the error.
#[allow(clippy::print_stderr)]
fn report_usage(error: &clap::Error) -> u8 {
    if !error.use_stderr() {
        let _ = error.print();
        return daemon::STOPPED;
    }
    eprint!("{}", scrubbed(&error.render().to_string()));
    daemon::BAD_CONFIGURATION
}

/// Returns a message without the arguments that may be secrets.
fn scrubbed(text: &str) -> String {
    let line: Vec<String> = std::env::args_os().map(|one| one.to_string_lossy().into_owned()).collect();
    secret::scrub(text, line.iter().map(String::as_str))
}

#[allow(clippy::print_stdout, clippy::print_stderr)]
fn run(args: Args, signals: std::io::Result<Signals>) -> u8 {
    if args.version {
        print!("{}", daemon::version_text());
        return daemon::STOPPED;
    }
    if args.config.is_none() && !args.dev && args.set.is_empty() {
        eprintln!("holdfastd: give --dev or --config FILE, or set keys with --set; holdfastd --help says more");
        return daemon::BAD_CONFIGURATION;
    }
    let overrides = Overrides {
        name: args.name,
        region: args.region,
        data_dir: args.data_dir,
        rpc: args.rpc,
        http: args.http,
        log: args.log,
        dev: args.dev,
        set: args.set,
        ..Overrides::default()
    };
    let source = ConfigSource { file: args.config, overrides, host_name: daemon::host_name() };
    if args.test {
        return check(&source);
    }
    let run = if args.agent { daemon::run_with_agent } else { daemon::run };
    with_signals(signals, |signals| run(&source, signals))
}

#[allow(clippy::print_stderr)]
fn with_signals(signals: std::io::Result<Signals>, run: impl FnOnce(Signals) -> u8) -> u8 {
    signals.map(run).unwrap_or_else(|error| {
        eprintln!("holdfastd: cannot catch signals: {error}");
        daemon::NO_START
    })
}

#[allow(clippy::print_stdout, clippy::print_stderr)]
fn check(source: &ConfigSource) -> u8 {
    let name = scrubbed(&source.name());
    match source.check() {
        Ok(warnings) => {
            for warning in warnings {
                eprintln!("{name}: warning: {}", scrubbed(&warning));
            }
            println!("{name}: ok");
            daemon::STOPPED
        }
        Err(errors) => {
            for error in errors {
                eprintln!("{}", scrubbed(&error));
            }
            daemon::BAD_CONFIGURATION
        }
    }
}
