//! Drives the leader tasks, the key ring and snapshot restores, and performs the actions that they request.

use std::sync::Arc;

use log::Level;

use crate::api::operator::snapshot;
use crate::api::outcome::Finish;
use crate::base::id::{CallId, Index};
use crate::base::metric::Id;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::calls::handlers::use_keys;
use crate::server::calls::jobs::Wanted;
use crate::server::context::writing::Internal;
use crate::server::io::{Output, Work};
use crate::server::peers::keyring::{self, Keys};
use crate::server::tables::calls::Step;
use crate::server::tasks::backups::BackupWish;
use crate::server::tasks::restore::{self, Restored, Restores};
use crate::server::tasks::{self, Moment};

impl Server {
    /// Passes an input to the leader tasks and performs their actions.
    pub(super) fn do_chores(&mut self, now: Instant, input: tasks::Input<'_>) {
        let state = self.root.load_full();
        let moment = Moment {
            now,
            wall: self.ctx.wall,
            heard: self.listening.heard_by(now),
            state: &state,
            is_leader: self.leader.known.is_self,
            is_ready: self.leader.known.ready,
            has_acl: self.settings.acl_enabled,
        };
        self.chores.handle_input(&moment, input);
        while let Some(act) = self.chores.poll_act() {
            match act {
                tasks::Act::Propose(command, errand) => self.writes.propose_own(command, Internal::Chore(errand)),
                tasks::Act::Say(level, text) => self.voice.log(level, text),
                tasks::Act::Count(id, more) => self.voice.metrics.add(id, more),
                tasks::Act::RecheckRights => self.recheck_rights(now),
                tasks::Act::Reseal { run, most } => self.run_own(Work::Reseal { most }, Wanted::Reseal(run)),
                tasks::Act::BackUp { keep, take: false } => {
                    self.voice.output(Output::Backup(BackupWish::Look { keep }))
                }
                tasks::Act::BackUp { keep, take: true } => {
                    self.fresh_ctx(false);
                    let (state, at) = (Arc::clone(&state), self.ctx.wall);
                    let meta = snapshot::meta(&state, &self.ctx);
                    self.voice.output(Output::Backup(BackupWish::Take { keep, state, meta, at }));
                }
            }
        }
    }

    /// Starts or stops scheduled backups when leadership changes or shutdown begins.
    pub(super) fn backups_lead(&mut self, now: Instant) {
        let leads = self.ctx.is_leader && !self.ending.is_leaving();
        self.chores.backups.lead(now, leads);
    }

    /// Starts generating the key that a call asked for, unless another is being generated.
    pub(super) fn make_key(&mut self, now: Instant, id: CallId, finish: Finish) {
        if !self.keys.make(now, id, finish) {
            return self.answer_error(now, id, "RPC Error:: 429,a new key is being made already");
        }
        self.calls.enter(id, Step::MakingKey);
        self.keyring(now, |_, _| ());
    }

    /// Runs `work` on the key ring, then performs its actions.
    pub(super) fn keyring(&mut self, now: Instant, work: impl FnOnce(&mut Keys, &keyring::Facts<'_>)) {
        let state = self.root.load_full();
        let facts = keyring::Facts {
            wall: self.ctx.wall,
            state: &state,
            replica: self.settings.replica.0,
            leads: self.leader.known.is_self,
            is_shared: self.peers.shares_keys(),
            signer: self.ctx.signer.as_deref(),
            sealer: self.ctx.sealer.as_deref(),
        };
        work(&mut self.keys, &facts);
        self.follow_keyring(now);
    }

    fn follow_keyring(&mut self, now: Instant) {
        while let Some(act) = self.keys.poll_act() {
            match act {
                keyring::Act::Load { key_id, fresh } => self.voice.output(Output::MakeSigningKey { key_id, fresh }),
                keyring::Act::Spread(fresh) => {
                    self.with_peers(now, |peers, r| peers.exchange(r, |exchange, ring, _| exchange.spread(ring, fresh)))
                }
                keyring::Act::LookAnew => {
                    self.with_peers(now, |peers, r| peers.exchange(r, |exchange, ring, _| exchange.look_anew(ring)))
                }
                keyring::Act::Use(signer, sealer) => use_keys(&mut self.ctx, &self.root.load(), signer, sealer),
                keyring::Act::Serve => self.begin_to_serve(now),
                keyring::Act::ResumeResealing if !self.ctx.is_leader => {}
                keyring::Act::Reseal | keyring::Act::ResumeResealing => self.do_chores(now, tasks::Input::Reseal),
                keyring::Act::Refuse(call, text) => {
                    if self.waits_for_key(call) {
                        self.answer_error(now, call, &text);
                    }
                }
                keyring::Act::Finish(call, finish, resolved) => {
                    if self.waits_for_key(call) {
                        self.finish(now, call, &finish, &resolved);
                    }
                }
                keyring::Act::Say(level, text) => self.voice.log(level, text),
            }
        }
    }

    /// Returns whether the call still waits for its key. The caller may be gone, and the call's slot reused.
    fn waits_for_key(&mut self, call: CallId) -> bool {
        self.calls.active(call).is_some_and(|active| matches!(active.step(), Step::MakingKey))
    }

    /// Runs `work` on the restore state machine, then performs its actions.
    pub(super) fn restores<R>(&mut self, now: Instant, work: impl FnOnce(&mut Restores) -> R) -> R {
        let result = work(&mut self.restores);
        self.follow_restores(now);
        result
    }

    fn follow_restores(&mut self, now: Instant) {
        while let Some(act) = self.restores.poll_act() {
            match act {
                restore::Act::Unpack { run, archive } => self.run_own(Work::Restore { archive }, Wanted::Restore(run)),
                restore::Act::Propose(command, id) => self.writes.propose_own(command, Internal::Restore(id)),
                restore::Act::Ended(caller, result) => {
                    self.on_restored(now, &result);
                    if let Some(caller) = caller {
                        self.tell_restored(now, caller, result);
                    }
                }
                restore::Act::Tell(caller, result) => self.tell_restored(now, caller, result),
            }
        }
    }

    fn on_restored(&mut self, now: Instant, result: &Restored<Index>) {
        match result {
            Ok(index) => {
                self.voice.metrics.count(Id::SnapshotRestored);
                let nodes = self.root.load().node_count();
                self.voice.log(Level::Info, format!("snapshot restored: index={index} nodes={nodes}"));
                // The nodes have changed, and the keys may have: proceed as at the start of leadership.
                self.chores.silence.heartbeats.clear_all();
                if self.ctx.is_leader {
                    self.begin_to_lead(now);
                }
            }
            Err((_, text)) => self.voice.log(Level::Warn, format!("snapshot not restored: error={text:?}")),
        }
    }

    /// Sends the result of a restore on the stream that delivered the archive.
    fn tell_restored(&mut self, now: Instant, caller: Key, result: Restored<Index>) {
        let message = match result {
            Ok(index) => {
                self.fresh_ctx(false);
                snapshot::restored(&self.ctx, index.0)
            }
            Err((code, text)) => snapshot::response(code, &text),
        };
        self.streams(now, |sources, h| sources.send_last(h, caller, message.into()));
    }
}
