//! What holdfast's own policies give: which blocks cover keys, and which denies win.

use std::fs;

use crate::rig::cli::Ran;
use crate::rig::{Daemon, HttpClient, json};

const APP: &str = r#"path "app/*" { capabilities = ["read", "destroy", "history"] }"#;
const SECRET: &str = r#"path "app/secret" { capabilities = ["deny"] }"#;

/// A server with ACLs that has `app/db` and `app/secret`, each as a variable and as a key.
struct Server {
    daemon: Daemon,
    root: String,
}

impl Server {
    fn start() -> Server {
        let daemon = Daemon::start("[acl]\nenabled = true\n");
        let root = daemon.holdfast(&["acl", "bootstrap", "--json"]).json()["secret"].as_str().unwrap().to_owned();
        let server = Server { daemon, root };
        for line in ["var put app/db k=v", "var put app/secret k=v", "kv put app/db v", "kv put app/secret v"] {
            server.run(&server.root, line).ok();
        }
        server
    }

    fn run(&self, token: &str, line: &str) -> Ran {
        self.daemon.holdfast_as(token, &line.split(' ').collect::<Vec<_>>())
    }

    fn apply(&self, name: &str, rules: &str) -> Ran {
        let file = self.daemon.setup.folder().join("policy");
        fs::write(&file, rules).unwrap();
        self.daemon.holdfast_as(&self.root, &["acl", "policy", "apply", name, file.to_str().unwrap()])
    }

    fn token(&self, options: &str) -> String {
        self.run(&self.root, &format!("acl token create --json {options}")).json()["secret"]
            .as_str()
            .unwrap()
            .to_owned()
    }
}

fn policy(namespace: &str, blocks: &[&str], paths: &str) -> String {
    blocks.iter().map(|kind| format!("namespace {namespace:?} {{ {kind} {{ {paths} }} }}\n")).collect()
}

#[test]
fn only_a_keys_block_covers_keys_and_its_loss_is_reported() {
    let server = Server::start();
    let (variables, both) = (policy("default", &["variables"], APP), policy("default", &["variables", "keys"], APP));
    server.apply("app", &variables).ok();
    let token = server.token("--policy app");
    server.run(&token, "var get app/db").ok();
    for line in ["kv get app/db", "kv delete app/db"] {
        assert!(server.run(&token, line).failed(1).contains("keys block"), "{line}");
    }

    server.apply("app", &both).ok();
    server.run(&token, "kv get app/db").ok();
    let warning = r#"the policy app has lost its rules for Consul's keys "app/*""#;
    let ran = server.apply("app", &variables);
    assert!(ran.status == Some(0) && ran.err.contains(&format!("warning: {warning}")), "{ran:?}");
    server.apply("app", &variables).ok();

    let put = |rules: &str| {
        let (header, body) = (format!("X-Nomad-Token: {}", server.root), json!({ "Name": "app", "Rules": rules }));
        HttpClient::dial(server.daemon.http).request(
            "PUT",
            "/v1/acl/policy/app",
            &[&header],
            body.to_string().as_bytes(),
        )
    };
    assert_eq!(put(&both).text(), "");
    assert!(put(&variables).json()["Warnings"][0].as_str().unwrap().starts_with(warning));

    let paths = format!("{APP} {SECRET}");
    server.apply("app", &policy("default", &["variables", "keys"], &paths)).ok();
    let without_keys = policy("default", &["variables"], &paths);
    let refusal = server.apply("app", &without_keys).failed(1);
    assert_eq!(put(&without_keys).status, 400);
    let block = &refusal[refusal.find("namespace \"").unwrap()..=refusal.rfind('}').unwrap()];
    server.apply("app", &(without_keys + block)).ok();
    assert_eq!(["kv get app/db", "kv get app/secret"].map(|line| server.run(&token, line).status), [Some(0), Some(1)]);
}

#[test]
fn the_deny_of_another_policy_holds_for_reads_lists_histories_and_prefixes() {
    let server = Server::start();
    server.apply("app", &policy("default", &["variables", "keys"], APP)).ok();
    server.apply("path", &policy("*", &["variables", "keys"], SECRET)).ok();
    server.apply("namespace", r#"namespace "default" { policy = "deny" }"#).ok();
    for (deny, sees_rest) in [("path", true), ("namespace", false)] {
        let token = server.token(&format!("--policy app --policy {deny}"));
        for line in ["var get app/secret", "var history app/secret", "kv get app/secret"] {
            assert!(server.run(&token, line).failed(1).contains("Permission denied"), "{deny}: {line}");
        }
        for line in ["var list app/", "kv list app/"] {
            let listed = server.run(&token, line).out;
            assert_eq!(["app/db", "app/secret"].map(|it| listed.contains(it)), [sees_rest, false], "{deny}: {line}");
        }
        let (path, header) = ("/v1/holdfast/history/app/?recursive", format!("X-Nomad-Token: {token}"));
        assert_eq!(HttpClient::dial(server.daemon.http).request("DELETE", path, &[&header], b"").status, 403, "{deny}");
        server.run(&token, "kv delete --recurse app/").failed(1);
    }
}
