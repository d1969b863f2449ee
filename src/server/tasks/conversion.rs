//! The leader task that converts the stored secrets to digests. Every new cluster begins with that. The task
//! also protects the URLs that earlier versions have stored with their secrets.

use log::Level;

use crate::consensus::Resolution;
use crate::wire::entry::Command;

use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// The progress of the conversion.
#[derive(Debug, Default)]
pub(in crate::server) struct SecretConversion {
    /// Whether the conversion has been proposed and is not resolved yet. Writes with secrets wait meanwhile.
    pub(in crate::server) is_in_flight: bool,
    /// Whether the protection of URLs has been proposed and is not resolved yet.
    is_protecting: bool,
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
        if !at.leads() || self.is_in_flight || self.is_protecting {
            return;
        }
        if !at.state.stores_digests() {
            self.is_in_flight = true;
            actions.push_back(TaskAction::Propose(Command::SecretsConvert, WritePurpose::Conversion));
        } else if at.state.has_readable_urls() {
            self.is_protecting = true;
            actions.push_back(TaskAction::Propose(Command::ConsulUrlsProtect, WritePurpose::Conversion));
        }
    }

    pub(super) fn on_settled(&mut self, resolution: &Resolution, actions: &mut TaskActions) {
        let text = match self.is_protecting {
            true => {
                "the secrets in the URLs of auth methods are encrypted from now on; older snapshots still show them"
            }
            false => "secrets are stored as digests from now on",
        };
        (self.is_in_flight, self.is_protecting) = (false, false);
        if matches!(resolution, Resolution::Applied { .. }) {
            actions.push_back(TaskAction::Log(Level::Info, text.to_owned()));
        }
    }
}
