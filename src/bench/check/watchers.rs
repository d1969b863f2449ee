//! The workload of blocking queries: watchers that each follow a variable, or a list of variables, at one server.
//!
//! The watchers do not use the library's watch, which would hide an index that falls.

use std::time::Duration;

use crate::bench::check::history::{Consistency, Kind, Outcome, Record};
use crate::bench::check::worker::Worker;
use crate::client;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::var::{VariablesListResponse, VariablesReadRequest, VariablesReadResponse};
use crate::wire::methods::{self};

/// Time for which a blocking query waits. It is long enough to tell a missed change from a slow server.
pub(crate) const WAIT: Duration = Duration::from_secs(4);

/// Follows one recently written variable after another until the load ends, which is at most `duration` after its
/// start.
pub(crate) fn watch(worker: &mut Worker, duration: Duration) {
    while !worker.is_over() {
        // The newest list keeps changing. Most other variables change only if a restore removes them.
        let key = if worker.rng.chance(1, 2) { worker.shared.newest_list().clone() } else { worker.recent_key() };
        if let Some(key) = key {
            let kind = if worker.rng.chance(1, 2) { Kind::Watch } else { Kind::WatchList };
            // The leader holds a default query, and the server that is asked holds a consistent one.
            worker.consistency = if worker.rng.chance(1, 2) { Consistency::Default } else { Consistency::Consistent };
            follow(worker, kind, &key, duration);
        }
        worker.wait(worker.pace.pause);
    }
}

/// Reads `key`, then makes blocking queries on it until one returns the same answer as the one before.
fn follow(worker: &mut Worker, kind: Kind, key: &str, duration: Duration) {
    let mut last = query(worker, kind, key, None, Duration::ZERO);
    while last.index > 0 && !worker.is_over() {
        // A wait of zero would select the server's default.
        let wait = duration.saturating_sub(worker.shared.begun.elapsed()).clamp(Duration::from_millis(1), WAIT);
        let next = query(worker, kind, key, Some(last.index), wait);
        if next.outcome != Outcome::Ok {
            // The index is kept through an outage, as a real watcher keeps it.
            worker.wait(worker.pace.pause);
        } else if next.value == last.value {
            return;
        } else {
            last = next;
        }
    }
}

/// Makes and records one query, which blocks until the index is above `base`.
fn query(worker: &mut Worker, kind: Kind, key: &str, base: Option<u64>, wait: Duration) -> Record {
    let max_query_time = i64::try_from(wait.as_nanos()).unwrap_or(i64::MAX);
    let options = QueryOptions { min_query_index: base.unwrap_or(0), max_query_time, ..worker.shared.query.clone() };
    let mut record = Record { base, ..worker.begin_record(kind, key, None) };
    let reply = send(worker, kind, key, options);
    record.return_ns = worker.shared.now();
    match reply {
        Ok((index, modified)) => {
            let value = modified.iter().map(u64::to_string).collect::<Vec<_>>().join(" ");
            (record.outcome, record.index, record.value) = (Outcome::Ok, index, Some(value));
        }
        Err(error) => (record.outcome, record.class) = (Outcome::Fail, error.class().word().to_owned()),
    }
    // No pause follows: any write raises the index of a list, and the next query would then not block.
    worker.record_without_pause(record.clone());
    record
}

/// Returns the index of the reply, and the modify index of each variable in it.
fn send(worker: &Worker, kind: Kind, key: &str, query: QueryOptions) -> Result<(u64, Vec<u64>), client::Error> {
    if kind == Kind::Watch {
        let request = VariablesReadRequest { path: key.to_owned(), query };
        let reply: VariablesReadResponse = worker.query(methods::VariablesRead, &request)?;
        Ok((reply.meta.index, reply.data.iter().map(|var| var.modify_index).collect()))
    } else {
        let request = GenericRequest { query: QueryOptions { prefix: key.to_owned(), ..query } };
        let reply: VariablesListResponse = worker.query(methods::VariablesList, &request)?;
        Ok((reply.meta.index, reply.data.iter().map(|var| var.modify_index).collect()))
    }
}
