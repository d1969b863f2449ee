//! Tests of publications in parts, against the servers' own handlers.

use super::*;
use crate::agent::checks::Shown;
use crate::api::outcome::{Outcome, ReplyResult, Resolved};
use crate::api::{self, Caller, Ctx};
use crate::base::id::{Index, Term};
use crate::base::service::{CheckDefinition, CheckKind, SERVICES_PER_NODE_MAX};
use crate::state::State;
use crate::wire::entry::{Command, Entry};

/// A server that answers publications.
pub(super) struct Server {
    state: State,
    ctx: Ctx,
    /// The largest number of instances that an entry has written or removed.
    largest_entry: usize,
}

impl Server {
    fn write(&mut self, command: Command) -> Resolved {
        if let Command::ServicesUpdate(update) | Command::ServicesCheck { update, .. } = &command {
            self.largest_entry = self.largest_entry.max(update.put.len());
            assert!(update.put.is_empty() || update.remove.len() <= 256);
        }
        let index = Index(self.state.index().0 + 1);
        let applied = self.state.apply(index, Term(1), &Entry { time_unix_nanos: 1, session: None, command });
        Resolved { index, result: applied.result }
    }

    pub(super) fn call(&mut self, method: &str, body: &[u8]) -> Result<Vec<u8>, String> {
        let caller = Caller::at("127.0.0.1:1".parse().unwrap());
        let mut outcome = api::run_call(api::method(method).unwrap(), body, 0, &caller, false, &self.state, &self.ctx);
        if let Outcome::Propose { command, finish } = outcome {
            outcome = api::finish(&finish, &self.write(command), &self.state, &self.ctx);
        }
        let Outcome::Reply(reply) = outcome else { panic!("no reply") };
        match reply.result {
            ReplyResult::Body(body) => Ok(body.to_vec()),
            ReplyResult::Error(text) | ReplyResult::BadArguments(text) => Err(text),
        }
    }
}

fn instance(nth: usize, port: u16) -> Arc<Definition> {
    let ttl = CheckDefinition { id: format!("c{nth}"), ..CheckDefinition::new(CheckKind::Ttl(seconds(1_000_000))) };
    let program = Program { id: format!("i{nth}"), has_default_token: Some(false), ..Program::default() };
    let (namespace, name) = ("default".into(), format!("s{}", nth % 7));
    Arc::new(Definition {
        source: Source::Program(program),
        namespace,
        name,
        port,
        checks: vec![ttl],
        ..Default::default()
    })
}

fn new_agent() -> Agent {
    let host = HostSettings { datacenter: "dc1".into(), ..HostSettings::default() };
    Agent::new(Instant::ZERO, host, Arc::new(setup()), Checks::default())
}

impl Rig {
    fn with_server() -> Rig {
        let mut rig = Rig { agent: new_agent(), ..Rig::new(setup()) };
        rig.run(Duration::ZERO);
        let ctx = api::tests::World::new().ctx;
        let mut server = Server { state: State::new(), ctx, largest_entry: 0 };
        server.write(Command::NodeRegister { node: rig.registrations().remove(0).node.raw });
        rig.server = Some(server);
        rig.answers.insert(HEARTBEAT, None);
        rig.run(seconds(100));
        rig
    }

    fn register(&mut self, all: &[Arc<Definition>]) {
        self.step(|agent, step| {
            agent.change_checks(step.now, |checks| {
                checks.register(step, all, &[]);
                true
            });
        });
    }

    fn set(&mut self, nth: usize, status: CheckStatus) {
        self.step(|agent, step| {
            _ = agent.change_checks(step.now, |it| it.set_ttl(step, &format!("c{nth}"), status, ""))
        });
    }

    /// Lets the agent publish, and returns the number of instances in each publication.
    fn publish(&mut self) -> Vec<usize> {
        self.calls.clear();
        self.run(Duration::from_millis(500));
        let sent = self
            .calls
            .iter()
            .filter(|(method, _)| ["Holdfast.ServicePublish", "Holdfast.ServicePublishPart"].contains(method));
        let sent = sent.map(|(_, body)| ServicePublishRequest::from_bytes(body).unwrap());
        sent.map(|one| one.services.len() + one.registered.len()).collect()
    }

    fn stored(&mut self) -> &mut Server {
        self.server.as_mut().unwrap()
    }

    #[track_caller]
    fn assert_published(&mut self) {
        let checks = self.agent.checks();
        let own = checks.instances().iter().map(|one| {
            let passes = checks.records(one, Shown::Published).all(|it| it.status == Some(CheckStatus::Passing));
            (self.agent.consul_id(&one.definition), (one.definition.port, passes))
        });
        let own = BTreeMap::from_iter(own);
        let state = &self.stored().state;
        let stored = state.instances_on("node").map(|it| (it.consul_id().to_owned(), (it.spec.port, it.is_listed())));
        assert_eq!((BTreeMap::from_iter(stored), state.instance_count_on("node")), (own.clone(), own.len()));
        assert!(self.agent.is_published());
    }
}

#[test]
fn a_full_node_is_published_in_small_entries_and_a_change_carries_only_its_instance() {
    let mut rig = Rig::with_server();
    let mut all: Vec<_> = (1..SERVICES_PER_NODE_MAX).map(|nth| instance(nth, 80)).collect();
    rig.register(&all);
    rig.run(seconds(3));
    rig.assert_published();
    rig.set(9, CheckStatus::Passing);
    assert_eq!(rig.publish(), [1]);
    all.remove(3);
    all[5] = instance(7, 81);
    rig.register(&all);
    assert_eq!(rig.publish(), [1]);
    rig.assert_published();
    // After a restart without its file, the agent removes all at once.
    rig.agent = new_agent();
    rig.run(seconds(1));
    rig.assert_published();
    assert_eq!(rig.stored().largest_entry, 256);
}

#[test]
fn random_changes_reach_the_servers_whatever_else_writes_there() {
    for (seed, count) in (0..).zip([3, 40, 260]) {
        let (mut rig, mut rng) = (Rig::with_server(), Rng::from_seed(seed));
        let mut all: Vec<_> = (0..count).map(|nth| instance(nth, 80)).collect();
        rig.register(&all);
        for _ in 0..40 {
            let nth = rng.below(count as u64 + 5) as usize;
            let at = all.iter().position(|one| one.registered_id() == Some(&format!("i{nth}")));
            match (rng.below(8), at) {
                (0, Some(at)) => _ = all.remove(at),
                (1, Some(at)) => all[at] = instance(nth, rng.below(3) as u16),
                (2, Some(at)) => all.swap(0, at),
                (3, _) => {
                    let name = rig.stored().state.instances_on("node").nth(nth).map(|it| it.spec.name.clone());
                    name.into_iter().for_each(|name| _ = rig.stored().write(Command::ServiceDelete(name)));
                }
                (_, Some(_)) => {
                    rig.set(nth, if rng.chance(1, 2) { CheckStatus::Passing } else { CheckStatus::Critical })
                }
                (_, None) => all.push(instance(nth, 80)),
            }
            rig.register(&all);
            if rng.chance(1, 2) {
                rig.publish();
                rig.assert_published();
            }
        }
    }
}
