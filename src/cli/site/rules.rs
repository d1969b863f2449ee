//! Writes the policy that the options of `holdfast site grant` stand for: the default grant with their additions.

use std::collections::BTreeSet;

use crate::cli::args::GrantAdditions;
use crate::cli::enrolment::policies::{READ, WRITE, path_rule, patterns_of};
use crate::edge::consul::settings::quoted;

/// Returns the text of the policy.
pub(super) fn with_additions(additions: &GrantAdditions) -> String {
    let GrantAdditions { read_keys, write_keys, read_variables, write_variables, namespace, write_catalog } = additions;
    let services = if *write_catalog { "  service \"*\" { policy = \"write\" }\n" } else { "" };
    // Only the servers know the namespace of Consul's keys and catalog.
    let mut text = namespace_block("*", &(paths_block("keys", read_keys, write_keys) + services));
    let variables = paths_block("variables", read_variables, write_variables);
    if !variables.is_empty() {
        text += &namespace_block(namespace.as_deref().unwrap_or("default"), &variables);
    }
    let nodes = if *write_catalog { "write" } else { "read" };
    format!("{text}node {{ policy = \"{nodes}\" }}\n")
}

/// Returns the block of a namespace. Each one allows `read-job`, since the block for a name outranks that for `*`.
fn namespace_block(name: &str, rules: &str) -> String {
    format!("namespace {} {{\n  capabilities = [\"read-job\"]\n{rules}}}\n", quoted(name))
}

/// Returns a block with the rules for some trees, or nothing if there are none.
fn paths_block(kind: &str, read: &[String], write: &[String]) -> String {
    let [read, write] = [read, write].map(|all| all.iter().flat_map(|it| patterns_of(it)).collect::<BTreeSet<_>>());
    // The narrowest rule alone decides, so one for reading must not stand inside a tree that may be written.
    let is_written = |pattern: &str| {
        write.iter().any(|wide| wide.strip_suffix('*').map_or(wide == pattern, |start| pattern.starts_with(start)))
    };
    let rule = |pattern: &String| path_rule(pattern, if is_written(pattern) { WRITE } else { READ });
    let rules: String = read.union(&write).map(rule).collect();
    if rules.is_empty() { rules } else { format!("  {kind} {{\n{rules}  }}\n") }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use clap::Parser;

    use super::*;
    use crate::cli::args::{Cli, Command, SiteCommand};
    use crate::state::acl::rules::{Acl, Rules, VarCapability};
    use crate::wire::body::site::DEFAULT_GRANT;

    fn parse(options: &[&str]) -> Option<GrantAdditions> {
        match Cli::try_parse_from(["holdfast", "site", "grant", "dc2"].iter().chain(options)).ok()?.command {
            Command::Site(SiteCommand::Grant(args)) => Some(args.additions),
            _ => None,
        }
    }

    fn granted(options: &[&str]) -> Acl {
        Acl::of(vec![Arc::new(Rules::parse(&with_additions(&parse(options).unwrap())).unwrap())])
    }

    #[test]
    fn without_additions_the_rules_are_the_default_grant() {
        let rules = Rules::parse(&with_additions(&GrantAdditions::default())).unwrap();
        assert!(rules.has_same_rules(&Rules::parse(DEFAULT_GRANT).unwrap()));
    }

    #[test]
    fn variables_are_granted_in_their_namespace_and_all_services_stay_readable() {
        let acl = granted(&["--read-keys", "app/", "--write-variables", "jobs", "--namespace", "shop"]);
        assert!(["shop", "default"].iter().all(|namespace| acl.reads_service(namespace, "web")) && acl.node_read());
        assert!(!acl.publishes_service("shop", "web") && !acl.node_write());
        let writes = |(namespace, path)| acl.allows_variable(namespace, path, VarCapability::Write);
        let places = [("shop", "jobs"), ("shop", "jobs/a"), ("shop", "jobs2"), ("default", "jobs/a")];
        assert_eq!(places.map(writes), [true, true, false, false]);
        assert!(acl.allows_key("shop", "app/a", VarCapability::Read));
        assert!(!acl.allows_variable("shop", "app/a", VarCapability::Read));
        assert!(!acl.allows_key("shop", "jobs/a", VarCapability::Read));
    }

    #[test]
    fn a_prefix_for_reading_takes_nothing_from_one_for_writing() {
        let acl = granted(&["--read-keys", "*", "--write-keys", "app/", "--read-keys", "app/db"]);
        let keys = ["app/db", "app/db/a", "app/x", "apple"];
        assert_eq!(keys.map(|key| acl.allows_key("default", key, VarCapability::Write)), [true, true, true, false]);
        assert!(keys.iter().all(|key| acl.allows_key("default", key, VarCapability::Read)));
    }

    #[test]
    fn the_catalog_can_be_written_without_any_key() {
        let acl = granted(&["--write-catalog"]);
        assert!(acl.node_write() && acl.publishes_service("default", "db"));
        assert!(!acl.allows_key("default", "a", VarCapability::List));
    }

    #[test]
    fn quotes_in_a_prefix_add_no_rule() {
        let prefix = r#"a\" { capabilities = ["write"] } path "b ${c}/"#;
        let acl = granted(&["--read-keys", prefix]);
        assert!(acl.allows_key("default", &format!("{prefix}x"), VarCapability::Read));
        assert!(!acl.allows_some_key("default", VarCapability::Write));
    }

    #[test]
    fn unclear_options_are_refused() {
        for options in [
            &["--read-keys", ""][..],
            &["--read-keys", "a*b"],
            &["--write-keys", "/a"],
            &["--write-keys", "a\nb"],
            &["--read-variables", "a*"],
            &["--namespace", "shop", "--read-keys", "a"],
            &["--default", "--write-catalog"],
            &["--rules", "file", "--read-keys", "a"],
            &["--rules", "file", "--default"],
        ] {
            assert_eq!(parse(options), None, "{options:?}");
        }
    }
}
