//! Tests of outbound calls with a minimal relay, which forwards calls from one connection to another using only a table
//! of connections: no server, state or consensus.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;

use crate::base::id::{ConnId, StreamId};
use crate::base::time::Instant;
use crate::conn::table::{Output as Act, Table};
use crate::conn::{Answer, Conn, Event, Limits, RpcCall, Security};
use crate::mux::session;

use super::deadline::Deadline;
use super::outbound::{Outbound, OutboundRequest, OutboundResult, Output, Ticket, WaitLimits};

const FAR: &str = "far:4647";

fn limits() -> Arc<Limits> {
    Arc::new(Limits {
        handshake_timeout: Duration::from_secs(5),
        max_message_bytes: 1 << 20,
        max_partial_bytes: 1 << 20,
        max_unsent_bytes: 1 << 20,
        idle_streams: 4,
        max_raft_unsent_bytes: 1 << 20,
        mux: session::Limits::default(),
        http_max_head_bytes: 1 << 14,
        http_max_body_bytes: 1 << 16,
        http_head_timeout: Duration::from_secs(10),
        http_body_timeout: Duration::from_secs(30),
        http_idle_timeout: Duration::from_secs(120),
        http_uploads: &[],
    })
}

/// The connection, stream and sequence number of a caller, which the relay needs to reply.
type Origin = (ConnId, StreamId, u64);

/// A one-word summary of a call's outcome.
type Word = &'static str;

struct Relay {
    now: Instant,
    /// The relay's connections: the client's, and those to the far server.
    conns: Table<()>,
    outbound: Outbound<Origin>,
    /// The far server's connections.
    far: Table<()>,
    /// Calls that the far server has not answered.
    held: Vec<(ConnId, RpcCall)>,
    dials: Vec<Arc<str>>,
    last: u64,
    ends: BTreeMap<Ticket, Vec<Word>>,
    client: Conn,
    answers: Vec<Event>,
}

impl Relay {
    fn new() -> Relay {
        let now = Instant::ZERO;
        let mut conns = Table::default();
        conns.insert(ConnId(0), Conn::accept_rpc(now, limits(), &Security::default()), ());
        Relay {
            now,
            conns,
            outbound: Outbound::new(
                Duration::from_secs(60),
                WaitLimits { conns: 2, streams: limits().mux.max_streams },
            ),
            far: Table::default(),
            held: Vec::new(),
            dials: Vec::new(),
            last: 0,
            ends: BTreeMap::new(),
            client: Conn::dial_mux(now, limits(), None),
            answers: Vec::new(),
        }
    }

    /// Runs until there is nothing left to do.
    fn run(&mut self) {
        loop {
            let mut is_quiet = true;
            while let Some(event) = self.client.poll_event() {
                self.answers.push(event);
            }
            while let Some((id, event)) = self.conns.poll_event() {
                is_quiet &= event == Event::Settled;
                self.on_event(id, event);
            }
            self.outbound.send_queued(self.now, &mut self.conns);
            while let Some(output) = self.outbound.poll_output() {
                is_quiet = false;
                self.on_output(output);
            }
            while let Some((id, event)) = self.far.poll_event() {
                is_quiet &= event == Event::Settled;
                if let Event::Call(call) = event {
                    self.held.push((id, call));
                }
            }
            while let Some(act) = self.conns.poll_output().or_else(|| self.far.poll_output()) {
                if let Act::Close { conn, .. } = act {
                    self.conns.forget(conn);
                }
            }
            if !self.carry() && is_quiet {
                return;
            }
        }
    }

    /// Carries bytes on all connections; false when there are none.
    fn carry(&mut self) -> bool {
        let now = self.now;
        let mut moved = false;
        let mut take = |bytes: &[u8]| {
            moved |= !bytes.is_empty();
            bytes.to_vec()
        };
        let there = take(self.client.to_send());
        self.client.sent(now, there.len());
        let back = take(self.conns.to_send(ConnId(0)));
        self.conns.sent(now, ConnId(0), back.len());
        self.conns.work(ConnId(0), |c| c.handle_bytes(now, &there));
        self.client.handle_bytes(now, &back);
        for id in (1..=self.last).map(ConnId) {
            let there = take(self.conns.to_send(id));
            self.conns.sent(now, id, there.len());
            let back = take(self.far.to_send(id));
            self.far.sent(now, id, back.len());
            self.far.work(id, |c| c.handle_bytes(now, &there));
            self.conns.work(id, |c| c.handle_bytes(now, &back));
        }
        moved
    }

    fn on_event(&mut self, id: ConnId, event: Event) {
        let (now, address) = (self.now, Arc::from(FAR));
        match event {
            Event::Call(call) => {
                let waits = call.method == "A.Wait";
                let outgoing = OutboundRequest { waits, ..OutboundRequest::call(&call.method, call.body.into()) };
                let origin = (id, call.stream, call.seq);
                let ticket = self.outbound.call(now, &mut self.conns, &address, origin, outgoing);
                self.ends.insert(ticket, Vec::new());
            }
            Event::Ready => self.outbound.on_ready(now, &mut self.conns, id, &address),
            Event::Answer { stream, result } => self.outbound.on_answer(now, id, stream, result),
            Event::Lost { stream, written } => self.outbound.on_lost(now, id, stream, written),
            Event::GoesAway => self.outbound.on_going_away(now, id, &address),
            Event::Closed => self.on_closed(id),
            _ => {}
        }
    }

    fn on_closed(&mut self, id: ConnId) {
        self.conns.remove(id);
        self.outbound.on_closed(self.now, id, Some(&Arc::from(FAR)));
    }

    fn on_output(&mut self, output: Output<Origin>) {
        match output {
            Output::Dial(address) => self.dials.push(address),
            Output::Ended { ticket, purpose: (conn, stream, seq), how, .. } => {
                let now = self.now;
                let (word, error) = match how {
                    OutboundResult::Answered(Ok(body)) => {
                        self.conns.work(conn, |c| c.reply(now, stream, seq, "A.B", Answer::Body(&body)));
                        ("answered", None)
                    }
                    OutboundResult::Answered(Err(refusal)) => ("refused", Some(refusal.text)),
                    OutboundResult::Lost | OutboundResult::Opened(..) => ("lost", Some("lost".to_owned())),
                    OutboundResult::Full => ("full", Some("full".to_owned())),
                    OutboundResult::TimedOut => ("timed out", Some("timed out".to_owned())),
                    OutboundResult::Unsent { error, .. } => ("unsent", Some(error.to_string())),
                };
                if let Some(error) = error {
                    self.conns.work(conn, |c| c.reply(now, stream, seq, "A.B", Answer::Error(&error)));
                }
                self.ends.entry(ticket).or_default().push(word);
            }
            _ => {}
        }
    }

    /// Completes the next dial, or fails it unless `is_there`.
    fn dial(&mut self, is_there: bool) {
        let Some(address) = self.dials.pop() else { return };
        if !is_there {
            return self.outbound.on_dial_failed(self.now, &address, "connection refused");
        }
        self.last += 1;
        self.conns.insert(ConnId(self.last), Conn::dial_mux(self.now, limits(), None), ());
        self.far.insert(ConnId(self.last), Conn::accept_rpc(self.now, limits(), &Security::default()), ());
    }

    /// The far server answers the call that has waited for longest.
    fn answer(&mut self) {
        if !self.held.is_empty() {
            let (id, call) = self.held.remove(0);
            let now = self.now;
            self.far.work(id, |c| c.reply(now, call.stream, call.seq, &call.method, Answer::Body(&[0xc3])));
        }
    }

    /// Breaks the newest connection to the far server.
    fn cut(&mut self) {
        let (id, now) = (ConnId(self.last), self.now);
        self.held.retain(|(conn, _)| *conn != id);
        self.far.remove(id);
        if self.conns.work(id, |c| c.handle_failure(now, "connection reset by peer")).is_some() {
            while let Some(event) = self.conns.poll_event_of(id) {
                self.on_event(id, event);
            }
            self.on_closed(id);
        }
    }

    fn words(&self) -> Vec<Word> {
        self.ends.values().flatten().copied().collect()
    }
}

#[test]
fn a_call_goes_out_and_its_answer_comes_back() {
    let mut relay = Relay::new();
    for _ in 0..3 {
        relay.client.call(relay.now, "A.B", &[0x80]).unwrap();
    }
    relay.run();
    assert_eq!((relay.dials.len(), relay.outbound.waiting()), (1, 3), "all wait for one dial");
    relay.dial(true);
    relay.run();
    assert_eq!((relay.held.len(), relay.outbound.connections()), (3, (1, 0)));
    (0..3).for_each(|_| relay.answer());
    relay.run();
    let answers = relay
        .answers
        .iter()
        .filter(|event| matches!(event, Event::Answer { result: Ok(body), .. } if **body == [0xc3]));
    assert_eq!((answers.count(), relay.outbound.connections()), (3, (1, 1)));
    // The next one needs no dial; it is lost with its connection, and the one after it cannot be sent.
    relay.client.call(relay.now, "A.B", &[0x80]).unwrap();
    relay.run();
    relay.cut();
    relay.client.call(relay.now, "A.B", &[0x80]).unwrap();
    relay.run();
    relay.dial(false);
    relay.run();
    assert_eq!(relay.words(), ["answered", "answered", "answered", "lost", "unsent"]);
}

proptest! {
    #[test]
    fn every_call_ends_exactly_once(steps in prop::collection::vec(0u8..8, 0..60)) {
        let mut relay = Relay::new();
        for step in steps {
            match step {
                0 | 1 => drop(relay.client.call(relay.now, "A.B", &[0x80])),
                2 => drop(relay.client.call(relay.now, "A.Wait", &[0x80])),
                3 => relay.dial(true),
                4 => relay.dial(false),
                5 => relay.cut(),
                _ => relay.answer(),
            }
            relay.run();
            relay.now += Duration::from_millis(300);
            prop_assert!(relay.ends.values().all(|ends| ends.len() <= 1), "{:?}", relay.ends);
        }
        // Whatever is left ends when the last connection does.
        while !relay.dials.is_empty() || relay.outbound.under_way().next().is_some() {
            relay.dial(false);
            relay.run();
            for id in (1..=relay.last).rev() {
                relay.last = id;
                relay.cut();
            }
            relay.run();
        }
        prop_assert!(relay.ends.values().all(|ends| ends.len() == 1), "{:?}", relay.ends);
    }
}

#[test]
fn a_deadline_ends_a_call_that_is_unsent_or_unanswered_and_no_other() {
    for (is_dialled, is_answered, word) in
        [(false, false, "timed out"), (true, false, "timed out"), (true, true, "answered")]
    {
        let mut relay = Relay::new();
        relay.run();
        relay.client.call(relay.now, "A.B", &[0x80]).unwrap();
        relay.run();
        let (ticket, at) = (*relay.ends.keys().next().unwrap(), relay.now + Duration::from_secs(1));
        relay.outbound.set_deadline(ticket, Some(Deadline::at(at)));
        if is_dialled {
            relay.dial(true);
            relay.run();
        }
        if is_answered {
            relay.answer();
            relay.run();
        }
        assert_eq!(relay.outbound.poll_timeout() == Some(at), !is_answered);
        assert_eq!(relay.outbound.pop_overdue(relay.now, |_| Instant::ZERO), None);
        relay.now = at;
        while let Some(ticket) = relay.outbound.pop_overdue(at, |_| at) {
            relay.outbound.time_out(at, &mut relay.conns, ticket);
        }
        // Neither a late connection nor a late answer ends the call again.
        relay.dial(true);
        relay.answer();
        relay.run();
        assert_eq!((relay.words(), relay.held.len()), (vec![word], 0));
    }
}
