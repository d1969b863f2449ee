//! The leader task that converts the stored secrets to digests, as soon as every member supports that.

use log::Level;

use crate::consensus::Resolution;
use crate::wire::entry::Command;

use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// The progress of the conversion.
#[derive(Debug, Default)]
pub(in crate::server) struct SecretConversion {
    /// Whether the conversion has been proposed and is not resolved yet. Writes with secrets wait meanwhile.
    pub(in crate::server) is_in_flight: bool,
    has_logged_wait: bool,
}

impl SecretConversion {
    /// Proposes the conversion if it is due. A proposal that fails is repeated after the next entry.
    pub(super) fn check(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        match at.conversion.as_ref().filter(|_| at.leads()) {
            Some(Ok(())) if !std::mem::replace(&mut self.is_in_flight, true) => {
                actions.push_back(TaskAction::Propose(Command::SecretsConvert, WritePurpose::Conversion));
            }
            Some(Err(why))
                if at.state.has_readable_secrets() && !std::mem::replace(&mut self.has_logged_wait, true) =>
            {
                let text = format!("secrets stay readable in snapshots and in the log: {why}");
                actions.push_back(TaskAction::Log(Level::Info, text));
            }
            _ => {}
        }
    }

    pub(super) fn on_settled(&mut self, resolution: &Resolution, actions: &mut TaskActions) {
        self.is_in_flight = false;
        if matches!(resolution, Resolution::Applied { .. }) {
            let text = "secrets are stored as digests from now on: servers of 0.1.0 cannot join this cluster";
            actions.push_back(TaskAction::Log(Level::Info, text.to_owned()));
        }
    }
}
