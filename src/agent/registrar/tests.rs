//! Tests of the registrar with a disk and a clock that the test controls. No server takes the publications.

use super::*;
use crate::agent::checks::{Checks, Health};
use crate::agent::tests::setup;
use crate::base::rng::Rng;
use crate::base::time::WallTime;
use crate::wire::body::registration::RegisteredCheck;

struct Rig {
    registrar: Registrar,
    agent: Agent,
    now: Instant,
    source: Source,
    disk: Result<(), String>,
    saves: usize,
    questions: usize,
    has_leader: bool,
}

impl Rig {
    fn new() -> Rig {
        let (now, source) = (Instant::ZERO, Source { is_loopback: true, has_acls: false });
        let agent = Agent::new(now, Default::default(), Arc::new(setup()), Checks::default());
        Rig {
            registrar: Registrar::default(),
            agent,
            now,
            source,
            disk: Ok(()),
            saves: 0,
            questions: 0,
            has_leader: true,
        }
    }

    fn run(&mut self, seconds: u64) {
        let mut rng = Rng::from_seed(1);
        for _ in 0..seconds * 2 {
            self.now += Duration::from_millis(500);
            let mut step =
                Step { now: self.now, wall: WallTime::from_unix_nanos(0), rng: &mut rng, actions: Vec::new() };
            self.agent.on_due(&mut step, self.has_leader);
            self.registrar.advance(&mut step, Some(&mut self.agent));
            if step.actions.iter().any(|action| matches!(action, Action::Io(NodeOutput::SaveRegistrations(..)))) {
                self.saves += 1;
                self.registrar.on_saved(&mut step, &mut self.agent, self.disk.clone());
            }
        }
    }

    fn call(&mut self, request: AgentServiceRequest) -> Result<Vec<u8>, String> {
        self.registrar.on_call(self.now, CallId(1), request, self.source);
        loop {
            self.run(1);
            match self.registrar.poll_step() {
                Some((_, CallStep::Answer(result, _))) => return result,
                Some((id, CallStep::Ask(question))) => {
                    self.questions += 1;
                    self.registrar.on_rights(id, ServiceRights { writable: question.names, ..Default::default() });
                }
                None => {}
            }
        }
    }

    fn health(&self) -> Option<Health> {
        self.agent.instances().get(1).map(|instance| instance.health)
    }
}

fn register() -> AgentServiceRequest {
    let check =
        RegisteredCheck { id: "c".into(), ttl_millis: 10_000, remove_after_millis: 60_000, ..Default::default() };
    let registration = Registration { id: "v".into(), name: "vault".into(), check: Some(check), ..Default::default() };
    AgentServiceRequest { action: action::REGISTER.into(), id: "v".into(), registration, ..Default::default() }
}

fn set(is_on: bool) -> AgentServiceRequest {
    AgentServiceRequest { action: action::SET_CHECK.into(), id: "c".into(), is_on, ..Default::default() }
}

#[test]
fn renewals_cost_nothing_and_a_long_failure_removes_the_instance() {
    let mut rig = Rig::new();
    rig.call(register()).unwrap();
    assert_eq!(rig.health(), Some(Health::Failing));
    for request in [set(true), set(true), register(), set(true)] {
        rig.call(request).unwrap();
        rig.run(7);
        assert_eq!((rig.health(), rig.saves, rig.questions), (Some(Health::Passing), 2, 1));
    }
    rig.has_leader = false;
    rig.run(200);
    rig.has_leader = true;
    rig.run(59);
    assert_eq!((rig.health(), rig.saves), (Some(Health::Failing), 3));
    rig.run(2);
    assert_eq!((rig.health(), rig.registrar.due(Some(&rig.agent))), (None, None));
}

#[test]
fn a_full_disk_refuses_changes_but_keeps_no_failed_instance_passing() {
    let mut rig = Rig::new();
    rig.call(register()).unwrap();
    rig.call(set(true)).unwrap();
    rig.disk = Err("full".into());
    for request in [AgentServiceRequest { action: action::DEREGISTER.into(), ..register() }, set(false)] {
        assert!(rig.call(request).unwrap_err().ends_with("full") && rig.registrar.fault().is_some());
    }
    assert_eq!(rig.health(), Some(Health::Failing));
    rig.disk = Ok(());
    rig.run(6);
    assert_eq!(
        (rig.registrar.fault(), rig.agent.checks().stored().next().map(Arc::as_ref)),
        (None, Some(&register().registration))
    );
}

#[test]
fn without_acls_only_local_callers_write() {
    let mut rig = Rig::new();
    rig.call(register()).unwrap();
    rig.source.is_loopback = false;
    for request in [register(), set(true)] {
        assert_eq!(rig.call(request), Err(with_status(403, NOT_LOCAL)));
    }
    rig.source.has_acls = true;
    assert!(rig.call(register()).is_err(), "a remote caller without a token was taken for the owner");
}

#[test]
fn an_oversized_token_is_not_stored() {
    let (mut rig, mut request) = (Rig::new(), register());
    request.query.auth_token = "x".repeat(1025);
    assert!(rig.call(request).unwrap_err().contains("a token has at most"));
    assert_eq!(rig.saves, 0);
}
