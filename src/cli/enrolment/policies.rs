//! The policies that `--read`, `--write` and `--read-only` stand for.
//!
//! A policy's name follows from its rules, so all holders of the same access share one policy, and none can be changed
//! by a later command.

use crate::cli::args::PrefixArgs;
use crate::cli::{Context, Failure};
use crate::edge::consul::settings::quoted;
use crate::state::acl::rules::{Rules, with_key_rules, with_key_rules_without_history};
use crate::wire::body::acl::{AclPolicy, AclPolicySetRequest, AclPolicyUpsertRequest};
use crate::wire::join_token::digest_of;
use crate::wire::methods::{self};

use super::admin;

/// The capabilities of `--read`, which include listing and seeing locks.
pub(in crate::cli) const READ: &str = r#""read""#;
/// The capabilities of `--write`: locks need `read` and `write`, and an undo also `history` and `destroy`.
pub(in crate::cli) const WRITE: &str = r#""read", "write", "destroy", "history""#;
/// Maximum number of a prefix's characters in a policy's name.
const LABEL_MAX: usize = 64;
/// Number of hexadecimal digits that tell the policies of similar prefixes apart.
const DIGEST_DIGITS: usize = 12;

/// The rules leave out `agent`, which would show the servers' logs and environments.
const READ_ONLY_RULES: &str = r#"namespace "*" {
  capabilities = ["read-job"]
  variables {
    path "*" { capabilities = ["list"] }
  }
  keys {
    path "*" { capabilities = ["list"] }
  }
}
node_pool "*" { policy = "read" }
node { policy = "read" }
operator { policy = "read" }
"#;

/// Returns the policy of `--read-only`.
pub(super) fn read_only() -> AclPolicy {
    let [name, description, rules] =
        ["holdfast-read-only", "Made for read-only profiles", READ_ONLY_RULES].map(str::to_owned);
    AclPolicy { name, description, rules, ..AclPolicy::default() }
}

/// Returns a policy for each `--read` and `--write`, in `namespace` or else the default one.
///
/// # Errors
/// The namespace is no name.
pub(super) fn of_prefixes(args: &PrefixArgs, namespace: Option<&str>) -> Result<Vec<AclPolicy>, Failure> {
    let namespace = namespace.unwrap_or("default");
    let read = args.read.iter().map(|prefix| of_prefix(("read", READ), namespace, prefix));
    let write = args.write.iter().map(|prefix| of_prefix(("write", WRITE), namespace, prefix));
    let policies: Vec<AclPolicy> = read.chain(write).collect();
    let is_name =
        !namespace.is_empty() && namespace.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if policies.is_empty() || is_name || namespace == "*" {
        Ok(policies)
    } else {
        Err(Failure::Usage("--namespace must be the name of a namespace, or \"*\"".to_owned()))
    }
}

/// Returns the policy that `--read-only` also needs beside `--read`, whose block for `namespace` outranks that for `*`.
/// [`of_prefixes`] must have accepted the namespace.
pub(super) fn lookups(namespace: Option<&str>) -> AclPolicy {
    let namespace = namespace.unwrap_or("default");
    let rules = format!("namespace \"{namespace}\" {{ capabilities = [\"read-job\"] }}\n");
    AclPolicy {
        name: format!("look-up-{}", &digest_of(&rules)[..DIGEST_DIGITS]),
        description: format!("Made for --read-only with --read in the namespace {namespace}"),
        rules,
        ..AclPolicy::default()
    }
}

/// Returns the patterns for one tree, which a prefix selects as in `var purge --recursive`, or for all if that is `*`.
pub(in crate::cli) fn patterns_of(prefix: &str) -> Vec<String> {
    match prefix {
        "*" => vec![prefix.to_owned()],
        _ if prefix.ends_with('/') => vec![format!("{prefix}*")],
        _ => vec![prefix.to_owned(), format!("{prefix}/*")],
    }
}

/// Returns the line of a `variables` or `keys` block that gives these capabilities on a pattern.
pub(in crate::cli) fn path_rule(pattern: &str, capabilities: &str) -> String {
    format!("    path {} {{ capabilities = [{capabilities}] }}\n", quoted(pattern))
}

/// Returns the policy for the tree of a prefix.
fn of_prefix((option, capabilities): (&str, &str), namespace: &str, prefix: &str) -> AclPolicy {
    let root = prefix.trim_end_matches(['/', '*']);
    let paths: Vec<String> = patterns_of(prefix).iter().map(|pattern| path_rule(pattern, capabilities)).collect();
    let rules = format!("namespace \"{namespace}\" {{\n  variables {{\n{}  }}\n}}\n", paths.concat());
    let label: String = root.chars().take(LABEL_MAX).map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    let label = if label.is_empty() { "all" } else { &label };
    AclPolicy {
        name: format!("{option}-{label}-{}", &digest_of(&rules)[..DIGEST_DIGITS]),
        description: format!("Made for --{option} {prefix} in the namespace {namespace}"),
        rules,
        ..AclPolicy::default()
    }
}

/// Whether a stored text has the wanted rules. A policy from before the `keys` blocks has got one from the migration.
fn is_unedited(stored: &str, wanted: &str) -> bool {
    let rewrites: [fn(&Rules) -> Option<String>; 2] = [with_key_rules, with_key_rules_without_history];
    rewrites.into_iter().any(|rewrite| {
        let migrated =
            |text: &str| Rules::parse(text).and_then(|rules| rewrite(&rules).map_or(Ok(rules), |it| Rules::parse(&it)));
        migrated(stored).is_ok_and(|stored| migrated(wanted).is_ok_and(|wanted| wanted.has_same_rules(&stored)))
    })
}

/// Creates those of the `wanted` policies that do not exist. Returns the `named` ones, followed by their names.
///
/// # Errors
/// A call fails, or a policy of such a name has other rules, which might grant more.
pub(super) fn store(context: &Context, named: &[String], mut wanted: Vec<AclPolicy>) -> Result<Vec<String>, Failure> {
    wanted.sort_by(|one, other| one.name.cmp(&other.name));
    wanted.dedup_by(|one, other| one.name == other.name);
    let names: Vec<String> = wanted.iter().map(|policy| policy.name.clone()).collect();
    if names.is_empty() {
        return Ok(named.to_vec());
    }
    let request = AclPolicySetRequest { names: names.clone(), query: context.fresh_query() };
    let stored = context.client().invoke(methods::AclGetPolicies, &request)?.policies;
    let is_edited = |policy: &&AclPolicy| {
        stored.get(policy.name.as_str()).is_some_and(|found| !is_unedited(&found.rules, &policy.rules))
    };
    if let Some(AclPolicy { name, .. }) = wanted.iter().find(is_edited) {
        return Err(Failure::Other(format!(
            "the policy {name} has been edited; give --policy {name} to use it as it is, or delete it first"
        )));
    }
    wanted.retain(|policy| !stored.contains_key(policy.name.as_str()));
    if !wanted.is_empty() {
        let request = AclPolicyUpsertRequest { policies: wanted, write: context.write() };
        admin::write(context, methods::AclUpsertPolicies, &request)?;
    }
    Ok([named, names.as_slice()].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_policy_of_an_earlier_release_is_unedited_before_and_after_its_migration() {
        let earlier = READ_ONLY_RULES.replace("  keys {\n    path \"*\" { capabilities = [\"list\"] }\n  }\n", "");
        let migrated = with_key_rules(&Rules::parse(&earlier).unwrap()).unwrap();
        let edited = migrated.replace("\"list\"", "\"read\"");
        let texts = [READ_ONLY_RULES, &*earlier, &*migrated, &*edited];
        assert_eq!(texts.map(|text| is_unedited(text, READ_ONLY_RULES)), [true, true, true, false]);
    }

    #[test]
    fn a_prefix_covers_its_tree_and_no_neighbour() {
        let long = "a".repeat(128);
        let mut names = std::collections::BTreeSet::new();
        for (prefix, patterns) in [
            ("app/", "app/*".to_owned()),
            ("app", "app app/*".to_owned()),
            ("app/db", "app/db app/db/*".to_owned()),
            ("app-db", "app-db app-db/*".to_owned()),
            ("*", "*".to_owned()),
            (&*long, format!("{long} {long}/*")),
        ] {
            let AclPolicy { name, rules, .. } = of_prefix(("read", READ), "default", prefix);
            let found: Vec<&str> = rules.split("path \"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
            assert_eq!(found.join(" "), patterns);
            assert!(Rules::parse(&rules).is_ok() && name.len() <= 128 && names.insert(name), "{prefix}");
        }
    }
}
