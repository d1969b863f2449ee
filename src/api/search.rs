//! Search.PrefixSearch: completes names for shells.
//!
//! Source: Nomad `nomad/search_endpoint.go`.

use std::collections::BTreeMap;

use crate::api::var::read::changes_under;
use crate::base::id::Index;
use crate::state::State;
use crate::state::acl::rules::VarCapability;
use crate::state::watch::WatchKey;
use crate::wire::body::search::SearchResponse;
use crate::wire::methods::SearchPrefixSearch;

use super::Ctx;
use super::answer::{Call, DENIED, HandlerResult, blocking_on_part, namespace_or_default};
use super::auth::access::{Authorization, access};

/// Maximum number of matches per context; a longer result is cut and flagged as truncated.
const MATCHES_MAX: usize = 20;

/// A kind of object that can be searched.
#[derive(Clone, Copy)]
enum Context {
    Namespaces,
    Nodes,
    Vars,
}

/// All contexts, with their names on the wire.
const CONTEXTS: [(&str, Context); 3] =
    [("namespaces", Context::Namespaces), ("nodes", Context::Nodes), ("vars", Context::Vars)];

/// Search.PrefixSearch. Only the contexts that the caller may see are searched.
pub(super) fn prefix(request: &Call<'_, SearchPrefixSearch>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    let namespace = namespace_or_default(&args.query.namespace);
    let all = matches!(args.context.as_str(), "" | "all");
    let wanted: Vec<_> = CONTEXTS.into_iter().filter(|(name, _)| all || *name == args.context).collect();
    let may: Vec<_> = wanted.iter().copied().filter(|&(_, context)| may_search(&access, context, namespace)).collect();
    if may.is_empty() && !wanted.is_empty() {
        return Err(DENIED);
    }
    let (prefix, permissions) = (&args.query.prefix, access.changed_at(state));
    let index = may.iter().map(|&(_, context)| table_index(state, context)).fold(permissions, Index::max);
    let has_changed = |seen| {
        may.iter().any(|&(_, context)| match context {
            Context::Nodes => state.nodes_changed(prefix, seen),
            Context::Vars => changes_under(state, &args.query, &access, VarCapability::List).1(seen),
            Context::Namespaces => state.namespaces_index() > seen,
        }) || permissions > seen
    };
    let keys = || may.iter().map(|&(_, context)| watched(context, namespace, prefix)).collect();
    blocking_on_part(request, ctx, &args.query, (index, has_changed), keys, |meta| {
        let (mut matches, mut truncations) = (BTreeMap::new(), BTreeMap::new());
        for &(name, context) in &may {
            let mut found = search(context, namespace, prefix, state, &access);
            truncations.insert(name.to_owned(), found.len() > MATCHES_MAX);
            found.truncate(MATCHES_MAX);
            matches.insert(name.to_owned(), found);
        }
        Ok(request.reply(&SearchResponse { matches, truncations, meta }))
    })
}

fn may_search(access: &Authorization, context: Context, namespace: &str) -> bool {
    match context {
        Context::Nodes => access.acl.node_read(),
        Context::Vars => namespace == "*" || access.acl.has_variable_rules(namespace),
        // Namespaces are authorized one by one.
        Context::Namespaces => true,
    }
}

fn table_index(state: &State, context: Context) -> Index {
    match context {
        Context::Nodes => state.nodes_index(),
        Context::Vars => state.vars_index(),
        Context::Namespaces => state.namespaces_index(),
    }
}

fn watched(context: Context, namespace: &str, prefix: &str) -> WatchKey {
    match context {
        Context::Nodes => WatchKey::nodes(),
        Context::Vars => WatchKey::vars_under(namespace, prefix),
        Context::Namespaces => WatchKey::namespaces(),
    }
}

/// Returns the names with this prefix, at most [`MATCHES_MAX`] plus one so that truncation can be detected.
fn search(context: Context, namespace: &str, prefix: &str, state: &State, access: &Authorization) -> Vec<String> {
    let most = MATCHES_MAX + 1;
    match context {
        Context::Nodes => {
            let nodes = state.nodes_from(prefix).take_while(|node| node.id.starts_with(prefix));
            nodes.take(most).map(|node| node.id.to_string()).collect()
        }
        Context::Vars if namespace == "*" => {
            let seen = |var: &&std::sync::Arc<crate::state::var::Var>| {
                var.path.starts_with(prefix)
                    && access.acl.allows_variable(&var.namespace, &var.path, VarCapability::List)
            };
            state.vars_from("", "").filter(seen).take(most).map(|var| var.path.to_string()).collect()
        }
        Context::Vars => {
            let vars = state.vars_from(namespace, prefix);
            let there = vars.take_while(|var| *var.namespace == *namespace && var.path.starts_with(prefix));
            let seen = there.filter(|var| access.acl.allows_variable(namespace, &var.path, VarCapability::List));
            seen.take(most).map(|var| var.path.to_string()).collect()
        }
        Context::Namespaces => {
            let there = state.namespaces_from(prefix).take_while(|namespace| namespace.name.starts_with(prefix));
            let seen = there.filter(|namespace| access.acl.sees_namespace(&namespace.name));
            seen.take(most).map(|namespace| namespace.name.clone()).collect()
        }
    }
}
