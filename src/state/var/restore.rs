//! Carries locks and fences over a restore, which must not give a lock a second holder or let a former one write.
//! Rule: R8.1.

use std::sync::Arc;

use crate::state::Applied;
use crate::state::restore::Restoring;
use crate::state::table::EntryPosition;
use crate::state::var::locks::without_items;
use crate::state::var::table::{Vars, key_of};
use crate::state::var::{Var, VarLock};

impl Vars {
    /// Gives these variables of a snapshot the locks of the `current` ones, and the higher fence of each path.
    pub(super) fn reconcile(&mut self, current: &Vars, restore: Restoring) {
        self.review_saved_locks(current, restore.at);
        self.keeping_recorded_fences(current, |vars| {
            vars.add_live_locks(current, restore.at);
            vars.raise_fences(current);
        });
        self.table.mark_restored(&current.table, restore, |var| &mut var.modify_index);
    }

    /// Returns the fence of a path, whether or not it has a variable.
    pub(in crate::state) fn fence_of(&self, key: &str) -> u64 {
        self.table.row(key).map_or_else(|| self.fences.of(key), |var| var.fence)
    }

    /// Drops each saved lock whose fence this cluster has reached: it knows that tenure or a later one. The holders of
    /// the others may still run. They get a full TTL, because their deadlines are in another cluster's log time.
    fn review_saved_locks(&mut self, current: &Vars, at: EntryPosition) {
        for key in self.locks.keys().cloned().collect::<Vec<_>>() {
            let Some(var) = self.table.row(&key) else { continue };
            let lock = var.lock.as_deref().filter(|_| current.fence_of(&key) < var.fence).map(|lock| {
                Arc::new(VarLock {
                    deadline: at.time_unix_nanos.saturating_add(lock.ttl),
                    graced: false,
                    ..lock.clone()
                })
            });
            self.replace_lock(&key, lock);
        }
    }

    /// Copies the held locks. A variable that the snapshot lacks is created without items.
    fn add_live_locks(&mut self, current: &Vars, at: EntryPosition) {
        for (key, live) in current.locks.keys().filter_map(|key| Some((key, current.table.row(key)?))) {
            if self.table.row(key).is_none() {
                let row = Var { fence: self.fences.of(key), ..without_items(live) };
                self.insert(at, key, Arc::new(row), &mut Applied::default());
            }
            self.replace_lock(key, live.lock.clone());
        }
    }

    fn raise_fences(&mut self, current: &Vars) {
        self.table.rewrite(|key, var| {
            let fence = current.fence_of(key);
            (fence > var.fence).then(|| Var { fence, ..var.clone() })
        });
        self.fences.raise_floor(current.fences.floor());
        let of_rows = current.table.rows().filter(|var| var.fence > 0);
        let of_rows = of_rows.map(|var| (key_of(&var.namespace, &var.path).into(), var.fence));
        for (key, fence) in current.fences.all().chain(of_rows) {
            if let Some(namespace) = key.strip_suffix('\0') {
                self.fences.raise_floor_of(namespace, fence);
            } else if self.table.row(&key).is_none() {
                self.fences.keep(key, fence);
            }
        }
    }
}
