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
