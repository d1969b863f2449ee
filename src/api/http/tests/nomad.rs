//! Tests of a relay's answers in front of Nomad servers.

use serde_json::json;

use super::*;
use crate::wire::body::keyring::{ListPublicResponse, PublicKey};
use crate::wire::body::node::go_zero_time;
use crate::wire::msgpack::{Bytes, Encoder};

/// Encodes JSON as msgpack. The string `zero time` stands for Go's zero time.
fn encode_json(value: &Value, e: &mut Encoder) {
    match value {
        Value::Null => e.nil(),
        Value::String(text) if text == "zero time" => e.bytes(&go_zero_time().0),
        Value::String(text) => e.str(text),
        Value::Array(items) => {
            e.array(items.len());
            items.iter().for_each(|item| encode_json(item, e));
        }
        Value::Object(fields) => {
            e.map(fields.len());
            for (key, value) in fields {
                e.str(key);
                encode_json(value, e);
            }
        }
        other => panic!("{other}"),
    }
}

fn rendered(line: &str, body: Vec<u8>) -> Value {
    serde_json::from_slice(&render(&view_of(line, ""), &ReplyResult::Body(body.into()), None, "").body).unwrap()
}

fn rendered_json(line: &str, reply: &Value) -> Value {
    let mut e = Encoder::new();
    encode_json(reply, &mut e);
    rendered(line, e.out)
}

#[test]
fn allocations_are_shown_without_their_identities() {
    let job = |payload| json!({ "Payload": payload, "Env": { "SecretID": "mine", "SignedIdentities": "too" } });
    let reply = json!({ "Allocs": [{
        "Job": job("hi"),
        "SignedIdentities": { "web": "eyJ.a.b" },
        "TaskStates": { "web": { "FinishedAt": "zero time" } },
    }] });
    let expected = json!([{ "Job": job("aGk="), "TaskStates": { "web": { "FinishedAt": null } } }]);
    assert_eq!(rendered_json("GET /v1/node/n/allocations", &reply), expected);
}

#[test]
fn numa_nodes_are_numbers() {
    let node = json!({ "Topology": { "Nodes": "\u{0}\u{1}" } });
    assert_eq!(rendered_json("GET /v1/node/n", &json!({ "Node": node }))["Topology"]["Nodes"], json!([0, 1]));
    assert_eq!(rendered_json("GET /v1/nodes", &json!({ "Nodes": [node] }))[0]["Topology"]["Nodes"], json!([0, 1]));
}

#[test]
fn an_rsa_key_is_published_as_one() {
    let key = PublicKey {
        key_id: "k".to_owned(),
        public_key: Bytes(vec![0x30, 10, 2, 3, 0, 0x80, 1, 2, 3, 1, 0, 1]),
        algorithm: "RS256".to_owned(),
        usage: "sig".to_owned(),
        ..PublicKey::default()
    };
    let reply = ListPublicResponse { public_keys: vec![key], ..ListPublicResponse::default() };
    assert_eq!(
        rendered("GET /.well-known/jwks.json", reply.to_bytes())["keys"],
        json!([{ "use": "sig", "kty": "RSA", "kid": "k", "alg": "RS256", "n": "gAE", "e": "AQAB" }])
    );
}

#[test]
fn lists_pass_their_parameters_on() {
    check_calls(&[
        ("GET /v1/jobs?meta=true", "", "Job.List", r#"{"Fields":{"Meta":true}}"#),
        ("GET /v1/node/pool/p/jobs?meta=1", "", "NodePool.ListJobs", r#"{"Name":"p","Fields":{"Meta":true}}"#),
        ("GET /v1/node/pool/p/nodes?resources=true", "", "NodePool.ListNodes", r#"{"Fields":{"Resources":true}}"#),
        ("GET /v1/allocations?resources=true", "", "Alloc.List", r#"{"Fields":{"Resources":true,"TaskStates":true}}"#),
        ("GET /v1/allocations?task_states=false", "", "Alloc.List", r#"{"Fields":{"TaskStates":false}}"#),
        ("GET /v1/evaluations?job=j&status=s", "", "Eval.List", r#"{"FilterJobID":"j","FilterEvalStatus":"s"}"#),
        ("GET /v1/scaling/policies?job=j&type=t", "", "Scaling.ListPolicies", r#"{"Job":"j","Type":"t"}"#),
        ("GET /v1/volumes?type=csi&plugin_id=p&node_id=n", "", "CSIVolume.List", r#"{"PluginID":"p","NodeID":"n"}"#),
        ("GET /v1/volumes?type=host&node_pool=p", "", "HostVolume.List", r#"{"NodePool":"p"}"#),
        ("GET /v1/agent/host?server_id=leader", "", "Agent.Host", r#"{"ServerID":"leader"}"#),
    ]);
}

#[test]
fn unsupported_requests_get_501() {
    let info = HttpInfo { visitors: Arc::default(), is_loopback: false, fronts_nomad: true, ..local_server() };
    for (line, hint) in [
        ("GET /v1/job/web", "local Nomad agent"),
        ("POST /v1/jobs", "local Nomad agent"),
        ("GET /v1/agent/schedulers", "local Nomad agent"),
        ("GET /v1/agent/host", "local Nomad agent"),
        ("PUT /v1/agent/join?address=a", "local Nomad agent"),
        ("GET /v1/operator/license", "local Nomad agent"),
        ("GET /.well-known/openid-configuration", "local Nomad agent"),
        ("DELETE /v1/var/a?fence=7", "ignore fence"),
        ("PUT /v1/holdfast/session/1", "nothing was sent"),
    ] {
        let Plan::Reply(reply) = plan(&request(line, ""), &info) else { panic!("{line}") };
        assert!(reply.status == 501 && String::from_utf8_lossy(&reply.body).contains(hint), "{line}: {reply:?}");
    }
    let fenced = plan(&request("PUT /v1/var/a", r#"{"Items":{"k":"v"},"Fence":7}"#), &info);
    assert!(matches!(&fenced, Plan::Reply(reply) if reply.status == 501), "{fenced:?}");
    let unknown = ReplyResult::Error("rpc error: rpc: can't find service Holdfast.LockList".to_owned());
    assert_eq!(render(&view_of("GET /v1/holdfast/locks", ""), &unknown, None, "").status, 501);
}
