//! Lists the pods that an entry `provider=k8s` of a join list selects, and finds their servers' addresses.
//!
//! Unlike go-discover, this takes pods that are not ready too, after the others: no server is ready before enough of them
//! have found each other.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::api_server::ApiServer;
use crate::config::pods::PodQuery;
use crate::edge::sys::panics::lock;
use crate::edge::workers::resolver::Addresses;

/// Stack of the thread that lists pods, which runs a TLS handshake.
pub(in crate::edge) const STACK_BYTES: usize = 1024 * 1024;
/// Time limit of a request, and maximum size of its answer in bytes.
const LIST_TIME: Duration = Duration::from_secs(10);
const LIST_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Time for which a result is used again. It spares the API server, and serves a dial that follows one which gave up.
const FRESH_FOR: Duration = Duration::from_secs(3);
/// Maximum number of addresses in a result.
const ADDRESSES_MAX: usize = 128;
/// The annotation with the name or the number of a pod's port to join.
const PORT_ANNOTATION: &str = "consul.hashicorp.com/auto-join-port";

#[derive(Deserialize)]
struct PodList {
    items: Option<Vec<Pod>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Pod {
    metadata: Metadata,
    spec: Spec,
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Metadata {
    annotations: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    containers: Vec<Container>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Container {
    ports: Vec<Port>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Port {
    name: String,
    container_port: u16,
    host_port: u16,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    phase: String,
    #[serde(rename = "podIP")]
    pod_ip: String,
    #[serde(rename = "hostIP")]
    host_ip: String,
    conditions: Vec<Condition>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Condition {
    r#type: String,
    status: String,
}

impl Pod {
    fn is_unready(&self) -> bool {
        self.status.conditions.iter().any(|condition| condition.r#type == "Ready" && condition.status != "True")
    }

    /// Returns the address of the pod's server, if the pod runs.
    fn address(&self, query: &PodQuery) -> Option<SocketAddr> {
        let ip = if query.uses_host_network { &self.status.host_ip } else { &self.status.pod_ip };
        let ip: IpAddr = ip.parse().ok().filter(|_| self.status.phase == "Running")?;
        let word = match self.metadata.annotations.get(PORT_ANNOTATION).filter(|port| !port.is_empty()) {
            None => ip.to_string(),
            Some(wanted) => {
                let ports = self.spec.containers.iter().flat_map(|container| &container.ports);
                let number = |port: &Port| if query.uses_host_network { port.host_port } else { port.container_port };
                let named = ports.filter(|port| port.name == *wanted).map(number).find(|port| *port > 0);
                SocketAddr::new(ip, named.or(wanted.parse().ok())?).to_string()
            }
        };
        query.ports.server_address(&word)?.parse().ok()
    }
}

/// Asks the API server for the addresses. May block.
pub(super) fn list(server: &ApiServer, query: &PodQuery) -> Addresses {
    let body = server.get(&query.target, LIST_BYTES_MAX, Instant::now() + LIST_TIME).map_err(|why| {
        format!("the pods of provider=k8s cannot be listed ({why}); the service account needs the verb list on pods")
    })?;
    let list: PodList = serde_json::from_slice(&body).map_err(|_| "the API server's answer is no list of pods")?;
    let mut pods = list.items.unwrap_or_default();
    pods.sort_by_key(Pod::is_unready);
    let addresses: Vec<_> = pods.iter().filter_map(|pod| pod.address(query)).take(ADDRESSES_MAX).collect();
    if addresses.is_empty() {
        return Err("no running pod matches the namespace and the selectors of provider=k8s".to_owned());
    }
    Ok(addresses)
}

/// The recent results, by the host names that stand for their queries. Clones share them.
#[derive(Clone, Debug, Default)]
pub(in crate::edge) struct RecentLists(Arc<Mutex<BTreeMap<String, (Instant, Addresses)>>>);

impl RecentLists {
    /// Returns the addresses of the selected pods. May block.
    pub(in crate::edge) fn addresses(&self, query: &PodQuery) -> Addresses {
        let recent = {
            let mut all = lock(&self.0);
            all.retain(|_, (at, _)| at.elapsed() < FRESH_FOR);
            all.get(&query.host()).map(|(_, found)| found.clone())
        };
        recent.unwrap_or_else(|| {
            let server = ApiServer::of_this_pod().ok_or("the service account's token is gone".to_owned());
            let found = server.and_then(|server| list(&server, query));
            lock(&self.0).insert(query.host(), (Instant::now(), found.clone()));
            found
        })
    }
}
