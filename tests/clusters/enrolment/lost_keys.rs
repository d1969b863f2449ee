//! Clusters that have lost their key ring, and with it the key of their CA.

use std::io::{Read, Write};
use std::net::TcpStream;

use rustix::process::Signal;
use rustls::time_provider::TimeProvider;
use rustls_pki_types::{PrivateKeyDer, UnixTime};

use super::rebuilds::{back_up, rebuild};
use super::*;

const ROTATE: [&str; 4] = ["ca", "rotate", "--compromised", "--force"];
const ADVICE: &str = "run \"holdfast ca rotate --compromised --force\" as root on a server";

fn lose_keys(server: &mut Machine) {
    server.kill();
    fs::remove_dir_all(server.dir().join("data/keyring")).unwrap();
}

fn signal(machine: &Machine, signal: Signal) {
    machine.process.as_ref().unwrap().signal(signal);
}

fn certificate(server: &Machine) -> String {
    fs::read_to_string(server.dir().join("enrolment/cert.pem")).unwrap()
}

#[track_caller]
fn until_health(fleet: &Fleet, text: &str) -> String {
    until(text, || {
        let ran = fleet.holdfast(&["server", "health"]);
        require(ran.out.contains(text), &ran).map(|()| ran.out)
    })
}

#[track_caller]
fn until_healthy(fleet: &Fleet) {
    until_health(fleet, "Healthy: yes");
}

/// Waits until certificates that are issued now with this lifetime have expired.
fn outlast(lifetime: Duration) {
    let all_expired = SystemTime::now() + lifetime + Duration::from_secs(1);
    until("the expiry", || require(SystemTime::now() > all_expired, ()));
}

#[test]
#[ignore = "takes long"]
fn the_remedy_for_lost_keys_works_and_shuts_out_no_running_machine() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let mut web = fleet.join("web", &fleet.agent_token);
    fleet.ok(&["var", "put", "db", "a=b"]);
    fleet.ok(&["kv", "put", "key", "old"]);
    let holder = Follow::start(fleet.cli().args(["var", "lock", "--ttl", "1h", "job", "sleep", "600"]));
    until("the lock", || require(fleet.ok(&["var", "lock", "ls"]).contains("job"), ()));
    drop(holder);
    let (lost, old_ca) = (fleet.json(&["operator", "keyring", "list"])[0]["id"].clone(), fleet.ok(&["ca", "show"]));
    let (_kept, before) = back_up(&fleet, &hf1);
    lose_keys(&mut hf1);
    hf1.start();
    assert!(until_health(&fleet, "missing_keys").contains(ADVICE));
    assert!(hf1.log().until("certificate not renewed").contains(ADVICE));
    hf1.log().until("key file added");
    let dir = hf1.dir().to_str().unwrap().to_owned();
    let admin = ["profile", "admin", "--dir", &dir];
    let enrolled = fleet.enrolments().len();
    for line in [&["ca", "rotate"][..], &admin] {
        assert!(fleet.holdfast(line).failed(1).contains(ADVICE), "{line:?}");
    }
    assert_eq!(fleet.enrolments().len(), enrolled, "a profile without a certificate was left behind");

    // The server keeps its old certificate until the running agent has switched to the new CA, even if the server
    // restarts and the rotation is repeated.
    let old_certificate = certificate(&hf1);
    signal(&web, Signal::STOP);
    let interrupted = Follow::start(fleet.cli().args(ROTATE));
    hf1.log().until_count("certificate kept", 2);
    drop(interrupted);
    hf1.kill();
    hf1.start();
    until_health(&fleet, "ca_handover");
    let mut repeated = Follow::start(fleet.cli().args(ROTATE));
    hf1.log().until_count("certificate kept", 3);
    assert_eq!(certificate(&hf1), old_certificate);
    signal(&web, Signal::CONT);
    assert_eq!(repeated.status(), Some(0), "{:?}", repeated.err.lines());
    repeated.err.until_end();
    assert_eq!(repeated.err.count("agent web has not followed"), 0);
    assert!(certificate(&hf1) != old_certificate && !fleet.ok(&["ca", "show"]).contains(old_ca.trim()));
    web.register("after", 200);
    web.until_found("after");
    let (_kept, between) = back_up(&fleet, &hf1);

    fleet.ok(&["var", "lock", "break", "job"]);
    fleet.ok(&["var", "put", "--force", "db", "a=c"]);
    fleet.ok(&["kv", "put", "key", "new"]);
    let remove = ["operator", "keyring", "remove", lost.as_str().unwrap()];
    assert!(fleet.holdfast(&remove).failed(1).contains("holdfast-troubleshooting(7)"));
    let old = fleet.enrolments();
    fleet.ok(&admin);
    for row in old {
        match row["role"].as_str().unwrap() {
            "agent" => drop(fleet.ok(&["acl", "token", "delete", row["accessor_id"].as_str().unwrap()])),
            "profile" => drop(fleet.ok(&["enrolment", "revoke", row["id"].as_str().unwrap()])),
            _ => {}
        }
    }
    web.kill();
    assert_eq!(web.holdfast(&fleet, &["join", &fleet.token(&["--agent"])]).status, Some(0));
    web.start();
    web.register("again", 200);
    // The histories still have the values that the lost key has encrypted.
    assert!(fleet.holdfast(&remove).failed(1).contains("earlier versions"));
    fleet.ok(&["var", "history", "--erase", "--recursive", "--yes", "--namespace", "*", "/"]);
    assert!(fleet.holdfast(&remove).failed(1).contains("earlier versions"));
    fleet.ok(&["kv", "history", "--erase", "--recursive", "--yes", "/"]);
    assert!(fleet.holdfast(&remove).failed(1).contains("recovery-key --replace"));
    assert_eq!(fleet.holdfast(&["operator", "keyring", "recovery-key", "--replace"]).status, Some(0));
    fleet.ok(&remove);
    until_healthy(&fleet);

    // The lost key ring may have been stolen, so restoring an old snapshot must not bring back its CA.
    assert!(rebuild(&fleet, &mut hf1, &before).contains("had retired the snapshot's CA"));
    assert!(!fleet.ok(&["ca", "show"]).contains(old_ca.trim()));
    hf1.kill();
    let restore = ["init", "--reset", "--restore", &between[0], "--keyring", &between[1]];
    assert!(hf1.holdfast(&fleet, &restore).failed(2).contains("add --lost-keys if they are lost"));
    let forced = hf1.holdfast(&fleet, &[&restore[..], &["--lost-keys"]].concat());
    assert!(forced.status == Some(0) && forced.err.contains("stays unreadable"), "{forced:?}");
}

#[test]
#[ignore = "takes long"]
fn root_replaces_a_lost_ca_after_all_certificates_have_expired() {
    // Two servers have a leader only if each accepts the other.
    let (fleet, mut hf1) = Fleet::init(&["--certificate-lifetime", "8s"]);
    let mut hf2 = fleet.join("hf2", &fleet.server_tokens[0]);
    let mut web = fleet.join("web", &fleet.agent_token);
    hf2.log().until("key file added");
    fleet.until_voters(2);
    let mut colleague = Fleet::default();
    colleague.profile = web.dir().join("colleague.json");
    fleet.ok(&["profile", "create", "--admin", "--out", colleague.profile.to_str().unwrap(), "ann"]);
    web.kill();
    fleet.ok(&["node", "purge", "web"]);
    [&mut hf1, &mut hf2].into_iter().for_each(lose_keys);
    outlast(Duration::from_secs(8));
    [&mut hf1, &mut hf2, &mut web].into_iter().for_each(Machine::start);
    let refusal = fleet.holdfast(&["status"]).failed(1);
    assert!(refusal.contains(ADVICE) && !refusal.contains("set the clock"), "{refusal}");
    assert!(web.log().until("name=certificate_clock").contains("ca rotate --compromised --force"));
    assert!(hf2.log().until("name=certificate_expired").contains("ca rotate --compromised --force"));

    // A client with an expired certificate is refused even if it has a management token.
    assert_ne!(colleague.holdfast(&ROTATE).status, Some(0));
    let stored: Value = serde_json::from_slice(&fs::read(&colleague.profile).unwrap()).unwrap();
    let [profiles, servers] = [stored["certificate"].as_str().unwrap().to_owned(), certificate(&hf2)];
    let server_key = fs::read_to_string(hf2.dir().join("enrolment/key.pem")).unwrap();
    assert!(!is_admitted(&hf1, &profiles, stored["key"].as_str().unwrap()));
    assert!(is_admitted(&hf1, &servers, &server_key));

    let rotated = fleet.holdfast(&[&ROTATE[..], &["--certificate-lifetime", "90d"]].concat());
    assert!(rotated.status == Some(0) && rotated.err.contains("agent web has not followed"), "{rotated:?}");
    fleet.until_voters(2);
    assert!(!is_admitted(&hf1, &servers, &server_key));
    web.log().until("enrolment_refused");
    web.kill();
    assert_eq!(web.holdfast(&fleet, &["join", "--reset", &fleet.token(&["--agent"])]).status, Some(0));
    web.start();
    web.register("after", 200);

    // Root on a server can rotate the CA without a profile, and receives a new profile.
    let root = Fleet::default();
    root.ok(&[&ROTATE[..], &["--dir", hf2.dir().to_str().unwrap()]].concat());
    root.ok(&["var", "put", "back", "a=b"]);
}

#[test]
fn a_copy_of_the_key_ring_ends_the_lockout_after_the_expiry() {
    let (fleet, mut hf1) = Fleet::init(&["--certificate-lifetime", "5s"]);
    let (_kept, [_, key_ring]) = back_up(&fleet, &hf1);
    let (old_ca, old_certificate) = (fleet.ok(&["ca", "show"]), certificate(&hf1));
    lose_keys(&mut hf1);
    hf1.start();
    hf1.log().until("name=certificate_expired");
    assert!(Command::new("tar").args(["-xf", &key_ring, "-C"]).arg(hf1.dir()).status().unwrap().success());
    signal(&hf1, Signal::HUP);
    until_healthy(&fleet);
    assert_eq!(fleet.ok(&["ca", "show"]), old_ca);
    // With the key ring restored, the server refuses expired certificates again.
    let key = fs::read_to_string(hf1.dir().join("enrolment/key.pem")).unwrap();
    until("the refusal", || require(!is_admitted(&hf1, &old_certificate, &key), ()));
}

/// A fixed clock that lets a TLS client accept an expired server certificate.
#[derive(Debug)]
struct Stopped(UnixTime);

impl TimeProvider for Stopped {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.0)
    }
}

/// Returns whether `server` answers a client with this certificate. The client accepts an expired server certificate.
fn is_admitted(server: &Machine, chain: &str, key: &str) -> bool {
    let parse = |text: &str| CertificateDer::pem_slice_iter(text.as_bytes()).map(Result::unwrap).collect::<Vec<_>>();
    let own = parse(&certificate(server));
    let ends = x509_parser::parse_x509_certificate(&own[0]).unwrap().1.validity().not_after.timestamp();
    let clock = Arc::new(Stopped(UnixTime::since_unix_epoch(Duration::from_secs(ends.unsigned_abs()))));
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(own.iter().skip(1).cloned());
    let builder = rustls::ClientConfig::builder_with_details(crate::rig::tls::provider(), clock);
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let config = builder.with_client_auth_cert(parse(chain), PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap());
    let name = "server.global.nomad".try_into().unwrap();
    let mut tls = rustls::ClientConnection::new(Arc::new(config.unwrap()), name).unwrap();
    let mut socket = TcpStream::connect(server.rpc).unwrap();
    socket.set_read_timeout(Some(crate::rig::TIMEOUT)).unwrap();
    socket.write_all(&[4]).unwrap();
    tls.complete_io(&mut socket).unwrap();
    // The first byte selects plain RPC. The request is Status.Ping without arguments.
    let mut stream = rustls::Stream::new(&mut tls, &mut socket);
    let sent = stream.write_all(b"\x01\x82\xadServiceMethod\xabStatus.Ping\xa3Seq\x01\x80");
    sent.and_then(|()| stream.read_exact(&mut [0])).is_ok()
}
