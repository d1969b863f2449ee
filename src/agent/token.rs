//! Replaces the service token after a reload, unless the servers refuse the new one.
//!
//! A publication carries both tokens and the servers choose, so that no instance is unlisted for a trial. Older
//! servers see only one token, so with them the new one is tried in a publication of its own.

use log::Level;

use crate::base::health::Condition;
use crate::base::secret::Token;
use crate::wire::body::node_agent::AgentPublicationReply;

use super::step::Step;

const KEPT: &str = "the servers refuse the new token of node.token_file, so the previous one stays in use";

/// The tokens of a node's publications. An empty one stands for none.
#[derive(Debug, Default)]
pub(super) struct ServiceToken {
    /// `None` before the first publication.
    in_use: Option<Token>,
    /// The configured token as of the last publication, if it differs.
    new: Option<Token>,
    /// The reason why the servers refuse the new token.
    refusal: Option<String>,
    /// Whether the next reply is that of older servers to the new token.
    is_on_trial: bool,
    /// The positions of the instances that they refused with the token in use, before the last trial.
    refused_before: Vec<u64>,
}

impl ServiceToken {
    /// Returns the token in use and the new one, if any, for a publication that is sent now.
    pub(super) fn offer(&mut self, configured: Option<&Token>) -> (String, Option<String>) {
        let configured = configured.cloned().unwrap_or_default();
        let in_use = self.in_use.get_or_insert_with(|| configured.clone());
        let new = (configured != *in_use).then_some(configured);
        if new != self.new {
            (self.new, self.refusal, self.is_on_trial) = (new, None, false);
        }
        let first = self.new.as_ref().filter(|_| self.is_on_trial).unwrap_or(in_use);
        (first.0.clone(), self.new.as_ref().map(|new| new.0.clone()))
    }

    /// Handles the servers' verdict. Returns whether the set must be published again at once.
    pub(super) fn on_reply(&mut self, step: &mut Step<'_>, reply: &AgentPublicationReply) -> bool {
        let (refused, was_on_trial) = (&reply.reply.refused, std::mem::take(&mut self.is_on_trial));
        let lost = refused.iter().find(|one| !self.refused_before.contains(&one.position));
        let reason = match reply.token_refusal.as_deref() {
            _ if self.new.is_none() => return false,
            _ if was_on_trial => lost.map(|one| one.reason.as_str()),
            Some(verdict) => Some(verdict).filter(|reason| !reason.is_empty()),
            // A trial that fails removes instances for a moment, so it is repeated only if the old token loses some.
            None => {
                self.is_on_trial = self.refusal.is_none() || lost.is_some();
                self.refused_before = refused.iter().map(|one| one.position).collect();
                return self.is_on_trial;
            }
        };
        let Some(reason) = reason else {
            step.log(Level::Info, "the new token of node.token_file is in use".to_owned());
            (self.in_use, self.refusal) = (self.new.take(), None);
            return false;
        };
        if self.refusal.replace(reason.to_owned()).as_deref() != Some(reason) {
            step.log(Level::Error, format!("{KEPT}: reason={reason:?}"));
        }
        was_on_trial
    }

    /// Returns the condition while the servers refuse the new token.
    pub(super) fn fault(&self) -> Option<Condition> {
        let remedy = "see the log for their reason; correct the file and reload before the relay restarts";
        self.refusal.as_ref().map(|_| Condition::degraded("node_token_refused", KEPT, remedy))
    }
}
