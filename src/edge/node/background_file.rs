//! Keeps a file up to date whose contents the agent can do without, so that nothing waits for the disk.

use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};

use super::started;
use super::state_dir::unwritable;
use crate::edge::storage::owner::OwnerGuard;

/// Delay before a failed write is repeated.
const WRITE_AGAIN: Duration = Duration::from_secs(60);

/// Describes a file in the state directory.
pub(super) struct FileKind {
    pub(super) name: &'static str,
    /// The consequence of a failed write, for the log.
    pub(super) warning: &'static str,
    pub(super) write: fn(&Path, &[u8]) -> io::Result<()>,
}

/// Both ends of a queue of one, so that newer contents can replace those that wait for a slow disk.
type Queue = (Sender<Vec<u8>>, Receiver<Vec<u8>>);

/// Writes one file on a thread of its own, which starts when it is first needed and ends when this is dropped.
#[derive(Default)]
pub(super) struct BackgroundFile {
    queue: Option<Queue>,
}

impl BackgroundFile {
    /// Stores the contents without blocking. `kind` and `state_dir` must be the same in every call.
    pub(super) fn store(&mut self, kind: &'static FileKind, state_dir: &Path, contents: Vec<u8>) {
        let start = || -> io::Result<_> {
            let (sender, receiver) = crossbeam_channel::bounded(1);
            let (state_dir, queue) = (state_dir.to_owned(), receiver.clone());
            thread::Builder::new().name(kind.name.to_owned()).spawn(move || write_all(kind, state_dir, &queue))?;
            Ok((sender, receiver))
        };
        match started(&mut self.queue, start) {
            Ok((sender, receiver)) => {
                let _ = receiver.try_recv();
                let _ = sender.try_send(contents);
            }
            Err(why) => log::warn!("{}: {why}", kind.warning),
        }
    }
}

fn write_all(kind: &FileKind, state_dir: PathBuf, queue: &Receiver<Vec<u8>>) {
    let path = state_dir.join(kind.name);
    while let Ok(mut contents) = queue.recv() {
        let mut has_warned = false;
        while let Err(error) = (kind.write)(&path, &contents) {
            if !std::mem::replace(&mut has_warned, true) {
                log::warn!("{}: {}", kind.warning, unwritable("writing", &path, &error));
            }
            match queue.recv_timeout(WRITE_AGAIN) {
                Ok(newer) => contents = newer,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
        drop(OwnerGuard::new(&state_dir));
    }
}
