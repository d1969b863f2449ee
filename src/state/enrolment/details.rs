//! The terms of join tokens and the details of enrolments, with their snapshot section. Version 0.1.1 knows neither.
//!
//! **Invariant:** the terms of a join token stay as long as the token, or an enrolment that has used it.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::operator::row;
use crate::state::section::{Rows, Section, fields, tag};
use crate::state::table::Table;
use crate::wire::entry::CommandTag;
use crate::wire::entry::enrolment::JoinTerms;
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};
use crate::wire_structs;

use super::Enrolments;

/// Tags of rows. Never reuse one.
const ROW_TERMS: u64 = 1;
const ROW_DETAILS: u64 = 2;
/// Memory of a row without its lists, in bytes.
const ROW_BYTES: usize = 320;

wire_structs! {
    /// The details of one enrolment. An enrolment without any has no row.
    pub struct Details {
        /// ID of the enrolment.
        id: String = "i",
        /// For an agent, the ID of its machine's latest profile.
        profile: String = "p",
        /// ID of the join token that has granted that profile.
        granted_by: String = "j",
        /// For an absent agent, a time after which it was not heard.
        last_contact: Option<i64> = "c",
        /// Time at which a profile ends.
        ends: Option<i64> = "e",
    }
}

/// The terms by the join token's ID, and the details by the enrolment's ID.
#[derive(Clone, Debug)]
pub(in crate::state) struct DetailTables {
    pub(super) terms: Table<JoinTerms>,
    pub(super) rows: Table<Details>,
}

impl Default for DetailTables {
    fn default() -> DetailTables {
        DetailTables { terms: Table::weighed(), rows: Table::default() }
    }
}

impl DetailTables {
    pub(in crate::state) fn bytes(&self) -> usize {
        (self.terms.len() + self.rows.len()) * ROW_BYTES + self.terms.weight()
    }
}

impl Enrolments {
    pub(super) fn put_terms(&mut self, index: Index, terms: JoinTerms) {
        self.details.terms.put(index, terms.id.as_str().into(), Arc::new(terms));
    }

    pub(super) fn remove_unused_terms(&mut self, index: Index) {
        let terms = self.details.terms.clone();
        let mut unused: BTreeSet<&str> =
            terms.rows().map(|terms| terms.id.as_str()).filter(|id| self.join_tokens.row(id).is_none()).collect();
        for row in self.rows.rows() {
            if unused.is_empty() {
                return;
            }
            unused.remove(row.join_token.as_str());
            if let Some(details) = self.details.rows.row(&row.id) {
                unused.remove(details.granted_by.as_str());
            }
        }
        for id in unused {
            self.details.terms.remove(index, id);
        }
    }

    pub(super) fn edit_details(&mut self, index: Index, id: &str, edit: impl FnOnce(&mut Details)) {
        let empty = Details { id: id.to_owned(), ..Details::default() };
        let mut details = self.details.rows.row(id).map_or(&empty, Arc::as_ref).clone();
        edit(&mut details);
        if details == empty {
            self.details.rows.remove(index, id);
        } else {
            self.details.rows.put(index, id.into(), Arc::new(details));
        }
        self.rows.touch(index);
    }
}

impl State {
    /// Returns the terms of the join token with this ID, if it has any.
    pub(crate) fn join_terms(&self, id: &str) -> Option<&JoinTerms> {
        self.enrolments.details.terms.row(id).map(Arc::as_ref)
    }

    /// Returns the terms of all join tokens, also of the forgotten tokens that still have machines.
    pub(crate) fn all_join_terms(&self) -> impl Iterator<Item = &JoinTerms> {
        self.enrolments.details.terms.rows().map(Arc::as_ref)
    }

    pub(super) fn enrolment_details(&self, id: &str) -> Option<&Details> {
        self.enrolments.details.rows.row(id).map(Arc::as_ref)
    }
}

pub(in crate::state) const SECTION: Section = Section {
    tag: tag::ENROLMENT_DETAILS,
    name: "enrolment details",
    introduced_with: Some(CommandTag::EnrolmentsDepart),
    index: |state| state.enrolments.details.terms.index().max(state.enrolments.details.rows.index()),
    rows,
    restore_row,
    restore_index: |state, index| state.enrolments.details.rows.touch(index),
    reconcile: |_, _, _| {},
    on_restore,
    lower_indexes: |state, most| {
        state.enrolments.details.terms.lower(most, |_| None);
        state.enrolments.details.rows.lower(most, |_| None);
    },
    listed_rows: |_| 0,
    nomad_rows: None,
};

fn rows(state: &State) -> Rows<'_> {
    let tables = &state.enrolments.details;
    let terms = tables.terms.rows().map(|terms| row(ROW_TERMS, &**terms));
    Box::new(terms.chain(tables.rows.rows().map(|details| row(ROW_DETAILS, &**details))))
}

fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    /// Adds a row, and returns whether it follows the others.
    fn append<T>(table: &mut Table<T>, row: T, id: fn(&T) -> &str) -> bool {
        let is_last = table.last().is_none_or(|(last, _)| **last < *id(&row));
        table.put(Index(0), id(&row).into(), Arc::new(row));
        is_last
    }
    let malformed = d.error("a row of the enrolments' details is malformed or out of order");
    let tables = &mut state.enrolments.details;
    let is_in_order = fields(d, 2, |d| {
        Ok(match d.u64()? {
            ROW_TERMS => append(&mut tables.terms, JoinTerms::decode(d)?, |terms| &terms.id),
            ROW_DETAILS => append(&mut tables.rows, Details::decode(d)?, |details| &details.id),
            _ => false,
        })
    })?;
    if is_in_order { Ok(()) } else { Err(malformed) }
}

/// Adds the granted policies and roles that the snapshot lacks. The tables themselves have come with the enrolments.
fn on_restore(restored: &mut State, current: &State, index: Index) {
    let grants = || current.all_join_terms().filter_map(|terms| terms.grant.as_ref());
    let profiles = current.enrolments().filter(|row| row.is_machine_profile());
    let links = profiles.filter_map(|row| current.token(&row.accessor_id)?.body.roles.as_ref()).flatten();
    let roles = grants().flat_map(|grant| &grant.roles).chain(links.map(|link| &link.id));
    restored.acl.add_missing(current, index, grants().flat_map(|grant| &grant.policies).collect(), roles);
}
