//! The leader task that re-encrypts variables under the newest key, in batches so that the size of an entry is bounded.
//!
//! The remaining work is derived from the state ([`State::keys_to_reencrypt`]), so any leader continues it.

mod kv;
mod secrets;

use std::time::Duration;

use log::Level;

use crate::api::Ctx;
use crate::api::var::encryption::{DecryptError, VariableCipher};
use crate::base::backoff::Backoff;
use crate::base::health::Condition;
use crate::base::id::Index;
use crate::base::time::Instant;
use crate::consensus::Resolution;
use crate::state::State;
use crate::state::history::Store;
use crate::state::secret::copies::UNENCRYPTED;
use crate::wire::entry::Command;
use crate::wire::entry::kv::ReencryptedKey;
use crate::wire::entry::secret::SecretCopy;
use crate::wire::entry::var::{EncryptedItems, ReencryptedVar};

use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// Maximum number of variables re-encrypted by one entry.
const BATCH_VARS: usize = 128;
/// Approximate limit of the encrypted bytes in one entry.
const BATCH_BYTES: usize = 512 * 1024;
/// Maximum number of undecryptable variables to skip. Beyond that, the remaining variables keep their old key.
const DAMAGED_MAX: usize = 4096;
/// First delay before a failed step is retried. It doubles with each failure.
const RETRY: Duration = Duration::from_secs(1);
/// Longest delay before a failed step is retried.
const RETRY_MAX: Duration = Duration::from_secs(8);

/// The progress of re-encryption.
#[derive(Debug, Default)]
pub(in crate::server) struct Reencryption {
    step: Step,
    /// Number of variables that could not be decrypted in the last batch.
    damaged: usize,
    /// Number of the current job, by which the results of outdated jobs are recognized.
    run: u64,
    /// Number of steps in a row that have failed.
    backoff: Backoff,
    /// Whether the last pass left variables that could not be decrypted.
    is_blocked: bool,
    /// Whether keys or a state have arrived since the current job began.
    is_job_outdated: bool,
    /// Index of the keyring when the last pass began.
    keys_index: Index,
    /// Whether that pass had only unencrypted copies of secrets before it, and so says nothing about variables.
    is_for_secrets: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Idle,
    Running,
    Proposing,
    Waiting(Instant),
    /// Only undecryptable variables are left. Another pass is of no use until the keys change.
    Blocked,
}

/// A batch of variables re-encrypted under the newest key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReencryptedBatch {
    /// The re-encrypted variables, for [`Command::VarReseal`].
    pub items: Vec<ReencryptedVar>,
    /// The re-encrypted versions of variables, for [`Command::HistoryReseal`]. They follow the current values.
    pub versions: Vec<ReencryptedVar>,
    /// The re-encrypted versions of keys, for [`Command::KvHistoryReseal`]. They come last.
    pub key_versions: Vec<ReencryptedVar>,
    /// The re-encrypted values of Consul's keys, for [`Command::KvReseal`]. Empty if there are `items`.
    pub keys: Vec<ReencryptedKey>,
    /// The re-encrypted copies of secrets, for [`Command::SecretsReseal`]. If there are any, the batch has nothing else.
    pub secrets: Vec<SecretCopy>,
    /// Number of variables that could not be decrypted.
    pub(crate) damaged: usize,
    /// The error for one of those variables.
    pub(crate) why: String,
}

impl ReencryptedBatch {
    /// Returns whether the job found no work.
    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
            && self.keys.is_empty()
            && self.secrets.is_empty()
            && self.versions.is_empty()
            && self.key_versions.is_empty()
            && self.damaged == 0
    }
}

/// Re-encrypts as many of the first `most` variables that await it as fit into one entry. Those under a key that this
/// server lacks count as damaged, but not towards `most`.
pub(in crate::server) fn reencrypt(most: usize, state: &State, ctx: &Ctx) -> ReencryptedBatch {
    let mut batch = ReencryptedBatch::default();
    let newest = state.signing_keys().last().map(|key| key.key_id.as_str());
    let Some(cipher) = ctx.cipher.as_ref().filter(|cipher| Some(&**cipher.active_id()) == newest) else { return batch };
    let mut key_ids = Vec::new();
    for (key_id, rows) in state.keys_to_reencrypt() {
        if key_id == UNENCRYPTED || cipher.has(key_id) {
            key_ids.push(key_id);
        } else {
            batch.damaged += rows as usize;
            batch.why = DecryptError::NoKey(key_id.to_owned()).to_string();
        }
    }
    secrets::reencrypt(most, &key_ids, state, cipher, &mut batch);
    if !batch.secrets.is_empty() {
        return batch;
    }
    let vars = state.vars_under_keys(&key_ids, most);
    let vars =
        vars.iter().filter_map(|var| Some(((&*var.namespace, &*var.path), var.modify_index, var.encrypted.as_ref()?)));
    batch.items = reencrypt_items(vars, cipher, ctx.seed, &mut batch);
    if batch.items.is_empty() {
        kv::reencrypt(most, &key_ids, state, cipher, &mut batch);
    }
    let versions = |store| {
        let versions = state.history(store).versions_under_keys(&key_ids).take(most);
        versions.filter_map(|(row, version)| Some((row.name(), version.number, version.stored_items()?)))
    };
    if batch.items.is_empty() && batch.keys.is_empty() {
        batch.versions = reencrypt_items(versions(Store::Variables), cipher, ctx.seed, &mut batch);
        if batch.versions.is_empty() {
            batch.key_versions = reencrypt_items(versions(Store::Keys), cipher, ctx.seed, &mut batch);
        }
    }
    batch
}

/// Re-encrypts as many items as fit into one entry, and counts the damaged ones in `batch`. Each comes with its
/// variable's namespace and path, and with its index.
fn reencrypt_items<'a>(
    all: impl Iterator<Item = ((&'a str, &'a str), u64, &'a EncryptedItems)>,
    cipher: &VariableCipher,
    seed: u64,
    batch: &mut ReencryptedBatch,
) -> Vec<ReencryptedVar> {
    let (mut items, mut bytes) = (Vec::new(), 0);
    for (nth, ((namespace, path), modify_index, old)) in (0u64..).zip(all) {
        if items.len() == BATCH_VARS || bytes > 0 && bytes + old.bytes.0.len() > BATCH_BYTES {
            break;
        }
        let again = cipher
            .open(namespace, path, old)
            .and_then(|plain| cipher.encrypt(namespace, path, seed.wrapping_add(nth), &plain));
        match again {
            Ok(encrypted) => {
                bytes += encrypted.bytes.0.len();
                items.push(ReencryptedVar { namespace: namespace.into(), path: path.into(), modify_index, encrypted });
            }
            Err(error) => {
                batch.damaged += 1;
                batch.why = error.to_string();
            }
        }
    }
    items
}

impl Reencryption {
    /// Returns the time of the next retry.
    pub(super) fn next(&self) -> Option<Instant> {
        if let Step::Waiting(until) = self.step { Some(until) } else { None }
    }

    /// Starts re-encryption if the state has work left and this server can do it.
    pub(super) fn check(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        if !at.may_reencrypt || !matches!(self.step, Step::Idle | Step::Blocked) {
            return;
        }
        let (remaining, keys_index) = (at.state.rows_to_reencrypt(), at.state.signing_keys_index());
        if remaining == 0 {
            return self.stop();
        }
        if self.step == Step::Idle || self.keys_index != keys_index || at.state.has_unencrypted_copies() {
            self.is_for_secrets = at.state.keys_to_reencrypt().all(|(key_id, _)| key_id == UNENCRYPTED);
            let what = if self.is_for_secrets { "encrypting secrets" } else { "re-encrypting variables" };
            let text = format!("{what} with the newest key: remaining={remaining}");
            actions.push_back(TaskAction::Log(Level::Info, text));
            self.keys_index = keys_index;
            self.start(actions);
        }
    }

    /// Allows another pass over the variables that could not be decrypted, because the keys or the state are new.
    pub(super) fn forget_damage(&mut self) {
        self.is_job_outdated = true;
        if self.step == Step::Blocked {
            self.step = Step::Idle;
        }
    }

    /// Reports that re-encryption cannot continue.
    pub(in crate::server) fn condition(&self) -> Option<Condition> {
        let (cause, remedy) = match (self.is_blocked, self.backoff.failures) {
            (false, 0) => return None,
            (true, 0) => (
                "re-encryption cannot finish because some variables cannot be decrypted",
                "see the log; put missing key files back and reload, or write those variables again or delete \
                 them, and erase their history; for a lost key, follow the remedy of missing_keys",
            ),
            _ => (
                "re-encryption is paused because its work is refused",
                "see the log and the other conditions, and check the free disk space; it continues by itself",
            ),
        };
        Some(Condition::degraded("reencryption_stalled", cause, remedy))
    }

    /// Starts a pass over the variables, unless one is in progress.
    fn start(&mut self, actions: &mut TaskActions) {
        if matches!(self.step, Step::Idle | Step::Blocked) {
            self.damaged = 0;
            self.go_on(actions);
        }
    }

    /// Stops re-encryption. The next leader resumes it.
    pub(in crate::server) fn stop(&mut self) {
        (self.step, self.backoff.failures, self.is_blocked) = (Step::Idle, 0, false);
    }

    fn retry_later(&mut self, now: Instant) {
        self.step = Step::Waiting(now + self.backoff.next_nominal(RETRY..=RETRY_MAX));
    }

    fn go_on(&mut self, actions: &mut TaskActions) {
        self.run += 1;
        (self.step, self.is_job_outdated) = (Step::Running, false);
        actions.push_back(TaskAction::Reencrypt { run: self.run, most: BATCH_VARS + self.damaged });
    }

    fn is_awaited(&self, run: u64) -> bool {
        self.step == Step::Running && self.run == run
    }

    /// Proposes a re-encrypted batch, or finishes if nothing is left to do.
    pub(super) fn on_batch(&mut self, now: Instant, run: u64, batch: ReencryptedBatch, actions: &mut TaskActions) {
        if !self.is_awaited(run) {
            return;
        }
        let before = self.damaged;
        self.damaged = before.max(batch.damaged).min(DAMAGED_MAX);
        let ReencryptedBatch { items, versions, key_versions, keys, secrets, damaged, why } = batch;
        let commands = [
            (!secrets.is_empty()).then_some(Command::SecretsReseal { copies: secrets }),
            (!items.is_empty()).then_some(Command::VarReseal { items }),
            (!keys.is_empty()).then_some(Command::KvReseal { items: keys }),
            (!versions.is_empty()).then_some(Command::HistoryReseal { items: versions }),
            (!key_versions.is_empty()).then_some(Command::KvHistoryReseal { items: key_versions }),
        ];
        if let Some(command) = commands.into_iter().flatten().next() {
            self.step = Step::Proposing;
            return actions.push_back(TaskAction::Propose(command, WritePurpose::Reencrypt));
        }
        if (damaged > before && damaged < DAMAGED_MAX) || (damaged > 0 && self.is_job_outdated) {
            // Every variable in this batch is damaged, but others may follow them, or their key may have arrived.
            self.step = Step::Waiting(now);
            return;
        }
        (self.backoff.failures, self.is_blocked) = (0, damaged > 0);
        self.step = if self.is_blocked { Step::Blocked } else { Step::Idle };
        actions.push_back(match damaged {
            0 if self.is_for_secrets => TaskAction::Log(Level::Info, "all secrets are encrypted".to_owned()),
            0 => TaskAction::Log(Level::Info, "all variables are encrypted with the newest key".to_owned()),
            _ => {
                let text = format!("variables not encrypted again with the newest key: count={damaged} error={why:?}");
                TaskAction::Log(Level::Error, text)
            }
        });
    }

    /// Schedules a retry after the job for a batch has failed.
    pub(super) fn on_failed(&mut self, now: Instant, run: u64) {
        if self.is_awaited(run) {
            self.retry_later(now);
        }
    }

    /// Continues or retries once a batch's entry is resolved.
    pub(super) fn on_settled(&mut self, now: Instant, resolution: &Resolution, actions: &mut TaskActions) {
        if self.step != Step::Proposing {
            return;
        }
        match resolution {
            Resolution::Applied { .. } => {
                (self.backoff.failures, self.is_blocked) = (0, false);
                self.go_on(actions);
            }
            Resolution::Rejected(_, error) => {
                if self.backoff.failures == 0 {
                    actions
                        .push_back(TaskAction::Log(Level::Warn, format!("re-encryption is paused: error={error:?}")));
                }
                self.retry_later(now);
            }
            // A leader that is handing over refuses writes, and may stay the leader after all.
            Resolution::NotLeader | Resolution::Unknown => self.retry_later(now),
        }
    }

    /// Resumes re-encryption if the retry delay has passed.
    pub(super) fn on_due(&mut self, now: Instant, actions: &mut TaskActions) {
        if self.next().is_some_and(|until| until <= now) {
            self.go_on(actions);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(actions: &mut TaskActions) -> Vec<(u64, usize)> {
        let wanted = |action| if let TaskAction::Reencrypt { run, most } = action { Some((run, most)) } else { None };
        actions.drain(..).filter_map(wanted).collect()
    }

    #[test]
    fn late_reencryption_results_are_ignored() {
        let (mut all, mut actions, now) = (Reencryption::default(), TaskActions::new(), Instant::ZERO);
        let one = ReencryptedVar {
            namespace: "n".into(),
            path: "p".into(),
            modify_index: 1,
            encrypted: EncryptedItems::default(),
        };
        let batch = ReencryptedBatch { items: vec![one], ..ReencryptedBatch::default() };
        all.start(&mut actions);
        all.start(&mut actions);
        assert_eq!(runs(&mut actions), [(1, BATCH_VARS)], "it goes on already");
        all.stop();
        all.start(&mut actions);
        assert_eq!(runs(&mut actions), [(2, BATCH_VARS)]);
        all.on_batch(now, 1, batch.clone(), &mut actions);
        all.on_failed(now, 1);
        assert!(actions.is_empty() && all.next().is_none());
        all.on_batch(now, 2, batch, &mut actions);
        assert!(matches!(
            actions.pop_front(),
            Some(TaskAction::Propose(Command::VarReseal { .. }, WritePurpose::Reencrypt))
        ));
        all.on_settled(now, &Resolution::Unknown, &mut actions);
        assert_eq!(all.next(), Some(now + RETRY));
        all.on_due(now + RETRY, &mut actions);
        assert_eq!(runs(&mut actions), [(3, BATCH_VARS)]);
    }

    #[test]
    fn damaged_variables_are_skipped_and_logged() {
        let (mut all, mut actions, now) = (Reencryption::default(), TaskActions::new(), Instant::ZERO);
        let damaged = |damaged| ReencryptedBatch { damaged, why: "no".to_owned(), ..ReencryptedBatch::default() };
        all.start(&mut actions);
        all.on_batch(now, 1, damaged(BATCH_VARS), &mut actions);
        all.on_due(now, &mut actions);
        assert_eq!(runs(&mut actions), [(1, BATCH_VARS), (2, 2 * BATCH_VARS)], "others may wait behind them");
        all.forget_damage();
        all.on_batch(now, 2, damaged(BATCH_VARS), &mut actions);
        all.on_due(now, &mut actions);
        assert_eq!(runs(&mut actions), [(3, 2 * BATCH_VARS)], "keys have arrived while the job ran");
        all.on_batch(now, 3, damaged(BATCH_VARS), &mut actions);
        assert!(matches!(actions.pop_front(), Some(TaskAction::Log(Level::Error, text)) if text.contains("count=128")));
        assert_eq!(all.next(), None);
    }
}
