//! What the tests of the simulation share: many seeds, the same seed twice, and mutants that must be caught.
//! [`Worlds`] says which worlds.
//!
//! `HOLDFAST_SIM_SEEDS=N` tries N seeds, from `HOLDFAST_SIM_FROM` on when that is set. Every seed that fails is printed;
//! `HOLDFAST_SIM_SEED=N` runs only that one and prints its log. `tests/seeds` tries fresh seeds of every kind of world.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{RefUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::Duration;

use holdfast::internal::sim::{Mutant, Options, Report, World};

use crate::search::until_caught;

/// A mutant that is not caught in so many seeds is not caught.
const MOST_SEEDS: u64 = 1000;

/// Worlds of one kind.
pub struct Worlds {
    /// Seeds of a build, when nothing else is said.
    pub seeds: u64,
    /// The world of a seed.
    pub of: fn(u64) -> Options,
    /// The same with a mutant in it.
    pub with_mutant: fn(u64, Mutant) -> Options,
}

/// What came of many seeds.
#[derive(Default)]
struct Sum {
    seeds: u64,
    time: Duration,
    answered: usize,
    entries: u64,
    documents: usize,
    incarnations: usize,
    reigns: usize,
    stamped: usize,
    sessions: usize,
    unknown: usize,
    hurried: usize,
    lost: usize,
    injected: BTreeMap<&'static str, u64>,
}

impl Sum {
    const fn new() -> Sum {
        Sum {
            seeds: 0,
            time: Duration::ZERO,
            answered: 0,
            entries: 0,
            documents: 0,
            incarnations: 0,
            reigns: 0,
            stamped: 0,
            sessions: 0,
            unknown: 0,
            hurried: 0,
            lost: 0,
            injected: BTreeMap::new(),
        }
    }

    fn add(&mut self, more: &Sum) {
        self.seeds += more.seeds;
        self.time += more.time;
        self.answered += more.answered;
        self.entries += more.entries;
        self.documents += more.documents;
        self.incarnations += more.incarnations;
        self.reigns += more.reigns;
        self.stamped += more.stamped;
        self.sessions += more.sessions;
        self.unknown += more.unknown;
        self.hurried += more.hurried;
        self.lost += more.lost;
        for (kind, count) in &more.injected {
            *self.injected.entry(kind).or_default() += count;
        }
    }

    fn print(&self, what: &str) {
        let hours = self.time.as_secs_f64() / 3600.0;
        let Sum {
            seeds,
            answered,
            entries,
            documents,
            incarnations,
            reigns,
            stamped,
            sessions,
            unknown,
            hurried,
            lost,
            ..
        } = self;
        println!("{what}: seeds {seeds}, virtual hours {hours:.1}, processes {incarnations}, leaderships {reigns}");
        println!("{what}: answered {answered}, entries {entries}, documents {documents}");
        println!(
            "{what}: in {sessions} sessions {stamped} writes answered; of others {unknown} unknown ({hurried} soon), {lost} lost"
        );
        println!("{what}: injected {} in all, {:?}", self.injected.values().sum::<u64>(), self.injected);
    }
}

impl From<Report> for Sum {
    fn from(report: Report) -> Sum {
        let Report { time, answered, entries, documents, incarnations, reigns, injected, .. } = report;
        let Report { stamped, sessions, unknown, hurried, lost, .. } = report;
        let seeds = 1;
        Sum {
            seeds,
            time,
            answered,
            entries,
            documents,
            incarnations,
            reigns,
            stamped,
            sessions,
            unknown,
            hurried,
            lost,
            injected,
        }
    }
}

/// Of all tests of this program that have ended.
static SO_FAR: Mutex<Sum> = Mutex::new(Sum::new());

pub fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

/// Returns the seeds that the environment asks for; by default, the first `default_count`.
pub fn seeds(default_count: u64) -> std::ops::Range<u64> {
    if let Some(seed) = number("HOLDFAST_SIM_SEED") {
        return seed..seed + 1;
    }
    let from = number("HOLDFAST_SIM_FROM").unwrap_or(0);
    from..from + number("HOLDFAST_SIM_SEEDS").unwrap_or(default_count)
}

/// Runs the world of every seed, and hands on the reports of those that pass. Fails at the end if any has failed or
/// panicked.
/// `tests/seeds` reads the lines that this prints.
pub fn try_all(
    seeds: impl Iterator<Item = u64>,
    of: impl Fn(u64) -> Options + RefUnwindSafe,
    run: fn(Options) -> Report,
    mut passed: impl FnMut(Report),
) {
    let (mut tried, mut failed) = (0, Vec::new());
    let keep_log = number("HOLDFAST_SIM_SEED").is_some();
    for seed in seeds {
        tried += 1;
        let outcome = catch_unwind(|| run(Options { keep_log, ..of(seed) }));
        outcome.iter().flat_map(|report| &report.log).for_each(|line| println!("{line}"));
        let violations = match outcome {
            Ok(report) if report.violations.is_empty() => {
                passed(report);
                continue;
            }
            Ok(report) => report.violations.join("\n"),
            Err(_) => "the world panicked".to_owned(),
        };
        println!("\nseed {seed} failed: {violations}");
        failed.push(seed);
    }
    println!("\nseeds tried: {tried}");
    assert!(failed.is_empty(), "these seeds failed (HOLDFAST_SIM_SEED=N shows one again): {failed:?}");
}

/// Runs the seeds of a world that plain `cargo test` has time for: short ones with at most three servers. They lie
/// beyond those of the ignored tests.
pub fn try_few_seeds(count: usize, of: fn(u64) -> Options, run: fn(Options) -> Report) {
    let few = || (MOST_SEEDS..).filter(|seed| of(*seed).servers <= 3).take(count).collect();
    let seeds: Vec<u64> = number("HOLDFAST_SIM_SEED").map_or_else(few, |seed| vec![seed]);
    let of = |seed| Options { busy: Duration::from_secs(12), ..of(seed) };
    let mut answered = 0;
    try_all(seeds.into_iter(), of, run, |report| answered += report.answered);
    assert!(answered > 0, "no call was answered");
}

/// Runs a world to its end.
pub fn run(options: Options) -> Report {
    World::new(options).run()
}

/// Runs a world without its idle end, which is most of a cluster's time.
pub fn run_briefly(options: Options) -> Report {
    World::new(options).run_briefly()
}

impl Worlds {
    /// Every second seed, so that two tests share the work.
    pub fn try_seeds(&self, odd: u64) {
        let mut sum = Sum::default();
        let seeds = seeds(self.seeds).filter(|seed| seed % 2 == odd);
        try_all(seeds, self.of, run, |report| sum.add(&report.into()));
        sum.print("here");
        // The worlds are not empty. A few of them may be, by chance.
        // Worlds with logins have no event streams.
        let has_events = sum.documents > 20 || (self.of)(0).has_logins;
        let is_busy = sum.answered > 500 && sum.entries > 100 && has_events && sum.incarnations > 10 && sum.reigns > 3;
        assert!(is_busy || sum.seeds < 20);
        let mut so_far = SO_FAR.lock().unwrap();
        so_far.add(&sum);
        so_far.print("so far");
    }

    /// The same seed gives the same trace, and each seed another. (R7.3)
    pub fn replay(&self, seeds: u64) {
        let mut hashes = BTreeSet::new();
        for seed in 0..seeds {
            let first = run((self.of)(seed));
            // The log that is kept for people changes nothing.
            let second = run(Options { keep_log: true, ..(self.of)(seed) });
            let key = |report: &Report| (report.hash, report.steps, report.entries);
            assert_eq!(key(&first), key(&second), "seed {seed}");
            hashes.insert(first.hash);
        }
        assert_eq!(hashes.len() as u64, seeds);
    }

    /// Asserts that a mutant is caught, and not before it takes effect. (R7.2)
    #[track_caller]
    pub fn catch(&self, mutant: Mutant) {
        until_caught(&format!("{mutant:?}"), MOST_SEEDS, |seed| {
            let report = run((self.with_mutant)(seed, mutant));
            let shown = report.violations.into_iter().next()?;
            let made = report.faults_done > 0 || !is_counted(mutant);
            assert!(made, "seed {seed} is wrong before the mutant takes effect: {shown}");
            Some(shown)
        });
    }

    /// Asserts that each rule of time catches its mutant. `at` is the kind of process whose stream must be found silent.
    #[track_caller]
    pub fn catch_delays(&self, at: &str) {
        self.catch_with(Mutant::LongHold, 40, &[&["a call has not ended", "cut off"]]);
        self.catch_with(Mutant::WithholdEvents, 40, &[&[&format!("a stream at a {at} is silent")]]);
        self.catch_with(Mutant::WaitOutDrain, 40, &[&["a stop still waits", "LockAcquire"]]);
    }

    /// Asserts that a mutant causes each of `findings` within `limit` seeds. A finding is the parts of one violation.
    #[track_caller]
    pub fn catch_with(&self, mutant: Mutant, limit: u64, findings: &[&[&str]]) {
        let mut reports = BTreeMap::new();
        for (nth, parts) in findings.iter().enumerate() {
            until_caught(&format!("{mutant:?}/{nth}"), limit, |seed| {
                let report = reports.entry(seed).or_insert_with(|| run((self.with_mutant)(seed, mutant)));
                let found =
                    report.violations.iter().find(|violation| parts.iter().all(|part| violation.contains(part)));
                found.filter(|_| report.faults_done > 0).cloned()
            });
        }
    }
}

/// Whether the world counts how often the mutant takes effect; some are there all the time.
fn is_counted(mutant: Mutant) -> bool {
    !matches!(mutant, Mutant::SkewedTimers | Mutant::LateTimeouts | Mutant::ForgetTornTail)
}

/// A test for each mutant, and one that none of a list is left out.
macro_rules! mutants {
    ($worlds:expr, all of $all:expr; $($name:ident: $mutant:ident;)*) => {
        $(
            #[test]
            #[ignore = "needs an optimized build"]
            fn $name() {
                $worlds.catch(Mutant::$mutant);
            }
        )*

        #[test]
        fn every_mutant_has_a_test() {
            assert_eq!([$(Mutant::$mutant),*].as_slice(), $all.as_slice());
        }
    };
}
