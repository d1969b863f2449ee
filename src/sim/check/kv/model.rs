//! The reference model of Consul's keys and sessions, written from the API's rules and independent of the state's code.

use std::collections::{BTreeMap, BTreeSet};

use crate::sim::clients::kv::SeenKey;
use crate::sim::oracle::Step;
use crate::state::State;
use crate::wire::entry::Command;
use crate::wire::entry::kv::{KvOp, KvVerb};

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Session {
    lifetime: i64,
    lock_delay: i64,
    deletes: bool,
    deadline: i64,
    graced: bool,
}

/// The keys, the sessions, and the log time until which each key cannot be acquired.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Model {
    pub(super) keys: BTreeMap<String, SeenKey>,
    pub(super) sessions: BTreeMap<String, Session>,
    delays: BTreeMap<String, i64>,
}

impl Model {
    /// Applies an entry. Returns whether a client's write takes effect, or `None` for any other entry.
    pub(super) fn apply(&mut self, step: &Step) -> Option<bool> {
        match &step.command {
            Command::KvApply(op) => return Some(self.operate(op, step)),
            Command::KvTxn { ops } | Command::KvTransact { ops } => {
                let mut changed = self.clone();
                let applies = ops.iter().all(|op| changed.operate(op, step));
                if applies {
                    *self = changed;
                }
                return Some(applies);
            }
            Command::KvSessionCreate(spec) => {
                let (lifetime, lock_delay, deletes) = (spec.lifetime, spec.lock_delay, spec.deletes);
                let session = Session { lifetime, lock_delay, deletes, deadline: step.time + lifetime, graced: false };
                self.sessions.entry(spec.id.to_string()).or_insert(session);
                return Some(true);
            }
            Command::KvSessionRenew { id } => {
                let Some(session) = self.sessions.get_mut(id) else { return Some(false) };
                (session.deadline, session.graced) = (session.deadline.max(step.time + session.lifetime), false);
                return Some(true);
            }
            Command::KvSessionDestroy { id } if !step.result.is_refusal() => self.end(id, step),
            Command::KvSessionsExpire { ids } => {
                for id in ids {
                    if self.sessions.get(&**id).is_some_and(|session| session.deadline <= step.time) {
                        self.end(id, step);
                    }
                }
            }
            Command::KvGrace { grace } => {
                let least = step.time + grace;
                for session in self.sessions.values_mut().filter(|session| !session.graced && session.deadline < least)
                {
                    (session.deadline, session.graced) = (least, true);
                }
            }
            _ => {}
        }
        None
    }

    /// Takes over the keys of a restored state. Returns whether it has kept the sessions and the held keys.
    pub(super) fn restore(&mut self, state: &State) -> bool {
        let held = |keys: &BTreeMap<String, SeenKey>| -> Vec<_> {
            keys.iter().filter_map(|(key, row)| Some((key.clone(), row.flags, row.holder.clone()?))).collect()
        };
        let restored = state.kv_under("", "").map(|row| SeenKey::of(&row.entry(Vec::new()))).collect();
        let before = std::mem::replace(&mut self.keys, restored);
        let ids: BTreeSet<&str> = state.kv_sessions().map(|session| &*session.spec.id).collect();
        held(&before) == held(&self.keys) && self.sessions.keys().map(String::as_str).eq(ids)
    }

    fn end(&mut self, id: &str, step: &Step) {
        let Some(session) = self.sessions.remove(id) else { return };
        self.keys.retain(|key, row| {
            if row.holder.as_deref() != Some(id) {
                return true;
            }
            self.delays.insert(key.clone(), step.time + session.lock_delay);
            (row.holder, row.modify_index) = (None, step.index);
            !session.deletes
        });
    }

    fn operate(&mut self, op: &KvOp, step: &Step) -> bool {
        let old = self.keys.get(&*op.key).cloned();
        let mut row = old.clone().unwrap_or(SeenKey { create_index: step.index, ..SeenKey::default() });
        let holds = row.holder.as_ref() == Some(&op.session);
        let may_take = row.holder.is_none()
            && self.sessions.contains_key(&op.session)
            && self.delays.get(&*op.key).is_none_or(|until| *until <= step.time);
        let applies = match op.verb {
            KvVerb::Set | KvVerb::Delete | KvVerb::DeleteTree | KvVerb::GetTree | KvVerb::GetOrEmpty => true,
            KvVerb::Get => old.is_some(),
            KvVerb::Cas => row.modify_index == op.index,
            KvVerb::DeleteCas => old.is_none() || row.modify_index == op.index,
            KvVerb::CheckIndex => old.is_some() && row.modify_index == op.index,
            KvVerb::CheckNotExists => old.is_none(),
            KvVerb::Lock => holds || may_take,
            KvVerb::Unlock | KvVerb::CheckSession => holds,
        };
        if applies && op.verb.deletes() {
            self.keys
                .retain(|key, _| !(**key == *op.key || op.verb == KvVerb::DeleteTree && key.starts_with(&*op.key)));
        } else if applies && op.verb.writes() {
            row.flags = op.flags;
            if op.verb == KvVerb::Lock && !holds {
                (row.holder, row.lock_index) = (Some(op.session.clone()), row.lock_index + 1);
            } else if op.verb == KvVerb::Unlock {
                row.holder = None;
            }
            if old.as_ref() != Some(&row) {
                self.keys.insert(op.key.to_string(), SeenKey { modify_index: step.index, ..row });
            }
        }
        applies
    }
}
