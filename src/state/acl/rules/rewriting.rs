//! Writes the `keys` blocks that keep the meaning which `variables` blocks had up to version 0.1.4.
//!
//! **Invariant:** the texts that these functions return must never change, because every replica computes it when it
//! applies the migration.

use std::collections::BTreeSet;
use std::fmt::Write;

use super::{NamedRule, NamespaceRule, Rules};
use crate::state::acl::capabilities;
use crate::wire::hcl;

const ADDED: &str = "# Added by holdfast 0.1.5, in which a variables block no longer covers Consul's keys.\n\
                     # Remove the paths that this policy needs only for variables.\n";
const REWRITTEN: &str = "# Rewritten by holdfast 0.1.5 with the same meaning. The text was:\n";

/// Returns the text of a policy with a `keys` rule for each `variables` rule, or `None` if it lacks none.
pub(crate) fn with_key_rules(rules: &Rules) -> Option<String> {
    with_rules_for_keys(rules, NamedRule::clone)
}

/// Like [`with_key_rules`], but `history` becomes `read`, which is all that it has granted on keys.
pub(crate) fn with_key_rules_without_history(rules: &Rules) -> Option<String> {
    with_rules_for_keys(rules, |rule| {
        let mut capabilities = Vec::from_iter(rule.capabilities.iter().filter(|word| *word != "history").cloned());
        if capabilities.len() < rule.capabilities.len() && !capabilities.iter().any(|word| word == "read") {
            capabilities.push("read".to_owned());
        }
        NamedRule { capabilities, ..rule.clone() }
    })
}

fn with_rules_for_keys(rules: &Rules, for_keys: fn(&NamedRule) -> NamedRule) -> Option<String> {
    let of_keys = rules.namespaces.iter().flat_map(|block| block.keys.iter().flatten().map(|rule| entry(block, rule)));
    let present: BTreeSet<_> = of_keys.collect();
    let mut added = String::new();
    for block in &rules.namespaces {
        let wanted = Vec::from_iter(block.variables.iter().flatten().map(for_keys));
        added += &keys_block(&block.name, wanted.iter().filter(|it| !present.contains(&entry(block, it))));
    }
    if added.is_empty() {
        return None;
    }
    // Nothing can be appended to JSON, and a policy with faults would ignore its `keys` blocks.
    let start = if rules.refused.is_some() || hcl::is_json(&rules.raw) {
        let comments: String = rules.raw.lines().flat_map(|line| ["# ", line, "\n"]).collect();
        format!("{REWRITTEN}{comments}{}", rules.to_hcl())
    } else {
        format!("{}\n", rules.raw.strip_suffix('\n').unwrap_or(&rules.raw))
    };
    Some(format!("{start}\n{ADDED}{added}"))
}

fn entry<'a>(block: &'a NamespaceRule, rule: &'a NamedRule) -> (&'a str, &'a str, &'a [String]) {
    (&block.name, &rule.name, &rule.capabilities)
}

/// Returns a namespace block with only these rules for keys, or nothing if there are none.
pub(super) fn keys_block<'a>(namespace: &str, rules: impl Iterator<Item = &'a NamedRule>) -> String {
    let keys = paths_block("keys", rules);
    if keys.is_empty() { keys } else { format!("namespace {} {{\n{keys}}}\n", quoted(namespace)) }
}

fn paths_block<'a>(kind: &str, rules: impl Iterator<Item = &'a NamedRule>) -> String {
    let line = |rule: &NamedRule| {
        format!("    path {} {{ capabilities = {} }}\n", quoted(&rule.name), list(rule.capabilities.iter()))
    };
    let lines: String = rules.map(line).collect();
    if lines.is_empty() { lines } else { format!("  {kind} {{\n{lines}  }}\n") }
}

fn list<'a>(words: impl Iterator<Item = &'a String>) -> String {
    format!("[{}]", words.map(|word| quoted(word)).collect::<Vec<_>>().join(", "))
}

fn quoted(text: &str) -> String {
    let mut out = String::from('"');
    for letter in text.chars() {
        match letter {
            '"' | '\\' => out.extend(['\\', letter]),
            '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' => _ = write!(out, "\\u{:04x}", u32::from(letter)),
            _ => out.push(letter),
        }
    }
    out + "\""
}

/// Returns the lines with a block's `policy`, and with those of its capabilities that `expand` does not derive from it.
fn attributes(policy: &str, capabilities: &[String], expand: fn(&str, &mut Vec<String>)) -> String {
    let mut implied = Vec::new();
    expand(policy, &mut implied);
    let mut own = capabilities.iter().filter(|word| !implied.contains(word)).peekable();
    let policy = (!policy.is_empty()).then(|| format!("  policy = {}\n", quoted(policy)));
    let own = own.peek().is_some().then(|| format!("  capabilities = {}\n", list(own)));
    policy.into_iter().chain(own).collect()
}

impl Rules {
    /// Returns a valid policy in HCL that has these rules.
    fn to_hcl(&self) -> String {
        let mut out = String::new();
        let mut block = |head: &str, body: &str| _ = write!(out, "{head} {{\n{body}}}\n");
        for it in &self.namespaces {
            let mut body = attributes(&it.policy, &it.capabilities, capabilities::expand_namespace);
            for service in &it.services {
                let _ =
                    writeln!(body, "  service {} {{ policy = {} }}", quoted(&service.name), quoted(&service.policy));
            }
            body += &paths_block("variables", it.variables.iter().flatten());
            body += &paths_block("keys", it.keys.iter().flatten());
            block(&format!("namespace {}", quoted(&it.name)), &body);
        }
        for it in &self.node_pools {
            let body = attributes(&it.policy, &it.capabilities, capabilities::expand_node_pool);
            block(&format!("node_pool {}", quoted(&it.name)), &body);
        }
        for it in &self.host_volumes {
            let body = attributes(&it.policy, &it.capabilities, capabilities::expand_host_volume);
            block(&format!("host_volume {}", quoted(&it.name)), &body);
        }
        if let Some(it) = &self.operator {
            block("operator", &attributes(&it.policy, &it.capabilities, capabilities::expand_operator));
        }
        let Rules { agent, node, sentinel, quota, plugin, .. } = self;
        for (kind, policy) in
            [("agent", agent), ("node", node), ("sentinel", sentinel), ("quota", quota), ("plugin", plugin)]
        {
            policy.iter().for_each(|policy| block(kind, &attributes(policy, &[], |_, _| {})));
        }
        out
    }
}
