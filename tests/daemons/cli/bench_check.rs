//! `holdfast bench check` against a real server: with TLS on both ports and narrow tokens, and through a relay.

use std::fs;

use crate::rig::cli::Ran;
use crate::rig::tls::{Authority, Files};
use crate::rig::{Daemon, Setup, Value, eventually};

const CHECK: &str = "--json bench check --writers 2 --readers 1 --pause 10ms --duration 1s";

/// Asserts that a run succeeded and did every kind of work, and returns its report.
#[track_caller]
fn complete(ran: Ran) -> Value {
    let report = ran.json();
    for key in ["writes", "locks_released", "probe_reads_consistent", "probe_reads_stale", "health_green"] {
        assert!(report["results"][key].as_f64().unwrap() > 0.0, "{key} in {report:#}");
    }
    report
}

#[test]
fn check_works_with_tls_and_names_what_a_token_lacks() {
    let (authority, setup) = (Authority::new(), Setup::new("").filter("info"));
    let files = Files::write(setup.folder(), &authority, &authority.issue("server.global.nomad", 1));
    let tables = format!("[acl]\nenabled = true\n[locks]\nmin_ttl = \"15s\"\n{}", files.table("http = true"));
    let daemon = setup.config(&tables).start();
    let run = |token: &str, line: &str| {
        let mut command = daemon.cli();
        command.current_dir(&files.folder).env("HOLDFAST_TOKEN", token).env("HOLDFAST_CA_FILE", "ca.pem");
        command.env("HOLDFAST_CERT_FILE", "server.pem").env("HOLDFAST_KEY_FILE", "server-key.pem");
        Ran::of(command.args(line.split(' ')).output().unwrap())
    };
    let secret = |ran: Ran| ran.json()["secret"].as_str().unwrap().to_owned();
    let admin = secret(run("", "--json acl bootstrap"));
    eventually("a key ring", || (run(&admin, "var put --force first k=v").status == Some(0)).then_some(()));
    let token = |capabilities: &[&str]| {
        let rule = format!("path \"bench/check/*\" {{ capabilities = {capabilities:?} }}");
        fs::write(files.folder.join("policy"), format!("namespace \"default\" {{ variables {{ {rule} }} }}")).unwrap();
        let name = capabilities.join("-");
        run(&admin, &format!("acl policy apply {name} policy")).ok();
        secret(run(&admin, &format!("--json acl token create --name {name} --policy {name}")))
    };

    let narrow = token(&["read", "write", "destroy"]);
    let report = complete(run(&narrow, &format!("{CHECK} --health {}", daemon.http)));
    assert_eq!(report["parameters"]["lock_ttl"], "20s", "the default TTL grows to the server's minimum");
    complete(run(&admin, &format!("{CHECK} --mode session --health")));
    assert!(run(&narrow, &format!("{CHECK} --health")).failed(1).contains("the token lacks node:read"));
    assert!(run(&narrow, &format!("{CHECK} --lock-ttl 3s")).failed(2).contains("between 15 seconds and"));
    for (capabilities, lacking) in [(["write", "destroy"], "read"), (["read", "destroy"], "write")] {
        let output = run(&token(&capabilities), "bench check").failed(1);
        assert!(
            output.contains(&format!("lacks the capability \"{lacking}\" for the variables bench/check/*")),
            "{output}"
        );
    }
    assert!(!run(&admin, "var list").ok().contains("bench/"), "every run removes its variables");

    let ran = run(&token(&["read", "write"]), CHECK);
    assert!(ran.status == Some(0) && ran.err.contains("lacks the capability \"destroy\""), "{ran:?}");
}

#[test]
fn check_works_through_a_relay() {
    let server = Setup::new("").filter("info").start().with_keys();
    let config = format!("role = \"relay\"\n[cluster]\n[relay]\nservers = [\"{}\"]\n", server.rpc);
    let relay: Daemon = Setup::new(&config).filter("info").start();
    let run = |line: String| relay.holdfast(&line.split(' ').collect::<Vec<_>>());
    complete(run(format!("{CHECK} --mode plain --health {}", relay.http)));
    assert!(run(format!("{CHECK} --health")).failed(1).contains("may be a relay"));
    assert!(!server.holdfast(&["var", "list"]).ok().contains("bench/"), "the run removes its variables");
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs PostgreSQL"]
fn check_works_on_the_postgres_engine() {
    let database = crate::rig::postgres::Postgres::start();
    let server = Setup::new(&database.tables("")).filter("info").start().with_keys();
    complete(server.holdfast(&format!("{CHECK} --health").split(' ').collect::<Vec<_>>()));
    assert!(!server.holdfast(&["var", "list"]).ok().contains("bench/"), "the run removes its variables");
}
