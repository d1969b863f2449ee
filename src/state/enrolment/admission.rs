//! The rules for new enrolments, and for what a certificate of an enrolment may be used as.

use std::sync::Arc;

use crate::base::words::words;
use crate::state::node::{Node, NodeStatus};
use crate::state::table::EntryPosition;
use crate::state::{Applied, State, refused};
use crate::wire::body::acl::AclToken;
use crate::wire::class::NOT_ENROLLED;
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment, JoinTokenRecord};

use super::seconds;

/// Number of enrolments in force from which agents are refused. Twice as many rows, revoked ones included, do the same.
const ENROLMENTS_MAX: usize = 200_000;
/// The end of the common name of an enrolment's certificates.
const NAME_SUFFIX: &str = ".holdfast";

const NEW_TOKEN: &str = "get a new one from \"holdfast join-token\" on a server";

/// Returns the common name of an enrolment's certificates. It has no text that the holder has chosen.
pub(crate) fn common_name(row: &Enrolment) -> String {
    format!("{}.{}{NAME_SUFFIX}", row.id, row.role.word())
}

words! {
    /// Whether a join token can be used, or why not.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) enum JoinTokenStatus {
        Valid = "valid",
        Used = "used",
        Expired = "expired",
        Revoked = "revoked",
    }
    pub(crate) fn word;
}

impl JoinTokenStatus {
    pub(crate) fn of(token: &JoinTokenRecord, now: i64) -> JoinTokenStatus {
        if token.uses > 0 && !token.is_reusable {
            JoinTokenStatus::Used
        } else if token.is_revoked {
            JoinTokenStatus::Revoked
        } else if now >= token.expires {
            JoinTokenStatus::Expired
        } else {
            JoinTokenStatus::Valid
        }
    }

    /// Returns the error for the user of a token with this status; `None` stands for an unknown token.
    pub(crate) fn refusal(status: Option<JoinTokenStatus>) -> Option<String> {
        let fault = match status {
            Some(JoinTokenStatus::Valid) => return None,
            Some(JoinTokenStatus::Used) => "has been used, and is good for one machine only",
            Some(JoinTokenStatus::Expired) => "has expired",
            Some(JoinTokenStatus::Revoked) => "has been revoked",
            None => "is unknown to this cluster",
        };
        Some(format!("the join token {fault}; {NEW_TOKEN}"))
    }
}

impl State {
    /// Returns the enrolment with this ID, if it may have a certificate.
    ///
    /// # Errors
    /// The enrolment is unknown or revoked.
    pub(crate) fn enrolment_in_force(&self, id: &str) -> Result<&Enrolment, String> {
        match self.enrolment(id) {
            Some(row) if row.revoked_at.is_none() => Ok(row),
            Some(_) => Err(format!("{NOT_ENROLLED}: the enrolment of this key has been revoked")),
            None => Err(format!("{NOT_ENROLLED}: the cluster does not know this key")),
        }
    }

    /// Returns the enrolment that a certificate was issued to, given its names. The common name is the first.
    pub(crate) fn enrolment_named(&self, names: &[String]) -> Option<&Enrolment> {
        self.enrolment(names.first()?.strip_suffix(NAME_SUFFIX)?.split_once('.')?.0)
    }

    /// Whether an enrolment is in force, and is that of an agent whose node is not down. Log commands depend on this, so it
    /// must not change. All else asks [`State::runs_agent`].
    pub(crate) fn is_running_agent(&self, row: &Enrolment) -> bool {
        let is_up = || self.node(&row.machine_id).is_some_and(|node| node.status != NodeStatus::Down);
        row.role == EnrolledRole::Agent && row.revoked_at.is_none() && is_up()
    }

    /// Returns the node of an agent's enrolment. Earlier versions let a node without an agent take its ID.
    pub(crate) fn node_of_agent(&self, row: &Enrolment) -> Option<&Arc<Node>> {
        self.node(&row.machine_id).filter(|node| !node.is_agentless())
    }

    /// Whether an enrolment is in force, and is that of an agent whose own node is not down.
    pub(crate) fn runs_agent(&self, row: &Enrolment) -> bool {
        self.is_running_agent(row) && self.node_of_agent(row).is_some()
    }

    /// Whether an enrolment is that of a revoked agent whose node exists, as it does after an older snapshot is restored.
    pub(crate) fn has_revoked_node(&self, row: &Enrolment) -> bool {
        row.role == EnrolledRole::Agent && row.revoked_at.is_some() && self.node(&row.machine_id).is_some()
    }

    /// Checks that the holder of a certificate may register a node with this ID and name. Only agents are limited.
    ///
    /// # Errors
    /// The certificate is bound to another node, or the name is that of another agent or of a live node.
    pub(crate) fn check_node_binding(&self, names: &[String], node_id: &str, name: &str) -> Result<(), String> {
        let role = names.first().and_then(|first| first.strip_suffix(NAME_SUFFIX)?.split_once('.'));
        let Some((id, _)) = role.filter(|(_, role)| *role == EnrolledRole::Agent.word()) else { return Ok(()) };
        let row = self.enrolment_in_force(id)?;
        if row.machine_id != node_id {
            return Err(format!(
                "the certificate is bound to node {}; if this machine is a copy of that one, run \"holdfast join\" with \
                 a join token and another --name",
                row.machine_id
            ));
        }
        if self.node(node_id).is_some_and(|node| *node.name == *name) {
            return Ok(());
        }
        self.check_node_name(row, name)
    }

    /// Checks that the join token with this ID can be used at the time `now`. An empty ID stands for a profile's none.
    fn check_join_token(&self, id: &str, now: i64) -> Result<(), String> {
        let status = self.enrolments.join_tokens.row(id).map(|token| JoinTokenStatus::of(token, now));
        JoinTokenStatus::refusal(status).filter(|_| !id.is_empty()).map_or(Ok(()), Err)
    }

    /// Checks the join token, the number of enrolments and an agent's claim to its node, for a key that is not enrolled.
    ///
    /// # Errors
    /// The reason why it is refused, with the remedy.
    pub(crate) fn check_new_key(&self, new: &Enrolment, now: i64) -> Result<(), String> {
        self.check_join_token(&new.join_token, now)?;
        if new.role != EnrolledRole::Agent {
            return Ok(());
        }
        self.check_enrolment_count()?;
        let is_held = self.node(&new.machine_id).is_some_and(|node| *node.secret_id != *new.node_digest);
        let former = self.agent_of(&new.machine_id).filter(|row| row.revoked_at.is_none());
        if is_held || former.is_some_and(|row| row.node_digest != new.node_digest) {
            return Err(format!("the node ID {} belongs to another machine", new.machine_id));
        }
        Ok(())
    }

    pub(super) fn check_enrolment_count(&self) -> Result<(), String> {
        let (rows, in_force) =
            (self.enrolments.rows.len(), || self.enrolments().filter(|row| row.revoked_at.is_none()));
        if rows >= 2 * ENROLMENTS_MAX || (rows >= ENROLMENTS_MAX && in_force().count() >= ENROLMENTS_MAX) {
            return Err("the cluster has too many enrolments; revoke those of machines that are gone".to_owned());
        }
        Ok(())
    }

    /// Returns the enrolment that is bound to a node. There is at most one.
    pub(crate) fn agent_of(&self, node_id: &str) -> Option<&Enrolment> {
        self.enrolments().find(|row| row.role == EnrolledRole::Agent && row.machine_id == node_id)
    }

    /// Returns the enrolment that a new server of this name replaces.
    pub(crate) fn server_enrolled_as(&self, name: &str) -> Option<&Enrolment> {
        self.enrolments().find(|row| row.role == EnrolledRole::Server && row.revoked_at.is_none() && row.name == name)
    }

    /// Applies `EnrolReplacing`. A repetition changes nothing.
    pub(in crate::state) fn enrol_replacing(
        &mut self,
        at: EntryPosition,
        new: &Enrolment,
        token: Option<&AclToken>,
        replaces: &[String],
    ) -> Applied {
        if self.enrolment(&new.id).is_some() {
            return self.enrolment_in_force(&new.id).map_or_else(refused, |_| Applied::default());
        }
        if let Err(why) = self.check_new_key(new, seconds(at)) {
            return refused(why);
        }
        if !self.predecessors(new).into_iter().map(|row| &row.id).eq(replaces) {
            return refused("another machine has taken or left this name meanwhile");
        }
        self.admit(at, new, token, replaces)
    }

    /// Stores a new enrolment and its ACL token. Ends the enrolments in `replaces`, and the former one of its node.
    pub(super) fn admit(
        &mut self,
        at: EntryPosition,
        new: &Enrolment,
        token: Option<&AclToken>,
        replaces: &[String],
    ) -> Applied {
        let mut applied = self.acl.upsert_tokens(at, token.map_or(&[], std::slice::from_ref));
        if applied.result.is_refusal() {
            return applied;
        }
        let same_node = self.agent_of(&new.machine_id).filter(|row| row.has_node_of(new));
        let namesakes = replaces.iter().filter_map(|id| self.enrolment(id)).filter(|row| !row.has_node_of(new));
        for former in same_node.into_iter().chain(namesakes).cloned().collect::<Vec<_>>() {
            let ended = if former.role == EnrolledRole::Server || former.has_node_of(new) {
                self.end_enrolment(at, &Enrolment { machine_id: String::new(), ..former })
            } else {
                self.revoke_enrolment(at, &former.id)
            };
            applied.absorb(ended);
        }
        self.count_use(at, &new.join_token);
        self.enrolments.put(at.index, Enrolment { enrolled_at: seconds(at), ..new.clone() });
        applied
    }

    pub(super) fn count_use(&mut self, at: EntryPosition, join_token: &str) {
        if let Some(used) = self.enrolments.join_tokens.row(join_token).map(Arc::as_ref) {
            self.enrolments.put_join_token(at.index, JoinTokenRecord { uses: used.uses + 1, ..used.clone() });
        }
    }

    /// Applies `EnrolmentTokenReplace`.
    pub(in crate::state) fn replace_enrolment_token(
        &mut self,
        at: EntryPosition,
        id: &str,
        join_token: &str,
        token: &AclToken,
    ) -> Applied {
        let row = match self.check_join_token(join_token, seconds(at)).and_then(|()| self.enrolment_in_force(id)) {
            Ok(row) => row.clone(),
            Err(why) => return refused(why),
        };
        // The old token goes first, since a repeated call brings the same secret again.
        let mut applied = self.acl.delete_tokens(at, std::slice::from_ref(&row.accessor_id), |_| true);
        self.drop_copies_of_token(&row.accessor_id);
        let written = self.acl.upsert_tokens(at, std::slice::from_ref(token));
        applied.absorb(written);
        self.count_use(at, join_token);
        let (accessor_id, join_token) = (token.accessor_id.clone(), join_token.to_owned());
        self.enrolments.put(at.index, Enrolment { accessor_id, join_token, ..row });
        applied
    }
}
