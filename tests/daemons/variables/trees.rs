//! Commands on trees of variables: `var export`, `var import` and `var purge --recursive`.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use holdfast::internal::wire::archive;

use crate::rig::cli::{self, Follow, Ran};
use crate::rig::{Daemon, HttpClient, Setup, Value, json};

const FIXTURE: &[u8] = include_bytes!("../../released/export/1.jsonl");

fn fresh(config: &str) -> Daemon {
    Setup::new(config).filter("info").start().with_keys()
}

fn file(daemon: &Daemon, name: &str) -> String {
    daemon.setup.folder().join(name).to_str().unwrap().to_owned()
}

/// Writes the variables `many/0`, `many/1` and so on.
fn fill(daemon: &Daemon, count: usize) {
    let op = |n: usize| json!({"Op": "set", "Var": {"Path": format!("many/{n}"), "Items": {"n": n.to_string()}}});
    let mut request = HttpClient::dial(daemon.http);
    for batch in (0..count).map(op).collect::<Vec<_>>().chunks(64) {
        assert_eq!(
            request.request("PUT", "/v1/holdfast/txn", &[], json!({"Ops": batch}).to_string().as_bytes()).status,
            200
        );
    }
}

fn lock(daemon: &Daemon, path: &str, items: &Value) {
    let body = json!({"Items": items, "Lock": {"TTL": "1h"}}).to_string();
    let target = format!("/v1/var/{path}?lock-acquire");
    assert_eq!(HttpClient::dial(daemon.http).request("PUT", &target, &[], body.as_bytes()).status, 200);
}

fn paths(daemon: &Daemon) -> Vec<String> {
    let listed = daemon.holdfast(&["var", "list", "--json", "--namespace", "*"]).json();
    listed.as_array().unwrap().iter().map(|var| var["path"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn all_pages_and_namespaces_are_copied_without_their_locks() {
    let (old, new) = (fresh(""), fresh("[rpc]\nmax_message = \"64KiB\"\n"));
    fill(&old, 1104);
    old.holdfast_reads(FIXTURE, &["var", "import", "-"]).ok();
    old.holdfast(&["namespace", "apply", "--description", "Ours", "default"]).ok();
    let (target, body) = ("/v1/var/a?namespace=web-not-created", br#"{"Items":{"k":"v"}}"#);
    assert_eq!(HttpClient::dial(old.http).request("PUT", target, &[], body).status, 200);
    lock(&old, "locks/with", &json!({"k": "v"}));
    lock(&old, "locks/without", &Value::Null);

    let name = file(&old, "all.jsonl");
    let output = old.holdfast(&["var", "export", "--namespace", "*", "--out", &name]).ok();
    assert_eq!(output, format!("Exported 1108 variables to {name}; left out 1 variable without items\n"));
    assert_eq!(fs::metadata(&name).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(new.holdfast(&["var", "import", "--json", &name]).json()["created"], 1108);
    assert_eq!(new.holdfast(&["var", "export", "--namespace", "*"]).ok(), fs::read_to_string(&name).unwrap());
    assert_eq!(new.holdfast(&["var", "lock", "ls", "--json"]).json(), json!([]));
    let web = new.holdfast(&["namespace", "status", "--json", "web"]).json();
    assert_eq!((&web["description"], &web["meta"]), (&json!("The web team"), &json!({"contact": "web@example.com"})));

    // An export without variables does not replace the file.
    assert!(old.holdfast(&["var", "export", "--out", &name, "man"]).failed(1).contains("nothing was exported"));
    assert!(fs::read_to_string(&name).unwrap().contains("many/1103"));
}

#[test]
fn an_import_can_be_repeated_and_replaces_only_with_force() {
    let daemon = fresh("");
    let import = |flags: &[&str]| daemon.holdfast_reads(FIXTURE, &[&["var", "import", "-"][..], flags].concat());
    let password = || daemon.holdfast(&["var", "get", "--item", "password", "app/db"]).ok();
    assert!(import(&["--dry-run"]).ok().contains("create   default app/db\n"));
    daemon.holdfast(&["namespace", "status", "web"]).failed(1);
    let cut = daemon.holdfast_reads(&FIXTURE[..FIXTURE.len() - 10], &["var", "import", "-"]);
    assert!(cut.failed(2).contains("truncated"));
    assert!(import(&["--namespace", "web"]).failed(2).contains("one namespace"));
    assert_eq!(paths(&daemon), [""; 0]);

    import(&[]).ok();
    let listed = daemon.holdfast(&["var", "list", "--namespace", "*"]).ok();
    assert_eq!(import(&["--force"]).ok(), "Variables: 0 created, 0 replaced, 2 unchanged, 0 differing, 0 locked\n");
    assert_eq!(daemon.holdfast(&["var", "list", "--namespace", "*"]).ok(), listed);

    daemon.holdfast(&["var", "set", "app/db", "password=newer"]).ok();
    daemon.holdfast(&["namespace", "apply", "--description", "Newer", "web"]).ok();
    let kept = import(&[]);
    assert!(kept.out.contains("differs  default app/db\n") && kept.failed(1).contains("--force"));
    assert_eq!(password(), "newer");
    assert_eq!(import(&["--force", "--json"]).json()["replaced"], 1);
    assert_eq!(password(), "s3cret");
    assert_eq!(daemon.holdfast(&["namespace", "status", "--json", "web"]).json()["description"], "Newer");

    let tree = daemon.holdfast(&["var", "export", "app/"]).ok();
    daemon.holdfast_reads(tree.as_bytes(), &["var", "import", "--namespace", "web", "-"]).ok();
    assert_eq!(daemon.holdfast(&["var", "get", "--namespace", "web", "--item", "user", "app/db"]).ok(), "web");

    lock(&daemon, "app/db", &json!({"password": "held"}));
    assert!(import(&["--force"]).failed(1).contains("locked"));
    assert_eq!(password(), "held");
}

#[test]
fn denial_names_the_variable_that_the_token_may_not_access() {
    let daemon = Daemon::start("[acl]\nenabled = true\n");
    let request = |token: &str, target: &str, body: &Value| {
        let header = format!("X-Nomad-Token: {token}");
        HttpClient::dial(daemon.http).request("PUT", target, &[&header], body.to_string().as_bytes())
    };
    let secret = |token: Value| token["SecretID"].as_str().unwrap().to_owned();
    let management = secret(request("", "/v1/acl/bootstrap", &json!({})).json());
    let rules = r#"namespace "*" { variables {
        path "app/db" { capabilities = ["read", "write"] }
        path "app/motd" { capabilities = ["read"] }
        path "other/*" { capabilities = ["list", "destroy"] } } }"#;
    assert_eq!(request(&management, "/v1/acl/policy/narrow", &json!({"Name": "narrow", "Rules": rules})).status, 200);
    let narrow =
        secret(request(&management, "/v1/acl/token", &json!({"Type": "client", "Policies": ["narrow"]})).json());
    let put = || daemon.holdfast_as(&management, &["var", "put", "other/a", "k=v"]).status == Some(0);
    crate::rig::eventually("a key ring", || put().then_some(()));
    let name = file(&daemon, "1.jsonl");
    fs::write(&name, FIXTURE).unwrap();

    let output = daemon.holdfast_as(&narrow, &["var", "import", &name]).failed(1);
    assert!(output.contains("changing app/motd in namespace web: Permission denied"), "{output}");
    let output = daemon.holdfast_as(&narrow, &["var", "export"]).failed(1);
    assert!(output.contains("reading other/a in namespace default: Permission denied"), "{output}");
    assert!(daemon.holdfast_as(&narrow, &["var", "purge", "other/a"]).ok().starts_with("Removed other/a"));
    assert!(daemon.holdfast_as(&narrow, &["var", "purge", "other/a"]).ok().starts_with("Nothing was removed"));
}

#[test]
fn an_import_continues_after_its_server_was_killed() {
    let mut daemon = fresh("");
    fill(&daemon, 2100);
    let name = file(&daemon, "many.jsonl");
    daemon.holdfast(&["var", "export", "--out", &name]).ok();
    assert!(daemon.holdfast(&["var", "purge", "--recursive", "--yes", "/"]).ok().starts_with("Removed 2100 "));
    // The line about this variable shows that the first of three windows is done.
    daemon.holdfast(&["var", "put", "many/0", "k=v"]).ok();
    let mut import = daemon.follow(&["var", "import", "--force", "--timeout", "45s", &name]);
    import.out.until("replace");
    daemon.setup = daemon.setup.clone().rpc(&daemon.rpc.to_string());
    let daemon = daemon.killed_and_again();
    assert_eq!(import.status(), Some(0), "{:?}", import.err.lines());
    assert_eq!(paths(&daemon).len(), 2100);
}

/// Converts an archive to the format `holdfast-1`, whose `state.bin` holds only the state.
fn in_first_format(bytes: &[u8]) -> Vec<u8> {
    let (meta, state) = archive::read(bytes).unwrap();
    let meta = archive::Meta { format: "holdfast-1".to_owned(), size: state.len() as u64, ..meta };
    let mut files = vec![("meta.json".to_owned(), serde_json::to_vec(&meta).unwrap()), ("state.bin".to_owned(), state)];
    let sum = |bytes: &[u8]| crate::rig::hex(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref());
    let sums: Vec<String> = files.iter().map(|(name, bytes)| format!("{}  {name}\n", sum(bytes))).collect();
    files.push(("SHA256SUMS".to_owned(), sums.concat().into_bytes()));
    archive::pack(&files, 0).unwrap()
}

#[test]
fn a_snapshot_of_either_format_is_exported_without_a_server() {
    let mut daemon = fresh("");
    daemon.holdfast_reads(FIXTURE, &["var", "import", "-"]).ok();
    let (second, first) = (file(&daemon, "2.snap"), file(&daemon, "1.snap"));
    daemon.holdfast(&["operator", "snapshot", "save", &second]).ok();
    fs::write(&first, in_first_format(&fs::read(&second).unwrap())).unwrap();
    daemon.stop();
    let keys = daemon.setup.data_dir().join("keyring");
    let export = |snapshot: &str| {
        let line = ["var", "export", "--namespace", "*", "--snapshot", snapshot, "--keyring"];
        Ran::of(daemon.cli().args(line).arg(&keys).output().unwrap())
    };
    assert_eq!(export(&second).ok().as_bytes(), FIXTURE);
    let key = fs::read_dir(&keys).unwrap().next().unwrap().unwrap().path();
    let deleted = key.with_extension("pk8.deleted");
    fs::rename(&key, &deleted).unwrap();
    assert_eq!(export(&first).ok().as_bytes(), FIXTURE);
    fs::rename(&deleted, keys.join("2f2d1c08-9e27-4b0a-a3b5-7d5f9be7a111.pk8")).unwrap();
    let output = export(&second).failed(2);
    assert!(output.contains(key.file_stem().unwrap().to_str().unwrap()) && output.contains("app/db"), "{output}");
}

#[test]
fn purge_removes_a_tree_only_if_recursive_and_confirmed() {
    let daemon = fresh("");
    for path in ["app/a", "app/b/c", "apple"] {
        daemon.holdfast(&["var", "put", path, "k=v"]).ok();
    }
    for path in ["app", "app/"] {
        let output = daemon.holdfast(&["var", "purge", path]).ok();
        assert!(output.starts_with("Nothing was removed") && output.contains("--recursive"), "{output}");
    }
    assert!(daemon.holdfast(&["var", "purge", "--recursive", "app"]).failed(2).contains("remove 2 variables"));
    daemon.holdfast(&["var", "purge", "--recursive", "--yes", ""]).failed(2);
    daemon.holdfast(&["var", "purge", "--recursive", "--yes", "--namespace", "*", "app"]).failed(2);
    assert_eq!(paths(&daemon).len(), 3);

    lock(&daemon, "app/held", &Value::Null);
    let ran = daemon.holdfast(&["var", "purge", "--recursive", "--yes", "--json", "app"]);
    let held = json!({"state": "locked", "namespace": "default", "path": "app/held"});
    let value: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(
        value,
        json!({
            "details": [held], "removed": 2, "kept": 1, "versions_kept": true, "all_versions_kept": true,
            "undo_version": value["undo_version"].as_u64().unwrap(),
        })
    );
    ran.failed(1);
    assert_eq!(paths(&daemon), ["app/held", "apple"]);
}

#[test]
#[ignore = "needs the program script"]
fn purge_asks_on_a_terminal_and_removes_only_what_it_counted() {
    let daemon = fresh("");
    daemon.holdfast(&["var", "put", "app/a", "k=v"]).ok();
    for (response, later, left) in [("\n", "other", ["app/a", "other"]), ("y\n", "app/later", ["app/later", "other"])] {
        // script(1) provides the terminal, and records what appears on it.
        let (program, screen) =
            (cli::program().get_program().to_owned(), file(&daemon, &format!("{}.txt", response.len())));
        let mut script = std::process::Command::new("script");
        script.args(["-qefc", "\"$PROGRAM\" var purge --recursive app/", &screen]).stdin(Stdio::piped());
        script.env("SHELL", "/bin/sh").env("PROGRAM", program).env("HOLDFAST_RPC_ADDR", daemon.rpc.to_string());
        let mut purge = Follow::start(script.env_remove("HOLDFAST_TOKEN"));
        let prompt = "Remove 1 variable below app/ in namespace default? [y/N]";
        crate::rig::eventually("the question", || fs::read_to_string(&screen).ok()?.contains(prompt).then_some(()));
        daemon.holdfast(&["var", "put", later, "k=v"]).ok();
        purge.child.stdin.as_mut().unwrap().write_all(response.as_bytes()).unwrap();
        assert_eq!(purge.status(), Some(1));
        assert_eq!(paths(&daemon), left);
    }
}
