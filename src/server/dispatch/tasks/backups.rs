//! Decides whether this server's state is fit for a backup, and which secrets open that backup.

use std::sync::Arc;

use crate::api::operator::carried_keys::KeysForToken;
use crate::api::operator::{recovery_key, snapshot};
use crate::base::health::Condition;
use crate::base::secret::Token;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::context::context;
use crate::server::context::leader::Standing;
use crate::server::io::Output;
use crate::server::tasks::backups::{BackupContents, BackupRequest, Moment, Step};
use crate::state::State;
use crate::wire::archive::LACKS_KEYS;

/// Number of a leader's signs of life that a follower may have missed when it takes a backup.
const MISSED_SIGNS_MAX: u32 = 5;

impl Server {
    /// Begins the work in the backup directory that is due.
    pub(super) fn on_backup_due(&mut self, now: Instant) {
        let state = self.current_state.load_full();
        let moment = self.is_fit_for_backup(now, &state).then(|| Moment::of(&state, self.ctx.wall));
        let keep = self.tasks.backups.keep();
        let request = match self.tasks.backups.begin(now, moment) {
            Some(Step::Look) => BackupRequest::Look { keep },
            Some(Step::Take(occasion)) => {
                let contents = Box::new(self.backup_contents(&state));
                if snapshot::lacks_keys(&contents.state, &contents.meta) {
                    self.outputs.log(log::Level::Warn, LACKS_KEYS.to_owned());
                }
                BackupRequest::Take { keep, occasion, contents }
            }
            None => return,
        };
        self.outputs.output(Output::Backup(request));
    }

    /// Whether this server is neither behind nor cut off. The backup of such a server would pass for the newest one.
    fn is_fit_for_backup(&mut self, now: Instant, state: &State) -> bool {
        let has = |key_id: &str| self.ctx.cipher.as_ref().is_some_and(|cipher| cipher.has(key_id));
        let newest = state.signing_keys().last().is_some_and(|key| has(&key.key_id));
        let has_keys = newest
            && state.key_uses().all(|(key_id, _)| has(key_id))
            && state.recovery().is_none_or(|record| has(&record.encrypted.key_id));
        let leader = &self.leader;
        if self.shutdown.is_stopping() || leader.known.is_self {
            let serves = !self.shutdown.is_stopping() && leader.leads_with_lease(now);
            return serves && !self.tasks.backups.awaits_keys(now, has_keys);
        }
        let is_member = leader.standing == Standing::Member && !leader.awaits_membership && !leader.awaits_admission;
        let is_heard = leader.heard.is_some_and(|at| now.since(at) <= self.settings.sign_interval * MISSED_SIGNS_MAX);
        let is_fit = is_member && is_heard && has_keys && !leader.is_behind && !leader.is_stuck;
        let of_leader = self.peers.leader_beat(context!(self, now)).map(|beat| beat.applied).filter(|_| is_fit);
        self.tasks.backups.has_caught_up(state.index().0, of_leader)
    }

    /// Returns what this server writes as a snapshot of `state`.
    pub(in crate::server::dispatch) fn backup_contents(&mut self, state: &State) -> BackupContents {
        let ctx = self.own_ctx();
        // Without ACLs, anybody may save such a snapshot by hand.
        let is_open = self.settings.gives_open_snapshots() && !self.settings.acl_enabled;
        let mut state = state.clone();
        let for_token = self.backup_token(&state).and_then(|token| KeysForToken::new(token, &mut state, &ctx));
        let (state, meta) = snapshot::contents(&state, &ctx, is_open);
        let history_bytes = snapshot::saved_history_bytes(&ctx);
        BackupContents { state: Arc::new(state), history_bytes, meta, for_token, at: ctx.wall }
    }

    /// Returns the token that opens a container's backups: the configured one, while it may read everything anyway.
    fn backup_token(&self, state: &State) -> Option<&Token> {
        let token = &self.settings.initial_token;
        let manages = || state.token_by_secret(&token.0).is_some_and(|found| found.is_management());
        let is_configured = self.settings.gives_open_snapshots() && self.settings.acl_enabled && !token.0.is_empty();
        (is_configured && manages()).then_some(token)
    }

    /// Reports that a container's backups open only with a key that nobody has.
    pub(in crate::server::dispatch) fn recovery_key_condition(&self) -> Option<Condition> {
        let state = self.current_state.load();
        let needs_key = self.settings.gives_open_snapshots() && self.settings.acl_enabled && self.tasks.backups.is_on();
        (needs_key && recovery_key::is_unsaved(&state) && self.backup_token(&state).is_none()).then(|| {
            let cause = "the scheduled snapshots open only with the recovery key, which nobody has fetched";
            let remedy = "run \"holdfast operator keyring recovery-key\" and keep the key apart from the snapshots";
            Condition::degraded("recovery_key_unsaved", cause, remedy)
        })
    }
}
