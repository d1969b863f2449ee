//! Tests of Consul's policies, through the checks that handlers make.

use std::sync::Arc;

use crate::state::acl::rules::VarCapability::{Destroy, List, Read, Write};
use crate::state::acl::rules::{Acl, JobCapability, Rules, published_by_rules};

use super::{ConsulAcl, ConsulRules};

const NS: &str = "default";

fn mixed(own: &[&str], consuls: &[&str], allows_by_default: bool) -> Acl {
    let policies = consuls.iter().map(|text| Arc::new(ConsulRules::parse(text).unwrap())).collect();
    let own = own.iter().map(|text| Arc::new(Rules::parse(text).unwrap())).collect();
    Acl::of(own).with_consul(ConsulAcl::new(policies, allows_by_default))
}

fn acl(policies: &[&str]) -> Acl {
    mixed(&[], policies, false)
}

/// Returns `w`, `r` or `-` for each key.
fn levels(acl: &Acl, keys: &[&str]) -> String {
    let level = |key: &&str| match [Read, List, Write, Destroy].map(|it| acl.allows_key(NS, key, it)) {
        [true, true, true, true] => 'w',
        [true, true, false, false] => 'r',
        [false, false, false, false] => '-',
        other => panic!("{key}: {other:?}"),
    };
    keys.iter().map(level).collect()
}

#[test]
fn an_exact_rule_wins_and_then_the_longest_prefix_of_any_policy() {
    let acl = acl(&[
        r#"key_prefix "" { policy = "read" } key_prefix "a/b" { policy = "deny" } key_prefix "a/bb" { policy = "list" }"#,
        r#"key_prefix "a/" { policy = "write" } key "a/b" { policy = "write" } key_prefix "*é" { policy = "deny" }"#,
    ]);
    assert_eq!(levels(&acl, &["a", "a/", "a/b", "a/ba", "a/bbc", "a/bc", "a/c", "A/c"]), "rww-r-wr");
    assert_eq!(levels(&acl, &["*é", "xé", "*ê"]), "-rr");
}

#[test]
fn rules_with_one_name_merge_in_any_order() {
    let rule = |word| format!(r#"key_prefix "a" {{ policy = "{word}" }}"#);
    for (one, other, wanted) in [
        ("deny", "write", "-"),
        ("write", "list", "w"),
        ("list", "read", "r"),
        ("DENY", "write", "-"),
        ("Write", "read", "r"),
        ("Write", "WRITE", "w"),
    ] {
        for [first, second] in [[rule(one), rule(other)], [rule(other), rule(one)]] {
            assert_eq!(levels(&acl(&[&first, &second]), &["ab"]), wanted, "{first} {second}");
            assert_eq!(levels(&acl(&[&format!("{first}\n{second}")]), &["ab"]), wanted, "{first} {second}");
        }
    }
}

#[test]
fn deleting_a_prefix_needs_every_rule_below_it() {
    let base = r#"key_prefix "a/" { policy = "write" } key "a/x/y" { policy = "read" } key "b" { policy = "write" }"#;
    let may = |acl: &Acl| ["", "a", "a/", "a/x/y", "a/z", "b"].map(|it| acl.allows_all_keys_under(NS, it, Destroy));
    assert_eq!(may(&acl(&[base])), [false, false, false, false, true, false]);
    assert_eq!(may(&mixed(&[], &[base], true)), [false, false, false, false, true, true]);
    assert_eq!(may(&acl(&[base, r#"key "a/x/y" { policy = "write" }"#])), [false, false, true, true, true, false]);
    assert!(!acl(&[base]).allows_through_key(NS, "a/z", Destroy));
    let uniform = ["a/", "a/x/y", "a/z", "c"].map(|it| acl(&[base]).allows_keys_under(NS, it, Read));
    assert_eq!(uniform, [None, None, Some(true), Some(false)]);
}

#[test]
fn a_policy_grants_nothing_beside_consuls_routes() {
    let kinds = ["key", "service", "node", "agent", "session"];
    let all = kinds.map(|kind| format!(r#"{kind}_prefix "" {{ policy = "write" }}"#)).join("\n");
    let acl = mixed(&[], &[&all, r#"operator = "read" acl = "write""#], true);
    assert!(acl.allows_key(NS, "a", Write) && acl.writes_consul_node("n") && acl.reads_consul_raft());
    let granted = [
        acl.management,
        acl.allows_variable(NS, "a", List),
        acl.has_variable_rules(NS),
        acl.sees_namespace(NS),
        acl.allows_jobs(NS, JobCapability::ReadJob),
        acl.reads_service(NS, "web"),
        acl.node_read(),
        acl.agent_read(),
        acl.operator_read(),
    ];
    assert_eq!(granted, [false; 9]);
}

#[test]
fn an_instance_needs_its_service_and_its_node() {
    let acl = acl(&[r#"service "web" { policy = "read" } node_prefix "n" { policy = "read" }"#]);
    let shown = [("web", "n1"), ("web", "m1"), ("web", "N1"), ("Web", "n1"), ("db", "n1")];
    assert_eq!(shown.map(|(name, node)| acl.reads_instance(NS, name, node)), [true, false, false, false, false]);
    let own = mixed(&[r#"namespace "default" { service "web" { policy = "read" } }"#], &[], false);
    assert!(own.reads_instance(NS, "Web", "m1") && !own.reads_consul_node("m1"));
}

#[test]
fn identities_have_consuls_rules() {
    let of = |rules| Acl::default().with_consul(ConsulAcl::new(vec![Arc::new(rules)], false));
    let (web, node) = (of(ConsulRules::of_service_identity("web")), of(ConsulRules::of_node_identity("n1")));
    assert_eq!(["web", "web-sidecar-proxy", "web2"].map(|it| web.writes_consul_service(NS, it)), [true, true, false]);
    assert!(web.reads_instance(NS, "db", "n2") && !web.writes_consul_node("n1") && !web.creates_sessions_of("n1"));
    assert!(node.writes_consul_node("n1") && node.reads_instance(NS, "db", "n1"));
    assert!(!node.reads_instance(NS, "db", "n2") && !node.writes_consul_service(NS, "db"));
}

#[test]
fn the_default_policy_yields_to_a_rule_of_either_kind() {
    let own = r#"namespace "default" {
        keys { path "secret/*" { capabilities = ["deny"] } path "*" { capabilities = ["read"] } }
        service "db" { policy = "read" }
    }"#;
    let acl = mixed(&[own], &[r#"key "fixed" { policy = "read" } session "n1" { policy = "read" }"#], true);
    assert_eq!(levels(&acl, &["a", "secret/a", "fixed"]), "w-r");
    assert_eq!(["a", "s", "secret/a"].map(|it| acl.allows_all_keys_under(NS, it, Destroy)), [true, false, false]);
    assert_eq!(["db", "web"].map(|it| acl.writes_consul_service(NS, it)), [false, true]);
    assert_eq!(["n1", "n2"].map(|it| acl.creates_sessions_of(it)), [false, true]);
    assert!(!acl.writes_sessions_of(NS, "n2") && mixed(&[], &[], true).writes_sessions_of(NS, "n2"));
}

#[test]
fn an_agent_without_servers_decides_as_they_would() {
    let text = r#"service_prefix "w" { policy = "write" } service "web" { policy = "deny" }
        service_prefix "web" { policy = "write" } service_prefix "wo" { policy = "read" } service "d*" { policy = "write" }"#;
    let names = ["w", "web", "web2", "Web2", "work", "db", "d*"].map(str::to_owned);
    for (policies, allows_by_default) in [(&[text][..], false), (&[text], true), (&[], true), (&[""], false)] {
        let acl = mixed(&[], policies, allows_by_default);
        let wanted: Vec<_> = names.iter().filter(|it| acl.writes_consul_service(NS, it)).cloned().collect();
        assert_eq!(published_by_rules(&acl.service_rules(NS), NS, &names), wanted);
    }
}

#[test]
fn every_spelling_gives_the_same_rules() {
    let wanted = ConsulRules::parse(r#"key_prefix "a" { policy = "read" }"#).unwrap();
    assert_ne!(wanted, ConsulRules::parse("").unwrap());
    for text in [
        r#"KEY_PREFIX "a" { Policy = "READ" }"#,
        r#"key_prefix = { "a" = { policy = "read" } }"#,
        r#"key_prefix { "a" { policy = "write" policy = "read" } }"#,
        r#"{"key_prefix": {"a": {"policy": "read"}}}"#,
        r#"{"key_prefix": [{"a": [{"policy": "read"}]}]}"#,
    ] {
        assert_eq!(ConsulRules::parse(text).as_ref(), Ok(&wanted), "{text}");
    }
}

#[test]
fn a_faulty_policy_is_refused_with_its_place() {
    for (text, wanted) in [
        ("\nkey_prefix { policy = \"write\" }", "line 2: write key_prefix \"NAME\""),
        (r#"key "a" "b" { policy = "write" }"#, "write key \"NAME\""),
        (r#"service "a" { policy = "list" }"#, "service \"a\": the policy must be read, write or deny"),
        (r#"key "a" { polcy = "deny" }"#, "key \"a\": the policy must be"),
        (r#"operator { policy = "read" }"#, "write operator = "),
        (r#"key "a" {"#, "Failed to parse ACL rules"),
    ] {
        let error = ConsulRules::parse(text).unwrap_err();
        assert!(error.contains(wanted), "{error}");
    }
}

#[test]
fn rules_without_effect_are_listed_up_to_a_limit() {
    let text = r#"acl = "write" operator = "write" keyring = "deny" event_prefix "" { policy = "read" }
        agent "a" { policy = "read" } service "s" { policy = "read" intentions = "write" } namespace "n" {}"#;
    let wanted = [
        r#"operator = "write""#,
        r#"event_prefix "" { policy = "read" }"#,
        r#"intentions in service "s""#,
        "namespace n",
    ];
    assert_eq!(ConsulRules::parse(text).unwrap().ignored(), wanted);
    assert!(!acl(&[text]).reads_consul_raft() && acl(&[text, r#"operator = "read""#]).reads_consul_raft());
    assert_eq!(ConsulRules::parse(&"mesh = \"read\"\n".repeat(1000)).unwrap().ignored().len(), 65);
}

#[test]
fn a_keys_block_covers_no_variable() {
    let keys = r#"namespace "default" { keys { path "*" { capabilities = ["read", "write", "destroy"] } } }"#;
    let denies = r#"namespace "default" { variables { path "secret/*" { capabilities = ["deny"] } } }"#;
    let acl = mixed(&[keys], &[], false);
    assert!(acl.allows_some_key(NS, Write) && acl.allows_all_keys_under(NS, "", Destroy));
    assert!(!acl.allows_variable(NS, "a", List) && !acl.has_variable_rules(NS) && !acl.allows_key("other", "a", Read));
    assert_eq!(levels(&mixed(&[keys, denies], &[], false), &["a", "secret/a"]), "ww");
    assert_eq!(levels(&mixed(&[keys, &denies.replace("variables", "keys")], &[], false), &["a", "secret/a"]), "w-");
    assert!(Rules::parse(r#"namespace "default" { keys {} }"#).is_err());
    // A stored policy with another unknown key is older than the block.
    let stored = Rules::parse_stored(&keys.replace("keys {", "typo = 1 keys {"));
    assert!(!Acl::of(vec![Arc::new(stored)]).has_key_rules(NS));
}

#[test]
fn agent_rules_decide_by_name_and_a_denial_is_reported_for_the_calls_that_stay_open() {
    let text = r#"agent_prefix "w" { policy = "read" } agent "w1" { policy = "write" } agent "w2" { policy = "deny" }"#;
    let acl = acl(&[text]);
    let found = ["w1", "w2", "w3", "db"].map(|name| (acl.reads_consul_agent(name), acl.writes_consul_agent(name)));
    assert_eq!(found, [(true, true), (false, false), (true, false), (false, false)]);
    let ignored = ConsulRules::parse(text).unwrap().ignored();
    assert_eq!(ignored, [r#"agent "w2" { policy = "deny" } for agent/self and over loopback"#]);
}

#[test]
fn the_union_of_many_policies_decides_as_they_do() {
    let mut rng = crate::base::rng::Rng::from_seed(1);
    let mut pick = |all: &[&'static str]| all[rng.below(all.len() as u64) as usize];
    let names = ["", "a", "a/", "a/b", "a/bc", "a/b/c", "ab", "abcdefgh", "b/c"];
    for _ in 0..60 {
        let mut own_rule = || {
            let (namespace, block) = (pick(&[NS, "*", "d*", "other"]), pick(&["variables", "keys"]));
            let path = [pick(&names[1..]), pick(&["", "*", "*c"])].concat();
            let word = pick(&["read", "write", "deny"]);
            format!("namespace {namespace:?} {{ {block} {{ path {path:?} {{ capabilities = [{word:?}] }} }} }}")
        };
        let own = [(); 5].map(|()| own_rule());
        let consuls = [(); 4].map(|()| {
            format!(
                "{} {:?} {{ policy = {:?} }}",
                pick(&["key", "key_prefix"]),
                pick(&names),
                pick(&["read", "write", "deny"])
            )
        });
        let by_default = pick(&["allow", "deny"]) == "allow";
        let merging = mixed(&own.each_ref().map(String::as_str), &consuls.each_ref().map(String::as_str), by_default);
        let decide =
            |acl: &Acl, name, wanted| (acl.allows_key(NS, name, wanted), acl.allows_variable(NS, name, wanted));
        for (name, wanted) in names.into_iter().flat_map(|name| [(name, Read), (name, Write)]).cycle().take(72) {
            let fresh = mixed(&[], &consuls.each_ref().map(String::as_str), by_default).policies;
            let fresh = Acl::of(merging.policies[..own.len()].iter().chain(&fresh).cloned().collect());
            assert_eq!(decide(&merging, name, wanted), decide(&fresh, name, wanted), "{name} {own:?} {consuls:?}");
        }
    }
}
