//! The streams of exports. They run the handlers that list and read, page by page, on one version of the state.

use std::sync::Arc;

use crate::api::methods::{Row, Served};
use crate::state::State;
use crate::wire::body::kv::KvListRequest;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::var::{VariablesListResponse, VariablesReadRequest, VariablesReadResponse};
use crate::wire::class::split_status;
use crate::wire::export::{ExportPart, ExportedVariable};
use crate::wire::methods;
use crate::wire::msgpack::{Msg, Raw};
use crate::wire::patch::text_at;

use super::answer::arguments;
use super::auth::access::consul_access;
use super::operator::archive_stream::ArchiveStream;
use super::operator::snapshot::{check_served_here, refuse};
use super::outcome::{Outcome, Reply, ReplyResult, StreamOutcome};
use super::{Caller, Ctx, Request, run_call, served, stream_error};

/// Maximum number of keys, and of variables, in one message.
const PART_KEYS: i32 = 4096;
const PART_VARIABLES: i32 = 256;
/// Size of a message's items from which it takes no further variable, in bytes.
const PART_BYTES: usize = 1024 * 1024;

/// An export that is under way.
struct Export {
    of_keys: bool,
    /// The options of the next page, or `None` after the last one.
    query: Option<QueryOptions>,
    caller: Caller,
    state: State,
    ctx: Ctx,
}

impl Export {
    fn call<M: Served>(&self, method: M, request: &M::Request) -> Result<Arc<[u8]>, String> {
        match run_call(served(method), &request.to_bytes(), 0, &self.caller, true, &self.state, &self.ctx) {
            Outcome::Reply(Reply { result: ReplyResult::Body(body), .. }) => Ok(body),
            Outcome::Reply(Reply { result: ReplyResult::Error(text) | ReplyResult::BadArguments(text), .. }) => {
                Err(text)
            }
            _ => Err(format!("{} has not answered", M::NAME)),
        }
    }

    /// Returns a message with keys, and the token of the next page.
    fn keys(&self, query: &QueryOptions) -> Result<(ExportPart, String), String> {
        let query = QueryOptions { per_page: PART_KEYS, ..query.clone() };
        let page = self.call(methods::KvList, &KvListRequest { query, ..KvListRequest::default() })?;
        let next = text_at(&page, &["NextToken"]).unwrap_or_default().to_owned();
        Ok((ExportPart { keys: Some(Raw(page)), ..ExportPart::default() }, next))
    }

    /// Returns a message with variables, and the token of the next page.
    fn variables(&self, query: &QueryOptions) -> Result<(ExportPart, String), String> {
        let list = |per_page| {
            let page = self
                .call(methods::VariablesList, &GenericRequest { query: QueryOptions { per_page, ..query.clone() } })?;
            VariablesListResponse::from_bytes(&page).map_err(|error| error.to_string())
        };
        let (mut page, mut part, mut bytes) = (list(PART_VARIABLES)?, ExportPart::default(), 0);
        for listed in std::mem::take(&mut page.data) {
            if bytes >= PART_BYTES {
                page = list(part.variables.len() as i32)?;
                break;
            }
            let (namespace, path) = (listed.namespace, listed.path);
            let query = QueryOptions { namespace: namespace.clone(), ..query.clone() };
            let read = self.call(methods::VariablesRead, &VariablesReadRequest { path: path.clone(), query }).and_then(
                |body| {
                    bytes += body.len();
                    VariablesReadResponse::from_bytes(&body).map_err(|error| error.to_string())
                },
            );
            let error = read.as_ref().err().cloned().unwrap_or_default();
            let items = read.ok().and_then(|reply| reply.data?.items).unwrap_or_default();
            part.variables.push(ExportedVariable { namespace, path, items, error });
        }
        Ok((part, page.meta.next_token))
    }
}

impl Iterator for Export {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let query = self.query.take()?;
        Some(match if self.of_keys { self.keys(&query) } else { self.variables(&query) } {
            Ok((part, next_token)) => {
                self.query = (!next_token.is_empty()).then_some(QueryOptions { next_token, ..query });
                ExportPart { is_last: self.query.is_none(), ..part }.to_bytes()
            }
            Err(text) => {
                let (code, text) = split_status(&text).unwrap_or((500, &text));
                stream_error::response(code, text)
            }
        })
    }
}

/// Holdfast.KVExport and Holdfast.VariablesExport.
pub(super) fn stream(request: &Request<'_>, state: &State, ctx: &Ctx) -> StreamOutcome {
    let Ok(GenericRequest { query }) = arguments(request) else {
        return stream_error::refuse(request.method, 400, "the argument is not a map of query options");
    };
    if let Err(failure) = check_served_here(&query.region, query.allow_stale, ctx) {
        return refuse(&failure);
    }
    let QueryOptions { region, namespace, prefix, auth_token, .. } = query;
    // The pages are filtered by the permissions at the start, so any change of those ends the export.
    let token = auth_token.clone();
    let changed_at =
        move |state: &State, ctx: &Ctx| consul_access(&token, state, ctx).ok().map(|caller| caller.changed_at(state));
    let at_start = changed_at(state, ctx);
    let mut export = Export {
        of_keys: Row::of(request.method).of_consul,
        query: Some(QueryOptions { region, namespace, prefix, auth_token, ..QueryOptions::default() }),
        caller: request.caller.clone(),
        state: state.clone(),
        ctx: Ctx { is_abandoned: None, ..ctx.clone() },
    };
    let first = export.next().unwrap_or_default().into();
    match export.query {
        None => StreamOutcome::Send(vec![first]),
        Some(_) => StreamOutcome::Download(
            first,
            ArchiveStream::of(export, move |state, ctx| changed_at(state, ctx) == at_start),
        ),
    }
}

/// Whether the token of an export in progress is still valid. That of Consul's keys may be `anonymous`.
pub(super) fn may_go_on(request: &Request<'_>, state: &State, ctx: &Ctx) -> bool {
    arguments::<GenericRequest>(request).is_ok_and(|args| consul_access(&args.query.auth_token, state, ctx).is_ok())
}
