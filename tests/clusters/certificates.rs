//! Certificates and keys as operators have them: spoilt, expired, of somebody else. What `-t`, a start, a reload and the
//! doctor say of them is the same, and no part of a key is ever said.

mod renewal;

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Output};

use crate::rig::cluster::{Cluster, Shape};
use crate::rig::peer::Peer;
use crate::rig::tls::{Authority, Files, Identity};
use crate::rig::{self, Daemon, Setup, TIMEOUT, Value};
use rcgen::{KeyPair, PKCS_ED25519};
use rustix::process::Signal;

const SERVER: &str = "server.global.nomad";

/// All that a program said.
fn output_of(command: &mut Command) -> (Option<i32>, String) {
    let Output { status, stdout, stderr } = command.output().unwrap();
    (status.code(), format!("{}{}", String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr)))
}

/// The pieces of a key, as text and as numbers of bytes.
fn pieces(pem: &str) -> Vec<String> {
    let body: String = pem.lines().filter(|line| !line.contains("-----")).collect();
    let pieces = body.as_bytes().chunks(8).filter(|piece| piece.len() == 8);
    let written = |piece: &[u8]| {
        [String::from_utf8_lossy(piece).into_owned(), format!("{piece:?}").trim_matches(['[', ']']).to_owned()]
    };
    pieces.flat_map(written).collect()
}

/// A key as environment variables, secrets of build servers and hasty hands leave it.
fn spoilt(pem: &str) -> Vec<String> {
    let body = pem.lines().nth(1).unwrap();
    vec![
        pem.replace('\n', ""),
        pem.replace('\n', "\\n"),
        pem.replace("-----END", "----END"),
        pem.replace("-----BEGIN PRIVATE KEY-----\n", "-----BEGIN PRIVATE KEY "),
        pem.replace("KEY-----\n", "KEY----"),
        pem.replace('M', "!"),
        pem.replace("PRIVATE KEY", "EC PRIVATE KEY"),
        pem.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY"),
        body.to_owned(),
        format!("-----BEGIN {body}"),
    ]
}

struct Host {
    setup: Setup,
    authority: Authority,
    files: Files,
}

impl Host {
    fn new(more: &str, tls: &str) -> Host {
        let (authority, setup) = (Authority::new(), Setup::new(""));
        let files = Files::write(setup.folder(), &authority, &authority.issue(SERVER, 1));
        let setup = setup.config(&format!("{more}\n{}", files.table(tls)));
        Host { setup, authority, files }
    }

    fn at(&self, file: &str) -> String {
        self.setup.folder().join(file).to_str().unwrap().to_owned()
    }

    fn doctor(&self) -> (Option<i32>, String) {
        output_of(rig::cli::program().args(["doctor", "-c"]).arg(self.setup.config_file()))
    }

    /// Serial number of what a server shows.
    fn shown(&self, daemon: &Daemon) -> Vec<u8> {
        let client = self.authority.client(Some(&self.authority.issue("client.global.nomad", 100)));
        Peer::dial(daemon.rpc).secure(&client, SERVER).unwrap().server_certificate()
    }
}

// R8.15
#[test]
fn private_keys_never_appear_in_output() {
    let host = Host::new("", "");
    let daemon = host.setup.start();
    let mut refusals = 0;
    let made = |sample: &str| sample[sample.find("-----BEGIN").unwrap()..].to_owned();
    let keys = [
        (host.authority.issue(SERVER, 2).key.serialize_pem(), usize::MAX),
        // Of other kinds, the first ways to spoil them.
        (KeyPair::generate_for(&PKCS_ED25519).unwrap().serialize_pem(), 4),
        (made(include_str!("../../src/wire/pem/samples/rsa1024-key.pem")), 2),
        (made(include_str!("../../src/wire/pem/samples/p521-key.pem")), 2),
    ];
    for (pem, ways) in keys {
        let pieces = pieces(&pem);
        let check = |place: &str, text: &str| {
            let found = pieces.iter().find(|piece| text.contains(piece.as_str()));
            assert_eq!(found, None, "{place}: {text}");
        };
        for (nth, text) in spoilt(&pem).into_iter().take(ways).enumerate() {
            fs::write(host.at("server-key.pem"), &text).unwrap();
            let (status, text_of_test) = output_of(host.setup.command().arg("-t"));
            assert_eq!(status, Some(1), "{nth}: the key is not of the certificate");
            check("-t", &text_of_test);
            let (status, text_of_start) = output_of(&mut host.setup.command());
            assert_eq!(status, Some(1), "{nth}");
            check("start", &text_of_start);
            check("doctor", &host.doctor().1);
            let (ca, cert, key) = (host.at("ca.pem"), host.at("server.pem"), host.at("server-key.pem"));
            let secure = ["--ca-file", &ca, "--cert-file", &cert, "--key-file", &key];
            check("--key-file", &output_of(daemon.cli().args(secure).arg("status")).1);
            let signer = ["tls", "cert", "--cli", "--ca", &ca, "--ca-key", &key, "--dir", &host.at("new")];
            check("tls cert", &output_of(rig::cli::program().args(signer)).1);
            // Monitors are sent the same lines.
            daemon.signal(Signal::HUP);
            refusals += 1;
            daemon.log.until_count("configuration not reloaded", refusals);
            // Where the name of its file belongs, too.
            check("--key-file KEY", &output_of(daemon.cli().args(secure).args(["--key-file", &text, "status"])).1);
            check("--key-file=KEY", &output_of(daemon.cli().arg(format!("--key-file={text}")).arg("status")).1);
            check("--token-file KEY", &output_of(daemon.cli().arg(format!("--token-file={text}")).arg("status")).1);
            check("holdfastd KEY", &output_of(rig::daemon::program().arg(&text)).1);
            let pasted = host.setup.folder().join("pasted.toml");
            for config in
                [text.clone(), format!("region = {text:?}"), format!("{text:?} = 1"), format!("[tls]\n{text}")]
            {
                fs::write(&pasted, config).unwrap();
                check("configuration", &output_of(rig::daemon::program().arg("-t").arg("-c").arg(&pasted)).1);
            }
            let tls = format!("[tls]\nrpc = true\nca_file = {ca:?}\ncert_file = {cert:?}\nkey_file = {text:?}");
            fs::write(&pasted, format!("data_dir = \"/nowhere\"\n{tls}")).unwrap();
            check("tls.key_file = KEY", &output_of(rig::daemon::program().arg("-t").arg("-c").arg(&pasted)).1);
        }
        check("the log", &daemon.log.lines().join("\n"));
    }
}

#[test]
fn token_file_contents_never_appear_in_output() {
    let daemon = Daemon::start("");
    let token = "5ee8a9de-51fb-4d38-a8e0-3d2ab3d8b6a9";
    let file = daemon.setup.folder().join("token");
    fs::write(&file, format!("{token}\nand more\n")).unwrap();
    for line in [
        &["--token-file", token, "status"][..],
        &["--token-file", file.to_str().unwrap(), "status"],
        &["status", token],
        &["--timeout", token, "status"],
        &[&format!("--token={token}"), "status"],
        &["var", "put", "app/db", token],
    ] {
        let (status, text) = output_of(daemon.cli().args(line));
        assert!(status == Some(2) && !text.contains(token), "{text}");
    }
    // With the mark that editors put before it, it is the same token.
    fs::write(&file, format!("\u{feff}{token}\r\n")).unwrap();
    daemon.holdfast(&["--token-file", file.to_str().unwrap(), "status"]).ok();
}

/// Certificates that others refuse, and what is said of each.
fn refused(host: &Host) -> [(&'static str, Identity, &'static str); 3] {
    let expired = host.authority.issue_for(SERVER, 11, 0);
    [
        ("expired", expired, "has expired"),
        ("name", host.authority.issue("server.west.nomad", 12), "is not for server.global.nomad"),
        ("authority", Authority::new().issue(SERVER, 13), "has signed the certificate"),
    ]
}

// R8.14
#[test]
fn unusable_certificate_is_refused_on_reload_and_reported_at_start() {
    let host = Host::new("", "");
    let daemon = host.setup.start();
    let before = host.shown(&daemon);
    for (what, identity, words) in refused(&host) {
        host.files.show(&identity);
        let (status, text) = output_of(host.setup.command().arg("-t"));
        assert!(status == Some(1) && text.contains(words) && text.starts_with("tls.cert_file: "), "{what}: {text}");
        let verdict = text.lines().next().unwrap();
        let refusals = daemon.log.count("the old one stays in force");
        daemon.signal(Signal::HUP);
        let line = daemon.log.until_count("the old one stays in force", refusals + 1);
        assert!(line.contains(verdict), "{what}: {line}");
        assert_eq!(host.shown(&daemon), before, "{what}");
        let (status, report) = host.doctor();
        assert_eq!(status, Some(1), "{what}: {report}");
        let [key, rest] = verdict.splitn(2, ": ").collect::<Vec<_>>()[..] else { panic!("{verdict}") };
        let (detail, remedy) = rest.rsplit_once("; ").unwrap();
        assert!(report.contains(key) && report.contains(detail) && report.contains(remedy), "{what}: {report}");
        // An operator can bring the server up all the same.
        let started = Setup::new("").config(&host.files.table("")).start();
        assert!(started.log.until("others will refuse this server's certificate").contains(verdict), "{what}");
        assert_eq!(started.http("GET /livez").status, 200);
    }
    // The key of another certificate: nothing can be made of that.
    host.files.show(&host.authority.issue(SERVER, 2));
    fs::write(host.at("server-key.pem"), host.authority.issue(SERVER, 3).key.serialize_pem()).unwrap();
    let (status, text) = output_of(host.setup.command().arg("-t"));
    assert!(status == Some(1) && text.contains("does not match the key in"), "{text}");
    assert!(output_of(&mut host.setup.command()).1.contains(text.trim()));
    daemon.signal(Signal::HUP);
    daemon.log.until(text.trim());
    assert_eq!(host.shown(&daemon), before);
    // And a good one is taken.
    host.files.show(&host.authority.issue(SERVER, 4));
    daemon.reload();
    assert_ne!(host.shown(&daemon), before);
}

/// Waits until the service manager is told this.
fn until_notified(manager: &UnixDatagram, line: &str) {
    let mut buffer = [0; 4096];
    loop {
        let count = manager.recv(&mut buffer).unwrap();
        if String::from_utf8_lossy(&buffer[..count]).lines().any(|found| found == line) {
            return;
        }
    }
}

// R8.8, R8.14
#[test]
fn an_expired_certificate_is_replaced_while_the_server_is_not_ready() {
    // Two others that are not there: it waits for them for ever.
    let cluster = "[cluster]\nbootstrap_expect = 3\njoin = [\"127.0.0.1:1\", \"127.0.0.1:2\"]";
    let host = Host::new(cluster, "");
    host.files.show(&host.authority.issue_for(SERVER, 11, 0));
    let path = host.setup.folder().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(TIMEOUT)).unwrap();
    let setup = host.setup.clone().without_leader().env("NOTIFY_SOCKET", path.to_str().unwrap());
    let daemon = setup.start();
    // The manager passes a reload on only to a service that has started.
    until_notified(&manager, "READY=1");
    host.files.show(&host.authority.issue(SERVER, 2));
    daemon.signal(Signal::HUP);
    until_notified(&manager, "RELOADING=1");
    until_notified(&manager, "READY=1");
    daemon.log.until("configuration reloaded");
    host.shown(&daemon);
    assert_eq!(daemon.log.count(rig::daemon::SERVING), 0, "it was never ready");
}

#[test]
fn without_a_leader_the_doctor_gives_no_false_alarm() {
    let cluster = "[cluster]\nbootstrap_expect = 3\njoin = [\"127.0.0.1:1\", \"127.0.0.1:2\"]";
    let daemon = Setup::new(cluster).without_leader().start();
    let ports = format!("[listen]\nrpc = \"{}\"\nhttp = \"{}\"\n{cluster}", daemon.rpc, daemon.http);
    let found = |data_dir: &Path, verdict: &str| -> Vec<String> {
        let file = daemon.setup.folder().join("doctor.toml");
        fs::write(&file, format!("data_dir = {data_dir:?}\n{ports}\n")).unwrap();
        let output = rig::cli::program().args(["doctor", "--json", "-c"]).arg(&file).output().unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let all = report["checks"].as_array().unwrap().iter();
        all.filter(|one| one["group"] == "ports" && one["verdict"] == verdict).map(Value::to_string).collect()
    };
    let ours = found(&daemon.setup.data_dir(), "ok");
    assert!(ours.len() == 2 && ours.iter().all(|one| one.contains("which answers")), "{ours:#?}");
    // The same ports for another server: it could not start.
    let other = tempfile::tempdir().unwrap();
    fs::write(other.path().join("server-id"), "5ee8a9de-51fb-4d38-a8e0-3d2ab3d8b6a9\n").unwrap();
    let taken = found(other.path(), "fail");
    assert!(taken.len() == 2 && taken.iter().all(|one| one.contains("another server")), "{taken:#?}");
}

// R8.8, R8.14
#[test]
fn a_fleet_with_expired_certificates_gets_new_ones_without_a_restart() {
    let authority = Authority::new();
    let mut cluster = Cluster::prepare(Shape::of(3));
    let files: Vec<Files> = (0..3)
        .map(|at| {
            let folder = cluster.servers[at].setup.folder().to_owned();
            let files = Files::write(&folder, &authority, &authority.issue_for(SERVER, 10 + at as u64, 0));
            cluster.servers[at].own_tables = files.table("");
            files
        })
        .collect();
    (0..3).for_each(|at| cluster.run(at));
    for (at, files) in files.iter().enumerate() {
        let daemon = cluster.daemon(at);
        daemon.log.until("others will refuse this server's certificate");
        assert_eq!(daemon.log.count("serving requests"), 0, "nobody lets it in");
        files.show(&authority.issue(SERVER, 20 + at as u64));
        daemon.signal(Signal::HUP);
        daemon.log.until("configuration reloaded");
    }
    cluster.until_ready();
}
