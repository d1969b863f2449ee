//! Commands that write the items of one variable: the inputs of `var put`, `var set`, `var unset` and `.env` files.

use std::fs;
use std::process::Command;

use crate::rig::cli::Ran;
use crate::rig::{Daemon, HttpClient, Value, eventually, json};

fn items(daemon: &Daemon, namespace: &str, path: &str) -> Value {
    daemon.holdfast(&["var", "get", "--json", "--namespace", namespace, path]).json()["items"].take()
}

#[test]
fn a_piped_variable_is_written_where_the_command_line_says() {
    let daemon = Daemon::start("").with_keys();
    daemon.holdfast(&["namespace", "apply", "staging"]).ok();
    daemon.holdfast(&["var", "put", "--namespace", "staging", "app/db", "user=web", "password=old"]).ok();
    let read = daemon.holdfast(&["var", "get", "--json", "--namespace", "staging", "app/db"]).ok();

    let output = daemon.holdfast_reads(read.as_bytes(), &["var", "put", "-", "password=new"]).ok();
    assert!(output.starts_with("Wrote app/db, ") && output.ends_with(", in namespace staging\n"), "{output}");
    // The file's index belongs to the original, and is no condition for a copy.
    let output =
        daemon.holdfast_reads(read.as_bytes(), &["var", "put", "--json", "--namespace", "default", "-"]).json();
    assert_eq!(output["namespace"], "default");
    daemon.holdfast_reads(read.as_bytes(), &["var", "put", "app/copy", "-"]).ok();

    assert_eq!(items(&daemon, "staging", "app/db"), json!({"user": "web", "password": "new"}));
    assert_eq!(items(&daemon, "default", "app/db"), json!({"user": "web", "password": "old"}));
    let listed = daemon.holdfast(&["var", "list", "--json", "--namespace", "*"]).json();
    assert_eq!(listed.as_array().unwrap().len(), 3, "{listed}");
}

#[test]
fn a_write_to_a_misspelt_namespace_is_refused_also_for_a_narrow_token() {
    let daemon = Daemon::start("acl.enabled = true");
    let secret = |ran: Ran| ran.json()["secret"].as_str().unwrap().to_owned();
    let management = secret(daemon.holdfast(&["acl", "bootstrap", "--json"]));
    let run = |token: &str, line: &str| {
        let mut command = daemon.cli();
        command.current_dir(daemon.setup.folder()).env("HOLDFAST_TOKEN", token);
        Ran::of(command.args(line.split(' ')).output().unwrap())
    };
    let file = |name: &str, text: &str| fs::write(daemon.setup.folder().join(name), text).unwrap();
    file("rules", r#"namespace "*" { variables { path "app/*" { capabilities = ["read", "write", "destroy"] } } }"#);
    file("txn", r#"[{"Op": "set", "Var": {"Path": "app/txn", "Items": {"k": "v"}}}]"#);
    run(&management, "acl policy apply narrow rules").ok();
    let narrow = secret(run(&management, "acl token create --policy narrow --json"));
    eventually("a key ring", || (run(&narrow, "var set app/db k=v").status == Some(0)).then_some(()));
    run(&management, "var export --out export app/").ok();
    let writes = ["set @ app/set k=v", "put @ app/put k=v", "txn @ txn", "import @ export", "lock @ app/lock true"];
    let write = |token: &str, line: &str, namespace: &str| {
        run(token, &format!("var {}", line.replace('@', &format!("--namespace {namespace}"))))
    };
    for line in writes.into_iter().chain(["purge @ app/db"]) {
        for token in [&management, &narrow] {
            let message = write(token, line, "prodution").failed(1);
            assert!(message.contains("no namespace \"prodution\"; check its name"), "{line}: {message}");
        }
    }
    assert_eq!(run(&management, "var list --json --namespace *").json().as_array().unwrap().len(), 1);
    assert!(write(&narrow, "put @ other k=v", "prodution").failed(1).contains("Permission denied"));

    // The narrow token sees nothing of these namespaces. Programs may still write to one that was never created.
    run(&management, "namespace apply created").ok();
    for namespace in ["with-variable", "with-history"] {
        let (target, header) = (format!("/v1/var/other?namespace={namespace}"), format!("X-Nomad-Token: {management}"));
        assert_eq!(
            HttpClient::dial(daemon.http).request("PUT", &target, &[&header], br#"{"Items":{"k":"v"}}"#).status,
            200
        );
    }
    assert_eq!(write(&management, "purge @ other", "with-history").status, Some(0));
    write(&narrow, writes[0], "with").failed(1);
    for namespace in ["created", "with-variable", "with-history"] {
        writes.iter().for_each(|line| drop(write(&narrow, line, namespace).ok()));
    }
}

#[test]
fn a_lock_without_items_keeps_those_of_the_variable() {
    let daemon = Daemon::start("").with_keys();
    let put = |operation: &str, body: &Value| {
        let target = format!("/v1/var/app/db?{operation}");
        HttpClient::dial(daemon.http).request("PUT", &target, &[], body.to_string().as_bytes())
    };
    daemon.holdfast(&["var", "put", "app/db", "user=web"]).ok();
    for body in [json!({}), json!({"Items": null}), json!({"Items": {}, "Lock": {"TTL": "1h"}})] {
        let held = put("lock-acquire", &body).json();
        assert_eq!(items(&daemon, "default", "app/db"), json!({"user": "web"}));
        assert_eq!(held["Items"], json!({"user": "web"}));
        // A release writes no items, but takes the reply as it is.
        assert_eq!(put("lock-release", &json!({"Lock": held["Lock"], "Items": {"user": "other"}})).status, 400);
        assert_eq!(put("lock-release", &held).status, 200);
    }
    put("lock-acquire", &json!({"Items": {"leader": "a"}}));
    assert_eq!(items(&daemon, "default", "app/db"), json!({"leader": "a"}));
}

#[test]
fn empty_input_and_a_null_item_write_nothing() {
    let daemon = Daemon::start("").with_keys();
    daemon.holdfast(&["var", "put", "app/db", "password=old"]).ok();
    for input in [&b""[..], b"\r\n", b"\xef\xbb\xbf", b"\xff\xfe", b"# nothing\n"] {
        for line in [&["var", "put", "--force", "app/db", "-", "k=v"][..], &["var", "put", "--force", "-", "k=v"]] {
            assert!(daemon.holdfast_reads(input, line).failed(2).contains("the input is empty"), "{input:?}");
        }
    }
    assert!(daemon.holdfast_reads(b"", &["var", "txn", "-"]).failed(2).contains("the input is empty"));
    let null = br#"[{"Op":"set","Var":{"Path":"app/db","Items":{"password":null}}}]"#;
    assert!(daemon.holdfast_reads(null, &["var", "txn", "-"]).failed(2).contains("expected a string"));
    assert_eq!(items(&daemon, "default", "app/db"), json!({"password": "old"}));
}

#[test]
fn set_and_unset_keep_the_other_items_and_lose_no_concurrent_change() {
    let daemon = Daemon::start("").with_keys();
    assert!(daemon.holdfast(&["var", "unset", "app/db", "k"]).failed(1).contains("no such variable"));
    assert!(daemon.holdfast(&["var", "set", "app/db", "text=a\r\nb"]).ok().starts_with("Created app/db, "));
    std::thread::scope(|scope| {
        for pair in ["a=1", "b=2", "c=3", "d=4", "e=5"] {
            let mut command = daemon.cli();
            scope.spawn(move || Ran::of(command.args(["var", "set", "app/db", pair]).output().unwrap()).ok());
        }
    });
    daemon.holdfast(&["var", "unset", "app/db", "a", "b"]).ok();
    assert!(daemon.holdfast(&["var", "set", "app/db", "c=3"]).ok().starts_with("No change to app/db, "));
    let misspelt = daemon.holdfast(&["var", "unset", "app/db", "txet"]);
    assert!(misspelt.status == Some(0) && misspelt.err.contains("no item \"txet\""), "{misspelt:?}");
    assert!(daemon.holdfast(&["var", "unset", "app/db", "c", "d", "e", "text"]).failed(1).contains("var purge"));
    assert!(daemon.holdfast(&["var", "set", "--check-index", "1", "app/db", "c=0"]).failed(1).contains("not 1"));
    daemon.holdfast(&["var", "set", "--fence", "9", "app/db", "c=3"]).ok();
    assert!(daemon.holdfast(&["var", "set", "--fence", "8", "app/db", "c=0"]).failed(1).contains("higher fence"));
    assert_eq!(items(&daemon, "default", "app/db"), json!({"text": "a\r\nb", "c": "3", "d": "4", "e": "5"}));

    let program = daemon.cli().get_program().to_str().unwrap().to_owned();
    let set = [program.as_str(), "var", "set", "app/db", "c=locked"];
    let other = [&["var", "lock", "app/db", "env", "-u", "HOLDFAST_LOCK_PATH"][..], &set[..]].concat();
    assert!(daemon.holdfast(&other).failed(1).contains("another client holds the lock"));
    daemon.holdfast(&[&["var", "lock", "app/db"][..], &set[..]].concat()).ok();
    assert_eq!(items(&daemon, "default", "app/db")["c"], "locked");
}

#[test]
fn set_takes_a_file_of_items_and_warns_of_what_it_may_misread() {
    let daemon = Daemon::start("").with_keys();
    daemon.holdfast(&["var", "put", "app", "kept=1", "A=old"]).ok();
    let set = |name: &str, text: &str| {
        let file = daemon.setup.folder().join(name);
        fs::write(&file, text).unwrap();
        daemon.holdfast(&["var", "set", "app", &format!("@{}", file.display()), "B=typed"])
    };
    set("a.json", r#"{"A": "json", "B": "file"}"#).ok();
    assert_eq!(items(&daemon, "default", "app"), json!({"kept": "1", "A": "json", "B": "typed"}));
    for (name, text, status, part) in [
        ("a.env", "A=$s3cret/x\n", 0, "the value of A is stored as written"),
        ("a.env", "export A=1 C=s3cret\n", 2, "line 1"),
        ("a.properties", "A=s3cret\\:x\n", 0, "not decoded"),
        ("a.properties", "A=s3cret #1\n", 0, "read as a .env file"),
    ] {
        let message = set(name, text).failed(status);
        assert!(message.contains(part) && !message.contains("s3cret"), "{message}");
    }
    daemon.holdfast_reads(br#"{"Path": "app", "Items": {"A": "spec"}}"#, &["var", "set", "-"]).ok();
    assert_eq!(items(&daemon, "default", "app"), json!({"kept": "1", "A": "spec", "B": "typed"}));
    daemon.holdfast(&["var", "set", "app"]).failed(2);
}

#[test]
fn an_env_file_is_read_as_editors_save_it() {
    let daemon = Daemon::start("").with_keys();
    let text = "# web\nDB_USER=J\u{fc}rgen\nexport CERT=\"one\ntwo\"\nDB_PORT=5432\n";
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let wide: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), windows.as_bytes(), &wide[..], text.replace('\n', "\r").as_bytes()] {
        daemon.holdfast_reads(bytes, &["var", "put", "--force", "app/db", "-"]).ok();
        let wanted = json!({"DB_USER": "J\u{fc}rgen", "CERT": "one\ntwo", "DB_PORT": "5432"});
        assert_eq!(items(&daemon, "default", "app/db"), wanted);
    }
    daemon.holdfast_reads(b"path=/srv\n", &["var", "put", "--env", "app/path", "-"]).ok();
    assert_eq!(items(&daemon, "default", "app/path"), json!({"path": "/srv"}));
}

#[test]
fn a_shell_reads_the_env_output_and_runs_none_of_it() {
    let daemon = Daemon::start("").with_keys();
    let folder = daemon.setup.folder();
    let values = ["$(touch ran)", "`touch ran`", "'; touch ran; '", "a\ntouch ran\r\n", "\\", "~", "\"'$HOME", "", "*"];
    let pairs: Vec<String> = values.iter().enumerate().map(|(nth, value)| format!("V{nth}={value}")).collect();
    Ran::of(daemon.cli().args(["var", "put", "app/env"]).args(&pairs).output().unwrap()).ok();
    let file = folder.join("app.env");
    let ran = daemon.holdfast(&["var", "get", "--env", "--out", file.to_str().unwrap(), "app/env"]);
    assert!(
        ran.status == Some(0) && ran.err.contains("V6 of app/env has quotes") && !ran.err.contains("V0"),
        "{ran:?}"
    );
    for shell in ["sh", "bash"] {
        let script = r#". ./app.env && printf '%s|' "$V0" "$V1" "$V2" "$V3" "$V4" "$V5" "$V6" "$V7" "$V8""#;
        let printed = Ran::of(Command::new(shell).args(["-c", script]).current_dir(folder).output().unwrap()).ok();
        assert_eq!(printed, values.join("|") + "|", "{shell}");
    }
    assert!(!folder.join("ran").exists());
    daemon.holdfast_reads(&fs::read(&file).unwrap(), &["var", "put", "app/again", "-"]).ok();
    assert_eq!(items(&daemon, "default", "app/again"), items(&daemon, "default", "app/env"));

    daemon.holdfast(&["var", "set", "app/env", "touch ran;K=v"]).ok();
    let refused = daemon.holdfast(&["var", "get", "--env", "app/env"]);
    assert!(refused.out.is_empty() && refused.failed(1).contains("cannot be in a .env file"));
}

#[test]
fn an_env_file_with_a_name_that_runs_code_comes_with_a_warning() {
    let daemon = Daemon::start("").with_keys();
    daemon.holdfast(&["var", "put", "app/env", "LD_PRELOAD=/tmp/a.so", "USER=web"]).ok();
    let ran = daemon.holdfast(&["var", "get", "--env", "app/env"]);
    assert_eq!((ran.status, ran.out.as_str()), (Some(0), "LD_PRELOAD=/tmp/a.so\nUSER=web\n"));
    assert!(ran.err.contains("warning: the item LD_PRELOAD") && !ran.err.contains("USER"), "{}", ran.err);
}
