//! Snapshot section of the CA, the join tokens and the enrolments, and what a restore does with them.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::operator::row;
use crate::state::section::{Rows, Section, fields, tag};
use crate::wire::entry::CommandTag;
use crate::wire::entry::enrolment::{Enrolment, JoinTokenRecord};
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};

use super::{Authorities, Enrolments, Origin};

/// Tags of rows. Never reuse one.
const ROW_AUTHORITIES: u64 = 1;
const ROW_JOIN_TOKEN: u64 = 2;
const ROW_ENROLMENT: u64 = 3;
const ROW_ORIGIN: u64 = 4;

pub(in crate::state) const SECTION: Section = Section {
    tag: tag::ENROLMENTS,
    name: "enrolments",
    introduced_with: Some(CommandTag::EnrolmentRevoke),
    index: State::enrolments_index,
    rows,
    restore_row,
    restore_index: |state, index| state.enrolments.rows.touch(index),
    reconcile: |_, _, _| {},
    on_restore,
    lower_indexes: |state, most| state.enrolments.rows.lower(most, |_| None),
    listed_rows: |_| 0,
    nomad_rows: None,
};

fn rows(state: &State) -> Rows<'_> {
    let authorities = state.authorities().map(|authorities| row(ROW_AUTHORITIES, authorities));
    let tokens = state.enrolments.join_tokens.rows().map(|token| row(ROW_JOIN_TOKEN, &**token));
    let enrolments = state.enrolments.rows.rows().map(|enrolment| row(ROW_ENROLMENT, &**enrolment));
    let origin = state.origin().map(|origin| row(ROW_ORIGIN, origin));
    Box::new(authorities.into_iter().chain(origin).chain(tokens).chain(enrolments))
}

fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let (malformed, tables) = (d.error("a row of the enrolments is malformed or out of order"), &mut state.enrolments);
    let is_in_order = fields(d, 2, |d| {
        Ok(match d.u64()? {
            ROW_AUTHORITIES => {
                let authorities = Authorities::decode(d)?;
                !authorities.all.is_empty() && tables.authorities.replace(Arc::new(authorities)).is_none()
            }
            ROW_ORIGIN => tables.origin.replace(Arc::new(Origin::decode(d)?)).is_none(),
            ROW_JOIN_TOKEN => {
                let token = JoinTokenRecord::decode(d)?;
                let is_last = tables.join_tokens.last().is_none_or(|(last, _)| **last < *token.id());
                tables.put_join_token(Index(0), token);
                is_last
            }
            ROW_ENROLMENT => {
                let enrolment = Enrolment::decode(d)?;
                let is_last = tables.rows.last().is_none_or(|(last, _)| **last < *enrolment.id);
                tables.put(Index(0), enrolment);
                is_last
            }
            _ => false,
        })
    })?;
    if is_in_order { Ok(()) } else { Err(malformed) }
}

/// Keeps a running cluster's own tables, with the ACL tokens of its enrolments. A rebuilt cluster takes the snapshot's
/// CA and enrolments.
fn on_restore(restored: &mut State, current: &State, index: Index) {
    if current.authorities().is_none() {
        return adopt(&mut restored.enrolments, index);
    }
    let saved = std::mem::replace(&mut restored.enrolments, current.enrolments.clone());
    let accessors = saved.rows.rows().map(Arc::as_ref).chain(current.enrolments()).map(|row| &row.accessor_id);
    let policies = current.join_tokens().map(|token| &token.policy);
    restored.acl.carry_over(current, index, accessors, policies);
    restored.match_copies(current);
}

fn adopt(tables: &mut Enrolments, index: Index) {
    let Some(authorities) = tables.authorities.as_deref().cloned() else { return };
    // The machines may know a later CA, and follow only a higher generation.
    tables.set_authorities(index, authorities);
    // Any token may have been used or revoked since the snapshot.
    tables.remove_join_tokens(index, |_| true);
}
