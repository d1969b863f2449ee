//! Holdfast.ConsulACLWrite: validates changes to Consul's policies, roles and tokens, and completes them for the log.
//!
//! Errors begin with Consul's words. None quotes an ID that may be a secret which was given in the wrong place.

use std::collections::BTreeSet;

use crate::base::uuid::is_uuid;
use crate::state::State;
use crate::state::acl::consul::ConsulRules;
use crate::state::acl::consul_tables::ConsulTables;
use crate::state::secret::is_digest;
use crate::wire::body::consul_acl::{
    ANONYMOUS_ACCESSOR, ANONYMOUS_SECRET, ConsulAclChanges, ConsulLink, ConsulNodeIdentity, ConsulPolicy, ConsulRole,
    ConsulServiceIdentity, ConsulTemplate, ConsulToken, MANAGEMENT_POLICY_ID, MAX_CHANGES, READ_ONLY_POLICY_ID, kind,
    mode,
};
use crate::wire::entry::Command;
use crate::wire::methods::ConsulAclWrite;

use super::authority::{Authority, keep_management};
use super::names::{
    DESCRIPTION_BYTES_MAX, NAME_BYTES_MAX, TEXT_BYTES_MAX, check_length, check_template, is_identity_name,
    is_object_name,
};
use super::{in_consuls_form, methods, read_only, shown_token};
use crate::api::Ctx;
use crate::api::answer::{Call, HandlerError, HandlerResult, coded};
use crate::api::auth::owner::Owner;
use crate::api::auth::secrets::secret_uuid;
use crate::api::outcome::{Finish, Outcome};

/// Maximum number of links and identities of a role or a token.
const LINKS_MAX: usize = 1024;
/// The start of the IDs that Consul keeps for built-in objects.
const RESERVED_ID_START: &str = "00000000-0000-0000-0000-0000000000";
const NO_TOKEN: &str = "Cannot find the token among Consul's: ACL not found";

type Checked<T = ()> = Result<T, String>;

pub(in crate::api) fn write(request: &Call<'_, ConsulAclWrite>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let (authority, access) = Authority::Writes.require(&args.write.auth_token, state, ctx)?;
    let (mode, mut changes) = (args.mode.trim_end_matches(mode::EXTENDED), args.changes);
    // A copy may give a token another secret, and the datacenter decides which policies restrict a management token.
    let is_import = (mode == mode::COPY && changes.stored_count() > 0) || !changes.datacenter.is_empty();
    access.require(authority == Authority::Manages || !is_import)?;
    if changes.deleted_tokens.iter().any(|id| access.owner() == Owner::Token(id)) {
        return Err(coded(400, "Deletion of the request's authorization token is not permitted"));
    }
    let mut must_exist = match mode {
        mode::COPY => None,
        mode::CREATE | mode::CLONE => Some(false),
        mode::UPDATE => Some(true),
        _ => return Err(coded(400, "Mode must be create, update, clone or empty")),
    };
    let tables = state.consul_acl();
    let write =
        Write { mode, tables, state, ctx, unstored: read_only::unstored(tables).filter(|_| mode != mode::COPY) };
    if mode == mode::CLONE && changes.tokens.iter().any(|token| write.original(&token.accessor_id).is_none()) {
        return Err(coded(403, NO_TOKEN));
    }
    write.complete(&mut changes).map_err(|why| coded(400, why))?;
    if args.is_strict {
        check_deletions(&changes, tables)?;
    }
    authority.permit(&changes, tables)?;
    if let Some(method) = changes.methods.first_mut().filter(|_| mode != mode::COPY)
        && let Some(wait) = methods::fetch_keys(method, request.last_run, ctx).map_err(|why| coded(400, why))?
    {
        return Ok(Outcome::FetchKeys(wait));
    }
    let method = changes.methods.first().map(|method| (kind::METHOD, &method.name));
    let rule = changes.binding_rules.first().map(|rule| (kind::BINDING_RULE, &rule.id));
    let policy = changes.policies.first().map(|policy| (kind::POLICY, &policy.id));
    let role = changes.roles.first().map(|role| (kind::ROLE, &role.id));
    let token = changes.tokens.first().map(|token| (kind::TOKEN, &token.accessor_id));
    let finish = match policy.or(role).or(token).or(method).or(rule).filter(|_| must_exist.is_some()) {
        Some((kind, id)) => Finish::ConsulAcl { kind: kind.to_owned(), id: id.clone() },
        None => Finish::WriteMeta,
    };
    if let Some(policy) = write.unstored.filter(|_| read_only::is_needed(&changes)) {
        // The command's condition would apply to the policy too, so it is checked here.
        let has_token = changes.tokens.iter().any(|token| tables.token(&token.accessor_id).is_some());
        let lacks_role = changes.roles.iter().any(|role| tables.role(&role.id).is_none());
        match must_exist.take() {
            Some(false) if has_token => return Err(coded(400, "Invalid token: its ID is already in use")),
            Some(true) if lacks_role => return Err(coded(400, "Cannot find the role to update")),
            _ if changes.policies.is_empty() => changes.policies.push(policy),
            _ => {}
        }
    }
    let command = match Box::new(changes) {
        changes if changes.methods.iter().any(|method| !method.url_copy.is_empty()) => {
            Command::ConsulProtectedWrite { changes, must_exist }
        }
        changes if changes.is_extended() => Command::ConsulAuthWrite { changes, must_exist },
        changes => Command::ConsulAclWrite { changes, must_exist },
    };
    keep_management(&access, &command, state)?;
    Ok(Outcome::Propose { command, finish })
}

/// Refuses to delete an object that does not exist, which Consul's routes do not count as a success.
fn check_deletions(changes: &ConsulAclChanges, tables: &ConsulTables) -> Result<(), HandlerError> {
    if changes.deleted_policies.iter().any(|id| id == READ_ONLY_POLICY_ID) {
        return Err(coded(400, "Delete operation not permitted on the builtin global-read-only policy"));
    }
    let kinds = [
        ("token", changes.deleted_tokens.iter().any(|id| tables.token(id).is_none())),
        ("policy", changes.deleted_policies.iter().any(|id| tables.policy(id).is_none())),
        ("role", changes.deleted_roles.iter().any(|id| tables.role(id).is_none())),
        ("auth method", changes.deleted_methods.iter().any(|name| tables.method(name).is_none())),
        ("binding rule", changes.deleted_binding_rules.iter().any(|id| tables.binding_rule(id).is_none())),
    ];
    let missing = kinds.into_iter().find(|(_, is_missing)| *is_missing);
    missing.map_or(Ok(()), |(kind, _)| Err(coded(404, format_args!("Cannot find {kind} to delete"))))
}

/// A write that is being checked.
struct Write<'a> {
    mode: &'a str,
    tables: &'a ConsulTables,
    state: &'a State,
    ctx: &'a Ctx,
    /// The built-in policy for reading, if the write may refer to it although it is not stored.
    unstored: Option<ConsulPolicy>,
}

impl Write<'_> {
    fn complete(&self, changes: &mut ConsulAclChanges) -> Checked {
        let count = changes.stored_count() + changes.deleted().count();
        if count > MAX_CHANGES || (count == 0 && changes.datacenter.is_empty()) {
            return Err(format!("a write must have between 1 and {MAX_CHANGES} changes"));
        }
        let stored = if self.mode == mode::CLONE { changes.tokens.len() } else { changes.stored_count() };
        if self.mode != mode::COPY && (count, stored) != (1, 1) {
            return Err(format!("a write of the mode {} takes one object", self.mode));
        }
        check_length("Datacenter", &changes.datacenter, NAME_BYTES_MAX)?;
        let id_count = changes.deleted().count() - changes.deleted_methods.len();
        if changes.deleted().take(id_count).any(|id| !is_uuid(id)) {
            return Err("the ID to delete is not a valid UUID".to_owned());
        }
        changes.deleted_methods.iter().try_for_each(|name| check_length("Name", name, NAME_BYTES_MAX))?;
        methods::complete(changes, self.mode, self.state, self.ctx)?;
        self.check_deleted_tokens(&changes.deleted_tokens)?;
        changes.policies.iter_mut().try_for_each(|policy| self.complete_policy(policy))?;
        let policies: BTreeSet<&str> = changes.policies.iter().map(|policy| policy.id.as_str()).collect();
        changes.roles.iter_mut().try_for_each(|role| self.complete_role(role, &policies))?;
        let roles: BTreeSet<&str> = changes.roles.iter().map(|role| role.id.as_str()).collect();
        changes.tokens.retain(|token| self.mode != mode::COPY || !self.is_own_management(token));
        changes.tokens.iter_mut().try_for_each(|token| self.complete_token(token, &policies, &roles))
    }

    /// Refuses deletions that would do nothing, although their caller means a token that exists.
    fn check_deleted_tokens(&self, ids: &[String]) -> Checked {
        for id in ids.iter().filter(|id| self.tables.token(id).is_none()) {
            if self.state.token(id).is_some() {
                return Err(format!("token {id} is holdfast's own: delete it with holdfast acl token delete"));
            }
            if let Some(accessor) = self.state.token_by_secret(id).map(|token| &token.body.accessor_id) {
                return Err(format!(
                    "nothing was deleted: that is the secret of a token, not its accessor, {accessor}"
                ));
            }
        }
        Ok(())
    }

    /// Whether a management token exists already as one of holdfast's, as Consul's initial token does if both programs
    /// were started from one configuration.
    fn is_own_management(&self, token: &ConsulToken) -> bool {
        let own = self.state.token_by_secret(&token.secret_id).filter(|own| own.is_management());
        own.is_some_and(|own| self.tables.token(&own.body.accessor_id).is_none())
            && token.policies.iter().any(|link| link.id == MANAGEMENT_POLICY_ID)
    }

    /// Checks the ID, the name and the description of a policy or a role, and generates the ID of a new one.
    fn complete_head(&self, kind: &str, id: &mut String, name: &str, description: &str) -> Checked {
        match self.mode {
            mode::CREATE if id.is_empty() => *id = secret_uuid(self.ctx, 0),
            mode::CREATE => return Err(format!("Cannot specify the ID when creating a new {}", kind.to_lowercase())),
            _ if !is_uuid(id) => return Err(format!("Invalid {kind}: ID is not a valid UUID")),
            _ => {}
        }
        if name.is_empty() {
            return Err(format!("Invalid {kind}: no Name is set"));
        }
        if !is_object_name(name) {
            return Err(format!("Invalid {kind}: invalid Name. Only alphanumeric characters, '-' and '_' are allowed"));
        }
        check_length(&format!("Invalid {kind} {name}: Description"), description, DESCRIPTION_BYTES_MAX)
    }

    fn policy(&self, id: &str) -> Option<&ConsulPolicy> {
        self.tables.policy(id).map(|row| &row.body).or(self.unstored.as_ref().filter(|policy| policy.id == id))
    }

    fn complete_policy(&self, policy: &mut ConsulPolicy) -> Checked {
        self.complete_head("Policy", &mut policy.id, &policy.name, &policy.description)?;
        let name = &policy.name;
        let known = self.policy(&policy.id);
        let is_built_in =
            policy.id == MANAGEMENT_POLICY_ID || (policy.id == READ_ONLY_POLICY_ID && self.mode != mode::COPY);
        let is_renamed = self.mode != mode::COPY && known.is_none_or(|known| known.name != *name);
        if is_renamed && !is_built_in && name.to_ascii_lowercase().starts_with("builtin/") {
            return Err("Invalid Policy: invalid Name. The prefix builtin/ is reserved".to_owned());
        }
        match known.filter(|_| is_built_in) {
            Some(_) if self.mode == mode::COPY => Ok(()),
            Some(known) if known.rules == policy.rules && policy.datacenters.is_empty() => Ok(()),
            Some(_) => Err("Changing the Rules or Datacenters of the builtin policy is not permitted".to_owned()),
            None => ConsulRules::parse(&policy.rules)
                .map(drop)
                .map_err(|why| format!("Failed to parse ACL rules of the policy {name}: {why}")),
        }
    }

    fn complete_role(&self, role: &mut ConsulRole, written_policies: &BTreeSet<&str>) -> Checked {
        self.complete_head("Role", &mut role.id, &role.name, &role.description)?;
        role.policies = self.policy_links(&role.policies, written_policies)?;
        check_identities(role.grant_count(), &role.service_identities, &role.node_identities, &role.templates)
            .map_err(|why| format!("Invalid Role {}: {why}", role.name))
    }

    /// Returns the token that a clone copies. That of a bootstrap or of Consul's settings is one of holdfast's own.
    fn original(&self, accessor: &str) -> Option<ConsulToken> {
        let now = self.ctx.wall.unix_nanos();
        let known = self.tables.token(accessor).filter(|known| !known.view.is_expired(now));
        let own = self.state.token(accessor).filter(|it| it.is_management() && !it.is_expired(now));
        let own = own.map(|own| ConsulToken { secret_id: String::new(), ..in_consuls_form(&own.body) });
        known.map(|known| shown_token(known, self.tables)).or(own)
    }

    fn complete_token(&self, token: &mut ConsulToken, policies: &BTreeSet<&str>, roles: &BTreeSet<&str>) -> Checked {
        let now = self.ctx.wall.unix_nanos();
        let known = self.tables.token(&token.accessor_id).filter(|known| !known.view.is_expired(now));
        match (self.mode, known) {
            (mode::COPY, _) => self.check_credentials(token)?,
            (mode::CREATE, _) => self.complete_new_token(token)?,
            (mode::UPDATE, None) => return Err(NO_TOKEN.to_owned()),
            (mode::UPDATE, Some(known)) => self.complete_update(token, &known.body)?,
            _ => {
                let original = self.original(&token.accessor_id).ok_or(NO_TOKEN)?;
                let given = std::mem::take(&mut token.description);
                let description = if given.is_empty() { original.description.clone() } else { given };
                *token = ConsulToken { accessor_id: String::new(), description, ..original };
                self.complete_new_token(token)?;
            }
        }
        if token.created_unix_nanos == 0 {
            token.created_unix_nanos = known.map_or(now, |known| known.body.created_unix_nanos);
        }
        token.policies = self.policy_links(&token.policies, policies)?;
        let id_of = |name: &str| Some(self.tables.role_by_name(name)?.body.id.clone());
        token.roles =
            self.links("role", &token.roles, |id| roles.contains(id) || self.tables.role(id).is_some(), id_of)?;
        let ConsulToken { service_identities, node_identities, templates, .. } = &*token;
        check_length("Description", &token.description, DESCRIPTION_BYTES_MAX)
            .and_then(|()| check_length("Subject", &token.subject, NAME_BYTES_MAX))
            .and_then(|()| check_identities(token.grant_count(), service_identities, node_identities, templates))
            .map_err(|why| format!("Invalid Token {}: {why}", token.accessor_id))
    }

    fn complete_new_token(&self, token: &mut ConsulToken) -> Checked {
        if !token.auth_method.is_empty() || !token.subject.is_empty() {
            return Err("Invalid Token: only a login creates a token with an AuthMethod".to_owned());
        }
        let now = self.ctx.wall.unix_nanos();
        for (nth, id) in [(0, &mut token.accessor_id), (1, &mut token.secret_id)] {
            if id.is_empty() {
                *id = secret_uuid(self.ctx, nth);
            } else if id.starts_with(RESERVED_ID_START) {
                return Err(format!("Invalid Token: UUIDs with the prefix {RESERVED_ID_START:?} are reserved"));
            }
        }
        match (token.ttl_nanos, token.expires_unix_nanos) {
            (0, 0) => {}
            (1.., 0) => token.expires_unix_nanos = now.saturating_add(token.ttl_nanos),
            (..0, _) => return Err("Token Expiration TTL should be > 0".to_owned()),
            (1.., _) => return Err("Token Expiration TTL and Expiration Time cannot both be set".to_owned()),
            (0, time) if time <= now => return Err("ExpirationTime cannot be before CreateTime".to_owned()),
            (0, _) => {}
        }
        token.created_unix_nanos = now;
        self.check_credentials(token)
    }

    /// Checks the accessor and the secret of a token that brings them. The state compares them with those of other
    /// tokens.
    fn check_credentials(&self, token: &mut ConsulToken) -> Checked {
        let ConsulToken { accessor_id, secret_id, .. } = token;
        if accessor_id == ANONYMOUS_ACCESSOR {
            secret_id.clear();
            token.auth_method.clear();
            return Ok(());
        }
        if !is_uuid(accessor_id) {
            return Err("Invalid Token: AccessorID is not a valid UUID".to_owned());
        }
        if self.state.machine_of_token(accessor_id).is_some() {
            return Err(format!("Invalid Token: AccessorID {accessor_id} is already in use"));
        }
        // An accessor is no secret: logs and lists show it.
        if accessor_id == secret_id || self.state.token_by_secret(accessor_id).is_some() {
            return Err("Invalid Token: AccessorID is the secret of a token".to_owned());
        }
        if secret_id.is_empty() || secret_id.len() > TEXT_BYTES_MAX || is_digest(secret_id) {
            return Err(format!(
                "Invalid Token: the SecretID of {accessor_id} must be 1 to {TEXT_BYTES_MAX} bytes of text"
            ));
        }
        let is_taken = self.state.node_by_secret(secret_id).is_some() || self.state.token(secret_id).is_some();
        if is_taken || secret_id == ANONYMOUS_SECRET {
            return Err(format!("Invalid Token: the SecretID of {accessor_id} is already in use"));
        }
        Ok(())
    }

    fn complete_update(&self, token: &mut ConsulToken, known: &ConsulToken) -> Checked {
        let (accessor, secret) = (&known.accessor_id, std::mem::take(&mut token.secret_id));
        let is_same_secret = match accessor.as_str() {
            ANONYMOUS_ACCESSOR => secret == ANONYMOUS_SECRET,
            _ => self.state.token_by_secret(&secret).is_some_and(|holder| holder.body.accessor_id == *accessor),
        };
        if !secret.is_empty() && !is_same_secret {
            return Err("Changing a token's SecretID is not permitted".to_owned());
        }
        if !["", &known.auth_method].contains(&&*token.auth_method) {
            return Err(format!("Cannot change AuthMethod of {accessor}"));
        }
        (token.auth_method, token.subject) = (known.auth_method.clone(), known.subject.clone());
        if token.local != known.local {
            return Err(format!("Cannot toggle local mode of {accessor}"));
        }
        if token.ttl_nanos != 0 || ![0, known.expires_unix_nanos].contains(&token.expires_unix_nanos) {
            return Err(format!("Cannot change expiration time of {accessor}"));
        }
        (token.expires_unix_nanos, token.created_unix_nanos) = (known.expires_unix_nanos, known.created_unix_nanos);
        Ok(())
    }

    fn policy_links(&self, given: &[ConsulLink], written: &BTreeSet<&str>) -> Checked<Vec<ConsulLink>> {
        let id_of = |name: &str| {
            let unstored = self.unstored.as_ref().filter(|_| read_only::is_name(name));
            Some(self.tables.policy_by_name(name).map(|row| &row.body).or(unstored)?.id.clone())
        };
        self.links("policy", given, |id| written.contains(id) || self.policy(id).is_some(), id_of)
    }

    /// Returns links as they are stored: by ID alone, and each once.
    fn links(
        &self,
        kind: &str,
        given: &[ConsulLink],
        exists: impl Fn(&str) -> bool,
        id_of: impl Fn(&str) -> Option<String>,
    ) -> Checked<Vec<ConsulLink>> {
        let (mut links, mut seen) = (Vec::new(), BTreeSet::new());
        for ConsulLink { id, name } in given {
            let id = match (self.mode, id.as_str()) {
                _ if exists(id) => id.clone(),
                (mode::COPY, _) => continue,
                (_, "") => id_of(name).ok_or_else(|| format!("No such ACL {kind} with name {name:?}"))?,
                _ => return Err(format!("No such ACL {kind} with ID {id:?}")),
            };
            if seen.insert(id.clone()) {
                links.push(ConsulLink { id, name: String::new() });
            }
        }
        Ok(links)
    }
}

/// Checks the identities and templated policies of a role or a token that has so many of these and of links.
fn check_identities(
    count: usize,
    services: &[ConsulServiceIdentity],
    nodes: &[ConsulNodeIdentity],
    templates: &[ConsulTemplate],
) -> Checked {
    if count > LINKS_MAX {
        return Err(format!("it has more than {LINKS_MAX} policies, roles and identities"));
    }
    if nodes.iter().any(|node| node.datacenter.is_empty()) {
        return Err("a node identity is missing the datacenter field".to_owned());
    }
    let mut names =
        services.iter().map(|service| &service.service_name).chain(nodes.iter().map(|node| &node.node_name));
    match names.find(|name| !is_identity_name(name)) {
        Some(name) => Err(format!(
            "the identity {name:?} has an invalid name. Only lowercase alphanumeric characters, '-' and '_' are allowed"
        )),
        None => templates.iter().try_for_each(|policy| check_template(&policy.template, &policy.variable)),
    }
}
