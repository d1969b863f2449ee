//! Tests of the `keys` blocks that the migration adds, and of their loss when a policy is applied again.

use std::sync::Arc;

use crate::state::State;
use crate::state::acl::rules::{Acl, Rules, VarCapability, with_key_rules};
use crate::wire::hcl::MAX_TEXT_BYTES;

const APP: &str = r#"path "app/*" { capabilities = ["read"] }"#;
const SECRET: &str = r#"path "app/secret" { capabilities = ["deny"] }"#;
const VAULT: &str = r#"path "vault/*" { capabilities = ["write"] }"#;

fn policy(namespace: &str, variables: &[&str], keys: &[&str]) -> String {
    let blocks = [("variables", variables), ("keys", keys)].into_iter().filter(|(_, paths)| !paths.is_empty());
    let blocks: Vec<_> = blocks.map(|(kind, paths)| format!("{kind} {{ {} }}", paths.join(" "))).collect();
    format!("namespace {namespace:?} {{ {} }}", blocks.join(" "))
}

fn migrated(text: &str) -> Rules {
    let rules = Rules::parse_stored(text);
    with_key_rules(&rules).map_or(rules, |text| Rules::parse_stored(&text))
}

/// Returns the decisions about some variables and keys, and about the rest.
fn decisions(acl: &Acl) -> Vec<bool> {
    let mut all = vec![acl.node_read(), acl.agent_write(), acl.operator_read(), acl.writes_node_pool("p")];
    for namespace in ["default", "prod"] {
        all.extend([acl.sees_namespace(namespace), acl.publishes_service(namespace, "web")]);
        for path in ["app/a", "app/secret", "vault/a", "q\"\\\n\u{7f}é"] {
            for it in [VarCapability::List, VarCapability::Read, VarCapability::Write] {
                all.extend([acl.allows_variable(namespace, path, it), acl.allows_key(namespace, path, it)]);
            }
        }
    }
    all
}

#[test]
fn a_migrated_policy_keeps_its_meaning() {
    let rest = r#"node { policy = "read" } agent { policy = "write" } operator { policy = "read" }
        node_pool "p" { capabilities = ["write"] } host_volume "v" { policy = "read" } quota { policy = "read" }"#;
    for text in [
        policy("default", &[APP, SECRET], &[]) + " # no line end",
        policy("*", &[APP, SECRET], &[VAULT, r#"path "app/secret" { capabilities = ["read"] }"#]),
        policy("default", &[APP, r#"path "app/secret" {} path "q\"\\\n\x7fé" { capabilities = ["write"] }"#], &[]),
        policy("default", &[APP], &[]) + r#"namespace "*" { policy = "write" }"# + rest,
        r#"{"namespace": {"default": {"policy": "read", "service": {"web": {"policy": "write"}},
            "variables": {"path": {"app/*": {"capabilities": ["read"]}, "app/secret": {"capabilities": ["deny"]}}},
            "keys": {"path": {"vault/*": {"capabilities": ["write"]}}}}}, "node": {"policy": "read"}}"#
            .to_owned(),
        // A policy with faults ignores its `keys` and `service` blocks.
        policy("default", &[APP, SECRET], &[VAULT]) + r#"namespace "prod" { polcy = "deny" policy = "write" }"# + rest,
    ] {
        let before = Acl::of_stored(vec![Arc::new(Rules::parse_stored(&text))], &State::new());
        let after = migrated(&text);
        assert_eq!((after.refused(), with_key_rules(&after)), (None, None), "{}", after.raw);
        assert!(before.allows_key("default", "app/a", VarCapability::Read), "{text}");
        assert_eq!(decisions(&Acl::of(vec![Arc::new(after)])), decisions(&before), "{text}");
        assert!(!Acl::of(before.policies).allows_key("default", "app/a", VarCapability::Read), "{text}");
    }
    for unchanged in ["", "x {", rest, &*policy("default", &[APP], &[VAULT, APP])] {
        assert_eq!(with_key_rules(&Rules::parse_stored(unchanged)), None, "{unchanged}");
    }
}

#[test]
fn a_policy_that_outgrows_the_limit_keeps_its_rules() {
    let text = policy("default", &[APP, SECRET], &[]) + "#";
    let rules = migrated(&(text.clone() + &"x".repeat(MAX_TEXT_BYTES - text.len())));
    assert!(Rules::parse(&rules.raw).is_err());
    let acl = Acl::of(vec![Arc::new(rules)]);
    assert_eq!(["app/a", "app/secret"].map(|key| acl.allows_key("default", key, VarCapability::Read)), [true, false]);
}

#[test]
fn only_a_text_that_may_rely_on_its_variables_loses_keys() {
    const OPENED: &str = r#"path "app/secret" { capabilities = ["list"] }"#;
    const WIDENED: &str = r#"path "app/secret*" { capabilities = ["deny"] }"#;
    let in_default = |variables: &[&str], keys: &[&str]| policy("default", variables, keys);
    let (old, mixed) = (in_default(&[APP, SECRET], &[]), in_default(&[SECRET], &[VAULT, OPENED]));
    let elsewhere = policy("prod", &[APP, SECRET], &[]);
    for (stored, new, paths, is_refused) in [
        (&old, old.clone(), "app/secret app/*", true),
        (&old, in_default(&[APP], &[]), "app/secret app/*", true),
        (&old, in_default(&[APP, SECRET], &[APP]), "app/secret", true),
        (&mixed, mixed.clone(), "app/secret", true),
        (&old, in_default(&[APP, WIDENED], &[APP]), "app/secret", true),
        (&old, in_default(&[APP, WIDENED], &[APP, WIDENED]), "", false),
        (&old, in_default(&[APP, SECRET], &[SECRET]), "app/*", false),
        (&old, in_default(&[], &[]), "app/secret app/*", false),
        (&old, policy("*", &[APP, SECRET], &[APP, SECRET]), "", false),
        (&old, in_default(&[APP], &[APP]), "", false),
        (&old, in_default(&[APP, SECRET], &[APP, OPENED]), "", false),
        (&elsewhere, elsewhere.clone(), "", false),
    ] {
        let stored = migrated(stored);
        let lost = stored.keys_lost_to(&Rules::parse(&new).unwrap(), "default");
        assert_eq!((&*Vec::from_iter(lost.paths()).join(" "), lost.has_deny()), (paths, is_refused), "{new}");
        let mended = Rules::parse(&format!("{new}\n{}", lost.blocks(10))).unwrap();
        assert!(!stored.keys_lost_to(&mended, "default").has_deny(), "{new}");
    }
}
