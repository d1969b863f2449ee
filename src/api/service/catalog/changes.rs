//! Decides which changes end the wait of a blocking query of the catalog, and which make an earlier reply out of date.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::ServerStatus;
use crate::base::id::Index;
use crate::state::node::Node;
use crate::state::service::Scope;
use crate::state::watch::WatchKey;
use crate::wire::body::catalog::view;
use crate::wire::body::query::QueryMeta;

use super::Catalog;
use super::machines::Machine;

/// Most nodes with shared names that a query examines. With more, any change ends its wait.
const NAMESAKES_MAX: usize = 128;

/// The data that a query shows.
pub(super) struct Watched {
    scopes: Vec<Scope>,
    nodes: Nodes,
}

/// The nodes whose addresses or metadata a query shows or selects by.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Nodes {
    None,
    OfInstances,
    /// Those too, and the servers with the nodes that have their names.
    OfInstancesAndServers,
    /// The nodes that share a name, since one of them may hide the instances of another.
    Namesakes,
    /// The nodes and the servers that have the query's name or ID.
    Named,
    /// The nodes and the instances that are troubled, and the servers.
    Troubled,
    /// All nodes and the servers.
    All,
}

impl Catalog<'_> {
    pub(super) fn watched(&self) -> Watched {
        let (namespace, name) = (self.namespace, &self.args.name);
        let of_node = |machine: Machine<'_>| Some(Scope::node(&machine.node?.id));
        let has_meta = !self.args.node_meta.is_empty();
        let (scopes, nodes) = match self.view {
            view::SERVICES if self.filter.is_none() && !has_meta => (vec![Scope::names(namespace)], Nodes::Namesakes),
            view::SERVICES => (vec![Scope::all(namespace, "")], Nodes::OfInstancesAndServers),
            view::CHECKS if self.shows_only_trouble() => (Vec::new(), Nodes::Troubled),
            view::NODES | view::CHECKS | view::MEMBERS | view::NODE_ENDPOINTS | view::OWNER => (Vec::new(), Nodes::All),
            view::NODE | view::NODE_SERVICES | view::NODE_HEALTH => {
                (self.named_machines().filter_map(of_node).collect(), Nodes::Named)
            }
            _ => {
                let own = if self.args.passing { Scope::listed(namespace, name) } else { Scope::all(namespace, name) };
                let mut scopes = vec![own, Scope::capitalized(namespace, name)];
                scopes.extend(self.named_servers().into_iter().filter_map(of_node));
                let nodes = match self.view {
                    _ if self.names_servers() => Nodes::OfInstancesAndServers,
                    view::ENDPOINTS if !has_meta => Nodes::None,
                    _ => Nodes::OfInstances,
                };
                (scopes, nodes)
            }
        };
        Watched { scopes, nodes }
    }

    /// Whether the query may show nothing of a change to what it watches, apart from its filter.
    pub(super) fn is_selective(&self) -> bool {
        if self.args.query.min_query_index == 0 {
            return false;
        }
        let is_of_many = matches!(self.view, view::SERVICES | view::NODES | view::CHECKS | view::MEMBERS);
        !self.args.tags.is_empty()
            || !self.args.node_meta.is_empty()
            || (self.view == view::CHECKS && self.args.name != "any")
            || self.names_servers()
            || (is_of_many && !self.access.acl.reads_whole_catalog(self.namespace))
    }

    /// Returns the names of the machines that the query's name or ID may stand for.
    fn machine_names(&self) -> impl Iterator<Item = &str> {
        let name = self.args.name.as_str();
        let of_server = self.ctx.servers.iter().find(|it| it.id == name).map(|it| &*it.name);
        [Some(name), self.state.node(name).map(|node| &*node.name), of_server].into_iter().flatten()
    }

    /// Returns the index of a reply, which is the same for all names so that it never falls.
    pub(super) fn index(&self, watched: &Watched) -> Index {
        let state = self.state;
        let index = state.services_index().max(self.access.changed_at(state));
        let has_liveness = !matches!(watched.nodes, Nodes::None | Nodes::OfInstances) || self.lists_unhealthy();
        let index = if has_liveness { index.max(state.liveness_index()) } else { index };
        match watched.nodes {
            Nodes::None => index,
            _ => index.max(state.nodes_index()).max(state.servers_index()),
        }
    }

    /// Returns the version of a list of a service's instances. Two replies to one request that have the same version
    /// are equal. Other views depend on more than the state, and a follower's metadata changes all the time.
    pub(super) fn version(&self, meta: &QueryMeta) -> Option<[u64; 4]> {
        let is_of_state = matches!(self.view, view::SERVICE | view::SERVICE_HEALTH) && !self.names_servers();
        // No index here follows the rules of a caller at another site.
        self.access.acl.local()?;
        let (state, raft) = (self.state, &self.ctx.raft);
        // An index may have had other contents under another leader, if the cluster has lost entries since.
        let elected = raft.stable_since.filter(|_| is_of_state && self.ctx.is_leader && meta.known_leader)?;
        let of_instances = state.services_index().max(state.nodes_index()).max(state.liveness_index());
        let of_permissions = state.all_tokens_index().max(state.policies_index()).max(state.roles_index());
        Some([elected.unix_nanos().cast_unsigned(), raft.last_term, of_instances.max(of_permissions).0, meta.index])
    }

    pub(super) fn has_changed(&self, watched: &Watched, seen: Index) -> bool {
        let state = self.state;
        let is_newer = |id: &str| state.node(id).is_some_and(|node| node.modify_index > seen.0);
        self.access.changed_at(state) > seen
            || watched.scopes.iter().any(|scope| state.services_changed(scope, seen))
            || self.has_replacement_changed(seen)
            || match watched.nodes {
                Nodes::None => false,
                Nodes::OfInstances => {
                    state.nodes_index() > seen && self.tagged_instances().any(|it| is_newer(&it.node.id))
                }
                Nodes::Namesakes => self.have_namesakes_changed(seen),
                Nodes::Named => {
                    state.servers_index() > seen
                        || state.was_node_removed(&self.args.name, seen)
                        || self.machine_names().any(|name| state.has_machine_changed(name, seen))
                }
                Nodes::Troubled => {
                    // A node takes the place of the server with its name.
                    let mut failed = self.ctx.servers.iter().filter(|it| it.status != ServerStatus::Alive);
                    state.servers_index() > seen
                        || state.has_trouble_changed(seen)
                        || state.has_namesake_come_or_gone(seen)
                        || failed.any(|server| state.has_machine_changed(&server.name, seen))
                        || (!self.args.node_meta.is_empty() && state.nodes_index() > seen)
                }
                Nodes::OfInstancesAndServers | Nodes::All => {
                    state.nodes_index().max(state.servers_index()) > seen
                        || state.has_namesake_come_or_gone(seen)
                        || (self.view == view::CHECKS && state.services_index().max(state.liveness_index()) > seen)
                }
            }
    }

    /// Whether the query is for the instances of one service, including the unhealthy ones.
    fn lists_unhealthy(&self) -> bool {
        !self.args.passing && matches!(self.view, view::SERVICE | view::SERVICE_HEALTH | view::SERVICE_CHECKS)
    }

    /// Whether the query's service has an instance that is left out while its node is replaced.
    fn may_hide_instances(&self) -> bool {
        self.lists_unhealthy() && self.named_services().any(|service| service.counts.unhealthy() > 0)
    }

    /// Whether a namesake may have hidden or revealed an instance of the query's service.
    fn has_replacement_changed(&self, seen: Index) -> bool {
        let state = self.state;
        let has_come_or_gone = state.has_namesake_come_or_gone(seen);
        let may_have_new = state.has_namesakes() && state.nodes_index() > seen;
        // Thousands of dead nodes can share a name, so the written ones are looked up once for each name.
        let mut written_by_name = BTreeMap::<String, Vec<&Arc<Node>>>::new();
        let written = |name: &String| state.nodes_named(name).filter(|it| it.modify_index > seen.0).collect();
        let mut has_written_namesake = |machine: Machine<'_>| {
            let nodes = written_by_name.entry(machine.name().to_ascii_lowercase()).or_insert_with_key(written);
            nodes.iter().any(|it| *it.id != *machine.id())
        };
        let mut has_changed = |machine: Machine<'_>| {
            machine.status(state) != ServerStatus::Alive && (has_come_or_gone || has_written_namesake(machine))
        };
        (has_come_or_gone || may_have_new) && self.may_hide_instances() && {
            let mut all = self.named_services().flat_map(|service| state.instances_of(service));
            all.any(|it| !it.may_be_returned() && has_changed(Machine::of(it, state)))
        }
    }

    /// Whether the names or tags that only replaced nodes have may have changed.
    fn have_namesakes_changed(&self, seen: Index) -> bool {
        let state = self.state;
        let has_changed = |node: &Node| {
            let machine = Machine::of_node(node);
            let has_new_peers = |name| state.services_changed(&Scope::all(self.namespace, name), seen);
            let mut names = self.instances_on(machine).map(|it| &*it.spec.name.service);
            node.modify_index > seen.0
                || (machine.is_replaced(state)
                    && (state.services_changed(&Scope::node(&node.id), seen) || names.any(has_new_peers)))
        };
        let mut namesakes = state.namesakes().enumerate();
        state.has_namesake_come_or_gone(seen) || namesakes.any(|(nth, node)| nth >= NAMESAKES_MAX || has_changed(node))
    }

    /// Returns the keys of the servers and of the nodes with their names. The state may know a new server first.
    fn keys_of_servers(&self) -> Vec<WatchKey> {
        let known = self.ctx.servers.iter().map(|it| &*it.name);
        let names = known.chain(self.state.servers().map(|it| &*it.name));
        names.map(WatchKey::machine).chain([WatchKey::servers()]).collect()
    }

    /// Returns the keys of all that can change the answer. They may be narrower than [`Catalog::has_changed`].
    pub(super) fn keys(&self, watched: &Watched) -> Vec<WatchKey> {
        let mut keys: Vec<_> = match self.view {
            view::SERVICES => vec![Scope::all(self.namespace, "").watch_key()],
            _ => watched.scopes.iter().map(Scope::watch_key).collect(),
        };
        // A selected node has all pairs, so one is enough to watch. DNS does not select nodes so.
        let pair = self.args.node_meta.first_key_value().filter(|_| self.view != view::NODE_ENDPOINTS);
        let by_meta = pair.map(|(key, value)| WatchKey::nodes_with_pair(key, value));
        match watched.nodes {
            Nodes::None => {}
            Nodes::OfInstances => keys.push(WatchKey::nodes_of_service(self.namespace, &self.args.name)),
            Nodes::OfInstancesAndServers => {
                let service = if self.view == view::SERVICES { "" } else { self.args.name.as_str() };
                keys.push(WatchKey::nodes_of_service(self.namespace, service));
                keys.extend(self.keys_of_servers());
            }
            Nodes::Namesakes => keys.push(WatchKey::namesakes()),
            Nodes::Named => {
                keys.extend([WatchKey::node(&self.args.name), WatchKey::servers()]);
                keys.extend(self.machine_names().map(WatchKey::machine));
            }
            Nodes::Troubled => {
                keys.push(WatchKey::trouble());
                keys.extend(by_meta.into_iter().flatten().chain(self.keys_of_servers()));
            }
            Nodes::All => {
                keys.push(WatchKey::servers());
                keys.extend(by_meta.unwrap_or([WatchKey::nodes(); 2]));
                keys.extend((self.view == view::CHECKS).then(WatchKey::agents));
            }
        }
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}
