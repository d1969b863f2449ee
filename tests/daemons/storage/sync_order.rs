//! The system calls of a daemon: a sync has returned before the first byte of a reply is written, a commit costs one,
//! and folders that are made are synced in the folder above.
//!
//! Needs `strace`. Rule: R7.4.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::rig::Setup;
use crate::rig::hostile::peer::Plain;
use crate::rig::hostile::{nodes, wait_until};

/// Skips the test unless calls can be traced here.
fn require_strace() {
    let works = Command::new("strace").args(["-o", "/dev/null", "true"]).stderr(Stdio::null()).status();
    assert!(works.is_ok_and(|status| status.success()), "SKIP: strace is missing or may not trace here");
}

/// Writes, one after the other.
const WRITES: usize = 50;

/// What a line of the trace is about.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Seen {
    /// A request came.
    Request,
    /// A sync returned.
    Synced,
    /// A reply goes out: the call was made, whether it has returned or not.
    Reply,
}

/// The calls of a trace, in the order in which they began, but for syncs: in the order in which they ended.
fn read_trace(text: &str) -> Vec<Seen> {
    let mut found = Vec::new();
    for line in text.lines() {
        let is_sync = line.contains("fsync") || line.contains("fdatasync");
        let ended = !line.contains("unfinished") && line.contains(") ") && line.contains("= 0");
        if is_sync && ended {
            found.push(Seen::Synced);
        }
        let is_read = line.contains("read") || line.contains("recv");
        let is_write = line.contains("write") || line.contains("send");
        if is_read && line.contains("Node.Register") {
            found.push(Seen::Request);
        } else if is_write && line.contains("ServiceMethod") && line.contains("Node.Register") {
            found.push(Seen::Reply);
        }
    }
    found
}

/// The calls of a trace, each in one line where it ended. A call that another thread's came into is shown in two.
fn whole_calls(text: &str) -> Vec<String> {
    let (mut begun, mut whole) = (BTreeMap::new(), Vec::new());
    for (thread, call) in text.lines().filter_map(|line| line.split_once(' ')) {
        if let Some(first) = call.strip_suffix("<unfinished ...>") {
            begun.insert(thread, first);
        } else if let Some((_, rest)) = call.split_once(" resumed>") {
            whole.push(format!("{}{rest}", begun.remove(thread).unwrap_or_default()));
        } else {
            whole.push(call.to_owned());
        }
    }
    whole
}

#[test]
fn interleaved_strace_lines_are_joined_into_calls() {
    let trace = "7 mkdir(\"/a/b\", 0700 <unfinished ...>\n8 fsync(5</a>) = 0\n7 <... mkdir resumed>)        = 0";
    assert_eq!(whole_calls(trace), ["fsync(5</a>) = 0", "mkdir(\"/a/b\", 0700 )        = 0"]);
}

/// For each reply: the syncs that ended between its request and it, and those since the reply before.
fn syncs_by_reply(seen: &[Seen]) -> Vec<(usize, usize)> {
    let first = seen.iter().position(|seen| *seen == Seen::Request).expect("a request in the trace");
    let last = seen.iter().rposition(|seen| *seen == Seen::Reply).expect("a reply in the trace");
    let mut found = Vec::new();
    for call in seen[first..last].split(|seen| *seen == Seen::Reply) {
        let request = call.iter().position(|seen| *seen == Seen::Request).expect("a request before each reply");
        found.push((call[request..].iter().filter(|seen| **seen == Seen::Synced).count(), call.len() - 1));
    }
    found
}

#[test]
fn a_reply_before_its_sync_is_noticed() {
    let trace = |lines: &[&str]| syncs_by_reply(&read_trace(&lines.join("\n")));
    let request = "7 read(9, \"\\x82\\xa3Seq..Node.Register\", 65536) = 200";
    let reply = "7 write(9, \"\\x83\\xa5Error..ServiceMethod..Node.Register\", 300) = 300";
    let (begun, ended) = ("8 fdatasync(5 <unfinished ...>", "8 <... fdatasync resumed>)        = 0");
    assert_eq!(trace(&[request, begun, ended, reply]), [(1, 1)]);
    assert_eq!(trace(&[request, begun, reply, ended, request, "8 fdatasync(5) = 0", reply]), [(0, 0), (1, 2)]);
    assert_eq!(trace(&[request, "8 fdatasync(5) = -1 EIO (Input/output error)", reply]), [(0, 0)]);
}

// R7.4
#[test]
#[ignore = "needs strace"]
fn a_sync_returns_before_each_reply() {
    require_strace();
    let setup = Setup::hostile("[heartbeat]\nmin_ttl = \"300s\"\n");
    let trace = setup.folder().join("trace");
    let calls = "trace=fsync,fdatasync,sync_file_range,read,recvfrom,recvmsg,write,writev,sendto,sendmsg";
    let words = ["strace", "-f", "-s", "200", "-e", calls, "-o", trace.to_str().unwrap(), "--"];
    let mut daemon = setup.clone().wrapper(&words).start();
    let mut client = Plain::connect(daemon.rpc);
    for number in 1..=WRITES as u64 {
        let _: nodes::Registered =
            client.request("Node.Register", &nodes::register(number, number, 10)).unwrap().unwrap();
    }
    drop(client);
    daemon.stop();
    let seen = read_trace(&fs::read_to_string(&trace).unwrap());
    let syncs = syncs_by_reply(&seen);
    assert_eq!(syncs.len(), WRITES);
    assert!(syncs.iter().all(|(before_reply, _)| *before_reply >= 1), "a reply went out before its sync: {syncs:?}");
    let all: usize = syncs.iter().map(|(_, all)| all).sum();
    eprintln!("{all} syncs for {WRITES} writes");
    // A signing key or a heartbeat's timer may write too.
    assert!(all <= WRITES + 5, "{all} syncs for {WRITES} writes: {syncs:?}");
}

// R7.4: a folder whose name is lost takes with it all that was synced in it.
#[test]
#[ignore = "needs strace"]
fn folders_made_at_the_first_start_are_synced_in_those_above() {
    require_strace();
    let setup = Setup::hostile("[backup]\nevery = \"1s\"\n");
    let trace = setup.folder().join("trace");
    // Descriptors are shown with their paths.
    let words = ["strace", "-f", "-y", "-e", "trace=mkdir,mkdirat,fsync", "-o", trace.to_str().unwrap(), "--"];
    let mut daemon = setup.clone().wrapper(&words).start();
    let holds_something = |name: &str| fs::read_dir(setup.data_dir().join(name)).is_ok_and(|it| it.count() > 0);
    wait_until("a key and a backup", || holds_something("keyring") && holds_something("backups"));
    daemon.stop();
    let lines = whole_calls(&fs::read_to_string(&trace).unwrap());
    let mut made = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let Some(path) = line.split('"').nth(1).filter(|_| line.contains("mkdir") && line.ends_with("= 0")) else {
            continue;
        };
        let path = Path::new(path);
        let above = format!("<{}>", path.parent().unwrap().display());
        let is_synced = lines[at..].iter().any(|line| line.contains("fsync(") && line.contains(&above));
        assert!(is_synced, "{} was made, and the directory above never synced", path.display());
        made.push(path.file_name().unwrap().to_owned());
    }
    for name in ["data", "raft", "snapshots", "keyring", "backups"] {
        assert!(made.iter().any(|made| made == name), "{name}: {made:?}");
    }
}
