//! Wall clocks that a test can set while a server runs, through libfaketime. The monotonic clock is left alone, as it
//! is when an operator or a hypervisor sets the time.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::rig::{Daemon, Setup};

/// One year, in seconds.
pub const YEAR: i64 = 365 * 24 * 3600;

/// Returns the real time, in seconds since the Unix epoch.
pub fn unix_seconds() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs().try_into().unwrap()
}

/// Returns the path of the library's thread-safe build, or skips the test.
fn library() -> PathBuf {
    // Debian has a folder for each architecture.
    let by_architecture = fs::read_dir("/usr/lib").into_iter().flatten().flatten().map(|entry| entry.path());
    let folders = by_architecture.chain(["/usr/lib", "/usr/lib64", "/usr/local/lib"].map(PathBuf::from));
    let found = folders.map(|folder| folder.join("faketime/libfaketimeMT.so.1")).find(|path| path.exists());
    found.expect("SKIP: libfaketime is missing (Debian package libfaketime)")
}

/// The wall clock of one host.
pub struct FakeClock {
    /// The file with the offset, which the library reads whenever the server asks for the time.
    file: PathBuf,
}

impl FakeClock {
    /// Creates a correct clock in the folder of `setup`.
    pub fn new(setup: &Setup) -> FakeClock {
        let clock = FakeClock { file: setup.folder().join("clock") };
        clock.set_ahead(0);
        clock
    }

    /// Sets the clock to the real time plus `seconds`.
    pub fn set_ahead(&self, seconds: i64) {
        // The server must never read a file that is half written.
        let next = self.file.with_extension("next");
        fs::write(&next, format!("{seconds:+}\n")).unwrap();
        fs::rename(next, &self.file).unwrap();
    }

    /// Starts a server on this clock.
    pub fn spawn(&self, setup: Setup) -> Daemon {
        setup
            .env("LD_PRELOAD", library().to_str().unwrap())
            .env("FAKETIME_TIMESTAMP_FILE", self.file.to_str().unwrap())
            .env("FAKETIME_NO_CACHE", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .spawn()
    }
}

/// Makes a command run at the real time plus `seconds`.
pub fn run_ahead(command: &mut Command, seconds: i64) -> &mut Command {
    command
        .env("LD_PRELOAD", library())
        .env("FAKETIME", format!("{seconds:+}"))
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
}

/// Removes the files that the library would leave behind after a kill. It has them open once the daemon listens.
pub fn unlink_shared_memory(pid: u32) {
    for name in ["faketime_shm", "sem.faketime_sem"] {
        let _ = fs::remove_file(format!("/dev/shm/{name}_{pid}"));
    }
}
