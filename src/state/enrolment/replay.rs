//! The rules of `Enrol`, which only earlier releases propose. They must not change.

use crate::state::table::EntryPosition;
use crate::state::{Applied, State, refused};
use crate::wire::body::acl::AclToken;
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment};

use super::names::name_is_taken;
use super::seconds;

impl State {
    /// Applies `Enrol`. A repetition changes nothing. A new key replaces the one that an agent's node, or a server of
    /// that name, had before.
    pub(in crate::state) fn enrol(&mut self, at: EntryPosition, new: &Enrolment, token: Option<&AclToken>) -> Applied {
        if self.enrolment(&new.id).is_some() {
            return self.enrolment_in_force(&new.id).map_or_else(refused, |_| Applied::default());
        }
        let now = seconds(at);
        if let Err(why) = self.check_new_key(new, now).and_then(|()| self.check_plain_enrolment(new, now)) {
            return refused(why);
        }
        let namesake = self.server_enrolled_as(&new.name).filter(|_| new.role == EnrolledRole::Server);
        self.admit(at, new, token, namesake.map(|row| row.id.clone()).as_slice())
    }

    /// Checks the rules that `Enrol` has for the name and the node of an agent.
    ///
    /// # Errors
    /// The reason why it is refused, with the remedy.
    fn check_plain_enrolment(&self, new: &Enrolment, now: i64) -> Result<(), String> {
        if new.role != EnrolledRole::Agent {
            return Ok(());
        }
        if let Some(former) = self.agent_of(&new.machine_id).filter(|row| self.is_running_agent(row)) {
            return Err(former.node_in_use());
        }
        let is_starting = |row: &Enrolment| {
            row.role == EnrolledRole::Agent
                && row.revoked_at.is_none()
                && row.name.eq_ignore_ascii_case(&new.name)
                && row.machine_id != new.machine_id
                && row.is_recent(now)
                && self.node(&row.machine_id).is_none()
        };
        if self.enrolments().any(is_starting) {
            return Err(name_is_taken(&new.name));
        }
        self.check_name_is_free(&new.name, true, |id| id == new.machine_id)
    }
}
