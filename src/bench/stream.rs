//! `bench stream`: measures the cost of many event subscribers and of notifying them of a write.
//!
//! Each subscriber is an `Event.Stream` call on its own stream. A separate thread and connection write variables one
//! after another; a write is complete when every subscriber has received its event.

use std::time::Duration;

use crate::bench::args::Shape;
use crate::bench::idle::memory_rows;
use crate::bench::link::{Answer, ConnAction, Link, LinkProtocol, Load};
use crate::bench::net::Net;
use crate::bench::report::{Latencies, Report};
use crate::bench::vars::BenchVars;
use crate::bench::{Bench, shape_parameters};
use crate::console::Failure;
use crate::wire::body::event::EventStreamRequest;
use crate::wire::body::query::GenericRequest;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;
use crate::wire::streaming::{EventStreamWrapper, StreamingAck};

/// Variables that are written in turn.
const PATHS: usize = 100;
/// A message that is shorter holds no event: an ack or a heartbeat.
const EVENT_BYTES_MIN: usize = 64;

/// Runs `bench stream`.
///
/// # Errors
/// Fails on an error reply, a lost connection or a timeout.
pub(crate) fn run(bench: &Bench<'_>, shape: Shape, writes: usize, settle: Duration) -> Result<Report, Failure> {
    let mut report = bench.report("stream");
    shape_parameters(&mut report, shape);
    report.parameter("writes", writes);
    report.parameter("settle", format!("{settle:?}"));
    let vars = BenchVars::new(bench, PATHS, 100);
    let writer = bench.context.client();
    writer.invoke(methods::StatusPing, &GenericRequest { query: bench.context.query() })?;
    let mut net = bench.connect(LinkProtocol::Multiplex, shape)?;
    let mut received = Subscribers { began: 0, events: 0 };
    net.turn_for(&mut received, settle)?;
    let empty = bench.meter.memory()?;
    subscribe(bench, shape, &mut net, &mut received)?;
    net.turn_for(&mut received, settle)?;
    let full = bench.meter.memory()?;
    let subscribers = shape.connections * shape.streams;
    report.row("subscribers", "subscribers", subscribers as f64, "");
    memory_rows(&mut report, empty, full, subscribers, "subscriber");

    let mut writes_took = Latencies::default();
    let mut last_delivery = Latencies::default();
    let start = bench.meter.read()?;
    for nth in 0..writes {
        received.events = 0;
        let request = vars.set(nth % PATHS);
        let write = || writer.call(methods::VariablesApply::NAME, &request);
        let (begun, latency) =
            net.turn_during_write(&mut received, write, "telling", |received| received.events < subscribers)?;
        writes_took.record(latency);
        last_delivery.record(net.now() - begun);
    }
    let usage = bench.meter.since(&start)?;
    report.generator(&usage);
    report.quantiles("write_latency", "writer's own answer", &writes_took);
    report.quantiles("last_told", "last subscriber told", &last_delivery);
    let each = usage.server_micros_each((writes * subscribers) as u64);
    report.row_if("event_server_cpu_us", "server CPU per event and subscriber, with the write", each, "us");
    if let Err(failure) = vars.remove(bench) {
        report.note(format!("the variables could not be removed: {failure}"));
    }
    Ok(report)
}

/// Opens every stream and waits for its first heartbeat.
fn subscribe(bench: &Bench<'_>, shape: Shape, net: &mut Net, received: &mut Subscribers) -> Result<(), Failure> {
    let topics = [("Variable".to_owned(), vec!["*".to_owned()])].into();
    let argument = EventStreamRequest { topics, index: -1, query: bench.context.query() }.to_bytes();
    let mut begun = 0;
    for link in net.ids() {
        for channel in 0..shape.streams {
            net.stream(link, channel, methods::EventStream::NAME, &argument)?;
            begun += 1;
        }
        // A server queues few streams that it has not taken yet.
        net.turn_while(received, "subscribing", |received| received.began < begun)?;
    }
    Ok(())
}

/// Counts of the messages that subscribers received.
struct Subscribers {
    /// Heartbeats received; each stream begins with one.
    began: usize,
    /// Events received since the counter was last reset.
    events: usize,
}

impl Load for Subscribers {
    fn answer(&mut self, _link: &mut Link, answer: Answer<'_>) -> Result<ConnAction, Failure> {
        if answer.body.len() >= EVENT_BYTES_MIN {
            self.events += 1;
            return Ok(ConnAction::Keep);
        }
        let malformed = |error: crate::wire::msgpack::DecodeError| Failure::Other(error.to_string());
        let ack = StreamingAck::from_bytes(answer.body).map_err(malformed)?;
        if !ack.error.is_empty() {
            return Err(Failure::Other(ack.error));
        }
        let message = EventStreamWrapper::from_bytes(answer.body).unwrap_or_default();
        if let Some(error) = message.error {
            return Err(Failure::Other(error.message));
        }
        self.began += usize::from(message.event.is_some());
        Ok(ConnAction::Keep)
    }
}
