//! Finds the full host name of a pod, `HOST.SERVICE.NAMESPACE.svc.DOMAIN`, which the kubelet writes into its hosts file.

use crate::edge::sys::hosts_file;

/// The parts of that name.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::edge) struct PodName {
    /// `SERVICE.NAMESPACE`
    pub(in crate::edge) service: String,
    /// The cluster's domain, usually `cluster.local`.
    pub(in crate::edge) domain: String,
}

impl PodName {
    /// Returns the name of this pod, if it belongs to a Service, as those of a StatefulSet do.
    pub(in crate::edge) fn of_this_pod() -> Option<PodName> {
        PodName::find(&hosts_file::read(), &rustix::system::uname().nodename().to_string_lossy())
    }

    pub(super) fn find(hosts_file: &str, host_name: &str) -> Option<PodName> {
        let mut names = hosts_file.lines().filter_map(|line| line.split('#').next()?.split_whitespace().nth(1));
        names.find_map(|name| match name.splitn(5, '.').collect::<Vec<_>>()[..] {
            [host, service, namespace, "svc", domain] if host_name == host || host_name == name => {
                Some(PodName { service: format!("{service}.{namespace}"), domain: domain.to_owned() })
            }
            _ => None,
        })
    }
}
