//! Translates a policy in Consul's language, for the error that refuses it.

use std::collections::BTreeSet;

use crate::state::acl::blocks::labelled;
use crate::state::acl::rules::policy_in;
use crate::wire::hcl;

/// Consul's resources that have no top-level block of the same name here.
const RESOURCES: [&str; 5] = ["key", "service", "session", "event", "query"];

/// The lines of a translation.
#[derive(Default)]
struct Translation {
    paths: Vec<String>,
    in_namespace: Vec<String>,
    top: BTreeSet<String>,
    omitted: Vec<String>,
}

impl Translation {
    /// Translates one rule. Returns `None` if it has no equivalent.
    fn add(&mut self, kind: &str, label: &str, policy: &str) -> Option<()> {
        let (resource, star) = kind.strip_suffix("_prefix").map_or((kind, ""), |resource| (resource, "*"));
        let glob = format!("{label}{star}");
        match (resource, policy) {
            // Sessions and `agent/self` need no rule.
            ("session" | "agent", "read" | "write") => {}
            // A star is an ordinary character in Consul, and would grant more here.
            _ if label.contains('*') || label.starts_with('/') || glob.is_empty() => return None,
            ("key", _) => {
                let capabilities: &[&str] = match policy {
                    "read" | "list" => &["read"],
                    "write" => &["read", "write", "destroy"],
                    "deny" => &["deny"],
                    _ => return None,
                };
                self.paths.push(format!("    path {glob:?} {{ capabilities = {capabilities:?} }}"));
            }
            ("service", "read" | "write") => {
                self.in_namespace.push(format!("  service {glob:?} {{ policy = {policy:?} }}"))
            }
            // Here, `write` would also allow draining and purging every node.
            ("node", "read" | "write") if glob == "*" => _ = self.top.insert("node { policy = \"read\" }".to_owned()),
            _ => return None,
        }
        Some(())
    }

    fn into_text(self, namespace: &str) -> String {
        let block = |head: String, lines: Vec<String>, end: &str| {
            (!lines.is_empty()).then(|| format!("{head} {{\n{}\n{end}", lines.join("\n")))
        };
        let inner = block("  keys".to_owned(), self.paths, "  }").into_iter().chain(self.in_namespace).collect();
        let omitted = self.omitted.iter().map(|rule| format!("/* no equivalent: {} */", rule.replace("*/", "* /")));
        let lines: Vec<String> =
            omitted.chain(block(format!("namespace {namespace:?}"), inner, "}")).chain(self.top).collect();
        if lines.is_empty() { "/* no rule is needed */".to_owned() } else { lines.join("\n") }
    }
}

/// Returns the equivalent of a policy in Consul's language, or `None` if the text is no such policy.
pub(crate) fn equivalent(text: &str, namespace: &str) -> Option<String> {
    let items = hcl::read(text).ok()?;
    let kinds = || items.iter().filter_map(|item| item.keys.first()).map(String::as_str);
    if !kinds().any(|kind| kind.ends_with("_prefix") || RESOURCES.contains(&kind))
        || kinds().any(|kind| kind == "namespace")
    {
        return None;
    }
    let mut translation = Translation::default();
    for item in &items {
        let kind = item.keys.first()?;
        let Ok(rules) = labelled(std::slice::from_ref(item), kind) else {
            translation.omitted.push(kind.escape_debug().to_string());
            continue;
        };
        for (label, body) in rules {
            let policy = policy_in(body).ok().flatten().unwrap_or_default();
            if translation.add(kind, label, &policy).is_none() {
                translation.omitted.push(format!("{} {label:?} with policy {policy:?}", kind.escape_debug()));
            }
        }
    }
    Some(translation.into_text(namespace))
}

#[cfg(test)]
mod tests {
    use super::equivalent;
    use crate::state::acl::rules::{Acl, Rules, VarCapability};

    #[test]
    fn the_equivalent_is_a_policy_that_grants_the_same_keys() {
        let consul = r#"
            key_prefix "vault/" { policy = "write" }
            key "vault/root" { policy = "deny" }
            key "a*/" { policy = "write" }
            session_prefix "" { policy = "write" }
            node_prefix "" { policy = "write" }
            keyring = "read"
        "#;
        let text = equivalent(consul, "db").unwrap();
        let acl = Acl::of(vec![Rules::parse(&text).unwrap().into()]);
        let may = ["vault/a", "vault/root", "ab/"].map(|key| acl.allows_key("db", key, VarCapability::Destroy));
        assert_eq!((may, acl.node_write(), text.matches("no equivalent").count()), ([true, false, false], false, 2));
        assert!(!acl.has_variable_rules("db"));
        let json = equivalent(r#"{"key_prefix": {"": {"policy": "read"}}}"#, "db").unwrap();
        assert!(json.contains(r#"path "*" { capabilities = ["read"] }"#), "{json}");
        assert_eq!(equivalent(&text, "db"), None);
    }
}
