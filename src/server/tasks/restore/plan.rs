//! Decides whether a snapshot can be restored without harm, and at which index the cluster continues.

use std::sync::Arc;

use crate::api::auth::identity::Signer;
use crate::api::var::encryption::VariableCipher;
use crate::base::time::WallTime;
use crate::state::State;
use crate::state::keyring::SigningKey;
use crate::wire::entry::Command;
use crate::wire::entry::restore::RestoreEnd;
use crate::wire::raft::KeyFile;

use super::Unpacked;

/// The start of 2020, in nanoseconds since the Unix epoch.
const EPOCH: i64 = 1_577_836_800_000_000_000;
/// Highest index that a clock can lead to.
const MAX_CLOCK_INDEX: u64 = 1 << 52;
/// Distance above the snapshot's index if the clock is of no use.
const BLIND_GAP: u64 = 1 << 32;
/// Time by which a snapshot may be dated in the future without discrediting the clock, in nanoseconds.
const SKEW: i64 = 60_000_000_000;

/// The cluster into which a snapshot is restored.
pub(in crate::server) struct Target<'a> {
    pub(in crate::server) state: &'a State,
    pub(in crate::server) wall: WallTime,
    /// Whether every member supports [`Command::RestoreFinish`], or why not.
    pub(in crate::server) support: Result<(), String>,
    /// The keys that the leader has loaded.
    pub(in crate::server) sealer: Option<&'a VariableCipher>,
    /// The leader's name.
    pub(in crate::server) leader: &'a str,
}

/// The checks that remain for a restore, and its last command.
pub(super) struct Plan {
    /// The least index to continue at, or the reason why the restore ends with [`Command::RestoreEnd`].
    min_index: Result<u64, String>,
    /// The snapshot's keys that are not in use in this cluster.
    foreign_keys: Vec<Arc<SigningKey>>,
    leader: String,
}

impl Plan {
    /// Plans a restore.
    ///
    /// # Errors
    /// Without `force`, fails if the restore would have to drop live locks or lower indexes.
    pub(super) fn new(snapshot: &Unpacked, target: &Target<'_>, force: bool) -> Result<Plan, String> {
        let Target { state, wall, sealer, .. } = *target;
        if let Err(why) = &target.support
            && !force
            && (state.lock_count() > 0 || snapshot.index > state.api_index().0)
        {
            return Err(format!(
                "{why}; until then a restore drops the locks that are held and may lower indexes. Upgrade or remove \
                 that server, or force the restore"
            ));
        }
        let is_in_use = |key: &SigningKey| {
            sealer.is_some_and(|sealer| sealer.has(&key.key_id))
                && state.signing_keys().iter().any(|own| own.key_id == key.key_id)
        };
        Ok(Plan {
            min_index: target.support.clone().map(|()| first_index(snapshot.index, snapshot.date, wall)),
            foreign_keys: snapshot.keys.iter().filter(|key| !is_in_use(key)).cloned().collect(),
            leader: target.leader.to_owned(),
        })
    }

    /// Returns the IDs of the keys whose files [`Plan::check_keys`] needs.
    pub(super) fn keys_to_read(&self) -> Vec<String> {
        self.foreign_keys.iter().map(|key| key.key_id.clone()).collect()
    }

    /// Checks that `files` are the snapshot's keys. Returns the warnings to log if the restore proceeds.
    ///
    /// # Errors
    /// Without `force`, names the keys that are missing.
    pub(super) fn check_keys(&self, files: &[(String, KeyFile)], force: bool) -> Result<Vec<String>, String> {
        let is_there = |key: &SigningKey| {
            let mut signers = files.iter().filter_map(|(id, file)| Signer::new(id, &file.0).ok());
            signers.any(|signer| signer.key_id() == key.key_id && signer.public_key() == key.public_key)
        };
        let missing: Vec<&str> =
            self.foreign_keys.iter().filter(|key| !is_there(key)).map(|key| &*key.key_id).collect();
        let (leader, missing) = (&self.leader, missing.join(", "));
        if !missing.is_empty() && !force {
            return Err(format!(
                "the leader, {leader}, lacks keys that encrypt the snapshot's variables: {missing}. Copy the file \
                 ID.pk8 of each into the folder keyring of its data directory (a removed key is ID.pk8.deleted), or \
                 force the restore and leave those variables unreadable"
            ));
        }
        let keys = (!missing.is_empty()).then(|| format!("restoring a snapshot without its keys: keys={missing:?}"));
        let limited = self.min_index.as_ref().err().map(|why| {
            format!("restoring a snapshot with its own locks and fences, and watchers may miss it: reason={why:?}")
        });
        Ok(keys.into_iter().chain(limited).collect())
    }

    /// Returns the command that ends the restore.
    pub(super) fn last_command(&self, end: RestoreEnd) -> Command {
        match self.min_index {
            Ok(min_index) => Command::RestoreFinish { end, min_index },
            Err(_) => Command::RestoreEnd(end),
        }
    }
}

/// Returns the least index at which a cluster continues after restoring a snapshot with this index and date.
///
/// The index must exceed all that a lost cluster gave out, even if that was itself restored from this or a later
/// snapshot. No fixed gap does that, but the time in microseconds does, since no cluster writes that fast.
fn first_index(saved: u64, saved_at: i64, wall: WallTime) -> u64 {
    let micros_since = |from: i64| u64::try_from(wall.unix_nanos().saturating_sub(from) / 1_000).unwrap_or(0);
    let by_clock = micros_since(EPOCH).max(saved.saturating_add(micros_since(saved_at)));
    // Either the snapshot or this server has a wrong date, or the clock cannot raise the index any further.
    let is_blind = saved_at.saturating_sub(wall.unix_nanos()) > SKEW || by_clock > MAX_CLOCK_INDEX;
    by_clock.min(MAX_CLOCK_INDEX).max(if is_blind { saved.saturating_add(BLIND_GAP) } else { 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;
    const YEAR: i64 = 365 * 86_400 * SECOND;
    const NOW: i64 = EPOCH + 7 * YEAR;

    fn at(saved: u64, saved_at: i64, now: i64) -> u64 {
        first_index(saved, saved_at, WallTime::from_unix_nanos(now))
    }

    #[test]
    fn a_later_restore_continues_above_an_earlier_one_whichever_snapshot_it_takes() {
        let first = at(23, NOW - YEAR, NOW);
        let busy = 100_000;
        let second = at(first + busy, NOW + SECOND, NOW + 2 * SECOND);
        assert!(second > first + 2 * busy);
        assert!(at(23, NOW - YEAR, NOW + 3 * SECOND) > second + busy);
        assert!(at(first + busy, NOW + SECOND, NOW + 3 * SECOND) > second + busy);
    }

    #[test]
    fn a_wrong_clock_still_leaves_a_gap_and_stays_below_two_to_the_53() {
        let ahead = at(23, NOW, NOW + YEAR);
        assert!(at(ahead, NOW, NOW + SECOND) >= ahead + 1_000_000, "the clock has been corrected");
        assert!(at(ahead, NOW + YEAR, NOW) >= ahead + BLIND_GAP, "the snapshot is dated in the future");
        assert_eq!(at(23, NOW, 0), 23 + BLIND_GAP);
        assert_eq!(at(23, NOW, i64::MAX), MAX_CLOCK_INDEX);
        assert_eq!(at(MAX_CLOCK_INDEX + 5, NOW, NOW + SECOND), MAX_CLOCK_INDEX + 5 + BLIND_GAP);
    }
}
