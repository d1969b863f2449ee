//! Renewal of certificates and rotation of the CA on running servers and relays, as holdfast-setups(7) shows them.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{ExtendedKeyUsagePurpose, date_time_ymd};
use rustix::process::Signal;

use super::{Host, SERVER, output_of};
use crate::rig::cli::{Follow, Ran};
use crate::rig::cluster::secured::{assert_figures, until_whole};
use crate::rig::cluster::{Cluster, Server};
use crate::rig::tls::{Authority, Files, Identity};
use crate::rig::{self, Daemon, Setup, Value, eventually, require, until};

const MANUAL: &str = include_str!("../../../man/holdfast-setups.7.md");
const RELOAD: &str = "PUT /v1/agent/reload";

/// Returns the shell scripts of a section of the manual.
fn blocks(heading: &str) -> Vec<String> {
    let section = MANUAL.split("\n### ").find(|section| section.starts_with(heading)).unwrap();
    let blocks = section.split("```sh\n").skip(1);
    blocks.map(|block| block.split_once("\n```").unwrap().0.to_owned()).collect()
}

/// Returns a shell that runs `script` in `folder`, with the programs under test on its path.
fn shell(folder: &Path, script: &str) -> Command {
    let program = rig::built("holdfast", env!("CARGO_BIN_EXE_holdfast"));
    let path = format!("{}:{}", program.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("sh");
    command.args(["-ec", script, "sh"]).current_dir(folder).env("PATH", path);
    command
}

#[track_caller]
fn run(folder: &Path, script: &str) {
    Ran::of(shell(folder, script).output().unwrap()).ok();
}

fn health(daemon: &Daemon) -> String {
    daemon.http("GET /v1/agent/health").text()
}

fn since_1970() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
}

fn listening_only(authority: &Authority, serial: u64) -> Identity {
    authority.issue_with(SERVER, serial, |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    })
}

#[test]
fn the_manuals_hook_installs_a_good_certificate_and_reports_a_bad_one() {
    let setup = Setup::new("");
    let files = Files { folder: setup.folder().to_owned() };
    let folder = files.folder.as_path();
    run(folder, "holdfast tls ca; holdfast tls cert --server; holdfast tls cert --cli --name renewer");
    let daemon = setup.config(&files.table("")).start();
    let [hook, usage] = &blocks("Renew or revoke")[..] else { panic!("the section has other examples") };
    let here = |text: &str| {
        ["/etc/holdfast/tls", "/root/holdfast-ca", "/usr/local/sbin"]
            .iter()
            .fold(text.to_owned(), |text, path| text.replace(path, folder.to_str().unwrap()))
    };
    fs::write(folder.join("hook"), here(hook).replace("127.0.0.1:4647", &daemon.rpc.to_string())).unwrap();
    run(folder, "install hook holdfast-renew");
    let renew = |script: &str| {
        Ran::of(shell(folder, &here(script)).env("HOLDFAST_RPC_ADDR", daemon.rpc.to_string()).output().unwrap())
    };
    let installed = || ["server.pem", "server-key.pem"].map(|name| fs::read(folder.join(name)).unwrap());
    let ends = || daemon.metrics().labelled("holdfast.tls.certificate_expiry", &here("/etc/holdfast/tls/server.pem"));

    let (first, first_end) = (installed(), ends());
    assert!(renew(usage).ok().ends_with("Reloaded.\n"));
    let second = installed();
    assert!(second != first && ends() < first_end, "the new certificate has 30 days");

    // `step ca renew` keeps the key, so the hook is given the installed one.
    renew("/usr/local/sbin/holdfast-renew next.pem /etc/holdfast/tls/server-key.pem").ok();
    assert!(installed() == second);

    let refused = renew(&usage.replace("--server", "--server --region west")).failed(1);
    assert!(refused.contains("is not for server.global.nomad"), "{refused}");
    assert!(installed() == second, "the files that work are back for the next start");
    assert_eq!(daemon.metric("holdfast.config.reload_failed"), 0.0, "no alert remains");
    let several = daemon.holdfast(&["operator", "reload", "--address", &format!("{0},{0}", daemon.rpc)]);
    assert!(several.failed(2).contains("one server"));
}

// R8.14
#[test]
fn a_reload_answers_with_its_result() {
    let host = Host::new("", "");
    let daemon = host.setup.start();
    let before = host.shown(&daemon);
    let refuse = |words: &str| {
        let response = daemon.http(RELOAD);
        let (status, body) = (response.status, response.text());
        assert!(status == 400 && body.contains("the old one stays in force") && body.contains(words), "{body}");
        assert_eq!((host.shown(&daemon), daemon.metric("holdfast.config.reload_failed")), (before.clone(), 1.0));
    };
    let early = host.authority.issue_with(SERVER, 4, |params| {
        params.not_before = date_time_ymd(1970, 1, 2) + since_1970();
    });
    for (identity, words) in [
        (host.authority.issue("*.global.nomad", 2), "only by a wildcard"),
        (listening_only(&host.authority, 3), "lacks the use clientAuth"),
        (early, "is not good yet"),
    ] {
        host.files.show(&identity);
        refuse(words);
        for (status, text) in [output_of(host.setup.command().arg("-t")), host.doctor()] {
            assert!(status == Some(1) && text.contains(words), "{text}");
        }
    }
    // A new region takes effect only at a restart, so a reload must refuse a certificate for that region.
    host.files.show(&host.authority.issue("server.west.nomad", 5));
    let _ = host.setup.clone().config(&format!("region = \"west\"\n{}", host.files.table("")));
    refuse("is not for server.global.nomad");
    let _ = host.setup.clone().config("regoin = 1");
    refuse("regoin");

    // The certificate arrives before its key.
    host.setup.write_config();
    let renewed = host.authority.issue(SERVER, 6);
    fs::write(host.at("server.pem"), renewed.certificate.pem()).unwrap();
    refuse("does not match the key");
    host.files.show(&renewed);
    assert_eq!(daemon.http(RELOAD).status, 200);
    assert_ne!(host.shown(&daemon), before);
    assert_eq!(daemon.metric("holdfast.config.reload_failed"), 0.0);
}

#[test]
fn the_command_names_the_changes_that_need_a_restart() {
    let daemon = Daemon::start("");
    let _ = daemon.setup.clone().config("datacenter = \"other\"");
    let report = daemon.holdfast(&["--json", "operator", "reload"]).json();
    let name = daemon.holdfast(&["--json", "status"]).json()["server"]["name"].clone();
    assert_eq!(report, rig::json!({ "reloaded": true, "needs_restart": ["datacenter"], "server": name }));
}

#[test]
fn a_single_server_still_starts_and_renews_with_a_certificate_that_cannot_dial() {
    let host = Host::new("", "");
    host.files.show(&listening_only(&host.authority, 2));
    let daemon = host.setup.start();
    let before = host.shown(&daemon);
    host.files.show(&listening_only(&host.authority, 3));
    assert_eq!(daemon.http(RELOAD).status, 200);
    assert_ne!(host.shown(&daemon), before);
    assert!(!health(&daemon).contains("certificate"), "{}", health(&daemon));
}

// R8.14
#[test]
fn health_follows_the_certificate_in_force() {
    let host = Host::new("", "");
    host.files.show(&host.authority.issue("server.west.nomad", 2));
    let daemon = host.setup.start();
    daemon.log.until("health condition began: name=certificate_refused");
    host.files.show(&host.authority.issue_with(SERVER, 3, |params| {
        params.not_after = date_time_ymd(1970, 1, 1) + since_1970() + Duration::from_secs(4);
    }));
    assert_eq!(daemon.http(RELOAD).status, 200);
    daemon.log.until("health condition ended: name=certificate_refused");
    daemon.log.until("health condition began: name=certificate_expired severity=unavailable");
    assert_ne!(daemon.http("GET /v1/agent/health").status, 200);

    host.files.show(&host.authority.issue(SERVER, 4));
    assert_eq!(daemon.http(RELOAD).status, 200);
    eventually("good health", || (daemon.http("GET /v1/agent/health").status == 200).then_some(()));
}

#[test]
fn a_relay_keeps_its_certificate_through_a_reload_and_an_upgrade_with_a_bad_one() {
    let host = Host::new("", "");
    let server = host.setup.start();
    let setup = Setup::new("");
    let files = Files::write(setup.folder(), &host.authority, &listening_only(&host.authority, 2));
    let dials = host.authority.issue("client.global.nomad", 3);
    let (cert_file, key_file) = (files.folder.join("dial.pem"), files.folder.join("dial-key.pem"));
    fs::write(&cert_file, dials.certificate.pem()).unwrap();
    fs::write(&key_file, dials.key.serialize_pem()).unwrap();
    let relay = format!("servers = [\"{}\"]\ncert_file = {cert_file:?}\nkey_file = {key_file:?}", server.rpc);
    let relay = setup.config(&format!("role = \"relay\"\n[cluster]\n[relay]\n{relay}\n{}", files.table(""))).start();
    assert_eq!(relay.http(RELOAD).status, 200);
    let before = host.shown(&relay);

    files.show(&host.authority.issue_for(SERVER, 4, 0));
    let response = relay.http(RELOAD);
    let (status, body) = (response.status, response.text());
    assert!(status == 400 && body.contains("has expired"), "{status}: {body}");
    relay.signal(Signal::USR2);
    relay.log.until("the new process did not become ready, this one continues");
    assert_eq!(host.shown(&relay), before);
}

/// Returns the members' health by name, according to the metrics of the leader.
fn members_in_metrics(cluster: &Cluster) -> Result<[f64; 3], String> {
    let metrics = rig::daemon::Metrics(cluster.servers[cluster.leader()].get("/v1/metrics")?);
    Ok(["s1", "s2", "s3"].map(|name| metrics.labelled("holdfast.member.healthy", name)))
}

/// Reloads each server in turn, waiting for a healthy cluster after each, then waits for the benchmark to advance.
fn reload_all(cluster: &Cluster) {
    for host in &cluster.servers {
        host.json("PUT", "/v1/agent/reload", "").unwrap();
        until_whole(&cluster.servers);
    }
    cluster.until_bench_advances();
}

/// Returns the number of servers that admit each certificate. All calls run at once, as a refused one may be retried
/// until its timeout.
fn admitted<const N: usize>(cluster: &Cluster, stems: [&str; N]) -> [usize; N] {
    let start = |stem: &str, host: &Server| {
        let mut command = cluster.cli();
        command.args(["--cert-file", &format!("{stem}.pem"), "--key-file", &format!("{stem}-key.pem")]);
        command.args(["--address", &host.ports.rpc.to_string(), "--timeout", "3s", "var", "list", "none"]);
        Follow::start(&mut command)
    };
    let calls = stems.map(|stem| cluster.servers.iter().map(|host| start(stem, host)).collect::<Vec<_>>());
    calls.map(|mut calls| calls.iter_mut().map(Follow::status).filter(|status| *status == Some(0)).count())
}

fn assert_no_call_failed(results: &Value) {
    for key in ["failed", "unknown", "lock_calls_failed"] {
        assert_eq!(results[key].as_f64(), Some(0.0), "{key} in {results:#}");
    }
    assert_figures(results, &["writes", "locks_acquired"]);
}

// R1.13, R8.13
#[test]
#[ignore = "takes long"]
fn three_servers_under_load_rotate_their_ca_as_the_manual_says() {
    let mut cluster = Cluster::secured();
    cluster.use_revocation_lists();
    let folder = cluster.folder().to_owned();
    let [trust_both, reissue, drop_old] = &blocks("Replace your CA")[..] else { panic!("the steps have changed") };
    run(
        &folder,
        "mkdir old; cd old; holdfast tls ca; holdfast tls cert --server
         for name in admin stolen; do holdfast tls cert --cli --name $name; done
         holdfast tls crl --revoke stolen.pem; cp ca.pem crl.pem server*.pem admin*.pem ..",
    );
    cluster.bootstrap();

    run(&folder, trust_both);
    run(&folder, "holdfast tls cert --cli --name stolen --dir new");
    run(&folder, "holdfast tls crl --dir new --out new/crl.pem --revoke new/stolen.pem; cp old/crl.pem crl.pem");
    let (status, text) = cluster.servers[0].request("PUT", "/v1/agent/reload", "");
    assert!(status == 400 && text.contains("no list of CA 2"), "{status}: {text}");
    run(&folder, trust_both.lines().last().unwrap());
    let bench = cluster.start_bench(&cluster.health_option());
    reload_all(&cluster);

    run(&folder, reissue);
    run(&folder, "cp new/server*.pem .");
    reload_all(&cluster);
    let counts = admitted(&cluster, ["old/admin", "new/admin", "old/stolen", "new/stolen"]);
    assert_eq!(counts, [3, 3, 0, 0]);
    assert_no_call_failed(&cluster.finish_bench(bench));

    run(&folder, "cp new/admin*.pem .");
    let bench = cluster.start_bench(&cluster.health_option());
    run(&folder, drop_old);
    reload_all(&cluster);
    assert_eq!(admitted(&cluster, ["old/admin", "new/admin", "new/stolen"]), [0, 3, 0]);
    assert_no_call_failed(&cluster.finish_bench(bench));

    let follower = if cluster.leader() == 2 { 1 } else { 2 };
    let mut expected = [1.0; 3];
    until("healthy members", || members_in_metrics(&cluster).and_then(|seen| require(seen == expected, seen)));
    cluster.servers[follower].daemon = None;
    expected[follower] = 0.0;
    until("an unhealthy member", || members_in_metrics(&cluster).and_then(|seen| require(seen == expected, seen)));
}

// R8.13
#[test]
fn a_reload_with_the_same_files_keeps_an_expired_peer_until_it_is_revoked() {
    let host = Host::new("", "");
    host.files.revocations(&host.authority.revoke(&[]));
    let crl = format!("crl_file = {:?}", host.at("crl.pem"));
    let daemon = host.setup.clone().config(&host.files.table(&crl)).start();
    let ends = since_1970() + Duration::from_secs(5);
    let brief = host.authority.issue_with(SERVER, 7, |params| params.not_after = date_time_ymd(1970, 1, 1) + ends);
    let peer = rig::Peer::dial(daemon.rpc).secure(&host.authority.client(Some(&brief)), SERVER).unwrap();
    let mut conn = rig::RpcConn::over(peer, 1);
    conn.call(0, "Status.Ping", &rig::json!({})).ok();
    eventually("the expiry", || (since_1970() > ends + Duration::from_secs(1)).then_some(()));
    assert_eq!(daemon.http(RELOAD).status, 200);
    conn.call(0, "Status.Ping", &rig::json!({})).ok();

    host.files.revocations(&host.authority.revoke(&[7]));
    assert_eq!(daemon.http(RELOAD).status, 200);
    conn.until_closed();
}
