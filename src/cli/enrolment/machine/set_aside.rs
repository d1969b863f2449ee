//! Makes room for a new server by moving a former one's data into a subdirectory. Nothing is deleted.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use crate::base::suggest::shell_path;
use crate::cli::Failure;
use crate::cli::enrolment::unit::Unit;
use crate::console::log_line;
use crate::edge::daemon::recover::holds_data;
use crate::edge::enrolment::store::{AUTHORITIES, CERTIFICATE, KEY, RECORD, read_text, write_text};
use crate::edge::storage::files::{make_private_folder, sync_folder, unusable};
use crate::edge::sys::{clock, service_user};

use super::{Machine, Plan, UNFINISHED};

/// The start of the name of a folder with files that were set aside.
const SET_ASIDE: &str = "set-aside-";
/// The files of a server that has run without holding data. Moving only these is not worth a message.
const SERVER_FILES: [&str; 8] =
    ["cluster-secret", "cluster.json", "format", "keyring", "lock", "raft", "server-id", "snapshots"];

impl Machine {
    /// Whether an earlier run was interrupted while it replaced the data directory, and no server can have run since.
    fn is_unfinished(&self) -> bool {
        self.is_configured()
            && self.enrolment_dir.join(UNFINISHED).exists()
            && !self.enrolment_dir.join(RECORD).exists()
    }

    /// Stops the server and empties its data directory, by setting the contents and the enrolment aside.
    ///
    /// Unless `is_reset`, refuses a directory that has data, and starts the server again.
    pub(in crate::cli::enrolment) fn clear_data(&self, plan: &Plan, is_reset: bool) -> Result<(), Failure> {
        let (data_dir, was_running) = (shell_path(&self.data_dir), self.unit.map_or(Ok(false), Unit::pause)?);
        if service_user::is_in_use(&self.data_dir) {
            return Err(Failure::Other(format!("a server is running on {data_dir}; stop it first")));
        }
        // Opening a directory that is partly moved would add files to it.
        let has_data = self.begun_folder()?.is_some() || self.as_user(|| holds_data(&self.data_dir)).unwrap_or(true);
        let is_busy = |address: &&SocketAddr| TcpListener::bind(address).is_err();
        let refusal = match plan.listen.iter().find(is_busy) {
            _ if has_data && !is_reset && !self.is_unfinished() => {
                format!("{data_dir} has a server's data, which is never overwritten; --reset sets it aside")
            }
            Some(busy) => {
                let sockets = self.unit.map(Unit::sockets).filter(|sockets| !sockets.is_empty());
                let remedy = sockets.map_or("stop the program that does".to_owned(), |sockets| {
                    format!("run \"systemctl disable --now {}\"", sockets.join(" "))
                });
                format!("this server cannot listen on {busy}; {remedy}, or choose another port with --advertise")
            }
            None => {
                self.unit.iter().for_each(|unit| unit.forget_pause());
                return self.set_aside(has_data);
            }
        };
        self.resume(was_running)?;
        Err(Failure::Other(refusal))
    }

    /// Returns the name of the folder into which an interrupted run was moving the data.
    fn begun_folder(&self) -> Result<Option<String>, Failure> {
        let name = self.as_user(|| read_text(&self.enrolment_dir.join(UNFINISHED)))?;
        Ok(name.filter(|name| name.starts_with(SET_ASIDE) && !name.contains('/')))
    }

    fn set_aside(&self, has_data: bool) -> Result<(), Failure> {
        let marker = self.enrolment_dir.join(UNFINISHED);
        let new_name = || format!("{SET_ASIDE}{}-{}", clock::wall().basic_utc(), std::process::id());
        // An interrupted move goes on into the same folder, since its parts are of no use apart.
        let name = self.begun_folder()?.unwrap_or_else(new_name);
        let aside = self.data_dir.join(&name);
        let has_own_files = self.as_user(|| {
            let failed = |path: &Path, error| unusable("setting aside", path, &error);
            write_text(&marker, &name)?;
            let stays = |name: &str| name.starts_with(SET_ASIDE) || ["lost+found", "backups"].contains(&name);
            let entries = fs::read_dir(&self.data_dir).and_then(Iterator::collect::<Result<Vec<_>, _>>);
            let mut entries = entries.map_err(|error| failed(&self.data_dir, error))?;
            entries.retain(|entry| {
                !stays(&entry.file_name().to_string_lossy()) && !self.enrolment_dir.starts_with(entry.path())
            });
            let record = self.enrolment_dir.join(RECORD);
            if entries.is_empty() && !record.exists() {
                return Ok(false);
            }
            let is_servers = |entry: &fs::DirEntry| SERVER_FILES.iter().any(|name| entry.file_name() == *name);
            let has_own_files = !entries.iter().all(is_servers);
            make_private_folder(&aside).map_err(|error| failed(&aside, error))?;
            for entry in entries {
                // A server that started after an interruption may have made the file anew.
                let new = aside.join(entry.file_name());
                let new = if new.exists() { new.with_extension(format!("later-{}", std::process::id())) } else { new };
                fs::rename(entry.path(), new).map_err(|error| failed(&entry.path(), error))?;
            }
            for name in [KEY, CERTIFICATE, AUTHORITIES, RECORD] {
                read_text(&self.enrolment_dir.join(name))?
                    .map_or(Ok(()), |text| write_text(&aside.join(name), &text))?;
            }
            sync_folder(&self.data_dir).map(|()| has_own_files)
        })?;
        self.as_user(|| write_text(&marker, ""))?;
        if has_data || has_own_files {
            log_line(&format!("the former data is in {}; delete it once it is not needed", shell_path(&aside)));
        }
        Ok(())
    }

    /// Returns the folders with data that was set aside.
    pub(in crate::cli::enrolment) fn set_aside_folders(&self) -> Result<Vec<PathBuf>, Failure> {
        self.as_user(|| {
            let entries = fs::read_dir(&self.data_dir).and_then(Iterator::collect::<Result<Vec<_>, _>>);
            let entries = entries.map_err(|error| unusable("reading", &self.data_dir, &error))?;
            let is_aside = |entry: &&fs::DirEntry| entry.file_name().to_string_lossy().starts_with(SET_ASIDE);
            Ok(entries.iter().filter(is_aside).map(fs::DirEntry::path).collect())
        })
    }
}
