//! Final checks of the keys: removed keys are gone from every disk, no other key is, and full rotations have finished.
//! They read the log and the rows, not the counts per key on which the servers rely.

use std::collections::BTreeSet;

use crate::wire::entry::Command;

use super::world::World;

impl World {
    /// Adds a description of each violation to `left`.
    pub(super) fn check_keys(&mut self, left: &mut Vec<String>) {
        let cx = &self.cx;
        if !cx.options.rotations {
            return;
        }
        let state = cx.oracle.replay_to(cx.oracle.last());
        let keys = state.signing_keys();
        let position = |key_id: &str| keys.iter().position(|key| key.key_id == key_id);
        let rows = crate::state::history::Store::ALL.into_iter().flat_map(|store| state.history(store).rows());
        let versions = rows.flat_map(|row| &row.versions).filter_map(|one| one.stored_items());
        let items = state.vars_from("", "").filter_map(|var| var.encrypted.as_ref()).chain(versions);
        let used: BTreeSet<&str> = items.map(|items| &*items.key_id).collect();
        let removed = |index| match cx.oracle.entry(index)?.command {
            Command::RootKeyDelete { key_id } => Some(key_id),
            _ => None,
        };
        let removed: BTreeSet<String> = cx.oracle.indexes().filter_map(removed).collect();
        for key_id in &used {
            if position(key_id).is_none_or(|at| keys[at + 1..].iter().any(|later| later.rekey)) {
                left.push(format!("re-encryption has not finished: variables are under the key {key_id}"));
            }
        }
        let kept = keys.iter().map(|key| key.key_id.as_str()).filter(|key_id| !removed.contains(*key_id));
        let needed: BTreeSet<&str> = kept.chain(used).collect();
        let servers = cx.hosts.iter().enumerate().filter(|(number, host)| !host.gone && !cx.options.is_relay(*number));
        for (number, host) in servers {
            for key_id in removed.iter().filter(|id| position(id).is_none() && host.signing_keys.contains_key(*id)) {
                left.push(format!("server {number} still has the removed key {key_id}"));
            }
            for key_id in needed.iter().filter(|id| !host.signing_keys.contains_key(**id)) {
                left.push(format!("server {number} lacks a key that is in use or was never removed: {key_id}"));
            }
            for key_id in host.deleted_keys.keys().filter(|id| !removed.contains(*id)) {
                left.push(format!("server {number} has set aside a key that nobody removed: {key_id}"));
            }
        }
    }
}
