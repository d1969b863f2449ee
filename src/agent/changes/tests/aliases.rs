//! Tests of the checks that follow another instance of the same machine.

use super::*;
use crate::base::service::CheckDefinition;

#[test]
fn an_alias_follows_its_instance_and_no_circle_is_accepted() {
    let mut rig = Rig::new();
    let alias = |id: &str, of: &str| {
        let check = RegisteredCheck { id: format!("{id}-{of}"), alias_service: of.into(), ..Default::default() };
        let registration = Registration { id: id.into(), name: id.into(), checks: vec![check], ..Default::default() };
        AgentRequest { query: alias_and_target("alias")[0].query.clone(), ..register_as(registration) }
    };
    rig.readable = vec!["b".into(), "vault".into()];
    let (passing, critical) = (CheckStatus::Passing, CheckStatus::Critical);
    for (request, status) in [
        (alias("a", "b"), critical),
        (alias("b", "v"), critical),
        (register(), critical),
        (set(true), passing),
        (deregister(), critical),
    ] {
        rig.call(request).unwrap();
        rig.run(2);
        assert_eq!(rig.health(), Some(status));
        let output = rig.agent.instances()[1].checks[0].record(Shown::Published).output;
        assert_eq!(output.starts_with("the alias follows"), status == critical, "{output}");
    }
    for request in [alias("v", "a"), alias("x", "x")] {
        assert!(rig.call(request).unwrap_err().contains("depend on itself"));
    }
}

/// Returns the registrations of an instance with an alias and this token, and of the passing instance that it follows.
fn alias_and_target(token: &str) -> [AgentRequest; 2] {
    let check = RegisteredCheck { id: "a".into(), alias_service: "v".into(), ..Default::default() };
    let registration = Registration { id: "a".into(), name: "a".into(), checks: vec![check], ..Default::default() };
    let (mut alias, mut target) = (register_as(registration), register());
    (alias.query.auth_token, given(&mut target).checks) = (token.into(), Vec::new());
    [alias, target]
}

#[test]
fn an_alias_follows_only_what_its_token_may_read() {
    let (mut rig, passing, critical) = (Rig::new(), Some(CheckStatus::Passing), Some(CheckStatus::Critical));
    let [alias, mut target] = alias_and_target("alias");
    rig.call(alias.clone()).unwrap();
    rig.call(target.clone()).unwrap();
    for (readable, status) in [("a", critical), ("vault", passing), ("a", critical), ("vault", passing)] {
        rig.readable = vec![readable.into()];
        rig.run(12);
        assert_eq!(rig.health(), status, "{readable}");
        let saves = rig.saves;
        rig.call(alias.clone()).unwrap();
        rig.has_leader = false;
        rig.restart_after(1);
        rig.run(20);
        assert_eq!((rig.health(), rig.saves), (status, saves), "{readable} without servers");
        rig.has_leader = true;
        rig.run(1);
    }
    rig.call(deregister()).unwrap();
    rig.run(1);
    assert_eq!(rig.file.0.services[0].checks[0].alias_readable.as_deref(), Some("vault"), "the instance may return");
    given(&mut target).name = "other".into();
    rig.call(target).unwrap();
    rig.run(1);
    assert_eq!(rig.health(), critical, "the verdict was for another service");
}

#[test]
fn without_a_server_the_stored_permissions_judge_only_a_new_alias() {
    let own = setup().service_token.unwrap().0;
    for (is_new, has_acls, token, name, passes) in [
        (true, false, "any", "a", true),
        (true, true, &own, "*", true),
        (true, true, &own, "a", false),
        (true, true, "any", "*", false),
        (false, true, &own, "*", false),
    ] {
        let mut rig = Rig::new();
        alias_and_target(token).into_iter().for_each(|request| drop(rig.call(request).unwrap()));
        rig.run(1);
        Arc::make_mut(&mut rig.file.0.services[0]).checks[0].alias_readable.take_if(|_| is_new);
        rig.restart_after(1);
        let rules = vec![OwnRule { namespace: "*".into(), name: name.into(), may_write: true }];
        let (token_digest, namespace) = (token_digest(&own), "default".into());
        let permissions = OwnPermissions { token_digest, namespace, has_acls, rules, ..Default::default() };
        (rig.agent, rig.has_leader) = (rig.agent.with_permissions(Some(Permissions(Box::new(permissions)))), false);
        rig.run(1);
        assert_eq!(rig.health() == Some(CheckStatus::Passing), passes, "{token} {name}");
    }
}

#[test]
fn an_alias_keeps_its_token_when_another_token_registers_its_instance() {
    let (mut rig, [mut alias, target]) = (Rig::new(), alias_and_target("alias"));
    rig.readable = vec!["vault".into()];
    rig.call(alias.clone()).and_then(|_| rig.call(target)).unwrap();
    rig.run(1);
    (alias.query.auth_token, given(&mut alias).checks) = ("broader".into(), Vec::new());
    rig.call(alias).unwrap();
    assert_eq!(rig.file.0.services[0].checks[0].alias_token, "alias");
}

#[test]
fn an_alias_that_was_stored_without_its_caller_is_judged_by_the_token_of_its_instance() {
    for (readable, status) in [("a", CheckStatus::Critical), ("vault", CheckStatus::Passing)] {
        let mut rig = Rig::new();
        rig.readable = vec![readable.into()];
        alias_and_target("alias").into_iter().for_each(|request| drop(rig.call(request).unwrap()));
        let stored = &mut Arc::make_mut(&mut rig.file.0.services[0]).checks[0];
        (stored.alias_token, stored.alias_readable) = (String::new(), None);
        rig.file = rig.file.with_alias_tokens(None);
        rig.restart_after(1);
        rig.run(12);
        assert_eq!((rig.health(), &*rig.file.0.services[0].checks[0].alias_token), (Some(status), "alias"));
    }
}

#[test]
fn a_renamed_check_does_not_get_the_id_of_an_alias() {
    let (mut rig, [mut alias, mut target]) = (Rig::new(), alias_and_target("alias"));
    given(&mut alias).checks[0] = RegisteredCheck { id: "c:v".into(), alias_service: "t".into(), ..Default::default() };
    (target.id, given(&mut target).name) = ("t".into(), "a".into());
    [alias, target, register()].into_iter().for_each(|request| drop(rig.call(request).unwrap()));
    // A file takes the ID of the check of "v", which becomes a failing check with another ID.
    let mut setup = setup();
    setup.checks.push(CheckDefinition { id: "c".into(), ..CheckDefinition::stand_in("", String::new()) });
    rig.agent =
        Agent::new(rig.now, Default::default(), Arc::new(setup), Checks::resume(rig.now, rig.wall(), &rig.file));
    rig.run(2);
    let checks =
        rig.agent.instances().iter().flat_map(|one| &one.checks).filter(|it| it.definition.id.starts_with("c:v"));
    let statuses: Vec<_> = checks.map(|it| (&*it.definition.id, it.definition.alias().is_some(), it.status)).collect();
    assert_eq!(statuses, [("c:v", true, Some(CheckStatus::Passing)), ("c:v:2", false, Some(CheckStatus::Critical))]);
}
