//! Clusters that `holdfast init` and `holdfast join` make, each machine in a directory of its own.

mod administrators;
mod departures;
mod fleet;
mod from_consul;
mod full_memory;
mod https;
mod leaving;
mod lost_keys;
mod machine_profiles;
mod one_server;
mod page;
mod permissions;
mod prefixes;
mod profiles;
mod rebuilds;
mod releases;
mod repairs;
mod replacements;
mod revocations;
#[cfg(feature = "postgres")]
mod schedule;
mod sites;
mod undo;
mod withdrawals;

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use self::fleet::{Fleet, Machine};
use crate::rig::cli::{Follow, Ran};
use crate::rig::http::HttpClient;
use crate::rig::tunnel::Tunnel;
use crate::rig::{Peer, RpcConn, Value, json, require, throughout, until};

#[test]
fn a_cluster_grows_from_five_commands_and_outlives_its_first_machine() {
    let (mut fleet, [mut hf1, hf2, _hf3]) = Fleet::of_three(&[]);
    let web = fleet.join("web", &fleet.agent_token.clone());
    let db = fleet.join("db", &fleet.agent_token.clone());
    web.register("web", 200);
    db.until_found("web");
    assert_eq!(fs::metadata(&fleet.profile).unwrap().mode() & 0o777, 0o600);

    // A second run changes nothing, even with a token that has been used.
    let before = (fleet.enrolments().len(), fs::read(hf2.config()).unwrap());
    assert_eq!(hf2.holdfast(&fleet, &["join", &fleet.server_tokens[0]]).json()["changed"], false);
    assert_eq!(web.holdfast(&fleet, &["join", &fleet.agent_token]).json()["changed"], false);
    assert_eq!(hf1.holdfast(&fleet, &["init"]).json()["server_tokens"], json!([]));
    assert_eq!((fleet.enrolments().len(), fs::read(hf2.config()).unwrap()), before);

    // An address in the environment disables the whole profile, so its token goes nowhere else.
    let mut plain = fleet.cli();
    plain.env("HOLDFAST_RPC_ADDR", web.rpc.to_string()).args(["acl", "token", "list"]);
    assert!(Ran::of(plain.output().unwrap()).failed(1).contains("Permission denied"));

    // After losing its data, the first server rejoins the cluster instead of bootstrapping a new one.
    fleet.until_voters(3);
    fleet.ok(&["var", "put", "kept", "a=b"]);
    hf1.kill();
    fs::remove_dir_all(hf1.dir().join("data")).unwrap();
    assert!(hf1.holdfast(&fleet, &["init"]).failed(1).contains("never founds a second one"));
    let refusal = hf2.holdfast(&fleet, &["join", "--reset"]).failed(1);
    assert!(refusal.contains("no majority without this server"), "{refusal}");
    fleet.profile = hf2.dir().join("own.json");
    until("a profile on the second server", || {
        let ran = fleet.holdfast(&["profile", "admin", "--dir", hf2.dir().to_str().unwrap()]);
        require(ran.status == Some(0), ran)
    });
    let late = fleet.join("late", &fleet.token(&["--agent"]));
    late.until_found("web");
    hf1.start();
    hf1.log().until("joining the cluster of another server");
    assert_eq!(fleet.ok(&["var", "get", "--item", "a", "kept"]).trim(), "b");
}

#[test]
#[ignore = "takes long"]
fn no_join_costs_a_cluster_its_majority() {
    let ((fleet, _hf1), (other, _elsewhere)) = (Fleet::init(&[]), Fleet::init(&[]));
    // The first attempt enrols a key and then fails. That key must not run under another name.
    let mut hf2 = Machine::new("hf3");
    let busy = std::net::TcpListener::bind(hf2.rpc).unwrap();
    assert!(hf2.holdfast(&fleet, &["join", &fleet.server_tokens[0]]).failed(1).contains("cannot listen"));
    drop(busy);
    hf2.name = "hf2".to_owned();
    assert!(hf2.holdfast(&fleet, &["join", &fleet.server_tokens[0]]).failed(1).contains("has been used"));
    assert_eq!(hf2.holdfast(&fleet, &["join", &fleet.server_tokens[1]]).status, Some(0));

    // A server that is renamed in its configuration keeps its enrolment's name.
    let config = fs::read_to_string(hf2.config()).unwrap();
    fs::write(hf2.config(), config.replace("\"hf2\"", "\"east\"")).unwrap();
    hf2.start();
    fleet.until_voters(2);
    until("the server's ID", || {
        require(fleet.enrolments().iter().any(|row| row["name"] == "hf2" && row["status"] == "running"), ())
    });
    let namesake = Machine::new("hf2").holdfast(&fleet, &["join", "--wait", "0s", &fleet.token(&["--server"])]);
    assert!(namesake.failed(1).contains("choose another with --name"));

    fs::write(hf2.config(), config).unwrap();
    let mut moved = Machine { folder: hf2.folder, ..Machine::new("hf2") };
    for rpc in [moved.rpc, hf2.rpc] {
        moved.rpc = rpc;
        for line in [&["join", "--reset"][..], &["join", "--reset", &other.server_tokens[0]], &["init", "--reset"]] {
            assert!(moved.holdfast(&fleet, line).failed(1).contains("no majority without this server"), "{line:?}");
        }
    }
}

#[test]
fn every_refusal_names_its_remedy_and_overwrites_nothing() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let joins =
        |token: &str, status| Machine::new("new").holdfast(&fleet, &["join", "--wait", "0s", token]).failed(status);
    let expired = fleet.token(&["--agent", "--ttl", "1s"]);
    let revoked = fleet.token(&["--agent"]);
    fleet.ok(&["join-token", "revoke", &revoked]);
    assert!(joins(&revoked, 1).contains("has been revoked; get a new one"));
    assert!(joins(&revoked[..100], 2).contains("copy it again"));
    let mut hf2 = Machine::new("hf2");
    assert!(hf2.holdfast(&fleet, &["join", &fleet.server_tokens[0]]).err.contains("two servers survive no failure"));
    assert!(joins(&fleet.server_tokens[0], 1).contains("has been used"));
    until("the token to expire", || require(fleet.ok(&["join-token", "list"]).contains("expired"), ()));
    assert!(joins(&expired, 1).contains("has expired"));
    hf2.start();
    until("the warning", || require(fleet.holdfast(&["status"]).err.contains("two servers survive"), ()));

    // An agent publishes only what its token names, and cannot take a live node's name.
    let narrow = fleet.join("web", &fleet.token(&["--agent", "--service", "web-*"]));
    narrow.register("web-1", 200);
    narrow.register("db", 403);
    assert!(Machine::new("web").holdfast(&fleet, &["join", &fleet.agent_token]).failed(1).contains("--name"));

    // A clone of a running agent cannot replace the original, and must join as a separate node.
    let mut copy = Machine::new("web");
    assert!(Command::new("cp").arg("-a").arg(narrow.dir().join("agent")).arg(copy.dir()).status().unwrap().success());
    assert!(
        copy.holdfast(&fleet, &["join", "--wait", "0s", "--reset", &fleet.agent_token])
            .failed(1)
            .contains("the running agent web")
    );
    copy.name = "copy".to_owned();
    assert!(copy.holdfast(&fleet, &["join", &fleet.agent_token]).failed(1).contains("add --reset"));
    copy.holdfast(&fleet, &["join", "--reset", &fleet.agent_token]).json();
    copy.start();
    copy.log().until("node registered");
    assert_eq!(fleet.enrolments().iter().filter(|row| row["role"] == "agent" && row["status"] == "running").count(), 2);

    let edited = Machine::new("edited");
    fs::write(edited.config(), "data_dir = \"/srv/x\"\n").unwrap();
    assert!(edited.holdfast(&fleet, &["init"]).failed(1).contains("never overwritten"));
    assert_eq!(fs::read_to_string(edited.config()).unwrap(), "data_dir = \"/srv/x\"\n");

    // `join` does not send the token's secret to a different cluster that listens at the token's address.
    hf2.kill();
    hf1.kill();
    assert!(joins(&fleet.agent_token, 3).contains("firewall"));
    let other = Machine::new("other");
    let mut other = Machine { rpc: hf1.rpc, ..other };
    other.holdfast(&fleet, &["init"]).json();
    other.start();
    assert!(joins(&fleet.agent_token, 1).contains("not a server of this cluster"));
    assert!(!fs::read_to_string(other.dir().join("audit.json")).unwrap().contains("\"Holdfast.Enrol\""));
    other.kill();

    fs::remove_dir_all(hf1.dir().join("enrolment")).unwrap();
    assert!(hf1.holdfast(&fleet, &["init"]).failed(1).contains("--reset sets it aside"));
    assert!(hf1.holdfast(&fleet, &["init", "--reset"]).err.contains("set-aside-"));
}

/// Returns the settings of a TLS client that has no certificate.
fn trusting(ca_file: &Path) -> Arc<rustls::ClientConfig> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca_file).unwrap()).unwrap();
    let builder = rustls::ClientConfig::builder_with_provider(crate::rig::tls::provider());
    let config = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    Arc::new(config.with_no_client_auth())
}

#[test]
fn a_caller_without_a_certificate_can_only_enrol_and_only_so_often() {
    let (_fleet, hf1) = Fleet::init(&[]);
    let config = trusting(&hf1.dir().join("enrolment/ca.pem"));
    let dial = |first| {
        let mut peer = Peer::dial(hf1.rpc);
        peer.write(&[0xe0]);
        RpcConn::over(peer.shake_hands(&config, "server.global.nomad").unwrap(), first)
    };
    assert_eq!(dial(1).call(0, "Status.Leader", &json!({})).err(), "Permission denied");
    for first in [2, 3, 5, 6] {
        dial(first).until_closed();
    }
    let mut conn = dial(1);
    let request = json!({"Region": "global", "JoinSecret": "a-guess", "Name": "guess"});
    let errors = (0..500).map(|_| conn.call(0, "Holdfast.Enrol", &request).err());
    let answered = errors.take_while(|error| error.contains("unknown to this cluster")).count();
    assert!((50..500).contains(&answered), "{answered}");
    let audit = || fs::read_to_string(hf1.dir().join("audit.json")).unwrap();
    until("the audit log", || require(audit().contains("\"guess\""), ()));
    assert!(!audit().contains("a-guess"));
}

/// `HOLDFAST_LONG_RENEWAL=1` makes the certificates live two minutes, and the load last ten.
#[test]
#[ignore = "takes long"]
fn certificates_are_renewed_under_load_and_after_all_have_expired() {
    let (lifetime, load) = if std::env::var_os("HOLDFAST_LONG_RENEWAL").is_some() { (120, "10m") } else { (8, "14s") };
    let (fleet, mut servers) = Fleet::of_three(&["--certificate-lifetime", &format!("{lifetime}s")]);
    let mut web = fleet.join("web", &fleet.agent_token);
    web.register("web", 200);
    fleet.until_voters(3);
    let term = || fleet.json(&["status"])["raft"]["last_term"].clone();
    let renewals = |machine: &Machine| machine.log().count("certificate renewed");
    let before = (term(), [&servers[0], &servers[2], &web].map(renewals));
    let results =
        fleet.json(&["bench", "check", "--duration", load, "--writers", "2", "--readers", "2"])["results"].clone();
    let failed = ["failed", "unknown", "lock_calls_failed", "probes_failed"].map(|name| results[name].as_f64());
    assert_eq!((failed, term()), ([Some(0.0); 4], before.0), "{results}");
    for (machine, before) in [&servers[0], &servers[2], &web].into_iter().zip(before.1) {
        assert!(renewals(machine) >= before + 2, "{:?}", machine.log().lines());
    }

    servers.iter_mut().chain([&mut web]).for_each(Machine::kill);
    let all_expired = SystemTime::now() + Duration::from_secs(lifetime + 1);
    crate::rig::within(Duration::from_secs(2 * lifetime), "the expiry", || {
        require(SystemTime::now() > all_expired, ())
    });
    // A single server signs certificates even without a quorum.
    servers[0].start();
    servers[0].log().until("certificate renewed");
    [&mut web].into_iter().chain(&mut servers[1..]).for_each(Machine::start);
    until("a write through the expired profile", || {
        let ran = fleet.holdfast(&["var", "put", "--force", "back", "a=b"]);
        require(ran.status == Some(0), ran)
    });
    web.log().until("certificate renewed");
    web.until_found("web");
}

#[test]
#[ignore = "takes long"]
fn machines_follow_a_new_ca_unless_the_old_one_is_compromised_and_revoking_shuts_out() {
    let (fleet, [_hf1, mut hf2, mut hf3]) = Fleet::of_three(&[]);
    let [web, mut away, gone] = ["web", "away", "gone"].map(|name| fleet.join(name, &fleet.agent_token));
    let colleague = hf2.dir().join("colleague.json");
    assert_eq!(
        fleet.holdfast(&["profile", "create", "--admin", "--out", colleague.to_str().unwrap(), "ann"]).status,
        Some(0)
    );
    let as_colleague =
        || Ran::of(fleet.cli().env("HOLDFAST_PROFILE", &colleague).args(["node", "list"]).output().unwrap());
    web.register("web", 200);
    gone.register("gone", 200);
    web.until_found("gone");
    fleet.until_voters(3);

    assert!(fleet.holdfast(&["enrolment", "revoke", "gone"]).err.contains("can join again with its token"));
    assert!(!fleet.ok(&["node", "list"]).contains("gone"));
    gone.log().until("enrolment_refused");

    away.kill();
    hf2.kill();
    for _ in 0..2 {
        assert_eq!(fleet.holdfast(&["ca", "rotate"]).status, Some(0));
    }
    away.start();
    hf2.start();
    as_colleague().ok();
    until("all to follow", || {
        let behind: Vec<_> = fleet.enrolments().into_iter().filter(|row| row["present_ca"] == false).collect();
        require(behind.len() == 1 && behind[0]["name"] == "gone", behind)
    });

    away.kill();
    fleet.ok(&["node", "purge", "away"]);
    assert!(fleet.holdfast(&["enrolment", "revoke", "hf3"]).err.contains("holdfast ca rotate --compromised"));
    hf3.log().until("enrolment_refused");
    hf3.kill();
    let rotated = fleet.holdfast(&["ca", "rotate", "--compromised"]);
    assert!(rotated.status == Some(0) && rotated.err.contains("agent away has not followed"), "{rotated:?}");
    away.start();
    away.log().until("enrolment_refused");
    assert!(as_colleague().failed(1).contains("get a new profile"));
    away.kill();
    assert!(
        away.holdfast(&fleet, &["join", "--reset", &fleet.token(&["--agent"])]).err.contains("register them again")
    );
    away.start();
    away.until_found("web");

    let token = fleet.token(&["--server"]);
    assert!(hf3.holdfast(&fleet, &["join", &token]).failed(1).contains("join --reset"));
    assert!(hf3.holdfast(&fleet, &["join", "--reset", &token]).err.contains("set-aside-"));
    hf3.start();
    hf3.log().until("receiving a snapshot");
}

#[test]
fn init_and_join_leave_an_operators_files_intact() {
    let (fleet, _first) = Fleet::init(&[]);
    for line in [&["init"][..], &["join", &fleet.server_tokens[0]]] {
        let machine = Machine::new("new");
        let mut files =
            ["data/notes", "holdfastd.new", "backups/holdfast-mine.snap"].map(|name| machine.dir().join(name));
        for path in &files {
            fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, "kept")).unwrap();
        }
        let said = machine.holdfast(&Fleet::default(), line).err;
        let folder = said.split_once("data is in ").and_then(|(_, rest)| rest.split_once(';'));
        files[0] = Path::new(folder.unwrap_or_else(|| panic!("{said}")).0).join("notes");
        assert_eq!(files.map(|path| fs::read_to_string(path).unwrap()), ["kept"; 3]);
    }
}

#[test]
fn a_repeated_join_leaves_a_running_agent_its_ports() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let web = fleet.join("web", &fleet.agent_token);
    let (before, ip) = (fs::read(web.config()).unwrap(), web.rpc.ip().to_string());
    fleet.ok(&["join", "--advertise", &ip, "--dir", web.dir().to_str().unwrap(), &fleet.agent_token]);
    assert_eq!(fs::read(web.config()).unwrap(), before);
}

#[test]
fn a_running_command_follows_its_profile_to_a_new_ca() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let file = hf1.dir().join("watched");
    let has = |text| until(text, || require(fs::read_to_string(&file).is_ok_and(|found| found == text), ()));
    fleet.ok(&["var", "put", "a", "k=before"]);
    let _watch = Follow::start(fleet.cli().args(["var", "watch", "--item", "k", "--out"]).arg(&file).arg("a"));
    has("before");
    fleet.ok(&["ca", "rotate", "--compromised"]);
    hf1.kill();
    hf1.start();
    fleet.until_voters(1);
    fleet.ok(&["var", "put", "--force", "a", "k=after"]);
    has("after");
}

#[test]
#[ignore = "takes long"]
fn an_unused_profile_near_its_end_is_only_a_notice() {
    let (fleet, hf1) = Fleet::init(&["--certificate-lifetime", "60s"]);
    let file = hf1.dir().join("idle.json");
    fleet.ok(&["profile", "create", "--admin", "--out", file.to_str().unwrap(), "idle"]);
    crate::rig::within(Duration::from_secs(90), "the notice", || {
        let shown = fleet.ok(&["server", "health"]);
        require(shown.starts_with("Healthy: yes") && shown.contains("has a notice (enrolments_expiring)"), shown)
    });
}

#[test]
fn a_server_that_has_lost_its_data_and_its_peers_founds_nothing() {
    let (_fleet, mut hf1) = Fleet::init(&[]);
    hf1.kill();
    fs::remove_dir_all(hf1.dir().join("data")).unwrap();
    hf1.spawn();
    hf1.log().until("not_bootstrapped");
    throughout(Duration::from_secs(1), || assert_eq!(hf1.log().count("leadership acquired"), 0));
}
