//! Converts between a [`Definition`] and a [`Registration`], its format in a program's call and in the agent's file.

use std::time::Duration;

use crate::base::host::Host;
use crate::base::secret::Token;
use crate::base::service::{
    Check, CheckDefinition, CheckKind, CheckStatus, Definition, HttpOptions, Probe, Program, SavedResult, Source, Trust,
};

use super::{RegisteredCheck, Registration};

/// Stands for the node in a stored alias, since its name may change.
const OWN_NODE: &str = ".";

pub(crate) fn definition_of(registration: &Registration) -> Definition {
    let Registration { id, name, address, extras, port, tags, meta, checks, namespace, token, accessor, .. } =
        registration.clone();
    let has_default_token = registration.has_default_token;
    let maintenance = registration.maintenance.clone().map(|reason| CheckDefinition {
        registrant: registration.maintenance_registrant.clone(),
        ..CheckDefinition::new(CheckKind::Maintenance(reason))
    });
    Definition {
        source: Source::Program(Program { id, extras, meta, token: Token(token), accessor, has_default_token }),
        namespace,
        name,
        address: address.parse().ok(),
        port,
        tags,
        checks: checks.iter().map(check_of).chain(maintenance).collect(),
    }
}

/// Whether a local alias was stored without a record of who registered it.
pub(crate) fn lacks_caller(check: &RegisteredCheck) -> bool {
    matches!(kind_of(check), CheckKind::Alias { .. }) && check.alias_token.is_empty() && !check.alias_is_anonymous
}

pub(crate) fn check_of(check: &RegisteredCheck) -> CheckDefinition {
    let status = match (check.is_passing, check.is_warning) {
        (false, _) => CheckStatus::Critical,
        (true, true) => CheckStatus::Warning,
        (true, false) => CheckStatus::Passing,
    };
    CheckDefinition {
        id: check.id.clone(),
        name: check.name.clone(),
        notes: check.notes.clone(),
        kind: kind_of(check),
        failures_before_warning: check.failures_before_warning,
        remove_after: (check.remove_after_millis > 0).then(|| Duration::from_millis(check.remove_after_millis)),
        saved: SavedResult { status: Some(status), output: check.output.clone(), renewed_at: check.renewed_at },
        registrant: check.registrant.clone(),
        shown_times: [check.shown_interval.clone(), check.shown_timeout.clone()],
        output_bytes_max: check.output_bytes_max,
    }
}

fn kind_of(check: &RegisteredCheck) -> CheckKind {
    let options = || {
        let pairs = check.headers.iter().flat_map(|(name, all)| all.iter().map(move |value| (name, value)));
        Box::new(HttpOptions {
            headers: pairs.map(|(name, value)| (name.clone(), value.clone())).collect(),
            server_name: Host::parse(&check.tls_server_name),
            trust: if check.tls_skip_verify { Trust::Any } else { Trust::System },
            method: check.method.clone(),
            body: check.body.clone(),
            follows_redirects: !check.disables_redirects,
            warns: true,
        })
    };
    let RegisteredCheck { alias_node: node, alias_service: instance, http, grpc, tcp, .. } = check;
    let token = || Some(Token(check.alias_token.clone()));
    let probe = match check.ttl_millis {
        millis @ 1.. => return CheckKind::Ttl(Duration::from_millis(millis)),
        _ if !node.is_empty() && node != OWN_NODE => {
            return CheckKind::RemoteAlias { node: node.clone(), instance: instance.clone(), token: token() };
        }
        _ if !node.is_empty() || !instance.is_empty() => {
            let readable = check.alias_readable.clone();
            return CheckKind::Alias { instance: instance.clone(), token: token(), readable };
        }
        _ if !http.is_empty() => Probe::Http(http.clone(), options()),
        _ if !grpc.is_empty() => Probe::Grpc(grpc.clone(), check.grpc_uses_tls.then(options)),
        _ if !tcp.is_empty() && check.tcp_uses_tls => Probe::Tls(tcp.clone(), options()),
        _ if !tcp.is_empty() => Probe::Tcp(tcp.clone()),
        _ => return CheckKind::Unserved("the stored check is of an unknown kind; register it again".to_owned()),
    };
    let [interval, timeout] = [check.interval_millis, check.timeout_millis].map(Duration::from_millis);
    CheckKind::Probe(Check { probe, interval, timeout, failures: check.failures, successes: check.successes })
}

/// Returns `None` for a configured instance.
pub(crate) fn registration_of(definition: &Definition) -> Option<Registration> {
    let Program { id, extras, meta, token, accessor, has_default_token } = definition.program()?.clone();
    let reason = |check: &CheckDefinition| match &check.kind {
        CheckKind::Maintenance(reason) => Some(reason.clone()),
        _ => None,
    };
    let maintenance = definition.checks.iter().find(|check| check.is_maintenance());
    Some(Registration {
        id,
        name: definition.name.clone(),
        address: definition.address.map(|address| address.to_string()).unwrap_or_default(),
        extras,
        port: definition.port,
        tags: definition.tags.clone(),
        meta,
        checks: definition.checks.iter().filter(|check| !check.is_maintenance()).map(registered_check_of).collect(),
        maintenance: maintenance.and_then(reason),
        maintenance_registrant: maintenance.map(|check| check.registrant.clone()).unwrap_or_default(),
        namespace: definition.namespace.clone(),
        token: token.0,
        accessor,
        has_default_token,
    })
}

pub(crate) fn registered_check_of(definition: &CheckDefinition) -> RegisteredCheck {
    let mut check = RegisteredCheck {
        id: definition.id.clone(),
        name: definition.name.clone(),
        notes: definition.notes.clone(),
        failures_before_warning: definition.failures_before_warning,
        remove_after_millis: definition.remove_after.map_or(0, millis),
        output: definition.saved.output.clone(),
        renewed_at: definition.saved.renewed_at,
        registrant: definition.registrant.clone(),
        shown_interval: definition.shown_times[0].clone(),
        shown_timeout: definition.shown_times[1].clone(),
        output_bytes_max: definition.output_bytes_max,
        ..RegisteredCheck::default()
    };
    check.set_status(definition.saved.status.unwrap_or(CheckStatus::Critical));
    match definition.kind.clone() {
        CheckKind::Probe(probe) => set_probe(&mut check, probe),
        CheckKind::Ttl(ttl) => check.ttl_millis = millis(ttl),
        CheckKind::Alias { instance, token, readable } => {
            let node = if instance.is_empty() { OWN_NODE } else { "" };
            (check.alias_node, check.alias_service, check.alias_readable) = (node.to_owned(), instance, readable);
            token.inspect(|token| check.set_alias_token(&token.0));
        }
        CheckKind::RemoteAlias { node, instance, token } => {
            (check.alias_node, check.alias_service) = (node, instance);
            token.inspect(|token| check.set_alias_token(&token.0));
        }
        // A maintenance is a field of the registration, and no program can register a check that does not run.
        CheckKind::Maintenance(_) | CheckKind::Unserved(_) => {}
    }
    check
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn set_probe(check: &mut RegisteredCheck, Check { probe, interval, timeout, failures, successes }: Check) {
    (check.interval_millis, check.timeout_millis) = (millis(interval), millis(timeout));
    (check.failures, check.successes) = (failures, successes);
    let mut options = None;
    match probe {
        Probe::Tcp(target) => check.tcp = target,
        Probe::Tls(target, given) => (check.tcp, check.tcp_uses_tls, options) = (target, true, Some(given)),
        Probe::Http(url, given) => (check.http, options) = (url, Some(given)),
        Probe::Grpc(target, given) => (check.grpc, check.grpc_uses_tls, options) = (target, given.is_some(), given),
        // No program can register a command, so the format has none.
        Probe::Command(_) => {}
    }
    if let Some(options) = options {
        let HttpOptions { headers, server_name, trust, method, body, follows_redirects, warns: _ } = *options;
        (check.method, check.body, check.disables_redirects) = (method, body, !follows_redirects);
        check.tls_skip_verify = trust == Trust::Any;
        check.tls_server_name = server_name.map(|host| host.to_string()).unwrap_or_default();
        for (name, value) in headers {
            check.headers.entry(name).or_default().push(value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::service::Extras;

    #[test]
    fn a_stored_check_without_a_known_kind_is_not_probed() {
        let stored = serde_json::from_str(r#"{"id": "c", "udp": "a:1", "interval_millis": 1000}"#).unwrap();
        assert!(matches!(check_of(&stored).kind, CheckKind::Unserved(_)));
    }

    #[test]
    fn a_registration_survives_the_conversion() {
        let common = RegisteredCheck { id: "c".into(), name: "n".into(), remove_after_millis: 7, ..Default::default() };
        let probe =
            RegisteredCheck { interval_millis: 2, timeout_millis: 1, failures: 3, successes: 4, ..common.clone() };
        let headers = [("A".to_owned(), vec!["b".to_owned(), "c".to_owned()])].into();
        let (http, tls_server_name) = ("https://u:p@a/?b".to_owned(), "shop".to_owned());
        for check in [
            RegisteredCheck {
                ttl_millis: 5,
                is_passing: true,
                is_warning: true,
                output: "o".into(),
                renewed_at: 9,
                shown_interval: "0s".into(),
                shown_timeout: "1s".into(),
                output_bytes_max: 10,
                registrant: "r".into(),
                ..common.clone()
            },
            RegisteredCheck {
                alias_service: "other".into(),
                alias_token: "t".into(),
                notes: "n".into(),
                ..common.clone()
            },
            RegisteredCheck {
                alias_node: "db1".into(),
                alias_service: "db".into(),
                alias_token: "t".into(),
                ..common.clone()
            },
            RegisteredCheck { alias_service: "other".into(), alias_is_anonymous: true, ..common.clone() },
            RegisteredCheck { alias_node: OWN_NODE.into(), alias_token: "t".into(), ..common },
            RegisteredCheck { tcp: "a:1".into(), tcp_uses_tls: true, tls_skip_verify: true, ..probe.clone() },
            RegisteredCheck { grpc: "a:1/s".into(), grpc_uses_tls: true, tls_skip_verify: true, ..probe.clone() },
            RegisteredCheck { http: http.clone(), method: "PUT".into(), body: "b".into(), ..probe.clone() },
            RegisteredCheck {
                http: http.clone(),
                disables_redirects: true,
                failures_before_warning: 1,
                ..probe.clone()
            },
            RegisteredCheck { tcp: "a:1".into(), is_passing: true, ..probe.clone() },
            RegisteredCheck { http, headers, tls_server_name, tls_skip_verify: true, ..probe },
        ] {
            let [id, name, host, namespace, token, accessor] = ["i", "n", "h", "s", "t", "a"].map(str::to_owned);
            let registration = Registration {
                id,
                name,
                address: "192.0.2.1".into(),
                extras: Extras { host, weights: Some([2, 0]), ..Extras::default() },
                port: 1,
                tags: vec!["x".into()],
                meta: [("k".into(), "v".into())].into(),
                checks: vec![check],
                maintenance: Some("why".into()),
                maintenance_registrant: "m".into(),
                namespace,
                token,
                accessor,
                has_default_token: Some(true),
            };
            assert_eq!(registration_of(&definition_of(&registration)), Some(registration));
        }
    }
}
