//! The workers of `bench check`: writers that append to lists and set their own variables, and readers of both. Each
//! worker is a thread with its own client and records every call.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::base::rng::Rng;
use crate::bench::Bench;
use crate::bench::args::{CheckLoad, CheckMode};
use crate::bench::check::fault;
use crate::bench::check::fault::Faults;
use crate::bench::check::history::{CONFLICT, Kind, Outcome, RECORDS_MAX, Record};
use crate::bench::meter::Usage;
use crate::client;
use crate::client::{Client, Session, SessionOptions, Settings};
use crate::console::Failure;
use crate::wire::body::query::{QueryOptions, WriteRequest};
use crate::wire::body::var::{
    Variable, VariablesApplyRequest, VariablesApplyResponse, VariablesReadRequest, VariablesReadResponse,
};

/// Pause after an error, to avoid flooding a server that refuses connections.
const PAUSE: Duration = Duration::from_millis(5);
/// Time limit for the final read of one variable, after which the cluster is considered dead.
const SETTLE: Duration = Duration::from_secs(30);
/// Time limit for deleting the variables; any that remain are left behind.
const CLEAN_UP: Duration = Duration::from_secs(30);
/// Number of elements after which a writer starts a new list.
const ELEMENTS_MAX: usize = 32;
/// Writers that append to the same list.
const WRITERS_A_LIST: usize = 2;
/// Number of most recently written variables that readers choose from.
const RECENT_MAX: usize = 64;
/// Threads that read everything back.
const FINAL_READERS: usize = 8;
/// The item that holds the elements.
const ITEM: &str = "e";

/// The results of a run.
pub(crate) struct LoadResult {
    pub(crate) records: Vec<Record>,
    pub(crate) usage: Option<Usage>,
    pub(crate) faults: Faults,
    pub(crate) notes: Vec<String>,
}

/// The client interface through which a worker makes calls.
enum Caller {
    Plain(Client),
    Library(Client),
    Session(Session),
}

/// The file that each call is written to.
struct Sink {
    out: BufWriter<File>,
    /// The error that stopped the recording.
    failed: Option<std::io::Error>,
}

/// State shared by all workers.
struct Shared {
    over: AtomicBool,
    begun: Instant,
    folder: String,
    recent: Mutex<VecDeque<String>>,
    sink: Option<Mutex<Sink>>,
    /// Maximum number of calls that one worker records.
    records_max: usize,
    query: QueryOptions,
    write: WriteRequest,
}

impl Shared {
    fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn recent(&self) -> MutexGuard<'_, VecDeque<String>> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note_recent(&self, key: &str) {
        let mut recent = self.recent();
        if recent.len() >= RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back(key.to_owned());
    }
}

/// A writer or reader thread.
struct Worker {
    way: Caller,
    shared: Arc<Shared>,
    process: u32,
    records: Vec<Record>,
    rng: Rng,
    is_final: bool,
}

/// A worker's last known contents of a list.
struct KnownList {
    index: u64,
    elements: Vec<String>,
}

/// Returns the outcome and error class of a write that failed with `error`.
fn classify_error(error: &client::Error) -> (Outcome, String) {
    match error {
        client::Error::OutcomeUnknown { cause, .. } => (Outcome::Unknown, cause.class().word().to_owned()),
        error if error.class().surely_not_applied() => (Outcome::Fail, error.class().word().to_owned()),
        error => (Outcome::Unknown, error.class().word().to_owned()),
    }
}

impl Worker {
    /// Records a call in memory and in the history file.
    fn record_call(&mut self, record: Record) {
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

    fn is_over(&self) -> bool {
        self.shared.over.load(Ordering::Relaxed) || self.records.len() >= self.shared.records_max
    }

    /// Creates the record of a call that starts now.
    fn asked(&self, kind: Kind, key: &str, value: Option<String>) -> Record {
        Record {
            process: self.process,
            kind,
            key: key.to_owned(),
            value,
            base: None,
            call_ns: self.shared.now(),
            return_ns: 0,
            outcome: Outcome::Unknown,
            index: 0,
            create_index: 0,
            class: String::new(),
            is_final: self.is_final,
        }
    }

    /// Reads a variable from the leader.
    fn read(&mut self, key: &str) -> Result<Option<Variable>, client::Error> {
        let request = VariablesReadRequest { path: key.to_owned(), query: self.shared.query.clone() };
        let method = "Variables.Read";
        let reply: Result<VariablesReadResponse, _> = match &self.way {
            Caller::Plain(client) => client.call_once(method, &request),
            Caller::Library(client) => client.call(method, &request),
            Caller::Session(session) => session.call(method, &request),
        };
        reply.map(|reply| reply.data)
    }

    /// Reads a variable from the leader and records the call.
    fn read_and_record(&mut self, key: &str) -> Option<KnownList> {
        let mut record = self.asked(Kind::Read, key, None);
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

    fn apply(&mut self, op: &str, var: Variable) -> Result<VariablesApplyResponse, client::Error> {
        let (op, write) = (op.to_owned(), self.shared.write.clone());
        let request = VariablesApplyRequest { op, var: Some(var), write, ..VariablesApplyRequest::default() };
        let method = "Variables.Apply";
        match &self.way {
            Caller::Plain(client) => client.call_once(method, &request),
            Caller::Library(client) => client.call(method, &request),
            Caller::Session(session) => session.call(method, &request),
        }
    }

    /// Makes and records a write. Returns its index if it was acknowledged.
    fn write(&mut self, kind: Kind, key: &str, element: String, known: Option<&KnownList>) -> Option<u64> {
        let text = known.map_or_else(String::new, |known| known.elements.iter().map(|one| format!("{one} ")).collect());
        let items = BTreeMap::from([(ITEM.to_owned(), text + &element)]);
        let modify_index = known.map_or(0, |known| known.index);
        let var = Variable { path: key.to_owned(), items: Some(items), modify_index, ..Variable::default() };
        let mut record = self.asked(kind, key, Some(element));
        record.base = known.map(|known| known.index);
        let reply = self.apply(if kind == Kind::Append { "cas" } else { "set" }, var);
        record.return_ns = self.shared.now();
        let mut is_troubled = false;
        match reply {
            Ok(reply) if reply.result == "ok" => {
                record.outcome = Outcome::Ok;
                record.index = reply.output.map_or(reply.meta.index, |var| var.modify_index);
            }
            Ok(_) => (record.outcome, record.class) = (Outcome::Fail, CONFLICT.to_owned()),
            Err(error) => {
                (record.outcome, record.class) = classify_error(&error);
                is_troubled = true;
            }
        }
        let index = (record.outcome == Outcome::Ok).then_some(record.index);
        self.record_call(record);
        if is_troubled {
            thread::sleep(PAUSE);
        }
        index
    }

    /// Writes until the load ends. Returns the paths written.
    fn work(&mut self, nth: usize) -> BTreeSet<String> {
        let mut keys = BTreeSet::new();
        let (mut known, mut generation, mut list): (Option<KnownList>, u64, String) = (None, 0, String::new());
        let mut number = 0u64;
        while !self.is_over() {
            number += 1;
            // The element is also used in paths, which cannot contain dots.
            let element = format!("{nth}-{number}");
            if self.rng.chance(1, 2) {
                let key = format!("{}/set/{element}", self.shared.folder);
                keys.insert(key.clone());
                self.shared.note_recent(&key);
                self.write(Kind::Set, &key, element, None);
                continue;
            }
            if list.is_empty() || known.as_ref().is_some_and(|known| known.elements.len() >= ELEMENTS_MAX) {
                generation += u64::from(!list.is_empty());
                list = format!("{}/list/{}/{generation}", self.shared.folder, nth / WRITERS_A_LIST);
                known = Some(KnownList { index: 0, elements: Vec::new() });
                keys.insert(list.clone());
                self.shared.note_recent(&list);
            }
            // After a refusal or an unknown outcome, read the list again first.
            let Some(was) = known.take().or_else(|| self.read_and_record(&list)) else { continue };
            if was.elements.len() >= ELEMENTS_MAX {
                known = Some(was);
                continue;
            }
            let index = self.write(Kind::Append, &list, element.clone(), Some(&was));
            known = index.map(|index| {
                let elements = was.elements.into_iter().chain([element]).collect();
                KnownList { index, elements }
            });
        }
        keys
    }

    /// Reads recently written variables until the load ends.
    fn watch(&mut self) {
        while !self.is_over() {
            let key = {
                let recent = self.shared.recent();
                let at = usize::try_from(self.rng.below(recent.len() as u64)).unwrap_or(0);
                recent.get(at).cloned()
            };
            match key {
                Some(key) => drop(self.read_and_record(&key)),
                None => thread::sleep(PAUSE),
            }
        }
    }

    /// Reads each of `keys` until it gets a reply, then deletes them. Returns the number not deleted.
    fn look_back(&mut self, keys: &[String]) -> usize {
        for key in keys {
            let until = Instant::now() + SETTLE;
            while self.read_and_record(key).is_none() {
                // If the cluster stays unavailable this long, skip the remaining keys.
                if Instant::now() >= until {
                    return keys.len();
                }
            }
        }
        let until = Instant::now() + CLEAN_UP;
        let mut left = keys.len();
        for key in keys {
            if Instant::now() >= until {
                break;
            }
            let var = Variable { path: key.clone(), ..Variable::default() };
            left -= usize::from(self.apply("delete", var).is_ok());
        }
        left
    }
}

/// Runs the load, reads every variable back, and deletes the variables.
///
/// # Errors
/// Fails if a server is unreachable at the start or the history file cannot be written.
pub(crate) fn run(bench: &Bench<'_>, ask: &CheckLoad) -> Result<LoadResult, Failure> {
    let begun = Instant::now();
    let workers = ask.workers.writers + ask.workers.readers;
    let shared = Arc::new(Shared {
        over: AtomicBool::new(false),
        begun,
        folder: format!("bench/check/{}", std::process::id()),
        recent: Mutex::default(),
        sink: sink(ask)?,
        // Half of the limit is reserved for the final reads.
        records_max: RECORDS_MAX / 2 / workers.max(1),
        query: bench.context.fresh_query(),
        write: bench.context.write(),
    });
    let workers: Vec<Worker> =
        (0..workers).map(|nth| worker(bench, ask.mode, nth, &shared)).collect::<Result<_, _>>()?;
    let start = bench.meter.read()?;
    let mut loaded = LoadResult { records: Vec::new(), usage: None, faults: Faults::default(), notes: Vec::new() };
    let mut keys = BTreeSet::new();
    thread::scope(|scope| {
        let working: Vec<_> = workers
            .into_iter()
            .enumerate()
            .map(|(nth, mut worker)| {
                scope.spawn(move || {
                    let keys = if nth < ask.workers.writers { worker.work(nth) } else { BTreeSet::new() };
                    if nth >= ask.workers.writers {
                        worker.watch();
                    }
                    (keys, worker.records)
                })
            })
            .collect();
        let harm = ask.exec_fault.as_ref().map(|command| {
            let over = &shared.over;
            scope.spawn(move || fault::run(command, ask.every, over))
        });
        thread::sleep(ask.workers.duration);
        shared.over.store(true, Ordering::Relaxed);
        // A thread that panicked has said so itself.
        for (written, records) in working.into_iter().filter_map(|thread| thread.join().ok()) {
            if records.len() >= shared.records_max {
                loaded.notes.push(format!("a worker ended early, after {} calls", records.len()));
            }
            keys.extend(written);
            loaded.records.extend(records);
        }
        loaded.usage = bench.meter.since(&start).ok();
        loaded.faults = harm.and_then(|thread| thread.join().ok()).unwrap_or_default();
    });
    let keys: Vec<String> = keys.into_iter().collect();
    let left = look_back(bench, &shared, &keys, &mut loaded.records);
    if left > 0 {
        loaded.notes.push(format!("{left} variables under {} could not be removed in time", shared.folder));
    }
    flush(&shared, ask)?;
    Ok(loaded)
}

/// Reads back and deletes all variables on several threads, through any server. Returns the number not deleted.
fn look_back(bench: &Bench<'_>, shared: &Arc<Shared>, keys: &[String], records: &mut Vec<Record>) -> usize {
    let client = Client::new(bench.context.settings.clone());
    let mut left = 0;
    thread::scope(|scope| {
        let chunks = keys.chunks(keys.len().div_ceil(FINAL_READERS).max(1));
        let reading: Vec<_> = chunks
            .enumerate()
            .map(|(nth, keys)| {
                let way = Caller::Library(client.clone());
                let process = u32::try_from(nth).unwrap_or(u32::MAX);
                let rng = Rng::from_seed(0);
                let mut worker =
                    Worker { way, shared: Arc::clone(shared), process, records: Vec::new(), rng, is_final: true };
                scope.spawn(move || (worker.look_back(keys), worker.records))
            })
            .collect();
        for (some, read) in reading.into_iter().filter_map(|thread| thread.join().ok()) {
            left += some;
            records.extend(read);
        }
    });
    left
}

/// Creates the `nth` worker. Consecutive workers start at different servers.
fn worker(bench: &Bench<'_>, mode: CheckMode, nth: usize, shared: &Arc<Shared>) -> Result<Worker, Failure> {
    let settings = &bench.context.settings;
    let mut addresses = settings.addresses();
    let first = nth.checked_rem(addresses.len()).unwrap_or(0);
    addresses.rotate_left(first);
    let is_plain = mode == CheckMode::Plain;
    addresses.truncate(if is_plain { 1 } else { usize::MAX });
    let waits_for_leader = !is_plain && settings.waits_for_leader;
    let client = Client::new(Settings { address: addresses.join(","), waits_for_leader, ..settings.clone() });
    let way = match mode {
        CheckMode::Plain => Caller::Plain(client),
        CheckMode::Library => Caller::Library(client),
        CheckMode::Session => {
            let (region, token) = (bench.context.region.clone(), bench.context.token.clone());
            let name = format!("bench check {nth}");
            Caller::Session(client.session(SessionOptions { name, region, token, ..SessionOptions::default() })?)
        }
    };
    let process = u32::try_from(nth).unwrap_or(u32::MAX);
    let rng = Rng::from_seed(u64::from(process));
    let mut worker = Worker { way, shared: Arc::clone(shared), process, records: Vec::new(), rng, is_final: false };
    worker.read(&shared.folder).map_err(|error| Failure::Other(format!("before the beginning: {error}")))?;
    Ok(worker)
}

fn sink(ask: &CheckLoad) -> Result<Option<Mutex<Sink>>, Failure> {
    let Some(path) = &ask.history else { return Ok(None) };
    let file = File::create(path).map_err(|error| Failure::Usage(format!("{}: {error}", path.display())))?;
    Ok(Some(Mutex::new(Sink { out: BufWriter::new(file), failed: None })))
}

fn flush(shared: &Shared, ask: &CheckLoad) -> Result<(), Failure> {
    let (Some(sink), Some(path)) = (&shared.sink, &ask.history) else { return Ok(()) };
    let mut sink = sink.lock().unwrap_or_else(PoisonError::into_inner);
    let failed = sink.failed.take().map_or_else(|| sink.out.flush(), Err);
    failed.map_err(|error| Failure::Other(format!("{}: {error}", path.display())))
}
