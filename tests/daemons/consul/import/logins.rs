//! The import of auth methods, with their rules and tokens.

use super::*;
use crate::rig::issuer::Issuer;

#[test]
fn running_jobs_keep_their_tokens_and_new_ones_log_in() {
    let (mock, server) = (Mock::start(None), Daemon::start(&format!("{LISTEN}[acl]\nenabled = true\n")));
    let own = server.http("PUT /v1/acl/bootstrap").json()["SecretID"].as_str().unwrap().to_owned();
    let (admin, issuer) = (Consul::of(&server).with_token(&own).ready(), Issuer::start(None));
    let import = || run(mock.command(&server, &["--json"]).env("HOLDFAST_TOKEN", &own)).json();
    let [method, mut rule] = issuer.method();
    rule["ID"] = uuid('c', 1).into();
    mock.set("acl/auth-methods", json!([{ "Name": "jobs", "Type": "jwt" }, { "Name": "k8s", "Type": "kubernetes" }]));
    mock.set("acl/auth-method/jobs", method);
    mock.set("acl/binding-rules", json!([rule, { "ID": uuid('c', 3), "AuthMethod": "k8s" }]));
    let unreadable = json!({ "ID": uuid('b', 1), "Name": "odd", "Rules": "{{" });
    set_policies(&mock, &[json!({ "ID": MANAGEMENT, "Name": "global-management" }), unreadable]);
    mock.set(
        "acl/roles",
        json!([{ "ID": uuid('d', 1), "Name": "Limit-guests", "Policies": [{ "ID": uuid('b', 1) }] }]),
    );
    let tokens = [
        token(0, json!({ "Policies": [{ "ID": MANAGEMENT }] })),
        token(1, json!({ "AuthMethod": "jobs", "ServiceIdentities": [{ "ServiceName": "web" }] })),
        token(2, json!({ "AuthMethod": "jobs" })),
        token(3, json!({ "AuthMethod": "k8s" })),
    ];
    set_tokens(&mock, &tokens);
    mock.set("acl/token/self", tokens[0].clone());

    let report = import();
    let added = ["auth-methods", "binding-rules", "tokens"].map(|kind| counts(&report, kind)[0]);
    let omitted = report["omitted"].to_string();
    assert!(added == [1, 1, 4] && omitted.contains("k8s"), "{report}");
    assert_eq!(counts(&import(), "tokens"), [0, 0, 0, 4]);

    // The method becomes one that holdfast cannot serve, and its tokens stay.
    let is_valid = |nth| admin.with_token(&uuid('5', nth)).get("acl/token/self").status == 200;
    mock.set("acl/auth-method/jobs", json!({ "Name": "jobs", "Config": {} }));
    assert!(counts(&import(), "auth-methods") == [0, 0, 1, 0] && is_valid(1));
    mock.set("acl/auth-method/jobs", issuer.method()[0].clone());

    // A method goes with any rule that holdfast refuses, or that may name a role or policy which is not copied.
    let can_log_in = || {
        let reply = admin.request("POST", "acl/login", issuer.login(0, "web").to_string());
        // The next import would refuse to delete the token.
        reply.status == 200
            && admin.with_token(reply.json()["SecretID"].as_str().unwrap()).done("POST", "acl/logout", "")
    };
    for (kind, name, is_copied) in [
        ("future", "a", false),
        ("role", "team-${value.job}", true),
        ("role", "limit-${value.job}", false),
        ("policy", "odd", false),
        ("role", "odd", true),
    ] {
        let other = json!({ "ID": uuid('c', 2), "AuthMethod": "jobs", "BindType": kind, "BindName": name });
        mock.set("acl/binding-rules", json!([rule, other]));
        let is_reported = import()["omitted"].to_string().contains(&uuid('c', 2));
        assert_eq!((can_log_in(), !is_reported), (is_copied, is_copied), "{kind} {name}");
    }

    let log_out = |nth| admin.with_token(&uuid('5', nth)).request("POST", "acl/logout", "").status;
    assert_eq!([log_out(1), log_out(3)], [200, 403]);
}
