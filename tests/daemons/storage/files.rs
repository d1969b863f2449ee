//! Files of the data folder that may not be used, are missing or are damaged: three messages, each with the path and
//! what to do. Nothing is changed by a start that ends so.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::rig::{Setup, daemon::Log};

/// What version 0.1.0 wrote, with a snapshot in it.
fn unpacked() -> Setup {
    let setup = Setup::new("[acl]\nenabled = true");
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data_dirs/0.1.0.tar.gz");
    let status = Command::new("tar").arg("-xzof").arg(archive).arg("-C").arg(setup.folder()).status().unwrap();
    assert!(status.success());
    setup
}

/// The daemon, for which modes count also when the test runs as root; `None` where that cannot be had.
fn without_privileges(setup: &Setup) -> Option<Command> {
    let plain = setup.command();
    if !rustix::process::geteuid().is_root() {
        return Some(plain);
    }
    let words = ["--bounding-set", "-dac_override,-dac_read_search", "--"];
    let can = Command::new("setpriv").args(words).arg("true").output();
    can.ok().filter(|ran| ran.status.success())?;
    let mut command = Command::new("setpriv");
    command.args(words).arg(plain.get_program()).args(plain.get_args()).env_remove("NOTIFY_SOCKET");
    Some(command)
}

/// What it says when it does not start.
#[track_caller]
fn refused(command: &mut Command) -> String {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let log = Log::read(child.stderr.take().unwrap());
    let line = log.until("could not start: ");
    assert_eq!(child.wait().unwrap().code(), Some(2));
    line
}

/// All files and folders, with their sizes.
fn everything(folder: &Path) -> Vec<(PathBuf, u64)> {
    let (mut found, mut folders) = (Vec::new(), vec![folder.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let entry = entry.unwrap();
            let kind = entry.metadata().unwrap();
            found.push((entry.path(), if kind.is_dir() { 0 } else { kind.len() }));
            if kind.is_dir() {
                folders.push(entry.path());
            }
        }
    }
    found.retain(|(path, _)| !path.ends_with("lock"));
    found.sort();
    found
}

#[test]
fn unreadable_file_is_reported_as_a_permission_error() {
    let setup = unpacked();
    let mut command = without_privileges(&setup).expect("SKIP: setpriv is missing or may not be used here");
    let data = setup.data_dir();
    fs::write(data.join("lock"), "").unwrap();
    let before = everything(&data);
    for name in [
        "format",
        "server-id",
        "cluster.json",
        "lock",
        "raft",
        "raft/LOCK",
        "raft/0000000000000001.raftlog",
        "raft/0000000000000001.rewrite",
        "snapshots",
        "snapshots/2-14.snap",
    ] {
        let path = data.join(name);
        let mode = fs::metadata(&path).unwrap().permissions();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o0)).unwrap();
        let line = refused(&mut command);
        fs::set_permissions(&path, mode).unwrap();
        eprintln!("{line}");
        assert!(line.contains(path.to_str().unwrap()), "{name}: {line}");
        assert!(line.contains("ermission denied") && line.contains("chown -R "), "{name}: {line}");
        assert!(!line.contains("damaged") && !line.contains("missing"), "{name}: {line}");
    }
    assert_eq!(everything(&data), before);
}

#[test]
fn a_data_directory_that_cannot_be_created_is_not_repaired_at_its_parent() {
    let setup = Setup::new("");
    let mut command = without_privileges(&setup).expect("SKIP: setpriv is missing or may not be used here");
    let (closed, data) = (setup.folder().join("closed"), setup.folder().join("closed/my data"));
    fs::create_dir(&closed).and_then(|()| fs::set_permissions(&closed, fs::Permissions::from_mode(0o555))).unwrap();
    let line = refused(command.arg("--data-dir").arg(&data));
    assert!(line.contains("install -d -m 0700 -o ") && line.ends_with(&format!(" '{}'", data.display())), "{line}");
}

#[test]
fn missing_file_is_reported_and_not_recreated() {
    let setup = unpacked();
    let (data, aside) = (setup.data_dir(), setup.folder().join("aside"));
    for (name, message) in
        [("server-id", "server-id"), ("raft", "raft"), ("raft/0000000000000001.raftlog", "the log in ")]
    {
        fs::rename(data.join(name), &aside).unwrap();
        let line = refused(&mut setup.command());
        fs::rename(&aside, data.join(name)).unwrap();
        eprintln!("{line}");
        assert!(line.contains(message) && line.contains(data.to_str().unwrap()), "{name}: {line}");
        assert!(line.contains(" is missing") && line.contains("holdfast-backup(7)"), "{name}: {line}");
        assert!(!line.contains("damaged"), "{name}: {line}");
    }
    setup.start();
}

#[test]
fn damaged_file_is_reported_with_a_remedy() {
    let setup = unpacked();
    let data = setup.data_dir();
    for (name, help) in [
        ("format", "Write the number"),
        ("server-id", "put back a copy"),
        ("cluster.json", "Put back a copy"),
        ("raft/0000000000000001.raftlog", "holdfast-backup(7)"),
    ] {
        let path = data.join(name);
        let whole = fs::read(&path).unwrap();
        let mut damaged = whole.clone();
        damaged.iter_mut().take(200).for_each(|byte| *byte ^= 0x55);
        fs::write(&path, damaged).unwrap();
        let line = refused(&mut setup.command());
        fs::write(&path, whole).unwrap();
        eprintln!("{line}");
        assert!(line.contains(path.to_str().unwrap()) && line.contains(" damaged"), "{name}: {line}");
        assert!(line.contains(help), "{name}: {line}");
    }
    setup.start();
}

/// Threads that nobody waits for, such as one that speaks with a database, go on until the process is gone: an end that
/// first lets the libraries in C clean up would have them use what is not there any more.
#[test]
fn exit_runs_no_library_destructors() {
    let setup = Setup::new("");
    let trace = setup.folder().join("linker");
    let mut daemon = setup.env("LD_DEBUG", "files").env("LD_DEBUG_OUTPUT", trace.to_str().unwrap()).start();
    daemon.stop();
    let trace = fs::read_to_string(trace.with_extension(daemon.child.id().to_string())).unwrap();
    assert!(trace.contains("calling init: ") && !trace.contains("calling fini: "), "{trace}");
}
