//! Programs that register their own service through Consul's agent API, and then serve, fail, die or leave.
//!
//! A program has at most one request under way, each on a loopback connection of its own. It registers only when it
//! starts, so an agent that loses a registration is not covered up.

use std::time::Duration;

use serde_json::json;

use crate::base::id::ConnId;
use crate::base::service::Probe;
use crate::base::time::Instant;
use crate::server::io::{Input, Listener};
use crate::sim::context::SimContext;
use crate::sim::host::process::Process;
use crate::sim::mutants::fault::Mutant;

use super::{FAILURES, INTERVAL, PROBE_TIMEOUT, SERVICES};

/// The port of a machine's first registrant. The others follow, and the configured programs have lower ones.
pub(in crate::sim) const FIRST_PORT: u16 = 9000;
/// The port of the first machine's registrant that never fails or changes.
pub(in crate::sim) const STEADY_PORT: u16 = FIRST_PORT + 2;
/// The TTL of a check.
pub(in crate::sim) const TTL: Duration = Duration::from_secs(4);
/// Time between the turns of a program, in each of which it renews its TTL or repeats a request that has failed.
pub(in crate::sim) const TURN: Duration = Duration::from_secs(1);
/// Maximum time for which a program stays in one mode.
const PHASE_MAX: Duration = Duration::from_secs(20);
/// Time for which programs go on changing after the last fault, so that some changes meet a settled cluster.
const CHANGES_OUTLAST_FAULTS: Duration = Duration::from_secs(70);

/// The kind of a registered check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim) enum CheckKind {
    Ttl,
    /// Its probes time out while the program does not serve.
    Http,
    /// Its probes are refused while the program does not serve.
    Tcp,
}

/// What a program is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim) enum Mode {
    Serving,
    /// The program runs, but reports a failure or fails its probes.
    Failing,
    /// The program has ended without a word.
    Dead,
    /// The program deregisters, or has never registered.
    Left,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    Register,
    Deregister,
    Pass,
    Fail,
}

/// A program that registers itself.
#[derive(Clone, Debug)]
pub(in crate::sim) struct Registrant {
    pub(in crate::sim) service: &'static str,
    pub(in crate::sim) port: u16,
    pub(in crate::sim) check: CheckKind,
    /// Each mode with the time at which it began, oldest first.
    pub(in crate::sim) phases: Vec<(Instant, Mode)>,
    /// Time until which the TTL has not run out since its first renewal.
    pub(in crate::sim) renewed_until: Option<Instant>,
    /// Whether the agent has the instance, if the program knows.
    is_registered: Option<bool>,
    change_at: Instant,
}

/// A request that an agent has not answered completely.
pub(in crate::sim) struct LocalCall {
    /// Number of the program among the registrants of its machine.
    registrant: usize,
    request: Request,
    sent_at: Instant,
    pub(in crate::sim) response: Vec<u8>,
}

impl Registrant {
    /// Returns the registrants of the machine with this number.
    pub(super) fn of_machine(nth: usize, seed: u64) -> Vec<Registrant> {
        let probed = if nth.is_multiple_of(2) { CheckKind::Http } else { CheckKind::Tcp };
        let steady = (nth == 0).then_some(if seed.is_multiple_of(2) { CheckKind::Ttl } else { CheckKind::Tcp });
        let registrant = |(port, check): (u16, CheckKind)| Registrant {
            service: SERVICES[(nth + usize::from(port)) % SERVICES.len()],
            port,
            check,
            phases: vec![(Instant::ZERO, Mode::Left)],
            renewed_until: None,
            is_registered: Some(false),
            change_at: Instant::ZERO,
        };
        (FIRST_PORT..).zip([CheckKind::Ttl, probed].into_iter().chain(steady)).map(registrant).collect()
    }

    pub(super) fn mode(&self) -> Mode {
        self.phases.last().map_or(Mode::Left, |(_, mode)| *mode)
    }

    /// Returns whether a probe is aimed at this program.
    pub(super) fn is_target_of(&self, probe: &Probe) -> bool {
        matches!(probe, Probe::Tcp(target) | Probe::Http(target, _) if *target == self.target())
    }

    fn target(&self) -> String {
        match self.check {
            CheckKind::Http => format!("http://127.0.0.1:{}/health", self.port),
            CheckKind::Ttl | CheckKind::Tcp => format!("127.0.0.1:{}", self.port),
        }
    }

    /// Ends the program, because its machine is powered off.
    pub(super) fn power_off(&mut self, now: Instant) {
        if matches!(self.mode(), Mode::Serving | Mode::Failing) {
            self.enter(now, Mode::Dead);
        }
    }

    fn enter(&mut self, now: Instant, mode: Mode) {
        self.phases.push((now, mode));
        if mode == Mode::Dead {
            self.is_registered = None;
        }
    }

    fn next_request(&self) -> Option<Request> {
        match (self.mode(), self.check) {
            (Mode::Serving, _) if self.is_registered != Some(true) => Some(Request::Register),
            (Mode::Left, _) if self.is_registered != Some(false) => Some(Request::Deregister),
            (Mode::Serving, CheckKind::Ttl) => Some(Request::Pass),
            (Mode::Failing, CheckKind::Ttl) => Some(Request::Fail),
            _ => None,
        }
    }

    fn encode(&self, request: Request) -> String {
        let id = format!("program-{}", self.port);
        let (path, body) = match request {
            Request::Register => ("service/register".to_owned(), self.definition(&id)),
            Request::Deregister => (format!("service/deregister/{id}"), String::new()),
            Request::Pass => (format!("check/pass/service:{id}"), String::new()),
            Request::Fail => (format!("check/fail/service:{id}?note=unwell"), String::new()),
        };
        let headers = format!("Host: 127.0.0.1\r\nConnection: close\r\nContent-Length: {}", body.len());
        format!("PUT /v1/agent/{path} HTTP/1.1\r\n{headers}\r\n\r\n{body}")
    }

    fn definition(&self, id: &str) -> String {
        let millis = |time: Duration| format!("{}ms", time.as_millis());
        let probed = |kind: &str| {
            let (interval, timeout) = (millis(INTERVAL), millis(PROBE_TIMEOUT));
            json!({ kind: self.target(), "Interval": interval, "Timeout": timeout, "FailuresBeforeCritical": FAILURES })
        };
        let check = match self.check {
            CheckKind::Ttl => json!({ "TTL": millis(TTL) }),
            CheckKind::Http => probed("HTTP"),
            CheckKind::Tcp => probed("TCP"),
        };
        json!({ "ID": id, "Name": self.service, "Port": self.port, "Tags": ["registered"], "Check": check }).to_string()
    }

    fn on_accepted(&mut self, call: &LocalCall) {
        match call.request {
            Request::Register => self.is_registered = Some(true),
            Request::Deregister => self.is_registered = Some(false),
            // Clocks drift by less than one part in a hundred.
            Request::Pass if self.renewed_until.is_none_or(|until| call.sent_at < until) => {
                self.renewed_until = Some(call.sent_at + TTL * 99 / 100);
            }
            Request::Pass | Request::Fail => {}
        }
    }
}

impl SimContext {
    fn registrant(&mut self, host: usize, number: usize) -> Option<&mut Registrant> {
        self.history.machines.on_host_mut(host)?.registrants.get_mut(number)
    }

    /// Lets a program enter its next mode, if it is time to.
    fn change_registrant(&mut self, host: usize, number: usize) {
        let (now, last_change) = (self.now, self.options.quiet_at() + CHANGES_OUTLAST_FAULTS);
        let (draw, length) = (self.rng.below(3) as usize, self.rng.jitter(PHASE_MAX));
        let is_on = self.history.machines.on_host(host).is_some_and(|machine| machine.now.is_on);
        let Some(one) = self.registrant(host, number) else { return };
        if !is_on {
            one.change_at = now + length;
        }
        let mode = match one.mode() {
            _ if !is_on || now < one.change_at || now > last_change => return,
            Mode::Serving if one.port == STEADY_PORT => return,
            Mode::Serving => [Mode::Failing, Mode::Dead, Mode::Left][draw],
            Mode::Failing | Mode::Dead | Mode::Left => Mode::Serving,
        };
        one.enter(now, mode);
        one.change_at = now + length;
        self.inject("changes of programs that register");
        self.note(&format!("server {host}: registrant {number} is {mode:?}"));
    }
}

/// Takes a program's turn. `agent` is the process on its host, if there is one.
pub(super) fn take_turn(cx: &mut SimContext, host: usize, number: usize, agent: Option<&mut Process>) {
    if agent.as_ref().is_some_and(|agent| agent.local_calls.values().any(|call| call.registrant == number)) {
        return;
    }
    cx.change_registrant(host, number);
    let Some(agent) = agent.filter(|agent| agent.is_accepting()) else { return };
    let Some(one) = cx.registrant(host, number) else { return };
    let request = match one.next_request() {
        Some(request) => request,
        None if (one.mode(), one.check) != (Mode::Dead, CheckKind::Ttl) => return,
        None if cx.fault(Mutant::ServiceRepeatRenewal, 100) => Request::Pass,
        None => return,
    };
    let Some(one) = cx.registrant(host, number) else { return };
    if matches!(request, Request::Register | Request::Deregister) {
        one.is_registered = None;
    }
    let bytes = one.encode(request).into_bytes();
    let conn = ConnId(agent.ids.insert(()));
    agent.local_calls.insert(conn, LocalCall { registrant: number, request, sent_at: cx.now, response: Vec::new() });
    agent.feed(cx, Input::Accepted { conn, listener: Listener::Consul, peer: ([127, 0, 0, 1], 50_000).into() });
    if agent.local_calls.contains_key(&conn) {
        agent.feed(cx, Input::Received { conn, bytes: &bytes });
    }
}

impl LocalCall {
    /// Passes the response to the program, once the agent on this host has closed the connection.
    pub(in crate::sim) fn end(self, cx: &mut SimContext, host: usize) {
        let response = String::from_utf8_lossy(&self.response);
        let is_gone = matches!(self.request, Request::Deregister) && response.starts_with("HTTP/1.1 404 ");
        if !response.starts_with("HTTP/1.1 200 ") && !is_gone {
            let (status, text) = (response.lines().next(), response.lines().last());
            return cx.note(&format!("server {host}: registrant {}: {status:?} {text:?}", self.registrant));
        }
        cx.inject(match self.request {
            Request::Register => "registrations",
            Request::Deregister => "deregistrations",
            Request::Pass => "renewals of TTLs",
            Request::Fail => "failures reported",
        });
        if let Some(one) = cx.registrant(host, self.registrant) {
            one.on_accepted(&self);
        }
    }
}
