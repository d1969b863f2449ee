//! The result of a probe.

use crate::server::io::NodeInput;

/// The result of a probe. The texts are the check's output, and contain no secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    Warned(String),
    Failed(String),
}

impl Verdict {
    /// Returns the input that reports this result to the agent.
    pub(super) fn into_input(self, ticket: u64) -> NodeInput {
        match self {
            Verdict::Passed => NodeInput::Probed { ticket, result: Ok(()) },
            Verdict::Warned(output) => NodeInput::Warned { ticket, output },
            Verdict::Failed(output) => NodeInput::Probed { ticket, result: Err(output) },
        }
    }
}
