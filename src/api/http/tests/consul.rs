//! Consul's keys and sessions at the ordinary HTTP port.

use super::*;
use crate::wire::body::kv::{KvEntry, KvReadResponse};
use crate::wire::msgpack::Bytes;

pub(super) const CALLS: &[Row] = &[
    (
        "GET /v1/holdfast/consul/keys?prefix=a%2F&separator=%2F&per_page=5",
        "",
        "Holdfast.KVList",
        r#"{"KeysOnly":true,"Prefix":"a/","Separator":"/","PerPage":5}"#,
    ),
    ("GET /v1/holdfast/consul/key?key=a%2F%2F..&stale", "", "Holdfast.KVRead", r#"{"Key":"a//..","AllowStale":true}"#),
    (
        "PUT /v1/holdfast/consul/key?key=a&cas=3&flags=7",
        "v",
        "Holdfast.KVApply",
        r#"{"Ops":[{"Verb":"cas","Key":"a","Value":"v","Flags":7,"Index":3}]}"#,
    ),
    (
        "DELETE /v1/holdfast/consul/key?key=a&cas=3",
        "",
        "Holdfast.KVApply",
        r#"{"Ops":[{"Verb":"delete-cas","Key":"a","Index":3}]}"#,
    ),
    (
        "DELETE /v1/holdfast/consul/keys?prefix=a",
        "",
        "Holdfast.KVApply",
        r#"{"Ops":[{"Verb":"delete-tree","Key":"a"}]}"#,
    ),
    ("GET /v1/holdfast/consul/deleted?prefix=a", "", "Holdfast.KVDeleted", r#"{"Prefix":"a"}"#),
    ("GET /v1/holdfast/consul/history?key=a&brief", "", "Holdfast.KVHistory", r#"{"Path":"a","Brief":true}"#),
    ("GET /v1/holdfast/consul/history?key=a&version=7", "", "Holdfast.KVVersion", r#"{"Path":"a","Version":7}"#),
    ("DELETE /v1/holdfast/consul/history?key=a", "", "Holdfast.KVHistoryErase", r#"{"Path":"a","Recursive":false}"#),
    ("GET /v1/holdfast/consul/sessions", "", "Holdfast.KVSessionList", "{}"),
    ("DELETE /v1/holdfast/consul/session/s", "", "Holdfast.KVSessionDestroy", r#"{"ID":"s"}"#),
];

#[test]
fn keys_are_written_only_by_check_and_set() {
    let missing = "missing cas: give the key's ModifyIndex, or 0 if it must not exist";
    check_calls(CALLS);
    check_refused(&[
        ("PUT /v1/holdfast/consul/key?key=a", "v", 400, missing),
        ("PUT /v1/holdfast/consul/key?key=a&cas=0&acquire=s", "", 400, "acquire is taken only at the Consul port"),
        ("DELETE /v1/holdfast/consul/key?key=a", "", 400, missing),
        ("DELETE /v1/holdfast/consul/keys", "", 400, "missing prefix"),
        ("DELETE /v1/holdfast/consul/history?recursive", "", 400, "missing key"),
        ("GET /v1/holdfast/consul/session/s", "", 405, "Invalid method"),
    ]);
}

#[test]
fn a_value_is_in_base64_even_if_it_is_text() {
    let entry = KvEntry { value: Bytes(b"text".to_vec()), ..KvEntry::default() };
    let reply = KvReadResponse { entries: vec![entry], meta: meta(), ..KvReadResponse::default() };
    let shown = answered("GET /v1/holdfast/consul/key?key=a", "", &reply);
    assert!(shown.body.contains(r#""Value":"dGV4dA==""#), "{shown:?}");
}
