//! Checks that no deleted token or auth method returns through a restore, unless the operator has asked for all.

use std::collections::BTreeSet;

use crate::sim::oracle::Oracle;
use crate::state::State;

use super::Case;

pub(super) fn check(case: &Case<'_>, oracle: &Oracle, violations: &mut Vec<String>) {
    if case.steps.iter().all(|step| step.restored.is_none()) {
        return;
    }
    let (mut before, mut revoked) = (BTreeSet::new(), BTreeSet::new());
    for (state, step) in oracle.states().zip(case.steps) {
        let after = credentials(&state);
        if step.restored.as_ref().is_some_and(|(saved, _)| !case.history.restores_of_all.contains(saved)) {
            let returned = after.intersection(&revoked);
            violations.extend(returned.map(|name| format!("the restore at {} has revived the {name}", step.index)));
        }
        revoked.extend(before);
        revoked.retain(|name| !after.contains(name));
        before = after;
    }
}

fn credentials(state: &State) -> BTreeSet<String> {
    let tokens = state.tokens_from("").chain(state.consul_acl().views_from(""));
    let methods = state.consul_acl().methods().map(|method| format!("auth method {}", method.name));
    tokens.map(|token| format!("token {}", token.body.accessor_id)).chain(methods).collect()
}
