//! The machine profile: the credential with the permissions that a join token has granted to an agent's machine.
//!
//! Its directory has the profile, which root and [`GROUP`] may read, and a [`Binding`], which every user may read.
//!
//! **Invariant:** the agent's user can rewrite the agent's files, so the profile takes nothing but addresses from
//! them, and its token is never sent to the agent.

pub(in crate::cli) mod choice;
pub(super) mod renewal;

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::base::suggest::shell_path;
use crate::cli::Failure;
use crate::cli::args::AccessArgs;
use crate::cli::private_file::access;
use crate::edge::enrolment::store::read_text;
use crate::edge::node::identity::Fingerprint;
use crate::edge::storage::files::{make_private_folder, sync_folder, unusable};
use crate::edge::sys::service_user::{GROUPS, id_of};

use super::machine::remove;
use super::profile::{Profile, Source};

/// The group whose members use the profile of the package's agent.
pub(in crate::cli) const GROUP: &str = "holdfast-access";
/// The remedy for a machine profile that no longer works.
pub(super) const JOIN_AGAIN: &str =
    "this machine must join again: run \"holdfast join\" with a token from \"holdfast join-token --agent --policy\"";
const PACKAGED: &str = "/var/lib/holdfast-access";
const BELOW_DIR: &str = "access";
const PROFILE: &str = "profile.json";
const BINDING: &str = "machine.json";
/// The format of that file.
pub(super) const BINDING_FORMAT: u32 = 1;
/// The link beside a user's own profile that leads to the directory below `--dir`.
const LINK: &str = "machine";

/// The agent and the machine to which a directory belongs. It has no secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cli) struct Binding {
    pub(super) format: u32,
    /// ID of the agent's enrolment.
    pub(super) agent: String,
    /// The directory of that enrolment, whose list of servers the agent keeps current.
    pub(in crate::cli) enrolment_dir: PathBuf,
    /// The agent's Consul port.
    pub(in crate::cli) consul: Option<SocketAddr>,
    /// ID of the join token that has granted the profile; empty if none has.
    pub(super) join_token: String,
    pub(super) machine: Fingerprint,
}

impl Binding {
    /// Returns the binding of a profile's file, if that is a machine profile.
    pub(super) fn of_profile(file: &Path) -> Option<Binding> {
        let file = file.canonicalize().ok().filter(|file| file.ends_with(PROFILE))?;
        AccessDir(file.parent()?.to_owned()).binding()
    }

    /// Whether the files were made on another machine, as those of a cloned image are.
    pub(in crate::cli) fn is_copy(&self) -> bool {
        Fingerprint::of_this_machine().difference(&self.machine).is_some()
    }
}

/// The directory of a machine profile, which need not exist.
pub(in crate::cli) struct AccessDir(PathBuf);

impl AccessDir {
    /// Returns the directory of the agent that was set up in `dir`, or else that of the package's.
    pub(in crate::cli) fn of(dir: Option<&Path>) -> AccessDir {
        AccessDir(dir.map_or_else(|| PACKAGED.into(), |dir| dir.join(BELOW_DIR)))
    }

    /// Returns the directory for the caller's commands: that of the caller's own agent, or else the package's.
    pub(in crate::cli) fn of_caller() -> AccessDir {
        let own = link().and_then(|link| link.canonicalize().ok()).map(AccessDir);
        own.filter(AccessDir::has_profile).unwrap_or_else(|| AccessDir::of(None))
    }

    pub(in crate::cli) fn is_packaged(&self) -> bool {
        self.0 == Path::new(PACKAGED)
    }

    pub(in crate::cli) fn profile_file(&self) -> PathBuf {
        self.0.join(PROFILE)
    }

    /// Returns the file for the secrets that are being enrolled, which only the directory's owner may read.
    pub(super) fn pending_file(&self) -> PathBuf {
        self.0.join("pending.json")
    }

    pub(in crate::cli) fn has_profile(&self) -> bool {
        self.profile_file().exists()
    }

    /// Whether there is a profile that the caller may not read.
    fn is_closed(&self) -> bool {
        self.has_profile()
            && File::open(self.profile_file()).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    }

    /// Returns the binding; `None` if it is missing, damaged or of an unknown format.
    pub(in crate::cli) fn binding(&self) -> Option<Binding> {
        self.checked_binding().ok().flatten()
    }

    /// Like [`AccessDir::binding`], but fails if a later version has written the binding, so that its profile is not
    /// taken for that of another machine.
    pub(super) fn checked_binding(&self) -> Result<Option<Binding>, Failure> {
        let file = self.0.join(BINDING);
        let binding = read_text(&file).ok().flatten().and_then(|text| text.parse::<serde_json::Value>().ok());
        match binding.as_ref().and_then(|binding| binding.get("format")?.as_u64()) {
            Some(format) if format > BINDING_FORMAT.into() => Err(Failure::Other(format!(
                "{} has format {format}, which is from a newer version; upgrade holdfast, or run \"holdfast join --reset\" \
                 with a token from \"holdfast join-token --agent --policy\"",
                shell_path(&file)
            ))),
            Some(format) if format == u64::from(BINDING_FORMAT) => {
                Ok(binding.and_then(|it| serde_json::from_value(it).ok()))
            }
            _ => Ok(None),
        }
    }

    /// Stores the binding, and creates the directory if it is missing.
    pub(super) fn bind(&self, binding: &Binding) -> Result<(), Failure> {
        if !self.0.exists() {
            let mode = fs::Permissions::from_mode(if self.is_packaged() { 0o755 } else { 0o700 });
            let made = make_private_folder(&self.0).and_then(|()| fs::set_permissions(&self.0, mode));
            made.map_err(|error| Failure::Other(unusable("making the directory", &self.0, &error)))?;
        }
        if self.binding().as_ref() == Some(binding) {
            return Ok(());
        }
        let text = serde_json::to_string_pretty(binding).map_err(|error| Failure::Other(error.to_string()))?;
        self.write(BINDING, &AccessArgs { mode: Some(0o644), ..AccessArgs::default() }, &(text + "\n"))
    }

    /// Stores a profile with a new key, for the readers that a machine profile has by default.
    pub(super) fn store(&self, profile: &Profile) -> Result<(), Failure> {
        let group = id_of(GROUPS, GROUP).filter(|_| self.is_packaged());
        let (mode, owner) = (if group.is_some() { 0o640 } else { 0o600 }, rustix::process::geteuid().as_raw());
        self.write(PROFILE, &AccessArgs { mode: Some(mode), owner: Some(owner), group }, &profile.to_text()?)
    }

    fn write(&self, name: &str, readers: &AccessArgs, text: &str) -> Result<(), Failure> {
        access::write(&self.0.join(name), readers, text.as_bytes())?;
        sync_folder(&self.0).map_err(Failure::Other)
    }

    /// Removes the secrets. Returns whether there was a profile.
    pub(super) fn clear(&self) -> Result<bool, Failure> {
        let had_profile = self.has_profile();
        remove(&self.profile_file()).and_then(|()| remove(&self.pending_file())).map_err(Failure::Other)?;
        Ok(had_profile)
    }

    /// Lets the caller's commands find a directory below `--dir`, unless they have another. Returns whether they do.
    pub(super) fn offer_to_caller(&self) -> bool {
        let is_free = |link: &PathBuf| !self.is_packaged() && !link.join(PROFILE).exists();
        if let Some(link) = link().filter(is_free) {
            // The result is examined below.
            let _ = link.parent().filter(|folder| !folder.exists()).map(make_private_folder);
            let _ = link.is_symlink().then(|| fs::remove_file(&link));
            let _ = symlink(&self.0, &link);
        }
        self.is_packaged() || self.0.canonicalize().is_ok_and(|own| own == AccessDir::of_caller().0)
    }
}

/// Returns the place of the caller's [`LINK`]. A caller whose environment names a profile has none.
fn link() -> Option<PathBuf> {
    super::profile::file().filter(|_| Source::of_variable().is_none()).map(|file| file.with_file_name(LINK))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binding_of_format_1_is_read_and_one_of_a_later_format_is_not() {
        let text = include_str!("../../../../tests/released/enrolment/machine.json");
        let folder = tempfile::tempdir().unwrap();
        let read = |text: &str| {
            fs::write(folder.path().join(BINDING), text).unwrap();
            AccessDir(folder.path().to_owned()).binding()
        };
        assert_eq!(serde_json::to_string_pretty(&read(text).unwrap()).unwrap(), text.trim_end());
        assert!(read(&text.replace(r#""format": 1"#, r#""format": 2"#)).is_none());
    }
}
