//! The interface between a replicated table and the code that handles all tables: snapshots, restores, digests and
//! exports. Each table defines a [`Section`], and `SECTIONS` lists them.

use crate::base::id::Index;
use crate::state::State;
use crate::state::restore::Restoring;
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::{Decoder, Result as Decoded};

/// Encoded rows, each one msgpack value.
pub(super) type Rows<'a> = Box<dyn Iterator<Item = Vec<u8>> + Send + 'a>;

/// Describes one table of the state. No field has a default, so that a new table must decide on each.
pub(super) struct Section {
    /// The table's number in snapshots and digests, from [`tag`].
    pub(super) tag: u64,
    /// The table's name in reports of differing digests.
    pub(super) name: &'static str,
    /// A command that only builds with this section know, normally the newest one that was added with it. `None` only
    /// for the sections that every build knows.
    pub(super) introduced_with: Option<CommandTag>,
    /// Returns the index of the table's last change. With `introduced_with`, it must be 0 until the first write and
    /// above 0 from then on: see [`Section::is_in_use`].
    pub(super) index: fn(&State) -> Index,
    /// Returns the rows for a snapshot, always in the same order. An exact `size_hint` saves a pass to count them.
    pub(super) rows: fn(&State) -> Rows<'_>,
    /// Reads one row of a snapshot into the state. Must refuse a row that is out of order, and skip values that a later
    /// build has appended ([`fields`]).
    pub(super) restore_row: fn(&mut State, &mut Decoder<'_>) -> Decoded<()>,
    /// Sets the table's index after its last row has been read.
    pub(super) restore_index: fn(&mut State, Index),
    /// Compares the table of a restored snapshot with the current one: marks the rows that change, and carries over
    /// locks, fences and the like. Does not run for `RestoreEnd`, and else before `on_restore`.
    pub(super) reconcile: fn(restored: &mut State, current: &State, Restoring),
    /// Prepares the table of a snapshot that an operator restores, at the given index, over the current state: carries
    /// over what belongs to this cluster, and drops what must not come back. If only the current state has ever
    /// written the table, this is also the place to raise its index, which would otherwise fall to 0.
    pub(super) on_restore: fn(restored: &mut State, current: &State, Index),
    /// Caps the indexes in all rows at the index of a restore, and sets the table's index to it. Runs after
    /// `on_restore`.
    pub(super) lower_indexes: fn(&mut State, Index),
    /// Returns the number of rows that count towards [`State::row_count`]: those that clients can list.
    pub(super) listed_rows: fn(&State) -> usize,
    /// The table's export for Nomad's tools, if Nomad has such a table.
    pub(super) nomad_rows: Option<NomadRows>,
}

impl Section {
    /// Returns whether digests and restores include this section.
    ///
    /// A section that older builds lack is left out until it is first written. Until then, those builds compute the
    /// same digests and can read the snapshots.
    pub(super) fn is_in_use(&self, state: &State) -> bool {
        self.introduced_with.is_none() || (self.index)(state) != Index(0)
    }

    /// Returns whether a snapshot's header has fixed fields for this section, instead of listing it by its tag.
    pub(super) const fn has_fixed_fields(&self) -> bool {
        matches!(self.tag, tag::NODES | tag::SIGNING_KEYS)
    }
}

/// A table's rows in Nomad's snapshot format (Nomad `nomad/fsm.go`).
pub(super) struct NomadRows {
    /// Position of the table in the export, lowest first.
    pub(super) position: u8,
    /// Nomad's snapshot type, the byte before each row.
    pub(super) kind: u8,
    /// Returns the rows, which must contain no secrets.
    pub(super) rows: fn(&State) -> Rows<'_>,
}

/// Tags of sections. Never reuse one.
pub(super) mod tag {
    pub(in crate::state) const VARS: u64 = 1;
    pub(in crate::state) const FENCES: u64 = 2;
    pub(in crate::state) const TOKENS: u64 = 3;
    pub(in crate::state) const POLICIES: u64 = 4;
    pub(in crate::state) const ROLES: u64 = 5;
    pub(in crate::state) const NAMESPACES: u64 = 6;
    pub(in crate::state) const OPERATOR: u64 = 7;
    pub(in crate::state) const RESTORE: u64 = 8;
    pub(in crate::state) const ACL_BOOTSTRAP: u64 = 9;
    pub(in crate::state) const SERVERS: u64 = 10;
    pub(in crate::state) const SESSIONS: u64 = 11;
    pub(in crate::state) const NODE_POOLS: u64 = 12;
    pub(in crate::state) const ONE_TIME_TOKENS: u64 = 13;
    pub(in crate::state) const OFFSETS: u64 = 14;
    pub(in crate::state) const RETIRED_KEYS: u64 = 15;
    pub(in crate::state) const KV: u64 = 16;
    pub(in crate::state) const SERVICES: u64 = 17;
    pub(in crate::state) const SECRET_COPIES: u64 = 18;
    pub(in crate::state) const LIVENESS: u64 = 19;
    pub(in crate::state) const KV_TOMBSTONES: u64 = 20;
    pub(in crate::state) const KV_TIES: u64 = 21;
    pub(in crate::state) const SERVICE_DETAILS: u64 = 22;
    pub(in crate::state) const RECORDED_FENCES: u64 = 23;
    pub(in crate::state) const ENROLMENTS: u64 = 24;
    pub(in crate::state) const UNCONFIRMED: u64 = 25;
    pub(in crate::state) const CHECKS: u64 = 26;
    pub(in crate::state) const AGENTLESS: u64 = 27;
    pub(in crate::state) const KV_CHECKS: u64 = 28;
    pub(in crate::state) const ENROLMENT_DETAILS: u64 = 29;
    pub(in crate::state) const KV_BATCHES: u64 = 30;
    pub(in crate::state) const CONSUL_ACL: u64 = 31;
    pub(in crate::state) const VAR_HISTORY: u64 = 32;
    pub(in crate::state) const RECOVERY: u64 = 33;
    pub(in crate::state) const ABSENT_SERVERS: u64 = 34;
    pub(in crate::state) const CONSUL_AUTH: u64 = 35;
    pub(in crate::state) const HISTORY_LOSSES: u64 = 36;
    pub(in crate::state) const POLICY_MIGRATION: u64 = 37;
    pub(in crate::state) const REBUILDS: u64 = 38;
    pub(in crate::state) const CONSUL_URLS: u64 = 39;
    pub(in crate::state) const ACL_DELETIONS: u64 = 40;
    pub(in crate::state) const KV_HISTORY: u64 = 41;
    pub(in crate::state) const KV_HISTORY_LOSSES: u64 = 42;
    pub(in crate::state) const KV_HISTORY_BACKLOG: u64 = 43;
    pub(in crate::state) const SITES: u64 = 44;
    pub(in crate::state) const PREPARED_QUERIES: u64 = 45;

    // These two appear only in digests: see `Section::has_fixed_fields`.
    pub(in crate::state) const NODES: u64 = 254;
    pub(in crate::state) const SIGNING_KEYS: u64 = 255;
}

/// Reads an array whose first `known` values `read` consumes. Skips the rest, which a later build has appended.
pub(super) fn fields<'a, T>(
    d: &mut Decoder<'a>,
    known: usize,
    read: impl FnOnce(&mut Decoder<'a>) -> Decoded<T>,
) -> Decoded<T> {
    let len = d.array()?.unwrap_or(0);
    let later = len.checked_sub(known).ok_or_else(|| d.error("a field is missing"))?;
    let value = read(d)?;
    (0..later).try_for_each(|_| d.skip())?;
    Ok(value)
}
