//! The `holdfast` command line: its commands, their output and their exit statuses.
//!
//! Results go to standard output, everything else to standard error. On a terminal, long commands show progress and
//! the verdicts of `doctor` are coloured; nothing else is.

mod acl;
pub(crate) mod args;
mod checks;
pub(crate) mod completion;
mod connection;
mod consul;
mod debug;
mod diagnosis;
mod doctor;
mod enrolment;
mod export_stream;
mod follow;
mod given_secrets;
mod hedging;
mod help;
mod input;
mod kv;
mod long_commands;
mod namespace;
mod node;
mod operator;
mod other_store;
mod policy_file;
mod private_file;
mod progress;
mod region;
mod server;
mod service;
mod session;
mod site;
mod status;
mod target;
mod text;
mod tls;
mod ui;
mod var;

use std::ffi::OsString;
use std::io;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory, FromArgMatches};

use crate::base::host::{not_an_address, socket_path, split_address};
use crate::base::secret;
use crate::base::size::SECRET_FILE_BYTES_MAX;
use crate::bench;
use crate::cli::args::{CaCommand, Cli, Command, ConsulCommand, Global, ProfileCommand};
use crate::cli::enrolment::machine_profile::choice::{self, concerns_agent};
use crate::cli::enrolment::{profile, profile_use};
use crate::client;
use crate::client::interactive::Interactive;
use crate::client::{ServerName, Settings, Speech, TlsFiles};
use crate::config::{Assignment, Overrides};
pub use crate::console::Exit;
pub(crate) use crate::console::{Context, Failure, output, web};
use crate::edge::daemon;
use crate::edge::workers::reload::ConfigSource;

/// Runs a command line, the program's name first.
pub fn run(line: impl IntoIterator<Item = OsString>, out: &mut dyn Write, err: &mut dyn Write) -> Exit {
    let line: Vec<OsString> = line.into_iter().collect();
    // The supervisor of a command runs this program again, as the guard and as the wrapper of the command.
    if let Some(rest) = var::child::guard::internal_args(&line) {
        return var::child::guard::run_internal(rest, err);
    }
    if let Some((_, arguments)) = line.split_first().filter(|(name, _)| Path::new(name).ends_with("consul")) {
        return consul::command::run(arguments, out, err);
    }
    let mut detail = None;
    let (cli, matches) = match parse(&line) {
        Ok(parsed) => parsed,
        Err(error) => return report_usage(&error, &line, out, err),
    };
    let (as_json, given) = (cli.global.json, given_secrets::of(&matches));
    crate::console::never_repeat(&given);
    let outcome = given_secrets::check(&matches).and_then(|()| execute(cli, out, &mut detail));
    match outcome.and_then(|exit| Ok(out.flush().map(|()| exit)?)) {
        Ok(exit) => exit,
        Err(failure) => {
            if failure != Failure::OutputClosed {
                // If this write fails too, the exit status still reports the failure.
                let _ = report_failure(&failure, detail, &given, as_json, err);
            }
            failure.exit()
        }
    }
}

/// Parses a command line. Also returns its arguments as they were typed.
fn parse(line: &[OsString]) -> Result<(Cli, ArgMatches), clap::Error> {
    let line = kv::flags::translate(line)?;
    let matches = Cli::command().try_get_matches_from(&line).or_else(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            help::grouped().try_get_matches_from(&line)
        }
        _ => Err(error),
    })?;
    let cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut Cli::command()))?;
    Ok((cli, matches))
}

/// Prints a failure with its hint, and its detail on a second line, without the secrets among the values in `given`.
fn report_failure(
    failure: &Failure,
    detail: Option<String>,
    given: &[String],
    as_json: bool,
    err: &mut dyn Write,
) -> io::Result<()> {
    let scrub = |text: &str| secret::scrub(text, given.iter().map(String::as_str));
    let (text, detail) = (scrub(&failure.to_string()), detail.as_deref().map(scrub));
    if as_json {
        let mut json = failure.to_json();
        if let Some(fields) = json.as_object_mut() {
            fields.insert("error".to_owned(), text.into());
            fields.extend(detail.map(|detail| ("detail".to_owned(), detail.into())));
        }
        return output::json(err, &json);
    }
    match failure.hint() {
        Some(hint) => writeln!(err, "holdfast: {text}; {hint}")?,
        None => writeln!(err, "holdfast: {text}")?,
    }
    detail.map_or(Ok(()), |detail| writeln!(err, "holdfast: {}", output::clean(&detail)))
}

/// Prints the help or the version to `out`, or a usage error to `err`.
fn report_usage(error: &clap::Error, line: &[OsString], out: &mut dyn Write, err: &mut dyn Write) -> Exit {
    let line: Vec<_> = line.iter().map(|one| one.to_string_lossy()).collect();
    let text = secret::scrub(&error.render().to_string(), line.iter().map(|one| &**one));
    let _ = if error.use_stderr() { write!(err, "{text}") } else { write!(out, "{text}").and_then(|()| out.flush()) };
    if error.use_stderr() { Exit::Usage } else { Exit::Done }
}

/// Runs the command. If it fails, `detail` receives what the servers can tell about the cause.
fn execute(mut cli: Cli, out: &mut dyn Write, detail: &mut Option<String>) -> Result<Exit, Failure> {
    check_profile_is_file(&cli.command)?;
    let mut context = Context {
        interactive: None,
        has_profile: false,
        enrolment_dir: None,
        address_origin: given_address(&cli.global).1.to_owned(),
        // `tls` may be about to create the files that the environment names.
        settings: match cli.command {
            Command::Tls(_) | Command::Consul(ConsulCommand::Check { .. }) => Settings::new(args::DEFAULT_ADDRESS),
            _ => settings(&cli.global)?,
        },
        token: token(cli.global.token_file.as_deref())?,
        region: cli.global.region_or_default().to_owned(),
        json: cli.global.json,
        allows_stale: cli.command.allows_stale(),
        is_terminal: io::stdout().is_terminal(),
        shows_progress: io::stderr().is_terminal(),
    };
    let began = Instant::now();
    if let (Command::Service(command), None) = (&cli.command, &cli.global.region)
        && let Some(exit) = service::local::run(&context, &cli.global, out, command)?
    {
        return Ok(exit);
    }
    let calls_server = region::calls_server(&cli.command);
    let unreached = connect(&mut cli, &mut context, began).inspect_err(|failure| {
        *detail = is_unanswered(failure, false).then(|| about_address(&cli.global, &context));
    })?;
    let lacks_profile = calls_server && !context.has_profile;
    let is_bench = matches!(cli.command, Command::Bench(_));
    context.interactive = (!is_bench).then(|| Arc::new(Interactive::new(&context.region).after(began.elapsed())));
    let selected = target::select(&mut context, &mut cli.command);
    let mut watched = long_commands::Output::new(&context, &cli.command, out);
    let out: &mut dyn Write = &mut watched;
    let joint_permissions = diagnosis::joint_permissions(&cli.command);
    let outcome = match cli.command {
        _ if selected.is_err() => selected.map(|()| Exit::Done),
        Command::Status { .. } => status::run(&context, out),
        Command::Ui(args) if args.serve => ui::serve(&context, &cli.global, out, &args),
        Command::Ui(args) => ui::run(&context, out, args.print),
        Command::Node(command) => node::run(&context, out, &command),
        Command::Service(command) => service::run(&context, out, &command),
        Command::Var(command) => var::run(&context, &cli.global, out, &command),
        Command::Kv(command) => kv::run(&context, out, &command),
        Command::Acl(command) => acl::run(&context, out, &command),
        Command::Namespace(command) => namespace::run(&context, out, &command),
        Command::Events(args) => follow::events(&context, &cli.global, out, &args),
        Command::Monitor(args) => follow::monitor(&context, &cli.global, out, &args),
        Command::Server(command) => server::run(&context, out, &command),
        Command::Site(command) => site::run(&context, out, &command),
        Command::Session(command) => session::run(&context, out, &command),
        Command::Operator(command) => operator::run(&context, out, &command),
        Command::Init(args) => enrolment::init::run(&mut context, out, &args),
        Command::Join(args) => enrolment::join::run(&context, out, &args),
        Command::Leave(args) => enrolment::leave::run(&context, out, &args),
        Command::JoinToken(args) => enrolment::admin::join_token(&context, out, &args),
        Command::Enrolment(command) => enrolment::admin::enrolment(&mut context, out, &command),
        Command::Ca(command) => enrolment::rotation::ca(&mut context, &cli.global, out, &command),
        Command::Profile(command) => profile::run(&context, out, &command),
        Command::Tls(command) => tls::run(&context, out, &command),
        Command::Consul(command) => consul::run(&context, out, &command),
        Command::Doctor(args) => doctor::run(&context, out, &args),
        Command::Completion { shell } => {
            completion::write_script(out, shell)?;
            Ok(Exit::Done)
        }
        Command::Bench(command) => bench::run(&context, out, &command),
    };
    outcome.map_err(|failure| {
        // Without a region, a call fails for reasons that would hide the first one, and no write is applied.
        let failure = unreached.filter(|_| matches!(failure, Failure::Call(_))).unwrap_or(failure);
        let failure = diagnosis::unified(&context, failure);
        // A command such as `join` makes its calls at other addresses than the context's.
        let uses_address = calls_server || context.address_origin != given_address(&cli.global).1;
        *detail = diagnosis::detail(&context, &failure, joint_permissions).or_else(|| {
            (uses_address && is_unanswered(&failure, is_bench)).then(|| about_address(&cli.global, &context))
        });
        let is_unreached = lacks_profile && failure.exit() == Exit::Unreachable;
        is_unreached.then(|| profile_use::why_closed(&context, &failure)).flatten().unwrap_or(failure)
    })
}

/// Gives `context` the servers, the credentials and the region of a command. Returns the failure that has left the
/// region unknown, if the command is to run all the same.
fn connect(cli: &mut Cli, context: &mut Context, began: Instant) -> Result<Option<Failure>, Failure> {
    let calls_server = region::calls_server(&cli.command);
    let apply = if concerns_agent(&cli.command) { profile_use::apply } else { profile_use::apply_or_machine };
    let has_profile = calls_server && apply(&cli.global, context)?;
    // These commands have limits of their own, and may outlast an outage.
    let may_wait = match &cli.command {
        Command::Var(args::VarCommand::Lock(lock)) => lock.command.is_none() && !lock.wait.is_zero(),
        command => matches!(command, Command::Var(args::VarCommand::Watch(_))),
    };
    if has_profile && !may_wait {
        check_time_left(&cli.global, began)?;
    }
    if cli.global.region.is_some() {
        if calls_server && !has_profile && !matches!(cli.command, Command::Bench(_)) {
            region::expect_own_name(&mut cli.global, &cli.command, &mut context.settings)
                .and_then(|()| region::prefer_answering(&mut context.settings))
                .or_else(|why| if may_wait { Ok(()) } else { Err(why) })?;
        }
        region::check_named(&cli.global, context, &cli.command)?;
    } else if calls_server && !has_profile {
        // `var lock` may wait for the servers, and then asks again.
        let asks_again = matches!(&cli.command, Command::Var(args::VarCommand::Lock(lock)) if lock.command.is_none());
        match region::use_servers(&cli.global, context) {
            Err(Failure::Call(_)) if asks_again => context.region.clear(),
            result => return Ok(result?.filter(|_| !asks_again)),
        }
    }
    Ok(None)
}

/// Fails if the search for a server, which `began` at that time, has used up `--timeout`.
fn check_time_left(global: &Global, began: Instant) -> Result<(), Failure> {
    if began.elapsed() < global.timeout { Ok(()) } else { Err(client::Error::Deadline { sent: true }.into()) }
}

/// Whether a failure means that no server has answered at the command's address. A benchmark has its own connections,
/// whose failures are not those of a call.
fn is_unanswered(failure: &Failure, is_bench: bool) -> bool {
    failure.exit() == Exit::Unreachable && (is_bench || matches!(failure, Failure::Call(_)))
}

/// Says where the address is from, and why no profile has given it or how to change the profile's.
fn about_address(global: &Global, context: &Context) -> String {
    let advice = || format!("to call another, give --address or {}, or use a profile", args::ADDRESS_VARIABLE);
    let remark = || {
        let why_unused = profile_use::why_unused(global).or_else(choice::why_closed);
        let is_given = global.address.is_some() || environment(args::ADDRESS_VARIABLE).is_some();
        why_unused.or_else(|| (!is_given && context.settings.addresses() == [args::DEFAULT_ADDRESS]).then(advice))
    };
    let remark = if context.has_profile { profile_use::how_to_follow_move(context) } else { remark() };
    context.about_address() + &remark.map_or(String::new(), |why| format!("; {why}"))
}

/// Refuses a command that must write the profile, if the profile has no file.
fn check_profile_is_file(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Init(_) => profile::check_is_file("init"),
        Command::Profile(ProfileCommand::Admin { .. }) => profile::check_is_file("profile admin"),
        Command::Profile(ProfileCommand::SetServers { .. }) => profile::check_is_file("profile set-servers"),
        // The caller's own profile is shut out unless it keeps the new CA.
        Command::Ca(CaCommand::Rotate { compromised: true, .. }) => profile::check_is_file("ca rotate --compromised"),
        _ => Ok(()),
    }
}

/// Returns the hint for an unknown name: the most similar known name, or else the command that lists them.
fn suggestion<'a>(typed: &str, known: impl Iterator<Item = &'a str>, list_command: &str) -> String {
    const EDITS_MAX: usize = 2;
    let typed = typed.to_lowercase();
    let scored = known.filter_map(|name| {
        let lower = name.to_lowercase();
        let edits = strsim::levenshtein(&typed, &lower);
        (edits <= EDITS_MAX.min(typed.len() / 2) || lower.starts_with(&typed)).then_some((edits, name))
    });
    scored.min().map_or_else(|| format!("see \"{list_command}\""), |(_, name)| format!("did you mean {name:?}?"))
}

/// Returns the value of an environment variable, or `None` if it is unset or empty.
fn environment(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the address that applies without a profile, and its origin.
fn given_address(global: &Global) -> (String, &'static str) {
    let of_variable = || Some((environment(args::ADDRESS_VARIABLE)?, args::ADDRESS_VARIABLE));
    let given = global.address.clone().map(|address| (address, "--address")).or_else(of_variable);
    given.unwrap_or_else(|| (args::DEFAULT_ADDRESS.to_owned(), "the built-in default"))
}

/// Builds the client settings from the flags, the environment and the defaults.
fn settings(global: &Global) -> Result<Settings, Failure> {
    let (address, origin) = given_address(global);
    if address.split(',').all(|address| address.trim().is_empty()) {
        return Err(Failure::Usage(format!("{origin} names no server")));
    }
    for one in address.split(',').map(str::trim).filter(|one| !one.is_empty() && socket_path(one).is_none()) {
        split_address(one).map_err(|why| Failure::Usage(format!("{origin}: {}", not_an_address(one, &why))))?;
    }
    let file = |flag: &Option<PathBuf>, name| flag.clone().or_else(|| environment(name).map(PathBuf::from));
    let ca_file = file(&global.ca_file, args::CA_VARIABLE);
    let own = match (file(&global.cert_file, args::CERT_VARIABLE), file(&global.key_file, args::KEY_VARIABLE)) {
        (Some(cert), Some(key)) => Some((cert, key)),
        (None, None) => None,
        _ => return Err(Failure::Usage("--cert-file and --key-file need each other".to_owned())),
    };
    let server_name = global.tls_server_name.clone().or_else(|| environment(args::SERVER_NAME_VARIABLE));
    let tls = match ca_file {
        Some(ca_file) => {
            let name = match server_name.as_deref() {
                Some(args::ANY_NAME) => ServerName::Any,
                Some(name) => ServerName::Expect(name.to_owned()),
                None => ServerName::Expect(region::server_name(global.region_or_default())),
            };
            Some(client::load_tls(&TlsFiles { ca_file, own }, &name).map_err(|error| Failure::Usage(error.0))?)
        }
        None if own.is_some() || server_name.is_some() => {
            return Err(Failure::Usage("--cert-file, --key-file and --tls-server-name need --ca-file".to_owned()));
        }
        None => None,
    };
    Ok(Settings {
        tls,
        timeout: global.timeout,
        // A command makes only one or two calls, and reports errors immediately.
        speech: Speech::Plain,
        waits_for_leader: false,
        ..Settings::new(address)
    })
}

/// Returns the sources of a server's configuration, from `--config` and `--set`.
fn config_source(file: &Path, set: &[Assignment]) -> ConfigSource {
    ConfigSource {
        file: (file != Path::new(args::NO_FILE)).then(|| file.to_owned()),
        overrides: Overrides { set: set.to_vec(), ..Overrides::default() },
        host_name: daemon::host_name(),
    }
}

/// Reads the token from `file` or the environment, and trims surrounding whitespace.
fn token(file: Option<&Path>) -> Result<String, Failure> {
    let text = match file {
        None => environment(args::TOKEN_VARIABLE).unwrap_or_default(),
        Some(file) => input::text(file, SECRET_FILE_BYTES_MAX)?,
    };
    let text = text.trim();
    if text.chars().any(char::is_whitespace) {
        let named = file.map_or(args::TOKEN_VARIABLE.to_owned(), |file| file.display().to_string());
        return Err(Failure::Usage(format!("{named}: it must contain only the token, one word")));
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests;
