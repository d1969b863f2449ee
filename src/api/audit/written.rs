//! Names the objects of a write from its log command. A request may have fields that its handler ignores, so only the
//! command shows what was written.

use std::sync::Arc;

use crate::api::outcome::Finish;
use crate::state::State;
use crate::wire::entry::Command;
use crate::wire::entry::catalog::{CatalogRegistration, CatalogStep};
use crate::wire::entry::kv::{KvOp, KvVerb};
use crate::wire::entry::object::ObjectWrite;

use super::variables::CommonNamespace;
use super::{MAX_AUTHORIZED_OBJECTS, MAX_NAME_BYTES, MAX_OBJECTS, Subject, cut};

/// Maximum number of further objects that are counted, which happens on the event loop.
const MAX_COUNTED_OBJECTS: usize = 100_000;

/// The objects that a log command concerns.
#[derive(Clone, Debug, Default)]
pub(crate) struct WrittenObjects {
    /// The objects' namespace, if they have one; `*` if they have several.
    namespace: Option<String>,
    /// The operation, if the method can do opposite things.
    operation: Option<String>,
    names: Vec<String>,
    /// Number of objects omitted from `names`.
    more: usize,
}

impl WrittenObjects {
    /// Returns the objects of a command that is about to be proposed to `state`, or `None` if it names none.
    pub(crate) fn of(command: &Command, finish: &Finish, state: &State) -> Option<WrittenObjects> {
        // A new token or role is named as in its request. Its ID is in the line's `ids`.
        let id_or_name = |exists: bool, id: &str, name: &str| if exists { id } else { name }.to_owned();
        Some(match command.inner() {
            Command::NodeRegister { .. } => match finish {
                Finish::NodeRegister { node_id, .. } => named([node_id]),
                _ => return None,
            },
            Command::NodeUpdateStatus { node_id: name, .. } | Command::RootKeyDelete { key_id: name } => named([name]),
            Command::NodeUpdateDrain { node_id, strategy: Some(_), .. } => named([node_id]).by("enable"),
            Command::NodeUpdateDrain { node_id, strategy: None, .. } => named([node_id]).by("disable"),
            Command::NodeUpdateEligibility { node_id, eligibility } => named([node_id]).by(eligibility),
            Command::NodeDeregister { node_ids: names }
            | Command::AclDeleteTokens { accessor_ids: names }
            | Command::AclDeletePolicies { names }
            | Command::AclDeleteRoles { ids: names }
            | Command::NamespaceDelete { names }
            | Command::NodePoolDelete { names }
            | Command::KeysRetire { key_ids: names } => named(names),
            Command::NodeEmitEvents { events } => named(events.keys()),
            Command::VarApply(apply) => {
                let common = CommonNamespace::of(apply.ops.iter().map(|op| &*op.namespace))?;
                named(apply.ops.iter().map(|op| common.name(&op.namespace, &op.path))).within(common.text())
            }
            Command::LockRenew(lock) => named([&lock.path]).within(&lock.namespace),
            Command::LockBreak { namespace, path } => named([path]).within(namespace),
            Command::HistoryErase { namespace, path, is_prefix } => {
                named([path]).within(namespace).by(if *is_prefix { "prefix" } else { "" })
            }
            Command::HistoryEraseUpTo { namespace: Some(namespace), path, .. } => named([path]).within(namespace),
            Command::HistoryEraseUpTo { namespace: None, path, .. } => named([path]),
            Command::KvHistoryErase { key, is_prefix } => named([key]).by(if *is_prefix { "prefix" } else { "" }),
            Command::AclUpsertTokens { tokens } => {
                named(tokens.iter().map(|token| {
                    id_or_name(state.token(&token.accessor_id).is_some(), &token.accessor_id, &token.name)
                }))
            }
            Command::AclUpsertRoles { roles } | Command::AclWriteRoles { roles } => {
                named(roles.iter().map(|role| id_or_name(state.role(&role.id).is_some(), &role.id, &role.name)))
            }
            Command::AclUpsertPolicies { policies } => named(policies.iter().map(|policy| &policy.name)),
            _ if let Some(changes) = command.inner().consul_acl_changes() => {
                let (policies, roles) = (changes.policies.iter(), changes.roles.iter());
                let names = policies.map(|policy| &policy.name).chain(roles.map(|role| &role.name));
                let names = names.chain(changes.methods.iter().map(|method| &method.name));
                let ids = changes.tokens.iter().map(|token| &token.accessor_id);
                let stored = names.chain(ids).chain(changes.binding_rules.iter().map(|rule| &rule.id));
                let operation = match (changes.stored_count(), changes.deleted().count()) {
                    (_, 0) => "store",
                    (0, _) => "delete",
                    _ => "store-and-delete",
                };
                named(stored.chain(changes.deleted())).by(operation)
            }
            Command::ConsulLogin { token, .. } => named([&token.auth_method, &token.subject]),
            Command::NamespaceUpsert { namespaces } => named(namespaces.iter().map(|namespace| &namespace.name)),
            Command::NodePoolUpsert { pools } => named(pools.iter().map(|pool| &pool.name)),
            Command::CheckAndSet { write, .. } => match write {
                ObjectWrite::PutPolicy(policy) => named([&policy.name]),
                ObjectWrite::PutNamespace(namespace) => named([&namespace.name]),
                ObjectWrite::PutRole(role) => named([id_or_name(state.role(&role.id).is_some(), &role.id, &role.name)]),
                ObjectWrite::DeletePolicy(name)
                | ObjectWrite::DeleteRole(name)
                | ObjectWrite::DeleteNamespace(name) => named([name]),
            },
            Command::KvApply(op) | Command::KvDeleteTree { op, .. } => listed(keys(op, state)),
            Command::KvTxn { ops } | Command::KvTransact { ops } | Command::KvBatch { ops } => {
                listed(ops.iter().flat_map(|op| keys(op, state)))
            }
            Command::KvSessionDestroy { id } => {
                named([&**id].into_iter().chain(state.kv_held_by(id).map(|key| &**key)))
            }
            Command::ServicesUpdate(update)
            | Command::ServicesRegister { update, .. }
            | Command::ServicesCheck { update, .. } => {
                let instances = update.put.iter().map(|spec| &spec.name).chain(&update.remove);
                named([&update.node_id].into_iter().chain(instances.map(|name| &name.service)))
            }
            Command::CatalogRegister { registration: new, namespace, .. }
            | Command::CatalogRegisterDefined { registration: new, namespace, .. } => registered(new).within(namespace),
            Command::CatalogBatch { steps, namespace, .. }
                if let [CatalogStep { registration: Some(new), .. }] = &steps[..] =>
            {
                registered(new).within(namespace)
            }
            Command::CatalogBatch { steps, namespace, .. } => {
                let names = steps.iter().flat_map(|step| match &step.registration {
                    Some(new) => [Some(&new.node), new.instance.as_ref().map(|instance| &instance.details.id)],
                    None => [Some(&step.removal.node), Some(&step.removal.service_id)],
                });
                named(names.flatten().filter(|name| !name.is_empty())).within(namespace)
            }
            Command::ServiceDelete(name) => named([&name.service, &name.id]).within(&name.namespace),
            Command::Enrol { enrolment: new, .. }
            | Command::MachineProfileEnrol { enrolment: new, .. }
            | Command::ExpiringProfileEnrol { enrolment: new, .. } => {
                named([&new.name, &new.id, &new.join_token]).by(new.role.word())
            }
            Command::EnrolReplacing { enrolment: new, replaces, .. } => {
                let profiles = state.profiles_of_servers(replaces).into_iter().map(|row| &row.id);
                let ended = replaces.iter().chain(profiles);
                named([&new.name, &new.id, &new.join_token].into_iter().chain(ended)).by(new.role.word())
            }
            Command::EnrolmentTokenReplace { id, join_token, token } => named([id, join_token, &token.accessor_id]),
            Command::JoinTokenAdd { token, .. } => named([token.id()]).by(token.role.word()),
            Command::JoinTokenAddWithTerms { token, terms, .. } => {
                let granted = terms.grant.iter().flat_map(|grant| grant.policies.iter().chain(&grant.roles));
                named([&terms.id].into_iter().chain(granted)).by(token.role.word())
            }
            Command::MachinesGrant { join_token, agents, grant } => {
                let machines = agents.iter().filter_map(|id| state.enrolment(id)).flat_map(|row| [&row.name, &row.id]);
                let token = Some(join_token).filter(|id| !id.is_empty());
                named(machines.chain(token).chain(&grant.policies).chain(&grant.roles))
            }
            Command::EnrolmentRevoke { id } => {
                let profiles = state.profiles_of_servers(std::slice::from_ref(id));
                let profiles = profiles.into_iter().flat_map(|row| [&row.id, &row.name]);
                named([id].into_iter().chain(state.enrolment(id).map(|row| &row.name)).chain(profiles))
            }
            _ => return None,
        })
    }

    /// Keeps only as many names as the line of a refused request has.
    pub(crate) fn truncate_for_refusal(&mut self) {
        self.more += self.names.len().saturating_sub(MAX_OBJECTS);
        self.names.truncate(MAX_OBJECTS);
    }

    fn within(self, namespace: &str) -> WrittenObjects {
        WrittenObjects { namespace: Some(namespace.to_owned()), ..self }
    }

    fn by(self, operation: &str) -> WrittenObjects {
        WrittenObjects { operation: Some(operation.to_owned()), ..self }
    }

    /// Replaces the objects that `subject` has from the request.
    pub(super) fn replace_in(&self, subject: &mut Subject) {
        (subject.objects, subject.more) = (self.names.clone(), self.more);
        if let Some(namespace) = &self.namespace {
            subject.namespace.clone_from(namespace);
        }
        if let Some(operation) = &self.operation {
            subject.operation.clone_from(operation);
        }
    }
}

/// Returns the node, the service, the instance and the checks of a registration in the catalog.
fn registered(new: &CatalogRegistration) -> WrittenObjects {
    let instance = new.instance.iter().flat_map(|instance| [&instance.name, &instance.details.id]);
    let checks = new.checks.iter().map(|check| &check.id);
    named([&new.node].into_iter().chain(instance).chain(checks))
}

/// Lists the names in optional fields, without the empty ones.
fn named(names: impl IntoIterator<Item = impl AsRef<str>>) -> WrittenObjects {
    listed(names.into_iter().filter(|name| !name.as_ref().is_empty()))
}

fn listed(mut rest: impl Iterator<Item = impl AsRef<str>>) -> WrittenObjects {
    let names = rest.by_ref().take(MAX_AUTHORIZED_OBJECTS).map(|name| cut(name.as_ref(), MAX_NAME_BYTES)).collect();
    WrittenObjects { namespace: None, operation: None, names, more: rest.take(MAX_COUNTED_OBJECTS).count() }
}

/// Returns the key of an operation or, for a recursive one, its prefix and the other keys that are under it now.
fn keys<'a>(op: &'a KvOp, state: &'a State) -> impl Iterator<Item = &'a Arc<str>> {
    let rows = matches!(op.verb, KvVerb::DeleteTree | KvVerb::GetTree)
        .then(|| state.kv_under(&op.key, ""))
        .into_iter()
        .flatten();
    [&op.key].into_iter().chain(rows.map(|row| &row.key).filter(|key| **key != op.key))
}

/// Returns the IDs of the tokens, roles or Consul session that a successful write has created or updated.
pub(crate) fn written_ids(finish: &Finish) -> Box<[String]> {
    match finish {
        Finish::AclTokens(ids) | Finish::AclRoles(ids) => ids.as_slice().into(),
        Finish::OneTimeToken(id) | Finish::Exchanged(id) | Finish::ConsulAcl { id, .. } => [id.clone()].into(),
        Finish::KvSessionCreated(id) => [id.to_string()].into(),
        _ => Box::default(),
    }
}
