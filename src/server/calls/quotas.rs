//! Watches the quotas: warns of namespaces that are nearly full, and refuses an address that registers too many new
//! nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::quotas::used_in;
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::wire::patch::text_at;

use crate::server::context::ServerContext;

/// Fraction of its quota from which a namespace is warned about.
const NEARLY: f64 = 0.8;
/// Minimum interval between warnings about one namespace.
const WARN_EVERY: Duration = Duration::from_secs(3_600);
/// Maximum number of namespaces whose last warning is remembered.
const WARNED_MAX: usize = 1_024;

/// Time for which a new node counts against its address.
const WINDOW: Duration = Duration::from_secs(3_600);
/// Maximum number of new nodes remembered for all addresses together. The oldest are forgotten first.
const NEW_NODES_MAX: usize = 262_144;

/// The recent quota warnings and the recent registrations of new nodes.
#[derive(Debug, Default)]
pub(in crate::server) struct QuotaMonitor {
    warned: BTreeMap<Arc<str>, Instant>,
    newcomers: NewNodes,
}

/// Recently registered new nodes, by address.
#[derive(Debug, Default)]
struct NewNodes {
    by_address: BTreeMap<IpAddr, BTreeSet<Box<str>>>,
    in_order: VecDeque<(Instant, IpAddr, Box<str>)>,
}

impl NewNodes {
    /// Counts a new node. Returns `false` if its address has already registered `most`.
    fn admit(&mut self, now: Instant, address: IpAddr, node_id: &str, most: u64) -> bool {
        while let Some((since, ..)) = self.in_order.front()
            && (now.since(*since) >= WINDOW || self.in_order.len() >= NEW_NODES_MAX)
        {
            let Some((_, address, node_id)) = self.in_order.pop_front() else { break };
            if let Some(nodes) = self.by_address.get_mut(&address) {
                nodes.remove(&node_id);
                if nodes.is_empty() {
                    self.by_address.remove(&address);
                }
            }
        }
        let nodes = self.by_address.entry(address).or_default();
        if nodes.contains(node_id) {
            return true;
        }
        if nodes.len() as u64 >= most {
            return false;
        }
        nodes.insert(node_id.into());
        self.in_order.push_back((now, address, node_id.into()));
        true
    }
}

impl QuotaMonitor {
    /// Updates the gauge of the fullest namespace and, on the leader, warns of those that are nearly full.
    pub(in crate::server) fn check_namespaces(&mut self, cx: &mut ServerContext<'_>) {
        let quotas = cx.ctx.server.quotas;
        let state = cx.current_state.load_full();
        let of_keys: Arc<str> = cx.ctx.server.consul_namespace.as_str().into();
        let namespaces = state.used().map(|(namespace, _)| namespace).chain([&of_keys]);
        let taken = namespaces.map(|namespace| (namespace, quotas.taken(used_in(&cx.ctx.server, &state, namespace))));
        let mut fullest: f64 = 0.0;
        let mut nearly = Vec::new();
        for (namespace, taken) in taken {
            fullest = fullest.max(taken);
            if taken >= NEARLY {
                nearly.push((Arc::clone(namespace), taken));
            }
        }
        cx.outputs.metrics.set(Id::FullestNamespace, fullest);
        if !cx.ctx.is_leader {
            return;
        }
        self.warned.retain(|_, at| cx.now.since(*at) < WARN_EVERY);
        for (namespace, taken) in nearly {
            if self.warned.contains_key(&namespace) || self.warned.len() >= WARNED_MAX {
                continue;
            }
            let percent = taken * 100.0;
            let limits = "limits.variables_per_namespace, limits.variable_bytes_per_namespace";
            let text = format!("namespace is nearly full: namespace={namespace} taken={percent:.0}% limits={limits:?}");
            cx.outputs.log(Level::Warn, text);
            self.warned.insert(namespace, cx.now);
        }
    }

    /// Returns the error for a registration if it is of a new node and its address has exceeded the quota for those.
    pub(in crate::server) fn refuse_new_node(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Option<String> {
        // Forwarded calls count too: a relay checks nothing, and cannot be told from a server that has.
        let active = cx.calls.active(id)?;
        let (body, address) = (&active.query.body, active.query.caller.peer.ip());
        let most = cx.ctx.server.quotas.new_nodes;
        let node_id = text_at(body, &["Node", "ID"])?;
        if most == 0 || cx.current_state.load().node(node_id).is_some() {
            return None;
        }
        let address = address.to_canonical();
        let is_in = self.newcomers.admit(cx.now, address, node_id, most);
        let why = "which is limits.new_nodes_per_client: the next ones may come later, or from another address";
        (!is_in).then(|| format!("address {address} has registered {most} new nodes within an hour, {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_nodes_per_address_are_limited_per_hour() {
        let mut newcomers = NewNodes::default();
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let (one, other) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        assert!((0..3).all(|nth| newcomers.admit(at(nth), one, &nth.to_string(), 3)));
        assert!(newcomers.admit(at(3), one, "0", 3), "it tries again");
        assert!(!newcomers.admit(at(3), one, "3", 3));
        assert!(newcomers.admit(at(3), other, "3", 3));
        assert!(newcomers.admit(at(3600), one, "3", 3), "the first one came an hour ago");
        assert!(!newcomers.admit(at(3600), one, "4", 3));
        assert!(newcomers.admit(at(9000), one, "4", 3));
        assert_eq!((newcomers.by_address.len(), newcomers.in_order.len()), (1, 1));
    }
}
