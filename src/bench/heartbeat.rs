//! `bench heartbeat`: registrations of many nodes, then their heartbeats.

use crate::bench::args::{Shape, Span};
use crate::bench::closed_loop::Outcome;
use crate::bench::fleet::{self, BenchNode};
use crate::bench::link::LinkProtocol;
use crate::bench::report::Report;
use crate::bench::{Bench, shape_parameters, span_parameters};
use crate::console::Failure;

/// Runs `bench heartbeat`. Unless `keep` is set, removes the nodes afterwards, even after a failure.
///
/// # Errors
/// See [`super::closed_loop::run`].
pub(crate) fn run(bench: &Bench<'_>, count: usize, shape: Shape, span: &Span, keep: bool) -> Result<Report, Failure> {
    let mut report = bench.report("heartbeat");
    report.parameter("nodes", count);
    shape_parameters(&mut report, shape);
    span_parameters(&mut report, span);
    let nodes = fleet::generate(count);
    let outcome = load(bench, &nodes, shape, span);
    let removed = if keep { Ok(()) } else { fleet::deregister(bench.context, &nodes) };
    let (registered, beaten) = outcome?;
    report.calls("registration", "registration", registered.count, &registered.latencies, &registered.usage);
    report.calls("heartbeat", "heartbeat", beaten.count, &beaten.latencies, &beaten.usage);
    if let Err(failure) = removed {
        report.note(format!("the nodes could not be removed: {failure}"));
    }
    Ok(report)
}

/// Registers the nodes, then sends their heartbeats. Returns the measurements of both phases.
fn load(bench: &Bench<'_>, nodes: &[BenchNode], shape: Shape, span: &Span) -> Result<(Outcome, Outcome), Failure> {
    let region = &bench.context.region;
    let mut net = bench.connect(LinkProtocol::Multiplex, shape)?;
    let mut registrations = fleet::registrations(nodes, region);
    let registered =
        bench.exhaust(&mut net, &mut registrations).map_err(|failure| bench.explain_denied_nodes(failure))?;
    // A node's first heartbeat makes it ready, which is a write, so it is not measured.
    bench.exhaust(&mut net, &mut fleet::status_changes(nodes, region, "ready"))?;
    let beaten = bench.measure(&mut net, &mut fleet::heartbeats(nodes, &registrations.results, region), span)?;
    Ok((registered, beaten))
}
