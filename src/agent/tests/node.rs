//! Tests of how the agent registers its node, takes it over and leaves it.

use super::*;

#[test]
fn a_lost_node_is_registered_again_with_its_secret_and_its_services() {
    let mut rig = Rig::new(NodeSetup { intro_token: Some(Token("introduction".into())), ..setup() });
    rig.run(seconds(100));
    rig.fail(HEARTBEAT, "node not found");
    let published = rig.published().len();
    rig.run(seconds(10));
    let tokens: Vec<String> = rig.registrations().into_iter().map(|sent| sent.write.auth_token).collect();
    assert_eq!(tokens, ["introduction", SECRET]);
    assert_eq!(rig.published().len(), published + 1);
}

#[test]
fn a_node_that_is_down_is_revived_only_after_its_health_is_current() {
    let mut rig = Rig::new(setup());
    rig.probe = None;
    rig.answers.extend([(REGISTER, ttl(Duration::ZERO)), ("Holdfast.ServicePublish", None)]);
    rig.run(seconds(5));
    assert_eq!((rig.healths(), rig.heartbeats().len()), (vec![Some(false)], 0));
    assert_eq!(rig.sent::<ServicePublishRequest>("Holdfast.ServicePublish")[0].stale, [0]);
    rig.answer(Channel::Services, Ok(ServicePublishResponse::default().to_bytes()));
    rig.run(Duration::ZERO);
    assert_eq!(rig.heartbeats().len(), 1);

    let mut rig = Rig::settled();
    rig.now += seconds(60);
    rig.run(Duration::ZERO);
    assert_eq!(rig.calls[0].0, REGISTER, "after a pause, the node may be down");
}

#[test]
fn a_new_address_is_registered_and_a_failed_lookup_keeps_the_old_one() {
    let mut rig = Rig::settled();
    rig.address = "";
    rig.agent.on_connected(rig.now);
    rig.run(seconds(20));
    assert_eq!((rig.registrations().len(), rig.conditions()), (0, vec![]));
    rig.address = "10.0.0.8";
    rig.run(seconds(5));
    assert_eq!((rig.registrations().len(), rig.published()[0].address.as_str()), (1, "10.0.0.8"));
}

#[test]
fn a_clone_publishes_nothing_and_never_takes_over() {
    let mut rig = Rig::new(setup());
    rig.fail(REGISTER, NODE_HELD);
    rig.fail(HEARTBEAT, NODE_HELD);
    let other = Claimant { boot_id: "other".into(), address: "10.0.0.9".into() };
    rig.answers.insert(ASK, Some(Ok(other.to_bytes())));
    rig.run(seconds(1));
    rig.fail(ASK, "No path to node");
    rig.run(seconds(600));
    assert_eq!((rig.conditions(), rig.registrations().len()), (vec!["node_cloned"], 1));
    assert_eq!((rig.published().len(), rig.has_session), (0, false));

    let mut holder = Rig::settled();
    for _ in 0..3 {
        holder.step(|agent, step| assert_eq!(agent.on_claim(step, &other).unwrap().boot_id, "boot"));
        holder.run(seconds(30));
    }
    assert_eq!((holder.conditions(), holder.log.len()), (vec!["node_cloned"], 1));
    holder.run(seconds(60));
    assert_eq!(holder.conditions(), [""; 0]);
}

#[test]
fn a_rebooted_machine_takes_over_from_a_silent_holder_but_not_during_an_outage() {
    for (error, takes_over) in [("No path to node", true), ("stream closed", true), ("No cluster leader", false)] {
        let mut rig = Rig::new(setup());
        rig.fail(REGISTER, NODE_HELD);
        rig.fail(ASK, error);
        rig.run(seconds(3));
        assert!(rig.registrations().iter().all(|sent| !sent.agent.takes_over), "{error}");
        rig.run(seconds(8));
        assert_eq!(rig.registrations().pop().unwrap().agent.takes_over, takes_over, "{error}");
        assert_eq!(rig.conditions(), ["node_not_registered"]);
    }
}

#[test]
fn only_a_repeated_loss_of_the_node_delays_its_takeover() {
    /// Gives the node to a silent holder, as a restore does, and returns the seconds until the agent takes it over.
    fn lose(rig: &mut Rig) -> u64 {
        rig.fail(REGISTER, NODE_HELD);
        rig.fail(HEARTBEAT, NODE_HELD);
        rig.fail(ASK, "No path to node");
        rig.calls.clear();
        let mut waited = 0;
        while !rig.registrations().iter().any(|sent| sent.agent.takes_over) && waited < 600 {
            rig.run(seconds(1));
            waited += 1;
        }
        rig.answers.extend([(REGISTER, ttl(seconds(12))), (HEARTBEAT, ttl(seconds(12)))]);
        rig.run(seconds(30));
        assert!(rig.agent.is_holder());
        waited
    }
    let mut rig = Rig::new(setup());
    let [at_boot, first, second] = [(); 3].map(|()| lose(&mut rig));
    assert!(at_boot < 25 && first < 25 && second >= 40, "{at_boot} {first} {second}");
    rig.run(seconds(3 * 3600));
    assert!(lose(&mut rig) < 25);
}

#[test]
fn only_a_process_without_a_successor_says_that_it_leaves() {
    for leaves in [false, true] {
        let Rig { agent, mut rng, now, .. } = Rig::settled();
        let mut step = Step { now, wall: WallTime::default(), rng: &mut rng, actions: Vec::new() };
        assert_eq!(agent.stop(&mut step, leaves).due(), None);
        let is_leaving = |action: &Action| matches!(action, Action::Call { body, .. } if NodeUpdateStatusRequest::from_bytes(body).unwrap().agent.leaving);
        assert_eq!(step.actions.iter().map(is_leaving).collect::<Vec<_>>(), vec![true; usize::from(leaves)]);
    }
}
