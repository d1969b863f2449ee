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
    ("GET /v1/holdfast/consul/sessions", "", "Holdfast.KVSessionList", "{}"),
    ("DELETE /v1/holdfast/consul/session/s", "", "Holdfast.KVSessionDestroy", r#"{"ID":"s"}"#),
];

#[test]
fn keys_can_be_read_but_not_written() {
    check_calls(CALLS);
    check_refused(&[
        ("PUT /v1/holdfast/consul/key?key=a", "v", 405, "Invalid method"),
        ("DELETE /v1/holdfast/consul/keys", "", 405, "Invalid method"),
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
