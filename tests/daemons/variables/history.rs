//! The commands for the history of variables: `var history`, `var undo` and `var get --version`.

use std::fs;

use crate::process::start::{token_with, with_acls};
use crate::rig::cli::Ran;
use crate::rig::{Daemon, Value, json, require, until};

fn var(daemon: &Daemon, line: &str) -> Ran {
    var_as(daemon, "", line)
}

fn var_as(daemon: &Daemon, token: &str, line: &str) -> Ran {
    daemon.holdfast_as(token, &["var"].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
}

/// Runs a command that writes, and returns its index.
fn write(daemon: &Daemon, line: &str) -> u64 {
    var(daemon, &format!("{line} --json")).json()["index"].as_u64().unwrap()
}

fn items(daemon: &Daemon) -> Value {
    var(daemon, "get --json app/db").json()["items"].take()
}

#[test]
fn a_wrong_write_is_found_read_and_undone() {
    let daemon = Daemon::start("").with_keys();
    let first = write(&daemon, "put app/db HOST=db1 USER=web PASSWORD=old");
    assert!(var(&daemon, "undo app/db").failed(1).contains("nothing to undo"));
    assert!(var(&daemon, "put --force app/db PASSWORD=new").ok().ends_with("run \"holdfast var undo app/db\"\n"));

    let table = var(&daemon, "history app/db").ok();
    let rows: Vec<&str> = table.lines().collect();
    assert_eq!(rows[0].split_whitespace().collect::<Vec<_>>(), ["Version", "When", "Who", "Change"]);
    assert!(rows[1].ends_with("anonymous  changed PASSWORD; removed HOST, USER"), "{table}");
    assert!(rows[2].starts_with(&format!("{first} ")) && rows[2].ends_with("created"), "{table}");
    let newest = var(&daemon, "history --json app/db").json()["versions"][0].take();
    assert_eq!((&newest["current"], &newest["removed_items"]), (&json!(true), &json!(["HOST", "USER"])));

    let old = |form: &str| var(&daemon, &format!("get --version {first} app/db{form}")).ok();
    assert!(old("").contains(&format!("Written by  anonymous (version {first})\n")) && old("").contains("db1"));
    assert_eq!((old(" --item PASSWORD"), old(" --env")), ("old".into(), "HOST=db1\nPASSWORD=old\nUSER=web\n".into()));
    let file = daemon.setup.folder().join("old.json");
    old(&format!(" --json --out {}", file.display()));
    let saved: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    assert_eq!((&saved["modify_index"], &saved["written_by"]), (&json!(first), &json!("anonymous")));
    var(&daemon, &format!("put app/copy @{}", file.display())).ok();

    let undone = var(&daemon, "undo app/db").ok();
    assert!(undone.starts_with(&format!("Restored version {first} of app/db, ")), "{undone}");
    assert!(undone.ends_with("\nThis changed PASSWORD; added HOST, USER\n"), "{undone}");
    assert_eq!(items(&daemon), saved["items"]);
    assert_eq!(var(&daemon, "undo --json app/db").json()["removed_items"], json!(["HOST", "USER"]));
    assert_eq!(items(&daemon), json!({"PASSWORD": "new"}));
    for start in ["Restored version", "No change to"] {
        assert!(var(&daemon, &format!("undo --version {first} app/db")).ok().starts_with(start));
    }
}

#[test]
fn undo_writes_nothing_that_was_not_asked_for() {
    let daemon = Daemon::start("").with_keys();
    let first = write(&daemon, "put app/db k=1");
    write(&daemon, "set --fence 9 app/db k=2");
    let program = daemon.cli().get_program().to_str().unwrap().to_owned();
    for (line, status, part) in [
        ("undo --version 1 app/db", 1, "no version 1 of \"app/db\" is kept"),
        ("get --version 1 app/db", 1, "no version 1 of \"app/db\" is kept"),
        ("undo --check-index 1 app/db", 1, "not 1"),
        ("undo --fence 8 app/db", 1, "higher fence"),
        (&format!("lock app/db env -u HOLDFAST_LOCK_PATH {program} var undo app/db"), 1, "it is locked; see"),
        ("undo app/none", 1, "there is no variable"),
        ("history app/none", 1, "there is no variable"),
        ("history --namespace * app/db", 2, "one namespace"),
        ("history", 2, "list the removed variables with --deleted"),
        ("history --erase --recursive --yes", 2, "PATH is missing"),
        ("purge --check-index 1 app/none", 1, "it does not exist\n"),
        ("history --recursive app/db", 2, "--erase"),
        ("history --erase --deleted", 2, "cannot be used with"),
    ] {
        let text = var(&daemon, line).failed(status);
        assert!(text.contains(part), "{line}: {text}");
    }
    write(&daemon, "put --force app/db k=2");
    assert!(var(&daemon, "undo app/db").failed(1).contains(&format!("holdfast var undo --version {first} app/db")));
    assert_eq!(items(&daemon), json!({"k": "2"}));
    var(&daemon, &format!("lock app/db {program} var undo --version {first} app/db")).ok();
    assert_eq!(items(&daemon), json!({"k": "1"}));
}

#[test]
fn get_shows_the_version_when_a_lock_has_raised_the_index() {
    let daemon = Daemon::start("").with_keys();
    let first = write(&daemon, "put app/db k=1");
    var(&daemon, "lock app/db true").ok();
    let shown = var(&daemon, "get --json app/db").json();
    let index = shown["modify_index"].as_u64().unwrap();
    assert!(index > first && shown["version"] == first, "{shown}");
    assert!(var(&daemon, "get app/db").ok().contains(&format!("anonymous (version {first})\n")));

    write(&daemon, "set app/db k=2");
    for verb in ["undo", "get"] {
        let text = var(&daemon, &format!("{verb} --version {index} app/db")).failed(1);
        assert!(text.contains(&format!("the last version before that index is {first}; ")), "{text}");
    }
    assert!(var(&daemon, "undo --version 99999 app/db").failed(1).contains("no version 99999"));
}

#[test]
fn a_removed_variable_comes_back_until_its_history_is_erased() {
    let daemon = Daemon::start("").with_keys();
    let first = write(&daemon, "put app/db k=1");
    assert!(var(&daemon, "purge app/db").ok().contains("\nEarlier versions are kept: \"holdfast var undo app/db\""));
    assert!(var(&daemon, "get app/db").failed(1).contains("see \"holdfast var history app/db\": it was removed"));
    let removal = var(&daemon, "history --deleted --json app/").json()[0]["version"].take();
    assert!(var(&daemon, &format!("get --version {removal} app/db")).failed(1).contains("is its removal"));
    for start in ["Restored version", "Removed app/db", "Restored version"] {
        assert!(var(&daemon, "undo app/db").ok().starts_with(start));
    }
    assert!(var(&daemon, "history --erase app/db").ok().contains("snapshots"));
    assert_eq!(items(&daemon), json!({"k": "1"}));
    var(&daemon, &format!("get --version {first} app/db")).failed(1);
    assert!(var(&daemon, "history --erase app/typo").failed(1).contains("nothing was erased"));

    for path in ["app", "apple"] {
        write(&daemon, &format!("put {path} k=1"));
    }
    assert_eq!(var(&daemon, "purge --json apple").json()["versions_kept"], true);
    assert!(var(&daemon, "purge --recursive --yes app").ok().contains("var history --erase --recursive app\""));
    write(&daemon, "put tree/leaf k=1");
    write(&daemon, "purge tree/leaf");
    for line in ["undo tree", "undo tree/", "history tree"] {
        let text = var(&daemon, line).failed(1);
        assert!(text.contains("see \"holdfast var history --deleted tree/\""), "{line}: {text}");
    }
    assert!(!var(&daemon, "undo tre").failed(1).contains("below"));
    let deleted = || {
        let rows = var(&daemon, "history --deleted --json app").json();
        rows.as_array().unwrap().iter().map(|row| row["path"].clone()).collect::<Vec<_>>()
    };
    assert!(var(&daemon, "history --erase --recursive app").failed(2).contains("--yes"));
    assert_eq!(deleted(), ["app", "app/db"]);
    var(&daemon, "history --erase --recursive --yes app").ok();
    assert!(deleted().is_empty() && var(&daemon, "history --deleted").ok().contains("apple"));
    assert!(var(&daemon, "history --erase --recursive --yes app").failed(1).contains("nothing was erased"));
    var(&daemon, "history --erase --recursive --yes --namespace * /").ok();
    var(&daemon, "undo apple").failed(1);
}

/// Returns the arguments of the command that a text suggests for undoing a tree.
fn suggested(text: &str) -> String {
    let command = text.split('"').find(|part| part.starts_with("holdfast var undo --recursive"));
    command.unwrap_or_else(|| panic!("{text}")).replace("holdfast var ", "")
}

fn paths(daemon: &Daemon) -> Value {
    var(daemon, "list --json").json().as_array().unwrap().iter().map(|row| row["path"].clone()).collect()
}

#[test]
fn a_purge_and_an_import_are_undone_by_the_commands_that_they_print() {
    let daemon = Daemon::start("").with_keys();
    for path in ["app/db", "app/old", "app/web/a", "apple"] {
        write(&daemon, &format!("put {path} k=1"));
    }
    let file = daemon.setup.folder().join("app.jsonl");
    var(&daemon, &format!("export --out {} app/", file.display())).ok();
    write(&daemon, "purge app/old");
    write(&daemon, "set app/db k=2");

    let undo = suggested(&var(&daemon, "purge --recursive --yes app").ok());
    assert!(var(&daemon, &undo).failed(2).contains("would restore 2, revert 0 and remove 0 variables"));
    assert!(var(&daemon, &format!("{undo} --yes")).ok().starts_with("restore  default app/db\n"));
    assert!(var(&daemon, &undo).ok().starts_with("No change since version "));
    assert_eq!(paths(&daemon), json!(["app/db", "app/web/a", "apple"]));

    let undo = suggested(&var(&daemon, &format!("import --force {}", file.display())).ok());
    let done = var(&daemon, &format!("{undo} --yes --json")).json();
    assert_eq!(
        [&done["reverted"], &done["removed"], &done["details"][1]["path"]],
        [&json!(1), &json!(1), &json!("app/old")]
    );
    assert_eq!((paths(&daemon), items(&daemon)), (json!(["app/db", "app/web/a", "apple"]), json!({"k": "2"})));

    var(&daemon, "undo --recursive --since 1h --yes app/").ok();
    assert_eq!(paths(&daemon), json!(["apple"]));
    for line in ["undo --recursive app/", "undo --since 1h app/", "undo --recursive --since 1h --fence 1 app/"] {
        var(&daemon, line).failed(2);
    }
}

#[test]
fn an_undo_with_a_gap_restores_what_it_can_and_removes_nothing() {
    let daemon = Daemon::start("").with_keys();
    write(&daemon, "put app/db k=1");
    let version = write(&daemon, "put app/erased k=1");
    write(&daemon, "purge app/db");
    write(&daemon, "purge app/erased");
    assert!(var(&daemon, "history --erase app/erased").ok().contains("can no longer be brought back"));
    write(&daemon, "put app/erased k=2");
    let ran = var(&daemon, &format!("undo --recursive --version {version} --yes app/"));
    assert!(ran.out.contains("kept     default app/erased\n"), "{ran:?}");
    assert!(ran.failed(1).contains("may have been dropped or erased"));
    assert_eq!(paths(&daemon), json!(["app/db", "app/erased"]));
}

#[test]
fn a_purge_says_beforehand_that_its_tree_does_not_fit_into_the_history() {
    let daemon = Daemon::start("limits.memory = \"64MiB\"").with_keys();
    let file = daemon.setup.folder().join("large.json");
    fs::write(&file, json!({ "k": "v".repeat(60_000) }).to_string()).unwrap();
    for nth in 0..150 {
        write(&daemon, &format!("put app/{nth} @{}", file.display()));
    }
    assert!(var(&daemon, "purge --recursive app/").failed(2).contains("do not fit into the history"));
    assert!(!var(&daemon, "purge --recursive app/1").failed(2).contains("do not fit"));
    let text = var(&daemon, "purge --recursive --yes app/").out;
    assert!(text.contains("may not have had room for all") && !text.contains("versions are kept"), "{text}");
    until("the notice in the status", || {
        let status = daemon.holdfast_as("", &["status"]);
        require(status.err.contains("before their time"), status)
    });
}

#[test]
fn an_undo_does_not_cross_a_restore_in_silence() {
    let daemon = Daemon::start("").with_keys();
    let file = daemon.setup.folder().join("monday.snap").display().to_string();
    let sunday = write(&daemon, "put app/db k=sunday");
    write(&daemon, "set app/db k=monday");
    daemon.holdfast_as("", &["operator", "snapshot", "save", &file]).ok();
    write(&daemon, "set app/db k=tuesday");
    daemon.holdfast_as("", &["operator", "snapshot", "restore", &file]).ok();
    assert!(var(&daemon, "undo app/db").ok().contains("made by the restore of a snapshot"));
    assert_eq!(items(&daemon), json!({"k": "tuesday"}));

    daemon.holdfast_as("", &["operator", "snapshot", "restore", "--all", &file]).ok();
    assert!(var(&daemon, "history app/db").ok().lines().nth(1).unwrap().contains("snapshot restore"));
    assert!(var(&daemon, "undo app/db").failed(1).contains(&format!("undo --version {sunday} app/db")));
    write(&daemon, "set app/db k=wednesday");
    var(&daemon, "undo app/db").ok();
    assert_eq!(items(&daemon), json!({"k": "monday"}));
}

#[test]
fn a_denial_names_the_missing_capability() {
    let (daemon, root) = with_acls("");
    let first = var_as(&daemon, &root, "put --json app/db GONE=s3cret").json()["index"].take();
    let writer = token_with(&daemon, &root, "writer", &["read", "write", "destroy"]);
    let historian = token_with(&daemon, &root, "historian", &["history"]);
    assert!(!var_as(&daemon, &writer, "put --force app/db k=v").ok().contains("undo"));
    let shown = var_as(&daemon, &writer, "history app/db");
    assert!(shown.out.contains("token writer") && !shown.out.contains("GONE"), "{shown:?}");
    assert!(shown.err.contains("capability \"history\""), "{shown:?}");
    for (token, line, part) in [
        (&writer, "undo app/db", "capability \"history\""),
        (&writer, &format!("get --version {first} app/db"), "variables:history on \"app/db\""),
        (&writer, "history --erase app/db", "variables:history"),
        (&historian, "history --erase app/db", "destroy"),
        (&historian, "undo app/db", "variables:write on \"app/db\""),
        (&historian, "history first", "variables:read on \"first\""),
    ] {
        let text = var_as(&daemon, token, line).failed(1);
        assert!(text.contains(part), "{line}: {text}");
    }
    let remover = token_with(&daemon, &root, "remover", &["destroy"]);
    assert!(var_as(&daemon, &remover, "purge app/db").ok().contains("kept, unless history is off"));
}

#[test]
fn a_token_without_the_capability_is_told_that_it_cannot_bring_versions_back() {
    let (daemon, root) = with_acls("");
    let writer = token_with(&daemon, &root, "writer", &["read", "write", "destroy", "list"]);
    for line in ["purge app/db", "purge --recursive --yes app/"] {
        var_as(&daemon, &writer, "put app/db k=v").ok();
        let text = var_as(&daemon, &writer, line).ok();
        assert!(text.contains("versions are kept: ") && text.contains("needs the capability \"history\""), "{text}");
        assert!(!text.contains("holdfast var"), "{text}");
    }
    for line in ["history --deleted app/", "history --deleted --json app/"] {
        assert!(var_as(&daemon, &writer, line).err.contains("capability \"history\""), "{line}");
    }
    assert_eq!(var_as(&daemon, &root, "history --deleted none/").err, "");
}

/// Checks that the commands promise no history, and that those which need one fail with `cause`.
fn keeps_no_history(daemon: &Daemon, cause: &str) {
    let first = write(daemon, "put app/db a=1 b=1");
    let reply = var(daemon, "put --force app/db a=2").ok();
    assert!(reply.contains("removed the item b") && !reply.contains("undo"), "{reply}");
    assert!(!var(daemon, "get app/db").ok().contains("Written by"));
    for line in ["undo app/db", &format!("get --version {first} app/db")] {
        let text = var(daemon, line).failed(1);
        assert!(text.contains(cause), "{line}: {text}");
    }
    assert!(var(daemon, "history app/db").err.contains(cause));
    assert_eq!(var(daemon, "purge app/db").ok().lines().count(), 1);
}

#[test]
fn the_commands_say_that_history_is_off() {
    keeps_no_history(&Daemon::start("variables.history_versions = 0").with_keys(), "variables.history_");
}
