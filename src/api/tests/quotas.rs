//! Tests of namespace quotas, and of recovery from fences that were set too high.

use super::variables::{applied, apply, changed, items, world, write};
use super::*;
use crate::config::Quotas;
use crate::wire::body::query::{GenericResponse, WriteRequest};
use crate::wire::body::var::{FencesForgetRequest, TxnOp, TxnRequest, TxnResponse, VariablesApplyRequest};

fn with_quotas(quotas: Quotas) -> World {
    let mut world = world();
    Arc::make_mut(&mut world.ctx.server).config.quotas = quotas;
    world
}

#[test]
fn namespace_variable_count_quota_is_enforced() {
    let mut world = with_quotas(Quotas { variables: 3, ..Quotas::default() });
    for path in ["a", "b", "c"] {
        assert_eq!(applied(&mut world, &write("set", path)).result, "ok");
    }
    let full = "RPC Error:: 400,namespace default may have 3 variables (limits.variables_per_namespace)";
    assert_eq!(apply(&mut world, &write("set", "d")).error(), full);
    assert_eq!(apply(&mut world, &write("lock-acquire", "d")).error(), full);
    // A write that adds nothing is accepted, and so is one that frees space first.
    assert_eq!(applied(&mut world, &write("set", "a")).result, "ok");
    let op = |op: &str, path: &str| {
        let VariablesApplyRequest { op, var, fence, .. } = write(op, path);
        TxnOp { op, var, fence }
    };
    let ops = vec![op("delete", "a"), op("set", "d")];
    let came = world.call_bytes("Holdfast.VariablesTxn", &TxnRequest { ops, ..TxnRequest::default() }.to_bytes());
    assert_eq!(came.body::<TxnResponse>().result, "ok");
    assert_eq!(world.state.var_count(), 3);
}

#[test]
fn namespace_byte_quota_is_enforced() {
    let mut world = with_quotas(Quotas { variable_bytes: 1_000, ..Quotas::default() });
    let of =
        |path: &str, bytes: usize| changed(write("set", path), |var| var.items = items(&[("k", &"x".repeat(bytes))]));
    assert_eq!(applied(&mut world, &of("a", 700)).result, "ok");
    let came = apply(&mut world, &of("b", 700));
    let refused = came.error();
    assert!(refused.ends_with("may have 1000 bytes of variables (limits.variable_bytes_per_namespace)"), "{refused}");
    assert_eq!(applied(&mut world, &of("a", 10)).result, "ok");
    assert_eq!(applied(&mut world, &of("b", 700)).result, "ok");
}

#[test]
fn an_operator_forgets_fences() {
    let mut world = world();
    let high = VariablesApplyRequest { fence: 1 << 62, ..write("delete", "a") };
    assert_eq!(applied(&mut world, &high).result, "ok");
    let low = VariablesApplyRequest { fence: 7, ..write("set", "a") };
    assert_eq!(applied(&mut world, &low).result, "conflict");
    let forget = |namespace: &str| {
        let write = WriteRequest { namespace: namespace.to_owned(), ..WriteRequest::default() };
        FencesForgetRequest { write }.to_bytes()
    };
    let unknown = world.call_bytes("Holdfast.FencesForget", &forget("nowhere"));
    assert_eq!(unknown.error(), "RPC Error:: 404,namespace \"nowhere\" does not exist");
    world.call_bytes("Holdfast.FencesForget", &forget("")).body::<GenericResponse>();
    assert_eq!(applied(&mut world, &low).result, "ok");
}
