//! A small disk for one server's data folder, which the test fills and empties.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A file system in memory; taken down when dropped, also by a test that fails.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Skips the test where mounting is not allowed.
    pub fn at(folder: &Path, size: &str) -> SmallDisk {
        fs::create_dir_all(folder).unwrap();
        let options = format!("size={size},mode=0700");
        let mut mount = Command::new("mount");
        let ran = mount.args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(folder).output();
        assert!(ran.is_ok_and(|ran| ran.status.success()), "SKIP: no file system can be mounted here");
        SmallDisk(folder.to_owned())
    }

    pub fn free(&self) -> u64 {
        let found = rustix::fs::statvfs(&self.0).unwrap();
        found.f_bavail * found.f_frsize
    }

    /// Fills it until so many bytes are free.
    pub fn fill(&self, free: u64) {
        let mut file = File::options().create(true).append(true).open(self.ballast()).unwrap();
        let bytes = usize::try_from(self.free().saturating_sub(free)).unwrap();
        file.write_all(&vec![0; bytes]).unwrap();
    }

    /// Gives back what [`SmallDisk::fill`] took.
    pub fn clear(&self) {
        fs::remove_file(self.ballast()).unwrap();
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily: the server may still have files open.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}
