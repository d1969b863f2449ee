//! `holdfast ui`: prints the URL of the web interface of a server or relay, and opens it in a browser.

use std::io::Write;
use std::process::{Command, Stdio};

use serde_json::json;

use crate::cli::enrolment::profile::withhold;
use crate::cli::output;
use crate::cli::server::{is_responder, tag};
use crate::cli::web::{self, Endpoint};
use crate::cli::{Context, Exit, Failure, target};
use crate::client;
use crate::wire::body::acl::OneTimeTokenUpsertResponse;
use crate::wire::body::operator::WriteOnly;
use crate::wire::body::query::GenericRequest;
use crate::wire::body::relay::ProcessHealth;
use crate::wire::body::status::ServerMembersResponse;
use crate::wire::class::ErrorKind;

/// Maximum body size to read when probing whether a port uses TLS.
const ANSWER_BYTES: usize = 1024;

/// Prints the URL. Also opens it if there is a desktop and standard output is a terminal, unless `only_print` is set.
pub(crate) fn run(context: &Context, out: &mut dyn Write, only_print: bool) -> Result<Exit, Failure> {
    let servers = context.client();
    // Older servers lack the method, and any other failure shows in the next call.
    let process = servers.call::<_, ProcessHealth>("Holdfast.Health", &GenericRequest { query: context.query() });
    let mut url = match process.ok().and_then(|process| process.relay) {
        Some(relay) if relay.ui.is_empty() => {
            return Err(Failure::Other("the web page of this relay is switched off: see listen.ui".to_owned()));
        }
        Some(relay) => output::clean(&relay.ui),
        None => server_url(context, &servers)?,
    };
    if !context.token.is_empty() {
        let made = servers.call("ACL.UpsertOneTimeToken", &WriteOnly { write: context.write() });
        match made {
            Ok(OneTimeTokenUpsertResponse { one_time_token: Some(token), .. }) => {
                url = format!("{url}?ott={}", token.one_time_secret_id);
            }
            // Without ACLs nobody has to log in.
            Err(error) if error.kind() == ErrorKind::AclDisabled => {}
            other => drop(other?),
        }
    }
    let mut value = json!({ "url": url });
    if let Some(name) = target::name(context) {
        value["server"] = name.into();
    }
    context.print(out, &value, &url)?;
    let has_desktop = ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| std::env::var_os(name).is_some());
    if context.is_terminal && has_desktop && !only_print {
        let quiet = withhold(&mut Command::new("xdg-open"))
            .arg(&url)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        if quiet.is_err() {
            writeln!(out, "open it in a browser: xdg-open is not installed")?;
        }
    }
    Ok(Exit::Done)
}

/// Returns the URL of the web interface of the server that answers.
fn server_url(context: &Context, servers: &client::Client) -> Result<String, Failure> {
    let reply: ServerMembersResponse = servers.call("Status.Members", &GenericRequest { query: context.query() })?;
    let member = reply.members.iter().find(|member| is_responder(member, &reply)).or(reply.members.first());
    let address = member.map(|member| tag(member, "http_addr")).unwrap_or_default();
    if address.is_empty() {
        return Err(Failure::Other("the server does not say where its HTTP port is: see advertise.http".to_owned()));
    }
    // A TLS port answers plain HTTP with status 400. If the port is unreachable from here, assume that it uses TLS if
    // the RPC port does. Anybody on the path can answer the probe, so a profile does not depend on it.
    let endpoint = Endpoint { address, tls: None, token: "" };
    let speaks_tls = context.has_profile
        || match web::get(endpoint, "/livez", context.settings.timeout, ANSWER_BYTES) {
            Ok(answer) => answer.status == 400,
            Err(_) => context.settings.tls.is_some(),
        };
    let scheme = if speaks_tls { "https" } else { "http" };
    Ok(format!("{scheme}://{address}/ui/"))
}
