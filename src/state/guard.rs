//! Keeps a command from affecting objects for which its caller's permissions were not checked.
//!
//! A handler checks permissions against a state that lacks the writes in flight. Such a write can give a node another
//! service, or a Consul session another key, before the handler's command is applied.

use std::collections::BTreeSet;

use ring::digest::{Context, SHA256};

use crate::wire::entry::Command;
use crate::wire::entry::guarded::Guarded;
use crate::wire::msgpack::Bytes;

use super::service::service_key;
use super::table::EntryPosition;
use super::{Applied, State, refused};

impl State {
    /// Limits a command to the objects that it affects in this state.
    pub(crate) fn guard(&self, command: Command) -> Command {
        let permitted = self.protected_digest(&command).unwrap_or_default();
        Command::Guarded(Guarded { command: Box::new(command), permitted })
    }

    /// Applies `Guarded`.
    pub(super) fn apply_guarded(&mut self, at: EntryPosition, Guarded { command, permitted }: &Guarded) -> Applied {
        if self.protected_digest(command).is_none_or(|digest| digest == *permitted) {
            return self.apply_command(at, command);
        }
        let subject = if matches!(**command, Command::KvSessionDestroy { .. }) { "session" } else { "node" };
        refused(format!("the {subject} has changed since the permissions were checked; try again"))
    }

    /// Returns the digest of the objects that a command affects and that need permissions of their own. Returns `None`
    /// if the session is gone, or if none of the nodes exists without an agent.
    fn protected_digest(&self, command: &Command) -> Option<Bytes> {
        let node_ids = match command {
            Command::KvSessionDestroy { id } => return self.kv_session(id).map(|_| digest_of(self.kv_held_by(id))),
            Command::NodeDeregister { node_ids } => node_ids.as_slice(),
            Command::NodeUpdateDrain { node_id, .. } | Command::NodeUpdateEligibility { node_id, .. } => {
                std::slice::from_ref(node_id)
            }
            _ => &[],
        };
        let agentless = node_ids.iter().filter(|id| self.node(id).is_some_and(|node| node.is_agentless()));
        let names = agentless.clone().flat_map(|id| self.instances_on(id)).map(|it| &it.spec.name);
        let objects: BTreeSet<String> =
            names.map(|name| service_key(&name.namespace, &name.service)).chain(agentless.cloned()).collect();
        (!objects.is_empty()).then(|| digest_of(objects))
    }
}

fn digest_of(sorted_names: impl IntoIterator<Item = impl AsRef<str>>) -> Bytes {
    let mut context = Context::new(&SHA256);
    for name in sorted_names {
        context.update(name.as_ref().as_bytes());
        // UTF-8 never has this byte.
        context.update(&[0xff]);
    }
    Bytes(context.finish().as_ref().into())
}
