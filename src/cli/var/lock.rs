//! `holdfast var lock`: shows, lists and breaks locks. [`super::hold`] runs a command under a lock.

use std::io::Write;

use serde_json::{Value, json};

use crate::cli::args::{Global, LockArgs, LockCommand};
use crate::cli::output;
use crate::cli::server::yes_no;
use crate::cli::var::{hold, path, query, time, write};
use crate::cli::{Context, Exit, Failure};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::var::{FencesForgetRequest, LockBreakRequest, LockReadRequest, LockStub};
use crate::wire::methods::{self};

/// Runs a `var lock` subcommand, or a command under a lock.
///
/// # Errors
/// Fails if a call fails, the lock does not exist, or the command cannot be started.
pub(crate) fn run(context: &Context, global: &Global, out: &mut dyn Write, args: &LockArgs) -> Result<Exit, Failure> {
    match &args.command {
        None => hold::run(context, global, args),
        Some(LockCommand::Ls { namespace, prefix }) => list(context, out, namespace, prefix),
        Some(LockCommand::Show { namespace, path }) => show(context, out, namespace, path),
        Some(LockCommand::ForgetFences { namespace }) => {
            let request = FencesForgetRequest { write: write(context, namespace) };
            let reply = context.client().invoke(methods::FencesForget, &request)?;
            context.done(out, "Forgot the fences of namespace", namespace, reply.meta.index)
        }
        Some(LockCommand::Break { namespace, path }) => {
            let path = &path::resolve(context, namespace, path);
            let request = LockBreakRequest { path: path.clone(), write: write(context, namespace) };
            let reply = context.client().invoke(methods::LockBreak, &request)?;
            context.done(out, "Broke the lock of", path, reply.meta.index)
        }
    }
}

// Listing and showing.

fn list(context: &Context, out: &mut dyn Write, namespace: &str, prefix: &str) -> Result<Exit, Failure> {
    let query = QueryOptions { prefix: prefix.to_owned(), ..query(context, namespace) };
    let reply = context.client().invoke(methods::LockList, &GenericRequest { query })?;
    if reply.locks.is_empty() {
        crate::cli::diagnosis::warn_if_anonymous(context);
    }
    let head = ["Namespace", "Path", "Owner", "Since", "Expires", "Fence"];
    context.print_list(out, &reply.locks, to_json, head, |lock| {
        [
            output::clean(&lock.namespace),
            output::clean(&lock.path),
            output::or_dash(&lock.owner),
            time(lock.since),
            time(lock.deadline),
            lock.fence.to_string(),
        ]
    })
}

fn show(context: &Context, out: &mut dyn Write, namespace: &str, path: &str) -> Result<Exit, Failure> {
    let path = &path::resolve(context, namespace, path);
    let request = LockReadRequest { path: path.clone(), query: query(context, namespace) };
    let reply = context.client().invoke(methods::LockRead, &request)?;
    let lock = reply.lock.ok_or_else(|| Failure::Other(format!("{path} is not locked and never was")))?;
    let pairs = [
        ("Path", output::clean(&lock.path)),
        ("Held", yes_no(lock.held)),
        ("Owner", output::or_dash(&lock.owner)),
        ("Since", time(lock.since)),
        ("Expires", time(lock.deadline)),
        ("Fence", lock.fence.to_string()),
        ("Waiters", lock.waiters.to_string()),
    ];
    context.print_pairs(out, &to_json(&lock), &pairs)
}

fn to_json(lock: &LockStub) -> Value {
    json!({
        "namespace": lock.namespace, "path": lock.path, "held": lock.held, "owner": lock.owner,
        "since": time(lock.since), "until": time(lock.deadline), "fence": lock.fence, "waiting": lock.waiters,
    })
}
