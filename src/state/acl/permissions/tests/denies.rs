//! Tests of the denies that outrank a grant, on variables and on keys.

use super::*;
use crate::state::acl::consul::ConsulAcl;

fn denied(namespace: &str) -> String {
    format!("namespace {namespace:?} {{ policy = \"deny\" }}\n")
}

/// Returns the permissions of these policies, in which each rule for variables also stands for keys.
fn twins(policies: &[String]) -> Acl {
    let texts: Vec<_> = policies.iter().map(|text| format!("{text}\n{}", text.replace("variables", "keys"))).collect();
    acl(&texts.iter().map(String::as_str).collect::<Vec<_>>())
}

#[test]
fn a_deny_beats_less_specific_grants() {
    let app = || variables("default", "app/* read");
    for (policies, letters) in [
        (vec![app(), variables("*", "app/secret deny")], ""),
        (vec![app() + &variables("*", "app/s* deny")], ""),
        (vec![variables("d*", "app/secret* read; app/secret deny")], ""),
        (vec![app(), variables("*", "app/other deny"), variables("prod*", "app/secret deny")], "lrL"),
        // The path is not more specific.
        (vec![app(), variables("*", "app/* deny; * deny")], "lrL"),
        (vec![variables("default", "app/secret read"), variables("*", "app/secret deny; app/secret* deny")], "lrL"),
        // The deny of a namespace.
        (vec![app(), denied("default")], ""),
        (vec![variables("default", "app/secret read"), denied("default")], ""),
        (vec![variables("*", "app/secret read"), denied("def*")], ""),
        (vec![variables("*", "* read"), r#"namespace "*" { capabilities = ["deny"] }"#.to_owned()], ""),
        (vec![app(), denied("*"), denied("default*"), denied("prod")], "lrL"),
        (vec![app() + &denied("default")], "lrL"),
        (vec![app() + &denied("default"), denied("*")], "lrL"),
        (vec![app() + &denied("default"), denied("default")], ""),
        (vec![app() + &denied("default"), variables("default", "app/* write")], "lrL"),
        (vec![app() + &denied("default"), variables("default", "app/secret read,write")], "lrL"),
        // No deny uncovers a grant.
        (vec![app() + &denied("default"), variables("default", "app/secret write")], ""),
    ] {
        // With many policies and checks, the union decides.
        for padding in [0, 8] {
            let padded = [policies.clone(), vec![variables("other", "x read"); padding]].concat();
            let acl = twins(&padded);
            for _ in 0..if padding == 0 { 1 } else { 20 } {
                assert_eq!(allowed(&acl, "default", "app/secret"), letters, "{policies:#?}");
                let of_key =
                    [VarCapability::Read, VarCapability::Write].map(|it| acl.allows_key("default", "app/secret", it));
                assert_eq!(of_key, [letters.contains('r'), false], "{policies:#?}");
            }
        }
    }
}

#[test]
fn a_denied_namespace_leaves_other_policies_no_session_and_no_service() {
    let grants = variables("*", "* write") + r#"namespace "*" { service "web" { policy = "write" } }"#;
    let hidden_deny = denied("*") + &variables("default", "a read");
    for (other, expected) in [(variables("default", "a read"), true), (hidden_deny, false)] {
        let acl = twins(&[grants.clone(), other]);
        let by_agent = !published_by_rules(&acl.service_rules("default"), "default", &["web".to_owned()]).is_empty();
        let found =
            [acl.allows_some_key("default", VarCapability::Write), acl.publishes_service("default", "web"), by_agent];
        assert_eq!(found, [expected; 3]);
    }
}

#[test]
fn a_deny_beats_consuls_default_policy() {
    for (policy, expected) in
        [(variables("*", "a/b deny"), false), (denied("default"), false), (variables("*", "b deny"), true)]
    {
        let acl = twins(&[policy]).with_consul(ConsulAcl::new(Vec::new(), true));
        assert_eq!(acl.allows_key("default", "a/b", VarCapability::Read), expected);
        assert_eq!(acl.allows_all_keys_under("default", "a/", VarCapability::Destroy), expected);
        assert_eq!(acl.allows_keys_under("default", "a/", VarCapability::List) == Some(true), expected);
    }
}

#[test]
fn every_decision_for_a_prefix_obeys_the_denies() {
    let mut endings = vec![String::new()];
    for nth in 0..1 + 3 + 9 {
        endings.extend(["a", "b", "x"].map(|letter| format!("{}{letter}", endings[nth])));
    }
    let (read, mut permitted) = (VarCapability::Read, 0);
    for seed in 0..1_500 {
        let rng = &mut Rng::from_seed(seed);
        let mut texts = [const { String::new() }; 3];
        for _ in 0..2 + rng.below(4) {
            let namespace = ["name", "name", "n*", "*"][rng.below(4) as usize];
            let path = random_text(rng, b"aab*", 2) + ["*", "*", "*", "a"][rng.below(4) as usize];
            texts[rng.below(3) as usize] += &match ["read", "read", "read", "write", "deny", ""][rng.below(6) as usize]
            {
                "" => denied(namespace),
                word => variables(namespace, &format!("{path} {word}")) + "\n",
            };
        }
        let acl = twins(&Vec::from_iter(texts.iter().filter(|text| !text.is_empty()).cloned()));
        let acl = acl.with_consul(ConsulAcl::new(Vec::new(), seed % 4 == 0));
        let prefix = random_text(rng, b"aab", 2);
        let mut certain = acl.permitted_prefixes("name", &prefix, read);
        certain.extend(acl.allows_all_keys_under("name", &prefix, read).then(|| prefix.clone()));
        permitted += certain.len();
        let (of_variables, of_keys) =
            (acl.allows_variables_under("name", &prefix, read), acl.allows_keys_under("name", &prefix, read));
        for ending in &endings {
            let path = format!("{prefix}{ending}");
            let is_sound = of_variables.is_none_or(|all| all == acl.allows_variable("name", &path, read))
                && of_keys.is_none_or(|all| all == acl.allows_key("name", &path, read))
                && certain.iter().all(|start| acl.allows_key("name", &format!("{start}{ending}"), read));
            assert!(is_sound, "seed {seed}, {prefix:?}, {ending:?}: {texts:#?}");
        }
    }
    assert!(permitted > 200, "{permitted}");
}
