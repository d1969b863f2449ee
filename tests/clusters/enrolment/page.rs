//! `holdfast ui --serve`, the proxy through which a browser reaches the web page without a certificate error.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use rustix::process::Signal;

use super::fleet::{Fleet, Machine};
use crate::rig::cli::Follow;
use crate::rig::http::{HttpClient, Response, try_once};
use crate::rig::{Peer, TIMEOUT, json, require, until};

/// A running `holdfast ui --serve`.
struct Served {
    process: Follow,
    address: SocketAddr,
    one_time_token: String,
}

impl Served {
    fn start(fleet: &Fleet, options: &[&str]) -> Served {
        let process = Follow::start(fleet.cli().args(["ui", "--serve"]).args(options));
        process.err.until("stop with Ctrl-C");
        let url = process.out.until("http://127.0.0.1:");
        let (address, secret) = url.strip_prefix("http://").unwrap().split_once("/ui/?ott=").unwrap();
        Served { address: address.parse().unwrap(), one_time_token: secret.to_owned(), process }
    }

    fn request(&self, method: &str, target: &str, headers: &[&str], body: &str) -> Response {
        try_once(self.address, method, target, headers, body.as_bytes(), TIMEOUT).unwrap()
    }

    fn exchange(&self) -> Response {
        let body = json!({ "OneTimeSecretID": self.one_time_token }).to_string();
        self.request("PUT", "/v1/acl/token/onetime/exchange", &["Origin: http://localhost"], &body)
    }

    /// Returns the header field with the token.
    fn sign_in(&self) -> String {
        format!("X-Nomad-Token: {}", self.exchange().json()["Token"]["SecretID"].as_str().unwrap())
    }

    /// Sends a request, and leaves the response to the caller.
    fn begin(&self, target: &str, token: &str) -> HttpClient {
        let mut client = HttpClient::dial(self.address);
        client.peer.write(&crate::rig::http::request("GET", target, &[token], b""));
        client
    }

    /// Returns the status of a request for the page, or 0 if the connection is closed without one.
    fn page_status(&self) -> u16 {
        let response = HttpClient::dial(self.address).try_request("GET", "/ui/", &[], b"");
        response.map_or(0, |response| response.status)
    }
}

#[test]
fn init_recommends_serving_the_page() {
    let (fleet, first) = (Fleet::default(), Machine::new("hf1"));
    let (address, dir) = (first.rpc.to_string(), first.dir().to_str().unwrap());
    let shown = fleet.ok(&["init", "--name", "hf1", "--advertise", &address, "--dir", dir]);
    let line = shown.lines().find(|line| line.starts_with("Web page")).unwrap();
    assert!(line.contains(" https://") && line.ends_with(" holdfast ui --serve"), "{line}");
}

#[test]
fn only_the_holder_of_the_link_gains_a_permission() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    fleet.ok(&["var", "put", "app/db", "password=hunter2"]);
    assert!(fleet.holdfast(&["ui"]).err.contains("holdfast ui --serve"));
    let served = Served::start(&fleet, &[]);
    let page = served.request("GET", "/ui/", &[], "");
    assert!(page.text().contains("<title>holdfast") && page.header("content-security-policy").is_some());

    let token = served.sign_in();
    assert_eq!(served.exchange().status, 403, "the link works once");
    assert_eq!(served.request("GET", "/v1/var/app/db", &[&token], "").json()["Items"]["password"], "hunter2");
    for (method, target) in [("GET", "/v1/var/app/db"), ("DELETE", "/v1/var/app/db"), ("PUT", "/v1/acl/token/onetime")]
    {
        assert_eq!(served.request(method, target, &[], "").status, 403, "{method} {target}");
    }
    let foreign = served.request("GET", "/v1/var/app/db", &[&token, "Origin: http://example.org"], "");
    assert_eq!((foreign.status, foreign.header("access-control-allow-origin")), (403, None));
    for (host, status) in [("example.org:4650", 403), ("localhost:4650", 200)] {
        let mut client = HttpClient::dial(served.address);
        client.peer.write(format!("GET /v1/holdfast/health HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes());
        assert_eq!(client.response().status, status, "{host}");
    }
    let secret = token.rsplit(' ').next().unwrap();
    for target in ["/v1/acl/token/self", "/v1/acl/token/self?pretty"] {
        let own = served.request("GET", target, &[&token], "");
        assert_eq!((&own.json()["SecretID"], own.header("x-holdfast-stand-in")), (&json!(secret), Some("true")));
    }
    assert_eq!(served.process.out.count(secret) + served.process.err.count(secret), 0);
    // A tab that outlives the command sends its secret to whoever listens on the port next.
    let other = Served::start(&fleet, &[]);
    assert_eq!(other.request("GET", "/v1/var/app/db", &[&token], "").status, 403, "the browser has the real token");

    // The profile's certificate would open this server.
    hf1.restart_with(&["tls.verify_https_client=true"]);
    fleet.until_voters(1);
    assert_eq!(served.page_status(), 502);
    assert!(fleet.holdfast(&["ui", "--serve"]).failed(3).contains("tls.verify_https_client"));
}

#[test]
fn queries_wait_and_events_arrive_and_connections_have_a_cap() {
    let (fleet, _hf1) = Fleet::init(&[]);
    fleet.ok(&["var", "put", "a", "k=1"]);
    let served = Served::start(&fleet, &[]);
    let token = served.sign_in();
    let index = served.request("GET", "/v1/var/a", &[&token], "").index();
    let mut query = served.begin(&format!("/v1/var/a?index={index}&wait=5m"), &token);
    let mut stream = served.begin(&format!("/v1/event/stream?topic=Variable&index={}", index + 1), &token);
    assert_eq!(stream.head().status, 200);
    assert!(query.peer.stays_silent(Duration::from_secs(1)));
    fleet.ok(&["var", "put", "--force", "a", "k=2"]);
    let changed = query.response();
    assert_eq!(changed.json()["Items"]["k"], "2");
    assert_eq!(stream.document().unwrap()["Events"][0]["Key"], "a");
    drop((query, stream));

    // Queries keep their places while they wait, and give them up when the browser leaves.
    let target = format!("/v1/var/a?index={}&wait=5m", changed.index());
    let mut waiting = Vec::new();
    until("the cap", || {
        waiting.push(served.begin(&target, &token));
        require(waiting.len() >= 64 && served.page_status() != 200, waiting.len())
    });
    waiting.clear();
    until("a free place", || require(served.page_status() == 200, ()));
    assert_eq!(Peer::dial(served.address).read_to_end(), b"", "a connection without a request is closed");
}

#[test]
fn another_server_takes_over_unless_one_is_named() {
    let (fleet, mut machines) = Fleet::of_three(&[]);
    fleet.until_voters(3);
    let named = Served::start(&fleet, &["--server", "hf2"]);
    let served = Served::start(&fleet, &[]);
    let token = served.sign_in();
    let serving = || {
        let response = served.request("GET", "/v1/agent/members", &[&token], "");
        require(response.status == 200, &response).map(|()| response.json()["ServerName"].clone())
    };
    let first = until("a server", serving);
    let frozen = machines.iter().find(|machine| first == *machine.name).unwrap().process.as_ref().unwrap();
    frozen.signal(Signal::STOP);
    let second = until("another server", serving);
    frozen.signal(Signal::CONT);
    assert_ne!(second, first);
    machines.iter_mut().find(|machine| second == *machine.name).unwrap().kill();
    assert_ne!(until("a third server", serving), second);
    machines[1].kill();
    assert_eq!(named.page_status(), 502);
}

#[test]
fn the_command_fails_with_the_cause() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    assert!(fleet.holdfast(&["ui", "--serve", "--port", &port]).failed(1).contains("see --port"));
    assert!(fleet.holdfast(&["ui", "--port", &port]).failed(2).contains("--serve"));

    let profile = hf1.dir().join("guest.json");
    fleet.ok(&["profile", "create", "--admin", "--out", profile.to_str().unwrap(), "guest"]);
    let mut guest = Follow::start(fleet.cli().env("HOLDFAST_PROFILE", &profile).args(["ui", "--serve"]));
    guest.err.until("stop with Ctrl-C");
    fleet.ok(&["enrolment", "revoke", "guest"]);
    guest.err.until("revoked");
    assert_eq!(guest.status(), Some(1));

    hf1.restart_with(&["listen.ui=false"]);
    fleet.until_voters(1);
    assert!(fleet.holdfast(&["ui", "--serve"]).failed(1).contains("listen.ui"));
}
