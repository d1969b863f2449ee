//! Tests of the queue of changes with a disk and a clock that the test controls. No server takes the publications.

mod aliases;
mod full_disk;
mod lent_token;
mod nomad;

use super::caller::NOT_LOCAL;
use super::*;
use crate::agent::checks::{Checks, Shown};
use crate::agent::io::{NodeSetup, Permissions};
use crate::agent::step::Channel;
use crate::agent::tests::setup;
use crate::api::service::agent_call::Read;
use crate::base::rng::Rng;
use crate::base::secret::Token;
use crate::base::service::CheckStatus;
use crate::base::time::WallTime;
use crate::wire::body::registration::{OwnPermissions, OwnRule, RegisteredCheck, Registration, token_digest};
use crate::wire::msgpack::Msg;

struct Rig {
    changes: Changes,
    agent: Agent,
    now: Instant,
    peer: Peer,
    disk: Result<(), SaveError>,
    saves: usize,
    amendments: usize,
    questions: usize,
    has_leader: bool,
    /// The saved registrations, with the renewals as a start merges them in.
    file: Registrations,
    orders_file: Vec<Maintenance>,
    /// The error of each operator's call that has been answered.
    answers: Vec<Option<String>>,
    /// The address of every host name.
    lookup: Result<IpAddr, String>,
    /// The services that the token `alias` may read.
    readable: Vec<String>,
}

impl Rig {
    fn new() -> Rig {
        let (now, peer) = (Instant::ZERO, Peer { is_local: true, is_loopback: true, is_open: false, has_acls: false });
        let agent = Agent::new(now, Default::default(), Arc::new(setup()), Checks::default());
        Rig {
            changes: Changes::default(),
            agent,
            now,
            peer,
            disk: Ok(()),
            saves: 0,
            amendments: 0,
            questions: 0,
            has_leader: true,
            file: Registrations::default(),
            orders_file: Vec::new(),
            answers: Vec::new(),
            lookup: Err("no such host".into()),
            readable: Vec::new(),
        }
    }

    fn run(&mut self, seconds: u64) {
        let mut rng = Rng::from_seed(1);
        for _ in 0..seconds * 2 {
            self.now += Duration::from_millis(500);
            let mut step = Step { now: self.now, wall: self.wall(), rng: &mut rng, actions: Vec::new() };
            self.agent.on_due(&mut step, self.has_leader);
            self.changes.advance(&mut step, Some(&mut self.agent));
            let mut saves = 0;
            for action in std::mem::take(&mut step.actions) {
                match action {
                    Action::Io(NodeOutput::SaveRegistrations(_, all)) => {
                        saves += 1;
                        self.file = if self.disk.is_ok() { all } else { self.file.clone() };
                    }
                    Action::Io(NodeOutput::AmendRegistrations(amendment)) => {
                        saves += 1;
                        self.amendments += 1;
                        self.disk.iter().for_each(|()| amendment.clone().apply(&mut self.file));
                    }
                    Action::Io(NodeOutput::SaveMaintenance(_, all)) => {
                        saves += 1;
                        self.orders_file = if self.disk.is_ok() { all } else { self.orders_file.clone() };
                    }
                    Action::Io(NodeOutput::SaveRenewals(times)) => self.file = self.file.clone().with_renewals(&times),
                    Action::Io(NodeOutput::Resolve(host)) => {
                        self.changes.on_resolved(&mut step, Some(&mut self.agent), &host, self.lookup.clone())
                    }
                    Action::Call { channel: Channel::Alias, body, .. } => {
                        let is_known = PermissionQuery::from_bytes(&body).unwrap().query.auth_token == "alias";
                        let readable = if is_known { self.readable.clone() } else { Vec::new() };
                        let reply = ServicePermissions { readable, ..Default::default() };
                        self.agent.on_answer(&mut step, Channel::Alias, Ok(&reply.to_bytes()));
                    }
                    Action::AnswerOrder { error, .. } => self.answers.push(error),
                    _ => {}
                }
            }
            assert!(saves <= 1, "two files are saved at once");
            if saves == 1 {
                self.saves += 1;
                self.changes.on_saved(&mut step, Some(&mut self.agent), self.disk.clone());
            }
            self.agent.checks().check_invariants();
        }
    }

    fn wall(&self) -> WallTime {
        WallTime::from_unix_nanos(1_000_000_000_000 + self.now.as_nanos() as i64)
    }

    /// Kills the agent, and starts it again after so many seconds.
    fn restart_after(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        let checks = Checks::resume(self.now, self.wall(), &self.file);
        self.agent = Agent::new(self.now, Default::default(), Arc::new(setup()), checks);
        self.changes = Changes::default();
    }

    fn call(&mut self, request: AgentRequest) -> Result<Vec<u8>, String> {
        self.changes.on_call(self.now, CallId(1), request, self.peer);
        loop {
            self.run(1);
            match self.changes.poll_step() {
                Some((_, CallStep::Answer(result, _))) => return result,
                Some((_, CallStep::Ask(_))) if !self.has_leader => {}
                Some((id, CallStep::Ask(request))) => {
                    self.questions += 1;
                    self.changes
                        .on_permissions(id, ServicePermissions { writable: request.names, ..Default::default() });
                }
                None => {}
            }
        }
    }

    fn health(&self) -> Option<CheckStatus> {
        self.agent.instances().get(1).and_then(|instance| instance.checks[0].status)
    }
}

fn request(call: AgentCall, id: &str) -> AgentRequest {
    AgentRequest { call, id: id.into(), is_token_lent: false, query: Default::default() }
}

fn register_as(registration: Registration) -> AgentRequest {
    let id = registration.id.clone();
    request(AgentCall::Register(Box::new(registration), false), &id)
}

fn register() -> AgentRequest {
    let check =
        RegisteredCheck { id: "c".into(), ttl_millis: 10_000, remove_after_millis: 60_000, ..Default::default() };
    register_as(Registration { id: "v".into(), name: "vault".into(), checks: vec![check], ..Default::default() })
}

/// Returns the instance that a request registers.
fn given(request: &mut AgentRequest) -> &mut Registration {
    let AgentCall::Register(registration, _) = &mut request.call else { panic!("no registration") };
    registration
}

fn deregister() -> AgentRequest {
    request(AgentCall::Deregister, "v")
}

fn maintain(id: &str, is_on: bool) -> AgentRequest {
    request(AgentCall::Maintain(is_on.then(String::new)), id)
}

fn set(passes: bool) -> AgentRequest {
    let status = if passes { CheckStatus::Passing } else { CheckStatus::Critical };
    request(AgentCall::SetCheck(status, String::new()), "c")
}

#[test]
fn renewals_cost_nothing_and_a_long_failure_removes_the_instance() {
    let mut rig = Rig::new();
    rig.call(register()).unwrap();
    assert_eq!(rig.health(), Some(CheckStatus::Critical));
    for (request, questions) in [(set(true), 1), (set(true), 1), (register(), 2), (set(true), 2)] {
        rig.call(request).unwrap();
        rig.run(7);
        assert_eq!((rig.health(), rig.saves, rig.questions), (Some(CheckStatus::Passing), 2, questions));
    }
    rig.has_leader = false;
    rig.run(200);
    rig.has_leader = true;
    rig.run(59);
    assert_eq!((rig.health(), rig.saves), (Some(CheckStatus::Critical), 3));
    rig.run(2);
    assert_eq!((rig.health(), rig.changes.due(Some(&rig.agent))), (None, None));
}

#[test]
fn without_acls_only_local_callers_write() {
    let mut rig = Rig::new();
    rig.call(register()).unwrap();
    (rig.peer.is_local, rig.peer.is_loopback) = (false, false);
    for request in [register(), set(true)] {
        assert_eq!(rig.call(request), Err(with_status(403, NOT_LOCAL)));
    }
    rig.peer.has_acls = true;
    assert!(rig.call(register()).is_err(), "a remote caller without a token was taken for the owner");
}

#[test]
fn an_oversized_token_is_not_stored() {
    let (mut rig, mut request) = (Rig::new(), register());
    request.query.auth_token = "x".repeat(1025);
    assert!(rig.call(request).unwrap_err().contains("a token has at most"));
    assert_eq!(rig.saves, 0);
}

#[test]
fn a_ttl_that_ran_out_while_the_agent_was_not_running_is_critical() {
    for (seconds, status) in [(1, CheckStatus::Passing), (8, CheckStatus::Passing), (10, CheckStatus::Critical)] {
        let mut rig = Rig::new();
        rig.call(register()).unwrap();
        for _ in 0..30 {
            rig.call(set(true)).unwrap();
        }
        rig.restart_after(seconds);
        rig.run(1);
        assert_eq!(rig.health(), Some(status), "after {seconds} s");
        rig.run(8);
        assert_eq!(rig.health(), Some(status), "the program may have missed a renewal");
    }
}

#[test]
fn repeated_restarts_and_a_reboot_do_not_prolong_a_ttl() {
    for is_reboot in [false, true] {
        let mut rig = Rig::new();
        rig.call(register()).unwrap();
        rig.call(set(true)).unwrap();
        rig.restart_after(4);
        if is_reboot {
            rig.agent.change_checks(rig.now, |checks| {
                checks.revert_ttls(rig.now);
                true
            });
        }
        rig.run(2);
        assert_eq!(rig.health(), Some(CheckStatus::Passing));
        rig.run(3);
        if !is_reboot {
            rig.restart_after(0);
        }
        rig.run(1);
        assert_eq!(rig.health(), Some(CheckStatus::Critical), "{is_reboot}");
    }
}

#[test]
fn a_warning_survives_a_restart_and_expires_like_a_pass() {
    let mut rig = Rig::new();
    rig.call(register()).unwrap();
    rig.call(request(AgentCall::SetCheck(CheckStatus::Warning, "slow".into()), "c")).unwrap();
    for (status, output) in [(CheckStatus::Warning, "slow"), (CheckStatus::Critical, "the TTL has expired")] {
        rig.restart_after(1);
        rig.run(1);
        let check = &rig.agent.instances()[1].checks[0];
        assert_eq!((check.status, check.record(Shown::Published).output), (Some(status), output));
        rig.run(10);
    }
}

#[test]
fn changes_of_operators_and_programs_take_turns() {
    let mut rig = Rig::new();
    for (ticket, name) in [(1, "web"), (2, "none")] {
        let request = MaintenanceRequest { service_name: name.into(), enable: true, ..Default::default() };
        rig.changes.on_order(rig.now, ticket, request);
    }
    rig.call(register()).unwrap();
    assert_eq!((rig.agent.checks().orders.len(), rig.saves), (1, 2));
    rig.run(8);
    let answers: Vec<&str> = rig.answers.iter().map(|error| error.as_deref().unwrap()).collect();
    assert!(
        matches!(answers[..], [a, b] if a.contains("no such service") && b.contains("could not publish")),
        "{answers:?}"
    );
}

#[test]
fn a_host_name_is_resolved_again_and_keeps_its_address_when_that_fails() {
    let (mut rig, mut request) = (Rig::new(), register());
    given(&mut request).extras.host = "db.example".into();
    given(&mut request).checks.clear();
    rig.call(request.clone()).unwrap();
    assert!(rig.file.0.services[0].extras.is_unresolved);
    for (lookup, address, saves) in [("192.0.2.1", 1, 2), ("192.0.2.1", 1, 2), ("192.0.2.2", 2, 3), ("", 2, 3)] {
        rig.lookup = lookup.parse().map_err(|_| "no such host".to_owned());
        rig.run(11);
        let stored = &rig.file.0.services[0];
        assert_eq!((&stored.address, stored.extras.is_unresolved), (&format!("192.0.2.{address}"), false));
        assert_eq!(rig.saves, saves);
    }
    rig.call(request).unwrap();
    assert_eq!((&*rig.file.0.services[0].address, rig.saves), ("192.0.2.2", 3));
}

#[test]
fn a_read_does_not_wait_for_servers_that_are_known_to_be_gone() {
    let rules = vec![OwnRule { namespace: "*".into(), name: "*".into(), may_write: true }];
    let permissions =
        OwnPermissions { token_digest: token_digest("own"), namespace: "default".into(), rules, ..Default::default() };
    let setup = Arc::new(NodeSetup { service_token: Some(Token("own".into())), ..setup() });
    let agent = Agent::new(Instant::ZERO, Default::default(), setup, Checks::default());
    let agent = agent.with_permissions(Some(Permissions(Box::new(permissions))));
    let mut rig = Rig { agent, has_leader: false, ..Rig::new() };
    rig.changes.on_call(rig.now, CallId(1), request(AgentCall::Read(Read::Checks), ""), rig.peer);
    rig.run(1);
    assert!(matches!(rig.changes.poll_step(), Some((_, CallStep::Ask(_)))));
    assert!(matches!(rig.changes.poll_step(), Some((_, CallStep::Answer(Ok(_), _)))));
}

#[test]
fn without_a_server_only_the_agents_own_token_registers_and_only_its_names() {
    let rule = |name: &str, may_write| OwnRule { namespace: "def*".into(), name: name.into(), may_write };
    let permissions = OwnPermissions {
        token_digest: token_digest("own"),
        namespace: "default".into(),
        has_acls: true,
        accessor: "a".into(),
        rules: vec![rule("v*", true), rule("vault-a*", false)],
        is_drained: false,
    };
    for (in_file, token, name, is_stored) in [
        ("own", "own", "Vault", true),
        ("own", "own", "vault-admin", false),
        ("own", "own", "db", false),
        ("own", "other", "vault", false),
        ("own", "", "vault", false),
        ("newer", "newer", "vault", false),
    ] {
        let (mut rig, mut request, mut setup) = (Rig::new(), register(), setup());
        setup.service_token = Some(Token(in_file.into()));
        let agent = Agent::new(rig.now, Default::default(), Arc::new(setup), Checks::default());
        (rig.agent, rig.has_leader) = (agent.with_permissions(Some(Permissions(Box::new(permissions.clone())))), false);
        (request.query.auth_token, given(&mut request).name) = (token.into(), name.into());
        assert_eq!(
            (rig.call(request).is_ok(), rig.file.0.services.len()),
            (is_stored, is_stored.into()),
            "{token} {name}"
        );
    }
}

#[test]
fn a_drain_is_remembered_across_a_restart_without_servers() {
    let rules = vec![OwnRule { namespace: "*".into(), name: "*".into(), may_write: true }];
    let (token_digest, namespace) = (token_digest(&setup().service_token.unwrap().0), "default".into());
    let permissions = Permissions(Box::new(OwnPermissions { token_digest, namespace, rules, ..Default::default() }));
    let (mut rig, mut rng) = (Rig::new(), Rng::from_seed(1));
    rig.agent = rig.agent.with_permissions(Some(permissions));
    let mut step = Step { now: rig.now, wall: rig.wall(), rng: &mut rng, actions: Vec::new() };
    rig.agent.on_drain_known(&mut step, true);
    let Some(Action::Io(NodeOutput::SavePermissions(saved))) = step.actions.pop() else { panic!("nothing is saved") };
    rig.restart_after(1);
    (rig.agent, rig.has_leader) = (rig.agent.with_permissions(Some(saved)), false);
    let read = request(AgentCall::Read(Read::HealthByName), "web");
    let health = String::from_utf8(rig.call(read).unwrap()).unwrap();
    assert!(health.contains(crate::state::service::DRAINED), "{health}");
}

#[test]
fn a_local_network_registers_instances_but_cannot_withdraw_the_machine() {
    let mut rig = Rig::new();
    rig.peer.is_loopback = false;
    rig.call(register()).unwrap();
    let configured = rig.agent.consul_id(&rig.agent.instances()[0].definition);
    for (id, is_allowed) in [(register().id, true), (String::new(), false), (configured, false)] {
        let request = maintain(&id, true);
        assert_eq!(
            rig.call(request).err().map(|why| why.ends_with("only over loopback")),
            (!is_allowed).then_some(true)
        );
    }
}

#[test]
fn a_read_of_one_service_needs_no_permission_for_the_others() {
    for (read, count) in [(Read::Services, 1), (Read::HealthByName, 0), (Read::Service(String::new()), 0)] {
        let mut rig = Rig::new();
        let request = request(AgentCall::Read(read.clone()), "other");
        rig.changes.on_call(rig.now, CallId(1), request, rig.peer);
        rig.run(1);
        let Some((_, CallStep::Ask(asked))) = rig.changes.poll_step() else { panic!("{read:?}") };
        assert_eq!(asked.names.len().min(1), count, "{read:?}");
    }
}

#[test]
fn a_change_among_many_instances_is_appended_and_survives_a_restart() {
    let (mut rig, mut rng) = (Rig::new(), Rng::from_seed(1));
    let numbered = |nth: u64, mut request: AgentRequest| {
        request.id = format!("{}{nth}", request.id);
        if let AgentCall::Register(new, _) = &mut request.call {
            let check = &mut new.checks[0];
            (check.id, check.ttl_millis, check.remove_after_millis) = (format!("c{nth}"), 10_000_000, 0);
        }
        request
    };
    (0..60).for_each(|nth| _ = rig.call(numbered(nth, register())).unwrap());
    let (saves, amendments) = (rig.saves, rig.amendments);
    for _ in 0..200 {
        let request = [register(), register(), deregister(), set(true), set(false)][rng.below(5) as usize].clone();
        let _ = rig.call(numbered(rng.below(60), request));
        let registered = rig.agent.checks().registered().filter_map(|one| registration_of(one));
        let without_times = |mut one: Registration| {
            one.checks.iter_mut().for_each(|check| check.renewed_at = 0);
            one
        };
        let saved = rig.file.0.services.iter().map(|one| without_times(Registration::clone(one)));
        assert!(saved.eq(registered.map(without_times)));
    }
    assert!((1..=5).contains(&((rig.saves - saves) - (rig.amendments - amendments))), "the file is seldom replaced");
    let count = rig.agent.instances().len();
    rig.restart_after(1);
    assert_eq!(rig.agent.instances().len(), count);
}
