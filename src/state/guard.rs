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
        let permitted = digest_of(&self.protected_objects(&command));
        Command::Guarded(Guarded { command: Box::new(command), permitted })
    }

    /// Applies `Guarded`.
    pub(super) fn apply_guarded(&mut self, at: EntryPosition, Guarded { command, permitted }: &Guarded) -> Applied {
        let objects = self.protected_objects(command);
        // The objects are gone if an equal command came first.
        if objects.is_empty() || digest_of(&objects) == *permitted {
            return self.apply_command(at, command);
        }
        let subject = if matches!(**command, Command::KvSessionDestroy { .. }) { "session" } else { "node" };
        refused(format!("the {subject} has changed since the permissions were checked; try again"))
    }

    /// Returns the objects that a command affects and that need permissions of their own.
    fn protected_objects(&self, command: &Command) -> BTreeSet<String> {
        let node_ids = match command {
            Command::KvSessionDestroy { id } => return self.kv_held_by(id).map(|key| key.to_string()).collect(),
            Command::NodeDeregister { node_ids } => node_ids.as_slice(),
            Command::NodeUpdateDrain { node_id, .. } | Command::NodeUpdateEligibility { node_id, .. } => {
                std::slice::from_ref(node_id)
            }
            _ => &[],
        };
        let agentless = node_ids.iter().filter(|id| self.node(id).is_some_and(|node| node.is_agentless()));
        let names = agentless.clone().flat_map(|id| self.instances_on(id)).map(|it| &it.spec.name);
        names.map(|name| service_key(&name.namespace, &name.service)).chain(agentless.cloned()).collect()
    }
}

fn digest_of(names: &BTreeSet<String>) -> Bytes {
    let mut context = Context::new(&SHA256);
    for name in names {
        context.update(name.as_bytes());
        // UTF-8 never has this byte.
        context.update(&[0xff]);
    }
    Bytes(context.finish().as_ref().into())
}
