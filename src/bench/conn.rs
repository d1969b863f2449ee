//! `bench conn`: connect, one stream, one ping, close; then the next.

use crate::base::time::Instant;
use crate::bench::args::Span;
use crate::bench::link::{Answer, ConnAction, Link, LinkProtocol, Load};
use crate::bench::report::{Latencies, Report};
use crate::bench::{Bench, span_parameters};
use crate::console::Failure;
use crate::wire::methods::{self, RpcMethod};

/// Counts the connections that completed their ping.
struct ConnLoad {
    ping: Vec<u8>,
    latencies: Latencies,
    /// Connections that ended since they were last replaced.
    ended: usize,
    counting: bool,
}

impl Load for ConnLoad {
    fn up(&mut self, link: &mut Link, now: Instant) -> Result<(), Failure> {
        link.call(0, methods::StatusPing::NAME, &self.ping, now)
    }

    fn answer(&mut self, link: &mut Link, answer: Answer<'_>) -> Result<ConnAction, Failure> {
        if self.counting {
            self.latencies.record(answer.now - link.since);
        }
        self.ended += 1;
        Ok(ConnAction::Close)
    }
}

/// Runs `bench conn`. Latency is measured from the first system call to the ping's reply.
///
/// # Errors
/// Fails if any connection does.
pub(crate) fn run(bench: &Bench<'_>, concurrency: usize, span: &Span) -> Result<Report, Failure> {
    let mut report = bench.report("conn");
    report.parameter("concurrency", concurrency);
    span_parameters(&mut report, span);
    let mut net = bench.net(LinkProtocol::Multiplex, 1, concurrency)?;
    let mut visits = ConnLoad { ping: bench.ping_body(), latencies: Latencies::default(), ended: 0, counting: false };
    for _ in 0..concurrency {
        net.open()?;
    }
    let warm_until = net.now() + span.warmup;
    let mut end = Instant::from_nanos(u64::MAX);
    let mut start = bench.meter.read()?;
    let mut last_progress = net.now();
    loop {
        let now = net.now();
        if !visits.counting && now >= warm_until {
            visits.counting = true;
            start = bench.meter.read()?;
            end = net.now() + span.duration;
        }
        if now >= end || span.count.is_some_and(|count| visits.latencies.len() >= count) {
            break;
        }
        if visits.ended > 0 {
            last_progress = now;
        } else if now >= last_progress + bench.reply_timeout() {
            return Err(Failure::Lost("no answer in time".to_owned()));
        }
        for _ in 0..std::mem::take(&mut visits.ended) {
            net.open()?;
        }
        let pause = if visits.counting { end } else { warm_until };
        net.turn(&mut visits, pause.min(last_progress + bench.reply_timeout()))?;
    }
    let usage = bench.meter.since(&start)?;
    report.calls("", "connection", visits.latencies.len(), &visits.latencies, &usage);
    Ok(report)
}
