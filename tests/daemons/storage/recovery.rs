//! Snapshots carry their keys, and a restore in their own cluster revives nothing that was removed because it had leaked.

use std::fs;
use std::process::Command;

use crate::process::start::{token_with, with_acls};
use crate::rig::cli::Ran;
use crate::rig::{Daemon, eventually};

/// Runs a command line, in which `@NAME` is a file in the folder of `keeper`.
fn run(daemon: &Daemon, token: &str, keeper: &Daemon, line: &str) -> Ran {
    let line = line.replace('@', &format!("{}/", keeper.setup.folder().display()));
    daemon.holdfast_as(token, &line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn done(ran: Ran) -> Ran {
    assert_eq!(ran.status, Some(0), "{ran:?}");
    ran
}

#[test]
fn the_recovery_key_opens_a_snapshot_from_after_a_rotation() {
    let (old, root) = with_acls("");
    let here = |line: &str| run(&old, &root, &old, line);
    eventually("the reminder", || here("status").out.contains("recovery key").then_some(()));
    let key = here("operator keyring recovery-key").ok();
    fs::write(old.setup.folder().join("key"), format!("\u{feff}{}\r\n", key.trim())).unwrap();
    assert!(!here("status").out.contains("recovery key"));
    let reader = token_with(&old, &root, "reader", &["read"]);
    assert!(run(&old, &reader, &old, "operator keyring recovery-key").failed(1).contains("denied"));
    here("operator keyring rotate").ok();
    here("var put app/db password=s3cret").ok();
    here("kv put --flags 7 app/key hi").ok();
    assert_eq!(here("operator keyring recovery-key").ok(), key);
    done(here("operator snapshot save @snap"));
    let exported = done(here("kv export --snapshot @snap --keyring @key ap")).out;
    assert!(exported.contains("\"aGk=\"") && exported.contains("\"flags\":7"), "{exported}");
    assert!(here("var export --snapshot @snap app").failed(2).contains("recovery key"));
    assert!(done(here("var export --snapshot @snap --keyring @key app")).out.contains("s3cret"));

    // The old recovery key and the old snapshot yield these keys.
    let (ring, leaked) = (old.setup.data_dir().join("keyring"), old.setup.folder().join("leaked"));
    assert!(Command::new("cp").arg("-a").args([&ring, &leaked]).status().unwrap().success());
    let replaced = done(here("operator keyring recovery-key --replace"));
    assert!(replaced.out != key && replaced.out.starts_with("hfr1-"), "{replaced:?}");
    here("var put app/new password=later").ok();
    done(here("operator snapshot save @later"));
    for path in ["app/db", "app/new"] {
        let ran = here(&format!("var export --snapshot @later --keyring @leaked {path}"));
        assert!(ran.status != Some(0) && !ran.out.contains("password"), "{ran:?}");
    }
    assert!(done(here("var export --snapshot @snap --keyring @leaked app")).out.contains("s3cret"));
    assert!(replaced.err.contains("ca rotate --compromised"), "{replaced:?}");
    assert_eq!(here("operator keyring list --json").json().as_array().unwrap().len(), 3);
    fs::write(old.setup.folder().join("new-key"), replaced.out).unwrap();
    assert!(done(here("var export --snapshot @later --keyring @new-key app")).out.contains("s3cret"));
    assert!(here("var export --snapshot @later --keyring @key app").failed(2).contains("recovery key with the ID"));

    let (new, new_root) = with_acls("");
    assert!(run(&new, &new_root, &old, "operator snapshot restore @snap").failed(1).contains("--keyring"));
    done(run(&new, &new_root, &old, "operator snapshot restore --keyring @key @snap"));
    let new = new.killed_and_again();
    eventually("the secret", || run(&new, &reader, &old, "var get app/db").out.contains("s3cret").then_some(()));
    assert_eq!(old.log.count(&key.trim()[5..]) + new.log.count(&key.trim()[5..]), 0);
}

#[test]
fn health_reports_the_values_that_a_forced_restore_cannot_open() {
    let old = Daemon::start("").with_keys();
    old.holdfast(&["var", "put", "app/db", "k=v"]).ok();
    done(run(&old, "", &old, "operator snapshot save @snap"));
    let new = Daemon::start("").with_keys();
    done(run(&new, "", &old, "operator snapshot restore --force @snap"));
    new.log.until("health condition began: name=missing_keys");
}

#[test]
fn a_restore_revives_no_deleted_token_and_no_erased_version_unless_asked() {
    let (daemon, root) = with_acls("");
    let here = |line: &str| run(&daemon, &root, &daemon, line);
    let leaked = token_with(&daemon, &root, "leaked-token", &["read"]);
    let works = |token: &str| run(&daemon, token, &daemon, "var get app/db").status == Some(0);
    let version = here("var put --json app/db password=leaked").json()["index"].to_string();
    here("var set app/db password=saved").ok();
    done(here("operator snapshot save @snap"));
    let accessor = run(&daemon, &leaked, &daemon, "acl token self --json").json()["accessor"].clone();
    done(here(&format!("acl token delete {}", accessor.as_str().unwrap())));
    done(here("var history --erase app/db"));
    here("var set app/db password=wrong").ok();
    let later = token_with(&daemon, &root, "later", &["read"]);
    let has_version = || here(&format!("var get --version {version} app/db")).out.contains("leaked");

    done(here("operator keyring rotate --full"));
    let warnings = done(here("operator snapshot restore @snap")).err;
    assert!(warnings.contains("leaked-token") && warnings.contains("--all"), "{warnings}");
    assert!(here("var get app/db").ok().contains("saved"));
    assert_eq!([works(&leaked), works(&later), has_version()], [false, true, false]);
    assert!(!here("var history first").ok().contains("restore"), "an unchanged variable gets no version");
    done(here("var undo app/db"));
    assert!(here("var get app/db").ok().contains("wrong"));

    done(here("operator snapshot restore --all @snap"));
    assert_eq!([works(&leaked), works(&later), has_version()], [true, false, true]);
}

#[test]
fn a_snapshot_without_acls_leaves_the_tokens_and_does_not_reopen_the_bootstrap() {
    let old = Daemon::start("").with_keys();
    let version = old.holdfast(&["var", "put", "--json", "app/db", "password=first"]).json()["index"].to_string();
    old.holdfast(&["var", "set", "app/db", "password=second"]).ok();
    fs::write(old.setup.folder().join("key"), old.holdfast(&["operator", "keyring", "recovery-key"]).ok()).unwrap();
    done(run(&old, "", &old, "operator snapshot save @snap"));

    let (new, root) = with_acls("");
    let reader = token_with(&new, &root, "reader", &["read"]);
    for option in ["", "--all "] {
        done(run(&new, &root, &old, &format!("operator snapshot restore {option}--keyring @key @snap")));
        assert!(run(&new, "", &old, "acl bootstrap").failed(1).contains("already done"));
        assert!(run(&new, &reader, &old, "var get app/db").ok().contains("second"));
        assert!(run(&new, &root, &old, &format!("var get --version {version} app/db")).ok().contains("first"));
    }
}
