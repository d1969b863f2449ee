//! A pod's lookups in Kubernetes: its own name, the pods to join, and the keys of service accounts.

pub(in crate::edge) mod api_server;
pub(in crate::edge) mod pod_name;
pub(in crate::edge) mod pods;
#[cfg(test)]
mod tests;
