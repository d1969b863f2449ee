//! `holdfast acl`: tokens, policies and roles.

use std::collections::BTreeMap;
use std::io::Write;

use serde_json::{Value, json};

use crate::base::size::SECRET_FILE_BYTES_MAX;
use crate::base::uuid::UUID_BYTES;
use crate::cli::args::{AclCommand, PolicyCommand, RoleCommand, TokenCommand};
use crate::cli::input;
use crate::cli::output;
use crate::cli::{Context, Exit, Failure, policy_file};
use crate::console::log_line;
use crate::state::acl::rules::Rules;
use crate::wire::body::acl::{
    AclBootstrapRequest, AclPolicy, AclPolicyDeleteRequest, AclPolicyLink, AclPolicyListStub, AclPolicySetRequest,
    AclPolicySpecificRequest, AclPolicyUpsertRequest, AclRole, AclRoleByIdRequest, AclRoleByNameRequest,
    AclRoleDeleteRequest, AclRoleLink, AclRoleListStub, AclRoleUpsertRequest, AclToken, AclTokenDeleteRequest,
    AclTokenListRequest, AclTokenListStub, AclTokenSpecificRequest, AclTokenUpsertRequest,
};
use crate::wire::body::node::go_zero_time;
use crate::wire::body::query::{GenericRequest, WarningsResponse};
use crate::wire::json::go_time_text;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Bytes;

/// Runs an `acl` subcommand.
///
/// # Errors
/// Fails if a call fails, or if the named token, policy or role does not exist.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &AclCommand) -> Result<Exit, Failure> {
    match command {
        AclCommand::Bootstrap { secret_file } => {
            let secret = secret_file
                .as_deref()
                .map(|file| input::text(file, SECRET_FILE_BYTES_MAX))
                .transpose()?
                .unwrap_or_default();
            // The server would generate a secret, which a script that expects its own would lose.
            if secret_file.is_some() && secret.trim().is_empty() {
                return Err(Failure::Usage("--secret-file: the input is empty, so nothing was changed".to_owned()));
            }
            let request = AclBootstrapRequest { bootstrap_secret: secret.trim().to_owned(), write: context.write() };
            let reply = context.client().invoke(methods::AclBootstrap, &request)?;
            show_tokens(context, out, &reply.tokens)
        }
        AclCommand::Token(command) => token(context, out, command),
        AclCommand::Policy(command) => policy(context, out, command),
        AclCommand::Role(command) => role(context, out, command),
    }
}

// Tokens.

fn token(context: &Context, out: &mut dyn Write, command: &TokenCommand) -> Result<Exit, Failure> {
    match command {
        TokenCommand::List => list_tokens(context, out),
        TokenCommand::Own | TokenCommand::Whoami => {
            let request = GenericRequest { query: context.query() };
            let reply = context.client().invoke(methods::AclWhoAmI, &request)?;
            let identity = reply.identity.unwrap_or_default();
            match identity.acl_token {
                Some(token) if *command == TokenCommand::Own => show_tokens(context, out, &[token]),
                Some(token) => show_tokens(context, out, &[AclToken { secret_id: String::new(), ..token }]),
                None => {
                    let node = &identity.client_id;
                    context.print_pairs(out, &json!({"node": node}), &[("Node", output::or_dash(node))])
                }
            }
        }
        TokenCommand::Info { accessor } => show_tokens(context, out, &[fetch_token(context, accessor)?]),
        TokenCommand::Create { name, policy, role, management, global, ttl } => {
            if *global {
                log_line("warning: tokens are not replicated between regions: this one is valid only in its own");
            }
            let token = AclToken {
                name: name.clone(),
                kind: if *management { "management" } else { "client" }.to_owned(),
                policies: (!policy.is_empty()).then(|| policy.clone()),
                roles: role_links(role),
                global: *global,
                create_time: go_zero_time(),
                expiration_ttl: ttl.map_or(0, |ttl| i64::try_from(ttl.as_nanos()).unwrap_or(i64::MAX)),
                ..AclToken::default()
            };
            upsert_token(context, out, token)
        }
        TokenCommand::Update { name, policy, role, no_policies, no_roles, accessor } => {
            let mut token = fetch_token(context, accessor)?;
            if let Some(name) = name {
                token.name.clone_from(name);
            }
            if *no_policies || !policy.is_empty() {
                token.policies = Some(policy.clone());
            }
            if *no_roles || !role.is_empty() {
                token.roles = role_links(role);
            }
            upsert_token(context, out, token)
        }
        TokenCommand::Delete { accessor } => {
            let request = AclTokenDeleteRequest { accessor_ids: vec![accessor.clone()], write: context.write() };
            let reply = context.client().invoke(methods::AclDeleteTokens, &request)?;
            context.done(out, "Removed", accessor, reply.meta.index)
        }
    }
}

fn role_links(roles: &[String]) -> Option<Vec<AclRoleLink>> {
    let link = |role: &String| {
        let is_id = role.len() == UUID_BYTES && role.matches('-').count() == 4;
        let (id, name) = if is_id { (role.clone(), String::new()) } else { (String::new(), role.clone()) };
        AclRoleLink { id, name }
    };
    (!roles.is_empty()).then(|| roles.iter().map(link).collect())
}

fn fetch_token(context: &Context, accessor: &str) -> Result<AclToken, Failure> {
    let request = AclTokenSpecificRequest { accessor_id: accessor.to_owned(), query: context.fresh_query() };
    let reply = context.client().invoke(methods::AclGetToken, &request)?;
    reply
        .token
        .ok_or_else(|| Failure::Other(format!("there is no token {accessor:?}; see \"holdfast acl token list\"")))
}

fn upsert_token(context: &Context, out: &mut dyn Write, token: AclToken) -> Result<Exit, Failure> {
    let request = AclTokenUpsertRequest { tokens: vec![token], write: context.write() };
    let reply = context.client().invoke(methods::AclUpsertTokens, &request)?;
    let named = reply.tokens.iter().flat_map(|token| token.policies.iter().flatten()).cloned().collect();
    warn_of_unknown(context, named);
    show_tokens(context, out, &reply.tokens)
}

/// Warns about each named policy that does not exist. It may be created later, but a misspelt name grants no
/// permissions.
fn warn_of_unknown(context: &Context, names: Vec<String>) {
    if names.is_empty() {
        return;
    }
    let request = AclPolicySetRequest { names: names.clone(), query: context.fresh_query() };
    let Ok(known) = context.client().invoke(methods::AclGetPolicies, &request) else { return };
    for name in names.iter().filter(|name| !known.policies.contains_key(*name)) {
        log_line(&format!("warning: there is no policy {name:?}: the token gets no permissions from it"));
    }
}

fn list_tokens(context: &Context, out: &mut dyn Write) -> Result<Exit, Failure> {
    let request = AclTokenListRequest { global_only: false, query: context.query() };
    let reply = context.client().invoke(methods::AclListTokens, &request)?;
    let to_json = |one: &AclTokenListStub| {
        json!({
            "accessor": one.accessor_id, "name": one.name, "type": one.kind, "policies": one.policies,
            "global": one.global, "expires": expiry(one.expiration_time.as_ref()),
        })
    };
    context.print_list(out, &reply.tokens, to_json, ["Accessor", "Name", "Type", "Global", "Expires"], |one| {
        [
            output::clean(&one.accessor_id),
            output::or_dash(&one.name),
            output::clean(&one.kind),
            one.global.to_string(),
            expiry(one.expiration_time.as_ref()).unwrap_or_else(|| "never".to_owned()),
        ]
    })
}

fn expiry(time: Option<&Bytes>) -> Option<String> {
    time.and_then(|time| go_time_text(&time.0))
}

fn show_tokens(context: &Context, out: &mut dyn Write, tokens: &[AclToken]) -> Result<Exit, Failure> {
    for token in tokens {
        let roles: Vec<&str> = token.roles.iter().flatten().map(|role| role.name.as_str()).collect();
        let policies = token.policies.clone().unwrap_or_default();
        let value = json!({
            "accessor": token.accessor_id, "secret": token.secret_id, "name": token.name, "type": token.kind,
            "policies": policies, "roles": roles, "global": token.global,
            "created": go_time_text(&token.create_time.0), "expires": expiry(token.expiration_time.as_ref()),
            "create_index": token.create_index, "modify_index": token.modify_index,
        });
        let pairs = [
            ("Accessor", output::clean(&token.accessor_id)),
            ("Secret", output::or_dash(&token.secret_id)),
            ("Name", output::or_dash(&token.name)),
            ("Type", output::clean(&token.kind)),
            ("Policies", output::or_dash(&policies.join(", "))),
            ("Roles", output::or_dash(&roles.join(", "))),
            ("Global", token.global.to_string()),
            ("Created", go_time_text(&token.create_time.0).unwrap_or_default()),
            ("Expires", expiry(token.expiration_time.as_ref()).unwrap_or_else(|| "never".to_owned())),
        ];
        context.print_pairs(out, &value, &pairs)?;
    }
    Ok(Exit::Done)
}

// Policies.

fn policy(context: &Context, out: &mut dyn Write, command: &PolicyCommand) -> Result<Exit, Failure> {
    match command {
        PolicyCommand::List => {
            let request = GenericRequest { query: context.query() };
            let reply = context.client().invoke(methods::AclListPolicies, &request)?;
            let refused = refused(context, &reply.policies)?;
            list_policies(context.json, out, &reply.policies, &refused)?;
            Ok(Exit::Done)
        }
        PolicyCommand::Info { name } => {
            let policy = fetch_policy(context, name)?;
            let missing = || Failure::Other(format!("there is no policy {name:?}; see \"holdfast acl policy list\""));
            show_policy(context, out, &policy.ok_or_else(missing)?)
        }
        PolicyCommand::Apply { description, name, file } => {
            let rules = policy_file::read(file, "\"holdfast acl policy delete\" removes a policy")?;
            let description = match description {
                Some(description) => description.clone(),
                None => fetch_policy(context, name)?.map(|policy| policy.description).unwrap_or_default(),
            };
            let policy = AclPolicy { name: name.clone(), description, rules, ..AclPolicy::default() };
            let request = AclPolicyUpsertRequest { policies: vec![policy], write: context.write() };
            let reply: WarningsResponse = context.client().call(methods::AclUpsertPolicies::NAME, &request)?;
            reply.warnings.iter().for_each(|warning| log_line(&format!("warning: {}", output::clean(warning))));
            context.done(out, "Applied", name, reply.meta.index)
        }
        PolicyCommand::Delete { name } => {
            if matches!(fetch_policy(context, name), Ok(None)) {
                log_line(&format!("warning: there is no policy {name:?}: no token loses a permission"));
            }
            let request = AclPolicyDeleteRequest { names: vec![name.clone()], write: context.write() };
            let reply = context.client().invoke(methods::AclDeletePolicies, &request)?;
            context.done(out, "Removed", name, reply.meta.index)
        }
    }
}

/// Number of policies fetched in one call.
const RULES_AT_ONCE: usize = 100;

/// Returns, by policy name, why each policy would be rejected if it were written today. Valid policies are omitted.
fn refused(context: &Context, policies: &[AclPolicyListStub]) -> Result<BTreeMap<String, String>, Failure> {
    let mut refused = BTreeMap::new();
    for some in policies.chunks(RULES_AT_ONCE) {
        let names = some.iter().map(|policy| policy.name.clone()).collect();
        let request = AclPolicySetRequest { names, query: context.query() };
        let reply = context.client().invoke(methods::AclGetPolicies, &request)?;
        refused
            .extend(reply.policies.into_iter().filter_map(|(name, policy)| Some((name, why_refused(&policy.rules)?))));
    }
    Ok(refused)
}

/// Returns a one-line reason if `rules` would be rejected today.
fn why_refused(rules: &str) -> Option<String> {
    let why = Rules::parse(rules).err()?;
    let line = why.lines().next().unwrap_or_default();
    Some(line.chars().take(REASON_CHARS_MAX).collect())
}

/// Maximum number of characters shown of a reason, which may quote the whole policy.
const REASON_CHARS_MAX: usize = 200;

fn list_policies(
    json: bool,
    out: &mut dyn Write,
    policies: &[AclPolicyListStub],
    refused: &BTreeMap<String, String>,
) -> Result<(), Failure> {
    if json {
        let row = |one: &AclPolicyListStub| json!({"name": one.name, "description": one.description, "refused_now": refused.get(&one.name)});
        return Ok(output::json(out, &Value::from(policies.iter().map(row).collect::<Vec<_>>()))?);
    }
    // Show the third column only if it has content.
    let columns = if refused.is_empty() { 2 } else { 3 };
    let mut rows = vec![["Name", "Description", "Validation error"].map(str::to_owned).to_vec()];
    rows.extend(policies.iter().map(|one| {
        let why = refused.get(&one.name).map_or("", String::as_str);
        vec![output::clean(&one.name), output::or_dash(&one.description), output::or_dash(why)]
    }));
    rows.iter_mut().for_each(|row| row.truncate(columns));
    Ok(output::table(out, &rows)?)
}

fn fetch_policy(context: &Context, name: &str) -> Result<Option<AclPolicy>, Failure> {
    let request = AclPolicySpecificRequest { name: name.to_owned(), query: context.fresh_query() };
    let reply = context.client().invoke(methods::AclGetPolicy, &request)?;
    Ok(reply.policy)
}

fn show_policy(context: &Context, out: &mut dyn Write, policy: &AclPolicy) -> Result<Exit, Failure> {
    let refused = why_refused(&policy.rules);
    if context.json {
        let value = json!({
            "name": policy.name, "description": policy.description, "rules": policy.rules,
            "create_index": policy.create_index, "modify_index": policy.modify_index, "refused_now": refused,
        });
        output::json(out, &value)?;
        return Ok(Exit::Done);
    }
    let mut pairs = vec![
        ("Name", output::clean(&policy.name)),
        ("Description", output::or_dash(&policy.description)),
        ("Modify index", policy.modify_index.to_string()),
    ];
    pairs.extend(refused.map(|why| ("Validation error", output::clean(&why))));
    output::pairs(out, &pairs)?;
    writeln!(out, "\nRules")?;
    for line in policy.rules.lines() {
        writeln!(out, "{}", output::clean(line))?;
    }
    Ok(Exit::Done)
}

// Roles.

fn role(context: &Context, out: &mut dyn Write, command: &RoleCommand) -> Result<Exit, Failure> {
    let links = |names: &[String]| names.iter().map(|name| AclPolicyLink { name: name.clone() }).collect();
    match command {
        RoleCommand::List => {
            let request = GenericRequest { query: context.query() };
            let reply = context.client().invoke(methods::AclListRoles, &request)?;
            let to_json = |one: &AclRoleListStub| {
                let policies = policy_names(one.policies.as_ref());
                json!({"id": one.id, "name": one.name, "policies": policies})
            };
            context.print_list(out, &reply.roles, to_json, ["ID", "Name", "Policies"], |one| {
                let policies = policy_names(one.policies.as_ref()).join(", ");
                [output::clean(&one.id), output::clean(&one.name), output::or_dash(&policies)]
            })
        }
        RoleCommand::Info { role } => show_roles(context, out, &[fetch_role(context, role)?]),
        RoleCommand::Create { name, description, policy } => {
            let role = AclRole {
                name: name.clone(),
                description: description.clone(),
                policies: Some(links(policy)),
                ..AclRole::default()
            };
            upsert_role(context, out, role)
        }
        RoleCommand::Update { name, description, policy, role } => {
            let mut role = fetch_role(context, role)?;
            if let Some(name) = name {
                role.name.clone_from(name);
            }
            if let Some(description) = description {
                role.description.clone_from(description);
            }
            if !policy.is_empty() {
                role.policies = Some(links(policy));
            }
            upsert_role(context, out, role)
        }
        RoleCommand::Delete { role } => {
            let id = fetch_role(context, role)?.id;
            let request = AclRoleDeleteRequest { ids: vec![id], write: context.write() };
            let reply = context.client().invoke(methods::AclDeleteRolesById, &request)?;
            context.done(out, "Removed", role, reply.meta.index)
        }
    }
}

fn policy_names(links: Option<&Vec<AclPolicyLink>>) -> Vec<&str> {
    links.into_iter().flatten().map(|link| link.name.as_str()).collect()
}

/// Fetches a role by ID if `role` looks like one, otherwise by name.
fn fetch_role(context: &Context, role: &str) -> Result<AclRole, Failure> {
    let client = context.client();
    let reply = if role.len() == UUID_BYTES {
        client.invoke(
            methods::AclGetRoleById,
            &AclRoleByIdRequest { id: role.to_owned(), query: context.fresh_query() },
        )?
    } else {
        client.invoke(
            methods::AclGetRoleByName,
            &AclRoleByNameRequest { name: role.to_owned(), query: context.fresh_query() },
        )?
    };
    reply.role.ok_or_else(|| Failure::Other(format!("there is no role {role:?}; see \"holdfast acl role list\"")))
}

fn upsert_role(context: &Context, out: &mut dyn Write, role: AclRole) -> Result<Exit, Failure> {
    let request = AclRoleUpsertRequest { roles: vec![role], allow_missing_policies: false, write: context.write() };
    let reply = context.client().invoke(methods::AclUpsertRoles, &request)?;
    show_roles(context, out, &reply.roles)
}

fn show_roles(context: &Context, out: &mut dyn Write, roles: &[AclRole]) -> Result<Exit, Failure> {
    for role in roles {
        let policies = policy_names(role.policies.as_ref());
        let value = json!({
            "id": role.id, "name": role.name, "description": role.description, "policies": policies,
            "create_index": role.create_index, "modify_index": role.modify_index,
        });
        let pairs = [
            ("ID", output::clean(&role.id)),
            ("Name", output::clean(&role.name)),
            ("Description", output::or_dash(&role.description)),
            ("Policies", output::or_dash(&policies.join(", "))),
        ];
        context.print_pairs(out, &value, &pairs)?;
    }
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(json: bool, refused: &[(&str, &str)]) -> String {
        let policy = |name: &str| AclPolicyListStub { name: name.to_owned(), ..AclPolicyListStub::default() };
        let refused = refused.iter().map(|(name, why)| ((*name).to_owned(), (*why).to_owned())).collect();
        let mut out = Vec::new();
        assert!(list_policies(json, &mut out, &[policy("a"), policy("b")], &refused).is_ok());
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn policies_that_would_be_refused_are_marked() {
        assert!(!listed(false, &[]).contains("refused"));
        let text = listed(false, &[("b", "line 2: why")]);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[0].ends_with("Validation error") && lines[1].ends_with('-'), "{text}");
        assert!(lines[2].starts_with('b') && lines[2].ends_with("line 2: why"), "{text}");
        let rows: Value = serde_json::from_str(&listed(true, &[("b", "why")])).unwrap();
        assert_eq!((&rows[0]["refused_now"], &rows[1]["refused_now"]), (&Value::Null, &json!("why")));
        assert_eq!(why_refused("node { policy = \"read\" }"), None);
        assert_eq!(why_refused(&"x\n".repeat(1000)).map(|why| why.contains('\n')), Some(false));
    }
}
