//! `var watch`.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

use rustix::process::Signal;

use super::{fresh, put};
use crate::rig::Daemon;
use crate::rig::cli::Follow;

fn watch(daemon: &Daemon, options: &[&str], script: &str) -> Follow {
    let mut command = daemon.cli();
    command.current_dir(daemon.setup.folder()).args(["var", "watch", "--item", "k"]).args(options);
    Follow::start(command.args(["app", "--", "sh", "-c", script]))
}

#[test]
fn the_file_follows_its_item_and_outlives_it() {
    let daemon = fresh();
    let file = daemon.setup.folder().join("file");
    fs::write(&file, "one").unwrap();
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
fn invalid_arguments_fail_the_watch_at_its_start() {
    let daemon = fresh();
    put(&daemon, "app", &["k=one"]);
    let at = |name: &str| daemon.setup.folder().join(name).to_str().unwrap().to_owned();
    symlink(at("target"), at("link")).unwrap();
    for (item, file, path, status, part) in [
        ("k", "file", "none", 1, "there is no variable"),
        ("none", "file", "app", 1, "has no item"),
        ("k", "no/file", "app", 2, "No such file"),
        ("k", "link", "app", 2, "regular file"),
    ] {
        let output = daemon.holdfast(&["var", "watch", "--item", item, "--out", &at(file), path]).failed(status);
        assert!(output.contains(part), "{output}");
    }
    assert!(!fs::exists(at("file")).unwrap() && !fs::exists(at("target")).unwrap());
}
