//! Applies the last entry of a large restore on another thread. It takes time in proportion to the state, in which
//! the replica must go on sending heartbeats and renewing its lease. Later entries wait.

use super::Applier;
use crate::base::id::{Index, Term};
use crate::consensus::{Input, Output};
use crate::state::{Applied, State};
use crate::wire::entry::{Command, Entry};

/// Size from which a restore is finished in the background.
pub(in crate::consensus) const LARGE_RESTORE_BYTES: u64 = 4 * 1024 * 1024;

/// A committed entry, and the state to apply it to.
#[derive(Clone, Debug)]
pub struct SlowEntry {
    state: State,
    term: Term,
    entry: Entry,
}

/// The state after a [`SlowEntry`], and the entry's effects.
#[derive(Clone, Debug)]
pub struct SlowResult {
    state: State,
    applied: Applied,
}

impl SlowEntry {
    /// Applies the entry, and returns the answer for the replica.
    pub fn apply(&self) -> Input {
        let mut state = self.state.clone();
        let applied = state.apply(Index(state.index().0 + 1), self.term, &self.entry);
        Input::Applied(Box::new(SlowResult { state, applied }))
    }
}

/// The progress of the next entry in the background.
pub(super) enum Background {
    Running,
    Done(Box<SlowResult>),
}

impl Applier {
    /// Whether a restore is under way whose last entry will be slow.
    pub(crate) fn has_large_restore(&self) -> bool {
        self.state.restore_bytes() >= LARGE_RESTORE_BYTES
    }

    /// Whether the encoded entry would end a large restore.
    pub(crate) fn is_slow(&self, data: &[u8]) -> bool {
        self.slow_entry(data).is_some()
    }

    fn slow_entry(&self, data: &[u8]) -> Option<Entry> {
        let entry = self.has_large_restore().then(|| Entry::decode(data).ok())??;
        matches!(
            entry.command,
            Command::RestoreEnd(_)
                | Command::RestoreFinish { .. }
                | Command::RestoreOwn { .. }
                | Command::RestoreKeepingAcls { .. }
                | Command::RestoreScoped { .. }
        )
        .then_some(entry)
    }

    /// Returns whether the next entry must wait for [`Input::Applied`], and adds the request to `outputs` once.
    pub(crate) fn defers(&mut self, term: Term, data: &[u8], outputs: &mut impl Extend<Output>) -> bool {
        if self.background.is_none()
            && let Some(entry) = self.slow_entry(data)
        {
            self.background = Some(Background::Running);
            outputs.extend([Output::Apply(Box::new(SlowEntry { state: self.state.clone(), term, entry }))]);
        }
        matches!(self.background, Some(Background::Running))
    }

    /// Keeps a result for [`Applier::apply`], unless the state has moved on meanwhile.
    pub(crate) fn on_applied(&mut self, result: Box<SlowResult>) {
        if self.background.is_some() && result.state.index().0 == self.index().0 + 1 {
            self.background = Some(Background::Done(result));
        }
    }

    /// Advances the state by the next entry.
    pub(super) fn advance_state(&mut self, index: Index, term: Term, entry: &Entry) -> Applied {
        let Some(Background::Done(result)) = self.background.take() else {
            return self.state.apply(index, term, entry);
        };
        self.state = result.state;
        result.applied
    }
}
