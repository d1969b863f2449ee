//! The commands and flags of `holdfast node` and `holdfast service`.

use std::time::Duration;

use clap::{ArgGroup, Subcommand};

use crate::base::time;

/// The subcommands of `holdfast node`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum NodeCommand {
    /// List nodes
    ///
    /// A node whose agent the leader no longer hears shows as silent or stopped, until it counts as down.
    #[command(after_help = "Example: holdfast node list --prefix 4f")]
    #[command(visible_alias = "ls")]
    List {
        /// List only nodes whose ID begins with these digits
        #[arg(long, value_name = "HEX", default_value = "", hide_default_value = true)]
        prefix: String,
    },
    /// Show one node, with its services and host statistics
    #[command(after_help = "Example: holdfast node status web-03")]
    Status {
        /// Name of the node, its ID, or a unique prefix of the ID
        #[arg(value_name = "NODE")]
        id: String,
    },
    /// Take a node out of service, or put it back
    #[command(after_help = "Examples:\n  holdfast node drain web-03\n  holdfast node drain --disable web-03")]
    Drain {
        /// Make the node ineligible and stop listing its services (the default)
        #[arg(long)]
        enable: bool,
        /// Cancel the drain: make the node eligible and list its services again
        #[arg(long, conflicts_with_all = ["enable", "deadline"])]
        disable: bool,
        /// Time after which Nomad servers stop the remaining allocations; 0s for no limit
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = time::parse_duration)]
        deadline: Duration,
        /// Name of the node, its ID, or a unique prefix of the ID
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// Mark a node as eligible or ineligible for new work
    #[command(after_help = "Example: holdfast node eligibility --disable web-03")]
    #[command(group = ArgGroup::new("mode").required(true).args(["enable", "disable"]))]
    Eligibility {
        /// Mark the node as eligible
        #[arg(long)]
        enable: bool,
        /// Mark the node as ineligible
        #[arg(long)]
        disable: bool,
        /// Name of the node, its ID, or a unique prefix of the ID
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// Remove a node and its services; an agent that is still running registers again
    #[command(after_help = "Example: holdfast node purge web-03")]
    #[command(visible_aliases = ["rm", "remove", "delete"])]
    Purge {
        /// Name of the node, its ID, or a unique prefix of the ID
        #[arg(value_name = "NODE")]
        node: String,
    },
}

/// The subcommands of `holdfast service`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum ServiceCommand {
    /// List services, and their instances that are unhealthy or warn
    #[command(after_help = "Example: holdfast service list --namespace \"*\"")]
    #[command(visible_alias = "ls")]
    List {
        /// Namespace of the services, or "*" for all namespaces
        #[arg(long, value_name = "NAME", default_value = "default")]
        namespace: String,
        /// List only services whose name begins with this prefix
        #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true)]
        prefix: String,
    },
    /// Show all instances of a service with their health
    ///
    /// The exit status is 1 if the service has no instance.
    #[command(after_help = "Example: holdfast service info web")]
    Info {
        /// Namespace of the service, or "*" for all namespaces
        #[arg(long, value_name = "NAME", default_value = "default")]
        namespace: String,
        /// Name of the service
        #[arg(value_name = "SERVICE")]
        service: String,
    },
    /// Remove one instance of a service; an agent that still has it publishes it again
    #[command(after_help = "Example: holdfast service delete --node web-03 web web-1")]
    #[command(visible_aliases = ["rm", "purge"])]
    Delete {
        /// Namespace of the service
        #[arg(long, value_name = "NAME", default_value = "default")]
        namespace: String,
        /// Name or ID of the instance's node; needed if several nodes have an instance with this ID
        #[arg(long, value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        node: Option<String>,
        /// Name of the service
        #[arg(value_name = "SERVICE")]
        service: String,
        /// ID of the instance, as "holdfast service info" shows it
        #[arg(value_name = "ID")]
        instance: String,
    },
    /// Stop listing one service of a node, or list it again
    ///
    /// The node's agent must be running. A reason has at most 200 bytes.
    #[command(after_help = "Example: holdfast service maintenance --reason \"new release\" web web-03")]
    Maintenance {
        /// Namespace of the service
        #[arg(long, value_name = "NAME", default_value = "default")]
        namespace: String,
        /// Begin the maintenance (the default)
        #[arg(long)]
        enable: bool,
        /// End the maintenance
        #[arg(long, conflicts_with_all = ["enable", "reason"])]
        disable: bool,
        /// The reason that "holdfast service info" shows
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Select only the instance with this port
        #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
        port: Option<u16>,
        /// Select only the instance with this ID, as "holdfast service info" shows it
        #[arg(long, value_name = "ID", conflicts_with = "port")]
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        id: Option<String>,
        /// Name of the service, or the ID of one instance
        #[arg(value_name = "SERVICE")]
        service: String,
        /// Name of the node, its ID, or a unique prefix of the ID
        #[arg(value_name = "NODE")]
        node: String,
    },
}
