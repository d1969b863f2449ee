//! Tests of the changes that arrive while the agent cannot write its files.

use super::*;

/// Returns an agent with a passing instance, whose saves then end in `error`.
fn failing_with(error: SaveError) -> Rig {
    let mut rig = Rig::new();
    rig.call(register()).and_then(|_| rig.call(set(true))).unwrap();
    Rig { disk: Err(error), ..rig }
}

fn full() -> Rig {
    failing_with(SaveError::Failed("full".into()))
}

fn registered(rig: &Rig) -> Vec<Registration> {
    rig.agent.checks().registered().filter_map(|one| registration_of(one)).collect()
}

#[test]
fn a_change_that_registers_nothing_takes_effect_and_is_saved_later() {
    let remove_check = request(AgentCall::RemoveCheck, "c");
    let has_effect: [fn(&[Registration]) -> bool; _] = [
        |all| all.is_empty(),
        |all| all[0].checks.is_empty(),
        |all| !all[0].checks[0].is_passing,
        |all| all[0].maintenance.is_some(),
        |all| all[0].id.is_empty() && all[0].maintenance.is_some(),
    ];
    let requests = [deregister(), remove_check, set(false), maintain("v", true), maintain("", true)];
    for (nth, (request, has_effect)) in requests.into_iter().zip(has_effect).enumerate() {
        let mut rig = full();
        rig.call(request).unwrap();
        assert!(has_effect(&registered(&rig)) && rig.changes.fault().is_some(), "{nth}");
        rig.disk = Ok(());
        rig.run(6);
        let saved = Vec::from_iter(rig.file.0.services.iter().map(|one| Registration::clone(one)));
        assert!(has_effect(&saved) && rig.changes.fault().is_none(), "{nth}");
    }
}

#[test]
fn a_registration_fails_without_the_removal_that_is_saved_with_it() {
    let mut rig = full();
    let new = register_as(Registration { id: "new".into(), name: "vault".into(), ..Default::default() });
    for (id, request) in [(CallId(1), new), (CallId(2), deregister())] {
        rig.changes.on_call(rig.now, id, request, rig.peer);
    }
    rig.run(1);
    while let Some((id, CallStep::Ask(asked))) = rig.changes.poll_step() {
        rig.changes.on_permissions(id, ServicePermissions { writable: asked.names, ..Default::default() });
    }
    rig.run(2);
    let refusal = CallStep::Answer(Err("the node cannot save its registered services: full".into()), Some("".into()));
    assert_eq!(rig.changes.poll_step(), Some((CallId(1), refusal)));
    assert!(matches!(rig.changes.poll_step(), Some((CallId(2), CallStep::Answer(Ok(_), _)))));
    assert!(registered(&rig).is_empty());
    rig.disk = Ok(());
    rig.run(6);
    assert!(registered(&rig).is_empty() && rig.file.0.services.is_empty());
}

#[test]
fn an_instance_that_has_failed_for_too_long_is_removed() {
    let mut rig = full();
    rig.run(80);
    assert_eq!(rig.health(), None);
    assert!(rig.saves < 25, "the failed save is repeated without a pause");
}

#[test]
fn an_operators_maintenance_takes_effect_and_is_saved_later() {
    let mut rig = full();
    for enable in [true, false] {
        rig.disk = Err(SaveError::Failed("full".into()));
        rig.changes.on_order(
            rig.now,
            1,
            MaintenanceRequest { service_name: "web".into(), enable, ..Default::default() },
        );
        rig.run(1);
        assert_eq!((rig.agent.checks().orders.len(), rig.orders_file.len()), (enable.into(), (!enable).into()));
        assert!(rig.changes.fault().is_some());
        rig.disk = Ok(());
        rig.run(6);
        assert_eq!((rig.orders_file.len(), rig.changes.fault()), (enable.into(), None));
    }
}

#[test]
fn a_removal_that_a_successor_would_miss_is_refused() {
    let mut rig = failing_with(SaveError::Upgrading);
    assert!(rig.call(deregister()).unwrap_err().ends_with("being upgraded; try again"));
    assert_eq!(rig.health(), Some(CheckStatus::Passing));
}

#[test]
fn a_stop_repeats_a_failed_save_unless_a_successor_has_the_files() {
    for is_replaced in [false, true] {
        let mut rig = full();
        rig.call(deregister()).unwrap();
        if is_replaced {
            rig.changes.on_replaced();
        }
        let mut rng = Rng::from_seed(1);
        let mut step = Step { now: rig.now, wall: rig.wall(), rng: &mut rng, actions: Vec::new() };
        rig.changes.on_stop(&mut step, &mut rig.agent);
        rig.changes.advance(&mut step, None);
        let saves = matches!(&step.actions[..], [Action::Io(NodeOutput::SaveRegistrations(_, all))] if all.0.services.is_empty());
        assert_eq!((saves, rig.changes.has_last_saves()), (!is_replaced, !is_replaced));
        // Another failure must not hold up the exit.
        rig.changes.on_saved(&mut step, None, rig.disk.clone());
        rig.changes.advance(&mut step, None);
        assert!(!rig.changes.has_last_saves());
    }
}
