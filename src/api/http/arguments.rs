//! Encodes the arguments of the most frequent calls without their zero values.
//!
//! Each struct is taken apart without `..`, so that a new field cannot be forgotten here.

use crate::wire::body::query::{QueryOptions, WriteRequest};
use crate::wire::body::var::{Variable, VariablesApplyRequest};
use crate::wire::msgpack::{Msg, SparseMap};

/// The [`QueryOptions`] that an HTTP request can set, borrowed from the request.
#[derive(Clone, Copy, Default)]
pub(super) struct ReadOptions<'a> {
    pub(super) region: &'a str,
    pub(super) namespace: &'a str,
    pub(super) min_query_index: u64,
    pub(super) max_query_time: i64,
    pub(super) allow_stale: bool,
    pub(super) prefix: &'a str,
    pub(super) auth_token: &'a str,
    pub(super) filter: &'a str,
    pub(super) per_page: i32,
    pub(super) next_token: &'a str,
    pub(super) reverse: bool,
}

impl ReadOptions<'_> {
    /// Adds the options to the arguments of a call.
    pub(super) fn add_to(self, map: &mut SparseMap<'_>) {
        let ReadOptions {
            region,
            namespace,
            min_query_index,
            max_query_time,
            allow_stale,
            prefix,
            auth_token,
            filter,
            per_page,
            next_token,
            reverse,
        } = self;
        map.text("Region", region).text("Namespace", namespace).text("AuthToken", auth_token);
        map.unsigned("MinQueryIndex", min_query_index).signed("MaxQueryTime", max_query_time);
        map.flag("AllowStale", allow_stale).text("Prefix", prefix).text("Filter", filter);
        map.signed("PerPage", per_page.into()).text("NextToken", next_token).flag("Reverse", reverse);
    }
}

impl From<ReadOptions<'_>> for QueryOptions {
    fn from(options: ReadOptions<'_>) -> QueryOptions {
        QueryOptions {
            region: options.region.to_owned(),
            namespace: options.namespace.to_owned(),
            min_query_index: options.min_query_index,
            max_query_time: options.max_query_time,
            allow_stale: options.allow_stale,
            prefix: options.prefix.to_owned(),
            auth_token: options.auth_token.to_owned(),
            filter: options.filter.to_owned(),
            per_page: options.per_page,
            next_token: options.next_token.to_owned(),
            reverse: options.reverse,
            forwarded: false,
        }
    }
}

/// Adds the arguments of Variables.Apply.
pub(super) fn add_apply(arguments: &VariablesApplyRequest, map: &mut SparseMap<'_>) {
    let VariablesApplyRequest { op, var, fence, owner, wait_time, keep_items, check_namespace, write } = arguments;
    let WriteRequest { region, namespace, auth_token, idempotency_token, forwarded } = write;
    map.text("Op", op).unsigned("Fence", *fence).text("Owner", owner).signed("WaitTime", *wait_time);
    map.flag("KeepItems", *keep_items).flag("CheckNamespace", *check_namespace);
    map.text("Region", region).text("Namespace", namespace);
    map.text("AuthToken", auth_token).text("IdempotencyToken", idempotency_token).flag("Forwarded", *forwarded);
    if let Some(var) = var {
        SparseMap::write(map.field("Var"), |map| add_variable(var, map));
    }
}

fn add_variable(var: &Variable, map: &mut SparseMap<'_>) {
    let Variable { namespace, path, lock, create_index, create_time, modify_index, modify_time, items } = var;
    map.text("Namespace", namespace).text("Path", path);
    map.unsigned("CreateIndex", *create_index).signed("CreateTime", *create_time);
    map.unsigned("ModifyIndex", *modify_index).signed("ModifyTime", *modify_time);
    if let Some(lock) = lock {
        lock.encode(map.field("Lock"));
    }
    if let Some(items) = items {
        items.encode(map.field("Items"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::body::var::VariableLock;
    use crate::wire::msgpack::owned;

    #[test]
    fn every_option_of_a_read_arrives() {
        let set = ReadOptions {
            region: "r",
            namespace: "n",
            min_query_index: 1,
            max_query_time: -2,
            allow_stale: true,
            prefix: "p",
            auth_token: "a",
            filter: "f",
            per_page: -3,
            next_token: "t",
            reverse: true,
        };
        for options in [set, ReadOptions { reverse: false, ..set }, ReadOptions::default()] {
            let bytes = owned(|e| SparseMap::write(e, |map| options.add_to(map)));
            assert_eq!(QueryOptions::from_bytes(&bytes), Ok(options.into()));
        }
    }

    #[test]
    fn every_argument_of_a_write_arrives() {
        let var = Variable {
            namespace: "vn".into(),
            path: "p".into(),
            lock: Some(VariableLock { id: "i".into(), ttl: 1, lock_delay: 2 }),
            create_index: 3,
            create_time: 4,
            modify_index: 5,
            modify_time: 6,
            items: Some([("k".into(), String::new())].into()),
        };
        let write = WriteRequest {
            region: "r".into(),
            namespace: "n".into(),
            auth_token: "a".into(),
            idempotency_token: "t".into(),
            forwarded: true,
        };
        let (op, owner) = ("o".into(), "w".into());
        let set = VariablesApplyRequest {
            op,
            var: Some(var),
            fence: 7,
            owner,
            wait_time: 8,
            keep_items: true,
            check_namespace: true,
            write,
        };
        let empty = Variable { lock: Some(VariableLock::default()), items: Some([].into()), ..Variable::default() };
        let only = |var| VariablesApplyRequest { var, ..VariablesApplyRequest::default() };
        for arguments in [set, only(Some(empty)), only(Some(Variable::default())), only(None)] {
            let bytes = owned(|e| SparseMap::write(e, |map| add_apply(&arguments, map)));
            assert_eq!(VariablesApplyRequest::from_bytes(&bytes), Ok(arguments));
        }
    }
}
