//! The namespaces table. The namespace `default` exists from the start and cannot be deleted.
//!
//! Source: Nomad `nomad/namespace_endpoint.go`.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::id::Index;
use crate::state::acl::{hashes, normalize_nil};
use crate::state::section::{NomadRows, Section, tag};
use crate::state::table::{EntryPosition, Table};
use crate::state::table::{Span, SpanRows};
use crate::state::watch::WatchKey;
use crate::state::{Applied, State, refused};
use crate::wire::body::namespace::Namespace;
use crate::wire::msgpack::Msg;

/// Name of the namespace that always exists.
pub(super) const DEFAULT: &str = "default";

/// The namespaces.
#[derive(Clone, Debug)]
pub(super) struct Namespaces {
    table: Table<Namespace>,
}

impl Default for Namespaces {
    fn default() -> Namespaces {
        let mut namespace = Namespace {
            name: DEFAULT.to_owned(),
            description: "Default shared namespace".to_owned(),
            create_index: 1,
            modify_index: 1,
            ..Namespace::default()
        };
        namespace.hash = hashes::of_namespace(&namespace);
        let mut namespaces = Namespaces { table: Table::weighed() };
        namespaces.put(Index(1), namespace);
        namespaces
    }
}

impl Namespaces {
    pub(in crate::state) fn len(&self) -> usize {
        self.table.len()
    }

    pub(super) fn weight(&self) -> usize {
        self.table.weight()
    }

    /// Adds or replaces a namespace.
    fn put(&mut self, index: Index, mut namespace: Namespace) {
        let Namespace { capabilities, node_pool_configuration, vault_configuration, .. } = &mut namespace;
        [capabilities, node_pool_configuration, vault_configuration].into_iter().for_each(normalize_nil);
        let Namespace { consul_configuration, required_extra_claims, optional_extra_claims, .. } = &mut namespace;
        [consul_configuration, required_extra_claims, optional_extra_claims].into_iter().for_each(normalize_nil);
        self.table.put(index, namespace.name.as_str().into(), Arc::new(namespace));
    }

    pub(super) fn upsert(&mut self, at: EntryPosition, namespaces: &[Namespace]) -> Applied {
        for one in namespaces {
            let mut namespace = one.clone();
            namespace.create_index = self.table.row(&one.name).map_or(at.index.0, |known| known.create_index);
            namespace.modify_index = at.index.0;
            namespace.hash = hashes::of_namespace(&namespace);
            self.put(at.index, namespace);
        }
        if namespaces.is_empty() { Applied::default() } else { Applied::touching(WatchKey::namespaces()) }
    }
}

/// Snapshot section of the namespaces. `default` exists before any row is read, because snapshots of older builds lack
/// it.
pub(super) const SECTION: Section = Section {
    tag: tag::NAMESPACES,
    name: "namespaces",
    introduced_with: None,
    index: State::namespaces_index,
    rows: |state| Box::new(state.namespaces.table.rows().map(|namespace| namespace.to_bytes())),
    restore_row: |state, d| {
        let disorder = d.error("namespaces are out of order");
        let namespace = Namespace::decode(d)?;
        if state.namespaces_from(&namespace.name).any(|later| later.name != DEFAULT) {
            return Err(disorder);
        }
        state.namespaces.put(Index(namespace.modify_index), namespace);
        Ok(())
    },
    restore_index: |state, index| state.namespaces.table.touch(index),
    reconcile: |restored, current, restore| {
        let (table, live) = (&mut restored.namespaces.table, &current.namespaces.table);
        // A locked variable outlives the restore, and needs its namespace.
        for namespace in current.locked_vars().filter_map(|var| live.row(&var.namespace)) {
            if table.row(&namespace.name).is_none() {
                table.put(restore.at.index, namespace.name.as_str().into(), Arc::clone(namespace));
            }
        }
        table.mark_restored(live, restore, |namespace| &mut namespace.modify_index);
    },
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| {
        state.namespaces.table.lower_indexes(most, |row| [&mut row.create_index, &mut row.modify_index]);
    },
    listed_rows: |state| state.namespaces.table.len(),
    nomad_rows: Some(NomadRows {
        position: 0,
        kind: 64,
        rows: |state| Box::new(state.namespaces.table.rows().map(|namespace| namespace.to_bytes())),
    }),
};

impl State {
    /// Deletes all of the namespaces, or none.
    pub(super) fn delete_namespaces(&mut self, at: EntryPosition, names: &[String]) -> Applied {
        let names: BTreeSet<&str> = names.iter().map(String::as_str).collect();
        for name in &names {
            let why = if *name == DEFAULT {
                "can not delete default namespace".to_owned()
            } else if self.namespace(name).is_none() {
                "namespace not found".to_owned()
            } else if self.has_vars_in(name) {
                format!("namespace {name:?} has variables associated with it")
            } else if self.service_usage(name).instances > 0 {
                format!("namespace {name:?} has services associated with it")
            } else {
                continue;
            };
            return refused(why);
        }
        for name in &names {
            self.namespaces.table.remove(at.index, name);
            // A later namespace of this name may have other users.
            self.history.erase(at, name, "", true);
        }
        if names.is_empty() { Applied::default() } else { Applied::touching(WatchKey::namespaces()) }
    }

    /// Returns the namespace with this name.
    pub fn namespace(&self, name: &str) -> Option<&Arc<Namespace>> {
        self.namespaces.table.row(name)
    }

    /// Returns the namespaces whose names are in a span.
    pub(crate) fn namespaces_in(&self, span: &Span) -> SpanRows<'_, &Arc<Namespace>> {
        self.namespaces.table.rows_in(span)
    }

    /// Returns the namespaces in name order, starting at the first name at or after `from`.
    pub(crate) fn namespaces_from<'a>(
        &'a self,
        from: &str,
    ) -> impl DoubleEndedIterator<Item = &'a Arc<Namespace>> + use<'a> {
        self.namespaces.table.rows_from(from)
    }

    /// Returns the index of the last change to the namespaces, initially 1.
    pub(crate) fn namespaces_index(&self) -> Index {
        self.namespaces.table.index()
    }
}
