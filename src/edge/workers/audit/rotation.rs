//! Bounds the audit log to a tenth of its disk, and to 1 GiB.
//!
//! The log and its predecessor, `FILE.old`, may each take four tenths of that room. Calls without a valid token that changed
//! nothing are in the log only while it is nearly empty. Later ones go to `FILE.refused`, which has the rest of the room with its
//! own predecessor, so that they never push out the record of changes.

use std::borrow::Cow;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use crate::server::is_anonymous_refusal;

use super::target::FILE_MODE;

const ROOM_MAX: u64 = 1 << 30;
/// Size of the pieces in which a file is shortened, in bytes.
const PIECE_BYTES: usize = 1 << 20;

/// The files of one audit log.
pub(super) struct Rotation {
    path: PathBuf,
    /// A tenth of the room, in bytes.
    share: u64,
    /// The thread that shortens the predecessor.
    trimming: Option<JoinHandle<()>>,
    has_warned: bool,
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Returns a file's size without reading its timestamps, which would slow down later syncs.
fn size_of(mut file: &File) -> u64 {
    file.seek(SeekFrom::End(0)).unwrap_or(0)
}

impl Rotation {
    /// Measures the disk of a regular file. One that reports no size counts as large.
    pub(super) fn new(path: PathBuf, file: &File) -> Rotation {
        let disk_bytes = rustix::fs::fstatvfs(file).map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
        Rotation::within(path, if disk_bytes == 0 { ROOM_MAX } else { ROOM_MAX.min(disk_bytes / 10) })
    }

    fn within(path: PathBuf, room: u64) -> Rotation {
        Rotation { path, share: room / 10, trimming: None, has_warned: false }
    }

    /// Writes those of the lines elsewhere that `file` has no room for. Returns the others, and whether `file` has been
    /// moved away for them.
    pub(super) fn admit<'a>(&mut self, file: &File, lines: &'a [u8]) -> (Cow<'a, [u8]>, bool) {
        let (size, mut lines) = (size_of(file), Cow::Borrowed(lines));
        if size + lines.len() as u64 > self.share {
            let (refused, others): (Vec<&[u8]>, _) =
                lines.split_inclusive(|byte| *byte == b'\n').partition(|line| is_anonymous_refusal(line));
            if !refused.is_empty() {
                let result = self.write_refused(&refused.concat());
                self.warn(result);
                lines = Cow::Owned(others.concat());
            }
        }
        let is_full = size > 0 && size + lines.len() as u64 > 4 * self.share;
        let is_moved = is_full && {
            let result = self.move_away(size);
            self.warn(result)
        };
        (lines, is_moved)
    }

    fn write_refused(&self, lines: &[u8]) -> io::Result<()> {
        let path = with_suffix(&self.path, ".refused");
        let open = || OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(&path);
        let mut file = open()?;
        if size_of(&file) + lines.len() as u64 > self.share {
            fs::rename(&path, with_suffix(&path, ".old"))?;
            file = open()?;
        }
        file.write_all(lines)
    }

    /// Makes the log its own predecessor. One that an earlier version has let grow loses its oldest lines.
    fn move_away(&mut self, size: u64) -> io::Result<()> {
        let (old, keep) = (with_suffix(&self.path, ".old"), 4 * self.share);
        fs::rename(&self.path, &old)?;
        if size > keep {
            let file = OpenOptions::new().read(true).write(true).open(old)?;
            let trim = move || {
                keep_end(&file, keep).unwrap_or_else(|error| log::warn!("audit log not shortened: error=\"{error}\""))
            };
            self.trimming = Some(thread::Builder::new().name("audit-trim".to_owned()).spawn(trim)?);
        }
        Ok(())
    }

    /// Logs the first failure. Returns whether there was none this time.
    fn warn(&mut self, result: io::Result<()>) -> bool {
        if let Err(error) = &result
            && !std::mem::replace(&mut self.has_warned, true)
        {
            log::warn!("audit log not rotated: error=\"{error}\"");
        }
        result.is_ok()
    }

    /// Returns the thread that shortens a file, if one was started.
    pub(super) fn take_trimming(&mut self) -> Option<JoinHandle<()>> {
        self.trimming.take()
    }
}

/// Moves the whole lines among the last `bytes` of a file to its start. That needs no free space.
fn keep_end(file: &File, bytes: u64) -> io::Result<()> {
    let (mut from, mut to, mut piece) = (size_of(file).saturating_sub(bytes), 0, vec![0; PIECE_BYTES]);
    let mut is_in_line = true;
    while let count @ 1.. = file.read_at(&mut piece, from)? {
        let start = if is_in_line { memchr::memchr(b'\n', &piece[..count]).map(|end| end + 1) } else { Some(0) };
        let kept = &piece[start.unwrap_or(count)..count];
        file.write_all_at(kept, to)?;
        (from, to, is_in_line) = (from + count as u64, to + kept.len() as u64, start.is_none());
    }
    file.set_len(to)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANONYMOUS: &str = "{\"time\":\"t\",\"accessor\":\"anonymous\",\"result\":\"refused\"}\n";

    fn change(nth: usize) -> String {
        format!("{{\"time\":\"t\",\"accessor\":\"a\",\"result\":\"ok\",\"index\":{nth}}}\n")
    }

    fn write(rotation: &mut Rotation, line: &str) {
        let path = rotation.path.clone();
        let open = || OpenOptions::new().append(true).create(true).open(&path).unwrap();
        let (lines, _) = rotation.admit(&open(), line.as_bytes());
        open().write_all(&lines).unwrap();
        rotation.take_trimming().into_iter().for_each(|thread| thread.join().unwrap());
    }

    #[test]
    fn the_log_stays_within_its_room_and_refusals_push_out_no_change() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("audit.json");
        fs::write(&path, (0..1000).map(change).collect::<String>()).unwrap();
        let read = |suffix| fs::read_to_string(with_suffix(&path, suffix)).unwrap_or_default();
        let total = || ["", ".old", ".refused", ".refused.old"].map(|suffix| read(suffix).len()).iter().sum::<usize>();
        let mut rotation = Rotation::within(path.clone(), 10_000);
        write(&mut rotation, "");
        assert!(total() <= 4000 && read(".old").starts_with('{') && read(".old").ends_with(&change(999)));
        (1000..1200).for_each(|nth| write(&mut rotation, &change(nth)));
        let changes = || (read(".old") + &read("")).replace(ANONYMOUS, "");
        let before = changes();
        (0..1000).for_each(|_| write(&mut rotation, ANONYMOUS));
        assert!(
            total() <= 10_000 && changes() == before && before.len() > 3900 && read(".refused").ends_with(ANONYMOUS)
        );
    }
}
