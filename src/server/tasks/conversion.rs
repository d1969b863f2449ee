//! The leader task that converts the stored secrets to digests. Every new cluster begins with that.

use log::Level;

use crate::consensus::Resolution;
use crate::wire::entry::Command;

use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// The progress of the conversion.
#[derive(Debug, Default)]
pub(in crate::server) struct SecretConversion {
    /// Whether the conversion has been proposed and is not resolved yet. Writes with secrets wait meanwhile.
    pub(in crate::server) is_in_flight: bool,
    /// Keeps the state like that of an early release.
    #[cfg(test)]
    pub(in crate::server) is_off: bool,
}

impl SecretConversion {
    /// Proposes the conversion if it is due. A proposal that fails is repeated after the next entry.
    pub(super) fn check(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        #[cfg(test)]
        if self.is_off {
            return;
        }
        if at.leads() && !at.state.stores_digests() && !std::mem::replace(&mut self.is_in_flight, true) {
            actions.push_back(TaskAction::Propose(Command::SecretsConvert, WritePurpose::Conversion));
        }
    }

    pub(super) fn on_settled(&mut self, resolution: &Resolution, actions: &mut TaskActions) {
        self.is_in_flight = false;
        if matches!(resolution, Resolution::Applied { .. }) {
            let text = "secrets are stored as digests from now on";
            actions.push_back(TaskAction::Log(Level::Info, text.to_owned()));
        }
    }
}
