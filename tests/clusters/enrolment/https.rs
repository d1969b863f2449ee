//! HTTPS with additional host names, and with a certificate from a public CA.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustix::process::Signal;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use super::fleet::{Fleet, Machine};
use crate::rig::cli::Ran;
use crate::rig::http::HttpClient;
use crate::rig::tls::{Authority, Identity, provider};
use crate::rig::{Peer, daemon, require, until};

const PUBLIC: &str = "ui.example.org";
const DAY: Duration = Duration::from_secs(86_400);

/// Returns a client that trusts only the cluster's CA.
fn cluster_client(fleet: &Fleet) -> Arc<ClientConfig> {
    let (pem, mut roots) = (fleet.ok(&["ca", "show"]), RootCertStore::empty());
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).map(Result::unwrap));
    Arc::new(
        ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth(),
    )
}

/// Makes a full handshake, since a resumed session would show an earlier certificate.
fn connect(server: &Machine, client: &ClientConfig, name: &str) -> Result<Peer, String> {
    let mut client = client.clone();
    client.resumption = rustls::client::Resumption::disabled();
    let peer = Peer::dial(SocketAddr::new(server.rpc.ip(), server.rpc.port() - 1));
    peer.shake_hands(&Arc::new(client), name).map_err(|error| format!("{error}: {:?}", server.log().lines()))
}

/// Replaces the keys `tls.http_*`, and returns the result of `holdfastd -t`.
fn configure(server: &Machine, keys: &str) -> Ran {
    let text = fs::read_to_string(server.config()).unwrap();
    let text: String = text.split_inclusive('\n').filter(|line| !line.starts_with("http_")).collect();
    fs::write(server.config(), text.replace("[tls]\n", &format!("[tls]\n{keys}\n"))).unwrap();
    Ran::of(daemon::program().args(["-t", "-c"]).arg(server.config()).output().unwrap())
}

#[track_caller]
fn reload_with(server: &Machine, keys: &str) {
    let checked = configure(server, keys);
    assert_eq!(checked.status, Some(0), "{checked:?}");
    server.process.as_ref().unwrap().signal(Signal::HUP);
}

fn file_keys(server: &Machine) -> String {
    let [chain, key] = ["fullchain.pem", "privkey.pem"].map(|name| server.dir().join(name));
    format!("http_cert_file = {chain:?}\nhttp_key_file = {key:?}")
}

/// Writes a new file and points the symbolic link `name` at it, as certbot does.
fn link(server: &Machine, name: &str, text: &str) {
    let (_, file) = tempfile::NamedTempFile::new_in(server.dir()).unwrap().keep().unwrap();
    fs::write(&file, text).unwrap();
    symlink(file, server.dir().join("link")).unwrap();
    fs::rename(server.dir().join("link"), server.dir().join(name)).unwrap();
}

fn install(server: &Machine, identity: &Identity) {
    link(server, "fullchain.pem", &identity.certificate.pem());
    link(server, "privkey.pem", &identity.key.serialize_pem());
}

fn presents(server: &Machine, public: &Authority, identity: &Identity) -> Result<(), String> {
    let shown = connect(server, &public.client(None), PUBLIC)?.server_certificate();
    require(shown == identity.certificate.der().to_vec(), server.log().lines())
}

/// Waits until the server's `https_certificate_*` health conditions are exactly `expected`, given without the prefix.
#[track_caller]
fn until_conditions(fleet: &Fleet, server: &Machine, expected: &[&str]) {
    let client = cluster_client(fleet);
    until("the conditions", || {
        let health = HttpClient::over(connect(server, &client, "localhost")?).get("/v1/holdfast/health").text();
        let found = health.split('"').filter_map(|word| word.strip_prefix("https_certificate_"));
        require(health.contains("Status") && found.eq(expected.iter().copied()), &health)
    });
}

#[test]
fn further_names_follow_a_reload_and_outlast_a_repeated_join_and_a_new_ca() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let hf2 = fleet.join("hf2", &fleet.server_tokens[0]);
    let client = cluster_client(&fleet);
    assert!(connect(&hf2, &client, PUBLIC).is_err());
    for (keys, error) in [
        ("http_names = ['server.eu.nomad']", "would claim a role"),
        ("http_names = ['a', 'X.Node.HOLDFAST.']", "item 2 ends in"),
        ("http_names = ['*.example.org']", "is not a name"),
        ("http_names = ['example.org:443']", "without a port"),
        ("http_cert_file = 'alone.pem'", "needs tls.http_key_file"),
    ] {
        let refusal = configure(&hf2, keys).failed(1);
        assert!(refusal.contains(error), "{refusal}");
    }

    let keys = format!("http_names = ['{PUBLIC}', '192.0.2.7']");
    reload_with(&hf2, &keys);
    let mut peer = until("the name", || connect(&hf2, &client, PUBLIC));
    peer.write(format!("GET /ui/ HTTP/1.1\r\nHost: {PUBLIC}\r\n\r\n").as_bytes());
    assert_eq!(HttpClient::over(peer).response().status, 200);
    connect(&hf2, &client, "192.0.2.7").unwrap();

    assert_eq!(hf2.holdfast(&fleet, &["join", &fleet.server_tokens[0]]).status, Some(0));
    assert!(fs::read_to_string(hf2.config()).unwrap().contains(&keys));
    let before = connect(&hf2, &client, PUBLIC).unwrap().server_certificate();
    fleet.ok(&["ca", "rotate"]);
    until("a new certificate", || require(connect(&hf2, &client, PUBLIC)?.server_certificate() != before, ()));

    reload_with(&hf2, "");
    until("the end of the name", || require(connect(&hf2, &client, PUBLIC).is_err(), ()));
    connect(&hf2, &client, "localhost").unwrap();
}

#[test]
fn a_public_certificate_follows_its_files_and_the_last_good_one_stays() {
    let ((fleet, hf1), public) = (Fleet::init(&[]), Authority::new());
    let [first, second] = [1, 2].map(|serial| public.issue("*.example.org", serial));
    install(&hf1, &first);
    let keys = format!("{}\nhttp_names = ['own.example.org']", file_keys(&hf1));
    reload_with(&hf1, &keys);
    until("the first certificate", || presents(&hf1, &public, &first));
    let client = cluster_client(&fleet);
    for name in ["own.example.org", "localhost", "hf1", "server.global.nomad", &hf1.rpc.ip().to_string()] {
        until(name, || connect(&hf1, &client, name));
    }
    assert!(fleet.ok(&["ui"]).starts_with("https://"));
    let doctor = fleet.holdfast(&["doctor", "-c", hf1.config().to_str().unwrap()]);
    assert!(doctor.out.contains("fullchain.pem"), "{doctor:?}");

    // A certificate that does not match its key blocks neither renewal nor reload, and the last valid pair stays in
    // use.
    link(&hf1, "fullchain.pem", &second.certificate.pem());
    hf1.log().until("does not match the key in tls.http_key_file");
    let own = || connect(&hf1, &client, "localhost").unwrap().server_certificate();
    let before = own();
    fleet.ok(&["ca", "rotate"]);
    until("a renewal", || require(own() != before, ()));
    presents(&hf1, &public, &first).unwrap();
    reload_with(&hf1, &keys.replace("own.example.org", "other"));
    until("the reload", || connect(&hf1, &client, "other"));
    until_conditions(&fleet, &hf1, &["refused"]);
    presents(&hf1, &public, &first).unwrap();

    install(&hf1, &second);
    until_conditions(&fleet, &hf1, &[]);
    presents(&hf1, &public, &second).unwrap();

    link(&hf1, "fullchain.pem", &(second.certificate.pem() + &public.certificate.pem()[..200]));
    until_conditions(&fleet, &hf1, &["refused"]);
    install(&hf1, &public.issue_with(PUBLIC, 3, |params| params.not_after = (SystemTime::now() - DAY).into()));
    hf1.log().until("has expired or is not valid yet");
    presents(&hf1, &public, &second).unwrap();

    reload_with(&hf1, "");
    until_conditions(&fleet, &hf1, &[]);
    assert!(presents(&hf1, &public, &second).is_err());
}

#[test]
fn a_server_starts_without_its_public_certificate_and_reports_the_expiry() {
    let ((fleet, mut hf1), public) = (Fleet::init(&[]), Authority::new());
    hf1.kill();
    let checked = configure(&hf1, &file_keys(&hf1));
    assert!(checked.status == Some(0) && checked.err.contains("tls.http_cert_file"), "{checked:?}");
    hf1.start();
    fleet.until_voters(1);
    until_conditions(&fleet, &hf1, &["refused"]);

    let now = SystemTime::now();
    for (ends, condition) in [(now - DAY, "expired"), (now + DAY, "expiring")] {
        let dates = ((now - 80 * DAY).into(), ends.into());
        install(&hf1, &public.issue_with(PUBLIC, 1, |params| (params.not_before, params.not_after) = dates));
        until_conditions(&fleet, &hf1, &[condition]);
    }
    let mut http = HttpClient::over(connect(&hf1, &public.client(None), PUBLIC).unwrap());
    assert_eq!(http.get("/readyz").status, 200);
    assert!(http.get("/v1/metrics").text().contains("fullchain.pem"));
}
