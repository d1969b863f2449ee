//! `bench read`, `bench list` and `bench write`: calls on variables in a closed loop. Each bench deletes the variables
//! it creates.

use std::collections::BTreeMap;

use crate::bench::args::{Shape, Span};
use crate::bench::closed_loop::{OnceEach, RoundRobin};
use crate::bench::link::LinkProtocol;
use crate::bench::report::Report;
use crate::bench::{Bench, PREPARING, shape_parameters, span_parameters};
use crate::console::Failure;
use crate::wire::body::query::{GenericRequest, QueryOptions, WriteMeta, WriteRequest};
use crate::wire::body::var::{Variable, VariablesApplyRequest, VariablesReadRequest};
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;

/// Variables of one run, below a folder of its own.
pub(crate) struct BenchVars {
    folder: String,
    count: usize,
    value: String,
    write: WriteRequest,
}

impl BenchVars {
    /// `count` variables with a value of `bytes` bytes each.
    pub(crate) fn new(bench: &Bench<'_>, count: usize, bytes: usize) -> BenchVars {
        let folder = format!("bench/{}/", std::process::id());
        BenchVars { folder, count, value: "x".repeat(bytes), write: bench.context.write() }
    }

    /// Returns the path of the `nth` variable.
    pub(crate) fn path(&self, nth: usize) -> String {
        format!("{}{nth:06}", self.folder)
    }

    /// Returns the request that writes the `nth` variable.
    pub(crate) fn set(&self, nth: usize) -> VariablesApplyRequest {
        let items = BTreeMap::from([("value".to_owned(), self.value.clone())]);
        let var = Variable { path: self.path(nth), items: Some(items), ..Variable::default() };
        VariablesApplyRequest {
            op: "set".to_owned(),
            var: Some(var),
            write: self.write.clone(),
            ..VariablesApplyRequest::default()
        }
    }

    fn delete(&self, nth: usize) -> VariablesApplyRequest {
        let var = Variable { path: self.path(nth), ..Variable::default() };
        VariablesApplyRequest { op: "delete".to_owned(), var: Some(var), ..self.set(nth) }
    }

    /// Writes each variable once, and returns the indexes of the writes.
    ///
    /// # Errors
    /// See [`super::closed_loop::run`].
    pub(crate) fn make(&self, bench: &Bench<'_>) -> Result<Vec<u64>, Failure> {
        self.once(bench, |nth| self.set(nth))
    }

    /// Removes all variables.
    ///
    /// # Errors
    /// See [`super::closed_loop::run`].
    pub(crate) fn remove(&self, bench: &Bench<'_>) -> Result<(), Failure> {
        self.once(bench, |nth| self.delete(nth)).map(|_| ())
    }

    fn once(&self, bench: &Bench<'_>, request: impl Fn(usize) -> VariablesApplyRequest) -> Result<Vec<u64>, Failure> {
        let mut net = bench.connect(LinkProtocol::Multiplex, PREPARING)?;
        let mut writes =
            OnceEach::new(methods::VariablesApply::NAME, self.count, request, |reply: WriteMeta| reply.index);
        bench.exhaust(&mut net, &mut writes)?;
        Ok(writes.results)
    }
}

/// Parameters of the bench.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VarParams<'a> {
    /// Number of variables.
    pub(crate) count: usize,
    /// Bytes of the value of each.
    pub(crate) bytes: usize,
    /// Numbers of connections and streams.
    pub(crate) shape: Shape,
    /// Length of the run.
    pub(crate) span: &'a Span,
}

/// Runs `bench read`, which reads the variables in turn.
///
/// # Errors
/// See [`super::closed_loop::run`].
pub(crate) fn read(bench: &Bench<'_>, params: &VarParams<'_>) -> Result<Report, Failure> {
    let vars = BenchVars::new(bench, params.count, params.bytes);
    let query = bench.context.fresh_query();
    let body = |nth| VariablesReadRequest { path: vars.path(nth), query: query.clone() }.to_bytes();
    let bodies = (0..params.count).map(body).collect();
    with_vars(bench, &vars, || load(bench, "read", params, RoundRobin::new(methods::VariablesRead::NAME, bodies)))
}

/// Runs `bench list`, which lists all variables in each call.
///
/// # Errors
/// See [`super::closed_loop::run`].
pub(crate) fn list(bench: &Bench<'_>, params: &VarParams<'_>) -> Result<Report, Failure> {
    let vars = BenchVars::new(bench, params.count, params.bytes);
    let query = QueryOptions { prefix: vars.folder.clone(), ..bench.context.fresh_query() };
    let body = GenericRequest { query }.to_bytes();
    with_vars(bench, &vars, || load(bench, "list", params, RoundRobin::new(methods::VariablesList::NAME, vec![body])))
}

/// Runs `bench write`, which writes the variables in turn.
///
/// # Errors
/// See [`super::closed_loop::run`].
pub(crate) fn write(bench: &Bench<'_>, params: &VarParams<'_>) -> Result<Report, Failure> {
    let vars = BenchVars::new(bench, params.count, params.bytes);
    let bodies = (0..params.count).map(|nth| vars.set(nth).to_bytes()).collect();
    let mut report = load(bench, "write", params, RoundRobin::new(methods::VariablesApply::NAME, bodies))?;
    if let Err(failure) = vars.remove(bench) {
        report.note(format!("the variables could not be removed: {failure}"));
    }
    Ok(report)
}

/// Makes the variables, runs, and removes them also when it fails.
fn with_vars(
    bench: &Bench<'_>,
    vars: &BenchVars,
    run: impl FnOnce() -> Result<Report, Failure>,
) -> Result<Report, Failure> {
    vars.make(bench)?;
    let outcome = run();
    let removed = vars.remove(bench);
    let mut report = outcome?;
    if let Err(failure) = removed {
        report.note(format!("the variables could not be removed: {failure}"));
    }
    Ok(report)
}

fn load(
    bench: &Bench<'_>,
    name: &'static str,
    params: &VarParams<'_>,
    mut source: RoundRobin,
) -> Result<Report, Failure> {
    let mut report = bench.report(name);
    report.parameter("vars", params.count);
    report.parameter("size", params.bytes);
    shape_parameters(&mut report, params.shape);
    span_parameters(&mut report, params.span);
    let mut net = bench.connect(LinkProtocol::Multiplex, params.shape)?;
    let outcome = bench.measure(&mut net, &mut source, params.span)?;
    report.calls("", "call", outcome.count, &outcome.latencies, &outcome.usage);
    Ok(report)
}
