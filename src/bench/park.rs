//! `bench park`: measures the memory and CPU cost of parked blocking queries, and the cost of waking them.
//!
//! The queried nodes are registered and then report themselves `down`. A server runs no heartbeat timer for a node that
//! is down, so only this bench's writes change them. A wake is another registration of such a node. It is sent from a
//! separate thread and connection, so that its latency does not include the generator's.

use std::time::Duration;

use crate::base::time::Instant;
use crate::bench::args::{Query, Shape, Waiting};
use crate::bench::fleet::{self, BenchNode};
use crate::bench::idle::memory_rows;
use crate::bench::link::{Answer, ConnAction, Link, LinkProtocol, Load};
use crate::bench::meter::Usage;
use crate::bench::net::Net;
use crate::bench::report::{Latencies, Report};
use crate::bench::vars::BenchVars;
use crate::bench::{Bench, PREPARING, shape_parameters};
use crate::client::Client;
use crate::console::Failure;
use crate::wire::body::node_call::NodeSpecificRequest;
use crate::wire::body::query::{GenericRequest, QueryMeta, QueryOptions};
use crate::wire::body::var::VariablesReadRequest;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::{Msg, Raw};

/// Bytes of a variable's value.
const VALUE_BYTES: usize = 100;
/// Maximum wait time of a query: the longest that servers allow.
const LONGEST_WAIT: Duration = Duration::from_secs(300);
/// Unexplained early replies tolerated per query; more mean that the server does not block queries.
const EARLY_MAX: u64 = 10;

/// Parameters of the bench.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ParkParams {
    pub(crate) query: Query,
    pub(crate) shape: Shape,
    pub(crate) waiting: Waiting,
    pub(crate) wakes: usize,
    pub(crate) keep: bool,
}

impl ParkParams {
    fn queries(&self) -> usize {
        self.shape.connections * self.shape.streams
    }

    /// Returns the number of nodes or variables queried.
    fn subjects(&self) -> usize {
        match self.query {
            Query::List | Query::Node | Query::Var => 1,
            Query::Nodes | Query::Allocs | Query::Vars => self.queries(),
        }
    }

    /// Queries that one write wakes.
    fn woken(&self) -> usize {
        match self.query {
            Query::List | Query::Node | Query::Var => self.queries(),
            Query::Nodes | Query::Vars => 1,
            Query::Allocs => 0,
        }
    }
}

/// The nodes or variables that are queried and changed.
enum Subjects {
    Nodes(Vec<BenchNode>),
    Vars(BenchVars),
}

impl Subjects {
    fn new(bench: &Bench<'_>, params: &ParkParams) -> Subjects {
        match params.query {
            Query::Var | Query::Vars => Subjects::Vars(BenchVars::new(bench, params.subjects(), VALUE_BYTES)),
            Query::List | Query::Node | Query::Nodes | Query::Allocs => {
                Subjects::Nodes(fleet::generate(params.subjects()))
            }
        }
    }

    /// Creates the nodes or variables. Returns the modify index of each.
    fn make(&self, bench: &Bench<'_>) -> Result<Vec<u64>, Failure> {
        match self {
            Subjects::Nodes(nodes) => make_nodes(bench, nodes),
            Subjects::Vars(vars) => vars.make(bench),
        }
    }

    fn remove(&self, bench: &Bench<'_>) -> Result<(), Failure> {
        match self {
            Subjects::Nodes(nodes) => fleet::deregister(bench.context, nodes),
            Subjects::Vars(vars) => vars.remove(bench),
        }
    }

    /// Returns the method and body of a write that changes the `nth` one.
    fn change(&self, bench: &Bench<'_>, nth: usize) -> Option<(&'static str, Raw)> {
        let raw = |bytes: Vec<u8>| Raw(bytes.into());
        match self {
            Subjects::Nodes(nodes) => {
                let node = nodes.get(nth)?;
                Some((methods::NodeRegister::NAME, raw(node.registration(&bench.context.region).to_bytes())))
            }
            Subjects::Vars(vars) => Some((methods::VariablesApply::NAME, raw(vars.set(nth).to_bytes()))),
        }
    }
}

/// Runs `bench park`. Unless `keep` is set, removes the nodes or variables afterwards, even after a failure.
///
/// # Errors
/// Fails on an error reply, a lost connection or a timeout, or if the server does not block the queries.
pub(crate) fn run(bench: &Bench<'_>, params: &ParkParams) -> Result<Report, Failure> {
    let mut report = bench.report("park");
    report.choice("query", &params.query);
    shape_parameters(&mut report, params.shape);
    report.parameter("hold", format!("{:?}", params.waiting.hold));
    report.parameter("settle", format!("{:?}", params.waiting.settle));
    report.parameter("wakes", params.wakes);
    let subjects = Subjects::new(bench, params);
    let outcome = load(bench, params, &subjects, &mut report);
    let removed = if params.keep { Ok(()) } else { subjects.remove(bench) };
    outcome?;
    if let Err(failure) = removed {
        report.note(format!("what was asked for could not be removed: {failure}"));
    }
    Ok(report)
}

fn load(bench: &Bench<'_>, params: &ParkParams, subjects: &Subjects, report: &mut Report) -> Result<(), Failure> {
    let indexes = subjects.make(bench)?;
    let writer = bench.context.client();
    writer.invoke(methods::StatusPing, &GenericRequest { query: bench.context.query() })?;
    let mut parked = Parked::new(bench, params, subjects, indexes);
    let mut net = bench.connect(LinkProtocol::Multiplex, params.shape)?;
    net.turn_for(&mut parked, params.waiting.settle)?;
    let empty = bench.meter.memory()?;

    for link in net.ids() {
        for channel in 0..params.shape.streams {
            let (method, body) = parked.request(link * params.shape.streams + channel);
            net.call(link, channel, method, &body)?;
        }
    }
    while net.opening() > 0 {
        let now = net.now();
        net.turn(&mut parked, now + bench.reply_timeout())?;
    }
    net.turn_for(&mut parked, params.waiting.settle)?;
    let full = bench.meter.memory()?;

    let start = bench.meter.read()?;
    let early = parked.early;
    net.turn_for(&mut parked, params.waiting.hold)?;
    let held = bench.meter.since(&start)?;
    report.generator(&held);
    report.row("queries", "parked queries", params.queries() as f64, "");
    memory_rows(report, empty, full, params.queries(), "parked query");
    report.row_if("hold_server_cores", "server CPU while they wait", held.server_cores(), "cores");
    report.row("hold_early_answers", "answers while they wait", (parked.early - early) as f64, "");
    wake_all(&mut net, &mut parked, &writer, report)
}

/// Registers the nodes and reports them down; gives the index of each one's last change.
fn make_nodes(bench: &Bench<'_>, nodes: &[BenchNode]) -> Result<Vec<u64>, Failure> {
    let region = &bench.context.region;
    let mut net = bench.connect(LinkProtocol::Multiplex, PREPARING)?;
    let registered = bench.exhaust(&mut net, &mut fleet::registrations(nodes, region));
    registered.map_err(|failure| bench.explain_denied_nodes(failure))?;
    let mut changes = fleet::status_changes(nodes, region, "down");
    bench.exhaust(&mut net, &mut changes)?;
    Ok(changes.results)
}

/// The queries and their answers.
struct Parked<'a> {
    bench: &'a Bench<'a>,
    params: &'a ParkParams,
    subjects: &'a Subjects,
    /// Index that each query has seen; equal queries share the first.
    indexes: Vec<u64>,
    /// Replies still expected for the current write; 0 if there is none.
    awaited: usize,
    /// Arrival time, connection and channel of each reply to the current write.
    came: Vec<(Instant, usize, usize)>,
    /// Answers that no write of ours explains.
    early: u64,
}

impl<'a> Parked<'a> {
    fn new(bench: &'a Bench<'a>, params: &'a ParkParams, subjects: &'a Subjects, mut indexes: Vec<u64>) -> Parked<'a> {
        if params.query == Query::Allocs {
            // Index of a table that nothing was ever written to.
            indexes.fill(1);
        }
        Parked { bench, params, subjects, indexes, awaited: 0, came: Vec::with_capacity(params.queries()), early: 0 }
    }

    /// Returns the position of a query's subject, and of its entry in `indexes`.
    fn place(&self, slot: usize) -> usize {
        if self.params.subjects() > 1 { slot } else { 0 }
    }

    /// Returns the method and body of a query.
    fn request(&self, slot: usize) -> (&'static str, Vec<u8>) {
        let place = self.place(slot);
        let query = QueryOptions {
            min_query_index: self.indexes.get(place).copied().unwrap_or(0).max(1),
            max_query_time: i64::try_from(LONGEST_WAIT.as_nanos()).unwrap_or(i64::MAX),
            ..self.bench.context.query()
        };
        let nodes = match self.subjects {
            Subjects::Nodes(nodes) => nodes,
            Subjects::Vars(vars) => {
                return (
                    methods::VariablesRead::NAME,
                    VariablesReadRequest { path: vars.path(place), query }.to_bytes(),
                );
            }
        };
        let node = nodes.get(place);
        let id = node.map(|node| node.id.clone()).unwrap_or_default();
        match self.params.query {
            Query::List | Query::Var | Query::Vars => (methods::NodeList::NAME, GenericRequest { query }.to_bytes()),
            Query::Node | Query::Nodes => (
                methods::NodeGetNode::NAME,
                NodeSpecificRequest { node_id: id, secret_id: String::new(), query }.to_bytes(),
            ),
            Query::Allocs => {
                let secret = node.map(|node| node.secret.clone()).unwrap_or_default();
                let query = QueryOptions { auth_token: secret.clone(), ..query };
                (
                    methods::NodeGetClientAllocs::NAME,
                    NodeSpecificRequest { node_id: id, secret_id: secret, query }.to_bytes(),
                )
            }
        }
    }

    /// Takes note of the index in an answer.
    fn note_index(&mut self, slot: usize, body: &[u8]) -> Result<(), Failure> {
        let meta = QueryMeta::from_bytes(body).map_err(|error| Failure::Other(error.to_string()))?;
        let place = self.place(slot);
        if let Some(index) = self.indexes.get_mut(place) {
            *index = meta.index.max(*index);
        }
        Ok(())
    }
}

impl Load for Parked<'_> {
    fn answer(&mut self, link: &mut Link, answer: Answer<'_>) -> Result<ConnAction, Failure> {
        let slot = link.id * self.params.shape.streams + answer.channel;
        if self.awaited > 0 {
            // Equal queries have equal answers: one is enough to learn the index, and the rest is not held up by it.
            if self.came.is_empty() {
                self.note_index(slot, answer.body)?;
            }
            self.awaited -= 1;
            self.came.push((answer.now, link.id, answer.channel));
            return Ok(ConnAction::Keep);
        }
        self.early += 1;
        if self.early > EARLY_MAX * self.params.queries() as u64 + EARLY_MAX {
            return Err(Failure::Other("the server answers blocking queries at once".to_owned()));
        }
        self.note_index(slot, answer.body)?;
        let (method, body) = self.request(slot);
        link.call(answer.channel, method, &body, answer.now)?;
        Ok(ConnAction::Keep)
    }
}

/// Measurements accumulated over all wakes.
#[derive(Default)]
struct Wakes {
    write: Latencies,
    first: Latencies,
    median: Latencies,
    last: Latencies,
    server: Option<Duration>,
}

/// Makes the writes and reports on them.
fn wake_all(net: &mut Net, parked: &mut Parked<'_>, writer: &Client, report: &mut Report) -> Result<(), Failure> {
    let Parked { bench, params, subjects, .. } = *parked;
    let wakes = if params.woken() == 0 { 0 } else { params.wakes };
    let mut times = Wakes::default();
    for wake in 0..wakes {
        if wake > 0 {
            // Let all queries park again, or the next write finds some still in flight.
            net.turn_for(parked, if params.woken() > 1 { params.waiting.settle } else { Duration::from_millis(2) })?;
        }
        // Avoid the subject woken last; stepping by a large prime visits all of them.
        let change = subjects.change(bench, wake.wrapping_mul(7919) % params.subjects().max(1));
        let Some(change) = change else { return Ok(()) };
        let usage = wake_once(&change, net, parked, writer, &mut times)?;
        // A single reply is too quick to show whether the generator was the bottleneck.
        if params.woken() > 1 {
            report.generator(&usage);
        }
        times.server = usage.server().map(|server| server + times.server.unwrap_or_default());
        for (_, link, channel) in std::mem::take(&mut parked.came) {
            let (method, body) = parked.request(link * params.shape.streams + channel);
            net.call(link, channel, method, &body)?;
        }
    }
    if wakes > 0 {
        wake_rows(params, wakes, &times, report);
    }
    Ok(())
}

/// Makes one write and waits for all the replies it triggers.
fn wake_once(
    (method, request): &(&'static str, Raw),
    net: &mut Net,
    parked: &mut Parked<'_>,
    writer: &Client,
    times: &mut Wakes,
) -> Result<Usage, Failure> {
    parked.came.clear();
    parked.awaited = parked.params.woken();
    let start = parked.bench.meter.read()?;
    let write = || writer.call(method, request);
    let (begun, latency) = net.turn_during_write(parked, write, "waking", |parked| parked.awaited > 0)?;
    let usage = parked.bench.meter.since(&start)?;
    times.write.record(latency);
    let series = [(&mut times.first, 0), (&mut times.median, parked.came.len() / 2)];
    for (latencies, nth) in series {
        latencies.record(parked.came.get(nth).map_or(Duration::ZERO, |(at, ..)| *at - begun));
    }
    times.last.record(parked.came.last().map_or(Duration::ZERO, |(at, ..)| *at - begun));
    Ok(usage)
}

fn wake_rows(params: &ParkParams, wakes: usize, times: &Wakes, report: &mut Report) {
    let all: [(&str, &str, &Latencies); 4] = [
        ("write_latency", "writer's own answer", &times.write),
        ("first_answer", "first answer", &times.first),
        ("median_answer", "median answer", &times.median),
        ("last_answer", "last answer", &times.last),
    ];
    // Where one write wakes one query, first, median and last are the same.
    let shown = if params.woken() > 1 { &all[..] } else { &all[..2] };
    for (key, words, latencies) in shown {
        if wakes == 1 {
            report.row(&format!("{key}_us"), words, latencies.micros(1.0), "us");
        } else {
            report.quantiles(key, words, latencies);
        }
    }
    let woken = (wakes * params.woken()) as f64;
    let each = times.server.map(|server| server.as_secs_f64() * 1e6 / woken);
    report.row_if("wake_server_cpu_us", "server CPU per wake", each, "us");
}
