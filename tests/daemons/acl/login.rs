//! Logins with a JWT through Consul's routes, with an issuer on loopback.

use std::fs;
use std::path::Path;
use std::process::Command;

use rustls::ServerConfig;

use crate::rig::consul::{Consul, LISTEN};
use crate::rig::http::Response;
use crate::rig::issuer::Issuer;
use crate::rig::tls::{Authority, Identity, provider};
use crate::rig::{Daemon, Setup, Value, eventually, json, released};

fn send(consul: &Consul, method: &str, path: &str, body: &Value) -> Response {
    consul.request(method, &format!("acl/{path}"), body.to_string())
}

#[track_caller]
fn done(response: Response) -> Value {
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

fn bootstrap(daemon: &Daemon) -> Consul {
    let secret = daemon.http("PUT /v1/acl/bootstrap").json()["SecretID"].take();
    Consul::of(daemon).with_token(secret.as_str().unwrap()).ready()
}

#[test]
fn a_job_logs_in_through_a_rotation_and_an_outage_of_its_keys() {
    let (setup, issuer) = (Setup::new(""), Issuer::start(None));
    let audit = setup.folder().join("audit.json");
    let daemon = setup.config(&format!("{LISTEN}[acl]\nenabled = true\n[audit]\nfile = {audit:?}\n")).start();
    let (root, stranger) = (bootstrap(&daemon), Consul::of(&daemon).with_token("deleted long ago"));
    let log_in = |key| send(&stranger, "POST", "login", &issuer.login(key, "web"));
    assert!(log_in(0).text().starts_with("ACL not found"));
    assert!(send(&root, "PUT", "auth-method", &json!({ "Name": "a", "Type": "oidc" })).text().contains("jwt"));
    let [method, rule] = issuer.method();
    let stored = done(send(&root, "PUT", "auth-method", &method));
    assert_eq!([&stored["Config"], &stored["MaxTokenTTL"]], [&method["Config"], &method["MaxTokenTTL"]]);
    assert_eq!(log_in(0).status, 403);
    let rule = done(send(&root, "PUT", "binding-rule", &rule));
    assert_eq!(done(root.get("acl/binding-rules?authmethod=jobs")), json!([rule]));
    assert!(done(root.get("acl/auth-methods"))[0]["Config"].is_null());

    let token = done(log_in(0));
    assert_eq!(token["Description"], r#"token created via login: {"requested_by":"web"}"#);
    assert!(token["ExpirationTime"].is_string() && token["ServiceIdentities"] == json!([{ "ServiceName": "web" }]));
    let job = root.with_token(token["SecretID"].as_str().unwrap());
    assert_eq!(done(job.get("acl/token/self?stale")), token);
    assert!(job.done("POST", "acl/logout", "") && job.get("acl/token/self").status == 403);

    issuer.script.lock().unwrap().key = 1;
    assert_eq!([log_in(9).status, log_in(0).status], [403, 403]);
    let before = issuer.script.lock().unwrap().requests;
    std::thread::scope(|scope| (0..20).for_each(|_| _ = scope.spawn(|| assert_eq!(log_in(9).status, 403))));
    assert!(issuer.script.lock().unwrap().requests - before < 10);
    issuer.script.lock().unwrap().response = Some("HTTP/1.1 503 X\r\n\r\n".to_owned());
    assert_eq!([2, 0, 1, 1].map(|key| log_in(key).status), [500, 500, 200, 200]);
    assert_eq!(done(root.get("acl/tokens?authmethod=jobs")).as_array().unwrap().len(), 2);
    assert!(root.done("DELETE", "acl/auth-method/jobs", ""));
    assert_eq!(
        [root.get("acl/tokens?authmethod=jobs").json(), root.get("acl/binding-rules").json()],
        [json!([]), json!([])]
    );

    let is_login = |line: &str| line.contains("Holdfast.ConsulLogin") && line.contains(r#"["jobs","web"]"#);
    let log = eventually("a login is logged", || fs::read_to_string(&audit).ok().filter(|it| it.lines().any(is_login)));
    assert!(!log.contains("eyJ") && !log.contains(token["SecretID"].as_str().unwrap()));
}

/// Stores a password in `JWKSURL` with one program, and expects this version to keep it only encrypted.
fn assert_password_is_protected(first: Option<&Path>) {
    let (setup, issuer) = (Setup::new(&format!("{LISTEN}[acl]\nenabled = true\n")), Issuer::start(None));
    let mut daemon = setup.clone().program(first).start();
    let secret = daemon.http("PUT /v1/acl/bootstrap").json()["SecretID"].take();
    let root_of = |daemon: &Daemon| Consul::of(daemon).with_token(secret.as_str().unwrap()).ready();
    eventually("a key ring", || (root_of(&daemon).request("PUT", "kv/a", "1").status == 200).then_some(()));
    let [mut method, rule] = issuer.method();
    method["Config"]["JWKSURL"] = format!("{}/keys", issuer.url.replace("//", "//ci:hunter2@")).into();
    done(send(&root_of(&daemon), "PUT", "auth-method", &method));
    done(send(&root_of(&daemon), "PUT", "binding-rule", &rule));
    let is_on_disk =
        || Command::new("grep").args(["-rqs", "hunter2"]).arg(setup.data_dir()).status().unwrap().success();
    assert!(first.is_some() || !is_on_disk());
    daemon.stop();

    let daemon = setup.start();
    eventually("the password has left the disk", || (!is_on_disk()).then_some(()));
    let root = root_of(&daemon);
    issuer.script.lock().unwrap().key = 1;
    done(send(&root, "POST", "login", &issuer.login(1, "web")));
    assert_eq!(issuer.script.lock().unwrap().authorization, "Basic Y2k6aHVudGVyMg==");
    assert_eq!(done(root.get("acl/auth-method/jobs"))["Config"], method["Config"]);
}

#[test]
fn the_password_of_a_key_set_never_reaches_the_disk() {
    assert_password_is_protected(None);
}

#[test]
#[ignore = "needs an earlier release"]
fn a_password_that_the_latest_release_has_stored_leaves_the_disk() {
    assert_password_is_protected(Some(&released::latest()));
}

#[test]
fn keys_are_discovered_over_https_and_a_bad_answer_refuses_the_method() {
    let (daemon, authority) = (Daemon::start(&format!("{LISTEN}[acl]\nenabled = true\n")), Authority::new());
    let Identity { certificate, key, .. } = authority.issue("127.0.0.1", 1);
    let tls = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let tls = tls.with_single_cert(vec![certificate.der().clone()], key.serialize_der().try_into().unwrap());
    let (root, issuer) = (bootstrap(&daemon), Issuer::start(Some(tls.unwrap().into())));
    let [mut method, rule] = issuer.method();
    let store = |method: &Value| send(&root, "PUT", "auth-method", method);
    assert!(store(&method).text().contains("error checking JWKSURL"));
    method["Config"]["JWKSCACert"] = authority.certificate.pem().into();
    for (body, words) in [("x".repeat(300_000), "longer than"), ("hunter2".to_owned(), "not JSON")] {
        issuer.script.lock().unwrap().response = Some(format!("HTTP/1.1 200 OK\r\n\r\n{body}"));
        let refusal = store(&method).text();
        assert!(refusal.contains(words) && !refusal.contains("hunter2"), "{refusal}");
    }
    issuer.script.lock().unwrap().response = None;
    method["Config"] = json!({ "OIDCDiscoveryURL": issuer.url, "OIDCDiscoveryCACert": authority.certificate.pem(), "ClaimMappings": { "sub": "job" } });
    done(store(&method));
    done(send(&root, "PUT", "binding-rule", &rule));
    done(send(&root, "POST", "login", &issuer.login(0, "ci")));
}
