//! The calls of commands on many variables: paged listings, overlapping reads and batched writes, all of which are
//! retried while the servers elect a leader. Listing and reading use only methods that Nomad has too.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::base::backoff::Delays;
use crate::cli::var::tree::{ALL_NAMESPACES, Tree};
use crate::cli::var::{DEFAULT_NAMESPACE, PAGE_ITEMS, query, write};
use crate::cli::{Context, Failure, output};
use crate::client::pauses::Pauses;
use crate::client::{Client, Error, Settings};
use crate::wire::body::namespace::Namespace;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::var::{
    TxnOp, TxnRequest, Variable, VariableMetadata, VariablesListResponse, VariablesReadRequest,
};
use crate::wire::class::client::display_text;
use crate::wire::class::{ErrorKind, without_position};
use crate::wire::methods::{self, RpcMethod, Unary};
use crate::wire::msgpack::Msg;
use crate::wire_structs;

/// Maximum number of calls in flight, each on a connection of its own. Servers accept 100 from one address by default.
const CALLS_IN_FLIGHT: usize = 16;
/// Maximum number of writes in a transaction, which is the servers' limit.
const BATCH_WRITES: usize = 64;
/// Maximum encoded size of a batch of several writes, in bytes. It fits the smallest `rpc.max_message`.
const BATCH_BYTES: usize = 48 * 1024;
/// The first and the longest pause before a retry.
pub(in crate::cli::var) const RETRY_DELAYS: Delays = Duration::from_millis(10)..=Duration::from_millis(500);

/// A client for calls that are safe to repeat.
pub(in crate::cli::var) struct Calls<'a> {
    pub(super) context: &'a Context,
    client: Client,
    /// Whether a call has succeeded. Until then, an unreachable server is reported at once.
    has_connected: AtomicBool,
    /// Whether writes are refused in a namespace that is not in use.
    pub(super) checks_namespace: bool,
    /// The index to which the writes return, if they are an undo.
    pub(super) undo_to: Option<u64>,
}

wire_structs! {
    /// A transaction that is part of an undo.
    pub struct UndoTxn {
        /// The index to which it returns.
        index: u64 = "UndoTo",
        ..txn: TxnRequest,
    }
}

impl<'a> Calls<'a> {
    pub(in crate::cli::var) fn new(context: &'a Context) -> Calls<'a> {
        let client = Client::new(Settings { waits_for_leader: true, ..context.settings.clone() });
        Calls { context, client, has_connected: AtomicBool::new(false), checks_namespace: false, undo_to: None }
    }

    /// Makes a call, and repeats it for up to `--timeout` after a failure that is not a refusal.
    pub(super) fn invoke<M: Unary>(&self, _: M, request: &M::Request) -> Result<M::Reply, Error> {
        self.call(M::NAME, request)
    }

    /// Like [`Calls::invoke`], by the method's name.
    pub(super) fn call<Q: Msg, R: Msg>(&self, method: &str, request: &Q) -> Result<R, Error> {
        let attempt = || self.client.call::<Q, R>(method, request);
        match attempt() {
            Err(error) if self.has_connected.load(Ordering::Relaxed) => {
                Pauses::new(RETRY_DELAYS).repeat(error, Instant::now() + self.context.settings.timeout, attempt)
            }
            result => result.inspect(|_| self.has_connected.store(true, Ordering::Relaxed)),
        }
    }

    fn list(&self, namespace: &str, prefix: &str, per_page: i32, token: &str) -> Result<VariablesListResponse, Error> {
        let (prefix, next_token) = (prefix.to_owned(), token.to_owned());
        let query = QueryOptions { prefix, per_page, next_token, ..query(self.context, namespace) };
        self.invoke(methods::VariablesList, &GenericRequest { query })
    }

    /// Returns whether the path of any variable begins with `prefix`.
    pub(in crate::cli::var) fn has_any(&self, namespace: &str, prefix: &str) -> Result<bool, Failure> {
        Ok(!self.list(namespace, prefix, 1, "")?.data.is_empty())
    }

    /// Passes the variables of a tree in one namespace to `visit`, a page at a time.
    pub(in crate::cli::var) fn each_page(
        &self,
        namespace: &str,
        tree: &Tree,
        mut visit: impl FnMut(&[VariableMetadata]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut token = String::new();
        loop {
            let mut page = self.list(namespace, &tree.prefix, PAGE_ITEMS, &token)?;
            page.data.retain(|var| tree.contains(&var.path));
            visit(&page.data)?;
            if page.meta.next_token.is_empty() {
                return Ok(());
            }
            if page.meta.next_token <= token {
                return Err(Failure::Other("the server keeps returning the same page".to_owned()));
            }
            token = page.meta.next_token;
        }
    }

    /// Returns an index that rises with each write under the tree.
    pub(super) fn index(&self, namespace: &str, tree: &Tree) -> Result<u64, Failure> {
        Ok(self.list(namespace, &tree.prefix, 1, "")?.meta.index)
    }

    /// Returns the namespaces that the token may see and whose name begins with `prefix`, or `None` for another
    /// site, whose namespaces can be neither read nor written.
    pub(super) fn namespaces(&self, prefix: &str) -> Result<Option<Vec<Namespace>>, Failure> {
        let query = QueryOptions { prefix: prefix.to_owned(), ..self.context.fresh_query() };
        match self.invoke(methods::ListNamespaces, &GenericRequest { query }) {
            Err(error) if error.kind() == ErrorKind::StaysInSite => Ok(None),
            reply => Ok(Some(reply?.namespaces)),
        }
    }

    /// Returns the names of the namespaces with variables, which can be in a namespace that was never created. Names
    /// in `known` may be left out.
    ///
    /// Each call asks for the first variable after a namespace. One listing of all namespaces cannot replace this: at
    /// Nomad 1.11.3 its pages repeat variables if there are names such as `team` and `team-a`.
    pub(super) fn namespaces_in_use(&self, tree: &Tree, known: &[Namespace]) -> Result<BTreeSet<String>, Failure> {
        let (mut names, mut token) = (BTreeSet::new(), String::new());
        while let Some(var) = self.list(ALL_NAMESPACES, &tree.prefix, 1, &token)?.data.pop() {
            // DEL sorts after every character of a path.
            token = format!("{}.\x7f", var.namespace);
            if !names.insert(var.namespace) {
                return Err(Failure::Other("the server keeps returning the same page".to_owned()));
            }
        }
        // Nomad compares page tokens as text, so the step past `team` has also skipped `team-a`. Such a server answers
        // the token `team-` with a variable of `team`.
        let Some(first) = names.first().cloned() else { return Ok(names) };
        let probe = self.list(ALL_NAMESPACES, &tree.prefix, 1, &format!("{first}-"))?;
        if probe.data.iter().any(|var| var.namespace == first) && !first.contains('.') {
            let mut filter = "VariableMetadata.Namespace contains \"-\"".to_owned();
            let created = known.iter().filter(|one| one.name.contains('-'));
            filter.extend(created.map(|one| format!(" and VariableMetadata.Namespace != {:?}", one.name)));
            let query = QueryOptions { prefix: tree.prefix.clone(), filter, ..query(self.context, ALL_NAMESPACES) };
            let skipped = self.invoke(methods::VariablesList, &GenericRequest { query })?;
            names.extend(skipped.data.into_iter().map(|var| var.namespace));
        }
        Ok(names)
    }

    /// Reads a variable.
    pub(super) fn read(&self, namespace: &str, path: &str) -> Result<Option<Variable>, Failure> {
        let request = VariablesReadRequest { path: path.to_owned(), query: query(self.context, namespace) };
        let reply = self.invoke(methods::VariablesRead, &request);
        Ok(reply.map_err(|error| located(error, "reading", namespace, path))?.data)
    }

    /// Applies writes in batches. Returns, for each write, the variable that it conflicted with, or `None` if it was
    /// applied. A conflict due to a lock has index 0.
    pub(in crate::cli::var) fn apply(&self, ops: &[TxnOp]) -> Result<Vec<Option<Variable>>, Failure> {
        Ok(overlapped(&batches(ops), |batch| self.apply_batch(batch))?.into_iter().flatten().collect())
    }

    /// Sends a transaction, and sends it again without the writes that conflict until it succeeds.
    fn apply_batch(&self, batch: &[TxnOp]) -> Result<Vec<Option<Variable>>, Failure> {
        let mut conflicts: Vec<Option<Variable>> = vec![None; batch.len()];
        loop {
            let (ops, slots): (Vec<TxnOp>, Vec<&mut Option<Variable>>) = batch
                .iter()
                .zip(&mut conflicts)
                .filter(|(_, slot)| slot.is_none())
                .map(|(op, slot)| (op.clone(), slot))
                .unzip();
            if ops.is_empty() {
                return Ok(conflicts);
            }
            let write = write(self.context, DEFAULT_NAMESPACE);
            let request = TxnRequest { ops, check_namespace: self.checks_namespace, write };
            let reply = match self.undo_to {
                Some(index) => self.call(methods::VariablesTxn::NAME, &UndoTxn { index, txn: request.clone() }),
                None => self.invoke(methods::VariablesTxn, &request),
            };
            let reply = match (reply, request.ops.as_slice()) {
                (Ok(reply), _) => reply,
                (Err(error), [TxnOp { var: Some(var), .. }]) => {
                    return Err(located(error, "changing", &var.namespace, &var.path));
                }
                // Single writes show which variable the server refuses.
                (Err(error), ops) if error.refusal().is_some() => {
                    for (op, slot) in ops.chunks(1).zip(slots) {
                        *slot = self.apply_batch(op)?.pop().flatten();
                    }
                    return Ok(conflicts);
                }
                (Err(error), _) => return Err(error.into()),
            };
            if reply.result == "ok" {
                return Ok(conflicts);
            }
            let mut is_explained = false;
            for (slot, result) in slots.into_iter().zip(reply.results).filter(|(_, one)| one.result != "skipped") {
                *slot = Some(result.conflict.unwrap_or_default());
                is_explained = true;
            }
            if !is_explained {
                return Err(Failure::Other("the server refused a transaction without naming a conflict".to_owned()));
            }
        }
    }
}

/// Adds the variable's name to a refusal.
pub(super) fn located(error: Error, doing: &str, namespace: &str, path: &str) -> Failure {
    let Some(text) = error.refusal().map(display_text) else { return error.into() };
    let place = output::clean(&format!("{doing} {path} in namespace {namespace}"));
    Failure::Other(format!("{place}: {}", without_position(text)))
}

/// Splits writes into transactions. A write larger than [`BATCH_BYTES`] goes alone.
fn batches(mut ops: &[TxnOp]) -> Vec<&[TxnOp]> {
    let mut all = Vec::new();
    while !ops.is_empty() {
        let mut bytes = 0;
        let fitting = ops.iter().take(BATCH_WRITES).take_while(|op| {
            bytes += op.to_bytes().len();
            bytes <= BATCH_BYTES
        });
        let (batch, rest) = ops.split_at(fitting.count().max(1));
        all.push(batch);
        ops = rest;
    }
    all
}

/// Runs `call` for each input on several threads, and returns the results in the order of the inputs. After a failure,
/// no further call starts.
pub(super) fn overlapped<T: Sync, R: Send>(
    inputs: &[T],
    call: impl Fn(&T) -> Result<R, Failure> + Sync,
) -> Result<Vec<R>, Failure> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut results = Vec::new();
        loop {
            let nth = next.fetch_add(1, Ordering::Relaxed);
            let Some(input) = inputs.get(nth) else { return results };
            let result = call(input).inspect_err(|_| next.store(inputs.len(), Ordering::Relaxed));
            results.push((nth, result));
        }
    };
    let mut results = thread::scope(|scope| {
        // If the system provides fewer threads, the others do their work.
        let spawn = |_| thread::Builder::new().name("calls".to_owned()).spawn_scoped(scope, work).ok();
        let threads: Vec<_> = (1..CALLS_IN_FLIGHT.min(inputs.len())).filter_map(spawn).collect();
        let mut results = work();
        for thread in threads {
            results.extend(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        }
        results
    });
    results.sort_by_key(|(nth, _)| *nth);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_limited_in_writes_and_in_bytes() {
        let op = |bytes: usize| {
            let var = Variable { items: Some([("k".to_owned(), "v".repeat(bytes))].into()), ..Variable::default() };
            TxnOp { var: Some(var), ..TxnOp::default() }
        };
        let lengths = |ops: &[TxnOp]| batches(ops).iter().map(|batch| batch.len()).collect::<Vec<_>>();
        assert_eq!(lengths(&vec![op(1); 130]), [64, 64, 2]);
        assert_eq!(lengths(&[op(1), op(64 << 10), op(20 << 10), op(20 << 10), op(20 << 10)]), [1, 1, 2, 1]);
    }
}
