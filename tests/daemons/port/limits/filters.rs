//! The cost of a whole filter is bounded, on Nomad's routes and on Consul's, at servers and at agents.

use super::start_pair;
use crate::rig::consul::Consul;
use crate::rig::{Daemon, json};

fn costly() -> String {
    vec!["Name+matches+%60%5Cw%7B4%7D%60"; 400].join("+or+")
}

#[test]
fn a_server_refuses_a_filter_whose_patterns_are_too_large_together() {
    let response = Daemon::start("").http(&format!("GET /v1/namespaces?filter={}", costly()));
    assert!(response.status == 400 && response.text().contains("8 MiB together"), "{}", response.text());
}

#[test]
fn an_agent_filters_its_lists_within_the_same_bounds() {
    let dir = tempfile::tempdir().unwrap();
    let services = r#"services = [{ name = "web" port = 80 }, { name = "db" port = 81 }]"#;
    let agent = start_pair("true", dir.path(), &["-hcl", services]);
    let consul = Consul::of(&agent).ready();
    let all = consul.get("agent/services").json();
    assert_eq!(consul.get("agent/services?filter=Service+matches+%60%5Ew%60").json(), json!({ "web": all["web"] }));
    for route in ["agent/services", "agent/checks", "catalog/nodes", "health/service/web"] {
        let response = consul.get(&format!("{route}?filter={}", costly()));
        assert!(response.status >= 400 && response.text().contains("8 MiB together"), "{route}: {}", response.text());
    }
}
