//! Tests of the changes that a caller without a token may make with the agent's.

use super::*;

/// Makes a call to the node, and answers the agent's question with the rights of `token`. Only `admin` has `node:write`.
fn call(rig: &mut Rig, token: Option<&str>, mut request: AgentRequest) -> Result<(), String> {
    (request.query.auth_token, request.is_token_lent) = (token.unwrap_or("own").to_owned(), token.is_none());
    let accessor = format!("of {}", request.query.auth_token);
    rig.changes.on_call(rig.now, CallId(1), request, rig.peer);
    loop {
        rig.run(1);
        match rig.changes.poll_step() {
            Some((_, CallStep::Answer(result, _))) => return result.map(drop),
            Some((id, CallStep::Ask(_))) => {
                let (accessor, writes_node) = (accessor.clone(), token == Some("admin"));
                rig.changes.on_permissions(
                    id,
                    ServicePermissions { has_acls: true, accessor, writes_node, ..Default::default() },
                );
            }
            None => {}
        }
    }
}

#[test]
fn a_lent_token_changes_the_node_only_over_loopback() {
    let mut rig = Rig::new();
    let setup = NodeSetup { service_token: Some(Token("own".into())), ..setup() };
    rig.agent = Agent::new(rig.now, Default::default(), Arc::new(setup), Checks::default());
    for (token, is_loopback, is_permitted) in
        [(None, false, false), (None, true, true), (Some("own"), false, true), (Some("admin"), false, true)]
    {
        rig.peer = Peer { is_local: true, is_loopback, is_open: false, has_acls: true };
        let result = call(&mut rig, token, maintain("", true));
        assert_eq!(result.is_ok(), is_permitted, "{token:?} {is_loopback}: {result:?}");
    }
}

#[test]
fn a_stored_instance_follows_the_default_token_unless_its_program_has_sent_one() {
    let stored = |(id, token, has_default_token): (&str, &str, _)| {
        let [id, name, token] = [id, id, token].map(str::to_owned);
        Arc::new(Registration { id, name, token, has_default_token, ..Default::default() })
    };
    let all = [("old", "a", None), ("other", "o", None), ("lent", "earlier", Some(true)), ("sent", "a", Some(false))];
    let mut rig = Rig { file: Registrations::new(all.map(stored).into(), None), ..Rig::new() };
    for default in ["a", "b"] {
        let setup = Arc::new(NodeSetup { default_token: Token(default.into()), ..setup() });
        rig.agent = Agent::new(rig.now, Default::default(), setup, Checks::resume(rig.now, rig.wall(), &rig.file));
        rig.run(1);
        let tokens: Vec<&str> = rig.file.0.services.iter().map(|one| &*one.token).collect();
        assert_eq!(tokens, [default, "o", default, "a"]);
    }
}

#[test]
fn a_program_changes_its_own_instance_while_no_server_answers() {
    let mut rig = Rig::new();
    rig.call(register()).unwrap();
    rig.has_leader = false;
    rig.call(deregister()).unwrap();
    assert!(rig.file.0.services.is_empty());
}
