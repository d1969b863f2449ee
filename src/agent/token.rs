//! Replaces the service token after a reload, unless the servers refuse the new one.
//!
//! A publication carries both tokens and the servers choose, so that no instance is unlisted for a trial.

use log::Level;

use crate::base::health::Condition;
use crate::base::secret::Token;

use super::step::Step;
use super::token_trial::TokenTrial;

const KEPT: &str = "the servers refuse the new token of node.token_file, so the previous one stays in use";

/// The tokens of a node's publications. An empty one stands for none.
#[derive(Debug, Default)]
pub(super) struct ServiceToken {
    /// `None` before the first publication.
    in_use: Option<Token>,
    /// The configured token as of the last publication, if it differs.
    trial: TokenTrial<()>,
}

impl ServiceToken {
    /// Returns the token in use and the new one, if any, for a publication that is sent now.
    pub(super) fn offer(&mut self, configured: Option<&Token>) -> (String, Option<String>) {
        let configured = configured.cloned().unwrap_or_default();
        let in_use = self.in_use.get_or_insert_with(|| configured.clone());
        if self.trial.candidate().is_none_or(|(new, _)| *new != configured) {
            self.trial.begin(configured, in_use);
        }
        (in_use.0.clone(), self.trial.candidate().map(|(new, ())| new.0.clone()))
    }

    /// Handles the servers' verdict on the new token: the reason for its refusal, or an empty text.
    pub(super) fn on_verdict(&mut self, step: &mut Step<'_>, verdict: Option<&str>) {
        let Some(reason) = verdict.filter(|_| self.trial.candidate().is_some()) else { return };
        if reason.is_empty() {
            step.log(Level::Info, "the new token of node.token_file is in use".to_owned());
            self.in_use = self.trial.accept().map(|(token, ())| token);
        } else if self.trial.refuse(reason) {
            step.log(Level::Error, format!("{KEPT}: reason={reason:?}"));
        }
    }

    /// Returns the condition while the servers refuse the new token.
    pub(super) fn fault(&self) -> Option<Condition> {
        let remedy = "see the log for their reason; correct the file and reload before the relay restarts";
        self.trial.fault("node_token_refused", KEPT, remedy)
    }
}
