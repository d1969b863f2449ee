//! The closed loop: every channel sends its next request as soon as its last is answered.

use std::time::Duration;

use crate::base::time::Instant;
use crate::bench::link::{Answer, ConnAction, Link, Load};
use crate::bench::meter::{Meter, Usage};
use crate::bench::net::Net;
use crate::bench::report::Latencies;
use crate::console::Failure;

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

/// A source that repeats one request forever.
pub(crate) struct Repeat {
    /// `Service.Method`.
    pub(crate) method: &'static str,
    /// One msgpack value.
    pub(crate) body: Vec<u8>,
}

impl RequestSource for Repeat {
    fn next(&mut self, body: &mut Vec<u8>) -> Option<(&'static str, usize)> {
        body.extend_from_slice(&self.body);
        Some((self.method, 0))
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
        if let Some(kept) = self.tags.get_mut(slot) {
            *kept = tag;
        }
        self.under_way += 1;
        Some(method)
    }
}

impl<S: RequestSource> Load for ClosedLoop<'_, S> {
    fn up(&mut self, _link: &mut Link, _now: Instant) -> Result<(), Failure> {
        Ok(())
    }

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
pub(crate) fn connect(net: &mut Net, connections: usize, timeout: Duration) -> Result<(), Failure> {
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
        let until = net.now() + timeout;
        let allowed = if begun == connections { 0 } else { OPENING_MAX };
        net.turn_while(&mut opening, until, "connecting", |opening| begun - opening.up > allowed)?;
    }
    Ok(())
}

/// Runs the loop on the established connections, then waits for the calls in flight.
///
/// # Errors
/// Fails on an error reply, a lost connection or a timeout.
pub(crate) fn run(
    net: &mut Net,
    streams: usize,
    source: &mut impl RequestSource,
    stretch: &RunLimits,
    meter: &Meter,
) -> Result<Outcome, Failure> {
    let mut load = ClosedLoop {
        source,
        phase: if stretch.warmup.is_zero() { Phase::Counting } else { Phase::Warm },
        latencies: Latencies::new()?,
        count_max: stretch.count.unwrap_or(u64::MAX).max(1),
        under_way: 0,
        dry: false,
        answers: 0,
        streams,
        tags: Vec::new(),
        body: Vec::new(),
    };
    let mut start = meter.read()?;
    let warm_until = net.now() + stretch.warmup;
    for link in net.ids() {
        for channel in 0..streams {
            if let Some(method) = load.next(link, channel) {
                net.call(link, channel, method, &load.body)?;
            }
        }
    }
    if load.phase == Phase::Warm {
        turn_until(net, &mut load, warm_until, stretch.timeout)?;
        load.phase = Phase::Counting;
        start = meter.read()?;
    }
    let end = stretch.duration.map_or(Instant::from_nanos(u64::MAX), |duration| net.now() + duration);
    turn_until(net, &mut load, end, stretch.timeout)?;
    let usage = meter.since(&start)?;
    load.phase = Phase::Over;
    let until = net.now() + stretch.timeout;
    net.turn_while(&mut load, until, "at the end", |load| load.under_way > 0)?;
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
