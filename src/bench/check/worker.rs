//! A worker of `bench check`: a thread with its own client that records every call it makes.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::BufWriter;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::base::rng::Rng;
use crate::bench::check::history::{CONFLICT, Consistency, Kind, Outcome, Record};
use crate::client;
use crate::client::{Client, Session};
use crate::console::Context;
use crate::wire::body::query::{QueryOptions, WriteRequest};
use crate::wire::body::var::{
    Variable, VariablesApplyRequest, VariablesApplyResponse, VariablesReadRequest, VariablesReadResponse,
};
use crate::wire::methods::{self, Unary};
use crate::wire::msgpack::{Msg, Raw};
use crate::wire::patch::{Patch, patched};

/// Pause after an error, to avoid flooding a server that refuses connections.
pub(crate) const PAUSE: Duration = Duration::from_millis(5);
/// Interval at which a waiting thread checks whether the load has ended.
pub(crate) const POLL: Duration = Duration::from_millis(50);
/// Number of most recently written variables that readers choose from.
const RECENT_MAX: usize = 64;
/// The item that holds the elements.
const ITEM: &str = "e";

/// The client interface through which a worker makes calls.
pub(crate) enum Caller {
    Plain(Client),
    Library(Client),
    Session(Session),
}

impl Caller {
    pub(crate) fn invoke<M: Unary>(&self, method: M, request: &M::Request) -> Result<M::Reply, client::Error> {
        self.call(method, request)
    }

    fn call<M: Unary>(&self, _: M, request: &impl Msg) -> Result<M::Reply, client::Error> {
        match self {
            Caller::Plain(client) => client.call_once(M::NAME, request),
            Caller::Library(client) => client.call(M::NAME, request),
            Caller::Session(session) => session.call(M::NAME, request),
        }
    }

    /// Makes a call outside the session, as the library does to renew or release a lock.
    pub(crate) fn call_without_session<M: Unary>(
        &self,
        method: M,
        request: &M::Request,
    ) -> Result<M::Reply, client::Error> {
        match self {
            Caller::Session(session) => session.client().invoke(method, request),
            _ => self.call(method, request),
        }
    }
}

/// The file that each call is written to.
pub(crate) struct Sink {
    pub(crate) out: BufWriter<File>,
    /// The error that stopped the recording.
    pub(crate) failed: Option<std::io::Error>,
}

/// State shared by all workers.
pub(crate) struct Shared {
    pub(crate) over: AtomicBool,
    pub(crate) begun: Instant,
    /// The path under which all variables of the run are.
    pub(crate) folder: String,
    pub(crate) recent: Mutex<VecDeque<String>>,
    /// The list that a writer started last.
    pub(crate) newest_list: Mutex<Option<String>>,
    pub(crate) sink: Option<Mutex<Sink>>,
    pub(crate) query: QueryOptions,
    pub(crate) write: WriteRequest,
}

impl Shared {
    /// Creates the state of a run that starts now.
    pub(crate) fn new(context: &Context, folder: String, sink: Option<Mutex<Sink>>) -> Arc<Shared> {
        Arc::new(Shared {
            over: AtomicBool::new(false),
            begun: Instant::now(),
            folder,
            recent: Mutex::default(),
            newest_list: Mutex::default(),
            sink,
            query: context.fresh_query(),
            write: context.write(),
        })
    }

    /// Returns the nanoseconds since the start of the run.
    pub(crate) fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn recent(&self) -> MutexGuard<'_, VecDeque<String>> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn newest_list(&self) -> MutexGuard<'_, Option<String>> {
        self.newest_list.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Offers a variable to the readers.
    pub(crate) fn note_recent(&self, key: &str) {
        let mut recent = self.recent();
        if recent.len() >= RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back(key.to_owned());
    }
}

/// Limits on the calls of one worker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    /// Pause after each recorded call.
    pub(crate) pause: Duration,
    /// Number of recorded calls after which the worker ends.
    pub(crate) records_max: usize,
}

/// The pace of a worker whose calls are bounded in another way.
pub(crate) const UNLIMITED: Pace = Pace { pause: Duration::ZERO, records_max: usize::MAX };

/// The state of one thread.
pub(crate) struct Worker {
    pub(crate) caller: Caller,
    pub(crate) shared: Arc<Shared>,
    pub(crate) process: u32,
    pub(crate) pace: Pace,
    pub(crate) records: Vec<Record>,
    pub(crate) rng: Rng,
    pub(crate) is_final: bool,
    /// The guarantee that this worker's reads ask for.
    pub(crate) consistency: Consistency,
    /// The only address that a probe or a watcher calls; empty for other workers.
    pub(crate) server: String,
}

/// A worker's last known contents of a list.
pub(crate) struct KnownList {
    pub(crate) index: u64,
    pub(crate) elements: Vec<String>,
}

/// Returns the outcome and error class of a write that failed with `error`.
pub(crate) fn classify_error(error: &client::Error) -> (Outcome, String) {
    match error {
        client::Error::OutcomeUnknown { cause, .. } => (Outcome::Unknown, cause.class().word().to_owned()),
        error if error.class().surely_not_applied() => (Outcome::Fail, error.class().word().to_owned()),
        error => (Outcome::Unknown, error.class().word().to_owned()),
    }
}

impl Worker {
    pub(crate) fn new(caller: Caller, shared: &Arc<Shared>, process: usize, pace: Pace) -> Worker {
        let process = u32::try_from(process).unwrap_or(u32::MAX);
        Worker {
            caller,
            shared: Arc::clone(shared),
            process,
            pace,
            records: Vec::new(),
            rng: Rng::from_seed(u64::from(process)),
            is_final: false,
            consistency: Consistency::Default,
            server: String::new(),
        }
    }

    /// Records a call in memory and in the history file, then pauses.
    pub(crate) fn record_call(&mut self, record: Record) {
        self.record_without_pause(record);
        self.wait(self.pace.pause);
    }

    /// Records a call in memory and in the history file.
    pub(crate) fn record_without_pause(&mut self, record: Record) {
        if let Some(sink) = &self.shared.sink {
            let mut sink = sink.lock().unwrap_or_else(PoisonError::into_inner);
            if sink.failed.is_none()
                && let Err(error) = record.write(&mut sink.out)
            {
                sink.failed = Some(error);
            }
        }
        self.records.push(record);
    }

    pub(crate) fn is_over(&self) -> bool {
        self.shared.over.load(Ordering::Relaxed) || self.records.len() >= self.pace.records_max
    }

    /// Sleeps for `time`, or until the load ends.
    pub(crate) fn wait(&self, time: Duration) {
        let begun = Instant::now();
        while let Some(left) = time.checked_sub(begun.elapsed()).filter(|left| !left.is_zero() && !self.is_over()) {
            thread::sleep(left.min(POLL));
        }
    }

    /// Creates the record of a call that starts now.
    pub(crate) fn begin_record(&self, kind: Kind, key: &str, value: Option<String>) -> Record {
        let record = Record::new(self.process, kind, key, value, self.shared.now());
        Record { is_final: self.is_final, consistency: self.consistency, server: self.server.clone(), ..record }
    }

    /// Returns one of the most recently written variables.
    pub(crate) fn recent_key(&mut self) -> Option<String> {
        let recent = self.shared.recent();
        recent.get(usize::try_from(self.rng.below(recent.len() as u64)).unwrap_or(0)).cloned()
    }

    /// Reads a variable.
    pub(crate) fn read(&self, key: &str) -> Result<Option<Variable>, client::Error> {
        let query = QueryOptions { allow_stale: self.consistency == Consistency::Stale, ..self.shared.query.clone() };
        let request = VariablesReadRequest { path: key.to_owned(), query };
        self.query(methods::VariablesRead, &request).map(|reply: VariablesReadResponse| reply.data)
    }

    /// Makes a call that reads, and marks it as consistent if this worker's reads are.
    pub(crate) fn query<M: Unary>(&self, method: M, request: &M::Request) -> Result<M::Reply, client::Error> {
        let mut body = request.to_bytes();
        if self.consistency == Consistency::Consistent {
            body = patched(&body, &Patch { consistent: true, ..Patch::default() })
                .ok_or_else(|| client::Error::System("a read cannot be marked as consistent".to_owned()))?;
        }
        self.caller.call(method, &Raw(body.into()))
    }

    /// Reads a variable and records the call.
    pub(crate) fn read_and_record(&mut self, key: &str) -> Option<KnownList> {
        let mut record = self.begin_record(Kind::Read, key, None);
        let read = self.read(key);
        record.return_ns = self.shared.now();
        let known = match read {
            Ok(var) => {
                let items = var.as_ref().and_then(|var| var.items.as_ref());
                record.value =
                    var.as_ref().map(|_| items.and_then(|items| items.get(ITEM)).cloned().unwrap_or_default());
                record.outcome = Outcome::Ok;
                (record.index, record.create_index) = var.map_or((0, 0), |var| (var.modify_index, var.create_index));
                Some(KnownList { index: record.index, elements: record.elements().map(str::to_owned).collect() })
            }
            Err(error) => {
                (record.outcome, record.class) = (Outcome::Fail, error.class().word().to_owned());
                None
            }
        };
        self.record_call(record);
        if known.is_none() {
            thread::sleep(PAUSE);
        }
        known
    }

    /// Calls `Variables.Apply` without recording the call.
    pub(crate) fn apply(&self, op: &str, var: Variable) -> Result<VariablesApplyResponse, client::Error> {
        let (op, write) = (op.to_owned(), self.shared.write.clone());
        let request = VariablesApplyRequest { op, var: Some(var), write, ..VariablesApplyRequest::default() };
        self.caller.invoke(methods::VariablesApply, &request)
    }

    /// Makes and records a write. Returns its index if it was acknowledged.
    pub(crate) fn write(&mut self, kind: Kind, key: &str, element: String, known: Option<&KnownList>) -> Option<u64> {
        let text = known.map_or_else(String::new, |known| known.elements.iter().map(|one| format!("{one} ")).collect());
        let items = BTreeMap::from([(ITEM.to_owned(), text + &element)]);
        let modify_index = known.map_or(0, |known| known.index);
        let var = Variable { path: key.to_owned(), items: Some(items), modify_index, ..Variable::default() };
        let mut record = self.begin_record(kind, key, Some(element));
        record.base = known.map(|known| known.index);
        let reply = self.apply(if kind == Kind::Append { "cas" } else { "set" }, var);
        record.return_ns = self.shared.now();
        let mut has_failed = false;
        match reply {
            Ok(reply) if reply.result == "ok" => {
                record.outcome = Outcome::Ok;
                record.index = reply.output.map_or(reply.meta.index, |var| var.modify_index);
            }
            Ok(_) => (record.outcome, record.class) = (Outcome::Fail, CONFLICT.to_owned()),
            Err(error) => {
                (record.outcome, record.class) = classify_error(&error);
                has_failed = true;
            }
        }
        let index = (record.outcome == Outcome::Ok).then_some(record.index);
        self.record_call(record);
        if has_failed {
            thread::sleep(PAUSE);
        }
        index
    }
}
