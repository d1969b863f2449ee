//! `holdfast bench`: a load generator for any server that speaks the RPC protocol.
//!
//! One thread drives all connections ([`net`]). Each [`link`] is a yamux session or a plain connection over one
//! [`pipe`]. A bench implements [`link::Load`]; most use [`closed_loop`]. [`meter`] measures the server's resource use
//! and [`report`] prints the results. Nothing is retried: a server's first error ends the run with its text.

pub(crate) mod args;
mod check;
mod closed_loop;
mod conn;
mod failover;
mod fleet;
mod heartbeat;
mod idle;
mod link;
mod meter;
mod net;
mod park;
mod ping;
mod pipe;
mod pool;
mod reply;
mod report;
mod stream;
mod vars;

use std::io::Write;
use std::time::Duration;

use crate::bench::args::{BenchCommand, Common, Shape, Span, Variables};
use crate::bench::closed_loop::{Outcome, RequestSource, RunLimits};
use crate::bench::link::LinkProtocol;
use crate::bench::meter::Meter;
use crate::bench::net::{Net, Plan};
use crate::bench::report::Report;
use crate::console::{Context, Exit, Failure};
use crate::wire::body::query::GenericRequest;
use crate::wire::class::{ErrorKind, PERMISSION_DENIED};
use crate::wire::msgpack::Msg;

/// Connections that create or remove the nodes and variables of a bench, and streams on each.
const PREPARING: Shape = Shape { connections: 2, streams: 16 };

/// Runs a bench and prints its report.
///
/// # Errors
/// Fails on an error reply, a lost connection, a timeout, or a process that cannot be measured.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &BenchCommand) -> Result<Exit, Failure> {
    let bench =
        |common: &Common| Meter::new(common.pid.clone()).map(|meter| Bench { context, common: common.clone(), meter });
    let report = match command {
        BenchCommand::Ping { shape, span, common } => ping::run(&bench(common)?, *shape, span),
        BenchCommand::Raw { connections, span, common } => ping::run_raw(&bench(common)?, *connections, span),
        BenchCommand::Pool { connections, plain, span, common } => {
            pool::run(&bench(common)?, *connections, *plain, span)
        }
        BenchCommand::Conn { concurrency, span, common } => conn::run(&bench(common)?, *concurrency, span),
        BenchCommand::Idle { count, open, waiting, common } => idle::run(&bench(common)?, *count, *open, waiting),
        BenchCommand::Park { query, shape, waiting, wakes, keep, common } => {
            let params =
                park::ParkParams { query: *query, shape: *shape, waiting: *waiting, wakes: *wakes, keep: *keep };
            park::run(&bench(common)?, &params)
        }
        BenchCommand::Heartbeat { nodes, shape, span, keep, common } => {
            heartbeat::run(&bench(common)?, *nodes, *shape, span, *keep)
        }
        BenchCommand::Read { variables, shape, span, common } => {
            vars::read(&bench(common)?, &variables.params(*shape, span))
        }
        BenchCommand::List { variables, shape, span, common } => {
            vars::list(&bench(common)?, &variables.params(*shape, span))
        }
        BenchCommand::Write { variables, shape, span, common } => {
            vars::write(&bench(common)?, &variables.params(*shape, span))
        }
        BenchCommand::Failover { workers, common } => {
            let (report, broken) = failover::run(&bench(common)?, workers)?;
            report.print(out, context.json)?;
            return Ok(if broken { Exit::Failed } else { Exit::Done });
        }
        BenchCommand::Check { load, common } => {
            let (report, exit) = check::run(&bench(common)?, load)?;
            report.print(out, context.json)?;
            return Ok(exit);
        }
        BenchCommand::Stream { shape, writes, settle, common } => {
            stream::run(&bench(common)?, *shape, *writes, *settle)
        }
    }?;
    report.print(out, context.json)?;
    Ok(Exit::Done)
}

impl Variables {
    fn params<'a>(&self, shape: Shape, span: &'a Span) -> vars::VarParams<'a> {
        vars::VarParams { count: self.vars, bytes: self.size, shape, span }
    }
}

/// The context, flags and meter that every bench uses.
struct Bench<'a> {
    context: &'a Context,
    common: Common,
    meter: Meter,
}

impl Bench<'_> {
    /// Creates an event loop for connections of one protocol.
    fn net(&self, protocol: LinkProtocol, streams: usize, connections: usize) -> Result<Net, Failure> {
        let plan = Plan { protocol, streams, batch: !self.common.no_batch, sources: self.common.sources };
        Net::new(&self.context.settings, plan, connections)
    }

    /// Creates an event loop, and establishes its connections.
    fn connect(&self, protocol: LinkProtocol, shape: Shape) -> Result<Net, Failure> {
        let mut net = self.net(protocol, shape.streams, shape.connections)?;
        closed_loop::connect(&mut net, shape.connections)?;
        Ok(net)
    }

    /// Names the certificate as a cause if nodes were denied their registration, which needs no token.
    fn explain_denied_nodes(&self, failure: Failure) -> Failure {
        if self.context.settings.tls.is_none() || failure.kind() != ErrorKind::Denied {
            return failure;
        }
        let remedy = "the benchmark acts as nodes, which need a certificate from \"holdfast tls cert --client\"";
        Failure::Other(format!("{PERMISSION_DENIED}: {remedy}"))
    }

    /// Returns the timeout for one reply.
    fn reply_timeout(&self) -> Duration {
        self.context.settings.timeout
    }

    /// Runs the closed loop for `span`.
    fn measure(&self, net: &mut Net, source: &mut impl RequestSource, span: &Span) -> Result<Outcome, Failure> {
        let Span { warmup, duration, count } = *span;
        let limits = RunLimits { warmup, duration: Some(duration), count, timeout: self.reply_timeout() };
        closed_loop::run(net, source, &limits, &self.meter)
    }

    /// Runs the closed loop without a warm-up until `source` is exhausted.
    fn exhaust(&self, net: &mut Net, source: &mut impl RequestSource) -> Result<Outcome, Failure> {
        let limits = RunLimits { warmup: Duration::ZERO, duration: None, count: None, timeout: self.reply_timeout() };
        closed_loop::run(net, source, &limits, &self.meter)
    }

    /// Body of a ping.
    fn ping_body(&self) -> Vec<u8> {
        GenericRequest { query: self.context.query() }.to_bytes()
    }

    fn report(&self, name: &'static str) -> Report {
        let settings = &self.context.settings;
        let mut report = Report::new(name, &settings.address, settings.tls.is_some());
        if !self.common.pid.is_empty() {
            report.parameter("pid", self.common.pid.iter().map(u32::to_string).collect::<Vec<_>>().join(","));
        }
        if self.common.no_batch {
            report.parameter("batch", "no");
        }
        if self.common.sources > 1 {
            report.parameter("sources", self.common.sources);
        }
        report
    }
}

/// Adds the duration, count and warm-up to the report's parameters.
fn span_parameters(report: &mut Report, span: &Span) {
    report.parameter("duration", format!("{:?}", span.duration));
    if let Some(count) = span.count {
        report.parameter("count", count);
    }
    report.parameter("warmup", format!("{:?}", span.warmup));
}

/// Adds the numbers of connections and streams to the report's parameters.
fn shape_parameters(report: &mut Report, shape: Shape) {
    report.parameter("connections", shape.connections);
    report.parameter("streams", shape.streams);
}
