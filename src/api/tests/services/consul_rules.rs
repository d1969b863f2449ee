//! Publications under Consul's policies. `tests/consul` compares the catalog with a real Consul.

use super::*;

#[test]
fn a_consul_token_publishes_only_in_consuls_namespace_and_reads_no_other_route() {
    let mut world = World::with_acls().for_services();
    let rules = r#"service "web" { policy = "write" } node_prefix "" { policy = "write" }"#;
    let token = world.consul_token_with(1, rules);
    let services = [service("web", 80, &[]), service("db", 80, &[]), within("shop", service("web", 80, &[]))];
    let refused = world.publish_with(&token, &services).refused;
    assert_eq!(refused.iter().map(|it| it.position).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(world.call_as(&token, GET, &[("ServiceName", text("web"))]).error(), DENIED);
    assert_eq!(world.call_as(&token, "Node.List", &[]).error(), DENIED);
}

#[test]
fn the_default_token_is_not_lent_to_the_routes_for_policies_roles_and_tokens() {
    let (mut world, mut info) = (World::with_acls(), agentless::consul_port());
    info.consul_token.0 = ROOT.to_owned();
    world.consul_token_with(1, "");
    let (read, body) = (format!("GET acl/token/{}", accessor(1)), serde_json::json!({}));
    for line in [
        "PUT acl/token",
        &read,
        "GET acl/tokens",
        "GET acl/policies",
        "GET acl/roles",
        "GET acl/auth-methods",
        "PUT acl/binding-rule",
    ] {
        let (status, text) = world.ask_consul_port(&info, line, &body);
        assert!(status == 403 && text.contains("send a token with the rule acl"), "{line}: {status} {text}");
    }
    assert_eq!(world.ask_consul_port(&info, &format!("{read}?token={ROOT}"), &body).0, 200);
    let (status, own) = world.ask_consul_port(&info, "GET acl/token/self", &body);
    assert!(status == 200 && !own.contains(ROOT), "{own}");
}
