//! `var watch`.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

use rustix::process::Signal;

use super::{fresh, put};
use crate::rig::cli::Follow;
use crate::rig::{Daemon, require, until};

fn watch(daemon: &Daemon, options: &[&str], script: &str) -> Follow {
    let mut command = daemon.cli();
    command.current_dir(daemon.setup.folder()).args(["var", "watch", "--item", "k"]).args(options);
    Follow::start(command.args(["app", "--", "sh", "-c", script]))
}

#[test]
fn the_file_follows_its_item_and_outlives_it() {
    let daemon = fresh();
    let file = daemon.setup.folder().join("file");
    put(&daemon, "app", &["k=one"]);
    let mut watch = watch(&daemon, &["--out", "file"], "echo \"reload $(head -c 3 file)\"");
    watch.out.until("reload one");
    let first = fs::metadata(&file).unwrap();
    assert_eq!(first.mode() & 0o777, 0o600);

    put(&daemon, "app", &["k=one", "other=changes"]);
    put(&daemon, "app", &["other=alone"]);
    watch.err.until("file keeps its content: app has no item \"k\"");
    daemon.holdfast(&["var", "purge", "app"]).ok();
    watch.err.until("file keeps its content: there is no variable");
    assert_eq!((fs::read(&file).unwrap(), fs::metadata(&file).unwrap().ino()), (b"one".to_vec(), first.ino()));

    let value = b"two\0$(exit 1)\r\n";
    daemon.holdfast_reads(value, &["var", "put", "app", "k=-"]).ok();
    watch.out.until("reload two");
    assert_eq!(fs::read(&file).unwrap(), value);
    assert_ne!(fs::metadata(&file).unwrap().ino(), first.ino());
    watch.signal(Signal::TERM);
    assert_eq!((watch.status(), watch.out.count("reload")), (Some(0), 2));
}

#[test]
fn a_link_is_followed_and_a_chmod_causes_no_reload() {
    let daemon = fresh();
    let [file, link] = ["file", "link"].map(|name| daemon.setup.folder().join(name));
    symlink("file", &link).unwrap();
    put(&daemon, "app", &["k=one"]);
    let watch = watch(&daemon, &["--out", "link"], "echo \"$(stat -c %a file; chmod 644 file) $(cat file)\"");
    watch.out.until("600 one");
    // Each reply makes the watch compare the file.
    put(&daemon, "app", &["other=alone"]);
    watch.err.until("keeps its content");
    put(&daemon, "app", &["k=two"]);
    watch.out.until("644 two");
    watch.err.until("link: every user of this machine can use it");
    assert_eq!((link.is_symlink(), watch.out.count("one")), (true, 1));

    put(&daemon, "more", &["k=three"]);
    drop(watch);
    daemon.holdfast(&["var", "get", "--item", "k", "--mode", "0640", "--out", link.to_str().unwrap(), "more"]).ok();
    assert_eq!((fs::read(&file).unwrap(), fs::metadata(&file).unwrap().mode() & 0o777), (b"three".to_vec(), 0o640));
}

#[test]
fn a_whole_variable_is_followed_and_splay_delays_its_changes() {
    let daemon = fresh();
    put(&daemon, "app", &["a=1", "b=x y", "holdfast_last_run=never"]);
    let start = |line: &str| Follow::start(daemon.cli().current_dir(daemon.setup.folder()).args(line.split(' ')));
    let quick = start("var watch --env --splay 50ms --out env app -- cat env");
    let slow = start("var watch --json --splay 9000d --out json app -- cat json");
    let exec =
        daemon.follow(&["var", "exec", "--watch", "--splay=9000d", "app", "--", "sh", "-c", "echo up; sleep 999"]);
    quick.out.until("b='x y'");
    slow.out.until("}");
    exec.out.until("up");
    put(&daemon, "app", &["a=2"]);
    quick.out.until("a=2");
    put(&daemon, "app", &["not-a-name=3"]);
    quick.err.until("env keeps its content");
    daemon.holdfast(&["var", "purge", "app"]).ok();
    for waiting in [&slow, &exec] {
        waiting.err.until("there is no variable");
        assert_eq!((waiting.err.count("for --splay"), waiting.err.count("restarting")), (1, 0));
    }
    let read = |name: &str| fs::read_to_string(daemon.setup.folder().join(name)).unwrap();
    assert_eq!([read("env"), read("json")], ["a=2\n", "{\n  \"a\": \"1\",\n  \"b\": \"x y\"\n}\n"]);
}

#[test]
fn a_failed_write_and_a_failed_or_hung_command_are_repeated() {
    let daemon = fresh();
    let folder = daemon.setup.folder().join("etc");
    fs::create_dir(&folder).unwrap();
    put(&daemon, "app", &["k=one"]);
    let script = "mkdir failed 2>/dev/null && exit 3; mkdir hung 2>/dev/null && sleep 1000; cat etc/file; echo";
    let watch = watch(&daemon, &["--out", "etc/file", "--command-timeout", "1s"], script);
    watch.err.until("the command failed, trying again: exit status 3");
    watch.err.until("see --command-timeout");
    watch.err.until("the command has succeeded");
    fs::remove_dir_all(&folder).unwrap();
    put(&daemon, "app", &["k=two"]);
    watch.err.until("the file is out of date");
    fs::create_dir(&folder).unwrap();
    watch.out.until("two");
}

#[test]
fn a_name_that_runs_code_reaches_a_watched_env_file_only_if_allowed() {
    let daemon = fresh();
    put(&daemon, "app", &["k=one"]);
    let at = |name: &str| daemon.setup.folder().join(name);
    let start = |name, options: &[&str]| {
        let line = [&["var", "watch", "--env", "app"], options, &["--out"]].concat();
        let watch = Follow::start(daemon.cli().args(line).arg(at(name)));
        until("the file", || require(at(name).exists(), ()));
        watch
    };
    let (strict, _lenient) = (start("strict", &[]), start("lenient", &["--allow", "NODE_OPTIONS"]));
    put(&daemon, "app", &["k=two", "NODE_OPTIONS=x"]);
    strict.err.until("use --allow NODE_OPTIONS");
    until("the change", || require(fs::read_to_string(at("lenient")).unwrap().contains("NODE_OPTIONS=x"), ()));
    assert_eq!(fs::read_to_string(at("strict")).unwrap(), "k=one\n");
}

#[test]
fn invalid_arguments_fail_the_watch_at_its_start() {
    let daemon = fresh();
    put(&daemon, "app", &["k=one"]);
    let at = |name: &str| daemon.setup.folder().join(name).to_str().unwrap().to_owned();
    symlink("/dev/null", at("link")).unwrap();
    for (item, file, path, status, part) in [
        ("k", "file", "none", 1, "there is no variable"),
        ("none", "file", "app", 1, "has no item"),
        ("k", "no/file", "app", 2, "No such file"),
        ("k", "link", "app", 2, "regular file"),
    ] {
        let output = daemon.holdfast(&["var", "watch", "--item", item, "--out", &at(file), path]).failed(status);
        assert!(output.contains(part), "{output}");
    }
    for options in [&[][..], &["--env", "--json"], &["--env", "--mode", "999"], &["--env", "--owner", "no one"]] {
        daemon.holdfast(&[&["var", "watch", "--out", &at("file"), "app"], options].concat()).failed(2);
    }
    assert!(!fs::exists(at("file")).unwrap());
}
