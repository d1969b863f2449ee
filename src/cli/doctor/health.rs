//! Reports the health conditions of the server that runs on this host.

use crate::wire::body::health::HealthCondition;
use crate::wire::body::query::GenericRequest;
use crate::wire::methods::{self};

use super::InspectedServer;
use super::finding::Finding;
use super::ports::own_rpc;

/// Asks the server for its conditions. Finds nothing if none answers, which the check of the ports reports.
pub(super) fn check(server: &InspectedServer) -> Vec<Finding> {
    let Ok(client) = server.client(&own_rpc(server), &server.config.region) else { return Vec::new() };
    let reply = client.invoke(methods::HoldfastHealth, &GenericRequest::default());
    if server.config.relay.is_some() && reply.as_ref().is_ok_and(|reply| reply.conditions.is_empty()) {
        return vec![Finding::ok("conditions", "the relay reports none")];
    }
    reply.map(|reply| check_conditions(&reply.conditions)).unwrap_or_default()
}

fn check_conditions(conditions: &[HealthCondition]) -> Vec<Finding> {
    if conditions.is_empty() {
        return vec![Finding::ok("conditions", "the server reports none")];
    }
    let finding = |one: &HealthCondition| match one.is_unavailable() {
        true => Finding::fail(&one.name, &one.cause, &one.remedy),
        false if one.is_notice() => Finding::ok(&one.name, format!("{}; {}", one.cause, one.remedy)),
        false => Finding::warn(&one.name, &one.cause, &one.remedy),
    };
    conditions.iter().map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::super::finding::Verdict;
    use super::*;

    #[test]
    fn an_unavailable_server_fails_and_a_degraded_one_warns() {
        let of = |severity: &str| HealthCondition { severity: severity.to_owned(), ..HealthCondition::default() };
        let verdicts =
            |all: &[HealthCondition]| check_conditions(all).iter().map(|one| one.verdict).collect::<Vec<_>>();
        assert_eq!(verdicts(&[]), [Verdict::Ok]);
        assert_eq!(verdicts(&[of("unavailable"), of("degraded")]), [Verdict::Fail, Verdict::Warn]);
    }
}
