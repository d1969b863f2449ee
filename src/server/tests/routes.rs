//! Sends bad input to every HTTP route of a whole server. The status must blame the request, except for the
//! refusals that keep Nomad's status.

use std::collections::BTreeSet;

use super::large_bodies::{request, response};
use super::large_calls::{ROOT, with_acls};
use super::rig::{Rig, node_id, registration};
use crate::api::http::patterns;
use crate::server::io::Input;

/// Parts of the refusals that Nomad answers with 500. Its clients and their tests expect that status.
const NOMADS_REFUSALS: &[&str] = &[
    "not found",
    "doesn't exist",
    "doesn't hold a lock",
    "missing lock ID",
    "already exists",
    "Invalid namespace ",
    "can not delete default namespace",
    "deleting node pool ",
    " in regions: ",
    "can not set node's scheduling eligibility ",
    "failed to restore from snapshot",
];

/// Values for a wildcard of a path, and for every field or parameter that names something.
fn names() -> [String; 8] {
    ["%2e%2e", "a%00%2Fb", "default", "all", "x", &"n".repeat(300), &node_id(1), &node_id(2)].map(str::to_owned)
}

/// Returns bodies that are malformed, and bodies that are well formed for most routes but have bad values.
fn bodies(name: &str) -> Vec<String> {
    let name = name.replace("%2e", ".");
    let texts = ["Name", "ID", "AccessorID", "NodeID", "Type", "Rules", "Eligibility", "Context", "SchedulerAlgorithm"];
    let more = ["OneTimeSecretID", "BootstrapSecret", "NodePool", "Namespace"];
    let fields: Vec<String> = texts.iter().chain(&more).map(|field| format!(r#""{field}":"{name}""#)).collect();
    let lock = format!(r#""Lock":{{"ID":"{name}"}}"#);
    vec![
        String::new(),
        "[".to_owned(),
        "{}".to_owned(),
        format!("{{{}}}", fields.join(",")),
        format!(r#"{{"Items":{{"a":"b"}},"TTL":-1,"DrainSpec":{{"Deadline":-1}},"Meta":{{"":""}},{lock}}}"#),
        format!(r#"{{"Name":"r","Type":"client","Policies":[{{"Name":"{name}"}}],{lock}}}"#),
        format!(r#"{{"Type":"client","Roles":[{{"Name":"{name}"}}],"ExpirationTTL":-1}}"#),
        format!(r#"{{"Ops":[{{"Op":"{name}","Var":{{"Path":"a"}}}}]}}"#),
        format!(r#"{{"Ops":[{{"Op":"delete","Fence":18446744073709551615,"Var":{{"Path":"{name}"}}}}]}}"#),
    ]
}

/// Returns query strings with bad values. An unknown `region` is left out: it may be one that cannot be reached now.
fn queries(name: &str) -> Vec<String> {
    let parameters =
        "prefix namespace filter next_token per_page wait cas fence id address node_id node topic log_level";
    let mut queries: Vec<String> = parameters.split(' ').map(|parameter| format!("?{parameter}={name}")).collect();
    queries.extend(["", "?lock-acquire", "?lock-renew", "?lock-release"].map(str::to_owned));
    queries
}

/// Sends a request, and returns the response if it blames the server.
fn server_fault(rig: &mut Rig, line: &str, body: &str) -> Option<String> {
    let conn = rig.dial_http();
    rig.say(conn, request(line, ROOT, body).as_bytes());
    let (status, text) = response(rig, conn);
    rig.feed(Input::Failed { conn, error: "reset".to_owned() });
    // 501 is the answer for the parts of Nomad that are not served.
    let is_nomads = status == 500 && NOMADS_REFUSALS.iter().any(|part| text.contains(part));
    (status >= 500 && status != 501 && !is_nomads)
        .then(|| format!("{status} {}", text.chars().take(90).collect::<String>()))
}

#[test]
fn no_route_answers_bad_input_with_a_server_error() {
    let mut faults = BTreeSet::new();
    // The rig has no cluster secret, so a rotation fails whatever the input is.
    for pattern in patterns().into_iter().filter(|pattern| !pattern.contains("cluster-secret")) {
        let mut rig = with_acls();
        for name in names() {
            rig.call("Node.Register", &registration(1, "one"));
            let path = pattern.replace([':', '*'], &name);
            let mut requests = Vec::new();
            for query in queries(&name) {
                requests
                    .extend(["GET", "PUT", "DELETE"].map(|verb| (format!("{verb} {path}{query}"), "{}".to_owned())));
                if query.is_empty() || (query.starts_with("?lock") && pattern.starts_with("/v1/var/")) {
                    requests.extend(bodies(&name).into_iter().map(|body| (format!("PUT {path}{query}"), body)));
                }
            }
            for (line, body) in requests {
                faults.extend(server_fault(&mut rig, &line, &body).map(|fault| format!("{pattern}: {fault}")));
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}
