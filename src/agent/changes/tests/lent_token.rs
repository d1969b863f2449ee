//! Tests of the changes that a caller without a token may make with the agent's.

use super::*;

/// Makes a call to the node, and answers the agent's question with the rights of `token`. Only `admin` has `node:write`.
fn call(rig: &mut Rig, token: Option<&str>, mut request: AgentServiceRequest) -> Result<(), String> {
    (request.query.auth_token, request.is_token_lent) = (token.unwrap_or("own").to_owned(), token.is_none());
    let accessor = format!("of {}", request.query.auth_token);
    rig.changes.on_call(rig.now, CallId(1), request, rig.peer);
    loop {
        rig.run(1);
        match rig.changes.poll_step() {
            Some((_, CallStep::Answer(result, _))) => return result.map(drop),
            Some((id, CallStep::Ask(_))) => {
                let (accessor, writes_node) = (accessor.clone(), token == Some("admin"));
                rig.changes
                    .on_rights(id, ServiceRights { has_acls: true, accessor, writes_node, ..Default::default() });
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
    let maintain = || AgentServiceRequest { action: action::MAINTAIN.into(), is_on: true, ..Default::default() };
    for (token, is_loopback, is_permitted) in
        [(None, false, false), (None, true, true), (Some("own"), false, true), (Some("admin"), false, true)]
    {
        rig.peer = Peer { is_local: true, is_loopback, is_open: false, has_acls: true };
        let result = call(&mut rig, token, maintain());
        assert_eq!(result.is_ok(), is_permitted, "{token:?} {is_loopback}: {result:?}");
    }
}
