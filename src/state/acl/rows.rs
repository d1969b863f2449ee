//! Snapshot sections of tokens, one-time tokens, policies and roles. Reading them parses the rules again and rebuilds
//! the secondary indexes.

use crate::base::id::Index;
use crate::state::State;
use crate::state::acl::one_time::OneTimeTokens;
use crate::state::acl::{Policy, Token};
use crate::state::section::{NomadRows, Section, tag};
use crate::wire::body::acl::{AclPolicy, AclRole, AclToken, OneTimeToken};
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};

/// Tokens, including their secrets: anyone who has a snapshot can use them.
pub(in crate::state) const TOKENS: Section = Section {
    tag: tag::TOKENS,
    name: "ACL tokens",
    introduced_with: None,
    index: State::tokens_index,
    rows: |state| Box::new(state.acl.tokens.rows().map(|token| token.body.to_bytes())),
    restore_row: restore_token,
    restore_index: |state, index| state.acl.tokens.touch(index),
    reconcile: |restored, current, restore| {
        restored.acl.tokens.mark_restored(&current.acl.tokens, restore, |row| &mut row.body.modify_index);
    },
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| {
        state.acl.tokens.lower_indexes(most, |row| [&mut row.body.create_index, &mut row.body.modify_index]);
    },
    listed_rows: |state| state.acl.tokens.len(),
    nomad_rows: Some(NomadRows {
        position: 7,
        kind: 12,
        rows: |state| Box::new(state.acl.tokens.rows().map(|token| token_for_nomad(token))),
    }),
};

/// Policies, as they were written.
pub(in crate::state) const POLICIES: Section = Section {
    tag: tag::POLICIES,
    name: "ACL policies",
    introduced_with: None,
    index: State::policies_index,
    rows: |state| Box::new(state.acl.policies.rows().map(|policy| policy.body.to_bytes())),
    restore_row: restore_policy,
    restore_index: |state, index| state.acl.policies.touch(index),
    reconcile: |restored, current, restore| {
        restored.acl.policies.mark_restored(&current.acl.policies, restore, |row| &mut row.body.modify_index);
    },
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| {
        state.acl.policies.lower_indexes(most, |row| [&mut row.body.create_index, &mut row.body.modify_index]);
    },
    listed_rows: |state| state.acl.policies.len(),
    nomad_rows: Some(NomadRows {
        position: 5,
        kind: 11,
        rows: |state| Box::new(state.acl.policies.rows().map(|policy| policy.body.to_bytes())),
    }),
};

/// Roles.
pub(in crate::state) const ROLES: Section = Section {
    tag: tag::ROLES,
    name: "ACL roles",
    introduced_with: None,
    index: State::roles_index,
    rows: |state| Box::new(state.acl.roles.rows().map(|role| role.to_bytes())),
    restore_row: restore_role,
    restore_index: |state, index| state.acl.roles.touch(index),
    reconcile: |restored, current, restore| {
        restored.acl.roles.mark_restored(&current.acl.roles, restore, |row| &mut row.modify_index);
    },
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| {
        state.acl.roles.lower_indexes(most, |row| [&mut row.create_index, &mut row.modify_index]);
    },
    listed_rows: |state| state.acl.roles.len(),
    nomad_rows: Some(NomadRows {
        position: 6,
        kind: 25,
        rows: |state| Box::new(state.acl.roles.rows().map(|role| role.to_bytes())),
    }),
};

/// One-time tokens, secrets included.
pub(in crate::state) const ONE_TIME_TOKENS: Section = Section {
    tag: tag::ONE_TIME_TOKENS,
    name: "one-time tokens",
    introduced_with: Some(CommandTag::OneTimeTokensExpire),
    index: State::one_time_tokens_index,
    rows: |state| Box::new(state.acl.one_time.rows().map(|token| token.to_bytes())),
    restore_row: |state, d| {
        let disorder = d.error("one-time tokens are out of order");
        let token = OneTimeToken::decode(d)?;
        if state.acl.one_time.rows().next_back().is_some_and(|last| last.accessor_id >= token.accessor_id) {
            return Err(disorder);
        }
        state.acl.one_time.put(Index(token.modify_index), token);
        Ok(())
    },
    restore_index: State::touch_one_time_tokens,
    reconcile: |_, _, _| {},
    // Drop them all: one that was used after the snapshot would become valid again.
    on_restore: |restored, _, _| restored.acl.one_time = OneTimeTokens::default(),
    lower_indexes: |_, _| {},
    listed_rows: |_| 0,
    nomad_rows: None,
};

/// Index of the last ACL bootstrap. This section has no rows.
pub(in crate::state) const BOOTSTRAP: Section = Section {
    tag: tag::ACL_BOOTSTRAP,
    name: "ACL bootstrap",
    introduced_with: None,
    index: State::acl_bootstrap_index,
    rows: |_| Box::new(std::iter::empty()),
    restore_row: |_, d| Err(d.error("a row where none belongs")),
    restore_index: |state, index| state.acl.bootstrap_index = index,
    reconcile: |_, _, _| {},
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| state.acl.bootstrap_index = state.acl.bootstrap_index.min(most),
    listed_rows: |_| 0,
    nomad_rows: None,
};

/// Encodes a token for Nomad's tools. They need a distinct secret for each token, so the accessor replaces it.
fn token_for_nomad(token: &Token) -> Vec<u8> {
    AclToken { secret_id: token.body.accessor_id.clone(), ..token.body.clone() }.to_bytes()
}

fn restore_token(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let disorder = d.error("tokens are out of order");
    let malformed = d.error("the token's expiration time is malformed");
    let body = AclToken::decode(d)?;
    if state.tokens_from(&body.accessor_id).next().is_some() {
        return Err(disorder);
    }
    let index = Index(body.modify_index);
    state.acl.put_token(index, Token::new(body).ok_or(malformed)?.into());
    Ok(())
}

fn restore_policy(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let disorder = d.error("policies are out of order");
    let body = AclPolicy::decode(d)?;
    if state.policies_from(&body.name).next().is_some() {
        return Err(disorder);
    }
    let index = Index(body.modify_index);
    state.acl.put_policy(index, Policy::new(body).into());
    Ok(())
}

fn restore_role(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let disorder = d.error("roles are out of order, or two have one name");
    let role = AclRole::decode(d)?;
    if state.roles_from(&role.id).next().is_some() || state.role_by_name(&role.name).is_some() {
        return Err(disorder);
    }
    let index = Index(role.modify_index);
    state.acl.put_role(index, role);
    Ok(())
}
