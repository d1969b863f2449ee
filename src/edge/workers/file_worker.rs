//! A thread that reads and writes small files in the data directory: the cluster file, the cluster secret and keys. It
//! handles requests in order, so that a slow disk never blocks the event loop.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TrySendError};

use crate::server::io::ClusterFile;
use crate::wire::raft::{KeyFile, SecretFile};

use super::inbox::{InboxMessage, InboxSender};
use super::keyring::{Keyring, is_key_id};
use crate::edge::storage::{cluster_file, secret_file};

/// Maximum number of queued requests.
const WAITING_MAX: usize = 256;
/// Interval between retries of a write that the server is waiting for.
const RETRY: Duration = Duration::from_secs(1);

/// A request to the file worker.
#[derive(Debug)]
pub(in crate::edge) enum FileRequest {
    /// Writes the cluster file. Answered with [`InboxMessage::ClusterKept`] only once the file is durable, so possibly never.
    KeepCluster(Box<ClusterFile>),
    /// Writes the cluster secret. Answered with [`InboxMessage::SecretKept`] only once the file is durable.
    KeepSecret(SecretFile),
    /// Answered with [`InboxMessage::KeyFiles`].
    ReadKeys(Vec<String>),
    /// Answered with [`InboxMessage::KeyKept`].
    KeepKey(String, KeyFile),
    /// Renames a deleted key's file. Not answered.
    SetKeyAside(String),
    /// Gives the files of these deleted keys their names back. Not answered.
    PutBackKeys(Vec<String>),
}

/// Handle to the file worker thread, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct FileWorker {
    requests: Sender<FileRequest>,
    /// Dropping this interrupts the thread's wait between retries.
    _stop: Sender<()>,
}

impl FileWorker {
    /// Starts the thread.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(in crate::edge) fn start(data_dir: &Path, keyring: Keyring, inbox: &InboxSender) -> io::Result<FileWorker> {
        let (requests, receiver) = crossbeam_channel::bounded(WAITING_MAX);
        let (stop, stopped) = crossbeam_channel::bounded(0);
        let mut worker = Worker {
            data_dir: data_dir.to_owned(),
            keyring,
            inbox: inbox.clone(),
            stopped,
            unreadable: BTreeSet::new(),
        };
        let work = move || receiver.iter().try_for_each(|request| worker.perform(request));
        thread::Builder::new().name("files".to_owned()).spawn(work)?;
        Ok(FileWorker { requests, _stop: stop })
    }

    /// Queues a request. Returns it if the queue is full.
    pub(in crate::edge) fn ask(&self, request: FileRequest) -> Result<(), FileRequest> {
        self.requests.try_send(request).map_err(TrySendError::into_inner)
    }
}

struct Worker {
    data_dir: PathBuf,
    keyring: Keyring,
    inbox: InboxSender,
    stopped: Receiver<()>,
    /// The keys whose files could not be read last time. Other servers keep asking, and the error is logged once.
    unreadable: BTreeSet<String>,
}

impl Worker {
    /// Performs and answers a request. Returns `None` if the daemon has stopped.
    fn perform(&mut self, request: FileRequest) -> Option<()> {
        let answer = match request {
            FileRequest::KeepCluster(file) => {
                self.keep(|| cluster_file::keep(&self.data_dir, &file))?;
                InboxMessage::ClusterKept
            }
            FileRequest::KeepSecret(file) => {
                self.keep(|| secret_file::keep(&self.data_dir, &file, self.keyring.wrapping()))?;
                InboxMessage::SecretKept
            }
            FileRequest::ReadKeys(key_ids) => InboxMessage::KeyFiles(self.read_keys(key_ids)),
            FileRequest::KeepKey(key_id, secret) => {
                let error = self.keyring.keep(&key_id, &secret.0).err();
                if let Some(error) = &error {
                    log::error!("key not saved: key_id={key_id} error=\"{error}\"");
                }
                InboxMessage::KeyKept { key_id, error }
            }
            FileRequest::SetKeyAside(key_id) => {
                self.keyring.set_aside(&key_id);
                return Some(());
            }
            FileRequest::PutBackKeys(key_ids) => {
                key_ids.iter().for_each(|key_id| self.keyring.put_back(key_id));
                return Some(());
            }
        };
        self.inbox.tell(answer).then_some(())
    }

    /// Retries `write` until it succeeds. Returns `None` if the daemon stops first.
    fn keep(&self, write: impl Fn() -> Result<(), String>) -> Option<()> {
        while let Err(error) = write() {
            log::error!("cannot save what this server knows about the cluster: error=\"{error}\" retry={RETRY:?}");
            if self.stopped.recv_timeout(RETRY) != Err(RecvTimeoutError::Timeout) {
                return None;
            }
        }
        Some(())
    }

    fn read_keys(&mut self, key_ids: Vec<String>) -> Vec<(String, KeyFile)> {
        let mut files = Vec::new();
        for key_id in key_ids {
            match self.keyring.read(&key_id) {
                Ok(bytes) => {
                    self.unreadable.remove(&key_id);
                    files.extend(bytes.map(|bytes| (key_id, KeyFile(bytes))));
                }
                Err(_) if is_key_id(&key_id) && !self.unreadable.insert(key_id.clone()) => {}
                Err(error) => log::error!("key cannot be read: key_id={key_id} error=\"{error}\""),
            }
        }
        files
    }
}
