//! Chooses the region of a command: the one that `--region` names, or else that of the server.

use std::io;
use std::time::{Duration, Instant};

use crate::cli::args::{
    ADDRESS_VARIABLE, ANY_NAME, CA_VARIABLE, CaCommand, Command, ConsulCommand, DEFAULT_ADDRESS, ExportArgs, Global,
    KvCommand, OperatorCommand, ProfileCommand, SERVER_NAME_VARIABLE, SecretCommand, SnapshotCommand, VarCommand,
};
use crate::cli::hedging::Hedged;
use crate::cli::{Context, Failure, environment, settings};
use crate::client::{self, Class, Client, Settings};
use crate::wire::body::health::HealthResponse;
use crate::wire::body::query::GenericRequest;
use crate::wire::class::ErrorKind;
use crate::wire::methods::{self};

/// The region of servers that are configured with none.
pub(super) const DEFAULT: &str = "global";

/// Time within which a failure to reach a server counts as immediate.
const IMMEDIATE: Duration = Duration::from_millis(500);

/// Whether a command calls the server at `--address`.
pub(super) fn calls_server(command: &Command) -> bool {
    !matches!(
        command,
        Command::Tls(_)
            | Command::Init(_)
            | Command::Join(_)
            | Command::Leave(_)
            | Command::Ca(CaCommand::Rotate { compromised: true, .. })
            | Command::Profile(ProfileCommand::Admin { .. } | ProfileCommand::Show { .. } | ProfileCommand::Renew)
            | Command::Profile(ProfileCommand::SetServers { .. })
            | Command::Doctor(_)
            | Command::Consul(ConsulCommand::Check { .. })
            | Command::Kv(KvCommand::Export { snapshot: Some(_), .. })
            | Command::Var(VarCommand::Export(ExportArgs { snapshot: Some(_), .. }))
            | Command::Completion { .. }
            | Command::Operator(
                OperatorCommand::Recover { .. }
                    | OperatorCommand::Check { .. }
                    | OperatorCommand::Secret(SecretCommand::Show { .. })
                    | OperatorCommand::Snapshot(SnapshotCommand::Inspect { .. })
            )
    )
}

/// The server or relay that answers at `--address`.
struct Reached {
    /// The region of the server or relay.
    region: String,
    /// The addresses with its own first, so that the command does not wait for a silent server again.
    address: String,
    /// The reason why the region is empty.
    failure: Option<Failure>,
}

/// Sets the region to that of the server, and with it the name that its certificate must contain by default. Returns
/// the reason if the region is left empty.
///
/// # Errors
/// As [`of_server`].
pub(super) fn use_servers(global: &Global, context: &mut Context) -> Result<Option<Failure>, Failure> {
    let failure;
    (context.region, context.settings, failure) = of_server(global)?;
    Ok(failure)
}

/// Returns the server's region, the settings for calls to it, and the reason if the region is empty.
///
/// # Errors
/// As [`request_region`], and fails if a TLS file cannot be used.
pub(super) fn of_server(global: &Global) -> Result<(String, Settings, Option<Failure>), Failure> {
    let Reached { region, address, failure } = request_region(settings_for_any_region(global)?, is_default(global))?;
    let in_name = if region.is_empty() { DEFAULT } else { &region }.to_owned();
    Ok((region, settings(&Global { region: Some(in_name), address: Some(address), ..global.clone() })?, failure))
}

/// Returns the name in the certificates of a region's servers.
pub(super) fn server_name(region: &str) -> String {
    format!("server.{region}.nomad")
}

/// Whether the command uses TLS, and the name that it expects in a certificate follows from a region.
fn derives_name(global: &Global) -> bool {
    let has_tls = global.ca_file.is_some() || environment(CA_VARIABLE).is_some();
    has_tls && global.tls_server_name.is_none() && environment(SERVER_NAME_VARIABLE).is_none()
}

/// Returns the settings for the request for a server's region. Its name is not known yet, so this request needs only a
/// certificate of the CA. All other calls check the name.
fn settings_for_any_region(global: &Global) -> Result<Settings, Failure> {
    let any = derives_name(global).then(|| ANY_NAME.to_owned());
    settings(&Global { tls_server_name: any.or_else(|| global.tls_server_name.clone()), ..global.clone() })
}

/// Makes a command whose `--region` may name a site expect the certificate of the called server's own region, since no
/// certificate has the name of a site. Changes nothing if the server does not tell its region.
///
/// # Errors
/// No server answers in time, or a TLS file cannot be used.
pub(super) fn expect_own_name(global: &mut Global, command: &Command, used: &mut Settings) -> Result<(), Failure> {
    let may_name_site = matches!(command, Command::Var(_) | Command::Kv(_) | Command::Service(_) | Command::Node(_));
    if !may_name_site || !derives_name(global) {
        return Ok(());
    }
    match first_answer(&settings_for_any_region(global)?).1 {
        Ok(process) if !process.region.is_empty() => {
            // A command that runs for long reads its TLS files again, with this name.
            global.tls_server_name = Some(server_name(&process.region));
            *used = settings(global)?;
            Ok(())
        }
        Err(error @ client::Error::Deadline { .. }) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Whether the user has given no address. Nomad has the same port, and would take the calls for its own.
fn is_default(global: &Global) -> bool {
    global.address.is_none() && environment(ADDRESS_VARIABLE).is_none()
}

/// Asks the first reachable server or relay for its region. Sends no token.
///
/// If that fails immediately, the region is empty, which no server forwards. The command then runs all the same, so
/// that it reports a fault in its own input first.
///
/// # Errors
/// Fails if no server answers after a wait, which the command would only repeat. With `needs_holdfast`, also fails if
/// another program answers.
fn request_region(settings: Settings, needs_holdfast: bool) -> Result<Reached, Failure> {
    let (began, request) = (Instant::now(), GenericRequest::default());
    let (client, health) = first_answer(&settings);
    let region = match health {
        Ok(process) if !process.region.is_empty() => process.region,
        Err(error)
            if needs_holdfast
                && (error.kind() == ErrorKind::UnknownMethod || matches!(error, client::Error::Malformed(_))) =>
        {
            return Err(Failure::Usage(format!(
                "the program at {DEFAULT_ADDRESS} is not holdfast, so nothing was sent to it; it may be Nomad. Use a \
                 profile, or give --address or {ADDRESS_VARIABLE}"
            )));
        }
        // Nomad's servers do not say. If they know only one region, it is theirs.
        Ok(_) | Err(client::Error::Answered { .. } | client::Error::Malformed(_)) => {
            let known: Vec<String> = client.invoke(methods::RegionList, &request).unwrap_or_default();
            <[String; 1]>::try_from(known).map_or_else(|_| DEFAULT.to_owned(), |[only]| only)
        }
        Err(error) if !matches!(error, client::Error::Deadline { .. }) && began.elapsed() < IMMEDIATE => {
            return Ok(Reached { region: String::new(), address: settings.address, failure: Some(error.into()) });
        }
        Err(error) => return Err(error.into()),
    };
    let mut addresses = settings.addresses();
    addresses.sort_by_key(|address| *address != client.address());
    Ok(Reached { region, address: addresses.join(","), failure: None })
}

/// Returns the first server's answer to `Holdfast.Health` with that server's client, or else the most telling error.
fn first_answer(settings: &Settings) -> (Client, Result<HealthResponse, client::Error>) {
    let (addresses, own) = (settings.addresses().into_iter().map(str::to_owned).collect(), settings.clone());
    let mut results = Hedged::new(addresses, settings.timeout, move |address, limit| {
        let client = Client::new(Settings { address: address.to_owned(), ..own.clone() });
        let health = client.invoke_within(methods::HoldfastHealth, &GenericRequest::default(), limit);
        (client, health)
    });
    let (mut failed, mut causes) = (None, Vec::new());
    for (client, health) in &mut results {
        match health {
            Err(client::Error::Connect { address, cause }) => causes.push((address, io::Error::other(cause))),
            Err(error) if error.answer().is_none() => failed = failed.or(Some((client, Err(error)))),
            Err(error) if error.class() == Class::NotLeader => failed = Some((client, Err(error))),
            health => return (client, health),
        }
    }
    failed.unwrap_or_else(|| {
        let (addresses, errors): (Vec<String>, Vec<io::Error>) = causes.into_iter().unzip();
        let causes = Vec::from_iter(addresses.iter().map(String::as_str).zip(errors));
        let error =
            if results.is_complete() { client::unreachable(&causes) } else { client::Error::Deadline { sent: true } };
        (Client::new(settings.clone()), Err(error))
    })
}

/// Puts a server that answers first among several, for a command that need not ask for the region.
///
/// # Errors
/// As [`request_region`].
pub(super) fn prefer_answering(settings: &mut Settings) -> Result<(), Failure> {
    if settings.addresses().len() > 1 {
        settings.address = request_region(settings.clone(), false)?.address;
    }
    Ok(())
}

/// Refuses `--region global` for a command that acts on a process of another region. The process cannot tell that name
/// from the default of an older client. Also refuses a program other than holdfast at the default address.
///
/// # Errors
/// Also fails if the process does not answer.
pub(super) fn check_named(global: &Global, context: &Context, command: &Command) -> Result<(), Failure> {
    use OperatorCommand::{Connections, Drain, Relay};
    let needs_holdfast = calls_server(command) && !context.has_profile && is_default(global);
    let is_local = context.region == DEFAULT
        && matches!(command, Command::Operator(Connections { .. } | Drain { .. } | Relay { .. }));
    if !is_local && !needs_holdfast {
        return Ok(());
    }
    match request_region(context.settings.clone(), needs_holdfast)?.region.as_str() {
        _ if !is_local => Ok(()),
        "" | DEFAULT => Ok(()),
        own => {
            let text = format!("No path to region: this acts only on the process at --address, which is in {own:?}");
            Err(client::Error::answered(text).into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::tests::fake::{FakeAction, reply, serve};

    #[test]
    fn nomad_is_used_only_at_an_address_that_the_user_has_given() {
        let address = serve(None, |method, _| match method {
            "Region.List" => reply(&vec!["global".to_owned()]),
            _ => FakeAction::RefuseAndClose("rpc: can't find service Holdfast.Health"),
        });
        let ask = |is_default| request_region(Settings::new(&address), is_default);
        assert!(matches!(ask(true), Err(Failure::Usage(text)) if text.contains("is not holdfast")));
        assert_eq!(ask(false).ok().unwrap().region, "global");
    }
}
