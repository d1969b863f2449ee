//! Finds the user that runs the server and checks that user's file permissions, so that `-t` and `holdfast doctor`, run
//! as root, report what the server would encounter.
//!
//! Only owner, group and mode are considered; a directory with an ACL counts as searchable. Changes nothing.

use std::fs::{self, Metadata};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::base::secret;
use crate::base::suggest::{shell_path, shell_word};
use crate::config::Config;

use crate::edge::tls::validate::Fault;

use super::service_file;

/// The names of the packaged units (`systemd.unit(5)`).
const UNIT: &str = "holdfastd.service";
const RELAY_UNIT: &str = "holdfast-relay.service";
/// Directories of systemd units, in order of precedence.
const UNIT_FOLDERS: [&str; 4] =
    ["/etc/systemd/system", "/run/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];

/// The tables of users and of groups (`passwd(5)`, `group(5)`).
pub(crate) const USERS: &str = "/etc/passwd";
pub(crate) const GROUPS: &str = "/etc/group";
/// The extended attribute that holds a file's ACL (`acl(5)`).
pub(crate) const ACL_ATTRIBUTE: &str = "system.posix_acl_access";

/// Number of bytes that are read of a lock file, which has a process ID.
const LOCK_BYTES_MAX: u64 = 32;

/// Mode bits for reading, writing and searching, in the position for "others".
const READ: u32 = 0o4;
const WRITE: u32 = 0o2;
const ENTER: u32 = 0o1;

/// The user that the server runs as.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServiceUser {
    /// The user's name, or the UID if it has none.
    pub name: String,
    /// The user ID.
    pub uid: u32,
    /// The user's group IDs, primary group first.
    pub gids: Vec<u32>,
}

impl ServiceUser {
    /// Returns the user of the running server, else that of the unit that starts it with this configuration, else the
    /// owner of the data directory. Returns `None` if none of these exists.
    pub(crate) fn find(config_file: Option<&Path>, data_dir: Option<&Path>) -> Option<ServiceUser> {
        let folders = UNIT_FOLDERS.map(PathBuf::from);
        let named = || config_file.and_then(|file| unit_user(&folders, file)).and_then(|name| by_name(&name));
        let owner = || data_dir.and_then(|dir| fs::metadata(dir).ok()).map(|meta| of_owner(&meta));
        data_dir.and_then(running).or_else(named).or_else(owner)
    }

    /// Whether the user may read `file` and search all directories above it. Paths that cannot be inspected count as
    /// readable.
    pub(crate) fn may_read(&self, file: &Path) -> bool {
        self.may_at(file, READ) && self.closed_folder(file).is_none()
    }

    /// Returns a directory above `file` that the user may not search.
    fn closed_folder(&self, file: &Path) -> Option<PathBuf> {
        let whole = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
        whole.ancestors().skip(1).find(|folder| !self.may_at(folder, ENTER)).map(Path::to_owned)
    }

    fn may_at(&self, path: &Path, bits: u32) -> bool {
        fs::metadata(path).map_or(true, |meta| self.may(&meta, bits)) || has_acl(path)
    }

    /// Whether the user may read and write a file, or read, write and search a directory.
    pub(crate) fn may_use(&self, meta: &Metadata) -> bool {
        self.may(meta, if meta.is_dir() { READ | WRITE | ENTER } else { READ | WRITE })
    }

    fn may(&self, meta: &Metadata, bits: u32) -> bool {
        let shift = match () {
            () if self.uid == 0 => return true,
            () if meta.uid() == self.uid => 6,
            () if self.gids.contains(&meta.gid()) => 3,
            () => 0,
        };
        meta.mode() >> shift & bits == bits
    }

    /// Returns a fault for each configured file that the user may not read.
    pub(crate) fn cannot_read(&self, config: &Config) -> Vec<Fault> {
        let tls = &config.tls;
        let named = [
            ("tls.ca_file", &tls.ca_file),
            ("tls.cert_file", &tls.cert_file),
            ("tls.key_file", &tls.key_file),
            ("tls.crl_file", &tls.crl_file),
            ("relay.cert_file", &tls.relay_cert_file),
            ("relay.key_file", &tls.relay_key_file),
        ];
        let used = named.iter().filter(|_| tls.rpc || tls.http || tls.dials);
        let secrets = [
            ("cluster.secret_file", &config.secret_file),
            ("cluster.wrapping_key_file", &config.wrapping_key_file),
            ("dns.token_file", &config.dns_token_file),
            ("consul.token_file", &config.consul_token_file),
            ("consul.cert_file", &config.consul_tls.cert_file),
            ("consul.key_file", &config.consul_tls.key_file),
            ("consul.client_ca_file", &config.consul_tls.client_ca_file),
        ];
        // A server runs without these files, and takes them once they appear.
        let public = [("tls.http_cert_file", &tls.https.cert_file), ("tls.http_key_file", &tls.https.key_file)];
        let public = public.iter().filter(|(_, file)| file.as_deref().is_some_and(Path::exists));
        let files = used.chain(public).chain(&secrets).filter_map(|(key, file)| Some((*key, file.as_deref()?)));
        let token = config.relay.iter().filter_map(|relay| Some(("relay.token_file", relay.token_file.as_deref()?)));
        let token = token.chain(config.node.files().into_iter().filter(|_| config.node.enabled));
        files.chain(token).filter(|(_, file)| !self.may_read(file)).map(|(key, file)| self.refused(key, file)).collect()
    }

    fn refused(&self, key: &'static str, file: &Path) -> Fault {
        let (name, user, path) = (&self.name, shell_word(&self.name), shell_path(file));
        let has_own_group = self.gids.first().is_some_and(|gid| named(GROUPS, *gid) == *name);
        let remedy = match (self.closed_folder(file), fs::metadata(file)) {
            (Some(folder), _) => format!("move it out of {}, which {name} may not enter", secret::path(&folder)),
            (None, Ok(meta)) if !meta.is_file() => "name a regular file".to_owned(),
            // No other group may lose or gain access.
            (None, Ok(meta)) if has_own_group && (meta.gid() == 0 || meta.mode() & 0o070 == 0) => {
                format!("chgrp {user} {path} && chmod g=r {path}")
            }
            (None, _) => format!("setfacl -m u:{user}:r {path}"),
        };
        Fault::new(key, file, format!("the user {name}, who runs the server, may not read it"), remedy)
    }
}

/// Whether a file has an ACL.
pub(crate) fn has_acl(path: &Path) -> bool {
    rustix::fs::getxattr(path, ACL_ATTRIBUTE, &mut [0_u8; 0]).is_ok()
}

/// Returns the number of a name in [`USERS`] or [`GROUPS`].
pub(crate) fn id_of(table: &str, name: &str) -> Option<u32> {
    let text = fs::read_to_string(table).ok()?;
    text.lines().find(|line| line.split(':').next() == Some(name))?.split(':').nth(2)?.parse().ok()
}

/// Returns the user whose private group this is: it has that user's name, and no other member.
pub(crate) fn sole_member(gid: u32) -> Option<u32> {
    let (users, groups, gid) = (fs::read_to_string(USERS).ok()?, fs::read_to_string(GROUPS).ok()?, gid.to_string());
    let group = groups.lines().find(|line| line.split(':').nth(2) == Some(&gid))?;
    let name = group.split(':').next()?;
    let by_default = users.lines().filter(|line| line.split(':').nth(3) == Some(&gid));
    let added = group.split(':').nth(3)?.split(',').filter(|member| !member.is_empty());
    let mut members = by_default.filter_map(|line| line.split(':').next()).chain(added);
    id_of(USERS, name).filter(|_| members.all(|member| member == name))
}

/// Whether a server uses this data folder now, as far as its processes can be seen.
pub(crate) fn is_in_use(data_dir: &Path) -> bool {
    running(data_dir).is_some()
}

/// Returns the ID of the server's process that holds a data directory's lock.
pub(crate) fn running_pid(data_dir: &Path) -> Option<u32> {
    let mut text = String::new();
    service_file::open_regular(&data_dir.join("lock")).ok()?.take(LOCK_BYTES_MAX).read_to_string(&mut text).ok()?;
    let pid: u32 = text.trim().parse().ok()?;
    // The file stays when a server ends, and the number may be another program's by now.
    (fs::read_to_string(format!("/proc/{pid}/comm")).ok()?.trim() == "holdfastd").then_some(pid)
}

/// Returns the user of the process that holds a data directory's lock.
fn running(data_dir: &Path) -> Option<ServiceUser> {
    let status = fs::read_to_string(format!("/proc/{}/status", running_pid(data_dir)?)).ok()?;
    let numbers = |key: &str| -> Vec<u32> {
        let line = status.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default();
        line.split_whitespace().filter_map(|number| number.parse().ok()).collect()
    };
    // Real, effective, saved, of the file system.
    let uid = *numbers("Uid:").get(1)?;
    let gids = numbers("Gid:").into_iter().skip(1).take(1).chain(numbers("Groups:")).collect();
    Some(ServiceUser { name: named(USERS, uid), uid, gids })
}

/// Returns the owner of a file.
pub(super) fn of_owner(meta: &Metadata) -> ServiceUser {
    let name = named(USERS, meta.uid());
    by_name(&name).unwrap_or(ServiceUser { name, uid: meta.uid(), gids: vec![meta.gid()] })
}

/// A user of `/etc/passwd`, with its groups (`passwd(5)`, `group(5)`).
pub(crate) fn by_name(name: &str) -> Option<ServiceUser> {
    let users = fs::read_to_string(USERS).ok()?;
    let fields = users.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let user = fields.into_iter().find(|user| user.first() == Some(&name) || user.get(2) == Some(&name))?;
    let (uid, gid) = (user.get(2)?.parse().ok()?, user.get(3)?.parse().ok()?);
    let groups = fs::read_to_string(GROUPS).unwrap_or_default();
    let of_it = groups.lines().filter_map(|line| {
        let group: Vec<&str> = line.split(':').collect();
        let is_member = group.get(3)?.split(',').any(|member| Some(&member) == user.first());
        is_member.then(|| group.get(2)?.parse().ok()).flatten()
    });
    Some(ServiceUser { name: (*user.first()?).to_owned(), uid, gids: std::iter::once(gid).chain(of_it).collect() })
}

/// Returns the home directory of a user of `/etc/passwd`.
pub(crate) fn home_of(name: &str) -> Option<String> {
    let users = fs::read_to_string(USERS).ok()?;
    let home = users.lines().find(|line| line.split(':').next() == Some(name))?.split(':').nth(5)?;
    (!home.is_empty()).then(|| home.to_owned())
}

/// The name of a user or a group, or its number.
pub(crate) fn named(table: &str, id: u32) -> String {
    let (text, id) = (fs::read_to_string(table).unwrap_or_default(), id.to_string());
    let line = text.lines().find(|line| line.split(':').nth(2) == Some(&id));
    line.and_then(|line| line.split(':').next()).map_or(id.clone(), str::to_owned)
}

/// Returns `User=` of the packaged unit and its drop-ins, if one starts the daemon with this configuration file.
fn unit_user(folders: &[PathBuf], config_file: &Path) -> Option<String> {
    [UNIT, RELAY_UNIT].into_iter().find_map(|name| user_of_unit(name, folders, config_file))
}

fn user_of_unit(name: &str, folders: &[PathBuf], config_file: &Path) -> Option<String> {
    let unit = folders.iter().find_map(|folder| fs::read_to_string(folder.join(name)).ok())?;
    let mut added: Vec<PathBuf> = folders
        .iter()
        .rev()
        .filter_map(|folder| fs::read_dir(folder.join(format!("{name}.d"))).ok())
        .flat_map(|entries| entries.filter_map(|entry| Some(entry.ok()?.path())))
        .filter(|path| path.extension().is_some_and(|end| end == "conf"))
        .collect();
    added.sort_by_key(|path| path.file_name().map(ToOwned::to_owned));
    let texts = std::iter::once(unit).chain(added.iter().filter_map(|path| fs::read_to_string(path).ok()));
    let lines: Vec<String> = texts.flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>()).collect();
    let last = |key: &str| lines.iter().rev().find_map(|line| line.trim().strip_prefix(key)).map(str::trim);
    let whole = std::path::absolute(config_file).ok()?;
    let starts = last("ExecStart=")?.split_whitespace().any(|word| Path::new(word) == whole);
    // Without the line it is root.
    starts.then(|| last("User=").filter(|user| !user.is_empty()).unwrap_or("root").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn the_unit_names_its_user_for_its_own_configuration() {
        let parent = tempfile::tempdir().unwrap();
        let [etc, lib] = ["etc", "lib"].map(|name| parent.path().join(name));
        let folders = [etc.clone(), lib.clone()];
        let file = Path::new("/etc/holdfast/holdfastd.toml");
        assert_eq!(unit_user(&folders, file), None);
        fs::create_dir_all(&lib).unwrap();
        let exec = "ExecStart=/usr/sbin/holdfastd -c /etc/holdfast/holdfastd.toml\n";
        fs::write(lib.join(UNIT), format!("[Service]\n{exec}")).unwrap();
        assert_eq!(unit_user(&folders, file).as_deref(), Some("root"));
        fs::write(lib.join(UNIT), format!("[Service]\n{exec}User=holdfast\n")).unwrap();
        assert_eq!(unit_user(&folders, file).as_deref(), Some("holdfast"));
        assert_eq!(unit_user(&folders, Path::new("/srv/other.toml")), None, "another server's");
        let added = etc.join(format!("{UNIT}.d"));
        fs::create_dir_all(&added).unwrap();
        fs::write(added.join("override.conf"), "[Service]\nUser=keeper\n").unwrap();
        assert_eq!(unit_user(&folders, file).as_deref(), Some("keeper"));
    }

    #[test]
    fn file_access_follows_owner_group_and_mode() {
        let parent = tempfile::tempdir().unwrap();
        let (folder, file) = (parent.path().join("inner"), parent.path().join("inner/key"));
        fs::create_dir(&folder).unwrap();
        fs::write(&file, "").unwrap();
        let set = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        set(parent.path(), 0o755);
        let meta = fs::metadata(&file).unwrap();
        let user = |uid, gid| ServiceUser { name: "one".to_owned(), uid, gids: vec![gid] };
        let (stranger, member) = (user(54_321, 54_321), user(54_321, meta.gid()));
        for (mode, of_folder, by_stranger, by_member) in [
            (0o600, 0o755, false, false),
            (0o640, 0o755, false, true),
            (0o644, 0o755, true, true),
            (0o644, 0o700, false, false),
            (0o640, 0o750, false, true),
        ] {
            set(&file, mode);
            set(&folder, of_folder);
            assert_eq!((stranger.may_read(&file), member.may_read(&file)), (by_stranger, by_member), "{mode:o}");
        }
        assert!(user(0, 0).may_read(&file));
        set(&file, 0o660);
        assert!(member.may_use(&fs::metadata(&file).unwrap()) && !stranger.may_use(&fs::metadata(&file).unwrap()));
    }
}
