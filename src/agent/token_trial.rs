//! The trial of a reloaded token, which replaces the one in use only when it has passed a test.
//!
//! A typing error in a token's file would otherwise stop a machine that has been working. The owner runs the test.

use crate::base::health::Condition;
use crate::base::secret::Token;

/// The token on trial, if any, with the state `T` of its test.
#[derive(Debug, Default)]
pub(crate) struct TokenTrial<T> {
    candidate: Option<(Token, T)>,
    /// The reason why the servers refuse the candidate.
    refusal: Option<String>,
}

impl<T: Default> TokenTrial<T> {
    /// Begins the trial of a configured token, unless it is in use. Returns the test of the trial that this ends.
    pub(crate) fn begin(&mut self, configured: Token, in_use: &Token) -> Option<T> {
        let ended = self.candidate.take().map(|(_, test)| test);
        (self.candidate, self.refusal) = ((configured != *in_use).then(|| (configured, T::default())), None);
        ended
    }

    pub(crate) fn candidate(&self) -> Option<(&Token, &T)> {
        self.candidate.as_ref().map(|(token, test)| (token, test))
    }

    pub(crate) fn candidate_mut(&mut self) -> Option<(&Token, &mut T)> {
        self.candidate.as_mut().map(|(token, test)| (&*token, test))
    }

    /// Ends the trial, and returns the token that is now in use.
    pub(crate) fn accept(&mut self) -> Option<(Token, T)> {
        self.refusal = None;
        self.candidate.take()
    }

    /// Notes that the candidate has failed its test, which it may still pass later. Returns whether the reason is new.
    pub(crate) fn refuse(&mut self, reason: &str) -> bool {
        self.refusal.replace(reason.to_owned()).as_deref() != Some(reason)
    }

    pub(crate) fn is_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// Returns the condition while the candidate is refused.
    pub(crate) fn fault(&self, name: &'static str, cause: &str, remedy: &str) -> Option<Condition> {
        self.is_refused().then(|| Condition::degraded(name, cause, remedy))
    }
}
