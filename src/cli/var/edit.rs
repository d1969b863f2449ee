//! `holdfast var set` and `var unset`: change some items of a variable by check-and-set, and keep the others.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Instant;

use crate::cli::args::{EditArgs, PutArgs};
use crate::cli::var::tree::calls::RETRY_DELAYS;
use crate::cli::var::{DEFAULT_NAMESPACE, PutSpec, apply, check_size, done, held_lock, path, read, wanted};
use crate::cli::{Context, Exit, Failure, namespace};
use crate::client::pauses::Pauses;
use crate::console::log_line;
use crate::wire::body::var::Variable;

/// The new value of each item to change; `None` removes the item.
type Changes = BTreeMap<String, Option<String>>;

/// Runs `var set`, which takes its items as `var put` does.
pub(super) fn set(
    context: &Context,
    out: &mut dyn Write,
    args: &EditArgs,
    env: bool,
    pairs: &[String],
) -> Result<Exit, Failure> {
    let EditArgs { namespace, check_index, fence, lock_file, path } = args.clone();
    let items = pairs.to_vec();
    let as_put = PutArgs { namespace, force: false, check_index, fence, lock_file, input: None, env, path, items };
    let PutSpec { namespace, path, items, check_index } = wanted(&as_put)?;
    let changes = items.into_iter().map(|(key, value)| (key, Some(value))).collect();
    edit(context, out, &EditArgs { namespace, check_index, path, ..args.clone() }, &changes)
}

/// Runs `var unset`.
pub(super) fn unset(context: &Context, out: &mut dyn Write, args: &EditArgs, keys: &[String]) -> Result<Exit, Failure> {
    edit(context, out, args, &keys.iter().map(|key| (key.clone(), None)).collect())
}

/// Reads, changes and writes the variable, and starts again if another write came in between.
fn edit(context: &Context, out: &mut dyn Write, args: &EditArgs, changes: &Changes) -> Result<Exit, Failure> {
    let namespace = if args.namespace.is_empty() { DEFAULT_NAMESPACE } else { &args.namespace };
    let path = path::resolve(context, namespace, &args.path);
    let lock = held_lock(args.lock_file.as_deref(), namespace, &path)?;
    let refused = |why: &str| Failure::Other(format!("{path} was not written: {why} (namespace {namespace})"));
    let client = context.client();
    let (mut pauses, deadline) = (Pauses::new(RETRY_DELAYS), Instant::now() + context.settings.timeout);
    let mut refused_at = None;
    loop {
        let stored = read(context, &client, namespace, &path)?;
        let (index, old) = stored.map_or((0, None), |var| (var.modify_index, var.items));
        if let Some(wanted) = args.check_index.filter(|wanted| *wanted != index) {
            return Err(refused(&format!("its index is {index}, not {wanted}: read it again")));
        }
        if refused_at == Some(index) {
            // No other write came in between, so the index was not the reason.
            let fence = if args.fence > 0 { "the server has seen a higher fence, or " } else { "" };
            let lock = if lock.is_some() { "the lock was lost" } else { "another client holds the lock" };
            return Err(refused(&format!("{fence}{lock}; see \"holdfast var lock show\"")));
        }
        let old = old.unwrap_or_default();
        let items = changed(&old, changes);
        if items.is_empty() && index == 0 {
            return Err(refused(&format!("there is no such variable; {}", super::changes::see_list(namespace))));
        }
        if items.is_empty() {
            return Err(refused("a variable has at least one item; see \"holdfast var purge\""));
        }
        check_size(&items)?;
        // Only a write checks a fence or a lock.
        if items == old && args.fence == 0 && lock.is_none() {
            warn_of_missing(&old, changes);
            return done(context, out, "No change to", (namespace, &path), index);
        }
        let var = Variable {
            namespace: namespace.to_owned(),
            path: path.clone(),
            lock: lock.clone(),
            modify_index: index,
            items: Some(items),
            ..Variable::default()
        };
        let reply = apply(context, &client, "cas", var, args.fence)?;
        if reply.result == "ok" {
            warn_of_missing(&old, changes);
            namespace::warn_if_unknown(context, namespace);
            let what = if index == 0 { "Created" } else { "Wrote" };
            return done(context, out, what, (namespace, &path), reply.meta.index);
        }
        refused_at = Some(index);
        if !pauses.wait_to_begin(deadline) {
            return Err(refused("other clients kept changing it; see --timeout"));
        }
    }
}

fn changed(old: &BTreeMap<String, String>, changes: &Changes) -> BTreeMap<String, String> {
    let mut items = old.clone();
    for (key, value) in changes {
        match value {
            Some(value) => items.insert(key.clone(), value.clone()),
            None => items.remove(key),
        };
    }
    items
}

/// Warns of each item to remove that was not there, since its name may be misspelt.
fn warn_of_missing(old: &BTreeMap<String, String>, changes: &Changes) {
    for (key, _) in changes.iter().filter(|(key, value)| value.is_none() && !old.contains_key(*key)) {
        // Text after an equals sign may be a secret.
        let shown = key.split_once('=').map_or(key.clone(), |(name, _)| format!("{name}=..."));
        log_line(&format!("warning: there was no item {shown:?}"));
    }
}
