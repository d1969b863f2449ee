//! `holdfast doctor`: checks a server's host and its connectivity, before or while the server runs.
//!
//! Changes nothing except for a temporary file of 8 KiB. The checks run concurrently, with time limits. Anything that
//! cannot be inspected is reported as a note, not as a failure.

mod certificates;
mod commands;
mod disk;
mod finding;
mod health;
mod host;
mod machine_profile;
mod peers;
mod ports;
mod relay;
mod round_trip;
mod settings;

use std::io::Write;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use crate::cli::args::DoctorArgs;
use crate::cli::output;
use crate::cli::{Context, Exit, Failure};
use crate::client;
use crate::client::{Client, ServerName, Settings, Speech, TlsFiles, TlsSettings};
use crate::config::Config;
use crate::edge::database;
use crate::edge::node::servers_file;
use crate::edge::sys::service_user::ServiceUser;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::status::ServerMembersResponse;
use crate::wire::methods::{self};

use self::finding::{Finding, Report};

/// Time limit for one network operation.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// Time limit for checking all peers, which are queried concurrently.
const GROUP_MAX: Duration = Duration::from_secs(12);
/// Time limit for the whole run.
const RUN_MAX: Duration = Duration::from_secs(14);

/// The configuration of the server under inspection, and the caller's token.
#[derive(Clone)]
struct InspectedServer {
    config: Arc<Config>,
    token: String,
    /// The user that the server runs as. File permissions are checked for this user.
    user: Option<ServiceUser>,
}

impl InspectedServer {
    /// Returns the servers of this region: those that an agent has saved, or else `relay.servers` or `cluster.join`.
    fn servers(&self) -> Vec<String> {
        let Some(relay) = &self.config.relay else { return self.config.join.clone() };
        let saved = self.config.node.enabled.then(|| servers_file::saved(&self.config.node.state_dir, &relay.servers));
        saved.flatten().unwrap_or_else(|| relay.servers.clone())
    }

    /// Loads the TLS settings with which this server would dial the servers of `region`.
    fn tls(&self, region: &str) -> Result<TlsSettings, String> {
        let tls = &self.config.tls;
        let ca_file = tls.ca_file.clone().ok_or_else(|| "tls.ca_file is not set".to_owned())?;
        let of_relay = tls.relay_cert_file.clone().zip(tls.relay_key_file.clone());
        let own = of_relay.or_else(|| tls.cert_file.clone().zip(tls.key_file.clone()));
        let name = match tls.verify_server_hostname {
            true => ServerName::Expect(format!("server.{region}.nomad")),
            false => ServerName::Any,
        };
        client::load_tls(&TlsFiles { ca_file, own }, &name).map_err(|error| error.0)
    }

    /// Loads the TLS settings for HTTP, or returns `None` if HTTP does not use TLS.
    fn http_tls(&self, region: &str) -> Result<Option<TlsSettings>, String> {
        self.config.tls.http.then(|| self.tls(region)).transpose()
    }

    /// Creates a client that connects to `address` as this server would.
    fn client(&self, address: &str, region: &str) -> Result<Client, String> {
        // A relay may use TLS to its servers and not on its own port, or the other way round.
        let is_upstream = self.config.relay.is_some() && address != ports::own_rpc(self);
        let uses_tls = if is_upstream { self.config.tls.dials } else { self.config.tls.rpc };
        Ok(Client::new(Settings {
            tls: uses_tls.then(|| self.tls(region)).transpose()?,
            timeout: WAIT_MAX,
            speech: Speech::Plain,
            waits_for_leader: false,
            ..Settings::new(address)
        }))
    }

    /// Asks the server at `address` for its identity and its members. Returns `None` if it refuses, as it does without
    /// a valid token.
    fn fetch_members(&self, address: &str, region: &str) -> Result<Option<ServerMembersResponse>, String> {
        let client = self.client(address, region)?;
        // Ping first, so that the token is sent only to a peer that speaks the protocol.
        client.invoke(methods::StatusPing, &GenericRequest::default()).map_err(|error| error.to_string())?;
        let query = QueryOptions { auth_token: self.token.clone(), ..QueryOptions::default() };
        match client.invoke(methods::StatusMembers, &GenericRequest { query }) {
            Ok(members) => Ok(Some(members)),
            Err(client::Error::Answered { .. }) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Runs all checks and prints the report.
///
/// # Errors
/// Fails if the configuration file does not exist, or if the output cannot be written.
pub(crate) fn run(context: &Context, out: &mut dyn Write, args: &DoctorArgs) -> Result<Exit, Failure> {
    let mut report = Report::default();
    let source = super::config_source(&args.config, &args.set);
    let (config, found) = settings::read(&source)?;
    report.add("configuration", found);
    if let Some(config) = config {
        let user = ServiceUser::find(source.file.as_deref(), config.data_dir.as_deref());
        let of_profile = || super::profile_use::token_for(config.tls.enrolment_dir.as_deref()?);
        let token =
            Some(context.token.clone()).filter(|token| !token.is_empty()).or_else(of_profile).unwrap_or_default();
        let server = InspectedServer { config: Arc::new(config), token, user };
        look(&server, &mut report);
    }
    if context.json {
        output::json(out, &report.to_json())?;
    } else {
        let coloured = context.is_terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        report.print(out, coloured)?;
    }
    Ok(if report.has_failed() { Exit::Failed } else { Exit::Done })
}

type Check = fn(&InspectedServer) -> Vec<Finding>;

/// The groups of checks, in the order of the report.
const CHECKS: [(&str, Check); 11] = [
    ("secrets", |server| settings::check(&server.config, server.user.as_ref())),
    ("data", |server| disk::check(&server.config, server.user.as_ref())),
    ("database", check_database),
    ("ports", ports::check),
    ("certificates", certificates::check),
    ("clock", |_| host::check_clock()),
    ("limits", |server| host::check_limits(&server.config)),
    ("conditions", health::check),
    ("relay", relay::check),
    ("peers", peers::check_peers),
    ("cluster", peers::check_cluster),
];

/// Checks the database, if the servers keep their log in one.
fn check_database(server: &InspectedServer) -> Vec<Finding> {
    let Some(postgres) = &server.config.postgres else { return Vec::new() };
    let finding = |seen: database::DatabaseFinding| match seen.severity {
        0 => Finding::ok(seen.what, seen.detail),
        1 => Finding::note(seen.what, seen.detail, seen.hint),
        2 => Finding::warn(seen.what, seen.detail, seen.hint),
        _ => Finding::fail(seen.what, seen.detail, seen.hint),
    };
    database::examine(postgres).into_iter().map(finding).collect()
}

/// Runs all checks concurrently. A check that has not finished by the deadline fails.
fn look(server: &InspectedServer, report: &mut Report) {
    let deadline = Instant::now() + RUN_MAX;
    let jobs = CHECKS.map(|(_, check)| {
        let server = server.clone();
        move || check(&server)
    });
    for ((group, _), found) in CHECKS.iter().zip(run_concurrently(jobs, deadline)) {
        let late = || vec![Finding::fail(*group, format!("not done within {} s", RUN_MAX.as_secs()), "it hangs")];
        report.add(group, found.unwrap_or_else(late));
    }
}

/// Runs each job on its own thread. The result is `None` for a job that misses the deadline, for example on a dead
/// disk; its thread ends with the process.
fn run_concurrently<T, J>(jobs: impl IntoIterator<Item = J>, deadline: Instant) -> Vec<Option<T>>
where
    T: Send + 'static,
    J: FnOnce() -> T + Send + 'static,
{
    let begin = |job: J| {
        let (sender, answer) = mpsc::channel();
        let begun = thread::Builder::new().spawn(move || sender.send(job()));
        begun.is_ok().then_some(answer)
    };
    // Start all jobs before waiting for the first.
    let running: Vec<Option<mpsc::Receiver<T>>> = jobs.into_iter().map(begin).collect();
    let wait = |answer: mpsc::Receiver<T>| answer.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok();
    running.into_iter().map(|answer| answer.and_then(wait)).collect()
}
