//! Exports the state as rows in Nomad's snapshot format, which `nomad operator snapshot state` shows.
//!
//! The rows contain no node or token secrets and no variable items. A restore ignores them. Source: Nomad
//! `nomad/fsm.go`, `nomad/state/schema.go`.

use crate::state::State;
use crate::state::section::NomadRows;
use crate::state::snapshot::sections::SECTIONS;

/// Returns all rows, always in the same order.
pub fn write(state: &State) -> impl Iterator<Item = Vec<u8>> + '_ {
    let mut tables: Vec<&NomadRows> = SECTIONS.iter().filter_map(|section| section.nomad_rows.as_ref()).collect();
    tables.sort_by_key(|table| table.position);
    tables.into_iter().flat_map(|table| (table.rows)(state).map(|row| [&[table.kind], &row[..]].concat()))
}
