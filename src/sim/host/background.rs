//! A simulated server's I/O other than the log: connections to other servers, the cluster file, keys, and chunked
//! snapshot transfers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::base::id::ConnId;
use crate::consensus::{self, raft};
use crate::server::io::{ClusterFile, ClusterOutput, Input};
use crate::state::State;
use crate::state::snapshot;
use crate::wire::raft::{KeyFile, SecretFile};

use super::disk::snapshot_bytes;
use super::machine::address;
use super::process::Process;
use super::sockets::Socket;
use crate::sim::context::{Event, ProcessEvent, SimContext};
use crate::sim::mutants::fault::Mutant;
use crate::sim::network::{LinkFailure, LinkId, Party, Side};

/// A background operation that completes after a delay.
#[derive(Debug)]
pub enum BackgroundOp {
    /// Writes the cluster file.
    Cluster(ClusterFile),
    /// Writes the cluster secret.
    Secret(SecretFile),
    /// Produces the next chunk of an outgoing snapshot.
    Chunk(u64),
    /// Decodes a snapshot from its received chunks.
    Whole(u64),
    /// Reads key files.
    ReadKeys(Vec<String>),
    /// Writes a key file.
    KeepKey(String, KeyFile),
    /// Syncs the audit log.
    SyncAudit(u64),
}

/// The dials and snapshot transfers in progress.
#[derive(Debug, Default)]
pub(in crate::sim) struct PendingIo {
    /// Ticket and number of the address of each pending dial, by link.
    dials: BTreeMap<LinkId, (u64, usize)>,
    /// Outgoing snapshots by ticket: the chunks and the position of the next one.
    reading: BTreeMap<u64, (Vec<Vec<u8>>, usize)>,
    /// Chunks of incoming snapshots, by ticket.
    kept: BTreeMap<u64, Vec<Vec<u8>>>,
}

impl PendingIo {
    /// Bytes of the snapshots that are being received.
    pub(super) fn received_bytes(&self) -> u64 {
        self.kept.values().flatten().map(|chunk| chunk.len() as u64).sum()
    }
}

impl Process {
    /// Performs one of the outputs that are about other servers.
    pub(super) fn perform_cluster(&mut self, cx: &mut SimContext, output: ClusterOutput) {
        match output {
            ClusterOutput::Consensus(inputs) => self.send_to_consensus(cx, inputs),
            ClusterOutput::Dial { ticket, address, timeout } => self.dial(cx, ticket, &address, timeout),
            ClusterOutput::KeepCluster(file) => {
                cx.watch_cluster(&file.cluster_id);
                let forgets = cx.fault(Mutant::ForgetCluster, 100);
                if forgets {
                    self.follow_ups.push_back(Input::ClusterKept);
                    return;
                }
                self.after_sync(cx, BackgroundOp::Cluster(file));
            }
            ClusterOutput::KeepSecret(file) => {
                let wait = cx.host(self.host).sync_time;
                cx.after(wait, Event::Process(self.incarnation, ProcessEvent::Done(BackgroundOp::Secret(file))));
            }
            ClusterOutput::ReadSnapshot { ticket, state, from } => {
                let chunks = chunks(&state, cx.options.chunk_bytes);
                self.background.reading.insert(ticket, (chunks, from as usize));
            }
            ClusterOutput::NextChunk { ticket } => self.after_a_while(cx, BackgroundOp::Chunk(ticket)),
            ClusterOutput::EndSnapshot { ticket } => drop(self.background.reading.remove(&ticket)),
            ClusterOutput::KeepChunk { ticket, number, bytes, last } => {
                let kept = self.background.kept.entry(ticket).or_default();
                kept.truncate(number as usize);
                if kept.len() != number as usize {
                    return cx.violation(format!("chunk {number} of a snapshot comes after {} others", kept.len()));
                }
                kept.push(bytes);
                if last {
                    self.after_a_while(cx, BackgroundOp::Whole(ticket));
                }
            }
            ClusterOutput::ForgetChunks { ticket } => drop(self.background.kept.remove(&ticket)),
            ClusterOutput::ReadKeys(ids) => self.after_a_while(cx, BackgroundOp::ReadKeys(ids)),
            ClusterOutput::PutBackKeys(key_ids) => {
                for key_id in key_ids {
                    let host = cx.host(self.host);
                    if let Some(seed) = host.deleted_keys.remove(&key_id) {
                        host.signing_keys.insert(key_id, seed);
                        cx.inject("keys put back");
                    }
                }
            }
            ClusterOutput::KeepKey { key_id, secret } => self.after_sync(cx, BackgroundOp::KeepKey(key_id, secret)),
        }
    }

    /// Renames the file of a removed key.
    pub(super) fn set_key_aside(&mut self, cx: &mut SimContext, key_id: &str) {
        cx.trace.bytes(key_id.as_bytes());
        cx.inject("keys set aside");
        if !self.takes_itself_for_leader(cx) && cx.fault(Mutant::KeepRemovedKey, 100) {
            return;
        }
        if cx.fault(Mutant::DeleteOtherKeys, 100) {
            let state = self.current_state.load();
            let newest = state.signing_keys().last().map(|key| &key.key_id);
            cx.host(self.host).signing_keys.retain(|other, _| Some(other) == newest);
        }
        let host = cx.host(self.host);
        host.deleted_keys.extend(host.signing_keys.remove_entry(key_id));
    }

    pub(super) fn sync_audit(&mut self, cx: &mut SimContext, ticket: u64) {
        self.after_sync(cx, BackgroundOp::SyncAudit(ticket));
    }

    fn after_a_while(&mut self, cx: &mut SimContext, operation: BackgroundOp) {
        let wait = cx.a_while(cx.options.thread_delay);
        cx.after(wait, Event::Process(self.incarnation, ProcessEvent::Done(operation)));
    }

    fn after_sync(&mut self, cx: &mut SimContext, operation: BackgroundOp) {
        let wait = cx.host(self.host).sync_time + cx.a_while(Duration::from_millis(50));
        cx.after(wait, Event::Process(self.incarnation, ProcessEvent::Done(operation)));
    }

    /// Completes a background operation. Its writes reach the disk only at this point.
    pub(super) fn complete_background(&mut self, cx: &mut SimContext, operation: BackgroundOp) {
        let input = match operation {
            BackgroundOp::Cluster(file) => {
                cx.note(&format!("server {} keeps {file:?}", self.host));
                cx.host(self.host).cluster = file;
                Input::ClusterKept
            }
            BackgroundOp::Secret(file) => {
                cx.host(self.host).secret = file;
                Input::SecretKept
            }
            BackgroundOp::SyncAudit(ticket) => {
                Input::AuditSynced { ticket, is_durable: cx.quiet || !cx.rng.chance(1, 50) }
            }
            BackgroundOp::Chunk(ticket) => {
                let Some((chunks, next)) = self.background.reading.get_mut(&ticket) else { return };
                let Some(bytes) = chunks.get(*next).cloned() else { return };
                let (number, last) = (u32::try_from(*next).unwrap_or(u32::MAX), *next + 1 == chunks.len());
                *next += 1;
                Input::SnapshotChunk { ticket, number, bytes, last }
            }
            BackgroundOp::Whole(ticket) => {
                let Some(kept) = self.background.kept.get(&ticket) else { return };
                let read = snapshot::read(&kept.concat()).map_err(|error| error.to_string());
                let result = read.map(|state| Arc::new(self.cluster_mutants.snapshot(cx, state)));
                Input::SnapshotWhole { ticket, result }
            }
            BackgroundOp::ReadKeys(ids) => cx.host(self.host).read_keys(ids),
            BackgroundOp::KeepKey(key_id, secret) => cx.host(self.host).keep_key(key_id, &secret),
        };
        self.feed(cx, input);
    }

    // The channel to the consensus thread.

    fn send_to_consensus(&mut self, cx: &mut SimContext, inputs: Vec<consensus::Input>) {
        let mut inputs = inputs;
        self.cluster_mutants.inputs(cx, self.host, &mut inputs);
        for input in &inputs {
            if let consensus::Input::Raft(raft::Input::Bootstrap(voters)) = input {
                cx.watch_bootstrap(voters);
            }
        }
        cx.trace.step("lane", &[self.host as u64, inputs.len() as u64]);
        self.writer.channels.send_inputs(cx, self.incarnation, inputs);
    }

    // Connections to other servers.

    fn dial(&mut self, cx: &mut SimContext, ticket: u64, to: &str, timeout: Duration) {
        cx.trace.step("dial", &[self.host as u64, ticket]);
        match cx.resolve(to) {
            Some(host) => {
                let link = cx.dial(Party::Host(self.host), host, LinkFailure::default());
                self.background.dials.insert(link, (ticket, cx.address_number(host)));
                cx.after(timeout, Event::Process(self.incarnation, ProcessEvent::DialTimeout(link)));
            }
            None => self.follow_ups.push_back(dial_failed(ticket, to, "no route to host")),
        }
    }

    /// Reports a successful dial to the server.
    pub(in crate::sim) fn connected(&mut self, cx: &mut SimContext, link: LinkId) {
        let Some((ticket, to)) = self.background.dials.remove(&link) else { return };
        let conn = ConnId(self.ids.insert(()));
        self.sockets.insert(conn, Socket::new(link, Side::Client));
        self.by_link.insert((link, Side::Client), conn);
        let peer = ([10, 0, 0, (to + 1) as u8], 4647).into();
        self.feed(cx, Input::Dialled { ticket, conn, peer });
    }

    /// Reports a failed dial to the server. Returns false if the link has no pending dial.
    pub(super) fn dial_broken(&mut self, cx: &mut SimContext, link: LinkId, why: &str) -> bool {
        let Some((ticket, to)) = self.background.dials.remove(&link) else { return false };
        self.feed(cx, dial_failed(ticket, &address(to), why));
        true
    }

    /// Fails a dial that is still pending at its deadline.
    pub(super) fn dial_timeout(&mut self, cx: &mut SimContext, link: LinkId) {
        if self.background.dials.contains_key(&link) {
            cx.abort(link, Side::Client);
            self.dial_broken(cx, link, "i/o timeout");
        }
    }

    /// Aborts the pending dials of a process that has ended.
    pub(super) fn abort_dials(&mut self, cx: &mut SimContext) {
        for link in std::mem::take(&mut self.background).dials.into_keys() {
            cx.abort(link, Side::Client);
        }
    }
}

fn dial_failed(ticket: u64, to: &str, why: &str) -> Input<'static> {
    Input::DialFailed { ticket, error: format!("dial tcp {to}: {why}") }
}

/// Encodes a snapshot in chunks of at most `most` bytes. The receiver reads the same bytes however they are split.
fn chunks(state: &State, most: usize) -> Vec<Vec<u8>> {
    snapshot_bytes(state).chunks(most.max(1)).map(<[u8]>::to_vec).collect()
}
