//! Tests of Nomad's instances whose token has ended.

use super::*;
use crate::agent::changes::lists;

#[test]
fn a_refused_instance_of_nomads_is_hidden_and_removed_after_an_hour() {
    let mut rig = Rig::new();
    let ids = ["_nomad-task-1", "_nomad-task-2", "other"].map(str::to_owned);
    for id in ids.clone() {
        rig.call(register_as(Registration { id, name: "vault".into(), ..Default::default() })).unwrap();
    }
    let refuse = |rig: &mut Rig, ids: &[String]| {
        let now = rig.now;
        rig.agent.change_checks(now, |checks| {
            checks.set_refused(now, &ids.iter().cloned().collect());
            false
        });
        let request = request(AgentCall::Read(Read::Services), "");
        let permissions = ServicePermissions { readable: vec!["vault".into()], ..Default::default() };
        let listed: serde_json::Value = serde_json::from_slice(
            &lists::render(&rig.agent, (&Read::Services, &request), &permissions, true).unwrap(),
        )
        .unwrap();
        listed.as_object().unwrap().keys().cloned().collect::<Vec<_>>()
    };
    assert_eq!(refuse(&mut rig, &ids), ["other"]);
    rig.now += Duration::from_secs(3590);
    rig.run(1);
    assert_eq!(refuse(&mut rig, &ids[1..]), ["_nomad-task-1", "other"]);
    assert_eq!(rig.file.0.services.len(), 3);
    rig.run(15);
    assert_eq!(rig.file.0.services.iter().map(|one| &*one.id).collect::<Vec<_>>(), ["_nomad-task-1", "other"]);
}

#[test]
fn a_logout_removes_nomads_instances_of_its_token() {
    let mut rig = Rig::new();
    let register_with = |rig: &mut Rig, id: &str, token: &str| {
        let mut request = register_as(Registration { id: id.into(), name: "vault".into(), ..Default::default() });
        request.query.auth_token = token.into();
        rig.call(request).unwrap();
    };
    for (id, token) in [("_nomad-task-1", "a"), ("_nomad-task-2", "b"), ("other", "a")] {
        register_with(&mut rig, id, token);
    }
    rig.agent.on_logout(rig.now, "a");
    rig.run(1);
    assert_eq!(rig.file.0.services.iter().map(|one| &*one.id).collect::<Vec<_>>(), ["_nomad-task-2", "other"]);
    register_with(&mut rig, "_nomad-task-1", "c");
    rig.run(1);
    assert_eq!(rig.file.0.services.len(), 3);
}
