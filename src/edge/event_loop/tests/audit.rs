//! Tests of the order of audit lines and replies.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::UdpSocket;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::double::{Rig, RigParts};
use crate::edge::net::listener::ListenSocket;
use crate::edge::workers::audit::Audit;
use crate::server::io::{Listener, Output};

/// The size of a line that does not fit into a pipe.
const LONG_BYTES: usize = 2 * 1024 * 1024;
const WAIT_MAX: Duration = Duration::from_millis(100);

fn start(path: &Path) -> Rig {
    let mut rig = RigParts::new();
    rig.parts.hands.audit = Some(Audit::start(path).unwrap());
    rig.start()
}

/// Returns the time until the reply that belongs to a line of so many bytes, including its line feed.
fn answer(rig: &Rig, bytes: usize, closes: bool) -> Duration {
    let ((mut stream, conn), line) = (rig.connect(), "x".repeat(bytes - 1));
    stream.write_all(&[0]).unwrap();
    stream.read_exact(&mut [0]).unwrap();
    let began = Instant::now();
    rig.answer_audited(conn, line, closes);
    stream.read_exact(&mut [0]).unwrap();
    began.elapsed()
}

#[test]
fn a_line_is_in_the_file_before_its_reply_leaves() {
    for closes in [false, true].repeat(5) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let rig = start(file.path());
        let took = answer(&rig, LONG_BYTES, closes);
        assert!(fs::metadata(&file).unwrap().len() == LONG_BYTES as u64 || took >= WAIT_MAX, "{closes} {took:?}");
        rig.stop();
    }
}

#[test]
fn a_line_is_in_the_file_before_its_datagram_leaves() {
    for closes in [false, true].repeat(5) {
        let (file, mut rig) = (tempfile::NamedTempFile::new().unwrap(), RigParts::new());
        let [server, client] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        client.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        rig.parts.hands.audit = Some(Audit::start(file.path()).unwrap());
        rig.parts.listeners.push((Listener::Dns, ListenSocket::Udp(server)));
        let reply = Output::Datagram { socket: 1, from: None, to: client.local_addr().unwrap(), bytes: vec![0] };
        let (rig, line, began) = (rig.start(), Output::Audit("x".repeat(LONG_BYTES - 1)), Instant::now());
        rig.perform_together([line, reply].into_iter().chain(closes.then_some(Output::CloseDns)));
        client.recv(&mut [0]).unwrap();
        let took = began.elapsed();
        assert!(fs::metadata(&file).unwrap().len() == LONG_BYTES as u64 || took >= WAIT_MAX, "{closes} {took:?}");
        rig.stop();
    }
}

#[test]
fn a_stalled_file_delays_replies_only_briefly_and_loses_nothing() {
    for closes in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("pipe");
        mknodat(CWD, &path, FileType::Fifo, Mode::RWXU, 0).unwrap();
        let mut pipe = File::options().read(true).write(true).open(&path).unwrap();
        let rig = start(&path);
        assert!(answer(&rig, LONG_BYTES, closes) >= WAIT_MAX, "{closes}");
        assert!((0..20).map(|_| answer(&rig, 2, closes)).sum::<Duration>() < WAIT_MAX * 10, "{closes}");
        let mut lines = vec![0; LONG_BYTES + 40];
        pipe.read_exact(&mut lines).unwrap();
        assert_eq!(lines[LONG_BYTES..], b"x\n".repeat(20));
        rig.stop();
    }
}
