//! The types that define a key: the columns of its row.

use std::time::Duration;

use crate::base::size;
use crate::base::time::format_duration;

/// The definition of a configuration key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Key {
    /// Dotted name: table and key. A last part of `*` matches any name.
    pub name: &'static str,
    /// Type and bounds of the value.
    pub kind: Kind,
    /// Default that applies when the key is not set.
    pub default: WhenUnset,
    /// The effect of a reload on a changed value.
    pub on_reload: OnReload,
    /// The halves that get the key in a process with a server and an agent.
    pub halves: Halves,
    /// Name in the `Holdfast` object of `/v1/agent/self`; empty if that lacks the key.
    pub shown_as: &'static str,
    /// Description for users: a few sentences in Markdown.
    pub meaning: &'static str,
}

/// The effect of a reload on a changed value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnReload {
    /// The new value takes effect.
    Applied,
    /// The old value stays, and the reload names the key as needing a restart.
    Restart,
    /// As `Restart`, but the reload names only the key's table, such as `cluster.`.
    RestartOfTable,
    /// The reload fails.
    Refused,
}

/// The halves of `holdfastd agent -server`, or of `--dev --agent`, that get a key. An agent alone gets every key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Halves {
    /// Only the server. The agent takes its name, region and datacenter from there.
    Server,
    /// Only the agent.
    Agent,
    /// The server and the agent.
    Both,
}

/// The type of a value, with its bounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// A name without spaces.
    Name,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A file or folder.
    Path,
    /// `IP:PORT`; port 0 lets the kernel choose.
    Listen,
    /// `HOST:PORT` that others dial.
    Address,
    /// A list of `HOST:PORT`.
    Addresses,
    /// A list of IP addresses and networks.
    Networks,
    /// A list of origins of web pages, and of names of hosts.
    Origins,
    /// A list of names without spaces.
    Names,
    /// `postgres://...`
    Url,
    /// `true` or `false`.
    Flag,
    /// A whole number within bounds, both included.
    Count(u64, u64),
    /// Connections of one client address: 0, or above 25 (the limit for streaming connections is 20 lower).
    Conns,
    /// Bytes, within bounds, both included.
    Size(u64, u64),
    /// A duration within bounds, both included.
    Span(Duration, Duration),
    /// A number within bounds, both included.
    Rate(f64, f64),
    /// Any text of one line.
    Text,
    /// An array of tables, each of which describes a service.
    Services,
    /// One `IP:PORT` or a list of them.
    Listens,
    /// A list of `IP` or `IP:PORT` of name servers.
    NameServers,
}

impl Key {
    /// Whether the key applies only to relays.
    pub fn is_of_relays(&self) -> bool {
        self.name.starts_with("relay.") || self.name.starts_with("node.") || self.name == "listen.unix"
    }

    /// Whether the key applies only to the postgres engine.
    pub fn is_of_database(&self) -> bool {
        self.name.starts_with("cluster.postgres.")
    }

    /// Returns the uses of the key that this build rejects.
    pub fn unsupported(&self) -> Unsupported {
        match self.name {
            _ if cfg!(feature = "postgres") => Unsupported::No,
            "cluster.engine" => Unsupported::Word("postgres", "engine \"postgres\""),
            _ if self.is_of_database() => Unsupported::Set("[cluster.postgres]"),
            _ => Unsupported::No,
        }
    }
}

impl Kind {
    /// The name of the type, as the manual page has it.
    pub const fn name(self) -> &'static str {
        match self {
            Kind::Name | Kind::Choice(_) | Kind::Url | Kind::Text => "string",
            Kind::Path => "path",
            Kind::Listen | Kind::Address => "address",
            Kind::Addresses | Kind::Listens | Kind::NameServers => "addresses",
            Kind::Networks => "networks",
            Kind::Origins => "origins",
            Kind::Names => "names",
            Kind::Flag => "boolean",
            Kind::Count(..) | Kind::Conns => "integer",
            Kind::Size(..) => "size",
            Kind::Span(..) => "duration",
            Kind::Rate(..) => "number",
            Kind::Services => "tables",
        }
    }

    /// The bounds in words, `1 to 7`; `None` for types that have none.
    pub fn bounds(self) -> Option<String> {
        match self {
            Kind::Count(min, max) => Some(format!("{min} to {max}")),
            Kind::Size(min, max) => Some(format!("{} to {}", size::exact(min), size::exact(max))),
            Kind::Span(min, max) => Some(format!("{} to {}", format_duration(min), format_duration(max))),
            Kind::Rate(min, max) => Some(format!("{min} to {max}")),
            _ => None,
        }
    }
}

/// The default of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenUnset {
    /// A value in TOML syntax.
    Value(&'static str),
    /// No fixed value, or one derived from other settings. The text describes it for the manual page.
    Words(&'static str),
}

/// Uses of a key that this build refuses: `not in this build: ...`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsupported {
    /// The key is fully supported.
    No,
    /// Setting the key at all is rejected. The text names the missing feature.
    Set(&'static str),
    /// The first string is rejected as a value. The second names the missing feature.
    Word(&'static str, &'static str),
}
