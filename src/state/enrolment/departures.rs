//! The enrolments that end by themselves, which are those of ephemeral agents and of expiring profiles, and the last
//! contact with absent agents.

use crate::state::node::NodeStatus;
use crate::state::table::EntryPosition;
use crate::state::{Applied, State};
use crate::wire::body::acl::AclToken;
use crate::wire::entry::enrolment::{Departures, EnrolledRole, Enrolment};
use crate::wire::entry::liveness::Contact;

const SECOND_NANOS: i64 = 1_000_000_000;

impl State {
    /// Whether an enrolment is that of an ephemeral agent, or of such a machine's profile.
    pub(crate) fn is_ephemeral(&self, row: &Enrolment) -> bool {
        // The token that has granted the permissions decides, even after a repair with another.
        let granted_by = self.enrolment_details(&row.id).map(|it| &it.granted_by).filter(|id| !id.is_empty());
        self.join_terms(granted_by.unwrap_or(&row.join_token)).is_some_and(|terms| terms.is_ephemeral)
    }

    /// Returns the time at which a profile ends, if it does.
    pub(crate) fn profile_end(&self, row: &Enrolment) -> Option<i64> {
        self.enrolment_details(&row.id)?.ends
    }

    pub(crate) fn has_profile_ended(&self, row: &Enrolment, now: i64) -> bool {
        self.profile_end(row).is_some_and(|ends| ends <= now)
    }

    /// Returns the last contact that the leader has recorded for an absent agent. The record outlasts the agent's node.
    pub(crate) fn recorded_contact(&self, row: &Enrolment) -> Option<i64> {
        self.enrolment_details(&row.id)?.last_contact
    }

    /// Returns a time after which an agent was not heard. It is `now` for a running agent, and never too early, since
    /// operators revoke agents by it.
    pub(crate) fn last_contact(&self, row: &Enrolment, now: i64) -> i64 {
        let of_node = self.node_of_agent(row).map(|node| match self.agent(&node.id) {
            Some(agent) if agent.contact != Contact::Heard => agent.since / SECOND_NANOS,
            _ if node.status == NodeStatus::Down => node.status_updated_at,
            _ => now,
        });
        // An agent that ran after the end of its certificate would have renewed it.
        let unrecorded = if row.expires == 0 { now } else { row.expires };
        let known = of_node.max(self.recorded_contact(row)).unwrap_or(unrecorded);
        let issuer = self.authorities().filter(|present| present.generation == row.generation);
        let renewed_at = issuer.map_or(0, |present| row.expires - present.lifetime_secs);
        known.max(renewed_at).max(row.enrolled_at).min(row.revoked_at.unwrap_or(now))
    }

    /// Whether an enrolment ends by itself, is revoked, and can have no valid certificate at the time `now`.
    pub(crate) fn may_forget(&self, row: &Enrolment, now: i64) -> bool {
        let Some((revoked_at, present)) = row.revoked_at.zip(self.authorities()) else { return false };
        // Followers issue certificates without a record, and an earlier CA may have given them a longer lifetime.
        let of_replaced = present.all.iter().filter_map(|authority| authority.trusted_until);
        let last_expiry = of_replaced.fold(row.expires.max(revoked_at + present.lifetime_secs), i64::max);
        // The margin is for a server whose clock or state is behind.
        now > last_expiry + present.lifetime_secs / 10 && (self.is_ephemeral(row) || self.profile_end(row).is_some())
    }

    /// Applies `ExpiringProfileEnrol`.
    pub(in crate::state) fn enrol_expiring_profile(
        &mut self,
        at: EntryPosition,
        new: &Enrolment,
        token: &AclToken,
    ) -> Applied {
        let applied = self.enrol(at, new, Some(token));
        // The token is missing if the enrolment was refused, or if its key was enrolled already.
        if let Some(nanos) = self.token(&token.accessor_id).and_then(|token| token.expires_unix_nanos) {
            self.enrolments.edit_details(at.index, &new.id, |details| details.ends = Some(nanos / SECOND_NANOS));
        }
        applied
    }

    /// Applies `EnrolmentsDepart`.
    pub(in crate::state) fn apply_departures(&mut self, at: EntryPosition, departures: &Departures) -> Applied {
        // Neither a revocation nor a removal can be undone when a wrong clock is corrected.
        let now = at.date_unix_nanos.saturating_sub(self.untrusted_step(at.time_unix_nanos)) / SECOND_NANOS;
        for (id, time) in &departures.last_contacts {
            if self.enrolment(id).is_some() {
                self.enrolments
                    .edit_details(at.index, id, |details| details.last_contact = (*time != 0).then_some(*time));
            }
        }
        let mut applied = Applied::default();
        for id in &departures.revoke {
            let is_due = |row: &Enrolment| match row.role {
                EnrolledRole::Agent => self.is_ephemeral(row) && !self.is_running_agent(row),
                EnrolledRole::Profile => self.has_profile_ended(row, now),
                EnrolledRole::Server => false,
            };
            if self.enrolment(id).is_some_and(is_due) {
                applied.absorb(self.revoke_enrolment(at, id));
            }
        }
        for id in &departures.forget {
            if self.enrolment(id).is_some_and(|row| self.may_forget(row, now)) {
                self.enrolments.remove(at.index, id);
            }
        }
        if !departures.forget.is_empty() {
            self.enrolments.remove_unused_terms(at.index);
        }
        applied
    }
}
