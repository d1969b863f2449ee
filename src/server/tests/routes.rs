//! Walks the tables of routes of both ports: checks their columns, and sends bad input to every route of a whole server.
//! `tests/daemons/acl/consul_routes.rs` checks the permissions.

use std::collections::BTreeSet;

use super::large_bodies::{request, response};
use super::large_calls::{ROOT, with_acls};
use super::rig::{Rig, node_id, registration};
use crate::api::http::{ConsulAgent, HttpInfo, Plan, Route, Size, excess_of, plan, routes};
use crate::server::io::{Input, Listener};
use crate::wire::http::HttpRequest;

/// A value that every wildcard takes.
const ID: &str = "a1b2c3d4-0001-0002-0003-00000000abcd";

/// Returns the routes of both ports, and whether each is Consul's. Those for any verb only refuse, and are left out.
fn served() -> impl Iterator<Item = (&'static Route, bool)> {
    let all = [false, true].into_iter().flat_map(|port| routes(port).into_iter().map(move |route| (route, port)));
    all.filter(|(route, _)| route.verbs != ["ANY"])
}

/// Describes a port of a node agent.
pub(in crate::server) fn info(is_consul: bool, is_loopback: bool) -> HttpInfo {
    let agent = ConsulAgent { max_value_bytes: 20_000, ..ConsulAgent::default() }.into();
    HttpInfo { region: "global".into(), ui: true, is_consul, is_loopback, has_node: true, agent, ..HttpInfo::default() }
}

/// Returns requests for a pattern, which together reach every call of its handler.
pub(in crate::server) fn samples(verb: &str, pattern: &str, is_consul: bool) -> Vec<HttpRequest> {
    let id = format!("id={ID}");
    let mut queries = vec!["", id.as_str()];
    let mut bodies = vec!["", "{}"];
    if is_consul {
        queries.extend(["enable=true", "keys"]);
        bodies.extend([
            r#"{"Name":"x"}"#,
            r#"{"Name":"x","TTL":"1h"}"#,
            r#"{"Status":"passing"}"#,
            r#"{"Checks":["x"]}"#,
        ]);
        bodies.extend([r#"{"Type":"jwt"}"#, "[]", r#"[{"KV":{"Verb":"get","Key":"x"}}]"#]);
    } else {
        queries.extend(["address=10.0.0.1:1&node=x&node_id=x", "lock-acquire", "lock-renew", "lock-release", "cas=7"]);
        bodies.push(r#"{"Items":{"a":"b"},"Lock":{"ID":"x"},"Rules":"","Name":"7","AccessorID":"7","ID":"7"}"#);
    }
    match pattern {
        "/v1/txn" => bodies.push(r#"[{"KV":{"Verb":"set","Key":"x"}}]"#),
        "/v1/catalog/datacenters" => queries.extend(["stale", "consistent"]),
        "/v1/holdfast/consul/keys" => queries.push("prefix=a"),
        "/v1/holdfast/consul/history" => queries.push("key=a"),
        _ => {}
    }
    let name = if is_consul { ID } else { "7" };
    let path = pattern.replace([':', '*'], name);
    let owner = ("x-holdfast-session".to_owned(), "7:ffeeddccbbaa99887766554433221100".to_owned());
    let headers = Vec::from_iter(path.starts_with("/v1/holdfast/session/").then_some(owner));
    let request = |query: &str, body: &str| HttpRequest {
        method: verb.to_owned(),
        path: path.clone(),
        query: query.to_owned(),
        headers: headers.clone(),
        body: body.as_bytes().to_vec(),
        upload: false,
    };
    let pairs = queries.iter().flat_map(|query| bodies.iter().map(move |body| (*query, *body)));
    pairs.map(|(query, body)| request(query, body)).collect()
}

fn status(plan: &Plan) -> u16 {
    if let Plan::Reply(reply) = plan { reply.status } else { 200 }
}

#[test]
fn consuls_port_serves_the_verbs_of_its_table_and_names_them_in_a_405() {
    let info = info(true, true);
    for route in routes(true).into_iter().filter(|route| route.verbs != ["ANY"]) {
        let same = routes(true).into_iter().filter(|other| other.pattern == route.pattern);
        let verbs: Vec<&str> = same.flat_map(|other| other.verbs).copied().collect();
        for verb in ["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH"] {
            let plan = plan(&samples(verb, route.pattern, true)[0], &info);
            match status(&plan) {
                405 | 501 => assert!(!verbs.contains(&verb), "{verb} {route:?}: {plan:?}"),
                status => assert!(verbs.contains(&verb) || status == 400, "{verb} {route:?}: {plan:?}"),
            }
            let Plan::Reply(reply) = plan else { continue };
            if let Some((_, allowed)) = reply.headers.iter().find(|(name, _)| *name == "Allow") {
                assert!(verbs.iter().all(|it| allowed.contains(it)) && !allowed.contains(verb), "{verb} {route:?}");
            }
        }
    }
}

/// The converse is an assertion in `Query::all`, which runs in every test.
#[test]
fn every_parameter_of_a_row_has_an_effect() {
    let mut unused = Vec::new();
    for (route, is_consul) in served() {
        let info = info(is_consul, true);
        let requests: Vec<_> = route.verbs.iter().flat_map(|verb| samples(verb, route.pattern, is_consul)).collect();
        let shown = |request: &HttpRequest| format!("{:?}", plan(request, &info));
        let has_effect = |name: &str| {
            let with = |request: &HttpRequest, value: &str| HttpRequest {
                query: format!("{}={value}&{}", name.trim_start_matches('!'), request.query),
                ..request.clone()
            };
            let values = ["true", "prometheus", "text", "client", "host"];
            requests.iter().any(|request| values.iter().any(|value| shown(&with(request, value)) != shown(request)))
        };
        let (own, shared) = route.parameters.split_first().unwrap();
        // A token has no effect on an answer that this process knows itself.
        let own = own.iter().filter(|name| **name != "token" && !has_effect(name)).map(std::slice::from_ref);
        let names = own.chain(shared.iter().copied().filter(|names| !names.iter().any(|name| has_effect(name))));
        unused.extend(names.map(|names| format!("{} {names:?}", route.pattern)));
    }
    assert!(unused.is_empty(), "{unused:#?}");
}

#[test]
fn a_body_has_the_limit_of_its_row_whether_or_not_it_is_announced() {
    for (route, is_consul) in served() {
        let (info, mut request) = (info(is_consul, true), samples(route.verbs[0], route.pattern, is_consul).remove(0));
        assert_eq!(route.size == Size::Upload, matches!(plan(&request, &info), Plan::Upload { .. }), "{route:?}");
        let limit = match route.size {
            Size::Small => 16 * 1024,
            Size::Registration => 512 * 1024,
            Size::Value | Size::Values => info.agent.max_value_bytes,
            size => {
                let is_limited = matches!(size, Size::Rules | Size::Variable);
                assert_eq!(excess_of(&request, &info, 1 << 30, 1024).is_some(), is_limited, "{route:?}");
                continue;
            }
        };
        assert_eq!([limit, limit + 1].map(|bytes| excess_of(&request, &info, bytes, 0).is_some()), [false, true]);
        let [without, within, beyond] = [0, limit, limit + 1].map(|bytes| {
            request.body = vec![b'x'; bytes];
            status(&plan(&request, &info))
        });
        // A route that reads no body is not affected by one.
        assert!(within != 413 && (beyond == 413 || [within, beyond] == [without; 2]), "{route:?}");
    }
}

#[test]
fn a_body_has_a_limit_at_consuls_port_although_its_path_is_malformed() {
    let request = samples("PUT", "/v1/kv/%zz", true).remove(0);
    assert!(excess_of(&request, &info(true, true), 20_001, 0).is_some());
}

#[test]
fn no_route_that_needs_the_rule_acl_takes_a_lent_token() {
    let mut info = info(true, true);
    info.consul_token.0 = ID.to_owned();
    for route in routes(true).into_iter().filter(|route| route.pattern.starts_with("/v1/acl/")) {
        let is_refused = status(&plan(&samples(route.verbs[0], route.pattern, true)[0], &info)) == 403;
        assert_eq!(is_refused, route.permission.starts_with("acl:"), "{route:?}");
    }
}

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

/// The same for Consul.
const CONSULS_REFUSALS: &[&str] =
    &["No path to ", "invalid session ", "not found in the Raft configuration", "failed to restore from snapshot"];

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
fn server_fault(rig: &mut Rig, is_consul: bool, line: &str, body: &str) -> Option<String> {
    let conn = if is_consul { rig.accept(Listener::Consul, "192.0.2.7:4000") } else { rig.dial_http() };
    let header = if is_consul { "X-Consul-Token" } else { "X-Nomad-Token" };
    rig.say(conn, request(line, ROOT, body).replace("X-Nomad-Token", header).as_bytes());
    let (status, text) = response(rig, conn);
    rig.feed(Input::Failed { conn, error: "reset".to_owned() });
    // 501 is the answer for the parts of Nomad that are not served.
    let refusals = if is_consul { CONSULS_REFUSALS } else { NOMADS_REFUSALS };
    let is_expected = status == 500 && refusals.iter().any(|part| text.contains(part));
    (status >= 500 && status != 501 && !is_expected)
        .then(|| format!("{status} {}", text.chars().take(90).collect::<String>()))
}

#[test]
fn no_route_answers_bad_input_with_a_server_error() {
    let mut faults = BTreeSet::new();
    let patterns: BTreeSet<&str> = routes(false).iter().map(|route| route.pattern).collect();
    // The rig has no cluster secret, so a rotation fails whatever the input is.
    for pattern in patterns.into_iter().filter(|pattern| !pattern.contains("cluster-secret")) {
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
                faults.extend(server_fault(&mut rig, false, &line, &body).map(|fault| format!("{pattern}: {fault}")));
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn no_route_of_consuls_port_answers_bad_input_with_a_server_error() {
    let mut faults = BTreeSet::new();
    for route in routes(true) {
        let mut rig = with_acls();
        for (name, verb) in names().iter().flat_map(|name| route.verbs.iter().map(move |verb| (name, verb))) {
            let line = format!("{verb} {}", route.pattern.replace([':', '*'], name));
            // With another token, the request would not get far.
            let parameters = route.parameters().filter(|it| *it != "token").map(|it| it.trim_start_matches('!'));
            let with_queries = parameters.map(|parameter| (format!("{line}?{parameter}={name}"), "{}".to_owned()));
            let with_bodies = bodies(name).into_iter().filter(|_| *verb != "GET").map(|body| (line.clone(), body));
            for (line, body) in with_queries.chain(with_bodies) {
                let fault = server_fault(&mut rig, true, &line, &body);
                faults.extend(fault.map(|fault| format!("{verb} {}: {fault}", route.pattern)));
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}
