//! What a failed sync leaves behind, and that nothing acknowledged rests on it.
//!
//! After a sync that failed, Linux takes what was written for clean: the next process finds it in memory, and a reboot
//! takes it. Here on a real file system (ext4 on a loop device, over memory that is full); the simulation cuts the power
//! a thousand times. Rules: R7.4, R7.16.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::rig::{Daemon, Setup};

/// An ext4 file system whose disk can be made full. Taken down when dropped.
struct Disk {
    memory: tempfile::TempDir,
    mounted_at: PathBuf,
}

/// Runs a command; says what it said when it fails.
fn run(words: &[&str]) -> Result<(), String> {
    let ran = Command::new(words[0]).args(&words[1..]).output().map_err(|error| format!("{}: {error}", words[0]))?;
    let output = || format!("{}: {}", words.join(" "), String::from_utf8_lossy(&ran.stderr).trim());
    ran.status.success().then_some(()).ok_or_else(output)
}

impl Disk {
    /// Or why that cannot be had here.
    fn at(folder: &Path) -> Result<Disk, String> {
        fs::create_dir_all(folder).unwrap();
        let memory = tempfile::tempdir().unwrap();
        run(&["mount", "-t", "tmpfs", "-o", "size=72m", "tmpfs", memory.path().to_str().unwrap()])?;
        // From here on dropping it takes down what there is.
        let disk = Disk { memory, mounted_at: folder.to_owned() };
        let image = disk.image();
        File::create(&image).unwrap().set_len(48 << 20).unwrap();
        run(&["mkfs.ext4", "-q", "-b", "4096", image.to_str().unwrap()])?;
        // All of it gets room, and what holds nothing gives it back: the journal never finds the disk full.
        let whole = fs::read(&image).unwrap();
        fs::write(&image, whole).unwrap();
        disk.mount()?;
        run(&["fstrim", folder.to_str().unwrap()])?;
        Ok(disk)
    }

    fn image(&self) -> PathBuf {
        self.memory.path().join("image")
    }

    fn mount(&self) -> Result<(), String> {
        run(&["mount", "-o", "loop", self.image().to_str().unwrap(), self.mounted_at.to_str().unwrap()])
    }

    /// Forgets what is in memory and not on the disk, as a reboot does.
    fn reboot(&self) {
        run(&["umount", self.mounted_at.to_str().unwrap()]).unwrap();
        self.mount().unwrap();
    }

    /// Takes all the room there is.
    fn fill(&self) -> PathBuf {
        let path = self.memory.path().join("ballast");
        let mut file = File::create(&path).unwrap();
        let full = std::iter::repeat_with(|| file.write_all(&[1; 4096])).find_map(Result::err).unwrap();
        assert_eq!(full.kind(), ErrorKind::StorageFull);
        path
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The loop device goes with the last who uses it. Lazily: a process that was killed may still be ending.
        for folder in [&*self.mounted_at, self.memory.path()] {
            let _ = Command::new("umount").arg("-l").arg(folder).output();
        }
    }
}

fn put(daemon: &Daemon, name: &str, value: &str) -> Result<(), String> {
    let ran = daemon.holdfast(&["var", "put", "--force", &format!("kept/{name}"), &format!("value={value}")]);
    if ran.status == Some(0) { Ok(()) } else { Err(ran.err) }
}

fn get(daemon: &Daemon, name: &str) -> String {
    daemon.holdfast(&["--json", "var", "get", &format!("kept/{name}")]).json()["items"]["value"].to_string()
}

// R7.4
#[test]
#[ignore = "needs root, to mount a disk"]
fn a_record_whose_sync_failed_is_not_trusted_after_a_restart() {
    let setup = Setup::new("[cluster]\nmin_free_space = \"0B\"");
    let disk = Disk::at(&setup.data_dir()).expect("SKIP: no ext4 file system can be mounted here");
    let mut daemon = setup.start().with_keys();
    let mut acknowledged = Vec::new();
    let mut write = |daemon: &Daemon, names: &[&'static str]| {
        for name in names {
            put(daemon, name, name).unwrap();
            acknowledged.push(*name);
        }
    };
    write(&daemon, &["before-1", "before-2"]);
    let ballast = disk.fill();
    let lost = put(&daemon, "large", &"x".repeat(40_000));
    assert!(lost.is_err(), "it was acknowledged, and its sync cannot have succeeded");
    assert_eq!(daemon.exit().code(), Some(3), "a server whose disk failed ends");
    let line = daemon.log.until("the log cannot be used any more");
    assert!(line.contains("syncing") && line.contains("(os error "), "{line}");
    fs::remove_file(ballast).unwrap();
    // As a service manager does.
    daemon = setup.start();
    write(&daemon, &["after-1", "after-2", "after-3"]);
    daemon.stop();
    disk.reboot();
    daemon = setup.start();
    let lost: Vec<&&str> = acknowledged.iter().filter(|name| get(&daemon, name) != format!("{name:?}")).collect();
    eprintln!("acknowledged {}, lost {}", acknowledged.len(), lost.len());
    assert!(lost.is_empty(), "{lost:?}");
}
