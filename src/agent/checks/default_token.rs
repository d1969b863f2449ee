//! Keeps the instances of programs that have sent no token on the agent's present default token.

use std::sync::Arc;

use super::Checks;
use crate::base::secret::Token;
use crate::base::service::{CheckKind, Definition, Program, Source};
use crate::base::time::Instant;

/// Returns the definition with the default token, unless it needs no change. One that was stored without a record of
/// its caller counts as having the default token if the two are equal.
fn with_default(old: &Definition, default: &Token) -> Option<Definition> {
    let program = old.program()?;
    let mut program = match (program.has_default_token, program.token == *default) {
        (Some(false), _) | (Some(true), true) => return None,
        (None, is_same) => Program { has_default_token: Some(is_same), ..program.clone() },
        (Some(true), false) => Program { accessor: String::new(), ..program.clone() },
    };
    let mut checks = old.checks.clone();
    if program.has_default_token == Some(true) {
        let former = Some(std::mem::replace(&mut program.token, default.clone()));
        for check in &mut checks {
            if let CheckKind::Alias { token, .. } | CheckKind::RemoteAlias { token, .. } = &mut check.kind
                && *token == former
            {
                *token = Some(default.clone());
            }
        }
    }
    Some(Definition { source: Source::Program(program), checks, ..old.clone() })
}

impl Checks {
    /// Returns whether a registration has changed.
    pub(in crate::agent) fn follow_default_token(&mut self, now: Instant, default: &Token) -> bool {
        if self.registered().all(|old| with_default(old, default).is_none()) {
            return false;
        }
        let registered =
            self.registered().map(|old| with_default(old, default).map_or_else(|| Arc::clone(old), Arc::new));
        let all = self.configured.iter().cloned().chain(registered).collect();
        self.has_stale_saved = true;
        self.replace(now, all, false);
        true
    }
}
