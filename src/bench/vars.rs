//! `bench read`, `bench list` and `bench write`: calls on variables in a closed loop. Each bench deletes the variables
//! it creates.

use std::collections::BTreeMap;

use crate::bench::args::{Shape, Span};
use crate::bench::closed_loop::{self, Repeat, RequestSource};
use crate::bench::link::LinkProtocol;
use crate::bench::report::Report;
use crate::bench::{Bench, fleet, shape_parameters, span_parameters};
use crate::console::Failure;
use crate::wire::body::query::{GenericRequest, QueryOptions, WriteMeta, WriteRequest};
use crate::wire::body::var::{Variable, VariablesApplyRequest, VariablesReadRequest};
use crate::wire::msgpack::Msg;

/// Connections that prepare variables, and streams on each.
const PREPARING: Shape = Shape { connections: 2, streams: 16 };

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
        let write = WriteRequest {
            region: bench.context.region.clone(),
            auth_token: bench.context.token.clone(),
            ..WriteRequest::default()
        };
        let folder = format!("bench/{}/", std::process::id());
        BenchVars { folder, count, value: "x".repeat(bytes), write }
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

    /// Returns the number of variables.
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Writes all of them, once; gives the index of each one's write.
    ///
    /// # Errors
    /// See [`closed_loop::run`].
    pub(crate) fn make(&self, bench: &Bench<'_>) -> Result<Vec<u64>, Failure> {
        self.once(bench, |nth| self.set(nth))
    }

    /// Removes all of them.
    ///
    /// # Errors
    /// See [`closed_loop::run`].
    pub(crate) fn remove(&self, bench: &Bench<'_>) -> Result<(), Failure> {
        self.once(bench, |nth| self.delete(nth)).map(|_| ())
    }

    fn once(&self, bench: &Bench<'_>, request: impl Fn(usize) -> VariablesApplyRequest) -> Result<Vec<u64>, Failure> {
        let mut net = bench.net(LinkProtocol::Multiplex, PREPARING.streams, PREPARING.connections)?;
        closed_loop::connect(&mut net, PREPARING.connections, bench.reply_timeout())?;
        let mut source = Once { indexes: vec![0; self.count], begun: 0, request };
        closed_loop::run(&mut net, PREPARING.streams, &mut source, &bench.to_the_end(), &bench.meter)?;
        Ok(source.indexes)
    }
}

/// One write for each variable.
struct Once<F> {
    /// The index in the reply to each write.
    indexes: Vec<u64>,
    begun: usize,
    request: F,
}

impl<F: Fn(usize) -> VariablesApplyRequest> RequestSource for Once<F> {
    fn next(&mut self, body: &mut Vec<u8>) -> Option<(&'static str, usize)> {
        if self.begun == self.indexes.len() {
            return None;
        }
        fleet::append(&(self.request)(self.begun), body);
        self.begun += 1;
        Some(("Variables.Apply", self.begun - 1))
    }

    fn answered(&mut self, tag: usize, body: &[u8]) -> Result<(), Failure> {
        let reply = WriteMeta::from_bytes(body).map_err(|error| Failure::Other(error.to_string()))?;
        if let Some(index) = self.indexes.get_mut(tag) {
            *index = reply.index;
        }
        Ok(())
    }
}

/// A source that cycles through prepared requests forever.
struct Rounds {
    method: &'static str,
    bodies: Vec<Vec<u8>>,
    next: usize,
}

impl RequestSource for Rounds {
    fn next(&mut self, body: &mut Vec<u8>) -> Option<(&'static str, usize)> {
        body.extend_from_slice(self.bodies.get(self.next)?);
        self.next = (self.next + 1) % self.bodies.len();
        Some((self.method, 0))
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
/// See [`closed_loop::run`].
pub(crate) fn read(bench: &Bench<'_>, params: &VarParams<'_>) -> Result<Report, Failure> {
    let vars = BenchVars::new(bench, params.count, params.bytes);
    let query = QueryOptions { allow_stale: false, ..bench.query() };
    let body = |nth| VariablesReadRequest { path: vars.path(nth), query: query.clone() }.to_bytes();
    let bodies = (0..params.count).map(body).collect();
    with_vars(bench, &vars, || load(bench, "read", params, &mut Rounds { method: "Variables.Read", bodies, next: 0 }))
}

/// Runs `bench list`, which lists all variables in each call.
///
/// # Errors
/// See [`closed_loop::run`].
pub(crate) fn list(bench: &Bench<'_>, params: &VarParams<'_>) -> Result<Report, Failure> {
    let vars = BenchVars::new(bench, params.count, params.bytes);
    let query = QueryOptions { allow_stale: false, prefix: vars.folder.clone(), ..bench.query() };
    let body = GenericRequest { query }.to_bytes();
    with_vars(bench, &vars, || load(bench, "list", params, &mut Repeat { method: "Variables.List", body }))
}

/// Runs `bench write`, which writes the variables in turn.
///
/// # Errors
/// See [`closed_loop::run`].
pub(crate) fn write(bench: &Bench<'_>, params: &VarParams<'_>) -> Result<Report, Failure> {
    let vars = BenchVars::new(bench, params.count, params.bytes);
    let bodies = (0..params.count).map(|nth| vars.set(nth).to_bytes()).collect();
    let mut report = load(bench, "write", params, &mut Rounds { method: "Variables.Apply", bodies, next: 0 })?;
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
    source: &mut impl RequestSource,
) -> Result<Report, Failure> {
    let mut report = bench.report(name);
    report.parameter("vars", params.count);
    report.parameter("size", params.bytes);
    shape_parameters(&mut report, params.shape);
    span_parameters(&mut report, params.span);
    let mut net = bench.net(LinkProtocol::Multiplex, params.shape.streams, params.shape.connections)?;
    closed_loop::connect(&mut net, params.shape.connections, bench.reply_timeout())?;
    let outcome = closed_loop::run(&mut net, params.shape.streams, source, &bench.stretch(params.span), &bench.meter)?;
    report.calls("", "call", outcome.count, &outcome.latencies, &outcome.usage);
    Ok(report)
}
