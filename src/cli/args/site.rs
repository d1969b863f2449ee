//! The commands and flags of `holdfast site`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};

use crate::api::kv::check_key;

use super::enrolment::parse_prefix;

/// Checks the prefix of a tree of keys. A policy cannot name a key that has a `*`, or that begins with a slash.
fn parse_key_prefix(text: &str) -> Result<String, String> {
    if text != "*" && (text.is_empty() || text.starts_with('/') || text.contains('*')) {
        let rule = "a prefix is not empty, and has no * and no leading slash; write app/ for the keys below app, or \
                    '*' alone for all";
        return Err(rule.to_owned());
    }
    check_key(text, true).map(|()| text.to_owned())
}

/// The subcommands of `holdfast site`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum SiteCommand {
    /// Print an invitation with which another site links to this one
    ///
    /// The invitation works once, for an hour. Keep it secret until then.
    #[command(after_help = "Example: holdfast site invite > invitation.txt")]
    Invite,
    /// Link this site and the one that has made an invitation, both ways
    ///
    /// The servers of each site must reach the RPC port of the other's. The command waits 20 seconds for the link, and
    /// then exits with status 3 while the servers keep trying. Other users can see arguments, so pass the invitation in
    /// a file or on standard input.
    #[command(after_help = "Example: holdfast site link - < invitation.txt")]
    Link {
        /// Turn on the links that a snapshot has brought, unless this cluster is only a copy
        #[arg(long, conflicts_with = "token")]
        resume: bool,
        /// The invitation, a file that contains it, or "-" for standard input
        #[arg(value_name = "TOKEN", required_unless_present = "resume")]
        token: Option<String>,
    },
    /// List the linked sites
    ///
    /// A link is up, down, off after a restore, or ended until a new invitation. An invitation that the servers are
    /// using is joining or refused.
    #[command(visible_alias = "ls", after_help = "Example: holdfast site list")]
    List,
    /// Show or replace what a linked site may do at this one
    ///
    /// Each call with options replaces the whole grant. Without --rules, the site may also read all services and nodes.
    /// A caller there needs the same permissions at its own site. The prefix "app/" means everything below app, "app"
    /// includes app itself, and "*" means all.
    #[command(after_help = "Example: holdfast site grant --read-keys app/ --write-variables jobs/ dc2")]
    Grant(SiteGrantArgs),
    /// End the link to a site, or stop using its invitation
    #[command(after_help = "Example: holdfast site unlink dc2")]
    Unlink {
        /// Name of the site
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// Arguments of `holdfast site grant`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct SiteGrantArgs {
    /// The additions to the default grant.
    #[command(flatten)]
    pub additions: GrantAdditions,
    /// Use the policy in this file as the whole grant; "-" for standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["additions", "is_default"])]
    pub rules: Option<PathBuf>,
    /// Return to the default grant, which reads services and nodes
    #[arg(long = "default", conflicts_with = "additions")]
    pub is_default: bool,
    /// Name of the site
    #[arg(value_name = "NAME")]
    pub name: String,
}

/// The flags of `holdfast site grant` that add to the default grant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
#[group(id = "additions", multiple = true)]
#[command(group = ArgGroup::new("variables").args(["read_variables", "write_variables"]).multiple(true))]
pub(crate) struct GrantAdditions {
    /// Allow reading the keys below this prefix; can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = parse_key_prefix)]
    pub read_keys: Vec<String>,
    /// Also allow writing, deleting, history and undo; can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = parse_key_prefix)]
    pub write_keys: Vec<String>,
    /// Allow reading the variables below this path; can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = parse_prefix)]
    pub read_variables: Vec<String>,
    /// Also allow writing, deleting, locks, history and undo; can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = parse_prefix)]
    pub write_variables: Vec<String>,
    /// Namespace of those variables [default: default]
    #[arg(long, value_name = "NAME", requires = "variables")]
    pub namespace: Option<String>,
    /// Allow registering and removing nodes without an agent, and their services
    #[arg(long)]
    pub write_catalog: bool,
}
