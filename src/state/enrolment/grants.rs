//! The permissions of machines. They belong to a profile with a key of its own, which the agent never sees.
//!
//! **Invariants:** only the secret of a join token gets a machine's profile, never the agent's key alone. An agent has
//! at most one such profile in force, and a revoked agent has none.

use crate::state::table::EntryPosition;
use crate::state::{Applied, State, refused};
use crate::wire::body::acl::{AclPolicy, AclRoleLink, AclToken};
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment, Grant, JoinTerms, JoinTokenRecord};

use super::{JoinTokenStatus, seconds};

const NEEDS_GRANTING_TOKEN: &str =
    "run \"holdfast join\" there with a token from \"holdfast join-token --agent --policy\"";

/// Returns the accessor for the ACL token of a machine's profile: the enrolment's ID in the form of a UUID. The token
/// thus leads to its machine without an index.
pub(crate) fn machine_accessor(id: &str) -> String {
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|digits| id.get(digits).unwrap_or_default()).join("-")
}

impl State {
    /// Returns the profile of the machine whose agent has this enrolment, if one is in force.
    pub(crate) fn machine_profile(&self, agent_id: &str) -> Option<&Enrolment> {
        self.enrolment(&self.enrolment_details(agent_id)?.profile).filter(|row| row.revoked_at.is_none())
    }

    /// Returns the name of the machine whose profile has the ACL token with this accessor.
    pub(crate) fn machine_of_token(&self, accessor_id: &str) -> Option<&str> {
        self.all_join_terms().next()?;
        let row = self.enrolment(&accessor_id.replace('-', ""))?;
        (row.is_machine_profile() && row.accessor_id == accessor_id).then_some(&row.name)
    }

    /// Applies `JoinTokenAddWithTerms`.
    pub(in crate::state) fn add_join_token_with_terms(
        &mut self,
        at: EntryPosition,
        token: &JoinTokenRecord,
        policy: Option<&AclPolicy>,
        terms: &JoinTerms,
    ) -> Applied {
        let applied = self.add_join_token(at, token, policy);
        if !applied.result.is_refusal() {
            self.enrolments.put_terms(at.index, terms.clone());
            self.enrolments.remove_unused_terms(at.index);
        }
        applied
    }

    /// Checks that a join token gives the `new` profile to an agent's machine at the time `now`. Returns the agent, and
    /// the permissions of the profile.
    ///
    /// # Errors
    /// The reason why the profile is refused, with the remedy.
    pub(crate) fn check_machine_profile(&self, new: &Enrolment, now: i64) -> Result<(&Enrolment, Grant), String> {
        let agent = self.enrolment_in_force(&new.machine_id)?;
        if agent.role != EnrolledRole::Agent {
            return Err("only the machine of an agent gets a profile from a join token".to_owned());
        }
        // One use of a token covers the agent and the first profile of its machine, if that follows soon.
        let is_same_use = agent.join_token == new.join_token
            && agent.is_recent(now)
            && self.enrolment_details(&agent.id).is_none_or(|details| details.granted_by != new.join_token);
        let status = self.enrolments.join_tokens.row(&new.join_token).map(|token| {
            let uses = if is_same_use { 0 } else { token.uses };
            JoinTokenStatus::of(&JoinTokenRecord { uses, ..JoinTokenRecord::clone(token) }, now)
        });
        JoinTokenStatus::refusal(status).map_or(Ok(()), Err)?;
        let grant = self.join_terms(&new.join_token).and_then(|terms| terms.grant.clone());
        let mut grant = grant.ok_or("the join token grants no permissions")?;
        self.check_enrolment_count()?;
        // A repeated join gives neither what an administrator has taken from this machine, nor more than the token.
        let former = self.machine_profile(&agent.id).filter(|former| former.join_token == new.join_token);
        if let Some(held) = former.and_then(|former| self.grant_of(former)) {
            grant = grant.within(&held);
        }
        Ok((agent, grant))
    }

    /// Returns the policies and roles of an enrolment's ACL token, if that exists.
    pub(crate) fn grant_of(&self, row: &Enrolment) -> Option<Grant> {
        let token = &self.token(&row.accessor_id)?.body;
        let roles = token.roles.iter().flatten().map(|link| link.id.clone()).collect();
        Some(Grant { policies: token.policies.clone().unwrap_or_default(), roles })
    }

    /// Returns a client token like `token` that has exactly these permissions.
    fn with_grant(&self, token: &AclToken, grant: &Grant) -> AclToken {
        let roles = grant.roles.iter().filter_map(|id| self.role(id));
        let roles = roles.map(|role| AclRoleLink { id: role.id.clone(), name: role.name.clone() }).collect();
        AclToken {
            kind: "client".to_owned(),
            policies: Some(grant.policies.clone()),
            roles: Some(roles),
            ..token.clone()
        }
    }

    /// Applies `MachineProfileEnrol`. A repetition changes nothing. The agent counts among the join token's from now on.
    pub(in crate::state) fn enrol_machine_profile(
        &mut self,
        at: EntryPosition,
        new: &Enrolment,
        token: &AclToken,
    ) -> Applied {
        if self.enrolment(&new.id).is_some() {
            return self.enrolment_in_force(&new.id).map_or_else(refused, |_| Applied::default());
        }
        let (agent, token) = match self.check_machine_profile(new, seconds(at)) {
            Ok((agent, grant)) => (agent.clone(), self.with_grant(token, &grant)),
            Err(why) => return refused(why),
        };
        let mut applied = self.acl.upsert_tokens(at, &[token]);
        if applied.result.is_refusal() {
            return applied;
        }
        if let Some(former) = self.machine_profile(&agent.id).cloned() {
            applied.absorb(self.end_enrolment(at, &former));
        }
        self.enrolments.put(at.index, Enrolment { enrolled_at: seconds(at), ..new.clone() });
        self.enrolments.edit_details(at.index, &agent.id, |details| {
            (details.profile, details.granted_by) = (new.id.clone(), new.join_token.clone());
        });
        if agent.join_token != new.join_token {
            self.count_use(at, &new.join_token);
            self.enrolments.put(at.index, Enrolment { join_token: new.join_token.clone(), ..agent });
        }
        applied
    }

    /// Returns the ACL tokens of the machines that a `MachinesGrant` changes.
    ///
    /// # Errors
    /// The join token gives no profiles, or one of the agents' machines has none.
    pub(crate) fn granted_tokens(&self, join_token: &str, agents: &[String]) -> Result<Vec<&AclToken>, String> {
        let token_of = |profile: &Enrolment| self.token(&profile.accessor_id).map(|token| &token.body);
        let mut tokens = Vec::new();
        for id in agents {
            let name = &self.enrolment(id).ok_or("there is no enrolment with this ID")?.name;
            let token = self.machine_profile(id).and_then(token_of);
            tokens.push(token.ok_or_else(|| format!("the machine {name} has no profile; {NEEDS_GRANTING_TOKEN}"))?);
        }
        if !join_token.is_empty() {
            if self.join_terms(join_token).is_none_or(|terms| terms.grant.is_none()) {
                return Err(format!("the machines of this join token have no profiles; {NEEDS_GRANTING_TOKEN}"));
            }
            let profiles = self.enrolments().filter(|row| row.is_machine_profile() && row.join_token == join_token);
            tokens.extend(profiles.filter(|row| row.revoked_at.is_none()).filter_map(token_of));
        }
        Ok(tokens)
    }

    /// Applies `MachinesGrant`.
    pub(in crate::state) fn grant_machines(
        &mut self,
        at: EntryPosition,
        join_token: &str,
        agents: &[String],
        grant: &Grant,
    ) -> Applied {
        let changed = |token: &AclToken| Some(self.with_grant(token, grant)).filter(|new| new != token);
        let tokens: Vec<AclToken> = match self.granted_tokens(join_token, agents) {
            Ok(tokens) => tokens.into_iter().filter_map(changed).collect(),
            Err(why) => return refused(why),
        };
        if let Some(terms) = self.join_terms(join_token).cloned() {
            self.enrolments.put_terms(at.index, JoinTerms { grant: Some(grant.clone()), ..terms });
        }
        self.enrolments.rows.touch(at.index);
        self.acl.upsert_tokens(at, &tokens)
    }
}
