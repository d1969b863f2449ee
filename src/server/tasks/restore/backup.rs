//! The backup that the leader takes before a restore, so that the restore can be taken back.

use std::time::Duration;

use crate::api::operator::snapshot::RESTORE_FAILED;
use crate::server::tasks::backups::BackupContents;
use crate::state::State;

/// Time that the backup of an empty state may take. A file system that hangs must not block all restores.
const TIME_MIN: Duration = Duration::from_secs(60);

/// A request to save the present state in the backup folder.
#[derive(Clone, Debug)]
pub struct RestoreBackup {
    /// The restore that waits for it.
    pub id: u64,
    pub(crate) contents: BackupContents,
}

/// Returns the time limit for the backup of `state`, which allows a second for each MiB.
pub(in crate::server) fn time_limit(state: &State) -> Duration {
    TIME_MIN + Duration::from_secs(state.bytes_about() >> 20)
}

/// Returns the error of a restore whose backup has failed at this leader.
pub(super) fn refusal(leader: &str, why: &str) -> (u16, String) {
    let text = format!(
        "{RESTORE_FAILED}the leader, {leader}, cannot save the present state first: {why}. Nothing was changed; \
         --no-backup, or ?no_backup=true over HTTP, restores without a way back"
    );
    (409, text)
}
