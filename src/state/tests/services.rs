//! Tests of the instances of services: listing, the effects of node commands, snapshots and restores.

use proptest::prelude::*;

use super::acl::{namespace, remove_namespaces};
use super::operators::bytes;
use super::*;
use crate::state::section::tag;
use crate::state::service::{Scope, Status};
use crate::state::snapshot::read;
use crate::wire::entry::liveness::{Contact, LivenessUpdate};
use crate::wire::entry::service::{InstanceName, InstanceSpec, ServicesUpdate};

const UP: &str = "ServiceRegistration";
const GONE: &str = "ServiceDeregistration";

/// Returns the name of an instance of `web`.
fn name(id: &str) -> InstanceName {
    InstanceName { namespace: "default".into(), service: "web".into(), id: id.into() }
}

fn spec(id: &str, failure: Option<&str>) -> InstanceSpec {
    let tags = vec!["common".into(), id.into()];
    InstanceSpec { address: "192.0.2.1".into(), port: 80, tags, failure: failure.map(Into::into), name: name(id) }
}

fn start_drain(id: &str) -> Command {
    drain(id, Some(DrainStrategy::default()), false)
}

fn service_events(applied: &Applied) -> Vec<(&'static str, &str)> {
    applied.events.iter().filter(|event| event.topic == "Service").map(|event| (event.kind, &*event.key)).collect()
}

impl World {
    /// With the ready nodes `a` and `b`.
    fn with_two_nodes() -> World {
        World::of(["a", "b"].map(|id| sent(id).status("ready").command()))
    }

    fn update(&self, node_id: &str, put: Vec<InstanceSpec>, remove: &[&str]) -> Command {
        Command::ServicesUpdate(ServicesUpdate {
            node_id: node_id.into(),
            node_index: self.state.node(node_id).map_or(0, |node| node.create_index),
            revision: self.state.services_revision(node_id),
            put,
            remove: remove.iter().map(|id| name(id)).collect(),
        })
    }

    fn publish(&mut self, node_id: &str, put: Vec<InstanceSpec>) -> Applied {
        self.apply(self.update(node_id, put, &[]))
    }

    fn status_of(&self, id: &str) -> Status {
        self.state.instance(&name(id)).unwrap().status()
    }
}

#[test]
fn a_state_from_a_snapshot_knows_of_the_last_event_of_a_service() {
    let mut world = World::with_two_nodes();
    for (put, remove) in [(vec![spec("1", None)], &[][..]), (Vec::new(), &["1"])] {
        assert_eq!(world.apply(world.update("a", put, remove)).events.len(), 1);
        assert_eq!(read(&bytes(&world.state)).unwrap().events_index(), world.state.api_index());
    }
}

#[test]
fn a_nodes_status_flips_the_listing_in_the_same_entry() {
    let mut world = World::with_two_nodes();
    let applied = world.publish("a", vec![spec("1", None), spec("2", Some("refused"))]);
    assert_eq!(service_events(&applied), [(UP, "1")]);
    let event = &applied.events[0];
    assert_eq!((&*event.namespace, &event.filter_keys), ("default", &vec![Arc::from(""), Arc::from("web")]));
    let payload: serde_json::Value = serde_json::from_str(&event.payload.json()).unwrap();
    assert_eq!((&payload["Service"]["Port"], &payload["Service"]["Datacenter"]), (&80.into(), &"dc1".into()));

    let applied = world.apply(heartbeat("a", "down"));
    assert_eq!(service_events(&applied), [(GONE, "1")]);
    assert!(applied.touched.keys.contains(&Scope::listed("default", "web").watch_key()));
    assert_eq!((world.status_of("1"), world.status_of("2")), (Status::NodeDown, Status::NodeDown));
    assert_eq!(world.state.instance(&name("1")).unwrap().since, time_at(4));

    assert_eq!(service_events(&world.apply(heartbeat("a", "ready"))), [(UP, "1")]);
    assert_eq!((world.status_of("1"), world.status_of("2")), (Status::Passing, Status::Failing));
    for unrelated in [emit("a", &["hot"]), sent("a").command(), heartbeat("b", "down"), eligibility("a", "ineligible")]
    {
        assert!(service_events(&world.apply(unrelated)).is_empty());
        assert_eq!(world.state.services_index(), Index(5));
    }
    assert_eq!(service_events(&world.apply(deregister(&["a", "b"]))), [(GONE, "1")]);
    assert_eq!(world.state.instances_from("").count(), 0);
}

#[test]
fn a_change_wakes_only_the_watchers_of_its_service_and_of_the_lists() {
    let mut world = World::with_two_nodes();
    let db = InstanceSpec { name: InstanceName { service: "db".into(), ..name("db") }, ..spec("db", None) };
    world.publish("a", vec![db]);
    let scopes = [("default", "web"), ("*", "web"), ("default", ""), ("*", ""), ("default", "db"), ("shop", "")];
    for (failure, count) in [(Some("refused"), 0), (Some("timed out"), 0), (None, 4), (Some("refused"), 4)] {
        let keys = world.publish("a", vec![spec("1", failure)]).touched.keys;
        for (nth, (namespace, service)) in scopes.into_iter().enumerate() {
            assert_eq!(keys.contains(&Scope::listed(namespace, service).watch_key()), nth < count);
            assert_eq!(keys.contains(&Scope::all(namespace, service).watch_key()), nth < 4);
        }
    }
}

#[test]
fn a_drained_node_stays_out_until_it_is_eligible() {
    let mut world = World::with_two_nodes();
    world.publish("a", vec![spec("1", None)]);
    assert_eq!(service_events(&world.apply(start_drain("a"))), [(GONE, "1")]);
    for command in [complete("a"), sent("a").command(), drain("a", None, false), emit("a", &["x"; 10])] {
        world.apply(command);
        world.state = read(&bytes(&world.state)).unwrap();
        assert_eq!(world.status_of("1"), Status::Draining);
    }
    assert_eq!(service_events(&world.apply(eligibility("a", "eligible"))), [(UP, "1")]);
    for command in [eligibility("a", "ineligible"), emit("a", &["x"; 10])] {
        world.apply(command);
        world.state = read(&bytes(&world.state)).unwrap();
        assert_eq!(world.status_of("1"), Status::Passing);
    }
}

#[test]
fn a_drain_before_the_first_instance_counts() {
    let mut world = World::with_two_nodes();
    for id in ["a", "b"] {
        world.apply(start_drain(id));
        world.apply(complete(id));
    }
    world.apply(eligibility("b", "eligible"));
    world.apply(eligibility("b", "ineligible"));
    assert_eq!((world.state.services_index(), world.state.newest_command()), (Index(0), 0));
    world.publish("a", vec![spec("1", None)]);
    world.publish("b", vec![spec("2", None)]);
    assert_eq!((world.status_of("1"), world.status_of("2")), (Status::Draining, Status::Passing));
}

#[test]
fn a_difference_for_another_set_or_node_is_refused() {
    let mut world = World::with_two_nodes();
    let [first, second] = ["1", "2"].map(|id| world.update("a", vec![spec(id, None)], &[]));
    world.apply(first.clone());
    assert!(world.refuse(second).contains("changed meanwhile"));
    assert!(world.refuse(world.update("b", vec![spec("1", None)], &[])).contains("changed meanwhile"));
    assert!(world.refuse(world.update("b", Vec::new(), &["1"])).contains("changed meanwhile"));
    world.apply(deregister(&["a"]));
    world.apply(sent("a").command());
    assert_eq!(world.refuse(first), "node not found");
    assert_eq!(world.refuse(Command::ServiceDelete(name("1"))), "service registration not found");
}

#[test]
fn no_instance_is_without_its_namespace() {
    let mut world = World::with_two_nodes();
    let in_shop = InstanceName { namespace: "shop".into(), ..name("1") };
    let update = world.update("a", vec![InstanceSpec { name: in_shop.clone(), ..spec("1", Some("refused")) }], &[]);
    assert!(world.refuse(update.clone()).contains("changed meanwhile"));
    world.apply(namespace("shop"));
    world.apply(update);
    assert_eq!(world.refuse(remove_namespaces(&["shop"])), "namespace \"shop\" has services associated with it");
    world.apply(Command::ServiceDelete(in_shop));
    assert_eq!(world.apply(remove_namespaces(&["shop"])).result, ApplyResult::Done);
}

#[test]
fn a_restore_raises_the_index_and_changes_every_scope() {
    let mut world = World::with_two_nodes();
    let empty = world.state.clone();
    world.publish("a", vec![spec("1", None), spec("2", None)]);
    let saved = world.state.clone();
    world.publish("a", vec![spec("2", Some("refused"))]);
    let outdated = world.update("a", vec![spec("3", None)], &[]);
    world.restore(&saved, 1000);
    let modified = |id| world.state.instance(&name(id)).unwrap().modify_index;
    assert_eq!((modified("1"), modified("2"), world.status_of("2")), (3, 1000, Status::Passing));
    assert!(world.refuse(outdated).contains("changed meanwhile"));

    world.restore(&empty, 2000);
    assert_eq!((world.state.services_index(), world.state.instances_from("").count()), (Index(2000), 0));
    let scope = Scope::listed("default", "web");
    assert!(world.state.services_changed(&scope, Index(1999)) && !world.state.services_changed(&scope, Index(2000)));
}

#[test]
fn unconfirmed_instance_survives_a_restore_and_still_yields_its_address() {
    let mut world = World::with_two_nodes();
    world.publish("a", vec![spec("1", None), InstanceSpec { port: 81, ..spec("2", None) }]);
    let (node_index, keep) = (world.state.node("a").unwrap().create_index, vec![name("1"), name("2")]);
    let (node_id, contact) = ("a".into(), Contact::MassSilent);
    let update = LivenessUpdate { node_id, node_index, contact, slack_secs: 0, keep, heard_index: 3 };
    world.apply(Command::LivenessSetUnconfirmed { updates: vec![update] });
    for tag in [tag::UNCONFIRMED, tag::SERVICES] {
        assert!(world.state.check_verdicts(tag).iter().any(|error| error.contains("unconfirmed")), "{tag}");
    }
    let saved = world.state.clone();
    world.apply(deregister(&["a"]));
    world.restore(&saved, 1000);
    let unconfirmed = |world: &World| ["1", "2"].map(|id| world.state.instance(&name(id)).unwrap().is_unconfirmed());
    assert_eq!((unconfirmed(&world), world.state.instance_count(Status::Passing)), ([true, true], 2));
    let applied = world.publish("b", vec![spec("3", Some("no result yet"))]);
    assert_eq!((unconfirmed(&world), service_events(&applied)), ([false, true], vec![(GONE, "1")]));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    // `World::apply` checks the counts and indexes after each entry.
    #[test]
    fn events_describe_the_listing_and_snapshots_lose_nothing(steps in prop::collection::vec((0..10u8, 0..6u8), 0..40)) {
        let (mut world, mut listed) = (World::with_two_nodes(), std::collections::BTreeSet::new());
        for (action, nth) in steps {
            let (node, id) = (["a", "b"][usize::from(nth % 2)], nth.to_string());
            let command = match action {
                0 | 1 => world.update(node, vec![spec(&id, None)], &[]),
                2 => world.update(node, vec![spec(&id, Some("refused"))], &[]),
                3 => world.update(node, Vec::new(), &[&id]),
                4 => Command::ServiceDelete(name(&id)),
                5 => heartbeat(node, if nth < 4 { "ready" } else { "down" }),
                6 if nth < 2 => start_drain(node),
                6 => complete(node),
                7 => eligibility(node, if nth < 4 { "eligible" } else { "ineligible" }),
                8 if nth < 2 => deregister(&[node]),
                _ => sent(node).status("ready").with("Datacenter", format!("dc{nth}")).command(),
            };
            let mut restarted = World { state: read(&bytes(&world.state)).unwrap() };
            let applied = world.apply(command.clone());
            prop_assert_eq!(&restarted.apply(command), &applied);
            prop_assert_eq!(&restarted.state, &world.state);
            for (kind, id) in service_events(&applied) {
                if kind == UP {
                    listed.insert(id.to_owned());
                } else {
                    prop_assert!(listed.remove(id));
                }
            }
            world.state.check_summary();
            let stored = world.state.instances_from("").filter(|instance| instance.is_listed());
            prop_assert!(stored.map(|instance| &*instance.spec.name.id).eq(listed.iter().map(String::as_str)));
        }
    }
}
