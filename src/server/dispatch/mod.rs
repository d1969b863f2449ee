//! The methods of [`Server`], which pass each input to the state machine that it concerns, and that machine's results
//! on to the next. No other module depends on `Server`.
//!
//! To follow a request, start at [`Server::handle_input`], then read `conns.rs` and `calls.rs`.

// `reach!` always yields a mutable borrow, even for a function that only reads.
#![allow(clippy::unnecessary_mut_passed)]

mod calls;
mod cluster;
mod conns;
mod gauges;
mod jobs;
mod outbound;
mod parked;
mod relay;
mod shutdown;
mod streams;
mod tasks;

use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::ServerFacts;
use crate::base::metric::Id;
use crate::base::time::{Instant, WallTime};
use crate::consensus::{Notice, raft};
use crate::state::watch::Touched;

use super::Server;
use super::calls::jobs::Wanted;
use super::conns::rechecks;
use super::context::reach;
use super::io::{ClusterOutput, Input, Output, Reload, Work};
use super::peers::Peers;
use super::report::stats;
use super::streams::Sources;
use super::tasks::Input as Chore;
use super::waiting::holding;

impl Server {
    /// Handles one input. Afterwards, call [`Server::poll_output`] until it returns `None`.
    pub fn handle_input(&mut self, now: Instant, wall: WallTime, input: Input<'_>) {
        self.ctx.wall = wall;
        self.ctx.last_contact = self.leader.heard.map_or(Duration::MAX, |heard| now.since(heard));
        self.watch_own_time(now);
        match input {
            Input::Accepted { conn, listener, peer } => {
                self.conns.accept(now, &self.settings, &mut self.voice, (conn, listener, peer));
                self.settle(now, conn);
            }
            Input::Received { conn, bytes } => self.drive(now, conn, |now, c| c.handle_bytes(now, bytes)),
            Input::Eof { conn } => self.on_eof(now, conn),
            Input::Failed { conn, error } => self.on_failed(now, conn, &error),
            Input::Dialled { ticket, conn, peer } => self.on_dialled(now, ticket, conn, peer),
            Input::DialFailed { ticket, error } => self.on_dial_failed(now, ticket, &error),
            Input::ClusterKept => self.with_peers(now, Peers::on_cluster_kept),
            Input::SecretKept => self.with_peers(now, Peers::on_secret_kept),
            Input::SnapshotChunk { ticket, number, bytes, last } => {
                self.with_peers(now, |peers, r| {
                    peers.transfers(r, |sent, lines| sent.on_chunk(now, lines, ticket, (number, bytes, last)))
                });
            }
            Input::SnapshotWhole { ticket, result } => {
                self.with_peers(now, |peers, r| {
                    peers.transfers(r, |received, lines| received.on_whole(lines, ticket, result))
                });
            }
            Input::KeyFiles(files) => self
                .with_peers(now, |peers, r| peers.exchange(r, |keys, ring, lines| keys.on_files(ring, lines, files))),
            Input::KeyKept { key_id, error } => {
                self.with_peers(now, |peers, r| {
                    peers.exchange(r, |keys, ring, lines| keys.on_kept(ring, lines, &key_id, error))
                });
            }
            Input::BackedUp(report) => self.do_chores(now, Chore::BackedUp(&report)),
            Input::Ran { job, outcome } => self.on_ran(now, job, outcome),
            Input::Notices(notices) => self.on_notices(now, notices),
            Input::NotEnqueued { id } => self.on_not_enqueued(now, id),
            Input::Keys { signer, sealer } => self.keyring(now, |keys, facts| keys.on_keys(facts, signer, sealer)),
            Input::NoKey { error } => self.keyring(now, |keys, _| keys.on_no_key(&error)),
            Input::LogLine(line) => self.streams(now, |sources, h| sources.on_log_line(h, &line)),
            Input::Reload(reload) => self.on_reload(now, *reload),
            Input::Stop => self.on_stop(now),
            Input::DumpMetrics => {
                self.refresh_gauges();
                stats::dump_metrics(&mut self.voice);
            }
            Input::Heard(until) => self.listening.on_heard(until),
            Input::Timeout => self.on_timeout(now),
            Input::Process(facts) => self.on_process(now, &facts),
        }
        self.settle_all(now);
        while self.forwarding.stamps.has_wish() {
            self.see_to_sessions(now);
            self.settle_all(now);
        }
        if let Some(inputs) = self.writes.take_inputs() {
            self.voice.output(ClusterOutput::Consensus(inputs));
        }
        if let Some(proposals) = self.writes.take() {
            self.voice.output(Output::Propose(proposals));
        }
        self.end_when_drained(now);
    }

    /// Returns the next output for the event loop to perform.
    #[must_use]
    pub fn poll_output(&mut self) -> Option<Output> {
        self.voice.poll_output()
    }

    /// Returns the time at which to deliver [`Input::Timeout`]. A time in the past means at once, after other pending
    /// inputs.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.deadlines().into_iter().filter_map(|(_, at)| at).min()
    }

    /// Returns each state machine's deadline by name, which helps to find one that keeps asking for a timeout.
    pub fn deadlines(&self) -> [(&'static str, Option<Instant>); 21] {
        let goes_on = self.parking.goes_on() || self.sources.tells();
        let [heartbeats, ends, sessions, resealing, backups] = self.chores.deadlines();
        let [links, servers, members, other_keys, snapshots] = self.peers.deadlines();
        let [draining, handing_over] = self.ending.deadlines();
        [
            ("listening", self.listening.next()),
            ("wake-ups", goes_on.then_some(Instant::ZERO)),
            ("connections", self.conns.table.poll_timeout()),
            ("calls", self.calls.next()),
            ("sources", self.sources.next()),
            heartbeats,
            ends,
            sessions,
            resealing,
            backups,
            ("keys", self.keys.next()),
            ("links to servers", links),
            ("other servers", servers),
            ("members", members),
            ("keys of others", other_keys),
            ("snapshots", snapshots),
            ("forwarding", self.forwarding.next()),
            ("servers of a relay", self.scout.next()),
            ("sessions of nodes", self.stand_ins.next()),
            draining,
            handing_over,
        ]
    }

    /// Handles notices from the consensus thread. A writer is answered before the queries that its write wakes.
    fn on_notices(&mut self, now: Instant, notices: Vec<Notice>) {
        for notice in notices {
            match notice {
                Notice::Applied { index, touched, events } => {
                    self.on_touched(now, index, &touched);
                    if !events.is_empty() {
                        for id in rechecks::replaced_nodes(&self.root, index, &events) {
                            self.recheck_node(now, index, id);
                        }
                        self.sources.tell_subscribers();
                        let dropped = self.sources.events.push(index.0, events);
                        self.voice.metrics.add(Id::EventsDropped, dropped as u64);
                    }
                }
                Notice::Marked { index, state } => {
                    if self.peers.on_marked(index) {
                        self.run_own(Work::Digest { index: index.0, state }, Wanted::Digest);
                    }
                }
                Notice::Resolved { id, resolution } => self.on_resolved(now, id, resolution),
                Notice::Leadership(leadership) => {
                    self.on_leadership(now, leadership);
                    self.on_leader_news(now);
                }
                Notice::Raft(raft::Notice::Send(message)) => {
                    self.with_peers(now, |peers, r| peers.on_raft_send(r, *message))
                }
                Notice::Raft(raft::Notice::SendSnapshot { message, state }) => {
                    self.with_peers(now, |peers, r| {
                        peers.transfers(r, |sent, lines| sent.send(now, lines, *message, state))
                    });
                }
                Notice::Members(members) => self.with_peers(now, |peers, r| peers.on_members(r, members)),
                Notice::Raft(raft::Notice::Progress(progress)) => {
                    self.with_peers(now, |peers, r| peers.on_progress(r, progress))
                }
                Notice::Lease(until) => self.on_lease(now, until),
                Notice::ReadReady { id, ok } => {
                    let next = holding::on_read_ready(reach!(self, now), id, ok);
                    self.go_on(now, id, next);
                }
                Notice::Installed { index } => {
                    self.on_touched(now, index, &Touched { everything: true, ..Touched::default() });
                }
                Notice::Raft(raft::Notice::DiskStalled { took }) => {
                    self.voice.log(Level::Error, format!("the log's disk stalled: took={took:?}"));
                }
                Notice::LargeEntry { kind, bytes } => {
                    let text = format!("attempting to apply large raft entry: raft_type={kind} bytes={bytes}");
                    self.voice.log(Level::Warn, text);
                }
                Notice::Heard(at) => self.leader.heard = self.leader.heard.max(Some(at)),
                Notice::Overtaken => {
                    let text = "Another node has taken the lease, exiting immediately";
                    self.voice.log(Level::Error, text.to_owned());
                    self.voice.output(Output::Status("another server has taken the lease".to_owned()));
                    let exit = self.ending.exit(3);
                    self.end_by(now, exit);
                }
                Notice::Fatal(text) => {
                    self.voice.log(Level::Error, format!("the log cannot be used any more: {text}"));
                    self.voice.output(Output::Status(format!("the log cannot be used any more: {text}")));
                    let exit = self.ending.exit(3);
                    self.end_by(now, exit);
                }
            }
        }
        self.do_chores(now, Chore::Applied);
        self.old_policies.look(&self.root.load(), &mut self.voice);
    }

    fn on_timeout(&mut self, now: Instant) {
        self.ending.on_due();
        // Expire deadlines only up to the time by which all input has been read: a reply may be waiting in a socket.
        let heard = self.listening.heard_by(now);
        while let Some(id) = self.conns.table.pop_due(heard) {
            self.drive(now, id, |now, c| c.handle_timeout(now));
        }
        while let Some(id) = self.calls.pop_due(heard) {
            self.on_call_due(now, id);
        }
        while self.streams(now, Sources::pop_due) {}
        self.do_chores(now, Chore::Due { silent_server: self.peers.silent_server(heard) });
        self.keyring(now, |keys, _| keys.on_due(now));
        self.with_peers(now, |peers, r| peers.on_due(r, heard));
        self.end_when_led_elsewhere(now);
        self.on_forwarding_due(now);
        self.step_parked(now);
        self.streams(now, Sources::step_telling);
    }

    fn on_reload(&mut self, now: Instant, reload: Reload) {
        self.settings.rpc_security = reload.rpc_security;
        self.settings.http_security = reload.http_security;
        let verify_tls_names = reload.verify_tls_names;
        let proxies = reload.proxy_protocol_from.as_slice().into();
        self.ctx.server = Arc::new(ServerFacts { verify_tls_names, proxies, ..ServerFacts::clone(&self.ctx.server) });
        self.settings.dial_tls = reload.dial_tls;
        self.conns.set_limits(reload.rpc_max_conns_per_client, reload.http_max_conns_per_client);
        self.settings.proxy_protocol_from = reload.proxy_protocol_from;
        self.chores.backups.set(now, reload.backup_every, reload.backup_keep);
        self.conns.recheck(now, self.ctx.wall, &self.settings, &mut self.voice, reload.tls_changed);
        self.peers.machine.on_security(now, &self.settings.rpc_security);
    }

    /// Detects whether the process was stalled since the previous input. Runs before each input is handled.
    fn watch_own_time(&mut self, now: Instant) {
        let awaits = self.leader.known.is_self && self.chores.awaits_somebody();
        let Some(time) = self.listening.step(now, awaits) else { return };
        self.voice.log(Level::Warn, format!("this process was paused, nothing expires because of that: time={time:?}"));
        self.peers.changes.stood_still(now);
        self.do_chores(now, Chore::StoodStill(time));
    }
}
