//! Opens the sandbox of the package's agent for the commands of checks, and closes it again.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::Path;

use crate::cli::Failure;
use crate::console::log_line;

use super::{Machine, Plan, Unit};

const DROP_IN: &str = "/usr/share/holdfast/commands.conf";
/// An administrator's drop-ins come later, and so win.
const LINK: &str = "/etc/systemd/system/holdfast-relay.service.d/10-commands.conf";

impl Machine {
    /// Like [`Machine::fit_sandbox`], for an agent that `join` otherwise leaves alone. Restarts it if it was running.
    pub(in crate::cli::enrolment) fn refit_sandbox(&self) -> Result<bool, Failure> {
        let Some(config) = &self.config else { return Ok(false) };
        let (was_running, has_changed) = (self.is_running(), self.link_drop_in(config.node.allows_commands)?);
        self.unit.filter(|_| was_running && has_changed).map_or(Ok(()), Unit::resume).map(|()| has_changed)
    }

    /// Links the drop-in if the configuration allows commands, and else removes the link. Returns whether that has changed
    /// anything, and then leaves the agent stopped. An administrator's file under the link's name stays.
    pub(in crate::cli::enrolment) fn fit_sandbox(&self, plan: &Plan) -> Result<bool, Failure> {
        let edited = self.config.as_ref().filter(|_| self.is_edited);
        self.link_drop_in(edited.map_or(plan.agent.allows_commands, |config| config.node.allows_commands))
    }

    fn link_drop_in(&self, is_wanted: bool) -> Result<bool, Failure> {
        let link = Path::new(LINK);
        let is_linked = fs::read_link(link).is_ok_and(|target| target == Path::new(DROP_IN));
        let has_work = if is_wanted { link.symlink_metadata().is_err() } else { is_linked };
        let Some(unit) = self.unit.filter(|_| has_work && !self.is_server) else { return Ok(false) };
        unit.stop()?;
        let changed = if is_wanted {
            let folder = link.parent().unwrap_or(link);
            fs::DirBuilder::new().recursive(true).mode(0o755).create(folder).and_then(|()| symlink(DROP_IN, link))
        } else {
            fs::remove_file(link)
        };
        changed.map_err(|error| Failure::in_file(link, error))?;
        log_line(if is_wanted {
            "commands are allowed, so most of the agent's sandbox is lifted; see holdfast-services(7)"
        } else {
            "commands are not allowed, so the agent has its whole sandbox again"
        });
        // A socket unit may have started the agent again, in the old sandbox.
        unit.read_again().and_then(|()| unit.stop()).map(|()| true)
    }
}
