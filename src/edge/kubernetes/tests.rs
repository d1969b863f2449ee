//! Tests against an API server on loopback that the test scripts.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rustls::{ServerConfig, ServerConnection, StreamOwned};
use rustls_pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::api_server::ApiServer;
use super::pod_name::PodName;
use super::pods;
use crate::api::acl::jwt::keys::KeySource;
use crate::base::host::Host;
use crate::config::consul::JoinPorts;
use crate::config::pods::PodQuery;
use crate::wire::crypto::provider;

struct Scripted {
    server: ApiServer,
    /// The target and the token of each request.
    requests: Arc<Mutex<Vec<String>>>,
    _account: TempDir,
}

fn ok(body: Value) -> String {
    format!("HTTP/1.1 200 OK\r\n\r\n{body}")
}

fn scripted(respond: impl Fn(&str) -> String + Send + 'static) -> Scripted {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let account = tempfile::tempdir().unwrap();
    fs::write(account.path().join("ca.crt"), made.cert.pem()).unwrap();
    fs::write(account.path().join("token"), "first").unwrap();
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
    let tls = Arc::new(builder.with_no_client_auth().with_single_cert(vec![made.cert.der().clone()], key).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, requests) = (listener.local_addr().unwrap().port(), Arc::new(Mutex::new(Vec::new())));
    let seen = Arc::clone(&requests);
    thread::spawn(move || {
        for socket in listener.incoming().map_while(Result::ok) {
            let mut stream = StreamOwned::new(ServerConnection::new(Arc::clone(&tls)).unwrap(), socket);
            let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let Some(target) = head.first().and_then(|line| line.split(' ').nth(1)) else { continue };
            let token = head.iter().find_map(|line| line.strip_prefix("Authorization: Bearer ")).unwrap_or_default();
            seen.lock().unwrap().push(format!("{target} {token}"));
            _ = stream.write_all(respond(target).as_bytes()).and_then(|()| stream.flush());
        }
    });
    let host = Host::parse("127.0.0.1").unwrap();
    Scripted {
        server: ApiServer { host, port, account_dir: account.path().into(), domain: None },
        requests,
        _account: account,
    }
}

impl Scripted {
    /// Returns the number of keys or the error, and the requests that this server has got.
    fn keys(&self, url: &str, is_issuer: bool) -> (Result<usize, String>, Vec<String>) {
        let source = KeySource { url: url.to_owned(), is_issuer, authorities: String::new() };
        let deadline = Instant::now() + Duration::from_secs(60);
        let keys = self.server.fetch_keys(&source, deadline, |_| Err("without the token".to_owned()));
        (keys.map(|keys| keys.len()), std::mem::take(&mut self.requests.lock().unwrap()))
    }
}

#[test]
fn account_token_goes_only_to_the_two_paths_of_the_api_server() {
    const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
    let api = scripted(|target| match target {
        "/openid/v1/jwks" => ok(json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": "A".repeat(43) }] })),
        _ => ok(json!({ "issuer": ISSUER, "jwks_uri": "https://outside.invalid:6443/openid/v1/jwks" })),
    });
    let both = ["/.well-known/openid-configuration first", "/openid/v1/jwks first"].map(str::to_owned);
    assert_eq!(api.keys(ISSUER, true), (Ok(1), both.into()));
    fs::write(api.server.account_dir.join("token"), "second").unwrap();
    let own = format!("https://127.0.0.1:{}", api.server.port);
    assert_eq!(api.keys(&format!("{own}/openid/v1/jwks"), false), (Ok(1), vec!["/openid/v1/jwks second".to_owned()]));
    for url in [
        format!("{own}/api/v1/secrets"),
        format!("{own}/openid/v1/jwks/../../../api"),
        format!("{own}/openid/v1/jwks?watch"),
        format!("{}/openid/v1/jwks", own.replace("https", "http")),
        "https://kubernetes.default.svc:8443/openid/v1/jwks".to_owned(),
        "https://kubernetes.default.svc.other.invalid/openid/v1/jwks".to_owned(),
        "https://outside.invalid/openid/v1/jwks".to_owned(),
    ] {
        assert_eq!(api.keys(&url, false), (Err("without the token".to_owned()), Vec::new()), "{url}");
    }
}

#[test]
fn account_token_follows_no_redirect_and_needs_the_accounts_ca() {
    let url = "https://kubernetes.default.svc/openid/v1/jwks";
    let api = scripted(|_| "HTTP/1.1 302 Found\r\nLocation: /api\r\nContent-Length: 0\r\n\r\n".to_owned());
    let (keys, requests) = api.keys(url, false);
    assert!(keys.unwrap_err().contains("no redirect") && requests.len() == 1, "{requests:?}");
    let other = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(api.server.account_dir.join("ca.crt"), other.cert.pem()).unwrap();
    let (keys, requests) = api.keys(url, false);
    assert!(keys.is_err() && requests.is_empty(), "{requests:?}");
}

#[test]
fn running_pods_become_addresses_with_the_ready_ones_first() {
    let pod = |nth: u8, phase: &str, ready: &str, port: &str| {
        let ports = json!([{ "name": "serflan", "containerPort": 9301, "hostPort": 19301 }]);
        let conditions = json!([{ "type": "Ready", "status": ready }]);
        json!({
            "metadata": { "annotations": { "consul.hashicorp.com/auto-join-port": port } },
            "spec": { "containers": [{ "ports": ports }] },
            "status": {
                "phase": phase, "podIP": format!("10.1.0.{nth}"), "hostIP": format!("10.2.0.{nth}"), "conditions": conditions,
            },
        })
    };
    let api = scripted(move |target| match target.split('/').nth(4) {
        Some("closed") => "HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n".to_owned(),
        Some("empty") => ok(json!({ "items": null })),
        _ => ok(json!({ "items": [
            pod(1, "Running", "False", ""),
            pod(2, "Pending", "True", ""),
            pod(3, "Running", "True", "serflan"),
            pod(4, "Running", "True", "8301"),
            pod(5, "Running", "True", "unknown"),
        ] })),
    });
    let list = |options: &str| {
        let query = PodQuery::parse(&format!("provider=k8s {options}"), JoinPorts::default()).unwrap();
        format!("{:?}", pods::list(&api.server, &query))
    };
    assert_eq!(list(""), "Ok([10.1.0.3:9301, 10.1.0.4:8300, 10.1.0.1:8300])");
    assert_eq!(list("host_network=true"), "Ok([10.2.0.3:19301, 10.2.0.4:8300, 10.2.0.1:8300])");
    assert!(list("namespace=closed").contains("status 403") && list("namespace=empty").contains("no running pod"));
}

#[test]
fn pod_name_is_only_that_of_the_own_host() {
    let hosts = "127.0.0.1 localhost\n10.0.0.9 db-0.db.dev.svc.cluster.local db-0\n# 10.0.0.8 c-0.old.dev.svc.a\n\
                 10.0.0.1\tc-0.consul.infra.svc.k8s.example\tc-0\n10.0.0.2 web.a.b.c.d web\n";
    let own = || Some(PodName { service: "consul.infra".to_owned(), domain: "k8s.example".to_owned() });
    let found = ["c-0", "c-0.consul.infra.svc.k8s.example", "web", "c"].map(|host| PodName::find(hosts, host));
    assert_eq!(found, [own(), own(), None, None]);
}
