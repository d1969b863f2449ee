//! The closed loop: every channel sends its next request as soon as its last is answered.

use std::time::Duration;

use crate::base::time::Instant;
use crate::bench::link::{Answer, ConnAction, Link, Load};
use crate::bench::meter::{Meter, Usage};
use crate::bench::net::Net;
use crate::bench::report::Latencies;
use crate::console::Failure;
use crate::wire::msgpack::{Encoder, Msg};

/// Maximum number of concurrent connection attempts; a server's accept queue is short.
const OPENING_MAX: usize = 100;

/// A generator of requests.
pub(crate) trait RequestSource {
    /// Writes the next request's body into the empty `body`. Returns its method and a tag that is passed back with the
    /// reply, or `None` if there are no more requests.
    fn next(&mut self, body: &mut Vec<u8>) -> Option<(&'static str, usize)>;

    /// Handles the reply to the request with this tag.
    ///
    /// # Errors
    /// An error ends the run.
    fn answered(&mut self, _tag: usize, _body: &[u8]) -> Result<(), Failure> {
        Ok(())
    }
}

/// A source that cycles through prepared requests forever.
pub(crate) struct RoundRobin {
    method: &'static str,
    bodies: Vec<Vec<u8>>,
    next: usize,
}

impl RoundRobin {
    /// Creates a source of calls of `Service.Method`. Each body is one msgpack value.
    pub(crate) fn new(method: &'static str, bodies: Vec<Vec<u8>>) -> RoundRobin {
        RoundRobin { method, bodies, next: 0 }
    }
}

impl RequestSource for RoundRobin {
    fn next(&mut self, body: &mut Vec<u8>) -> Option<(&'static str, usize)> {
        body.extend_from_slice(self.bodies.get(self.next)?);
        self.next = if self.next + 1 < self.bodies.len() { self.next + 1 } else { 0 };
        Some((self.method, 0))
    }
}

/// A source that sends numbered requests of type `Q` once each, and keeps a part `T` of each reply `R`.
pub(crate) struct OnceEach<'a, Q, R, T> {
    method: &'static str,
    request: Box<dyn Fn(usize) -> Q + 'a>,
    keep: fn(R) -> T,
    begun: usize,
    /// The kept part of each reply, by the number of its request.
    pub(crate) results: Vec<T>,
}

impl<'a, Q, R, T: Clone + Default> OnceEach<'a, Q, R, T> {
    /// Creates a source of the requests with the numbers below `count`.
    pub(crate) fn new(method: &'static str, count: usize, request: impl Fn(usize) -> Q + 'a, keep: fn(R) -> T) -> Self {
        OnceEach { method, request: Box::new(request), keep, begun: 0, results: vec![T::default(); count] }
    }
}

impl<Q: Msg, R: Msg, T> RequestSource for OnceEach<'_, Q, R, T> {
    fn next(&mut self, body: &mut Vec<u8>) -> Option<(&'static str, usize)> {
        if self.begun == self.results.len() {
            return None;
        }
        let mut e = Encoder { out: std::mem::take(body) };
        (self.request)(self.begun).encode(&mut e);
        *body = e.out;
        self.begun += 1;
        Some((self.method, self.begun - 1))
    }

    fn answered(&mut self, tag: usize, body: &[u8]) -> Result<(), Failure> {
        let reply = R::from_bytes(body).map_err(|error| Failure::Other(error.to_string()))?;
        self.results[tag] = (self.keep)(reply);
        Ok(())
    }
}

/// Limits on the length of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunLimits {
    /// Time before the measurement starts.
    pub(crate) warmup: Duration,
    /// Length of the measurement; `None` runs until the source is exhausted.
    pub(crate) duration: Option<Duration>,
    /// Maximum number of replies to count.
    pub(crate) count: Option<u64>,
    /// The run fails if no reply arrives for this long.
    pub(crate) timeout: Duration,
}

/// The measurements of a run.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    /// Latencies of the counted calls.
    pub(crate) latencies: Latencies,
    /// Counted calls.
    pub(crate) count: u64,
    /// CPU and wall time used by the counted calls.
    pub(crate) usage: Usage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Warm,
    Counting,
    Over,
}

struct ClosedLoop<'a, S> {
    source: &'a mut S,
    phase: Phase,
    latencies: Latencies,
    count_max: u64,
    under_way: usize,
    dry: bool,
    answers: u64,
    streams: usize,
    /// Tag of each channel's request.
    tags: Vec<usize>,
    body: Vec<u8>,
}

impl<S: RequestSource> ClosedLoop<'_, S> {
    /// Fills the body of a channel's next request.
    fn next(&mut self, link: usize, channel: usize) -> Option<&'static str> {
        self.body.clear();
        let next = if self.phase == Phase::Over { None } else { self.source.next(&mut self.body) };
        let Some((method, tag)) = next else {
            self.dry = true;
            return None;
        };
        let slot = link * self.streams + channel;
        if self.tags.len() <= slot {
            self.tags.resize(slot + 1, 0);
        }
        self.tags[slot] = tag;
        self.under_way += 1;
        Some(method)
    }
}

impl<S: RequestSource> Load for ClosedLoop<'_, S> {
    fn answer(&mut self, link: &mut Link, answer: Answer<'_>) -> Result<ConnAction, Failure> {
        self.under_way -= 1;
        self.answers += 1;
        if self.phase == Phase::Counting {
            self.latencies.record(answer.now - answer.sent);
            if self.latencies.len() >= self.count_max {
                self.phase = Phase::Over;
            }
        }
        let tag = self.tags.get(link.id * self.streams + answer.channel).copied().unwrap_or(0);
        self.source.answered(tag, answer.body)?;
        if let Some(method) = self.next(link.id, answer.channel) {
            link.call(answer.channel, method, &self.body, answer.now)?;
        }
        Ok(ConnAction::Keep)
    }
}

/// Opens connections, a limited number at a time, and waits until all are established.
///
/// # Errors
/// Fails if a connection cannot be established.
pub(crate) fn connect(net: &mut Net, connections: usize) -> Result<(), Failure> {
    struct Opening {
        up: usize,
    }
    impl Load for Opening {
        fn up(&mut self, _link: &mut Link, _now: Instant) -> Result<(), Failure> {
            self.up += 1;
            Ok(())
        }
        fn answer(&mut self, _link: &mut Link, _answer: Answer<'_>) -> Result<ConnAction, Failure> {
            Ok(ConnAction::Keep)
        }
    }
    let mut opening = Opening { up: 0 };
    for begun in 1..=connections {
        net.open()?;
        let allowed = if begun == connections { 0 } else { OPENING_MAX };
        net.turn_while(&mut opening, "connecting", |opening| begun - opening.up > allowed)?;
    }
    Ok(())
}

/// Runs the loop on the established connections, then waits for the calls in flight.
///
/// # Errors
/// Fails on an error reply, a lost connection or a timeout.
pub(crate) fn run(
    net: &mut Net,
    source: &mut impl RequestSource,
    limits: &RunLimits,
    meter: &Meter,
) -> Result<Outcome, Failure> {
    let streams = net.plan.streams;
    let mut load = ClosedLoop {
        source,
        phase: if limits.warmup.is_zero() { Phase::Counting } else { Phase::Warm },
        latencies: Latencies::default(),
        count_max: limits.count.unwrap_or(u64::MAX).max(1),
        under_way: 0,
        dry: false,
        answers: 0,
        streams,
        tags: Vec::new(),
        body: Vec::new(),
    };
    let mut start = meter.read()?;
    let warm_until = net.now() + limits.warmup;
    for link in net.ids() {
        for channel in 0..streams {
            if let Some(method) = load.next(link, channel) {
                net.call(link, channel, method, &load.body)?;
            }
        }
    }
    if load.phase == Phase::Warm {
        turn_until(net, &mut load, warm_until, limits.timeout)?;
        load.phase = Phase::Counting;
        start = meter.read()?;
    }
    let end = limits.duration.map_or(Instant::from_nanos(u64::MAX), |duration| net.now() + duration);
    turn_until(net, &mut load, end, limits.timeout)?;
    let usage = meter.since(&start)?;
    load.phase = Phase::Over;
    net.turn_while(&mut load, "at the end", |load| load.under_way > 0)?;
    let count = load.latencies.len();
    Ok(Outcome { latencies: load.latencies, count, usage })
}

/// Runs the event loop until the deadline, the count or the end of the source. Fails if the server stops replying.
fn turn_until<S: RequestSource>(
    net: &mut Net,
    load: &mut ClosedLoop<'_, S>,
    until: Instant,
    timeout: Duration,
) -> Result<(), Failure> {
    let mut last_progress = (load.answers, net.now());
    while load.phase != Phase::Over && !(load.dry && load.under_way == 0) {
        let now = net.now();
        if now >= until {
            return Ok(());
        }
        if load.answers != last_progress.0 {
            last_progress = (load.answers, now);
        } else if now >= last_progress.1 + timeout {
            return Err(Failure::Lost("no answer in time".to_owned()));
        }
        net.turn(load, until.min(last_progress.1 + timeout))?;
    }
    Ok(())
}
