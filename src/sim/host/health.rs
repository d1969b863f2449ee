//! Records when a simulated process reports a health condition.

use crate::base::metric::Id;
use crate::sim::context::SimContext;
use crate::sim::mutants::fault::Mutant;

use super::process::Process;

impl Process {
    /// Handles a new status line, which accompanies every change of the conditions.
    pub(super) fn note_status(&mut self, cx: &mut SimContext, text: &str) {
        cx.trace.bytes(text.as_bytes());
        text.clone_into(&mut self.status);
        let is_unwell = self.server.metrics().is_some_and(|metrics| metrics.gauge(Id::Health) > 0.0);
        if is_unwell && cx.options.fault == Some(Mutant::HideConditions) {
            cx.faults_done += 1;
            return;
        }
        let Some(life) = cx.history.lives.get_mut(self.life) else { return };
        match (is_unwell, life.unwell.last_mut().filter(|(_, to)| to.is_none())) {
            (true, None) => life.unwell.push((cx.now, None)),
            (false, Some((_, to))) => *to = Some(cx.now),
            _ => {}
        }
    }
}
