//! The administrators' profiles that are made for a server. They are stored on its disk, and so end with its enrolment.
//!
//! No log command depends on these rules. The leader revokes each such profile with an entry of its own.

use crate::state::State;
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment};

/// The start of the name of a server's profile. The server's name follows.
pub(crate) const ADMINISTRATOR_PREFIX: &str = "admin@";

impl State {
    /// Returns the server for which a profile was made.
    pub(crate) fn server_of_profile(&self, row: &Enrolment) -> Option<&Enrolment> {
        if row.role != EnrolledRole::Profile || row.is_machine_profile() {
            return None;
        }
        if !row.machine_id.is_empty() {
            return self.enrolment(&row.machine_id).filter(|server| server.role == EnrolledRole::Server);
        }
        // Up to version 0.1.4, only the name says so. Such a profile has neither policies nor an end.
        let name = row.name.strip_prefix(ADMINISTRATOR_PREFIX)?;
        if self.profile_end(row).is_some() || self.token(&row.accessor_id).is_some_and(|token| !token.is_management()) {
            return None;
        }
        let namesakes = self.enrolments().filter(|server| server.role == EnrolledRole::Server && server.name == name);
        let earlier = namesakes.filter(|server| server.enrolled_at <= row.enrolled_at);
        earlier.max_by_key(|server| (server.enrolled_at, server.revoked_at.is_none()))
    }

    /// Returns the profiles in force that end with these enrolments. It is cheap unless one of them is a server's.
    pub(crate) fn profiles_of_servers(&self, ids: &[String]) -> Vec<&Enrolment> {
        if !ids.iter().filter_map(|id| self.enrolment(id)).any(|row| row.role == EnrolledRole::Server) {
            return Vec::new();
        }
        let in_force = self.enrolments().filter(|row| row.revoked_at.is_none());
        in_force.filter(|row| self.server_of_profile(row).is_some_and(|server| ids.contains(&server.id))).collect()
    }

    /// Whether a profile is in force although the enrolment of its server has ended.
    pub(crate) fn has_outlived_server(&self, row: &Enrolment) -> bool {
        row.revoked_at.is_none() && self.server_of_profile(row).is_some_and(|server| server.revoked_at.is_some())
    }
}
