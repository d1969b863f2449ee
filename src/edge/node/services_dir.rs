//! Reads the files of `node.services_dir`, and those that `holdfastd agent` names.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use super::exposure;
use crate::agent::files;
use crate::base::ascii::with_line_feeds;
use crate::base::service::CheckDefinition;
use crate::base::{encoding, secret};
use crate::config::consul::ConsulSources;
use crate::config::node::NodeConfig;
use crate::config::node::consul::{Part, Parts, Unusable};
use crate::edge::storage::files::read_start;

/// Maximum size of a service's file.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Size of the start of an unusable file that is searched for the owners of its checks.
const SEARCHED_BYTES_MAX: u64 = 16 << 20;
/// Endings which suggest that a file is meant to be read.
const MISTAKEN_ENDINGS: [&str; 7] = [".toml", ".toml.txt", ".conf", ".hcl", ".json", ".yaml", ".yml"];

/// Returns the entries of a directory in order of name.
pub(crate) fn list(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| !is_hidden(path));
    paths.sort();
    Ok(paths)
}

/// Whether a file is named as a lock or a temporary file. Backups and the copies of package managers have another ending.
pub(crate) fn is_hidden(path: &Path) -> bool {
    path.file_name().unwrap_or_default().to_string_lossy().starts_with(['.', '#', '~'])
}

/// Whether a file is named as one of Consul's.
pub(crate) fn is_consuls(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == "json" || ending == "hcl")
}

/// Returns the files that Consul reads for these sources, and those that they name in vain. A file that is named twice
/// has its later place.
///
/// # Errors
/// A path is missing or cannot be listed.
pub(crate) fn list_sources(sources: &ConsulSources) -> Result<(Vec<PathBuf>, Vec<PathBuf>), String> {
    let (mut files, mut skipped) = (Vec::<PathBuf>::new(), Vec::new());
    let is_read = |path: &PathBuf| sources.reads_any_name || is_consuls(path);
    for path in &sources.paths {
        let wrong = |error: io::Error| format!("Consul's configuration {}: {error}", secret::path(path));
        let mut found = vec![path.clone()];
        if fs::metadata(path).map_err(wrong)?.is_dir() {
            let entries = fs::read_dir(path).map_err(wrong)?.map(|entry| Ok(entry?.path()));
            found = entries.collect::<io::Result<_>>().map_err(wrong)?;
            found.sort();
        } else if !is_read(path) {
            skipped.push(path.clone());
        }
        found.retain(|path| is_read(path) && !path.is_dir());
        files.retain(|path| !found.contains(path));
        files.extend(found);
    }
    Ok((files, skipped))
}

/// Returns each `-hcl`, after the name that stands for it in messages.
pub(in crate::edge) fn inline_texts(sources: &ConsulSources) -> impl Iterator<Item = (PathBuf, &str)> {
    (1..).zip(&sources.texts).map(|(nth, text)| (format!("-hcl number {nth}").into(), text.0.as_str()))
}

/// Reads those of `paths` that are Consul's files, for the node with this name.
pub(crate) fn read_consul_files(paths: &[PathBuf], node_name: &str) -> Vec<(PathBuf, Result<Parts, Unusable>)> {
    paths
        .iter()
        .filter(|path| is_consuls(path) && !path.is_dir())
        .map(|path| read_consul_file(path, node_name))
        .collect()
}

pub(crate) fn read_consul_file(path: &Path, node_name: &str) -> (PathBuf, Result<Parts, Unusable>) {
    let parts = match read_consul_text(path) {
        Ok(text) => files::parse(&text, node_name),
        Err(why) => {
            let start = path.is_file().then(|| read_start(path, SEARCHED_BYTES_MAX).ok()).flatten();
            Err(files::unusable(why, &String::from_utf8_lossy(&start.unwrap_or_default())))
        }
    };
    (path.to_owned(), parts)
}

/// Returns the text of one of Consul's files.
pub(crate) fn read_consul_text(path: &Path) -> Result<String, String> {
    encoding::read(&read_bytes(path)?).map(with_line_feeds).map_err(|wrong| format!("line {}: {wrong}", wrong.line))
}

/// Gives an enabled node the services of the directory, in order of file name. One of Consul's files that cannot be
/// read keeps the version that the node has. A command that every user can change becomes a check that cannot run.
///
/// # Errors
/// Every problem in TOML, each with its file. A missing directory is one, because it would withdraw all its services.
pub(crate) fn read(node: &mut NodeConfig, node_name: &str) -> Result<(), Vec<String>> {
    if !node.enabled {
        return Ok(());
    }
    let (runs_commands, place) = (node.allows_commands, node.place_of("node.services_dir"));
    let listed =
        |folder: &Path| list(folder).map_err(|error| vec![format!("{place} = {:?}: {error}", secret::path(folder))]);
    let paths = node.services_dir.as_deref().map(listed).transpose()?.unwrap_or_default();
    let (named, _) = list_sources(&node.sources).map_err(|why| vec![why])?;
    node.forget_service_files();
    let mut errors = Vec::new();
    for path in paths.iter().filter(|path| !is_consuls(path)) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.ends_with(".toml") {
            let count = node.services.len();
            match read_text(path).map(|text| node.add_service_file(path, &text)) {
                Ok(added) => errors.extend(added.err().iter().flatten().map(ToString::to_string)),
                Err(error) => errors.push(error),
            }
            let added = node.services.iter_mut().skip(count).flat_map(|service| &mut service.checks);
            refuse_exposed(added.filter(|_| runs_commands), path);
        } else if MISTAKEN_ENDINGS.iter().any(|ending| name.to_ascii_lowercase().ends_with(ending)) {
            node.unused_files.push(path.clone());
        }
    }
    let mut of_consul = read_consul_files(&paths, node_name);
    of_consul.extend(named.iter().map(|path| read_consul_file(path, node_name)));
    for (path, parts) in of_consul.iter_mut().filter(|_| runs_commands) {
        let parts = parts.iter_mut().flat_map(Arc::make_mut);
        let checks =
            parts.filter_map(|(_, part)| if let Part::Check(_, check) = part { Some(&mut **check) } else { None });
        refuse_exposed(checks, path);
    }
    of_consul.extend(inline_texts(&node.sources).map(|(name, text)| (name, files::parse(text, node_name))));
    node.consul = node.consul.updated(of_consul, (&node.services, &node.checks));
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

/// Keeps the commands of these checks from running if every user can write the file that defines them, or its directory.
fn refuse_exposed<'a>(checks: impl Iterator<Item = &'a mut CheckDefinition>, file: &Path) {
    if let Some(why) = file.parent().into_iter().chain([file]).find_map(exposure::refusal) {
        checks.filter(|check| check.command().is_some()).for_each(|check| *check = check.clone().unserved(&why));
    }
}

fn read_bytes(path: &Path) -> Result<Vec<u8>, String> {
    // Opening a pipe would block.
    let meta = fs::metadata(path).map_err(|error| error.to_string())?;
    if !meta.is_file() || meta.len() > FILE_BYTES_MAX {
        return Err(format!("must be a regular file of at most {FILE_BYTES_MAX} bytes"));
    }
    read_start(path, FILE_BYTES_MAX).map_err(|error| error.to_string())
}

fn read_text(path: &Path) -> Result<String, String> {
    let name = path.display();
    let bytes = read_bytes(path).map_err(|error| format!("{name}: {error}"))?;
    encoding::read(&bytes).map_err(|wrong| format!("{name}:{}: {wrong}", wrong.line))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Overrides};

    const WEB: &str = "name = 'web'\nport = 80\n";

    /// Reads a directory with these files, beside the service `db` of the main file.
    fn with(files: &[(&str, &str)]) -> Result<NodeConfig, String> {
        let folder = tempfile::tempdir().unwrap();
        files.iter().for_each(|(name, text)| fs::write(folder.path().join(name), text).unwrap());
        let head = "role = 'relay'\nrelay.servers = ['a:1']\nnode.enabled = true\nnode.service = [{name='db',port=1}]";
        let text = format!("{head}\nnode.services_dir = {:?}", folder.path());
        let mut node = Config::parse("main", &text, &Overrides::default(), "h").unwrap().node;
        read(&mut node, "h")
            .map_err(|errors| errors.join("\n").replace(&format!("{}/", folder.path().display()), ""))?;
        Ok(node)
    }

    #[test]
    fn leftovers_are_skipped_and_likely_mistakes_are_named() {
        let names = ["a.toml", "a.toml~", ".#a.toml", "#a.toml#", "a.toml.dpkg-old", "a.toml.rpmnew", "a.yaml"];
        let others = [("0.toml", "\u{feff}name = 'api'\r\nport = 2\r\n[check]\r\ntcp = 'a:1'"), ("b.toml", "# off")];
        let mut node = with(&[&names.map(|name| (name, WEB))[..], &others].concat()).unwrap();
        assert_eq!(node.services.iter().map(|one| &*one.name).collect::<Vec<_>>(), ["db", "api", "web"]);
        assert!(node.unused_files.len() == 2 && node.warnings().concat().contains("a.yaml"));
        let missing = read(&mut node, "h").unwrap_err().concat();
        assert!(missing.starts_with("main:5: node.services_dir = "), "{missing}");
    }

    #[test]
    fn errors_name_the_file_and_the_line() {
        for (text, start, end) in [
            (WEB, "1: web has the same", "a.toml"),
            ("name = 'db'\nport = 1", "1: db has the same", "main:4: node.service"),
            ("\nport = 1", "2: name: ", "is needed"),
            ("name = 'x'\nport = 1\ntag = []", "3: tag: unknown key", "name is tags"),
            ("name = 'x'\nport = ", "2: ", ""),
            ("[[node.service]]\nname = 'x'", "1: node: ", "without this header"),
        ] {
            let error = with(&[("a.toml", WEB), ("b.toml", text)]).unwrap_err();
            assert!(error.starts_with(&format!("b.toml:{start}")) && error.ends_with(end), "{error}");
        }
    }
}
