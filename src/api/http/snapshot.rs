//! The route that saves and restores snapshots, which both ports have under different paths.

use serde_json::json;

use crate::api::{self, StreamingMethod, UnknownMethod};
use crate::wire::body::operator::{SnapshotRestoreRequest, SnapshotRestoreResponse};
use crate::wire::body::query::{GenericRequest, QueryOptions, WriteRequest};
use crate::wire::http::HttpReply;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;

use super::query::Query;
use super::reply::{Refusal, json_bytes_reply, refusal};
use super::router::PlanResult;
use super::{Plan, StreamBody};

fn method(name: &str) -> Result<&'static StreamingMethod, Refusal> {
    api::streaming_method(name).map_err(|UnknownMethod(text)| refusal(500, &text))
}

pub(super) fn save(query: QueryOptions) -> PlanResult {
    let argument = GenericRequest { query }.to_bytes();
    Ok(Plan::Stream { method: method(methods::OperatorSnapshotSave::NAME)?, argument, body: StreamBody::Snapshot })
}

pub(super) fn restore(query: &Query<'_>, write: WriteRequest) -> PlanResult {
    let flag = |name| {
        query
            .bool(name)
            .map(Option::unwrap_or_default)
            .map_err(|why| refusal(400, &format!("invalid {name} value: {why}")))
    };
    let (force, all, no_backup) = (flag("force")?, flag("all")?, flag("no_backup")?);
    let argument = SnapshotRestoreRequest { force, all, no_backup, write, ..Default::default() }.to_bytes();
    Ok(Plan::Upload { method: method(methods::OperatorSnapshotRestore::NAME)?, argument })
}

/// Returns the response to a restore that has succeeded, without the header for its index.
pub(crate) fn restored(reply: &SnapshotRestoreResponse) -> HttpReply {
    let backup =
        reply.backup.as_ref().map(|it| json!({ "Server": it.server, "File": it.file, "NeedsAll": it.needs_all }));
    let body = json!({ "Warnings": reply.warnings.as_deref().unwrap_or_default(), "Backup": backup });
    json_bytes_reply(200, body.to_string().into_bytes(), false)
}
