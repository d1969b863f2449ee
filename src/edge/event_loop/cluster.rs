//! Cluster I/O of the event loop: passes the server's requests to the consensus, file and snapshot threads, and feeds
//! their replies back.

use crate::base::time::{Clock, Instant};
use crate::consensus;
use crate::server::io::{ClusterOutput, Input};
use crate::server::machine::Machine;

use super::{Alarm, EventLoop};
use crate::edge::workers::file_worker::Wish;
use crate::edge::workers::inbox::Told;

const LOG_TARGET: &str = "holdfast::edge::cluster";

impl<M: Machine> EventLoop<M> {
    /// Performs an output that concerns other servers.
    pub(super) fn perform_for_cluster(&mut self, output: ClusterOutput) {
        match output {
            ClusterOutput::Consensus(inputs) => self.tell_consensus(inputs),
            ClusterOutput::Dial { ticket, address, timeout } => self.dial(ticket, &address, timeout),
            ClusterOutput::KeepCluster(file) => self.ask_files(Wish::KeepCluster(file)),
            ClusterOutput::KeepSecret(file) => self.ask_files(Wish::KeepSecret(file)),
            ClusterOutput::ReadKeys(key_ids) => self.ask_files(Wish::ReadKeys(key_ids)),
            ClusterOutput::KeepKey { key_id, secret } => self.ask_files(Wish::KeepKey(key_id, secret)),
            ClusterOutput::ReadSnapshot { ticket, state, from } => self.snapshot_readers.begin(ticket, state, from),
            ClusterOutput::NextChunk { ticket } => self.snapshot_readers.next(ticket),
            ClusterOutput::EndSnapshot { ticket } => self.snapshot_readers.end(ticket),
            ClusterOutput::KeepChunk { ticket, number, bytes, last } => self.keep_chunk(ticket, number, bytes, last),
            ClusterOutput::ForgetChunks { ticket } => {
                if let Some(keeper) = &self.hands.snapshot_keeper
                    && !keeper.forget(ticket)
                {
                    log::warn!(
                        target: LOG_TARGET,
                        "the chunks of an aborted snapshot stay on disk until the next one: ticket={ticket}"
                    );
                }
            }
        }
    }

    fn tell_consensus(&mut self, inputs: Vec<consensus::Input>) {
        self.hands.consensus.send(inputs);
        self.set_consensus_alarm(self.clock.now());
    }

    /// Retries inputs that did not fit into the consensus thread's channel.
    pub(super) fn retry_consensus(&mut self, now: Instant) {
        self.hands.consensus.retry();
        self.set_consensus_alarm(now);
    }

    fn set_consensus_alarm(&mut self, now: Instant) {
        if let Some(old) = self.consensus_alarm.take() {
            self.timers.cancel(old, Alarm::Consensus);
        }
        self.consensus_alarm = self.hands.consensus.next_retry(now);
        if let Some(at) = self.consensus_alarm {
            self.timers.set(at, Alarm::Consensus);
        }
    }

    fn ask_files(&mut self, wish: Wish) {
        let refused = match &self.hands.files {
            Some(files) => files.ask(wish).err(),
            None => Some(wish),
        };
        match refused {
            None => {}
            // The server is waiting for this write, so retry it after the thread's next reply.
            Some(Wish::KeepCluster(file)) => self.cluster_to_keep = Some(file),
            Some(Wish::KeepSecret(file)) => self.secret_to_keep = Some(file),
            Some(Wish::ReadKeys(_)) => self.follow_ups.push_back(Input::KeyFiles(Vec::new())),
            Some(Wish::KeepKey(key_id, _)) => {
                let error = Some("too many files wait to be written".to_owned());
                self.follow_ups.push_back(Input::KeyKept { key_id, error });
            }
        }
    }

    fn files_have_room(&mut self) {
        if let Some(file) = self.cluster_to_keep.take() {
            self.ask_files(Wish::KeepCluster(file));
        }
        if let Some(file) = self.secret_to_keep.take() {
            self.ask_files(Wish::KeepSecret(file));
        }
    }

    fn keep_chunk(&mut self, ticket: u64, number: u32, bytes: Vec<u8>, last: bool) {
        let kept = match &self.hands.snapshot_keeper {
            Some(keeper) => keeper.keep(ticket, number, bytes, last),
            None => Err("there is no folder for snapshots".to_owned()),
        };
        if let Err(error) = kept {
            self.follow_ups.push_back(Input::SnapshotWhole { ticket, result: Err(error) });
        }
    }

    /// Feeds a reply about a dial, a file or a snapshot to the server.
    pub(super) fn hear_for_cluster(&mut self, told: Told) {
        match told {
            Told::Resolved { ticket, result } => self.resolved(ticket, result),
            Told::ClusterKept => {
                self.files_have_room();
                self.feed(Input::ClusterKept);
            }
            Told::SecretKept => {
                self.files_have_room();
                self.feed(Input::SecretKept);
            }
            Told::KeyFiles(files) => {
                self.files_have_room();
                self.feed(Input::KeyFiles(files));
            }
            Told::KeyKept { key_id, error } => {
                self.files_have_room();
                self.feed(Input::KeyKept { key_id, error });
            }
            Told::SnapshotChunk { ticket, number, bytes, last } => {
                self.feed(Input::SnapshotChunk { ticket, number, bytes, last });
            }
            Told::SnapshotWhole { ticket, result } => self.feed(Input::SnapshotWhole { ticket, result }),
            Told::Ran { .. } | Told::SigningKey { .. } | Told::Reloaded(_) | Told::Succeeded(_) | Told::BackedUp(_) => {
            }
        }
    }
}
