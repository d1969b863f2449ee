//! Records when a simulated process reports a health condition.

use crate::base::metric::Id;
use crate::sim::context::SimContext;
use crate::sim::mutants::fault::Mutant;

use super::process::Process;

impl Process {
    /// Handles a log line, which may say that the process has lost or found its servers or its leader.
    pub(super) fn note_outage(&mut self, line: &str) {
        let Some((change, rest)) = line.strip_prefix("health condition ").and_then(|it| it.split_once(": name="))
        else {
            return;
        };
        let Some(name) = ["no_servers", "no_leader"].into_iter().find(|name| rest.split(' ').next() == Some(name))
        else {
            return;
        };
        match change {
            "began" => self.outages.insert(name),
            _ => self.outages.remove(name),
        };
    }

    /// Handles a new status line, which accompanies every change of the conditions.
    pub(super) fn note_status(&mut self, cx: &mut SimContext, text: &str) {
        cx.trace.bytes(text.as_bytes());
        text.clone_into(&mut self.status);
        let is_unwell = self.server.metrics().is_some_and(|metrics| metrics.gauge(Id::Health) > 0.0);
        if is_unwell && cx.options.fault == Some(Mutant::HideConditions) {
            cx.faults_done += 1;
            return;
        }
        let Some(incarnation) = cx.history.incarnations.get_mut(self.incarnation) else { return };
        match (is_unwell, incarnation.unwell.last_mut().filter(|(_, to)| to.is_none())) {
            (true, None) => incarnation.unwell.push((cx.now, None)),
            (false, Some((_, to))) => *to = Some(cx.now),
            _ => {}
        }
    }
}
