//! Tests of the leader's verdicts on silent agents, together with the state that they change.

mod mass;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{LivenessWatch, condition};
use crate::api::outcome::Ping;
use crate::base::id::{Index, Term};
use crate::base::time::{Instant, WallTime};
use crate::consensus::Resolution;
use crate::server::tasks::{TaskAction, TaskActions, TaskContext};
use crate::state::events::{Payload, SERVICE_DEREGISTRATION};
use crate::state::node::NodeStatus;
use crate::state::service::{Instance, instance_key};
use crate::state::{ApplyResult, State, snapshot};
use crate::wire::body::node_agent::PINGS;
use crate::wire::body::node_call::NodeHead;
use crate::wire::entry::service::{InstanceName, InstanceSpec, ServicesUpdate};
use crate::wire::entry::{Command, Entry};
use crate::wire::msgpack::{Msg, Raw};

const KEEP_FOR: Duration = Duration::from_secs(200);

/// A leader with agents that are named by letters. Each has one instance, and pings at its own tenth of a second.
struct Fleet {
    watch: LivenessWatch,
    state: State,
    tenths: u64,
    /// The agents whose pings arrive.
    heard: BTreeSet<char>,
    /// The fields that all pings share.
    ping: Ping,
    serves: bool,
    /// Whether the log gets `LivenessSetAny`, as from an earlier release, in place of the proposed command.
    is_replay: bool,
    /// The agents that send only heartbeats, each with the tenth of its last one.
    pingless: BTreeMap<char, u64>,
    /// The agents whose instance has left the list, in order.
    unlisted: String,
    /// The ModifyIndex of each instance that a subscriber knows from the events, by key.
    subscribed: BTreeMap<String, u64>,
}

impl Fleet {
    /// Starts an agent for each instance, which is written as its service and tags.
    fn of(instances: &[&str]) -> Fleet {
        let mut fleet = Fleet {
            watch: LivenessWatch::new(Duration::from_secs(4), KEEP_FOR),
            state: State::new(),
            tenths: 0,
            heard: BTreeSet::new(),
            ping: Ping { may_list: true, ..Ping::default() },
            serves: true,
            is_replay: false,
            pingless: BTreeMap::new(),
            unlisted: String::new(),
            subscribed: BTreeMap::new(),
        };
        fleet.with_watch(LivenessWatch::begin);
        for (agent, instance) in ('a'..).zip(instances) {
            fleet.register(agent, PINGS);
            fleet.publish(agent, instance, None);
        }
        fleet.run(5.0);
        fleet
    }

    fn now(&self) -> Instant {
        Instant::ZERO + Duration::from_millis(100 * self.tenths)
    }

    fn date(&self) -> i64 {
        self.tenths as i64 * 100_000_000
    }

    fn with_watch<R>(&mut self, work: impl FnOnce(&mut LivenessWatch, &TaskContext<'_>) -> R) -> R {
        let at = TaskContext {
            has_leader: true,
            now: self.now(),
            wall: WallTime::from_unix_nanos(self.date()),
            read_until: self.now(),
            state: &self.state,
            is_leader: true,
            is_ready: true,
            watches_agents: self.serves,
            has_acl: false,
            may_reencrypt: false,
            keeps_recovery_key: false,
            retention: None,
        };
        work(&mut self.watch, &at)
    }

    /// Applies a command, and checks that a server which has just read a snapshot does the same, and that the events
    /// lead to the results of the plain lookups.
    fn apply(&mut self, command: Command) {
        let command = match command {
            Command::LivenessSetUnconfirmed { updates } if self.is_replay => Command::LivenessSetAny { updates },
            command => command,
        };
        let entry = Entry { time_unix_nanos: self.date(), session: None, command };
        let index = Index(self.state.index().0 + 1);
        let mut restarted = snapshot::read(&snapshot::write(&self.state).flatten().collect::<Vec<u8>>()).unwrap();
        let applied = self.state.apply(index, Term(1), &entry);
        assert!(!applied.result.is_refusal(), "{applied:?}");
        assert_eq!(restarted.apply(index, Term(1), &entry), applied);
        assert_eq!(restarted, self.state);
        self.state.check_service_invariants();
        let ends = applied.events.iter().filter(|event| event.kind == SERVICE_DEREGISTRATION);
        self.unlisted.extend(ends.map(|event| &*event.key));
        for event in &applied.events {
            let Payload::Service(instance) = &event.payload else { continue };
            if event.kind == SERVICE_DEREGISTRATION {
                self.subscribed.remove(&instance_key(&instance.spec.name));
            } else {
                self.subscribed.insert(instance_key(&instance.spec.name), instance.modify_index);
            }
        }
        let results = self.plain_results().map(|instance| (instance_key(&instance.spec.name), instance.modify_index));
        assert_eq!(self.subscribed, results.collect::<BTreeMap<_, _>>());
    }

    fn plain_results(&self) -> impl Iterator<Item = &Instance> {
        self.state.instances_from("").map(|it| &**it).filter(|it| it.is_listed() || self.state.stands_in(it))
    }

    fn register(&mut self, agent: char, attribute: &str) {
        let (id, attributes) = (agent.to_string(), BTreeMap::from([(attribute.to_owned(), "true".to_owned())]));
        let node = NodeHead {
            secret_id: id.clone(),
            name: id.clone(),
            datacenter: "dc1".into(),
            id,
            attributes,
            status: "ready".into(),
            ..NodeHead::default()
        };
        self.apply(Command::NodeRegister { node: Raw(node.to_shared()) });
        self.heard.insert(agent);
    }

    fn publish(&mut self, agent: char, instance: &str, failure: Option<&str>) {
        self.publish_at(agent, (agent, 80), instance, failure);
    }

    /// Publishes an instance at the address of the machine `host`.
    fn publish_at(&mut self, agent: char, (host, port): (char, u16), instance: &str, failure: Option<&str>) {
        let node = self.state.node(&agent.to_string()).unwrap();
        let mut words = instance.split(' ').map(Into::into);
        let name = InstanceName { namespace: "default".into(), service: words.next().unwrap(), id: node.id.clone() };
        self.apply(Command::ServicesUpdate(ServicesUpdate {
            node_id: node.id.clone(),
            node_index: node.create_index,
            revision: self.state.services_revision(&node.id),
            put: vec![InstanceSpec {
                name,
                tags: words.collect(),
                failure: failure.map(Into::into),
                address: format!("192.0.2.{}", u32::from(host)).into(),
                port,
            }],
            remove: Vec::new(),
        }));
    }

    fn set_status(&mut self, agent: char, status: NodeStatus) {
        self.apply(Command::NodeUpdateStatus {
            node_id: agent.to_string(),
            status: status.as_str().to_owned(),
            event: None,
            updated_at: 0,
            identity_signing_key_id: String::new(),
            expected_modify_index: None,
        });
    }

    /// Replaces these agents with ones that send only heartbeats.
    fn downgrade(&mut self, agents: &str) {
        for agent in agents.chars() {
            self.register(agent, "another attribute");
            self.watch.forget(&agent.to_string());
            self.pingless.insert(agent, self.tenths);
        }
        self.run(21.0);
    }

    /// Sends the heartbeats that are due, with TTLs from 10 to 20 s, and marks a node down 10 s after its TTL.
    fn beat(&mut self) {
        for (agent, last) in self.pingless.clone() {
            let (ttl, id) = (100 + u64::from(agent) * 73 % 100, agent.to_string());
            let is_down = self.state.node(&id).unwrap().status == NodeStatus::Down;
            if self.heard.contains(&agent) && self.tenths >= last + ttl {
                if is_down {
                    self.set_status(agent, NodeStatus::Ready);
                }
                self.pingless.insert(agent, self.tenths);
                let (ttl, index) = (Duration::from_millis(100 * ttl), self.state.api_index().0);
                self.watch.on_heartbeat(self.now(), &id.into(), ttl, index);
            } else if !is_down && self.tenths >= last + ttl + 100 && !self.with_watch(|it, at| it.delays_down(at, &id))
            {
                self.set_status(agent, NodeStatus::Down);
            }
        }
    }

    /// Lets time pass, and returns the agents whose instance is listed or unconfirmed then.
    fn run(&mut self, seconds: f64) -> String {
        for _ in 0..(seconds * 10.0).round() as u64 {
            self.tenths += 1;
            let (now, index, phase) = (self.now(), self.state.api_index().0, self.tenths % 10);
            self.beat();
            let pinging = self.heard.iter().filter(|agent| !self.pingless.contains_key(agent));
            for agent in pinging.filter(|agent| self.serves && u64::from(**agent) * 3 % 10 == phase) {
                self.watch.on_ping(now, &Ping { node_id: agent.to_string().into(), index, ..self.ping.clone() });
            }
            let mut actions = TaskActions::new();
            self.with_watch(|watch, at| watch.on_due(at, &mut actions));
            if let Some(TaskAction::Propose(command, _)) = actions.pop_front() {
                self.apply(command);
                let resolution = Resolution::Applied { index: self.state.index(), result: ApplyResult::Done };
                self.watch.on_settled(&resolution, &mut actions);
            }
        }
        let listed = self.state.instances_from("").filter(|instance| instance.may_be_returned());
        listed.map(|instance| &*instance.node.id).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Like [`Fleet::run`], while only these agents are heard.
    fn hear(&mut self, agents: &str, seconds: f64) -> String {
        self.heard = agents.chars().collect();
        self.run(seconds)
    }

    /// Replaces the leader with a follower, or with a process that has just started.
    fn elect(&mut self, was_follower: bool) {
        self.watch = LivenessWatch::new(Duration::from_secs(4), KEEP_FOR);
        self.with_watch(|watch, at| {
            watch.clock.on_leader(at.now, was_follower);
            watch.begin(at);
        });
    }

    fn is_degraded(&self) -> bool {
        condition(&self.state).is_some()
    }
}

#[test]
fn a_silent_agent_is_unlisted_within_five_seconds_and_an_idle_fleet_writes_nothing() {
    let mut fleet = Fleet::of(&["web", "web", "db"]);
    let index = fleet.state.index();
    assert_eq!((fleet.run(600.0), fleet.state.index()), ("abc".into(), index));
    assert_eq!(fleet.hear("ab", 3.0), "abc");
    assert_eq!((fleet.run(1.4), fleet.is_degraded()), ("ab".into(), false));
    assert_eq!(fleet.state.node("c").unwrap().status, NodeStatus::Ready);
    fleet.ping.may_list = false;
    assert_eq!(fleet.hear("abc", 10.0), "ab", "its stored health may be out of date");
    fleet.ping.may_list = true;
    assert_eq!(fleet.run(1.4), "abc");
}

#[test]
fn silence_counts_only_while_a_leader_serves() {
    let mut fleet = Fleet::of(&["web"; 4]);
    fleet.hear("abc", 2.0);
    fleet.elect(true);
    assert_eq!([fleet.run(3.9), fleet.run(0.6)], ["abcd", "abc"]);
    fleet.serves = false;
    assert_eq!(fleet.hear("ab", 40.0), "abc");
    fleet.serves = true;
    assert_eq!([fleet.run(23.0), fleet.run(2.0)], ["abc", "ab"], "agents need time to connect again");
    fleet.elect(false);
    assert_eq!([fleet.hear("a", 23.0), fleet.run(2.0)], ["ab", "a"]);
}

#[test]
fn nobody_is_unlisted_while_late_pings_keep_arriving() {
    let mut fleet = Fleet::of(&["web"; 8]);
    for (agents, seconds) in [("", 2.0), ("abc", 1.5), ("abcdef", 1.5), ("abcdefg", 1.0)] {
        fleet.hear(agents, seconds);
    }
    fleet.run(3.0);
    assert_eq!(fleet.unlisted, "h");
}

#[test]
fn a_slow_link_gets_its_slack_from_the_next_leader_too() {
    let mut fleet = Fleet::of(&["web"]);
    fleet.ping.slack = Duration::from_secs(20);
    fleet.run(2.0);
    assert_eq!(fleet.hear("", 20.0), "a");
    fleet.elect(true);
    assert_eq!([fleet.run(35.0), fleet.run(2.0)], ["a", ""]);
    fleet.ping.slack = Duration::ZERO;
    fleet.hear("a", 302.0);
    fleet.elect(true);
    assert_eq!(fleet.hear("", 4.5), "");
}

#[test]
fn stops_failed_checks_and_separate_deaths_always_count() {
    let mut fleet = Fleet::of(&["web"; 4]);
    fleet.publish('a', "web", Some("refused"));
    fleet.with_watch(|watch, at| watch.on_leaving(at.now, "b"));
    assert_eq!(fleet.hear("", 4.5), "cd");
    fleet.publish('c', "web", Some("refused"));
    assert_eq!(fleet.run(0.0), "d");

    let mut fleet = Fleet::of(&["web"; 2]);
    assert_eq!([fleet.hear("a", 5.0), fleet.hear("", 5.0)], ["a", ""]);
    assert!(!fleet.is_degraded());
}

#[test]
fn a_node_is_marked_down_only_after_the_verdict_on_its_pings() {
    let mut fleet = Fleet::of(&["web"]);
    fleet.watch.unlist_after = Duration::from_secs(90);
    fleet.hear("", 30.0);
    assert!(fleet.with_watch(|watch, at| watch.delays_down(at, "a") && !watch.delays_down(at, "of Nomad")));
    assert_eq!(fleet.run(0.5), "");
    assert!(!fleet.with_watch(|watch, at| watch.delays_down(at, "a")));
}

#[test]
fn a_downgraded_agent_is_listed_without_pings() {
    let mut fleet = Fleet::of(&["web"]);
    assert_eq!(fleet.hear("", 5.0), "");
    fleet.register('a', "another attribute");
    assert_eq!((fleet.hear("", 60.0), fleet.state.agents().len()), ("a".into(), 0));
}

#[test]
fn pings_do_not_keep_up_the_node_of_an_agent_that_never_publishes() {
    let mut fleet = Fleet::of(&["web"]);
    fleet.ping.may_list = false;
    fleet.run(121.0);
    assert!(!fleet.with_watch(|watch, at| watch.delays_down(at, "a")));
}

#[test]
fn a_single_agent_without_pings_goes_with_its_heartbeat() {
    for start in 0..20 {
        let mut fleet = Fleet::of(&["one", "two", "web"]);
        fleet.downgrade("abc");
        fleet.run(f64::from(start));
        assert_eq!([fleet.hear("bc", 9.0), fleet.run(26.0)], ["abc", "bc"]);
        assert!(!fleet.is_degraded());
        assert_eq!(fleet.hear("abc", 0.5), "abc");
    }
}

#[test]
fn two_deaths_among_agents_without_pings_are_no_mass_silence() {
    for start in 0..20 {
        let mut fleet = Fleet::of(&["web"; 7]);
        fleet.downgrade("cdefg");
        fleet.run(f64::from(start));
        assert_eq!((&*fleet.hear("cdefg", 25.0), fleet.is_degraded()), ("cdefg", false), "{start}");
    }
}
