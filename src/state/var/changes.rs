//! Tells a blocking query whether the variables that it watches have changed since the index that its caller has seen.

use crate::base::id::Index;
use crate::state::State;
use crate::state::var::table::{key_of, with_key};

impl State {
    /// Returns whether the variable may have been written or deleted after the index `seen`.
    pub(crate) fn var_changed(&self, namespace: &str, path: &str, seen: Index) -> bool {
        match self.var(namespace, path) {
            Some(var) => var.modify_index > seen.0,
            None => with_key(namespace, path, |key| self.vars.deleted.has_key(key, seen)),
        }
    }

    /// Returns whether a variable with this path prefix may have been written or deleted after the index `seen`, in one
    /// namespace or, for `*`, in any. Only those count that `is_visible` accepts, given namespace and path.
    ///
    /// Reads every variable under the prefix if none has changed.
    pub(crate) fn vars_changed(
        &self,
        namespace: &str,
        prefix: &str,
        seen: Index,
        is_visible: impl Fn(&str, &str) -> bool,
    ) -> bool {
        let is_wanted = |key: &str| {
            key.split_once('\0')
                .is_some_and(|(namespace, path)| path.starts_with(prefix) && is_visible(namespace, path))
        };
        let is_written = |namespace: &str| {
            self.vars_from(namespace, prefix)
                .take_while(|var| *var.namespace == *namespace && var.path.starts_with(prefix))
                .any(|var| var.modify_index > seen.0 && is_visible(namespace, &var.path))
        };
        if namespace == "*" {
            self.vars.deleted.has_prefix("", seen, is_wanted) || self.used().any(|(namespace, _)| is_written(namespace))
        } else {
            self.vars.deleted.has_prefix(&key_of(namespace, prefix), seen, is_wanted) || is_written(namespace)
        }
    }
}
