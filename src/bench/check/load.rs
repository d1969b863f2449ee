//! One run of `bench check`: starts the workers, ends them, reads everything back and removes it.

use std::collections::BTreeSet;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{BufWriter, Write};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use crate::bench::Bench;
use crate::bench::args::{CheckLoad, CheckMode};
use crate::bench::check::counter::CounterThread;
use crate::bench::check::fault::Faults;
use crate::bench::check::health::HealthPort;
use crate::bench::check::history::{Consistency, RECORDS_MAX, Record};
use crate::bench::check::interrupt::Interrupt;
use crate::bench::check::worker::{Caller, PAUSE, Pace, Shared, Sink, UNLIMITED, Worker};
use crate::bench::check::{fault, health, holders, preflight, variables, watchers};
use crate::bench::meter::Usage;
use crate::client::{Client, SessionOptions, Settings};
use crate::console::Failure;

/// Threads that read everything back.
const FINAL_READERS: usize = 8;
/// Maximum number of calls that the writers and readers record together.
const LOAD_RECORDS_MAX: usize = RECORDS_MAX / 2;
/// Maximum number of calls that the other workers record together. The rest is reserved for the final reads.
const OTHER_RECORDS_MAX: usize = RECORDS_MAX / 8;
/// Minimum pause between two writes of a probe. Each write adds a variable to read back and delete.
const WRITE_PROBE_PAUSE: Duration = Duration::from_secs(1);
/// Minimum pause between two health requests.
const HEALTH_PAUSE: Duration = Duration::from_millis(250);
/// Minimum pause before a watcher turns to another variable, or repeats a query that failed.
const WATCH_PAUSE: Duration = Duration::from_millis(50);

/// The results of a run.
#[derive(Default)]
pub(crate) struct LoadResult {
    pub(crate) records: Vec<Record>,
    pub(crate) usage: Option<Usage>,
    pub(crate) faults: Faults,
    pub(crate) notes: Vec<String>,
    /// The TTL that the lock holders used.
    pub(crate) lock_ttl: Duration,
    /// The number of the signal that ended the load early.
    pub(crate) signal: Option<u8>,
}

/// The job of a worker.
enum Role {
    Writer,
    Reader,
    /// The lock holder with this number.
    Holder(usize),
    /// A probe that reads at the server with this address.
    ReadProbe(String, Consistency),
    /// A probe that writes at the server with this address.
    WriteProbe(String),
    /// A probe that asks a server for its health.
    HealthProbe(HealthPort),
    /// A watcher at the server with this address.
    Watcher(String),
}

/// The variables that a run may have created.
#[derive(Default)]
struct Created {
    values: BTreeSet<String>,
    locks: BTreeSet<String>,
}

/// Runs the load, reads every variable back, and deletes the variables.
///
/// # Errors
/// Fails if a server is unreachable at the start, the token lacks a capability, or the history file cannot be written.
pub(crate) fn run(bench: &Bench<'_>, params: &CheckLoad) -> Result<LoadResult, Failure> {
    // Runs on different machines, or in containers, may have the same process ID.
    let folder = format!("bench/check/{}-{:06x}", std::process::id(), RandomState::new().hash_one(0) >> 40);
    let shared = Shared::new(bench.context, folder, sink(params)?);
    let roles = roles(bench, params)?;
    let first = Worker::new(Caller::Library(bench.context.client()), &shared, 0, UNLIMITED);
    preflight::may_read(&first)?;
    let workers = workers(bench, params, roles, &shared)?;
    let start = bench.meter.read()?;
    let interrupt = Interrupt::catch()?;
    let mut loaded = LoadResult::default();
    loaded.lock_ttl = preflight::may_write(&first, params, &mut loaded.notes)?;
    loaded.notes.extend(preflight::unlisted_servers(&first, &bench.context.settings));
    let mut created = Created::default();
    created.locks.extend((0..params.holders).map(|nth| holders::path(&shared.folder, nth)));
    let counter = params.restores.map(|target| {
        let worker = Worker::new(Caller::Library(bench.context.client()), &shared, workers.len(), UNLIMITED);
        CounterThread::start(worker, target)
    });
    let ttl = loaded.lock_ttl;
    thread::scope(|scope| {
        let working: Vec<_> = workers
            .into_iter()
            .map(|(role, mut worker)| scope.spawn(move || (work(&role, &mut worker, params, ttl), worker)))
            .collect();
        let injector = params.exec_fault.as_ref().map(|command| {
            let over = &shared.over;
            scope.spawn(move || fault::run(command, params.every, over))
        });
        loaded.signal = interrupt.wait(params.workers.duration);
        shared.over.store(true, Ordering::Relaxed);
        // A thread that panicked has said so itself.
        for (written, worker) in working.into_iter().filter_map(|thread| thread.join().ok()) {
            if worker.records.len() >= worker.pace.records_max {
                loaded.notes.push(format!("a worker ended early, after {} calls", worker.records.len()));
            }
            created.values.extend(written);
            loaded.records.extend(worker.records);
        }
        loaded.usage = bench.meter.since(&start).ok();
        loaded.faults = injector.and_then(|thread| thread.join().ok()).unwrap_or_default();
    });
    let left = look_back(bench, &shared, created, &mut loaded);
    let (counter_left, restores) = counter.map(CounterThread::finish).unwrap_or_default();
    loaded.records.extend(restores);
    let left = left + counter_left;
    if left > 0 {
        loaded.notes.push(format!("{left} variables under {} could not be removed in time", shared.folder));
    }
    flush(&shared, params)?;
    Ok(loaded)
}

/// Does a worker's job until the load ends. Returns the paths of the values written.
fn work(role: &Role, worker: &mut Worker, params: &CheckLoad, lock_ttl: Duration) -> BTreeSet<String> {
    match role {
        Role::Writer => return variables::write(worker),
        Role::WriteProbe(_) => return variables::set(worker),
        Role::Reader | Role::ReadProbe(..) => variables::read(worker),
        Role::Holder(nth) => holders::contend(worker, *nth, lock_ttl),
        Role::HealthProbe(port) => health::watch(worker, port),
        Role::Watcher(_) => watchers::watch(worker, params.workers.duration),
    }
    BTreeSet::new()
}

/// Lists the jobs of a run, those of the writers first.
fn roles(bench: &Bench<'_>, params: &CheckLoad) -> Result<Vec<Role>, Failure> {
    let mut roles: Vec<Role> = (0..params.workers.writers).map(|_| Role::Writer).collect();
    roles.extend((0..params.workers.readers).map(|_| Role::Reader));
    roles.extend((0..params.holders).map(Role::Holder));
    let addresses = bench.context.settings.addresses();
    roles.extend(addresses.iter().cycle().take(params.watchers).map(|address| Role::Watcher((*address).to_owned())));
    if params.workers.readers > 0 || params.watchers > 0 || params.health.is_some() {
        for address in addresses {
            roles.extend(Consistency::ALL.map(|consistency| Role::ReadProbe(address.to_owned(), consistency)));
        }
    }
    if let Some(given) = &params.health {
        for port in health::ports(bench.context, given)? {
            roles.extend([Role::WriteProbe(port.server.clone()), Role::HealthProbe(port)]);
        }
    }
    Ok(roles)
}

/// Creates a worker for each job.
fn workers(
    bench: &Bench<'_>,
    params: &CheckLoad,
    roles: Vec<Role>,
    shared: &Arc<Shared>,
) -> Result<Vec<(Role, Worker)>, Failure> {
    let of_load = params.workers.writers + params.workers.readers;
    let load_pace = Pace { pause: params.pause, records_max: LOAD_RECORDS_MAX / of_load.max(1) };
    // The other workers spread their share of the history over the whole run, however long it is.
    let records_max = (OTHER_RECORDS_MAX / roles.len().saturating_sub(of_load).max(1)).max(1);
    let spread = params.workers.duration / u32::try_from(records_max).unwrap_or(u32::MAX);
    let pace = |least: Duration| Pace { pause: least.max(spread).max(params.pause), records_max };
    let at_server = |nth: usize, address: &str, pause: Duration, timeout: Duration| {
        let settings = Settings { address: address.to_owned(), timeout, ..bench.context.settings.clone() };
        let caller = Caller::Plain(Client::new(Settings { waits_for_leader: false, ..settings }));
        Worker { server: address.to_owned(), ..Worker::new(caller, shared, nth, pace(pause)) }
    };
    let timeout = bench.context.settings.timeout;
    let probe = |nth: usize, address: &str, pause: Duration| at_server(nth, address, pause, timeout);
    let worker = |(nth, role): (usize, Role)| {
        let worker = match &role {
            Role::Writer | Role::Reader => Worker::new(caller(bench, params.mode, nth)?, shared, nth, load_pace),
            Role::Holder(_) => Worker::new(caller(bench, params.mode, nth)?, shared, nth, pace(PAUSE)),
            Role::ReadProbe(address, consistency) => Worker { consistency: *consistency, ..probe(nth, address, PAUSE) },
            Role::WriteProbe(address) => probe(nth, address, WRITE_PROBE_PAUSE),
            Role::HealthProbe(port) => probe(nth, &port.server, HEALTH_PAUSE),
            Role::Watcher(address) => at_server(nth, address, WATCH_PAUSE, timeout.saturating_add(2 * watchers::WAIT)),
        };
        if nth < of_load {
            preflight::may_read(&worker)?;
        }
        Ok((role, worker))
    };
    roles.into_iter().enumerate().map(worker).collect()
}

/// Creates the client of the `nth` worker. Consecutive workers start at different servers.
fn caller(bench: &Bench<'_>, mode: CheckMode, nth: usize) -> Result<Caller, Failure> {
    let settings = &bench.context.settings;
    let mut addresses = settings.addresses();
    let first = nth.checked_rem(addresses.len()).unwrap_or(0);
    addresses.rotate_left(first);
    let is_plain = mode == CheckMode::Plain;
    addresses.truncate(if is_plain { 1 } else { usize::MAX });
    let waits_for_leader = !is_plain && settings.waits_for_leader;
    let client = Client::new(Settings { address: addresses.join(","), waits_for_leader, ..settings.clone() });
    Ok(match mode {
        CheckMode::Plain => Caller::Plain(client),
        CheckMode::Library => Caller::Library(client),
        CheckMode::Session => {
            let (region, token) = (bench.context.region.clone(), bench.context.token.clone());
            let name = format!("bench check {nth}");
            Caller::Session(client.session(SessionOptions { name, region, token, ..SessionOptions::default() })?)
        }
    })
}

/// Reads back and deletes all variables on several threads, through any server. Returns the number not deleted.
fn look_back(bench: &Bench<'_>, shared: &Arc<Shared>, created: Created, loaded: &mut LoadResult) -> usize {
    let client = bench.context.client();
    let worker =
        |nth| Worker { is_final: true, ..Worker::new(Caller::Library(client.clone()), shared, nth, UNLIMITED) };
    let (values, locks) = (Vec::from_iter(created.values), Vec::from_iter(created.locks));
    let (mut left, lock_ttl) = (0, loaded.lock_ttl);
    thread::scope(|scope| {
        let chunks = values.chunks(values.len().div_ceil(FINAL_READERS).max(1));
        let reading: Vec<_> = chunks
            .enumerate()
            .map(|(nth, keys)| {
                let mut worker = worker(nth);
                scope.spawn(move || {
                    let is_read = variables::read_back(&mut worker, keys);
                    let left = if is_read { variables::delete(&worker, keys, Duration::ZERO) } else { keys.len() };
                    (left, worker.records)
                })
            })
            .collect();
        left += variables::delete(&worker(FINAL_READERS), &locks, lock_ttl);
        for (some, read) in reading.into_iter().filter_map(|thread| thread.join().ok()) {
            left += some;
            loaded.records.extend(read);
        }
    });
    left
}

fn sink(params: &CheckLoad) -> Result<Option<Mutex<Sink>>, Failure> {
    let Some(path) = &params.history else { return Ok(None) };
    let file = File::create(path).map_err(|error| Failure::in_file(path, error))?;
    Ok(Some(Mutex::new(Sink { out: BufWriter::new(file), failed: None })))
}

fn flush(shared: &Shared, params: &CheckLoad) -> Result<(), Failure> {
    let (Some(sink), Some(path)) = (&shared.sink, &params.history) else { return Ok(()) };
    let mut sink = sink.lock().unwrap_or_else(PoisonError::into_inner);
    let failed = sink.failed.take().map_or_else(|| sink.out.flush(), Err);
    failed.map_err(|error| Failure::Other(format!("{}: {error}", path.display())))
}
