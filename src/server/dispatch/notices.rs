//! Passes the notices of the consensus thread to the parts that they concern.

use log::Level;

use crate::base::id::Index;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::consensus::{Notice, raft};
use crate::server::Server;
use crate::server::calls::jobs::JobPurpose;
use crate::server::conns::rechecks;
use crate::server::context::context;
use crate::server::dispatch::settle::Stage;
use crate::server::io::{Output, Work};
use crate::server::tasks::Input as TaskInput;
use crate::server::waiting::holding;
use crate::state::watch::Touched;

impl Server {
    pub(super) fn on_notices(&mut self, now: Instant, notices: Vec<Notice>) {
        if self.current_state.load().restore_under_way().is_some() {
            self.with_streams(now, |streams, cx| streams.abort_large_downloads(cx));
        }
        self.notices = notices.into();
        self.stages.push_back(Stage::Noticed);
    }

    pub(super) fn on_notice(&mut self, now: Instant, notice: Notice) {
        match notice {
            Notice::Applied { index, touched, events } => {
                self.on_touched(now, index, &touched);
                if !events.is_empty() && index.0 > self.start_index {
                    let api_index = Index(index.0 + self.index_offset);
                    for id in rechecks::replaced_nodes(&self.current_state, api_index, &events) {
                        self.recheck_node(now, index, id);
                    }
                    self.follow_up_nodes(now, api_index, &events);
                    self.streams.notify_subscribers();
                    let dropped = self.streams.events.push(api_index.0, events);
                    self.outputs.metrics.add(Id::EventsDropped, dropped as u64);
                }
            }
            // A starting process is notified again of entries that it has already applied.
            Notice::IndexOffset(offset) => self.index_offset = self.index_offset.max(offset),
            Notice::SkippedIndexes(skipped) => self.on_skipped_indexes(skipped),
            Notice::Marked { index, state } => {
                if self.peers.on_marked(index) {
                    self.run_own(Work::Digest { index: index.0, state }, JobPurpose::Digest);
                }
            }
            Notice::Resolved { id, resolution } => self.on_resolved(now, id, resolution),
            Notice::Leadership(leadership) => {
                self.on_leadership(now, leadership);
                self.reroute_after_leader_change(now);
            }
            Notice::Raft(raft::Notice::Send(message)) => self.peers.on_raft_send(context!(self, now), *message),
            Notice::Raft(raft::Notice::SendSnapshot { message, state }) => {
                self.peers.transfers(context!(self, now), |sent, links| sent.send(now, links, *message, state));
            }
            Notice::Members(members) => {
                let awaited = self.leader.awaits_membership || members.voters.is_empty();
                self.peers.on_members(context!(self, now), members);
                self.leader.awaits_membership = awaited && !self.peers.is_member(self.settings.replica.0);
            }
            Notice::Raft(raft::Notice::Progress(progress)) => self.peers.on_progress(context!(self, now), progress),
            Notice::Raft(raft::Notice::LostEntries(through)) => {
                self.peers.on_lost_entries(context!(self, now), through)
            }
            Notice::Lease(until) => self.on_lease(now, until),
            Notice::ReadReady { id, ok } if self.writes.is_own(id) => self.on_stream_read_ready(now, id, ok),
            Notice::ReadReady { id, ok } => {
                let next = holding::on_read_ready(context!(self, now), &mut self.parking.ahead, id, ok);
                self.calls.resume(id, next);
            }
            Notice::Installed { index } => {
                self.on_touched(now, index, &Touched { everything: true, ..Touched::default() });
            }
            Notice::Raft(raft::Notice::DiskStalled { took }) => {
                self.outputs.log(Level::Error, format!("the log's disk stalled: took={took:?}"));
                self.health.observations.disk_stalled_at = Some(self.notified_index);
            }
            Notice::Raft(raft::Notice::SnapshotPostponed(waits)) => self.on_snapshot_postponed(now, waits),
            Notice::LargeEntry { kind, bytes } => {
                let text = format!("attempting to apply large raft entry: raft_type={kind} bytes={bytes}");
                // Any client can cause this at will, and `operator top` names it.
                self.outputs.log(Level::Debug, text);
            }
            Notice::Heard(at) => self.leader.heard = self.leader.heard.max(Some(at)),
            Notice::Database { answers } => self.health.observations.lacks_database = !answers,
            Notice::DatabaseStatus(status) => self.on_database_status(now, status),
            Notice::Warning(text) => self.outputs.log(Level::Warn, text),
            Notice::Overtaken => {
                let text = "Another node has taken the lease, exiting immediately";
                self.outputs.log(Level::Error, text.to_owned());
                self.outputs.output(Output::Status("another server has taken the lease".to_owned()));
                let exit = self.shutdown.exit(3);
                self.apply_shutdown_action(now, exit);
            }
            Notice::Fatal(text) => {
                self.outputs.log(Level::Error, format!("the log cannot be used any more: {text}"));
                self.outputs.output(Output::Status(format!("the log cannot be used any more: {text}")));
                let exit = self.shutdown.exit(3);
                self.apply_shutdown_action(now, exit);
            }
        }
    }

    pub(super) fn on_noticed(&mut self, now: Instant) {
        self.check_key_files(now);
        self.follow_links(now);
        self.drive_tasks(now, TaskInput::Applied);
        self.old_policies.check(&self.current_state.load(), &mut self.outputs);
    }
}
