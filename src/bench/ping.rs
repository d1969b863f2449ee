//! `bench ping` and `bench raw`: Status.Ping in a closed loop, on streams or on plain connections.

use crate::bench::args::{Shape, Span};
use crate::bench::closed_loop::RoundRobin;
use crate::bench::link::LinkProtocol;
use crate::bench::report::Report;
use crate::bench::{Bench, shape_parameters, span_parameters};
use crate::console::Failure;
use crate::wire::methods::{self, RpcMethod};

/// Runs `bench ping`, on multiplexed streams.
///
/// # Errors
/// See [`super::closed_loop::run`].
pub(crate) fn run(bench: &Bench<'_>, shape: Shape, span: &Span) -> Result<Report, Failure> {
    let mut report = bench.report("ping");
    shape_parameters(&mut report, shape);
    ping(bench, LinkProtocol::Multiplex, shape, span, report)
}

/// Runs `bench raw`, on plain connections.
///
/// # Errors
/// See [`super::closed_loop::run`].
pub(crate) fn run_raw(bench: &Bench<'_>, connections: usize, span: &Span) -> Result<Report, Failure> {
    let mut report = bench.report("raw");
    report.parameter("connections", connections);
    ping(bench, LinkProtocol::Plain, Shape { connections, streams: 1 }, span, report)
}

fn ping(
    bench: &Bench<'_>,
    protocol: LinkProtocol,
    shape: Shape,
    span: &Span,
    mut report: Report,
) -> Result<Report, Failure> {
    span_parameters(&mut report, span);
    let mut net = bench.connect(protocol, shape)?;
    let outcome =
        bench.measure(&mut net, &mut RoundRobin::new(methods::StatusPing::NAME, vec![bench.ping_body()]), span)?;
    report.calls("", "call", outcome.count, &outcome.latencies, &outcome.usage);
    Ok(report)
}
