//! Replaces the service token after a reload, unless the servers refuse the new one.
//!
//! A publication carries both tokens and the servers choose, so that no instance is unlisted for a trial. Older
//! servers see only one token, so with them the new one is tried in a publication of its own.

use log::Level;

use crate::base::health::Condition;
use crate::base::secret::Token;
use crate::wire::body::node_agent::AgentPublicationReply;

use super::step::Step;
use super::token_trial::TokenTrial;

const KEPT: &str = "the servers refuse the new token of node.token_file, so the previous one stays in use";

/// The tokens of a node's publications. An empty one stands for none.
#[derive(Debug, Default)]
pub(super) struct ServiceToken {
    /// `None` before the first publication.
    in_use: Option<Token>,
    /// The configured token as of the last publication, if it differs.
    trial: TokenTrial<Test>,
}

/// The state of a trial with older servers.
#[derive(Debug, Default)]
struct Test {
    /// Whether the next reply is theirs to the new token.
    is_running: bool,
    /// The positions of the instances that they refused with the token in use, before the last trial.
    refused_before: Vec<u64>,
}

impl ServiceToken {
    /// Returns the token in use and the new one, if any, for a publication that is sent now.
    pub(super) fn offer(&mut self, configured: Option<&Token>) -> (String, Option<String>) {
        let configured = configured.cloned().unwrap_or_default();
        let in_use = self.in_use.get_or_insert_with(|| configured.clone());
        if self.trial.candidate().is_none_or(|(new, _)| *new != configured) {
            self.trial.begin(configured, in_use);
        }
        let new = self.trial.candidate();
        let first = new.filter(|(_, test)| test.is_running).map_or(&*in_use, |(new, _)| new);
        (first.0.clone(), new.map(|(new, _)| new.0.clone()))
    }

    /// Handles the servers' verdict. Returns whether the set must be published again at once.
    pub(super) fn on_reply(&mut self, step: &mut Step<'_>, reply: &AgentPublicationReply) -> bool {
        let is_refused = self.trial.is_refused();
        let Some((_, test)) = self.trial.candidate_mut() else { return false };
        let (refused, was_running) = (&reply.reply.refused, std::mem::take(&mut test.is_running));
        let lost = refused.iter().find(|one| !test.refused_before.contains(&one.position));
        let reason = match reply.token_refusal.as_deref() {
            _ if was_running => lost.map(|one| one.reason.as_str()),
            Some(verdict) => Some(verdict).filter(|reason| !reason.is_empty()),
            // A trial that fails removes instances for a moment, so it is repeated only if the old token loses some.
            None => {
                test.is_running = !is_refused || lost.is_some();
                test.refused_before = refused.iter().map(|one| one.position).collect();
                return test.is_running;
            }
        };
        let Some(reason) = reason else {
            step.log(Level::Info, "the new token of node.token_file is in use".to_owned());
            self.in_use = self.trial.accept().map(|(token, _)| token);
            return false;
        };
        if self.trial.refuse(reason) {
            step.log(Level::Error, format!("{KEPT}: reason={reason:?}"));
        }
        was_running
    }

    /// Returns the condition while the servers refuse the new token.
    pub(super) fn fault(&self) -> Option<Condition> {
        let remedy = "see the log for their reason; correct the file and reload before the relay restarts";
        self.trial.fault("node_token_refused", KEPT, remedy)
    }
}
