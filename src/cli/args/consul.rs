//! The commands of `holdfast consul`.

use std::path::PathBuf;

use clap::Subcommand;

/// The commands for a cluster or a machine that moves from Consul.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum ConsulCommand {
    /// Show which of Consul's settings and instances carry over; asks the local Consul, and changes nothing
    ///
    /// Each service, check and setting gets a verdict: served, replaced, unneeded or lost. With ACLs, set
    /// CONSUL_HTTP_TOKEN to a token that may read all nodes and services. In JSON, the report has lost,
    /// lost_only_in_container, items, instances, default_token and unchecked.
    #[command(after_help = "\
Exit status: 0 if nothing is lost, 1 if something is, 2 for wrong usage.

Example: sudo holdfast consul check /etc/consul.d")]
    Check {
        /// Directory with Consul's .json and .hcl files
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Copy Consul's policies, roles, tokens, keys, prepared queries and external nodes; only reads from Consul
    ///
    /// Consul may have version 1.7 to 1.22. Auth methods of the type jwt are copied too, but sessions are not. Without
    /// --force, the command changes nothing and exits with status 1 if it would undo somebody's writes, or if the last
    /// import was from another cluster. --force deletes every key, Consul token, prepared query and external node that
    /// Consul lacks. After the move, you can purge the variable holdfast/consul-import.
    ///
    /// Its environment may also set CONSUL_HTTP_TOKEN_FILE, CONSUL_HTTP_AUTH, CONSUL_HTTP_SSL,
    /// CONSUL_HTTP_SSL_VERIFY, CONSUL_CACERT, CONSUL_CAPATH, CONSUL_CLIENT_CERT, CONSUL_CLIENT_KEY and
    /// CONSUL_TLS_SERVER_NAME.
    #[command(after_help = "\
Consul's address, token and TLS settings come from CONSUL_HTTP_ADDR, CONSUL_HTTP_TOKEN and Consul's other environment \
variables. Both clusters need a management token if they have ACLs. A repeated run copies only the differences, \
including deletions.

Example: CONSUL_HTTP_ADDR=consul1:8500 CONSUL_HTTP_TOKEN_FILE=consul.token holdfast consul import")]
    Import {
        /// Show the differences and what cannot be copied, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Also replace and delete what others have written to holdfast
        #[arg(long)]
        force: bool,
    },
}
