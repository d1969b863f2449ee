//! `bench idle`: measures the memory and CPU cost of idle connections, and checks that they still work afterwards.

use crate::base::time::Instant;
use crate::bench::Bench;
use crate::bench::args::{Open, Waiting};
use crate::bench::link::{Answer, ConnAction, Link, LinkProtocol, Load};
use crate::bench::report::{Latencies, Report};
use crate::console::Failure;
use crate::wire::methods::{self, RpcMethod};

/// Connections being made, or pinged, at the same time.
const AT_ONCE: usize = 100;

/// Counts connections as they finish their setup or ping.
#[derive(Default)]
struct Idlers {
    /// Body of the ping each makes when it is up, if it makes one.
    ping_first: Option<Vec<u8>>,
    arrived: usize,
    latencies: Latencies,
    /// Connections that the server ended.
    lost: u64,
    /// Whether a lost connection is only counted instead of failing the run.
    holding: bool,
    first_loss: Option<String>,
}

impl Load for Idlers {
    fn up(&mut self, link: &mut Link, now: Instant) -> Result<(), Failure> {
        match &self.ping_first {
            Some(ping) => link.call(0, methods::StatusPing::NAME, ping, now),
            None => {
                self.arrived += 1;
                Ok(())
            }
        }
    }

    fn answer(&mut self, _link: &mut Link, answer: Answer<'_>) -> Result<ConnAction, Failure> {
        self.arrived += 1;
        self.latencies.record(answer.now - answer.sent);
        Ok(ConnAction::Keep)
    }

    fn lost(&mut self, cause: &str) -> Result<(), Failure> {
        if !self.holding {
            return Err(Failure::Lost(format!("connection lost: {cause}")));
        }
        self.lost += 1;
        self.first_loss.get_or_insert_with(|| cause.to_owned());
        Ok(())
    }
}

/// Runs `bench idle`.
///
/// # Errors
/// Fails if a connection cannot be established or a ping is refused.
pub(crate) fn run(bench: &Bench<'_>, count: usize, open: Open, waiting: &Waiting) -> Result<Report, Failure> {
    let mut report = bench.report("idle");
    report.parameter("count", count);
    report.choice("open", &open);
    report.parameter("hold", format!("{:?}", waiting.hold));
    report.parameter("settle", format!("{:?}", waiting.settle));
    let mut net = bench.net(LinkProtocol::Multiplex, 1, count)?;
    let mut idlers = Idlers { ping_first: (open == Open::Stream).then(|| bench.ping_body()), ..Idlers::default() };
    let empty = bench.meter.memory()?;
    for begun in 1..=count {
        net.open()?;
        let allowed = if begun == count { 0 } else { AT_ONCE };
        net.turn_while(&mut idlers, "connecting", |idlers| begun - idlers.arrived > allowed)?;
    }
    idlers.holding = true;
    net.turn_for(&mut idlers, waiting.settle)?;
    let full = bench.meter.memory()?;
    let start = bench.meter.read()?;
    net.turn_for(&mut idlers, waiting.hold)?;
    let usage = bench.meter.since(&start)?;
    report.generator(&usage);

    // Ping every remaining connection to check that it works.
    idlers.arrived = 0;
    idlers.latencies = Latencies::default();
    idlers.holding = false;
    let ping = bench.ping_body();
    let alive = net.ids();
    for (sent, link) in alive.iter().enumerate() {
        net.call(*link, 0, methods::StatusPing::NAME, &ping)?;
        net.turn_while(&mut idlers, "pinging", |idlers| sent + 1 - idlers.arrived > AT_ONCE)?;
    }
    net.turn_while(&mut idlers, "pinging", |idlers| idlers.arrived < alive.len())?;

    report.row("connections", "connections", count as f64, "");
    report.row("alive", "alive after the hold", alive.len() as f64, "");
    if let Some(cause) = idlers.first_loss.take() {
        let cause = net.close_and_explain(cause);
        report.note(format!("{} connections were lost while idle, the first: {cause}", idlers.lost));
    }
    memory_rows(&mut report, empty, full, count, "connection");
    report.row_if("hold_server_cores", "server CPU while idle", usage.server_cores(), "cores");
    report.quantiles("ping_latency", "ping latency", &idlers.latencies);
    Ok(report)
}

/// Adds the memory before and after, and the difference divided by `count`, to the report.
pub(crate) fn memory_rows(report: &mut Report, before: Option<u64>, after: Option<u64>, count: usize, thing: &str) {
    let Some((before, after)) = before.zip(after) else { return };
    report.row("memory_before_bytes", "server memory before", before as f64, "bytes");
    report.row("memory_after_bytes", "server memory after", after as f64, "bytes");
    let each = (after as f64 - before as f64) / count.max(1) as f64;
    report.row(&format!("memory_per_{}_bytes", thing.replace(' ', "_")), &format!("memory per {thing}"), each, "bytes");
}
