//! Namespace.*: callers read and list the namespaces that they may see; writes need a management token.
//!
//! Source: Nomad `nomad/namespace_endpoint.go`, `nomad/structs/namespace.go`.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::base::id::Index;
use crate::state::State;
use crate::state::watch::WatchKey;
use crate::state::weight::Weight;
use crate::wire::body::namespace::{Namespace, NamespaceListResponse, NamespaceSetResponse, SingleNamespaceResponse};
use crate::wire::class::server::{HAS_VARIABLES, says_namespace_is_in_use};
use crate::wire::entry::Command;
use crate::wire::methods::{DeleteNamespaces, GetNamespace, GetNamespaces, ListNamespaces, UpsertNamespaces};
use crate::wire::msgpack::Msg;
use crate::wire::patch::has_field;

use super::Ctx;
use super::acl::policies::{description_error, is_name};
use super::answer::{Call, DEFAULT_NAMESPACE, HandlerResult, blocking};
use super::auth::access::access;
use super::list::page;
use super::memory::check_list;
use super::outcome::{Finish, Outcome};
use super::var::check::errors;

/// The field by which a caller asks also for the names of the namespaces in which it may use only variables. Nomad lists
/// none of those.
pub(super) const WITH_VARIABLES: &str = "HoldfastWithVariables";

/// Namespace.ListNamespaces: those that the caller may see.
pub(super) fn list(request: &Call<'_, ListNamespaces>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    let filter = page::filter(&args.query, ctx)?;
    let index = state.namespaces_index().max(access.changed_at(state));
    let with_variables = has_field(request.body, WITH_VARIABLES);
    blocking(request, ctx, &args.query, index, watch_keys, |mut meta| {
        let span = page::span(&args.query);
        let created = state.namespaces_in(&span).map(|namespace| namespace.name.as_str());
        let names = if with_variables && !access.acl.management {
            // The namespace of a variable need not have been created.
            let all = BTreeSet::from_iter(created.chain(state.used().map(|(name, _)| &**name)));
            span.select(all.into_iter(), |name| *name)
        } else {
            Box::new(created)
        };
        let rows = names.filter_map(|name| {
            if let Some(namespace) = state.namespace(name).filter(|_| access.acl.sees_namespace(name)) {
                return Some(Cow::Borrowed(&**namespace));
            }
            let is_named = with_variables && access.acl.allows_some_variable(name);
            is_named.then(|| Cow::Owned(Namespace { name: name.to_owned(), ..Namespace::default() }))
        });
        let (namespaces, next) = page::page(&args.query, rows, |row| page::passes(filter.as_ref(), || row.to_bytes()))?;
        meta.next_token = next.map_or_else(String::new, |row| row.name.clone());
        check_list(namespaces.iter().map(|row| Namespace::weight(row)), state, ctx)?;
        let namespaces = namespaces.into_iter().map(Cow::into_owned).collect();
        Ok(request.reply(&NamespaceListResponse { namespaces, meta }))
    })
}

pub(super) fn get(request: &Call<'_, GetNamespace>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.sees_namespace(&args.name))?;
    let namespace = state.namespace(&args.name);
    let index = namespace.map_or(state.namespaces_index(), |namespace| Index(namespace.modify_index));
    blocking(request, ctx, &args.query, index, watch_keys, |meta| {
        let namespace = namespace.map(|namespace| Namespace::clone(namespace));
        Ok(request.reply(&SingleNamespaceResponse { namespace, meta }))
    })
}

pub(super) fn get_set(request: &Call<'_, GetNamespaces>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    access(&args.query.auth_token, state, ctx)?.require_management()?;
    blocking(request, ctx, &args.query, state.namespaces_index(), watch_keys, |meta| {
        let namespaces = args.namespaces.iter().filter_map(|name| state.namespace(name));
        check_list(namespaces.clone().map(|row| row.weight()), state, ctx)?;
        let namespaces = namespaces.map(|one| (one.name.clone(), Namespace::clone(one))).collect();
        Ok(request.reply(&NamespaceSetResponse { namespaces, meta }))
    })
}

pub(super) fn upsert(request: &Call<'_, UpsertNamespaces>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    access(&args.write.auth_token, state, ctx)?.require_management()?;
    if args.namespaces.is_empty() {
        return Err("must specify at least one namespace".into());
    }
    for Namespace { name, description, .. } in &args.namespaces {
        let mut faults = Vec::new();
        let shown: String = name.chars().take(256).collect();
        if !is_name(name) {
            faults.push(format!("invalid name {shown:?}. Must match regex ^[a-zA-Z0-9-]{{1,128}}$"));
        }
        faults.extend(description_error(description));
        if !faults.is_empty() {
            return Err(format!("Invalid namespace {shown:?}: {}", errors(&faults)).into());
        }
    }
    let command = Command::NamespaceUpsert { namespaces: args.namespaces };
    Ok(Outcome::Propose { command, finish: Finish::WriteMeta })
}

/// Namespace.DeleteNamespaces: all or none. One that does not exist uses up an entry, as in Nomad.
pub(super) fn delete(request: &Call<'_, DeleteNamespaces>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    access(&args.write.auth_token, state, ctx)?.require_management()?;
    if args.namespaces.is_empty() {
        return Err("must specify at least one namespace to delete".into());
    }
    if args.namespaces.iter().any(|name| name == DEFAULT_NAMESPACE) {
        return Err("can not delete default namespace".into());
    }
    let full = args.namespaces.iter().filter(|name| state.has_vars_in(name));
    let full: Vec<String> = full.map(|name| with_region(&format!("namespace {name:?} {HAS_VARIABLES}"), ctx)).collect();
    if !full.is_empty() {
        return Err(errors(&full).into());
    }
    Ok(Outcome::Propose {
        command: Command::NamespaceDelete { names: args.namespaces },
        finish: Finish::NamespaceDelete,
    })
}

/// Converts the state's refusal of Namespace.DeleteNamespaces to the caller's error. The namespace has services, has
/// got a variable meanwhile, or does not exist.
pub(super) fn refused(text: &str, ctx: &Ctx) -> String {
    if says_namespace_is_in_use(text) { errors(&[with_region(text, ctx)]) } else { text.to_owned() }
}

fn with_region(text: &str, ctx: &Ctx) -> String {
    format!("{text} in regions: [{}]", ctx.server.region)
}

fn watch_keys() -> Vec<WatchKey> {
    vec![WatchKey::namespaces()]
}
