//! Final checks of the logins: each has made one token at most, and exactly the one that it has returned.

use std::collections::BTreeMap;

use crate::wire::class::{Class, without_prefixes};

use super::clients::logins::LoginRequest;
use super::history::{Outcome, Reply, Request};
use super::world::World;

impl World {
    /// Adds a description of each violation to `left`.
    pub(super) fn check_logins(&mut self, left: &mut Vec<String>) {
        let cx = &self.cx;
        // A restore of everything brings back and removes tokens.
        if !cx.options.has_logins || !cx.history.restores_of_all.is_empty() {
            return;
        }
        let state = cx.oracle.replay_to(cx.oracle.last());
        let mut tokens: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for token in state.consul_acl().tokens().map(|token| &token.body).filter(|it| !it.auth_method.is_empty()) {
            tokens.entry(&token.subject).or_default().push(&token.accessor_id);
        }
        let requests = cx.history.operations.iter().filter_map(|operation| match &operation.request {
            Request::Login(request) => Some((request, &operation.outcome)),
            _ => None,
        });
        let logouts: BTreeMap<u64, &Outcome> = (requests.clone())
            .filter_map(
                |(it, end)| if let LoginRequest::Logout { nonce, .. } = it { Some((*nonce, end)) } else { None },
            )
            .collect();
        let mut successes = 0;
        for (request, outcome) in requests {
            let LoginRequest::Login { nonce, is_forged, .. } = request else { continue };
            let found = tokens.get(&*nonce.to_string()).map_or(&[][..], Vec::as_slice);
            let is_right = match (outcome, logouts.get(nonce)) {
                (Outcome::Done(_), _) if *is_forged => false,
                (Outcome::Done(Reply::Secret(secret)), None) => {
                    successes += 1;
                    state.token_by_secret(secret).is_some_and(|token| found == [&token.body.accessor_id])
                }
                (Outcome::Done(Reply::Secret(_)), Some(Outcome::Done(_))) => found.is_empty(),
                (Outcome::Done(Reply::Fine), _) => false,
                (Outcome::Refused(text), _) if Class::of_text(without_prefixes(text)) == Class::Refused => {
                    found.is_empty() && (*is_forged || !text.contains("does not accept"))
                }
                _ => found.len() <= usize::from(!is_forged),
            };
            if !is_right {
                left.push(format!("{request:?} has ended with {outcome:?}, and has {} tokens", found.len()));
            }
        }
        if successes == 0 && cx.options.nemeses == 0 && cx.options.drill.is_none() {
            left.push("no login has succeeded".to_owned());
        }
    }
}
