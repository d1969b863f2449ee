//! Support for running handlers: builds their context, starts calls, and runs light handlers on the event loop.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use log::Level;

use crate::api::auth::identity::Signer;
use crate::api::outcome::{Outcome, Reply, ReplyResult};
use crate::api::var::encryption::VariableCipher;
use crate::api::{self, Access, Caller, Ctx, Method, Request, ServerEntry, ServerInfo};
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::panics::panic_text;
use crate::base::time::WallTime;
use crate::config::Admit;
use crate::forward::route::OtherRegion;
use crate::forward::servers::Servers;
use crate::server::context::ServerContext;
use crate::server::forwarding::effective_caller;
use crate::server::io::Settings;
use crate::server::io::work::ReadFields;
use crate::server::outputs::Outputs;
use crate::server::tables::calls::Origin;
use crate::server::tables::parked::Query;
use crate::state::State;
use crate::wire::body::query::{RouteFields, route_fields_and_token};

use super::accounting::account_of;

/// Returns the handler context of a server that has just started.
pub(crate) fn initial_ctx(settings: &Settings, wall: WallTime) -> Ctx {
    let info = ServerInfo {
        config: settings.config.clone(),
        id: settings.server_id.clone(),
        regions: Servers::new(&settings.region, &settings.regions).names(),
        rpc_addr: settings.advertise_rpc.clone(),
        is_enrolled: settings.enrolment.is_some(),
        keeps_history: settings.history_versions > 0 && !settings.history_time.is_zero(),
        shares_log: settings.shares_log,
        gossip_secret: match settings.admit {
            Admit::File => settings.cluster_secrets.given.clone(),
            Admit::Secret | Admit::All => Default::default(),
        },
        entropy: settings.entropy.clone(),
        config_json: settings.config_json.clone(),
    };
    let itself = ServerEntry {
        name: info.name.clone(),
        id: info.id.clone(),
        rpc_addr: info.rpc_addr.clone(),
        datacenter: info.datacenter.clone(),
        voter: true,
        is_member: true,
        replica: settings.replica.0,
        http_addr: settings.advertise_http.clone(),
        build: settings.version.clone(),
        last_heard: Some(Duration::ZERO),
        ..ServerEntry::default()
    };
    Ctx {
        cluster_id: settings.cluster.cluster_id.as_str().into(),
        servers: Arc::new([itself]),
        memory_bytes: settings.memory_bytes,
        ..Ctx::new(info, wall)
    }
}

/// Installs the keys that handlers sign and encrypt with.
pub(in crate::server) fn use_keys(ctx: &mut Ctx, state: &State, signer: Arc<Signer>, cipher: Arc<VariableCipher>) {
    let before = ctx.signer.replace(signer);
    let is_another = before.as_ref().map(|key| key.key_id()) != ctx.signer.as_ref().map(|key| key.key_id());
    // A replaced key that was itself too new to sign does not displace the older signer.
    let may_sign = before.as_ref().is_some_and(|key| api::auth::identity::is_published(key, state, ctx.wall));
    if is_another && (may_sign || ctx.older_signer.is_none()) {
        ctx.older_signer = before;
    }
    ctx.cipher = Some(cipher);
}

/// Returns whether a query must run on the handler pool.
pub(in crate::server) fn is_heavy(state: &ArcSwap<State>, query: &Query) -> bool {
    !api::cost::is_small_call(query.method, &query.body, &state.load())
}

/// Runs a handler on the loop.
pub(in crate::server) fn run_light(
    (state, ctx): (&ArcSwap<State>, &Ctx),
    outputs: &mut Outputs,
    query: &Query,
    last_run: bool,
) -> Outcome {
    let request =
        Request { method: query.method.name, body: &query.body, base: query.base, caller: &query.caller, last_run };
    let state = state.load();
    // Everything is shared and immutable here, so that a panic leaves nothing half done.
    let run = AssertUnwindSafe(|| (query.method.run)(&request, &state, ctx));
    catch_unwind(run).unwrap_or_else(|payload| {
        outputs.metrics.count(Id::HandlerPanic);
        let text = panic_text(payload.as_ref());
        outputs.log(Level::Error, format!("a handler failed, please report this: {}: {text}", query.method.name));
        Outcome::Reply(Reply::of(ReplyResult::Error("internal error".to_owned())))
    })
}

/// Adds a call to the table of calls, with its routing fields and its original caller.
pub(in crate::server) fn begin(
    cx: &mut ServerContext<'_>,
    origin: Origin,
    method: &'static Method,
    body: Arc<[u8]>,
    base: u64,
    caller: Arc<Caller>,
) -> CallId {
    cx.outputs.metrics.count(Id::RpcRequest);
    let mut token: &[u8] = &[];
    let (caller, fields) = routing(cx, caller, read_fields(method, &body, base, &mut token), &body);
    let account = account_of(cx, method, &caller, &fields, token);
    cx.calls.begin(cx.now, origin, Query { method, body, base, caller }, fields, Some(account))
}

/// Reads the routing fields of a request, and with them its token.
pub(super) fn read_fields<'a>(method: &Method, body: &'a [u8], base: u64, token: &mut &'a [u8]) -> ReadFields {
    if method.access != Access::Local {
        return Some(route_fields_and_token(body, base, token));
    }
    // Other fields do not apply to a local method.
    let local = |RouteFields { region, forwarded, hop, caller, .. }| RouteFields {
        region,
        forwarded,
        hop,
        caller,
        ..RouteFields::default()
    };
    (OtherRegion::of(method) != OtherRegion::Ignored).then(|| route_fields_and_token(body, base, token).map(local))
}

/// Returns the original caller and the routing fields of a request. `noted` holds its forwarder's note, if any.
pub(super) fn routing(
    cx: &ServerContext<'_>,
    caller: Arc<Caller>,
    decoded: ReadFields,
    noted: &[u8],
) -> (Arc<Caller>, RouteFields) {
    // A caller must not be able to hide a forwarder's note behind a routing field that cannot be decoded.
    let has_no_note = matches!(&decoded, Some(Ok(fields)) if fields.caller.is_none());
    let caller = if has_no_note { caller } else { effective_caller(cx, caller, noted) };
    let fields = match decoded {
        None => RouteFields::default(),
        Some(Ok(fields)) => fields,
        // An undecodable body is routed as a local one, so that its handler refuses it with the decoder's error.
        Some(Err(_)) => RouteFields { region: cx.settings.region.clone(), ..RouteFields::default() },
    };
    (caller, fields)
}

/// Returns the caller identity for work that the server starts itself.
pub(in crate::server) fn own_caller() -> Arc<Caller> {
    let peer = ([0, 0, 0, 0], 0).into();
    Arc::new(Caller::at(peer))
}
