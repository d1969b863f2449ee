//! Reads what programs have registered from the data directory of a Consul agent that has stopped. Changes nothing.
//!
//! Consul 1.7.3 and 1.22 keep one JSON file for each service in `services`, for each check in `checks`, and for the last
//! result of each TTL check in `checks/state`. No message repeats a file's contents, which have tokens.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use serde::Deserialize;
use serde_json::Value;

use super::access::{LocalTokens, is_storable};
use crate::agent::changes::{Handover, TtlResult};
use crate::api::http::{StoredCheck, stored_check, stored_service};
use crate::edge::node::services_dir;
use crate::edge::storage::files::{read_start, unusable};
use crate::wire::body::registration::Registration;

const FILE_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of files in one folder, which is far more than a node can have services or checks.
const FILES_MAX: usize = 16_384;
/// A file that every Consul agent keeps open while it runs.
const OPEN_FILE: &str = "serf/local.snapshot";

/// The contents of the directory.
#[derive(Default)]
pub(crate) struct ConsulData {
    pub(crate) handover: Handover,
    /// The tokens that were set through the API.
    pub(crate) tokens: LocalTokens,
    /// A message for each thing that is left out.
    pub(crate) losses: Vec<String>,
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

impl ConsulData {
    /// Reads the directory. `has_tokens` says whether Consul would load the tokens that were set through its API.
    ///
    /// # Errors
    /// A file cannot be read, or that of the tokens is damaged. Another damaged file is only a loss.
    pub(crate) fn read(dir: &Path, has_tokens: bool) -> Result<ConsulData, String> {
        let mut data = ConsulData::default();
        let (mut by_id, mut lost) = (BTreeMap::new(), Vec::new());
        for file in data.files(&dir.join("services"))? {
            let id = file["Service"]["ID"].as_str().unwrap_or_default();
            match stored_service(&file) {
                Ok(service) => _ = by_id.insert(service.id.clone(), service),
                Err(why) => {
                    data.losses.push(format!("the registered service {id:?} is lost: {why}"));
                    lost.push(id.to_owned());
                }
            }
        }
        let mut additions = Vec::new();
        for file in data.files(&dir.join("checks"))? {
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
                    data.losses.push(format!(
                        "the registered check {id:?} is lost, and {whose} gets traffic without it: {why}"
                    ));
                }
            }
            if addition.maintenance.is_some() || !addition.checks.is_empty() {
                additions.push(addition);
            }
        }
        by_id.values_mut().for_each(|service| service.checks.sort_by(|one, other| one.id.cmp(&other.id)));
        data.handover.services = by_id.into_values().chain(additions).collect();
        let states =
            data.files(&dir.join("checks/state"))?.into_iter().filter_map(|it| CheckState::deserialize(it).ok());
        let result = |CheckState { id, status, output, expires }| TtlResult { id, status, output, expires };
        data.handover.ttls = states.map(result).collect();
        let path = dir.join("acl-tokens.json");
        if has_tokens && let Some(bytes) = read_file(&path)? {
            let tokens = serde_json::from_slice(&bytes).ok();
            let tokens = tokens.filter(|it: &LocalTokens| is_storable(&it.default) && is_storable(&it.dns));
            let damaged =
                || format!("{} is damaged; remove it, and write its tokens in Consul's files", path.display());
            data.tokens = tokens.ok_or_else(damaged)?;
        }
        Ok(data)
    }

    /// Returns the JSON of each file in a folder, which need not exist.
    fn files(&mut self, folder: &Path) -> Result<Vec<Value>, String> {
        let mut paths = match services_dir::list(folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(|error| unusable("listing", folder, &error))?,
        };
        // The names are hashes, and that of a file which was never finished has an ending.
        paths.retain(|path| path.file_name().is_some_and(|it| it.as_encoded_bytes().iter().all(u8::is_ascii_hexdigit)));
        if paths.len() > FILES_MAX {
            return Err(format!("{} has over {FILES_MAX} files; deregister what is no longer used", folder.display()));
        }
        let mut all = Vec::new();
        for path in paths {
            match read_file(&path)?.and_then(|bytes| serde_json::from_slice(&bytes).ok()) {
                Some(value @ Value::Object(_)) => all.push(value),
                _ => self.losses.push(format!("{} is damaged, so its contents are lost", path.display())),
            }
        }
        Ok(all)
    }
}

/// Returns `None` for anything but a regular file. Consul's user must not lead root to another file, or to a pipe.
fn read_file(path: &Path) -> Result<Option<Vec<u8>>, String> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Ok(meta) if !meta.is_file() => Ok(None),
        _ => read_start(path, FILE_BYTES_MAX).map(Some).map_err(|error| unusable("reading", path, &error)),
    }
}
