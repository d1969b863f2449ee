//! The list of all replicated tables. Snapshots, restores, digests, row counts and the export for Nomad's tools iterate
//! over it.
//!
//! To add a table:
//!
//! 1. Write a module with the table, a method for each of its commands, and a [`Section`] with a new [`tag`].
//! 2. Append its commands to the table in [`crate::wire::entry`].
//! 3. Give [`State`] a field for it, and an arm for each command in `apply_command`.
//! 4. Append a row to [`SECTIONS`].
//! 5. If its `restore_row` looks at more than the table's last row, give it an arm in `row_checker.rs`.
//!
//! A build that meets an unknown tag refuses the snapshot, because it would lose that section's data.

use crate::state::absent_servers;
use crate::state::acl;
use crate::state::node::{self, pools};
use crate::state::recovery;
use crate::state::restore::Restoring;
use crate::state::section::{Section, tag};
use crate::state::{
    State, enrolment, history, keyring, kv, liveness, namespaces, offsets, operator, restore, retired_keys, secret,
    servers, service, session, var,
};

/// Maximum number of sections that a snapshot's header may list.
pub(super) const MAX_SECTIONS: usize = 64;

/// Defines [`SECTIONS`] from rows of the form `section => field`, and fails the build if a field of [`State`] has no
/// row. If several sections store one field, only the first names it.
macro_rules! sections {
    ($($section:path $(=> $field:ident)?,)*) => {
        /// All sections, in the order of snapshots and digests. New ones go at the end.
        pub(super) const SECTIONS: &[Section] = &[$($section),*];

        // The error "pattern requires `..`" means that a field of `State` has no row below and would be lost in
        // snapshots. Add the row, never the `..`.
        const _: fn(&State) = |State { index: _, time_unix_nanos: _, access_index: _, $($($field: _,)?)* }| {};
    };
}

sections! {
    node::rows::SECTION => nodes,
    keyring::SECTION => signing_keys,
    var::rows::VARS => vars,
    var::rows::FENCES,
    acl::rows::TOKENS => acl,
    acl::rows::POLICIES,
    acl::rows::ROLES,
    acl::rows::BOOTSTRAP,
    namespaces::SECTION => namespaces,
    operator::CONFIGURATIONS => operator,
    restore::SECTION => restore,
    servers::SECTION => servers,
    session::rows::SECTION => sessions,
    pools::SECTION => node_pools,
    acl::rows::ONE_TIME_TOKENS,
    offsets::SECTION => offsets,
    retired_keys::SECTION => retired_keys,
    kv::rows::SECTION => kv,
    service::rows::SECTION => services,
    secret::copies::SECTION => secret_copies,
    liveness::SECTION => liveness,
    kv::tombstones::SECTION,
    kv::ties::SECTION,
    service::details::SECTION,
    var::floor::SECTION,
    enrolment::rows::SECTION => enrolments,
    service::unconfirmed::SECTION,
    service::checks::SECTION,
    node::agentless::SECTION,
    kv::checks::SECTION,
    enrolment::details::SECTION,
    kv::batches::SECTION => batches,
    acl::consul_tables::rows::SECTION,
    history::rows::OF_VARIABLES => history,
    recovery::SECTION => recovery,
    absent_servers::SECTION => absent_servers,
    acl::consul_tables::auth::SECTION,
    history::losses::OF_VARIABLES,
    acl::migration::SECTION,
    restore::rebuilds::SECTION => rebuilds,
    acl::consul_tables::urls::SECTION,
    acl::deletions::SECTION,
    history::rows::OF_KEYS => key_history,
    history::losses::OF_KEYS,
    history::backlog::SECTION,
    crate::state::site::SECTION => sites,
    crate::state::site::prepared::SECTION => queries,
}

// Checks the list at compile time.
const _: () = {
    assert!(SECTIONS.len() <= MAX_SECTIONS, "readers refuse a snapshot with more sections");
    assert!(SECTIONS[0].tag == tag::NODES && SECTIONS[1].tag == tag::SIGNING_KEYS, "snapshots start with these two");
    // A digest stores the tag in one byte.
    let mut is_taken = [false; 256];
    let mut nth = 0;
    while nth < SECTIONS.len() {
        let section = &SECTIONS[nth];
        assert!(!is_taken[section.tag as usize], "two sections have the same tag");
        is_taken[section.tag as usize] = true;
        let is_in_every_build = section.tag <= tag::SESSIONS || section.has_fixed_fields();
        assert!(section.introduced_with.is_none() == is_in_every_build, "a new section must set `introduced_with`");
        nth += 1;
    }
};

impl State {
    /// Returns the tag of the newest command that a build must know to read a snapshot of this state, or 0 if every
    /// build can read it.
    pub fn newest_command(&self) -> u64 {
        let in_use = SECTIONS.iter().filter(|section| section.is_in_use(self));
        in_use.filter_map(|section| section.introduced_with).map(|command| command as u64).max().unwrap_or(0)
    }

    /// Returns the number of rows in the tables that clients can list.
    pub fn row_count(&self) -> usize {
        SECTIONS.iter().map(|section| (section.listed_rows)(self)).sum()
    }

    /// Returns the index of the last change to any table.
    pub(crate) fn changed_index(&self) -> u64 {
        SECTIONS.iter().map(|section| (section.index)(self).0).max().unwrap_or(0)
    }

    /// Reconciles every table of this snapshot with the `current` state that it is about to replace.
    pub(in crate::state) fn reconcile(&mut self, current: &State, restore: Restoring) {
        SECTIONS.iter().for_each(|section| (section.reconcile)(self, current, restore));
    }

    /// Replaces this state with a snapshot that an operator restores. The index and the time stay, and every table
    /// that is in use counts as changed at that index.
    pub(in crate::state) fn replace_with(&mut self, mut restored: State) {
        for section in SECTIONS {
            (section.on_restore)(&mut restored, self, self.api_index());
            if section.is_in_use(&restored) {
                (section.lower_indexes)(&mut restored, self.api_index());
            }
        }
        *self = State { index: self.index, time_unix_nanos: self.time_unix_nanos, ..restored };
    }
}
