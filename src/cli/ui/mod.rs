//! `holdfast ui`: prints the URL of the web page of a server or relay, and opens it in a browser.
//!
//! With `--serve`, the URL is that of a proxy on loopback, which verifies the servers in the browser's place. The proxy
//! adds no credential by itself: the browser gets a stand-in for the profile's token by the one-time token in the URL.

mod browser;
mod proxy;
mod request;
mod stand_in;
mod upstream;

use std::io::Write;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use serde_json::json;

use self::stand_in::StandIn;
use self::upstream::Upstream;
use crate::base::host::UrlParts;
use crate::cli::args::{Global, UiArgs};
use crate::cli::connection::Connection;
use crate::cli::output;
use crate::cli::server::{is_responder, tag};
use crate::cli::web::{self, Endpoint};
use crate::cli::{Context, Exit, Failure, target};
use crate::client::{self, Client};
use crate::console::log_line;
use crate::edge::sys::entropy;
use crate::wire::body::acl::OneTimeTokenUpsertResponse;
use crate::wire::body::operator::WriteOnly;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::status::{PAGES_ONLY, ServerMembersResponse};
use crate::wire::class::ErrorKind;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::{Msg, Raw};
use crate::wire::patch::replace_fields;

/// Maximum body size to read when probing whether a port uses TLS.
const ANSWER_BYTES: usize = 1024;

/// The pause between two readings of the list of servers.
const REFRESH_EVERY: Duration = Duration::from_secs(5);

/// The place at which a server or relay serves the page.
struct Page {
    /// The host and the port.
    address: String,
    speaks_tls: bool,
    is_of_relay: bool,
}

impl Page {
    fn url(&self) -> String {
        format!("{}://{}/ui/", if self.speaks_tls { "https" } else { "http" }, self.address)
    }
}

/// Prints the URL. Also opens it if there is a desktop and standard output is a terminal, unless `only_print` is set.
pub(crate) fn run(context: &Context, out: &mut dyn Write, only_print: bool) -> Result<Exit, Failure> {
    let servers = context.client();
    let page = find(context, &servers)?;
    present(context, out, &signed_in(context, &servers, page.url())?, only_print)?;
    if page.speaks_tls && !context.json && (context.has_profile || context.shows_progress) {
        log_line("if the browser warns of the certificate, use \"holdfast ui --serve\"");
    }
    Ok(Exit::Done)
}

/// Serves the page on loopback, and presents its URL like [`run`]. Returns only when the profile is revoked.
pub(super) fn serve(context: &Context, global: &Global, out: &mut dyn Write, args: &UiArgs) -> Result<Exit, Failure> {
    let port = args.port.unwrap_or(0);
    let unbound = |error| Failure::Other(format!("cannot listen on 127.0.0.1:{port}: {error}; see --port"));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(unbound)?;
    let local = listener.local_addr().map_err(unbound)?;
    let mut connection = Connection::new(context, global, "");
    connection.keep_current();
    let page = find(context, connection.client())?;
    if page.speaks_tls && context.settings.tls.is_none() {
        return Err(Failure::Usage(format!("{} needs a CA to verify it: see --ca-file", page.url())));
    }
    let tls = |connection: &Connection| connection.client().settings().tls.clone().filter(|_| page.speaks_tls);
    let upstream = Arc::new(Upstream::new(page.address.clone(), tls(&connection)));
    let follows_servers = !page.is_of_relay && args.server.is_none();
    if follows_servers {
        upstream.update(&members(connection.client(), context.query())?);
    }
    upstream.check()?;
    let url = signed_in(context, connection.client(), format!("http://{local}/ui/"))?;
    let random = (0..context.token.len().div_ceil(32)).map(|_| entropy::bytes()).collect::<Result<Vec<_>, _>>();
    let stand_in = StandIn::new(&context.token, random.map_err(Failure::Other)?.into_iter().flatten());
    proxy::start(listener, Arc::clone(&upstream), stand_in)
        .map_err(|error| Failure::Other(format!("cannot start a thread: {error}")))?;
    present(context, out, &url, args.print)?;
    out.flush()?;
    if !context.json {
        log_line(&format!("serving {} at {local}; stop with Ctrl-C", page.url()));
    }
    loop {
        thread::sleep(REFRESH_EVERY);
        connection.reload();
        match follows_servers.then(|| members(connection.client(), connection.scope().query())) {
            Some(Ok(reply)) => upstream.update(&reply),
            Some(Err(error)) if !connection.recover(&Failure::Call(error.clone())) => connection.try_next_server(),
            _ => {}
        }
        upstream.set_tls(tls(&connection));
        connection.revocation().map_or(Ok(()), Err)?;
    }
}

/// Returns the place of the page of the server or relay that answers.
fn find(context: &Context, servers: &Client) -> Result<Page, Failure> {
    // Nomad's servers lack the method, and any other failure shows in the next call.
    let process = servers.invoke(methods::HoldfastHealth, &GenericRequest { query: context.query() });
    let Some(relay) = process.ok().and_then(|process| process.relay) else { return server_page(context, servers) };
    let url = output::clean(&relay.ui);
    let Some(url) = UrlParts::of(&url) else {
        return Err(Failure::Other("the web page of this relay is switched off: see listen.ui".to_owned()));
    };
    Ok(Page { address: url.authority.to_owned(), speaks_tls: url.is_https(), is_of_relay: true })
}

fn members(servers: &Client, query: QueryOptions) -> Result<ServerMembersResponse, client::Error> {
    let arguments = replace_fields(&GenericRequest { query }.to_bytes(), &[], &[(PAGES_ONLY, true.to_bytes())]);
    servers.call(methods::StatusMembers::NAME, &Raw(arguments.unwrap_or_default()))
}

/// Returns the place of the page of the server that answers.
fn server_page(context: &Context, servers: &Client) -> Result<Page, Failure> {
    let reply = members(servers, context.query())?;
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
    Ok(Page { address: output::clean(address), speaks_tls, is_of_relay: false })
}

/// Adds a one-time token to the URL, if the caller has a token and the servers have ACLs.
fn signed_in(context: &Context, servers: &Client, url: String) -> Result<String, Failure> {
    if context.token.is_empty() {
        return Ok(url);
    }
    match servers.invoke(methods::AclUpsertOneTimeToken, &WriteOnly { write: context.write() }) {
        Ok(OneTimeTokenUpsertResponse { one_time_token: Some(token), .. }) => {
            Ok(format!("{url}?ott={}", token.one_time_secret_id))
        }
        Err(error) if error.kind() != ErrorKind::AclDisabled => Err(error.into()),
        _ => Ok(url),
    }
}

/// Prints the URL, and opens it as [`run`] describes.
fn present(context: &Context, out: &mut dyn Write, url: &str, only_print: bool) -> Result<(), Failure> {
    let mut value = json!({ "url": url });
    if let Some(name) = target::name(context) {
        value["server"] = name.into();
    }
    context.print(out, &value, url)?;
    let has_desktop = ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| std::env::var_os(name).is_some());
    if context.is_terminal
        && has_desktop
        && !only_print
        && let Err(cause) = browser::open(url)
    {
        writeln!(out, "open it in a browser: {cause}")?;
    }
    Ok(())
}
