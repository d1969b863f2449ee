//! The empty files `<data_dir>/readable-secrets-<index>`, which say that the log or a snapshot may have readable secrets.
//!
//! The index in the name keeps a removal that is still under way from deleting the marker of later secrets.

use std::fs::File;
use std::path::Path;

use super::files::{list_folder, remove_durably, sync_folder, unusable};
use crate::base::id::Index;

const PREFIX: &str = "readable-secrets-";

fn index_of(path: &Path) -> Option<Index> {
    path.file_name()?.to_str()?.strip_prefix(PREFIX)?.parse().ok().map(Index)
}

/// Whether there is a marker. A directory that cannot be listed may have one.
pub(in crate::edge) fn exist(data_dir: &Path) -> bool {
    list_folder(data_dir).map_or(true, |paths| paths.iter().any(|path| index_of(path).is_some()))
}

/// Adds a marker durably.
pub(in crate::edge) fn add(data_dir: &Path, index: Index) -> Result<(), String> {
    let path = data_dir.join(format!("{PREFIX}{index}"));
    File::create(&path).map_err(|error| unusable("creating", &path, &error))?;
    sync_folder(data_dir)
}

/// Removes the markers up to and including `index`.
pub(in crate::edge) fn remove_up_to(data_dir: &Path, index: Index) -> Result<(), String> {
    let paths = list_folder(data_dir)?;
    paths.iter().filter(|path| index_of(path).is_some_and(|its| its <= index)).try_for_each(|path| remove_durably(path))
}
