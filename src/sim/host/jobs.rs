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
const OLD_STATES: usize = 4;

/// Jobs that wait for a thread.
#[derive(Default)]
pub(crate) struct Jobs {
    waiting: BTreeMap<u64, Job>,
    next: u64,
    old_states: VecDeque<Arc<State>>,
    held_back: Option<(CallId, JobOutcome)>,
}

impl Jobs {
    /// Queues a job. If the queue is simulated as full, returns its ID with the outcome `Overloaded`.
    pub(crate) fn take(&mut self, cx: &mut SimContext, incarnation: usize, job: Job) -> Option<(CallId, JobOutcome)> {
        if cx.rng.chance(cx.options.pool_full, 100) {
            return Some((job.id, JobOutcome::Overloaded));
        }
        self.next += 1;
        self.waiting.insert(self.next, job);
        let wait = cx.a_while(cx.options.thread_delay);
        cx.after(wait, Event::Process(incarnation, ProcessEvent::RunJob(self.next)));
        None
    }

    /// Returns the number of queued jobs.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Remembers a newly published state.
    pub(crate) fn published(&mut self, current_state: &Arc<State>) {
        self.old_states.push_back(Arc::clone(current_state));
        if self.old_states.len() > OLD_STATES {
            self.old_states.pop_front();
        }
    }

    /// Runs a queued job and schedules the delivery of its outcome.
    pub(crate) fn run(&mut self, cx: &mut SimContext, incarnation: usize, key: u64, current_state: &ArcSwap<State>) {
        let Some(job) = self.waiting.remove(&key) else { return };
        let mut state = current_state.load_full();
        if cx.fault(Mutant::OldState, 30)
            && let Some(old) = self.old_states.front()
        {
            state = Arc::clone(old);
        }
        let outcome = run_job(&job, &state);
        if cx.fault(Mutant::LoseOutcome, 10) {
            return;
        }
        let (mut id, mut outcome) = (job.id, outcome);
        if matches!(outcome, JobOutcome::Call(_)) && cx.fault(Mutant::SwapOutcomes, 100) {
            match self.held_back.take() {
                None => {
                    self.held_back = Some((id, outcome));
                    return;
                }
                Some((other_id, other)) => {
                    self.send_outcome(cx, incarnation, id, other);
                    (id, outcome) = (other_id, outcome);
                }
            }
        }
        if let JobOutcome::Panicked(text) = &mut outcome {
            cx.violation(format!("a handler panicked: {text}"));
        }
        self.send_outcome(cx, incarnation, id, outcome);
    }

    fn send_outcome(&mut self, cx: &mut SimContext, incarnation: usize, job: CallId, outcome: JobOutcome) {
        let wait = cx.a_while(cx.options.thread_delay);
        cx.after(wait, Event::Process(incarnation, ProcessEvent::Ran(job, Box::new(outcome))));
    }
}
