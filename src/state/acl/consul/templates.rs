//! Consul's built-in templated policies. Source: Consul 1.22 `agent/structs/acltemplatedpolicy`.

use super::{ConsulRules, Level, Resource};

/// The name of each template, and whether it takes the variable `Name`.
pub(crate) const TEMPLATES: [(&str, bool); 6] = [
    ("builtin/api-gateway", true),
    ("builtin/dns", false),
    ("builtin/node", true),
    ("builtin/nomad-client", false),
    ("builtin/nomad-server", false),
    ("builtin/service", true),
];

impl ConsulRules {
    /// Returns the rules of a templated policy. An unknown template has none.
    pub(crate) fn of_template(template: &str, name: &str) -> ConsulRules {
        use Level::{Read, Write};
        use Resource::{Agent, Key, Node, Service};
        let of_all = |levels: &[(Resource, Level)]| {
            let mut rules = ConsulRules::default();
            levels.iter().for_each(|(resource, level)| rules.add(*resource, "", true, *level));
            rules
        };
        match template {
            "builtin/api-gateway" => {
                let mut rules = of_all(&[(Node, Read), (Service, Read)]);
                rules.add(Service, name, false, Write);
                rules
            }
            "builtin/dns" => of_all(&[(Node, Read), (Service, Read)]),
            "builtin/node" => ConsulRules::of_node_identity(name),
            "builtin/nomad-client" => of_all(&[(Agent, Read), (Node, Read), (Service, Write), (Key, Read)]),
            "builtin/nomad-server" => {
                ConsulRules { acl: Some(Write), ..of_all(&[(Agent, Read), (Node, Read), (Service, Write)]) }
            }
            "builtin/service" => ConsulRules::of_service_identity(name),
            _ => ConsulRules::default(),
        }
    }
}
