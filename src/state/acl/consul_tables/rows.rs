//! Snapshot section of Consul's ACLs: the datacenter, then policies, roles and tokens, each in the order of their IDs.

use crate::base::id::Index;
use crate::state::State;
use crate::state::operator::row;
use crate::state::restore::Restoring;
use crate::state::section::{Rows, Section, fields, tag};
use crate::wire::body::consul_acl::{ConsulPolicy, ConsulRole, ConsulToken};
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};

use super::ConsulTables;

/// Tags of rows, in their order. Never reuse one.
const ROW_DATACENTER: u64 = 1;
pub(in crate::state) const ROW_POLICY: u64 = 2;
const ROW_ROLE: u64 = 3;
pub(in crate::state) const ROW_TOKEN: u64 = 4;

pub(in crate::state) const SECTION: Section = Section {
    tag: tag::CONSUL_ACL,
    name: "Consul's ACLs",
    introduced_with: Some(CommandTag::ConsulAclWrite),
    index: |state| state.acl.consul.index(),
    rows,
    restore_row,
    restore_index: |state, index| state.acl.consul.tokens.touch(index),
    reconcile,
    on_restore: |restored, current, _| {
        if current.acl.consul.index() != Index(0) {
            restored.acl.consul = restored.consul_acl().clone();
        }
    },
    lower_indexes: |state, most| {
        let tables = &mut state.acl.consul;
        tables.policies.lower_indexes(most, |row| [&mut row.body.create_index, &mut row.body.modify_index]);
        tables.roles.lower_indexes(most, |row| [&mut row.body.create_index, &mut row.body.modify_index]);
        tables.tokens.lower_indexes(most, |row| [&mut row.body.create_index, &mut row.body.modify_index]);
        tables.refresh_views();
    },
    listed_rows: |state| state.acl.consul.row_count(),
    nomad_rows: None,
};

impl ConsulTables {
    /// Returns the tag and the ID of the last row.
    fn last_row(&self) -> Option<(u64, &str)> {
        let token = self.tokens.last().map(|(id, _)| (ROW_TOKEN, &**id));
        let role = self.roles.last().map(|(id, _)| (ROW_ROLE, &**id));
        let policy = self.policies.last().map(|(id, _)| (ROW_POLICY, &**id));
        token.or(role).or(policy).or((!self.datacenter.is_empty()).then_some((ROW_DATACENTER, "")))
    }
}

fn rows(state: &State) -> Rows<'_> {
    let tables = &state.acl.consul;
    let datacenter = (!tables.datacenter.is_empty()).then(|| row(ROW_DATACENTER, &tables.datacenter));
    let policies = tables.policies.rows().map(|policy| row(ROW_POLICY, &policy.body));
    let roles = tables.roles.rows().map(|role| row(ROW_ROLE, &role.body));
    let tokens = tables.tokens.rows().map(|token| row(ROW_TOKEN, &token.body));
    Box::new(datacenter.into_iter().chain(policies).chain(roles).chain(tokens))
}

fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error("a row of Consul's ACLs is unknown or out of order");
    let tables = &mut state.acl.consul;
    fields(d, 2, |d| {
        let kind = d.u64()?;
        let check = |id: &str| match tables.last_row() {
            Some(last) if last >= (kind, id) => Err(malformed.clone()),
            _ => Ok(()),
        };
        match kind {
            ROW_DATACENTER => {
                check("")?;
                tables.datacenter = Msg::decode(d)?;
            }
            ROW_POLICY => {
                let policy = ConsulPolicy::decode(d)?;
                check(&policy.id)?;
                tables.put_policy(Index(policy.modify_index), policy);
            }
            ROW_ROLE => {
                let role = ConsulRole::decode(d)?;
                check(&role.id)?;
                tables.put_role(Index(role.modify_index), role);
            }
            ROW_TOKEN => {
                let token = ConsulToken::decode(d)?;
                check(&token.accessor_id)?;
                tables.put_token(Index(token.modify_index), token);
            }
            _ => return Err(malformed.clone()),
        }
        Ok(())
    })
}

fn reconcile(restored: &mut State, current: &State, restore: Restoring) {
    if current.acl.consul.index() == Index(0) && restored.acl.consul.index() == Index(0) {
        return;
    }
    let (mut tables, current) = (restored.consul_acl().clone(), current.consul_acl());
    tables.policies.mark_restored(&current.policies, restore, |row| &mut row.body.modify_index);
    tables.roles.mark_restored(&current.roles, restore, |row| &mut row.body.modify_index);
    // Another datacenter may change the permissions of every token.
    let is_ahead = restore.is_ahead || tables.datacenter != current.datacenter;
    tables.tokens.mark_restored(&current.tokens, Restoring { is_ahead, ..restore }, |row| &mut row.body.modify_index);
    restored.acl.consul = tables;
}
