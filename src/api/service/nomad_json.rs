//! Writes the lists of Nomad's HTTP API for services, with the sorted keys that a conversion from msgpack gives.

use crate::state::service::{Instance, Service};
use crate::wire::json::buffer::JsonBuffer;

use super::catalog::{push_joined, push_tags};

/// Writes a `ServiceRegistration`.
pub(super) fn push_registration(instance @ Instance { spec, node, .. }: &Instance, out: &mut JsonBuffer) {
    out.raw("{\"Address\":").text(instance.unresolved_host().unwrap_or(&spec.address).as_bytes());
    out.raw(",\"AllocID\":\"\",\"CreateIndex\":").integer(instance.create_index);
    out.raw(",\"Datacenter\":").text(node.datacenter.as_bytes()).raw(",\"ID\":").text(spec.name.id.as_bytes());
    out.raw(",\"JobID\":\"\",\"ModifyIndex\":").integer(instance.modify_index);
    out.raw(",\"Namespace\":").text(spec.name.namespace.as_bytes()).raw(",\"NodeID\":").text(node.id.as_bytes());
    out.raw(",\"Port\":").integer(spec.port).raw(",\"ServiceName\":").text(spec.name.service.as_bytes());
    push_tags(out.raw(",\"Tags\":"), &spec.tags);
    out.raw("}");
}

/// Writes a `NamespaceServices`.
pub(super) fn push_namespace((namespace, services): &(&str, Vec<&Service>), out: &mut JsonBuffer) {
    out.raw("{\"Namespace\":").text(namespace.as_bytes());
    push_joined(out, [",\"Services\":[", "]}"], services, |service, out| {
        out.raw("{\"ServiceName\":").text(service.name.as_bytes());
        push_tags(out.raw(",\"Tags\":"), healthy_tags(service));
        out.raw("}");
    });
}

/// Returns the tags that a healthy instance of the service has.
pub(super) fn healthy_tags(service: &Service) -> impl Iterator<Item = &std::sync::Arc<str>> {
    service.tags.iter().filter(|(_, counts)| counts.healthy() > 0).map(|(tag, _)| tag)
}
