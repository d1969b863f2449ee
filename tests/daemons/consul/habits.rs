//! Configurations and habits that were made for Consul: unclean paths, the wrong port, sessions without a TTL, large
//! values, and the command line of `consul kv`.

use std::process::{Command, Stdio};

use serde_json::Value;

use crate::rig::consul::{Consul, LISTEN, index_of};
use crate::rig::{Daemon, HttpClient, Setup, eventually, json};

fn start(more: &str) -> (Daemon, Consul) {
    let daemon = Daemon::start(&format!("{LISTEN}{more}"));
    let consul = Consul::of(&daemon).ready();
    (daemon, consul)
}

/// Runs `holdfast kv` on a pseudo-terminal, and returns what that shows.
fn typed(daemon: &Daemon, line: &str) -> String {
    let mut script = Command::new("script");
    script.args(["-qec", &format!("\"$hf\" --address {} kv {line}", daemon.rpc), "/dev/null"]).stdin(Stdio::null());
    let output = script.env("hf", env!("CARGO_BIN_EXE_holdfast")).env("SHELL", "/bin/sh").output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_script_gets_no_guess_from_kv_and_a_warning_only_for_a_miss() {
    let (daemon, consul) = start("");
    let kv = |line: &str| daemon.holdfast(&["kv"].into_iter().chain(line.split(' ')).collect::<Vec<_>>());
    assert!(consul.put("app/a", "hi") && consul.put(&format!("lock?acquire={}", consul.session("")), ""));
    for key in ["/app/a", "app//a", "app"] {
        assert_eq!(kv(&format!("get {key}")).failed(1), format!("holdfast: there is no key {key:?}\n"));
    }
    assert_eq!(kv("list /app").ok(), "");
    let doubled = kv("put a//b -");
    assert!(doubled.out.starts_with("Wrote a//b, ") && doubled.err.contains("doubled slash"), "{doubled:?}");
    kv("put new").failed(2);
    assert!(consul.entry("new").is_null());
    for (line, start) in [
        ("put lock v", "Wrote lock, "),
        ("delete lock", "Deleted lock, "),
        ("delete --recurse a//", "Deleted the keys under a//, "),
    ] {
        assert!(kv(line).ok().starts_with(start), "{line}");
    }
    for (line, start, warning) in [
        ("export /app", "[]\n", "nothing was exported"),
        ("delete none", "Nothing was deleted\n", "there is no key \"none\""),
        ("delete --check-index 3 none", "Nothing was deleted\n", "there is no key"),
        ("delete app", "Nothing was deleted\n", "use --recursive"),
        ("delete /app/a", "Nothing was deleted\n", "omit the leading slash"),
        ("delete --recurse /app", "Saw no keys under /app, ", "omit the leading slash"),
        ("delete --json none", "{", "there is no key"),
        ("put /a v", "Wrote /a, ", "leading slash"),
        (r#"import [{"key":"/b","value":""}]"#, "Imported 1 key", "leading slash"),
        ("import []", "Imported 0 keys", "has no keys"),
    ] {
        let ran = kv(line);
        assert!(ran.status == Some(0) && ran.out.starts_with(start) && ran.err.contains(warning), "{line}: {ran:?}");
    }
    assert_eq!(kv("list").ok(), "/a\n/b\napp/a\n");
    assert_eq!(serde_json::from_str::<Value>(&kv("delete --json none").out).unwrap().as_object().unwrap().len(), 2);
    assert_eq!(kv("sessions --json").json()[0].get("node_id"), None);
}

#[test]
fn no_copy_is_silent_about_keys_that_the_token_may_only_list() {
    let daemon = Daemon::start(&format!("{LISTEN}[acl]\nenabled = true\n"));
    let root = daemon.holdfast(&["acl", "bootstrap", "--json"]).json()["secret"].as_str().unwrap().to_owned();
    let consul = Consul::of(&daemon).with_token(&root).ready();
    let rules = r#"namespace "default" { variables { path "*" { capabilities = ["list"] } } keys {
        path "*" { capabilities = ["list", "write"] }
        path "app/open*" { capabilities = ["read"] }
        path "blind/*" { capabilities = ["destroy"] }
    } }"#;
    let file = daemon.setup.folder().join("file").display().to_string();
    std::fs::write(&file, rules).unwrap();
    daemon.holdfast_as(&root, &["acl", "policy", "apply", "narrow", &file]).ok();
    let made = daemon.holdfast_as(&root, &["acl", "token", "create", "--json", "--policy", "narrow"]).json();
    let run = |line: &str| daemon.holdfast_as(made["secret"].as_str().unwrap(), &line.split(' ').collect::<Vec<_>>());
    // The readable values fill more than one page.
    assert!((0..10).all(|nth| consul.put(&format!("app/open{nth}"), vec![b'v'; 500_000])));
    assert!(consul.put("app/secret", "v") && consul.put("blind/a", "v"));
    daemon.holdfast_as(&root, &["var", "put", "app/secret", "k=v"]).ok();

    for line in ["kv export app/s", "kv export", &format!("kv export --out {file} app/"), "var export"] {
        assert!(run(line).failed(1).contains("app/secret"), "{line}");
    }
    assert_eq!(std::fs::read_to_string(&file).unwrap(), rules);
    assert_eq!(run("kv export app/open").json().as_array().unwrap().len(), 10);
    for line in ["kv get --recurse app/s", r#"kv import --dry-run [{"key":"app/secret","value":""}]"#] {
        let ran = run(line);
        assert!(ran.status == Some(0) && ran.err.contains("not read") && ran.err.contains("app/secret"), "{ran:?}");
    }
    assert!(run("kv delete blind/a").ok().starts_with("Deleted") && consul.entry("blind/a").is_null());
}

#[test]
fn base64_may_have_line_breaks() {
    let (daemon, consul) = start("");
    let written = consul.request("PUT", "txn", r#"[{"KV":{"Verb":"set","Key":"txn","Value":"aGkh\r\nIQ==\n"}}]"#);
    assert_eq!(written.status, 200, "{}", written.text());
    daemon.holdfast(&["kv", "import", r#"[{"key":"import","value":"aGkh\nIQ==\n"}]"#]).ok();
    daemon.holdfast(&["kv", "put", "--base64", "put", "aGkh\nIR==\n"]).ok();
    assert_eq!(daemon.holdfast(&["kv", "get", "--recurse"]).ok(), "import:hi!!\nput:hi!!\ntxn:hi!!\n");
    daemon
        .holdfast(&["kv", "import", r#"[{"Key":"e/1","Value":null},{"KEY":"e/2"},{"key":"e/3","VALUE":"aGk="}]"#])
        .ok();
    assert_eq!(daemon.holdfast(&["kv", "get", "--recurse", "e/"]).ok(), "e/1:\ne/2:\ne/3:hi\n");
}

#[test]
fn an_unclean_path_or_the_wrong_port_is_not_a_missing_key() {
    let (daemon, consul) = start("");
    assert!(consul.put("app/a%3F", "clean") && consul.put("b/c", "clean"));
    let moved = consul.request("PUT", "kv/b//c?flags=1", "lost");
    assert_eq!((moved.status, moved.header("location")), (307, Some("/v1/kv/b/c?flags=1")));
    assert!(consul.done("DELETE", "kv//?recurse", "") && consul.get("kv/b/c?raw").text() == "clean");
    assert_eq!(consul.request("PUT", "txn", r#"[{"KV":{"Verb":"set","Key":"b//c"}}]"#).status, 200);
    assert!(consul.put("b//c", "as written"), "a stored key is not redirected");
    for (path, to) in [
        ("kv/app//a%3F?raw", "/v1/kv/app/a%3F?raw"),
        ("kv//app/./?recurse", "/v1/kv/app/?recurse"),
        ("kv//?keys", "/v1/kv/?keys"),
        ("/kv/b/c", "/v1/kv/b/c"),
    ] {
        let response = consul.get(path);
        assert_eq!((response.status, response.header("location")), (301, Some(to)));
    }
    assert_eq!((consul.get("kv/b//c?raw").text().as_str(), consul.get("kv/b//d").status), ("as written", 404));
    let index = index_of(&consul.get("kv/app/?recurse"));
    assert!(consul.done("DELETE", "kv/b//?recurse", "") && consul.get("kv/b//c").status == 301);
    assert_eq!(index_of(&consul.get("kv/app/?recurse")), index, "the deletion was elsewhere");

    assert_eq!(["acl/info/first", "acl/info/second"].map(|path| consul.get(path).status), [501; 2]);
    let response = HttpClient::dial(daemon.http).get("/v1/kv/x");
    assert!(response.status == 501 && response.text().contains("listen.consul"), "{response:?}");
    daemon.log.until("route=\"GET /v1/kv\"");
    assert_eq!(daemon.log.lines().iter().filter(|line| line.contains("route=\"GET /v1/acl/info\"")).count(), 1);
}

#[test]
fn a_session_without_a_ttl_ends_with_the_node_of_its_agent() {
    let (server, direct) = start("[heartbeat]\nmin_ttl = \"1s\"\ngrace = \"1s\"\n");
    let setup = Setup::new("");
    let node = format!("[node]\nenabled = true\nstate_dir = {:?}\n", setup.folder().join("node"));
    let relay = setup
        .config(&format!("role = \"relay\"\nname = \"web1\"\n{LISTEN}[relay]\nservers = [\"{}\"]\n{node}", server.rpc))
        .start();
    let agent = Consul::of(&relay);
    let created =
        eventually("the node", || Some(agent.request("PUT", "session/create", "")).filter(|it| it.status == 200));
    let tied = created.json()["ID"].as_str().unwrap().to_owned();
    let lasting = [agent.session(r#"{"Checks":[]}"#), direct.session(r#"{"Node":"web1","TTL":"0s"}"#)];
    assert_eq!(agent.request("PUT", "session/create", r#"{"Node":"web2"}"#).status, 400);
    assert_eq!(agent.get(&format!("session/info/{tied}")).json()[0]["NodeChecks"], json!(["serfHealth"]));
    assert_eq!(
        ["web1", "web2"].map(|node| agent.get(&format!("session/node/{node}")).json().as_array().unwrap().len()),
        [3, 0]
    );
    assert!([&agent, &direct].iter().all(|port| port.get("agent/self").json()["Member"]["Addr"] == "127.0.0.1"));
    assert!(agent.put(&format!("lock?acquire={tied}"), ""));
    drop(relay);
    server.log.until(&format!("Consul session ended with its node: id={tied}"));
    assert!(direct.entry("lock")["Session"].is_null() && lasting.iter().all(|id| direct.renew(id) == 200));
}

#[test]
fn the_value_limit_can_be_raised() {
    let (daemon, consul) = start("[consul]\nmax_value_size = \"600KiB\"\n");
    assert!(consul.put("k", vec![b'x'; 614_400]));
    assert!(consul.request("PUT", "kv/k", vec![b'x'; 614_401]).text().contains("consul.max_value_size"));
    let import = |triples| {
        let keys = json!([{"key": "first", "value": ""}, {"key": "large", "value": "QUFB".repeat(triples)}]);
        daemon.holdfast_reads(keys.to_string().as_bytes(), &["kv", "import", "-"])
    };
    assert!(import(204_801).failed(2).contains("consul.max_value_size") && consul.entry("first").is_null());
    import(204_800).ok();
    let read = consul.request("PUT", "txn?stale", r#"[{"KV":{"Verb":"get","Key":"large"}}]"#);
    assert!(index_of(&read) > 1 && read.json()["Results"][0]["KV"]["Value"] == "QUFB".repeat(204_800));
}

#[test]
#[ignore = "needs the program script"]
fn the_command_line_takes_consuls_flags_and_loses_nothing_by_mistake() {
    let (daemon, consul) = start("");
    let kv = |line: &str| daemon.holdfast(&["kv"].into_iter().chain(line.split(' ')).collect::<Vec<_>>());
    kv("put -base64 -cas -modify-index=0 app/a aGk=").ok();
    assert_eq!(kv("delete /app/a").status, Some(0));
    assert!(typed(&daemon, "put app/a").contains("VALUE is missing"));
    assert!(typed(&daemon, "put app/empty").starts_with("Wrote app/empty"));
    kv("put app/a").failed(2);
    kv("get").failed(2);
    assert!(!kv("put app/a @hunter2").failed(2).contains("hunter2"));
    assert_eq!(["delete -recurse /", "delete -recurse /app"].map(|line| kv(line).status), [Some(0); 2]);
    assert!(typed(&daemon, "delete app").contains("Nothing was deleted"));
    assert!(kv(r#"import --dry-run [{"key":"app/a","value":""}]"#).ok().starts_with("differs  app/a\n"));
    assert_eq!(kv("get -recurse").ok(), "app/a:hi\napp/empty:\n");
    assert_eq!(kv("get -keys").ok(), "app/\n");
    assert_eq!(typed(&daemon, "get /app//a"), "hi\r\n");
    assert_eq!(typed(&daemon, "list /app/e"), "app/empty\r\n");
    let file = daemon.setup.folder().join("keys.json").display().to_string();
    kv(&format!("export --out {file} app")).ok();
    kv(&format!("export --out {file} none")).failed(1);
    assert_eq!(kv(&format!("import @{file}")).ok().lines().next(), Some("Imported 2 keys"));
    let id = consul.session("");
    kv(&format!("put -release -session={id} lock")).failed(1);
    kv(&format!("put -acquire -session {id} lock")).ok();
    assert_eq!(consul.entry("lock")["Session"], id);
}
