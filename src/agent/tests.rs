//! Tests of the agent's state machine, against scripted servers.

mod aliases;
mod checks;
mod node;
mod parts;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::checks::Checks;
use super::machine::Agent;
use super::requests::HostSettings;
use super::step::{Action, Channel, Step};
use crate::agent::io::{NodeOutput, NodeSetup};
use crate::base::rng::Rng;
use crate::base::secret::Token;
use crate::base::service::{Check, CheckStatus, Probe, REASON_BYTES_MAX, Service};
use crate::base::service::{Definition, Program, Source};
use crate::base::time::{Instant, WallTime};
use crate::conn::Refusal;
use crate::wire::body::node_agent::{Claimant, NODE_HELD};
use crate::wire::body::node_call::{NodeRegisterRequest, NodeUpdateResponse, NodeUpdateStatusRequest};
use crate::wire::body::service::{PublishedService, RefusedService, ServicePublishRequest, ServicePublishResponse};
use crate::wire::msgpack::Msg;

const SECRET: &str = "5ec0de00-0000-4000-8000-000000000001";
const SERVICE_TOKEN: &str = "5ec0de00-0000-4000-8000-000000000002";
const REGISTER: &str = "Node.Register";
const HEARTBEAT: &str = "Node.UpdateStatus";
const ASK: &str = "Holdfast.NodeHolder";

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

const PASSED: (CheckStatus, &str) = (CheckStatus::Passing, "");

pub(crate) fn setup() -> NodeSetup {
    let check = Check {
        probe: Probe::Tcp("127.0.0.1:80".into()),
        interval: seconds(5),
        timeout: seconds(8),
        failures: 2,
        successes: 1,
    };
    let (namespace, name) = ("default".into(), "web".into());
    NodeSetup {
        id: "node".into(),
        secret: Token(SECRET.into()),
        name: "web-1".into(),
        address: None,
        class: String::new(),
        pool: "default".into(),
        meta: BTreeMap::new(),
        attributes: BTreeMap::new(),
        cpu_cores: 2,
        cpu_mhz: 4000,
        memory_mib: 1024,
        boot_id: "boot".into(),
        service_token: Some(Token(SERVICE_TOKEN.into())),
        intro_token: None,
        default_token: Token::default(),
        agent_token: Token::default(),
        dns_token: Token::default(),
        maintenance: Vec::new(),
        instances: Vec::new(),
        checks: Vec::new(),
        unchecked: BTreeMap::new(),
        checked_by_file: BTreeMap::new(),
        faults: Vec::new(),
        unread_file: None,
        runs_commands_as_root: false,
        has_sandboxed_commands: false,
        services: vec![Service { namespace, name, address: None, port: 80, tags: Vec::new(), check: Some(check) }],
    }
}

fn ttl(time: Duration) -> Option<Result<Vec<u8>, &'static str>> {
    Some(Ok(NodeUpdateResponse { heartbeat_ttl: time.as_nanos() as i64, ..Default::default() }.to_bytes()))
}

/// An agent whose calls and probes are answered at once, as the fields say. `None` leaves them unanswered.
struct Rig {
    agent: Agent,
    now: Instant,
    rng: Rng,
    answers: BTreeMap<&'static str, Option<Result<Vec<u8>, &'static str>>>,
    probe: Option<Result<(), String>>,
    address: &'static str,
    calls: Vec<(&'static str, Arc<[u8]>)>,
    probes: Vec<u64>,
    log: Vec<String>,
    has_session: bool,
    /// Answers the publications, in the place of `answers`.
    server: Option<parts::Server>,
}

impl Rig {
    fn new(setup: NodeSetup) -> Rig {
        let published = Some(Ok(ServicePublishResponse { stores_checks: true, ..Default::default() }.to_bytes()));
        Rig {
            agent: Agent::new(Instant::ZERO, HostSettings::default(), Arc::new(setup), Checks::default()),
            now: Instant::ZERO,
            rng: Rng::from_seed(1),
            answers: [
                (REGISTER, ttl(seconds(12))),
                (HEARTBEAT, ttl(seconds(12))),
                ("Holdfast.ServicePublish", published),
            ]
            .into(),
            probe: Some(Ok(())),
            address: "10.0.0.7",
            calls: Vec::new(),
            probes: Vec::new(),
            log: Vec::new(),
            has_session: false,
            server: None,
        }
    }

    /// Returns an agent that has run until it has nothing left to repeat.
    fn settled() -> Rig {
        let mut rig = Rig::new(setup());
        rig.run(seconds(100));
        rig.calls.clear();
        rig.log.clear();
        rig
    }

    fn step(&mut self, event: impl FnOnce(&mut Agent, &mut Step<'_>)) {
        let wall = WallTime::from_unix_nanos(2_000_000_000_000);
        let mut step = Step { now: self.now, wall, rng: &mut self.rng, actions: Vec::new() };
        event(&mut self.agent, &mut step);
        if self.agent.instances().len() < 1000 {
            self.agent.checks().check_invariants();
        }
        let actions = step.actions;
        self.perform(actions);
    }

    fn perform(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Call { channel, method, body, .. } => {
                    self.calls.push((method, Arc::clone(&body)));
                    if let Some(server) = self.server.as_mut().filter(|_| channel == Channel::Services) {
                        let answer = server.call(method, &body);
                        self.answer(channel, answer.as_ref().cloned().map_err(String::as_str));
                    } else if let Some(answer) = self.answers[method].clone() {
                        self.answer(channel, answer);
                    }
                }
                Action::FindAddress => {
                    let address = self.address.parse().map_err(|_| "no route".to_owned());
                    self.step(|agent, step| agent.on_address(step, address));
                }
                Action::Io(NodeOutput::Probe { ticket, .. }) => {
                    self.probes.push(ticket);
                    if let Some(result) = self.probe.clone() {
                        let result = result.as_ref().map_or_else(|why| (CheckStatus::Critical, &**why), |()| PASSED);
                        self.step(|agent, step| agent.on_probed(step, ticket, result));
                    }
                }
                Action::OpenSession => self.has_session = true,
                Action::CloseSession => self.has_session = false,
                Action::Log(_, line) => {
                    assert!(!line.contains("5ec0de00"), "{line}");
                    self.log.push(line);
                }
                Action::Io(_) | Action::CountProbe { .. } | Action::AnswerOrder { .. } => {}
            }
        }
    }

    fn answer(&mut self, channel: Channel, answer: Result<Vec<u8>, &str>) {
        let answer = answer.map_err(Refusal::from);
        self.step(|agent, step| agent.on_answer(step, channel, answer.as_deref()));
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        for _ in 0..100_000 {
            let Some(at) = self.agent.due(true).filter(|at| *at <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(at);
            self.step(|agent, step| agent.on_due(step, true));
        }
        panic!("the agent is due without end");
    }

    fn fail(&mut self, method: &'static str, error: &'static str) {
        self.answers.insert(method, Some(Err(error)));
    }

    fn recover(&mut self) {
        self.answers = Rig::new(setup()).answers;
    }

    fn sent<T: Msg>(&self, wanted: &str) -> Vec<T> {
        self.calls
            .iter()
            .filter(|(method, _)| *method == wanted)
            .map(|(_, body)| T::from_bytes(body).unwrap())
            .collect()
    }

    fn registrations(&self) -> Vec<NodeRegisterRequest> {
        self.sent(REGISTER)
    }

    fn heartbeats(&self) -> Vec<NodeUpdateStatusRequest> {
        self.sent(HEARTBEAT)
    }

    /// Returns the first instance of each publication.
    fn published(&self) -> Vec<PublishedService> {
        self.sent::<ServicePublishRequest>("Holdfast.ServicePublish")
            .into_iter()
            .map(|sent| sent.services[0].clone())
            .collect()
    }

    fn healths(&self) -> Vec<Option<bool>> {
        self.published().iter().map(|instance| instance.passing).collect()
    }

    fn conditions(&self) -> Vec<&'static str> {
        self.agent
            .faults(self.now)
            .into_iter()
            .chain(self.agent.delays(true, |_| false))
            .map(|condition| condition.name)
            .collect()
    }
}

#[test]
fn a_new_process_keeps_the_stored_health_until_a_probe_has_passed() {
    let mut rig = Rig::new(setup());
    rig.probe = None;
    rig.run(seconds(1));
    let node = rig.registrations().remove(0).node.head.unwrap();
    assert_eq!((node.status.as_str(), node.http_addr.as_str()), ("ready", "10.0.0.7:0"));
    assert_eq!((rig.healths(), rig.has_session, rig.conditions()), (vec![None], true, vec![]));
    rig.step(|agent, step| agent.on_probed(step, 1, PASSED));
    rig.run(Duration::ZERO);
    assert_eq!((rig.healths(), rig.published()[1].address.as_str()), (vec![None, Some(true)], "10.0.0.7"));
}

#[test]
fn an_idle_agent_sends_heartbeats_and_repeats_itself_every_few_minutes() {
    let mut rig = Rig::settled();
    rig.run(seconds(3600));
    assert!((330..=360).contains(&rig.heartbeats().len()), "{}", rig.heartbeats().len());
    assert!((9..=21).contains(&rig.published().len()), "{}", rig.published().len());
    assert_eq!(rig.log, [""; 0]);
}

#[test]
fn the_revocation_of_a_token_of_an_instance_is_noticed_within_half_a_minute() {
    let program = Program { id: "api".into(), token: Token("own".into()), ..Program::default() };
    let instance = Definition { source: Source::ConsulFile(program), name: "api".into(), ..Definition::default() };
    let mut rig = Rig::new(NodeSetup { services: Vec::new(), instances: vec![Arc::new(instance)], ..setup() });
    rig.run(seconds(100));
    for _ in 0..20 {
        rig.calls.clear();
        rig.run(seconds(30));
        assert!(rig.calls.iter().any(|(method, _)| *method == "Holdfast.ServicePublish"));
    }
    let refused = vec![RefusedService::default()];
    rig.answers.insert(
        "Holdfast.ServicePublish",
        Some(Ok(ServicePublishResponse { refused, ..Default::default() }.to_bytes())),
    );
    rig.run(seconds(30));
    assert!(rig.agent.is_refused("api"));
}

#[test]
fn consecutive_failures_unlist_and_one_success_lists() {
    let mut rig = Rig::settled();
    for result in [Err("refused".to_owned()), Ok(()), Err("refused".to_owned())] {
        rig.probe = Some(result);
        rig.run(seconds(5));
    }
    assert_eq!(rig.healths(), []);
    rig.probe = Some(Err("\u{e9}\n".repeat(200)));
    rig.run(seconds(20));
    let reason = &rig.published()[0].reason;
    assert!(reason.len() <= REASON_BYTES_MAX && !reason.contains('\n'), "{reason}");
    assert_eq!(rig.conditions(), [""; 0]);
    rig.probe = Some(Ok(()));
    rig.run(seconds(5));
    assert_eq!((rig.healths(), rig.log.len()), (vec![Some(false), Some(true)], 2));
}

#[test]
fn a_check_has_one_probe_at_a_time_and_a_lost_one_fails() {
    let mut rig = Rig::new(setup());
    rig.probe = None;
    rig.run(seconds(17));
    assert_eq!(rig.probes, [1]);
    rig.run(seconds(20));
    assert_eq!((rig.healths().pop(), &rig.probes), (Some(Some(false)), &vec![1, 2, 3]));
}

#[test]
fn a_reload_keeps_the_health_of_unchanged_checks_only() {
    let mut rig = Rig::settled();
    rig.probe = None;
    let mut changed = setup();
    rig.agent.configure(rig.now, Arc::new(changed.clone()));
    rig.run(Duration::ZERO);
    assert_eq!(rig.calls.len(), 0);
    changed.services[0].tags = vec!["new".into()];
    rig.agent.configure(rig.now, Arc::new(changed.clone()));
    rig.run(seconds(1));
    assert_eq!((rig.healths().pop(), rig.registrations().len()), (Some(Some(true)), 1));
    changed.services[0].check.as_mut().unwrap().failures = 3;
    rig.agent.configure(rig.now, Arc::new(changed));
    rig.run(seconds(1));
    assert_eq!(rig.healths().pop(), Some(None));
}

#[test]
fn a_retry_carries_the_current_health_and_is_repeated_after_an_unknown_outcome() {
    let mut rig = Rig::settled();
    rig.answers.insert("Holdfast.ServicePublish", None);
    rig.probe = Some(Err("refused".into()));
    rig.run(seconds(10));
    rig.probe = Some(Ok(()));
    rig.run(seconds(10));
    assert_eq!(rig.healths(), [Some(false)]);
    rig.recover();
    rig.answer(Channel::Services, Err("stream closed"));
    assert_eq!(rig.conditions(), ["services_unpublished"]);
    for has_begun in [false, true] {
        assert_eq!(rig.agent.delays(false, |_| has_begun).len(), usize::from(has_begun), "without a leader");
    }
    rig.run(seconds(2));
    assert_eq!((rig.healths(), rig.conditions()), (vec![Some(false), Some(true), Some(true)], vec![]));
}

#[test]
fn refusals_are_retried_with_backoff_and_logged_once() {
    let refused = vec![RefusedService { position: 0, reason: "no right".into() }];
    let partial = Some(Ok(ServicePublishResponse { refused, ..Default::default() }.to_bytes()));
    for (method, answer, condition) in [
        ("Holdfast.ServicePublish", partial, "services_refused"),
        ("Holdfast.ServicePublish", Some(Err("all servers must run this version first")), "services_unpublished"),
        (REGISTER, Some(Err("Permission denied")), "node_not_registered"),
    ] {
        let mut rig = Rig::new(setup());
        rig.answers.insert(method, answer);
        rig.run(seconds(170));
        let attempts = rig.calls.iter().filter(|(called, _)| *called == method).count();
        assert!((8..25).contains(&attempts), "{condition}: {attempts}");
        assert_eq!(rig.agent.faults(rig.now)[0].name, condition);
        assert_eq!(rig.log.iter().filter(|line| line.contains("error=") || line.contains("reason=")).count(), 1);
        // The quota of new nodes counts each ID once.
        assert!(rig.registrations().iter().all(|sent| sent.node.head.as_ref().unwrap().id == "node"));
        rig.recover();
        rig.run(seconds(30));
        assert_eq!(rig.conditions(), [""; 0]);
    }
}

#[test]
fn a_shortage_is_logged_once_and_delays_a_failed_check_only_briefly() {
    for round in 0..8 {
        let mut rig = Rig::settled();
        rig.probe = Some(Err("refused".into()));
        for error in ["writes are refused: 20 bytes are free", "writes are refused: 7 bytes are free"] {
            rig.fail("Holdfast.ServicePublish", error);
            rig.run(seconds(100 + 3 * round));
        }
        assert_eq!(rig.log.iter().filter(|line| line.contains("writes are refused")).count(), 1);
        rig.recover();
        rig.run(seconds(4));
        assert_eq!((rig.conditions(), rig.healths().pop()), (vec![], Some(Some(false))));
    }
}

#[test]
fn a_new_token_replaces_the_one_in_use_only_when_the_servers_accept_it() {
    let mut rig = Rig::settled();
    for (token, verdict, offered, conditions) in
        [("new", "", None, &[][..]), ("typo", "it is unknown", Some("typo"), &["node_token_refused"])]
    {
        let reply = ServicePublishResponse { token_refusal: Some(verdict.into()), ..Default::default() };
        rig.answers.insert("Holdfast.ServicePublish", Some(Ok(reply.to_bytes())));
        rig.agent.configure(rig.now, Arc::new(NodeSetup { service_token: Some(Token(token.into())), ..setup() }));
        rig.run(seconds(60));
        let last = rig.sent::<ServicePublishRequest>("Holdfast.ServicePublish").pop().unwrap();
        assert_eq!((&*last.service_token, last.new_token.as_deref()), ("new", offered));
        assert_eq!(rig.conditions(), conditions);
    }
}

#[test]
fn a_refused_change_does_not_stop_the_heartbeats() {
    let mut rig = Rig::settled();
    rig.fail(REGISTER, "invalid node pool");
    rig.agent.configure(rig.now, Arc::new(NodeSetup { pool: "all".into(), ..setup() }));
    rig.run(seconds(100));
    assert_eq!((rig.heartbeats().len(), rig.conditions()), (10, vec!["node_not_registered"]));
}

#[test]
fn a_refusal_that_quotes_another_error_does_not_stop_the_heartbeats() {
    let mut rig = Rig::settled();
    rig.fail(REGISTER, format!("invalid node pool {NODE_HELD:?}").leak());
    rig.agent.configure(rig.now, Arc::new(NodeSetup { pool: NODE_HELD.into(), ..setup() }));
    rig.run(seconds(100));
    assert_eq!((rig.heartbeats().len(), rig.agent.is_holder()), (10, true));
}

#[test]
fn a_paused_machine_vouches_for_no_old_health() {
    let mut rig = Rig::settled();
    rig.probe = None;
    assert!(rig.agent.ping(false).has_published);
    rig.agent.on_paused(rig.now);
    assert!(!rig.agent.ping(false).has_published);
    rig.run(seconds(1));
    assert_eq!((rig.healths(), rig.agent.ping(false).has_published), (vec![None], true));
}
