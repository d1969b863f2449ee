//! Saves the state that a restore is about to replace. These files are written like scheduled backups, but have their own
//! name and their own limit.

use std::thread;

use log::warn;

use crate::edge::database::TABLES_ID;
use crate::edge::sys::panics::{catch_panic, lock};
use crate::edge::workers::inbox::{InboxMessage, InboxSender};
use crate::server::tasks::backups::BackupOwner;
use crate::server::tasks::restore::backup::RestoreBackup;

use super::{BackupFile, BackupFolder, ONE_SECOND_NANOS};

const PREFIX: &str = "before-restore";
/// Number of the newest files that stay.
const KEEP: usize = 5;
/// Time within which the oldest file stays too, in nanoseconds. It has the state from before a series of attempts.
const SERIES_NANOS: i64 = 24 * 3600 * ONE_SECOND_NANOS;

impl BackupFolder {
    /// Saves a state on a new thread, which sends [`InboxMessage::SavedBeforeRestore`] to the event loop.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(in crate::edge) fn start_before_restore(
        &self,
        backup: RestoreBackup,
        owner: BackupOwner,
        inbox: &InboxSender,
    ) -> Result<(), String> {
        let folder = BackupFolder { prefix: PREFIX, ..self.clone() };
        let (id, inbox, owner) = (backup.id, inbox.clone(), owner.within(&lock(&TABLES_ID)));
        let work = move || {
            let result = catch_panic(|| folder.save_before_restore(backup, &owner))
                .unwrap_or_else(|panic| Err(format!("{}: {panic}", folder.path.display())));
            inbox.tell(InboxMessage::SavedBeforeRestore { id, result });
        };
        let started = thread::Builder::new().name("backup".to_owned()).spawn(work);
        started.map(drop).map_err(|error| format!("starting the thread for backups: {error}"))
    }

    /// Writes and verifies the file, removes the surplus ones, and returns the file's absolute path.
    fn save_before_restore(&self, backup: RestoreBackup, owner: &BackupOwner) -> Result<String, String> {
        let (at, (state, meta)) = (backup.contents.at, backup.contents.finish());
        let mut troubles = Vec::new();
        self.make()?;
        let found = self.list(owner, at, &mut troubles)?;
        let (file, _) = self.take(&found, &state, (owner.mark(meta), owner.tag()), at, false)?;
        surplus(&found.all, &file).for_each(|old| self.remove(&old.name, &mut troubles));
        troubles.iter().for_each(|trouble| warn!(target: "holdfast::server", "backups: error={trouble:?}"));
        let path = self.path.join(&file.name);
        Ok(std::path::absolute(&path).unwrap_or(path).display().to_string())
    }
}

/// Returns those of the `earlier` files, which are listed newest first, that the `new` one displaces.
fn surplus<'a>(earlier: &'a [BackupFile], new: &BackupFile) -> impl Iterator<Item = &'a BackupFile> {
    let is_recent = |file: &&BackupFile| file.is_past && new.at.unix_nanos() - file.at.unix_nanos() < SERIES_NANOS;
    let first_of_series = earlier.iter().rfind(is_recent);
    earlier.iter().skip(KEEP - 1).filter(move |file| Some(*file) != first_of_series)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::WallTime;

    #[test]
    fn the_newest_files_and_the_first_of_the_day_stay() {
        let aged = |hours: i64| {
            let at = WallTime::from_unix_nanos((1000 - hours) * 3600 * ONE_SECOND_NANOS);
            BackupFile { is_past: true, at, name: hours.to_string(), index: 0, is_extra: false }
        };
        for (hours, removed) in
            [([1, 2, 3, 4, 5, 6, 30], vec!["5", "30"]), ([25, 26, 27, 28, 29, 30, 31], vec!["29", "30", "31"])]
        {
            let (earlier, new) = (hours.map(aged), aged(0));
            assert_eq!(surplus(&earlier, &new).map(|file| &*file.name).collect::<Vec<_>>(), removed);
        }
    }
}
