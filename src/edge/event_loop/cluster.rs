//! Cluster I/O of the event loop: passes the server's requests to the consensus, file and snapshot threads, and feeds
//! their replies back.

use crate::base::time::{Clock, Instant};
use crate::consensus;
use crate::server::io::{ClusterOutput, Input};
use crate::server::machine::Machine;

use super::{EventLoop, Timer};
use crate::edge::workers::file_worker::FileRequest;

impl<M: Machine> EventLoop<M> {
    /// Performs an output that concerns other servers.
    pub(super) fn perform_for_cluster(&mut self, output: ClusterOutput) {
        match output {
            ClusterOutput::Consensus(inputs) => self.send_to_consensus(inputs),
            ClusterOutput::Dial { ticket, address, timeout } => self.dial(ticket, &address, timeout),
            ClusterOutput::KeepCluster(file) => self.ask_files(FileRequest::KeepCluster(Box::new(file))),
            ClusterOutput::KeepSecret(file) => self.ask_files(FileRequest::KeepSecret(file)),
            ClusterOutput::ReadKeys(key_ids) => self.ask_files(FileRequest::ReadKeys(key_ids)),
            ClusterOutput::PutBackKeys(key_ids) => self.ask_files(FileRequest::PutBackKeys(key_ids)),
            ClusterOutput::KeepKey { key_id, secret } => self.ask_files(FileRequest::KeepKey(key_id, secret)),
            ClusterOutput::ReadSnapshot { ticket, state, from } => self.snapshot_readers.begin(ticket, state, from),
            ClusterOutput::NextChunk { ticket } => self.snapshot_readers.next(ticket),
            ClusterOutput::EndSnapshot { ticket } => self.snapshot_readers.end(ticket),
            ClusterOutput::KeepChunk { ticket, number, bytes, last } => self.keep_chunk(ticket, number, bytes, last),
            ClusterOutput::ForgetChunks { ticket } => {
                if let Some(keeper) = &self.services.snapshot_keeper
                    && !keeper.forget(ticket)
                {
                    log::warn!("the chunks of an aborted snapshot stay on disk until the next one: ticket={ticket}");
                }
            }
        }
    }

    fn send_to_consensus(&mut self, inputs: Vec<consensus::Input>) {
        self.services.consensus.send(inputs);
        self.set_consensus_timer(self.clock.now());
    }

    /// Retries inputs that did not fit into the consensus thread's channel.
    pub(super) fn retry_consensus(&mut self, now: Instant) {
        self.services.consensus.retry();
        self.set_consensus_timer(now);
    }

    fn set_consensus_timer(&mut self, now: Instant) {
        let next = self.services.consensus.next_retry(now);
        self.timers.reschedule(std::mem::replace(&mut self.consensus_timer, next), next, Timer::Consensus);
    }

    pub(super) fn ask_files(&mut self, request: FileRequest) {
        let refused = match &self.services.files {
            Some(files) => files.ask(request).err(),
            None => Some(request),
        };
        match refused {
            // The server repeats a renaming until it sees the effect.
            None | Some(FileRequest::SetKeyAside(_) | FileRequest::PutBackKeys(_)) => {}
            // The server is waiting for this write, so retry it after the thread's next reply.
            Some(FileRequest::KeepCluster(file)) => self.cluster_to_keep = Some(*file),
            Some(FileRequest::KeepSecret(file)) => self.secret_to_keep = Some(file),
            Some(FileRequest::ReadKeys(_)) => self.follow_ups.push_back(Input::KeyFiles(Vec::new())),
            Some(FileRequest::KeepKey(key_id, _)) => {
                let error = Some("too many files wait to be written".to_owned());
                self.follow_ups.push_back(Input::KeyKept { key_id, error });
            }
        }
    }

    /// Feeds a reply of the file worker to the server, after retrying the writes that did not fit into its queue.
    pub(super) fn feed_file_reply(&mut self, reply: Input<'_>) {
        if let Some(file) = self.cluster_to_keep.take() {
            self.ask_files(FileRequest::KeepCluster(Box::new(file)));
        }
        if let Some(file) = self.secret_to_keep.take() {
            self.ask_files(FileRequest::KeepSecret(file));
        }
        self.feed(reply);
    }

    fn keep_chunk(&mut self, ticket: u64, number: u32, bytes: Vec<u8>, last: bool) {
        let kept = match &self.services.snapshot_keeper {
            Some(keeper) => keeper.keep(ticket, number, bytes, last),
            None => Err("there is no directory for snapshots".to_owned()),
        };
        if let Err(error) = kept {
            self.follow_ups.push_back(Input::SnapshotWhole { ticket, result: Err(error) });
        }
    }
}
