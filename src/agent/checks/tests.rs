//! Tests of the checks, against sites that share one worker.

use std::collections::VecDeque;

use super::*;
use crate::base::rng::Rng;
use crate::base::service::{Check, CheckKind, Probe};

/// Time that the worker needs for a request.
const WORK: Duration = Duration::from_millis(100);

fn sites(count: u16, interval_seconds: u64) -> Vec<Arc<Definition>> {
    sites_with(count, interval_seconds, 1)
}

fn sites_with(count: u16, interval_seconds: u64, successes: u32) -> Vec<Arc<Definition>> {
    let (interval, timeout) = (Duration::from_secs(interval_seconds), Duration::from_secs(1));
    let check = Check { probe: Probe::Tcp("a:1".into()), interval, timeout, failures: 1, successes };
    let checks = vec![CheckDefinition::new(CheckKind::Probe(check))];
    (1..=count).map(|port| Arc::new(Definition { port, checks: checks.clone(), ..Definition::default() })).collect()
}

#[derive(Default)]
struct Rig {
    checks: Checks,
    now: Instant,
    /// The end and the ticket of each request that the worker has.
    queue: VecDeque<(Instant, u64)>,
    /// The results, which repeat. An empty text passes.
    results: Vec<&'static str>,
    longest_queue: usize,
    changes: usize,
}

impl Rig {
    fn new(services: &[Arc<Definition>]) -> Rig {
        let mut rig = Rig { results: vec![""], ..Rig::default() };
        rig.checks.configure(rig.now, services.to_vec(), &[]);
        rig
    }

    fn run(&mut self, seconds: u64) {
        let (end, mut rng) = (self.now + Duration::from_secs(seconds), Rng::from_seed(1));
        while let Some(at) = self.queue.iter().map(|(at, _)| *at).chain(self.checks.due()).min().filter(|at| *at < end)
        {
            self.now = self.now.max(at);
            let mut step = Step { now: self.now, wall: WallTime::default(), rng: &mut rng, actions: Vec::new() };
            self.changes += usize::from(self.checks.on_due(&mut step));
            if let Some((_, ticket)) = self.queue.pop_front_if(|(at, _)| *at <= self.now) {
                let reason = self.results[ticket as usize % self.results.len()];
                let result = (if reason.is_empty() { CheckStatus::Passing } else { CheckStatus::Critical }, reason);
                self.changes += usize::from(self.checks.on_probed(&mut step, ticket, result));
            }
            for action in step.actions {
                if let Action::Io(NodeOutput::Probe { ticket, .. }) = action {
                    self.queue.push_back((self.queue.back().map_or(self.now, |(at, _)| *at) + WORK, ticket));
                }
            }
            self.longest_queue = self.longest_queue.max(self.queue.len());
        }
        self.now = end;
    }

    fn passing(&self) -> usize {
        self.checks.instances().iter().filter(|one| one.checks[0].status == Some(CheckStatus::Passing)).count()
    }
}

#[test]
fn many_checks_stay_spread_across_reloads_and_stalls() {
    for before in [0, 1, 40, 79] {
        let mut rig = Rig::new(&sites(before, 10));
        rig.run(13);
        rig.checks.configure(rig.now, sites(80, 10), &[]);
        rig.run(11);
        assert_eq!(rig.passing(), 80);
        for stall in [3, 47] {
            rig.now += Duration::from_secs(stall);
            rig.checks.absorb_stall(rig.now);
            let earlier = rig.checks.last_ticket;
            rig.run(30);
            assert!((239..=241).contains(&(rig.checks.last_ticket - earlier)), "{before} {stall}");
        }
        assert!(rig.longest_queue <= 3 && rig.changes == 80, "{before}: {} {}", rig.longest_queue, rig.changes);
    }
}

#[test]
fn first_results_do_not_wait_for_a_long_interval() {
    for (count, seconds) in [(5, 1), (20, 10)] {
        let mut rig = Rig::new(&sites(count, 3600));
        rig.run(seconds);
        assert_eq!(rig.passing(), usize::from(count));
        rig.longest_queue = 0;
        rig.run(8000);
        assert_eq!(rig.longest_queue, 1);
    }
}

#[test]
fn a_command_that_does_not_end_is_critical_and_gets_no_second_run() {
    let (interval, timeout) = (Duration::from_secs(1), Duration::from_secs(1));
    let check = Check { probe: Probe::Command(vec!["stat".into()]), interval, timeout, failures: 3, successes: 1 };
    let mut state = CheckState::new(Instant::ZERO, CheckDefinition::new(CheckKind::Probe(check)));
    let (mut rng, mut last_ticket) = (Rng::from_seed(1), 0);
    let mut step = Step { now: Instant::ZERO, wall: WallTime::default(), rng: &mut rng, actions: Vec::new() };
    for turn in 0..20 {
        step.now = state.due().unwrap();
        state.on_due(&mut step, &mut last_ticket);
        if turn == 10 {
            state.recheck(step.now);
        }
    }
    assert!(last_ticket == 1 && state.is_critical() && state.record(Shown::Last).output.contains("cannot be killed"));
    assert!(state.ticket() == Some(1) && !state.on_probed(&mut step, (CheckStatus::Critical, "timed out")));
    state.on_due(&mut step, &mut last_ticket);
    assert!(state.on_probed(&mut step, (CheckStatus::Passing, "fine")) && last_ticket == 2);
    assert_eq!([Shown::Published, Shown::Last, Shown::Private].map(|it| state.record(it).output), ["", "", "fine"]);
}

#[test]
fn the_probe_of_a_changed_check_is_cancelled() {
    let (mut checks, mut rng) = (Rig::new(&sites(2, 10)).checks, Rng::from_seed(1));
    let mut step = Step { now: Instant::ZERO, wall: WallTime::default(), rng: &mut rng, actions: Vec::new() };
    checks.on_due(&mut step);
    checks.on_probed(&mut step, 1, (CheckStatus::Passing, ""));
    checks.configure(step.now, sites(2, 20), &[]);
    checks.on_due(&mut step);
    let cancelled =
        |action: &Action| if let Action::Io(NodeOutput::CancelProbe(it)) = action { Some(*it) } else { None };
    assert_eq!(Vec::from_iter(step.actions.iter().filter_map(cancelled)), [2]);
}

#[test]
fn a_changed_command_waits_for_its_earlier_run() {
    let with = |seconds| {
        let (interval, timeout) = (Duration::from_secs(seconds), Duration::from_secs(1));
        let check = Check { probe: Probe::Command(vec!["stat".into()]), interval, timeout, failures: 1, successes: 1 };
        [CheckDefinition::new(CheckKind::Probe(check))]
    };
    let (mut checks, mut rng) = (Checks::default(), Rng::from_seed(1));
    let mut step = Step { now: Instant::ZERO, wall: WallTime::default(), rng: &mut rng, actions: Vec::new() };
    for seconds in 1..=3 {
        checks.configure(step.now, Vec::new(), &with(seconds));
        for _ in 0..5 {
            step.now = step.now.max(checks.due().unwrap());
            checks.on_due(&mut step);
        }
    }
    assert!(checks.last_ticket == 1 && checks.of_node[0].is_critical());
    assert!(step.actions.iter().any(|action| matches!(action, Action::Io(NodeOutput::CancelProbe(1)))));
    assert!(!checks.on_probed(&mut step, 1, (CheckStatus::Passing, "")), "the result is not that of this definition");
    checks.on_due(&mut step);
    assert_eq!(checks.last_ticket, 2);
}

#[test]
fn only_consecutive_successes_list() {
    let mut rig = Rig::new(&sites_with(1, 1, 3));
    for (result, probes, passing) in [("", 2, 0), ("refused", 1, 0), ("", 2, 0), ("", 1, 1)] {
        rig.results = vec![result];
        rig.run(probes);
        assert_eq!(rig.passing(), passing);
    }
}

#[test]
fn a_changing_output_is_published_at_most_once_a_minute() {
    let mut rig = Rig::new(&sites(1, 1));
    for (results, seconds, changes) in [
        (vec!["refused"], 5, 1..=1),
        (vec!["status 503"], 1, 1..=1),
        (vec!["status 500", "status 502"], 3600, 59..=60),
        (vec!["refused"], 600, 1..=2),
        (vec!["status 503"], 1, 1..=1),
    ] {
        (rig.results, rig.changes) = (results, 0);
        rig.run(seconds);
        assert!(changes.contains(&rig.changes), "{:?}: {}", rig.results, rig.changes);
        assert!(rig.results.contains(&rig.checks.instances()[0].checks[0].record(Shown::Published).output));
    }
}

#[test]
fn failures_below_the_threshold_warn_and_a_warning_counts_as_a_success() {
    use CheckStatus::{Critical, Passing, Warning};
    let (interval, timeout) = (Duration::from_secs(1), Duration::from_secs(1));
    let check = Check { probe: Probe::Tcp("a:1".into()), interval, timeout, failures: 3, successes: 2 };
    let definition = CheckDefinition { failures_before_warning: 2, ..CheckDefinition::new(CheckKind::Probe(check)) };
    let (mut state, mut rng) = (CheckState::new(Instant::ZERO, definition), Rng::from_seed(1));
    let mut step = Step { now: Instant::ZERO, wall: WallTime::default(), rng: &mut rng, actions: Vec::new() };
    let statuses = [Passing, Passing, Critical, Critical, Critical, Warning, Warning, Passing, Warning].map(|result| {
        state.on_probed(&mut step, (result, ""));
        state.status.map_or('-', |status| ['p', 'w', 'c'][status as usize])
    });
    assert_eq!(String::from_iter(statuses), "-ppwccwpw");
}
