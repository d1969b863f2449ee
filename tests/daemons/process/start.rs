//! What a new user sees first: the start of `--dev`, the help, and the messages after the usual first mistakes.

use std::fs;
use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

use crate::rig::cli::{self, Ran};
use crate::rig::daemon::{Log, program};
use crate::rig::ports::own_address;
use crate::rig::{Daemon, Setup, Value, json};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn dev(options: &str) -> Daemon {
    let (setup, mut command) = (Setup::new(""), program());
    command.args(words(options)).env("TMPDIR", setup.folder()).env_remove("RUST_LOG");
    command.args(["rpc", "http"].map(|key| format!("--set=listen.{key}=127.0.0.1:0")));
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let (log, rpc) = (Log::read(child.stderr.take().unwrap()), ([127, 0, 0, 1], 0).into());
    Daemon { setup, child, log, rpc, http: rpc, start_time: Duration::ZERO }
}

#[test]
fn dev_start_is_short() {
    let agent = "--dev --agent --set=listen.consul=127.0.0.1:0 --set=listen.dns=127.0.0.1:0";
    for (options, last, event_loops) in [("--dev", "Command line", 1), (agent, "  DNS ", 2)] {
        let mut daemon = dev(options);
        daemon.log.until(last);
        let address = |name: &str| {
            let line = daemon.log.until(&format!(" {name}="));
            line.split(&format!(" {name}=")).nth(1).unwrap().split(' ').next().unwrap().to_owned()
        };
        let (rpc, http) = (address("rpc"), address("http"));
        assert!(daemon.log.until("Web page").ends_with(&format!(" http://{http}/ui/")));
        assert!(daemon.log.until("Command line").ends_with(&format!(" holdfast --address {rpc} status")));
        if event_loops == 2 {
            assert!(daemon.log.until("Consul's API").ends_with(&format!(" http://{}", address("consul"))));
            assert!(daemon.log.until("  DNS ").ends_with(&address("dns")));
            daemon.log.until("node registered");
        }
        daemon.rpc = rpc.parse().unwrap();
        let daemon = daemon.with_keys();
        let awaited = ["listening: ", "serving requests: ", ": ready"];
        assert_eq!(awaited.map(|text| daemon.log.count(text)), [event_loops; 3]);
        let lines = daemon.log.lines();
        let logged = lines.iter().filter(|line| line.contains(" INFO ") && !line.contains("node registered"));
        assert_eq!(logged.count(), awaited.len() * event_loops, "{lines:#?}");
    }
}

#[test]
fn a_real_server_and_a_chosen_log_keep_every_line() {
    for daemon in [dev("--dev --log info"), Daemon::start("")] {
        for text in ["secrets are stored as digests", "key file added", ": ready"] {
            daemon.log.until(text);
        }
        assert_eq!(daemon.log.count("Web page"), 0);
    }
}

#[test]
fn every_way_to_the_help_shows_the_groups() {
    let run = |line: &[&str]| Ran::of(cli::program().args(line).output().unwrap());
    for text in [run(&["--help"]).ok(), run(&["-h"]).ok(), run(&["help"]).ok(), run(&[]).failed(2)] {
        assert!(text.contains("<COMMAND>\n\nGet started:\n  init "), "{text}");
    }
    assert!(run(&["help", "var"]).ok().contains("Commands:\n  put "));
}

#[test]
fn a_command_that_no_server_answers_says_where_its_address_is_from() {
    let closed = own_address().to_string();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = listener.local_addr().unwrap().to_string();
    let folder = tempfile::tempdir().unwrap();
    let debug = format!("operator debug --out {}", folder.path().join("debug.tgz").display());
    let lines = ["status", "var get a", "var put --force a k=v", "var lock a true", "kv list", "events", "bench ping"];
    let cases = lines.into_iter().chain([debug.as_str()]).map(|line| (line, &closed));
    for (line, address) in cases.chain([("--timeout 100ms node list", &silent)]) {
        let mut by_flag = cli::program();
        by_flag.env("HOLDFAST_RPC_ADDR", "unix:/nonexistent").args(["--address", address]);
        let mut by_variable = cli::program();
        by_variable.env("HOLDFAST_RPC_ADDR", address);
        for (mut command, origin) in [(by_flag, "--address"), (by_variable, "HOLDFAST_RPC_ADDR")] {
            let text = Ran::of(command.args(words(line)).output().unwrap()).failed(3);
            assert!(text.ends_with(&format!("the address {address} is from {origin}\n")), "{line}: {text}");
        }
    }
    let wrong = Ran::of(cli::program().env("HOLDFAST_RPC_ADDR", "a:b").arg("status").output().unwrap()).failed(2);
    assert!(wrong.starts_with("holdfast: HOLDFAST_RPC_ADDR: "), "{wrong}");
}

/// Starts a server with ACLs. Returns it with a management token.
pub fn with_acls(config: &str) -> (Daemon, String) {
    let daemon = Daemon::start(&format!("acl.enabled = true\n{config}"));
    let root = daemon.holdfast(&words("acl bootstrap --json")).json()["secret"].as_str().unwrap().to_owned();
    crate::rig::eventually("a key ring", || {
        (daemon.holdfast_as(&root, &words("var put first k=v")).status == Some(0)).then_some(())
    });
    (daemon, root)
}

/// Returns a token called `name` with these capabilities on the variables and keys under `app/`.
pub fn token_with(daemon: &Daemon, root: &str, name: &str, capabilities: &[&str]) -> String {
    let file = daemon.setup.folder().join("rules.hcl");
    let rule = format!("path \"app/*\" {{ capabilities = {capabilities:?} }}");
    fs::write(&file, format!("namespace \"default\" {{ variables {{ {rule} }} keys {{ {rule} }} }}")).unwrap();
    daemon.holdfast_as(root, &["acl", "policy", "apply", name, file.to_str().unwrap()]).ok();
    let made = daemon.holdfast_as(root, &["acl", "token", "create", "--json", "--name", name, "--policy", name]).json();
    made["secret"].as_str().unwrap().to_owned()
}

#[test]
fn each_store_points_to_the_other_for_a_name_that_the_token_may_list() {
    let (daemon, root) = with_acls("");
    let run = |token: &str, line: &str| daemon.holdfast_as(token, &words(line));
    run(&root, "var put app/var k=v").ok();
    run(&root, "kv put app/key v").ok();
    let blind = token_with(&daemon, &root, "blind", &["destroy"]);
    for (line, status, hint) in [
        ("kv get app/var", 1, "holdfast var get app/var"),
        ("var get app/key", 1, "holdfast kv get app/key"),
        ("var exec app/key -- true", 1, "holdfast kv get app/key"),
        ("kv delete app/var", 0, "holdfast var purge app/var"),
        ("var purge app/key", 0, "holdfast kv delete app/key"),
        ("kv export app/v", 0, "holdfast var list app/v"),
        ("var purge --recursive app/key", 0, "holdfast kv list app/key"),
    ] {
        let (seen, hidden) = (run(&root, line), run(&blind, line));
        assert!(seen.status == Some(status) && (seen.out.clone() + &seen.err).contains(hint), "{line}: {seen:?}");
        assert!(!(hidden.out.clone() + &hidden.err).contains(hint), "{line}: {hidden:?}");
    }
    assert_eq!(run(&root, "kv get app/va").failed(1), "holdfast: there is no key \"app/va\"\n");
    assert!(!run(&root, "var get app/ke").failed(1).contains("kv"));
    assert_eq!(run(&root, "kv list app/v").ok(), "");
}

#[test]
fn a_write_that_drops_items_names_them_to_a_token_that_may_read() {
    let (daemon, root) = with_acls("");
    let run = |token: &str, line: &str| daemon.holdfast_as(token, &words(line));
    let fill = || run(&root, "var set --json app/db HOST=s3cret USER=s3cret PASSWORD=s3cret").json()["index"].take();
    fill();
    let refusal = run(&root, "var put app/db PASSWORD=new").failed(1);
    assert!(refusal.contains("would remove the items HOST, USER; ") && refusal.contains("var set"), "{refusal}");
    let reply = run(&root, "var put --force app/db PASSWORD=new").ok();
    assert!(reply.contains("\nThis removed the items HOST, USER; "), "{reply}");
    assert!(!(refusal + &reply).contains("s3cret"));
    assert_eq!(run(&root, "var put --force app/db PASSWORD=newer").ok().lines().count(), 1);
    let checked = run(&root, &format!("var put --json --check-index {} app/db PASSWORD=new", fill())).json();
    assert_eq!(checked["removed_items"], json!(["HOST", "USER"]));

    let [export, txn] = ["export", "txn"].map(|name| daemon.setup.folder().join(name).display().to_string());
    run(&root, &format!("var export --out {export} app/db")).ok();
    fs::write(&txn, r#"[{"Op":"set","Var":{"Path":"app/db","Items":{"USER":"new"}}}]"#).unwrap();
    fill();
    let imported = run(&root, &format!("var import --force {export}")).ok();
    assert!(imported.contains("app/db (the file lacks the items HOST, USER)\n"), "{imported}");
    assert_eq!(run(&root, &format!("var txn {txn}")).ok(), "app/db  ok  removed the item PASSWORD\n");

    let writer = token_with(&daemon, &root, "writer", &["write"]);
    fill();
    let refusal = run(&writer, "var put app/db PASSWORD=new").failed(1);
    assert!(!refusal.contains("HOST"), "{refusal}");
    assert_eq!(run(&writer, "var put --force --json app/db PASSWORD=new").json()["removed_items"], Value::Null);
    assert_eq!(run(&writer, &format!("var txn {txn}")).ok(), "app/db  ok\n");
}
