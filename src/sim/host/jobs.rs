//! The simulated handler pool. Each job runs after a random delay, against the state published at that time. Its
//! outcome reaches the event loop after another delay, in any order.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::base::id::CallId;
use crate::server::calls::run::run_job;
use crate::server::io::{Job, JobOutcome};
use crate::state::State;

use crate::sim::context::{Event, ProcessEvent, SimContext};
use crate::sim::mutants::fault::Mutant;

/// Number of past states kept for the mutant that reads old ones.
const OLD_ROOTS: usize = 4;

/// Jobs that wait for a thread.
#[derive(Default)]
pub struct Jobs {
    waiting: BTreeMap<u64, Job>,
    next: u64,
    old_roots: VecDeque<Arc<State>>,
    held_back: Option<(CallId, JobOutcome)>,
}

impl Jobs {
    /// Queues a job. If the queue is simulated as full, returns its ID with the outcome `Overloaded`.
    pub fn take(&mut self, ground: &mut SimContext, life: usize, job: Job) -> Option<(CallId, JobOutcome)> {
        if ground.rng.chance(ground.options.pool_full, 100) {
            return Some((job.id, JobOutcome::Overloaded));
        }
        self.next += 1;
        self.waiting.insert(self.next, job);
        let wait = ground.a_while(ground.options.thread_delay);
        ground.after(wait, Event::Process(life, ProcessEvent::RunJob(self.next)));
        None
    }

    /// Returns the number of queued jobs.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Remembers a newly published state.
    pub fn published(&mut self, root: &Arc<State>) {
        self.old_roots.push_back(Arc::clone(root));
        if self.old_roots.len() > OLD_ROOTS {
            self.old_roots.pop_front();
        }
    }

    /// Runs a queued job and schedules the delivery of its outcome.
    pub fn run(&mut self, ground: &mut SimContext, life: usize, key: u64, root: &ArcSwap<State>) {
        let Some(job) = self.waiting.remove(&key) else { return };
        let mut state = root.load_full();
        if ground.fault(Mutant::OldRoot, 30)
            && let Some(old) = self.old_roots.front()
        {
            state = Arc::clone(old);
        }
        let outcome = run_job(&job, &state);
        if ground.fault(Mutant::LoseOutcome, 10) {
            return;
        }
        let (mut id, mut outcome) = (job.id, outcome);
        if matches!(outcome, JobOutcome::Call(_)) && ground.fault(Mutant::SwapOutcomes, 100) {
            match self.held_back.take() {
                None => {
                    self.held_back = Some((id, outcome));
                    return;
                }
                Some((other_id, other)) => {
                    self.tell(ground, life, id, other);
                    (id, outcome) = (other_id, outcome);
                }
            }
        }
        if let JobOutcome::Panicked(text) = &mut outcome {
            ground.wrong(format!("a handler panicked: {text}"));
        }
        self.tell(ground, life, id, outcome);
    }

    fn tell(&mut self, ground: &mut SimContext, life: usize, job: CallId, outcome: JobOutcome) {
        let wait = ground.a_while(ground.options.thread_delay);
        ground.after(wait, Event::Process(life, ProcessEvent::Ran(job, Box::new(outcome))));
    }
}
