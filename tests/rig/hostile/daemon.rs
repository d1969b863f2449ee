//! The daemon's setup for tests with invalid input or kills, and assertions that it came through them undamaged.

use std::fs;
use std::io::Write;

use super::{TIMEOUT, peer, wait_until};
use crate::rig::{Daemon, Setup};

impl Setup {
    /// Returns a setup with this module's time limit, and without the debug log, which would distort memory and timing.
    pub fn hostile(config: &str) -> Setup {
        Setup::new(&format!("name = \"hf1\"\n{config}")).filter("info").timeout(TIMEOUT)
    }
}

impl Daemon {
    /// Returns a line of `/proc/PID/status`, in KiB.
    fn status_kib(&self, name: &str) -> u64 {
        let text = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap_or_default();
        let line = text.lines().find(|line| line.starts_with(name)).expect("the daemon runs");
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }

    /// Returns the resident memory.
    pub fn rss_kib(&self) -> u64 {
        self.status_kib("VmRSS:")
    }

    /// Returns the peak of the resident memory since the start, or since [`Daemon::forget_peak`].
    pub fn peak_kib(&self) -> u64 {
        self.status_kib("VmHWM:")
    }

    pub fn forget_peak(&self) {
        fs::write(format!("/proc/{}/clear_refs", self.child.id()), "5").unwrap();
    }

    /// Returns the number of open connections, without the one that asks for it.
    pub fn connections(&self) -> u64 {
        (self.metric("holdfast.connections") - 1.0) as u64
    }

    /// Asserts that the daemon runs, has not panicked, and has met no broken invariant.
    #[track_caller]
    pub fn assert_sound(&mut self) {
        assert_eq!(self.child.try_wait().unwrap(), None, "the daemon has ended");
        let log = self.log.lines();
        // A peer may say that it has an internal error; ours come with these words.
        for bad in ["panicked", "please report", "cannot be used any more"] {
            assert_eq!(log.iter().find(|line| line.contains(bad)), None);
        }
        assert_eq!(self.metric("holdfast.handler.panic"), 0.0);
    }

    /// No connection is left, and `limit` fresh ones of 127.0.0.`last` are let in and served (R1.10).
    #[track_caller]
    pub fn assert_places(&mut self, last: u8, limit: usize) {
        wait_until("all connection places given back", || self.connections() == 0);
        let fresh = |daemon: &Daemon| {
            let mut stream = peer::connect_from(last, daemon.rpc).unwrap();
            let _ = stream.write_all(&[1]);
            peer::Plain::over(stream)
        };
        let mut all: Vec<_> = (0..limit).map(|_| fresh(self)).collect();
        for (number, peer) in all.iter_mut().enumerate() {
            peer.ping().unwrap_or_else(|e| panic!("connection {number} of {limit}: {e}"));
        }
        assert!(fresh(self).ping().is_err(), "one over the limit is let in");
        drop(all);
        wait_until("those places given back", || self.connections() == 0);
    }
}
