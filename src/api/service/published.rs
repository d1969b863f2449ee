//! Validates the instances of a publication, derives their IDs, and describes what its token may publish.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ring::digest::{SHA256, digest};

use crate::api::Ctx;
use crate::api::answer::namespace_or_default;
use crate::api::auth::access::Authorization;
use crate::base::service::{
    Extras, REASON_BYTES_MAX, check_id, check_meta, check_name, check_registered_name, check_registered_tags,
    check_tags, parse_address,
};
use crate::state::State;
use crate::state::node::Node;
use crate::state::service::Instance;
use crate::wire::body::node_agent::RegisteredService;
use crate::wire::body::registration::{OwnPermissions, token_digest};
use crate::wire::body::service::PublishedService;
use crate::wire::entry::check::printable;
use crate::wire::entry::service::{InstanceDetails, InstanceName, InstanceSpec};
use crate::wire::msgpack::{Msg, Raw};

use super::results::NO_RESULT;

/// Number of bytes of the digest in an instance's ID.
const ID_DIGEST_BYTES: usize = 12;
/// Maximum number of rules that an agent is told. With more, it registers nothing new while no server answers.
const OWN_RULES_MAX: usize = 256;

/// Returns the encoded [`OwnPermissions`] of a token, whose permissions are `None` if it is invalid.
pub(super) fn own_permissions(
    token: &str,
    grant: Option<&Authorization>,
    node: &Node,
    state: &State,
    ctx: &Ctx,
) -> Raw {
    let namespace = &ctx.server.consul_namespace;
    let rules = grant.filter(|_| state.namespace(namespace).is_some()).map(|it| it.acl.service_rules(namespace));
    let permissions = OwnPermissions {
        token_digest: token_digest(token),
        namespace: namespace.clone(),
        has_acls: ctx.server.acl_enabled,
        accessor: grant.map(|grant| grant.owner().to_string()).unwrap_or_default(),
        rules: rules.filter(|rules| rules.len() <= OWN_RULES_MAX).unwrap_or_default(),
        is_drained: state.is_drained(node),
    };
    Raw(permissions.to_shared())
}

/// Whether a service may be published. Consul's policies cover only `consul.namespace`.
pub(in crate::api) fn publishes(access: &Authorization, namespace: &str, name: &str, ctx: &Ctx) -> bool {
    if namespace == ctx.server.consul_namespace {
        access.acl.writes_consul_service(namespace, name)
    } else {
        access.acl.publishes_service(namespace, name)
    }
}

/// Gives an instance of Consul's files the stored address of its host name, if the agent has none.
///
/// An agent that has restarted may publish before its first lookup ends. The address is part of the instance's ID, so
/// the instance would otherwise be replaced, and lose the results of its checks.
pub(super) fn keep_last_address(one: &mut RegisteredService, node: &Node, state: &State) {
    let Some(extras) = one.extras.as_mut().filter(|it| one.is_of_file && it.is_unresolved) else { return };
    let has_address = |old: &InstanceDetails| {
        old.id == one.id && old.extras.as_ref().is_some_and(|old| old.host == extras.host && !old.is_unresolved)
    };
    if let Some(stored) =
        state.instance_with_id(&node.id, &one.id).filter(|it| it.details.as_deref().is_some_and(has_address))
    {
        (one.service.address, extras.is_unresolved) = (stored.spec.address.to_string(), false);
    }
}

/// Returns those of the stored instances whose IDs are not in a publication.
pub(super) fn vacated<'a>(
    node: &'a Node,
    configured: &[PublishedService],
    registered: &[RegisteredService],
    stored: &[&'a Instance],
) -> Vec<&'a Instance> {
    let of_program = |one: &RegisteredService| {
        let details =
            InstanceDetails { id: one.id.clone(), extras: one.extras.clone().map(Box::new), ..Default::default() };
        spec_of(node, &one.service, Some(&details))
    };
    let specs = configured.iter().map(|one| spec_of(node, one, None)).chain(registered.iter().map(of_program));
    let ids: BTreeSet<_> = specs.flatten().map(|spec| spec.name.id).collect();
    stored.iter().copied().filter(|it| !ids.contains(&it.spec.name.id)).collect()
}

/// Validates a published instance, and derives its ID.
pub(super) fn spec_of(
    node: &Node,
    service: &PublishedService,
    details: Option<&InstanceDetails>,
) -> Result<InstanceSpec, String> {
    let (node_id, extras) = (&*node.id, details.and_then(|details| details.extras.as_deref()));
    if let Some(InstanceDetails { id, meta, .. }) = details {
        check_registered_name(&service.name).and_then(|()| check_registered_tags(&service.tags))?;
        check_id(id).and_then(|()| check_meta(meta, &service.tags))?;
        extras.map_or(Ok(()), Extras::check)?;
    } else {
        check_name(&service.name).and_then(|()| check_tags(&service.tags))?;
    }
    // An instance whose host name has no address is published without one.
    let of_node = node.http_addr.parse::<SocketAddr>().ok().filter(|_| extras.is_some_and(|it| it.is_unresolved));
    let address = of_node.map_or_else(|| parse_address(&service.address), |at| Ok(at.ip()))?.to_string();
    let port = u16::try_from(service.port).map_err(|_| "the port must be from 0 to 65535")?;
    let namespace = namespace_or_default(&service.namespace);
    let id = instance_id(node_id, details.map(|details| &*details.id), namespace, &service.name, &address, port);
    Ok(InstanceSpec {
        address: address.into(),
        port,
        tags: service.tags.iter().map(|tag| tag.as_str().into()).collect(),
        failure: match service.passing {
            Some(true) => None,
            None if service.reason.is_empty() => Some(NO_RESULT.into()),
            Some(false) | None => Some(printable_reason(&service.reason).into()),
        },
        name: InstanceName { namespace: namespace.into(), service: service.name.as_str().into(), id: id.into() },
    })
}

/// Returns the service's name, a hyphen, and a digest in hexadecimal. `given_id` is the program's ID for a registered
/// instance.
///
/// IDs differ in letters and digits, because Traefik merges instances whose IDs differ only in punctuation.
pub(crate) fn instance_id(
    node_id: &str,
    given_id: Option<&str>,
    namespace: &str,
    name: &str,
    address: &str,
    port: u16,
) -> String {
    let owner = given_id.map_or_else(|| node_id.to_owned(), |given_id| format!("{node_id}\0{given_id}"));
    let sum = digest(&SHA256, format!("{owner}\0{namespace}\0{name}\0{address}\0{port}").as_bytes());
    format!("{name}-{}", hex::encode(&sum.as_ref()[..ID_DIGEST_BYTES]))
}

/// Truncates the reason of a failed check, and replaces its control characters: it may quote the checked program.
pub(super) fn printable_reason(reason: &str) -> String {
    if reason.is_empty() { "the check fails".to_owned() } else { printable(reason, REASON_BYTES_MAX) }
}
