//! What people type and save, against a real daemon: files of editors and of other programs, paths and addresses with too
//! much in them, ports that were mixed up.

use std::fs;
use std::path::Path;

use crate::rig::{self, Daemon, HttpClient, Value, eventually, json};

/// Makes an authority in a folder, for whoever wants TLS.
fn authority(folder: &Path) -> String {
    let made = rig::cli::program().args(["tls", "ca", "--dir"]).arg(folder).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    folder.join("ca.pem").to_str().unwrap().to_owned()
}

/// A file with this in it.
fn file(folder: &Path, name: &str, bytes: &[u8]) -> String {
    let path = folder.join(name);
    fs::write(&path, bytes).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
fn variables_are_written_from_the_files_that_people_have() {
    let daemon = Daemon::start("").with_keys();
    let folder = daemon.setup.folder().to_owned();
    let spec = "# by nomad var init\npath = \"app/spec\"\nitems {\n  user = \"J\u{fc}rgen\"\n  port = 5432\n}\n";
    let wide: Vec<u8> = format!("\u{feff}{spec}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let json = r#"{"Namespace":"default","Path":"app/spec","Items":{"user":"Jürgen","port":"5432"}}"#;
    let marked = [b"\xef\xbb\xbf", json.as_bytes()].concat();
    let texts: [(&str, &[u8]); 4] = [
        ("unix.hcl", spec.as_bytes()),
        ("windows.hcl", &wide),
        ("old.hcl", &spec.replace('\n', "\r").into_bytes()),
        ("marked.json", &marked),
    ];
    for (name, bytes) in texts {
        let named = format!("@{}", file(&folder, name, bytes));
        daemon.holdfast(&["var", "put", &named]).ok();
        let there = daemon.holdfast(&["var", "get", "--json", "/app//spec/"]).json();
        assert_eq!(there["items"], json!({"user": "Jürgen", "port": "5432"}), "{name}");
        // What was printed can be written back, once.
        let printed = file(&folder, "printed.json", there.to_string().as_bytes());
        daemon.holdfast(&["var", "put", &format!("@{printed}"), "port=1"]).ok();
        assert!(daemon.holdfast(&["var", "put", &format!("@{printed}")]).failed(1).contains("read it again"));
        daemon.holdfast(&["var", "purge", "app/spec"]).ok();
    }
    daemon.holdfast_reads(spec.as_bytes(), &["var", "put", "app/other", "-", "port=2"]).ok();
    assert_eq!(daemon.holdfast(&["var", "get", "--item", "port", "app/other"]).ok(), "2");
    let latin = format!("@{}", file(&folder, "latin.hcl", b"path = \"a\"\nitems { k = \"J\xfcrgen\" }\n"));
    assert!(daemon.holdfast(&["var", "put", &latin]).failed(2).contains("latin.hcl:2: a character is not in UTF-8"));
}

#[test]
fn a_path_with_a_slash_too_many_is_found_if_it_is_there() {
    let daemon = Daemon::start("").with_keys();
    let body = br#"[{"Op":"set","Var":{"Path":"/old","Items":{"k":"old"}}}]"#;
    daemon.holdfast_reads(body, &["var", "txn", "-"]).ok();
    assert_eq!(daemon.holdfast(&["var", "get", "--item", "k", "/old"]).ok(), "old");
    assert!(daemon.holdfast(&["var", "put", "/old", "k=v"]).failed(1).contains("/old was not written: it exists"));
    assert!(daemon.holdfast(&["var", "put", "/new/", "k=v"]).ok().starts_with("Wrote new, "));
    assert!(daemon.holdfast(&["var", "lock", "/new", "true"]).ok().is_empty());
    assert!(daemon.holdfast(&["var", "lock", "show", "new"]).ok().contains("new"));
}

#[test]
fn each_port_that_was_mixed_up_is_named_with_the_remedy() {
    let daemon = Daemon::start("");
    let (rpc, http) = (daemon.rpc.to_string(), daemon.http.to_string());
    let folder = daemon.setup.folder().to_owned();

    let ca = authority(&folder);
    for (line, status, part) in [
        (&["--address", &http, "status"][..], 3, "it speaks HTTP: name the RPC port"),
        (&["--address", &http, "--ca-file", &ca, "status"], 3, "it speaks HTTP: name the RPC port"),
        (&["--address", &rpc, "--ca-file", &ca, "status"], 3, "it may have no TLS on this port"),
        (&["--address", &format!("http://{rpc}"), "status"], 2, "leave http:// out"),
        (&["--address", &format!("{rpc}/"), "status"], 2, "leave the slash out"),
        (&["--address", "127.0.0.1", "status"], 2, "the port is missing"),
    ] {
        let message = daemon.holdfast(line).failed(status);
        assert!(message.contains(part), "{line:?}: {message}");
    }
    daemon.log.until("TLS connection attempted, server not configured for TLS");
}

#[test]
fn events_from_a_future_index_start_with_a_gap() {
    let daemon = Daemon::start("").with_keys();
    let follow = daemon.follow(&["events", "--topic", "variable", "--index", "99999"]);
    let gap: Value = serde_json::from_str(&follow.out.until("Gap")).unwrap();
    assert_eq!(gap["Gap"]["From"], 0);
    daemon.holdfast(&["var", "put", "after", "k=v"]).ok();
    follow.out.until("\"Path\":\"after\"");
    assert!(daemon.holdfast(&["events", "--topic", "Nodes"]).failed(2).contains("there is no topic \"Nodes\""));
}

#[test]
fn a_monitor_at_debug_shows_each_request() {
    let daemon = Daemon::start("").with_keys();
    let follow = daemon.follow(&["monitor", "--level", "debug"]);
    eventually("a line for a call", || {
        daemon.holdfast(&["var", "list"]).ok();
        (follow.out.count("[DEBUG] holdfast::server: rpc: request complete: method=Variables.List") > 0).then_some(())
    });
    assert_eq!(HttpClient::dial(daemon.http).get("/v1/nodes").status, 200);
    let line = follow.out.until("http: request complete: method=GET path=/v1/nodes ");
    assert!(line.contains(" status=200 duration="), "{line}");
}

#[test]
fn a_shell_completes_the_names_that_the_server_knows() {
    let daemon = Daemon::start("").with_keys();
    for path in ["app/db", "app/web/one", "app/web/two", "other"] {
        daemon.holdfast(&["var", "put", path, "k=v"]).ok();
    }
    let complete = |line: &[&str]| {
        let mut shell = daemon.cli();
        shell.env("HOLDFAST_COMPLETE", "bash").env("_CLAP_IFS", "\n");
        shell.env("_CLAP_COMPLETE_INDEX", (line.len() - 1).to_string());
        let output = shell.arg("--").args(line).output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(complete(&["holdfast", "var", "get", "a"]), ["app/"]);
    assert_eq!(complete(&["holdfast", "var", "get", "app/"]), ["app/db", "app/web/"]);
    assert_eq!(complete(&["holdfast", "var", "lock", "show", "app/web/"]), ["app/web/one", "app/web/two"]);
    assert_eq!(complete(&["holdfast", "var", "get", "--namespace", "d"]), ["default"]);
    assert_eq!(complete(&["holdfast", "events", "--topic", "V"]), ["Variable"]);
    assert_eq!(
        complete(&["holdfast", "operator", "raft", "remove-peer", ""]).iter().filter(|id| id.len() == 36).count(),
        1
    );
    assert!(!complete(&["holdfast", ""]).iter().any(|word| word.starts_with("__")));
    // Nobody answers: no names, and no error in the middle of a command line.
    assert_eq!(complete(&["holdfast", "--address=127.0.0.1:1", "var", "get", "a"]), [""; 0]);
}
