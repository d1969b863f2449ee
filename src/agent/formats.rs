//! Converts between a [`Definition`] and a [`Registration`], its format in a program's call and in the agent's file.

use std::time::Duration;

use crate::base::host::Host;
use crate::base::secret::Token;
use crate::base::service::{
    Check, CheckDefinition, CheckKind, CheckStatus, Definition, HttpOptions, Probe, Program, SavedResult, Source, Trust,
};
use crate::wire::body::registration::{RegisteredCheck, Registration};

/// Stands for the node in a stored alias, since its name may change.
pub(super) const OWN_NODE: &str = ".";

pub(super) fn definition_of(registration: &Registration) -> Definition {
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

fn is_remote_alias(check: &RegisteredCheck) -> bool {
    !["", OWN_NODE].contains(&&*check.alias_node)
}

/// Whether a local alias was stored without a record of who registered it.
pub(super) fn lacks_caller(check: &RegisteredCheck) -> bool {
    check.is_alias() && !is_remote_alias(check) && check.alias_token.is_empty() && !check.alias_is_anonymous
}

pub(super) fn check_of(check: &RegisteredCheck) -> CheckDefinition {
    let kind = match check.ttl_millis {
        0 if is_remote_alias(check) => {
            let (node, instance) = (check.alias_node.clone(), check.alias_service.clone());
            CheckKind::RemoteAlias { node, instance, token: Some(Token(check.alias_token.clone())) }
        }
        0 if check.is_alias() => CheckKind::Alias {
            instance: check.alias_service.clone(),
            readable: check.alias_readable.clone(),
            token: Some(Token(check.alias_token.clone())),
        },
        0 => CheckKind::Probe(Check {
            probe: probe_of(check),
            interval: Duration::from_millis(check.interval_millis),
            timeout: Duration::from_millis(check.timeout_millis),
            failures: check.failures,
            successes: check.successes,
        }),
        millis => CheckKind::Ttl(Duration::from_millis(millis)),
    };
    let status = match (check.is_passing, check.is_warning) {
        (false, _) => CheckStatus::Critical,
        (true, true) => CheckStatus::Warning,
        (true, false) => CheckStatus::Passing,
    };
    CheckDefinition {
        id: check.id.clone(),
        name: check.name.clone(),
        notes: check.notes.clone(),
        kind,
        failures_before_warning: check.failures_before_warning,
        remove_after: (check.remove_after_millis > 0).then(|| Duration::from_millis(check.remove_after_millis)),
        saved: SavedResult { status: Some(status), output: check.output.clone(), renewed_at: check.renewed_at },
        registrant: check.registrant.clone(),
    }
}

fn probe_of(check: &RegisteredCheck) -> Probe {
    let options = Box::new(HttpOptions {
        headers: check.header_list(),
        server_name: Host::parse(&check.tls_server_name),
        trust: if check.tls_skip_verify { Trust::Any } else { Trust::System },
        method: check.method.clone(),
        body: check.body.clone(),
        follows_redirects: !check.disables_redirects,
        warns: true,
    });
    match (&*check.http, &*check.grpc) {
        ("", "") if check.tcp_uses_tls => Probe::Tls(check.tcp.clone(), options),
        ("", "") => Probe::Tcp(check.tcp.clone()),
        ("", target) => Probe::Grpc(target.to_owned(), check.grpc_uses_tls.then_some(options)),
        (url, _) => Probe::HttpWith(url.to_owned(), options),
    }
}

/// Returns `None` for a configured instance.
pub(super) fn registration_of(definition: &Definition) -> Option<Registration> {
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

fn registered_check_of(definition: &CheckDefinition) -> RegisteredCheck {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let mut check = RegisteredCheck {
        id: definition.id.clone(),
        name: definition.name.clone(),
        notes: definition.notes.clone(),
        alias_service: definition.alias().unwrap_or_default().to_owned(),
        alias_node: if definition.alias() == Some("") { OWN_NODE.to_owned() } else { String::new() },
        failures_before_warning: definition.failures_before_warning,
        ttl_millis: definition.ttl().map_or(0, millis),
        remove_after_millis: definition.remove_after.map_or(0, millis),
        output: definition.saved.output.clone(),
        renewed_at: definition.saved.renewed_at,
        registrant: definition.registrant.clone(),
        ..RegisteredCheck::default()
    };
    if let CheckKind::RemoteAlias { node, instance, .. } = definition.kind.clone() {
        (check.alias_node, check.alias_service) = (node, instance);
    }
    if let CheckKind::Alias { token: Some(token), .. } | CheckKind::RemoteAlias { token: Some(token), .. } =
        &definition.kind
    {
        check.set_alias_token(&token.0);
    }
    if let CheckKind::Alias { readable, .. } = &definition.kind {
        check.alias_readable.clone_from(readable);
    }
    check.set_status(definition.saved.status.unwrap_or(CheckStatus::Critical));
    let Some(Check { probe, interval, timeout, failures, successes }) = definition.probe().cloned() else {
        return check;
    };
    (check.interval_millis, check.timeout_millis) = (millis(interval), millis(timeout));
    (check.failures, check.successes) = (failures, successes);
    let (target, field, options) = match probe {
        Probe::Tcp(target) => (target, &mut check.tcp, None),
        Probe::Tls(target, options) => {
            check.tcp_uses_tls = true;
            (target, &mut check.tcp, Some(options))
        }
        Probe::Http(url) => (url, &mut check.http, None),
        Probe::HttpWith(url, options) => (url, &mut check.http, Some(options)),
        // No program can register a command, so the format has none.
        Probe::Command(_) => return check,
        Probe::Grpc(target, options) => {
            check.grpc_uses_tls = options.is_some();
            (target, &mut check.grpc, options)
        }
    };
    *field = target;
    if let Some(options) = options {
        let HttpOptions { headers, server_name, trust, method, body, follows_redirects, warns: _ } = *options;
        (check.method, check.body, check.disables_redirects) = (method, body, !follows_redirects);
        check.tls_skip_verify = trust == Trust::Any;
        check.tls_server_name = server_name.map(|host| host.to_string()).unwrap_or_default();
        for (name, value) in headers {
            check.headers.entry(name).or_default().push(value);
        }
    }
    check
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::service::Extras;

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
