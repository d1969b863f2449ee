//! Converts between a [`Definition`] and a [`Registration`], its format in a program's call and in the agent's file.

use std::time::Duration;

use crate::base::host::Host;
use crate::base::secret::Token;
use crate::base::service::{
    Check, CheckDefinition, CheckKind, CheckStatus, Definition, HttpOptions, Probe, Program, SavedResult, Source, Trust,
};
use crate::wire::body::registration::{RegisteredCheck, Registration};

pub(super) fn definition_of(registration: &Registration) -> Definition {
    let Registration { id, name, address, host, port, tags, meta, check, maintenance, namespace, token, accessor } =
        registration.clone();
    let maintenance = maintenance.map(CheckKind::Maintenance).map(CheckDefinition::new);
    Definition {
        source: Source::Program(Program { id, host, meta, token: Token(token), accessor }),
        namespace,
        name,
        address: address.parse().ok(),
        port,
        tags,
        checks: check.as_ref().map(check_of).into_iter().chain(maintenance).collect(),
    }
}

pub(super) fn check_of(check: &RegisteredCheck) -> CheckDefinition {
    let kind = match check.ttl_millis {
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
        kind,
        remove_after: (check.remove_after_millis > 0).then(|| Duration::from_millis(check.remove_after_millis)),
        saved: SavedResult { status: Some(status), output: check.output.clone(), renewed_at: check.renewed_at },
    }
}

fn probe_of(check: &RegisteredCheck) -> Probe {
    if check.http.is_empty() {
        return Probe::Tcp(check.tcp.clone());
    }
    let trust = if check.tls_skip_verify { Trust::Any } else { Trust::System };
    let options = HttpOptions {
        headers: check.header_list(),
        server_name: Host::parse(&check.tls_server_name),
        trust,
        ..HttpOptions::default()
    };
    Probe::HttpWith(check.http.clone(), Box::new(options))
}

/// Returns `None` for a configured instance. A registered one has at most one check beside a maintenance.
pub(super) fn registration_of(definition: &Definition) -> Option<Registration> {
    let Program { id, host, meta, token, accessor } = definition.program()?.clone();
    let reason = |check: &CheckDefinition| match &check.kind {
        CheckKind::Maintenance(reason) => Some(reason.clone()),
        _ => None,
    };
    Some(Registration {
        id,
        name: definition.name.clone(),
        address: definition.address.map(|address| address.to_string()).unwrap_or_default(),
        host,
        port: definition.port,
        tags: definition.tags.clone(),
        meta,
        check: definition.checks.iter().find(|check| !check.is_maintenance()).map(registered_check_of),
        maintenance: definition.checks.iter().find_map(reason),
        namespace: definition.namespace.clone(),
        token: token.0,
        accessor,
    })
}

fn registered_check_of(definition: &CheckDefinition) -> RegisteredCheck {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let mut check = RegisteredCheck {
        id: definition.id.clone(),
        name: definition.name.clone(),
        ttl_millis: definition.ttl().map_or(0, millis),
        remove_after_millis: definition.remove_after.map_or(0, millis),
        output: definition.saved.output.clone(),
        renewed_at: definition.saved.renewed_at,
        ..RegisteredCheck::default()
    };
    check.set_status(definition.saved.status.unwrap_or(CheckStatus::Critical));
    let Some(Check { probe, interval, timeout, failures, successes }) = definition.probe().cloned() else {
        return check;
    };
    (check.interval_millis, check.timeout_millis) = (millis(interval), millis(timeout));
    (check.failures, check.successes) = (failures, successes);
    match probe {
        Probe::Tcp(target) | Probe::Grpc(target, _) => check.tcp = target,
        Probe::Http(url) => check.http = url,
        Probe::HttpWith(url, options) => {
            (check.http, check.tls_skip_verify) = (url, options.trust == Trust::Any);
            check.tls_server_name = options.server_name.map(|host| host.to_string()).unwrap_or_default();
            for (name, value) in options.headers {
                check.headers.entry(name).or_default().push(value);
            }
        }
    }
    check
}

#[cfg(test)]
mod tests {
    use super::*;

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
                ..common
            },
            RegisteredCheck { tcp: "a:1".into(), is_passing: true, ..probe.clone() },
            RegisteredCheck { http, headers, tls_server_name, tls_skip_verify: true, ..probe },
        ] {
            let [id, name, host, namespace, token, accessor] = ["i", "n", "h", "s", "t", "a"].map(str::to_owned);
            let registration = Registration {
                id,
                name,
                address: "192.0.2.1".into(),
                host,
                port: 1,
                tags: vec!["x".into()],
                meta: [("k".into(), "v".into())].into(),
                check: Some(check),
                maintenance: Some("why".into()),
                namespace,
                token,
                accessor,
            };
            assert_eq!(registration_of(&definition_of(&registration)), Some(registration));
        }
    }
}
