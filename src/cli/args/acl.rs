//! The commands and flags of `holdfast acl`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;

use crate::base::time;

/// The subcommands of `holdfast acl`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum AclCommand {
    /// Create the first management token
    ///
    /// The command works only once. A given secret must be a UUID.
    #[command(after_help = "Example: holdfast acl bootstrap --json | jq -r .secret")]
    Bootstrap {
        /// File that contains the secret for the new token, or "-" for standard input [default: generate one]
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
    },
    /// Manage tokens, which identify callers
    #[command(subcommand)]
    Token(TokenCommand),
    /// Manage policies, which define what callers may do
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Manage roles, which group policies under one name
    #[command(subcommand)]
    Role(RoleCommand),
}

/// The subcommands of `holdfast acl token`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum TokenCommand {
    /// List tokens without their secrets
    #[command(after_help = "Example: holdfast acl token list")]
    #[command(visible_alias = "ls")]
    List,
    /// Show the token that this command uses, including its secret
    #[command(name = "self", after_help = "Example: HOLDFAST_TOKEN=$(cat token) holdfast acl token self")]
    Own,
    /// Show the token that this command uses, without its secret
    #[command(after_help = "Example: holdfast acl token whoami")]
    Whoami,
    /// Show a token, including its secret
    #[command(after_help = "Example: holdfast acl token info a42f1bb7-e831-4c9a-a34d-1205c4615129")]
    Info {
        /// Accessor of the token
        #[arg(value_name = "ACCESSOR")]
        accessor: String,
    },
    /// Create a token
    #[command(after_help = "Example: holdfast acl token create --name web --policy app-read --ttl 8h")]
    Create {
        /// Descriptive name of the token
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        name: String,
        /// Policy to attach; can be given more than once
        #[arg(long, value_name = "NAME")]
        policy: Vec<String>,
        /// Role to attach, by ID or name; can be given more than once
        #[arg(long, value_name = "ROLE")]
        role: Vec<String>,
        /// Create a management token, which allows everything
        #[arg(long, conflicts_with_all = ["policy", "role"])]
        management: bool,
        /// Set Nomad's Global flag; the token is still valid only in the region that creates it
        #[arg(long)]
        global: bool,
        /// Let the token expire after this time
        #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
        ttl: Option<Duration>,
    },
    /// Change the name, policies or roles of a token
    #[command(after_help = "\
Example:
  holdfast acl token update --policy app-read --policy app-write \\
    a42f1bb7-e831-4c9a-a34d-1205c4615129")]
    Update {
        /// Descriptive name of the token [default: unchanged]
        #[arg(long, value_name = "TEXT")]
        name: Option<String>,
        /// Policy to attach; can be given more than once [default: unchanged]
        #[arg(long, value_name = "NAME")]
        policy: Vec<String>,
        /// Role to attach, by ID or name; can be given more than once [default: unchanged]
        #[arg(long, value_name = "ROLE")]
        role: Vec<String>,
        /// Remove all policies
        #[arg(long, conflicts_with = "policy")]
        no_policies: bool,
        /// Remove all roles
        #[arg(long, conflicts_with = "role")]
        no_roles: bool,
        /// Accessor of the token
        #[arg(value_name = "ACCESSOR")]
        accessor: String,
    },
    /// Remove a token
    #[command(after_help = "Example: holdfast acl token delete a42f1bb7-e831-4c9a-a34d-1205c4615129")]
    #[command(visible_aliases = ["rm", "purge"])]
    Delete {
        /// Accessor of the token
        #[arg(value_name = "ACCESSOR")]
        accessor: String,
    },
}

/// The subcommands of `holdfast acl policy`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum PolicyCommand {
    /// List policies
    #[command(after_help = "Example: holdfast acl policy list")]
    #[command(visible_alias = "ls")]
    List,
    /// Show a policy
    #[command(after_help = "Example: holdfast acl policy info app-read")]
    Info {
        /// Name of the policy
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Create or change a policy
    #[command(after_help = "Example:\n  holdfast acl policy apply --description \"Reads app/\" app-read app-read.hcl")]
    Apply {
        /// Description of the policy [default: unchanged]
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        /// Name of the policy
        #[arg(value_name = "NAME")]
        name: String,
        /// File that contains the rules, in HCL or JSON, or "-" for standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Remove a policy
    #[command(after_help = "Example: holdfast acl policy delete app-read")]
    #[command(visible_aliases = ["rm", "purge"])]
    Delete {
        /// Name of the policy
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// The subcommands of `holdfast acl role`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum RoleCommand {
    /// List roles
    #[command(after_help = "Example: holdfast acl role list")]
    #[command(visible_alias = "ls")]
    List,
    /// Show a role
    #[command(after_help = "Example: holdfast acl role info web-team")]
    Info {
        /// ID or name of the role
        #[arg(value_name = "ROLE")]
        role: String,
    },
    /// Create a role
    #[command(after_help = "Example:\n  holdfast acl role create --name web-team --policy app-read --policy app-write")]
    Create {
        /// Name of the role
        #[arg(long, value_name = "NAME")]
        name: String,
        /// Description of the role
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        description: String,
        /// Policy to include; can be given more than once
        #[arg(long, value_name = "NAME", required = true)]
        policy: Vec<String>,
    },
    /// Change a role
    #[command(after_help = "Example: holdfast acl role update --policy app-read web-team")]
    Update {
        /// New name of the role [default: unchanged]
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// Description of the role [default: unchanged]
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        /// Policy to include; can be given more than once [default: unchanged]
        #[arg(long, value_name = "NAME")]
        policy: Vec<String>,
        /// ID or name of the role
        #[arg(value_name = "ROLE")]
        role: String,
    },
    /// Remove a role
    #[command(after_help = "Example: holdfast acl role delete web-team")]
    #[command(visible_aliases = ["rm", "purge"])]
    Delete {
        /// ID or name of the role
        #[arg(value_name = "ROLE")]
        role: String,
    },
}
