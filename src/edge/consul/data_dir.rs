//! Reads what programs have registered from the data directory of a Consul agent. Changes nothing.
//!
//! Consul 1.7.3 to 1.22 keeps one JSON file for each service in `services`, for each check in `checks`, and for the last
//! result of each TTL check in `checks/state`. No message repeats a file's contents, which have tokens.
//!
//! Consul's user owns the directory, and must not lead root to another file or to a pipe. Everything below it is
//! therefore opened relative to its folder's descriptor, without following a link, and is examined only once it is open.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, Mode, OFlags, open, openat};
use rustix::io::Errno;
use serde::Deserialize;
use serde_json::Value;

use super::settings::{LocalTokens, is_storable};
use crate::agent::changes::{Handover, HandoverLoss, TtlResult};
use crate::api::http::{StoredCheck, stored_check, stored_service};
use crate::edge::storage::files::unusable;
use crate::wire::body::registration::Registration;

const FILE_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of files in one folder, which is far more than a node can have services or checks.
const FILES_MAX: usize = 16_384;
/// A file that every Consul agent keeps open while it runs.
const OPEN_FILE: &str = "serf/local.snapshot";
const TOKENS_FILE: &str = "acl-tokens.json";

/// The contents of the directory.
#[derive(Default)]
pub(crate) struct ConsulData {
    pub(crate) handover: Handover,
    /// The tokens that were set through the API.
    pub(crate) tokens: LocalTokens,
    /// Each thing that is left out.
    pub(crate) losses: Vec<HandoverLoss>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CheckState {
    #[serde(rename = "CheckID")]
    id: String,
    status: String,
    output: String,
    /// In seconds since the Unix epoch.
    expires: i64,
}

/// Returns the ID of a process that runs Consul's agent on this directory, if the caller may see one.
pub(crate) fn user_of(dir: &Path) -> Option<u32> {
    let file = fs::canonicalize(dir.join(OPEN_FILE)).ok()?;
    let pids = fs::read_dir("/proc").ok()?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.into_iter().find(|pid: &u32| {
        let open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        open.filter_map(|entry| fs::read_link(entry.path()).ok()).any(|target| target == file)
    })
}

/// Returns the tokens that were set through the API.
///
/// # Errors
/// Their file cannot be read, or is damaged.
pub(crate) fn stored_tokens(dir: &Path) -> Result<LocalTokens, String> {
    let Some(bytes) = Folder::open(dir)?.read(TOKENS_FILE)? else { return Ok(LocalTokens::default()) };
    let tokens = serde_json::from_slice(&bytes).ok();
    let tokens = tokens.filter(|it: &LocalTokens| is_storable(&it.default) && is_storable(&it.dns));
    let path = dir.join(TOKENS_FILE);
    tokens.ok_or_else(|| format!("{} is damaged; remove it, and write its tokens in Consul's files", path.display()))
}

impl ConsulData {
    /// Reads the directory. `has_tokens` says whether Consul would load the tokens that were set through its API.
    ///
    /// # Errors
    /// A file cannot be read, a folder is a link, or the file of the tokens is damaged. Another damaged file is only a
    /// loss.
    pub(crate) fn read(dir: &Path, has_tokens: bool) -> Result<ConsulData, String> {
        let (mut data, top) = (ConsulData::default(), Folder::open(dir)?);
        let (services, checks) = (top.folder("services")?, top.folder("checks")?);
        let states = checks.as_ref().map(|checks| checks.folder("state")).transpose()?.flatten();
        let (mut by_id, mut lost) = (BTreeMap::new(), Vec::new());
        for file in data.files(services)? {
            let id = file["Service"]["ID"].as_str().unwrap_or_default();
            match stored_service(&file) {
                Ok(service) => _ = by_id.insert(service.id.clone(), service),
                Err(why) => {
                    let text = format!("the registered service {id:?} is lost: {why}");
                    data.losses.push(HandoverLoss { instance: id.to_owned(), is_whole: true, text });
                    lost.push(id.to_owned());
                }
            }
        }
        let mut additions = Vec::new();
        for file in data.files(checks)? {
            let [id, owner] = ["CheckID", "ServiceID"].map(|name| file["Check"][name].as_str().unwrap_or_default());
            let token = file["Token"].as_str().unwrap_or_default().to_owned();
            let mut addition = Registration { id: owner.to_owned(), token, ..Registration::default() };
            let entry = by_id.get_mut(owner).unwrap_or(&mut addition);
            match stored_check(&file) {
                _ if lost.iter().any(|lost| lost == owner) => continue,
                Ok(StoredCheck::Maintenance(reason)) => entry.maintenance = Some(reason),
                Ok(StoredCheck::Check(check)) => entry.checks.push(*check),
                Err(why) => {
                    let whose = if owner.is_empty() { "the node".to_owned() } else { format!("the service {owner:?}") };
                    let text =
                        format!("the registered check {id:?} is lost, and {whose} gets traffic without it: {why}");
                    data.losses.push(HandoverLoss { instance: owner.to_owned(), is_whole: false, text });
                }
            }
            if addition.maintenance.is_some() || !addition.checks.is_empty() {
                additions.push(addition);
            }
        }
        by_id.values_mut().for_each(|service| service.checks.sort_by(|one, other| one.id.cmp(&other.id)));
        data.handover.services = by_id.into_values().chain(additions).collect();
        let states = data.files(states)?.into_iter().filter_map(|it| CheckState::deserialize(it).ok());
        let result = |CheckState { id, status, output, expires }| TtlResult { id, status, output, expires };
        data.handover.ttls = states.map(result).collect();
        if has_tokens {
            data.tokens = stored_tokens(dir)?;
        }
        Ok(data)
    }

    /// Returns the JSON of each file in a folder, which need not exist.
    fn files(&mut self, folder: Option<Folder>) -> Result<Vec<Value>, String> {
        let Some(folder) = folder else { return Ok(Vec::new()) };
        let (names, path) = (folder.names().map_err(|error| unusable("listing", &folder.path, &error))?, &folder.path);
        if names.len() > FILES_MAX {
            return Err(format!("{} has over {FILES_MAX} files; deregister what is no longer used", path.display()));
        }
        let mut all = Vec::new();
        for name in names {
            match folder.read(&name)?.and_then(|bytes| serde_json::from_slice(&bytes).ok()) {
                Some(value @ Value::Object(_)) => all.push(value),
                _ => {
                    let text = format!("{} is damaged, so its contents are lost", path.join(name).display());
                    self.losses.push(HandoverLoss { text, ..HandoverLoss::default() });
                }
            }
        }
        Ok(all)
    }
}

/// An open folder. Its path serves only for messages.
struct Folder {
    fd: OwnedFd,
    path: PathBuf,
}

impl Folder {
    fn open(path: &Path) -> Result<Folder, String> {
        let fd = open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        Ok(Folder { fd: fd.map_err(|error| unusable("opening", path, &error.into()))?, path: path.to_owned() })
    }

    fn entry(&self, name: &str, flags: OFlags) -> Result<OwnedFd, Errno> {
        let safely = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        openat(&self.fd, name, safely | flags, Mode::empty())
    }

    /// Returns a folder in this one, if it exists.
    fn folder(&self, name: &str) -> Result<Option<Folder>, String> {
        let path = self.path.join(name);
        match self.entry(name, OFlags::DIRECTORY) {
            Ok(fd) => Ok(Some(Folder { fd, path })),
            Err(Errno::NOENT) => Ok(None),
            Err(Errno::LOOP | Errno::NOTDIR) => {
                Err(format!("{} is no directory, and links are not followed; put the directory there", path.display()))
            }
            Err(error) => Err(unusable("opening", &path, &error.into())),
        }
    }

    /// Returns the sorted names of Consul's files, and stops at the first above [`FILES_MAX`].
    fn names(&self) -> io::Result<Vec<String>> {
        let all = Dir::read_from(&self.fd)?.map(|entry| entry.map(|it| it.file_name().to_string_lossy().into_owned()));
        // The names are hashes, and that of a file which was never finished has an ending.
        let hashes = all.filter(|name| name.as_ref().map_or(true, |it| it.bytes().all(|it| it.is_ascii_hexdigit())));
        let mut names = hashes.take(FILES_MAX + 1).collect::<Result<Vec<_>, _>>()?;
        names.sort();
        Ok(names)
    }

    /// Returns the start of a file, if it exists. Anything but a regular file counts as empty, and thus as damaged.
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        let (mut bytes, failed) = (Vec::new(), |error| unusable("reading", &self.path.join(name), &error));
        match self.entry(name, OFlags::empty()).map(File::from) {
            Ok(file) if file.metadata().map_err(failed)?.is_file() => {
                file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(failed)?;
            }
            Ok(_) | Err(Errno::LOOP | Errno::NXIO) => {}
            Err(Errno::NOENT) => return Ok(None),
            Err(error) => return Err(failed(error.into())),
        }
        Ok(Some(bytes))
    }
}
