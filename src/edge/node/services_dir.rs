//! Reads the files of `node.services_dir`.

use std::fs;
use std::path::Path;

use crate::base::{encoding, secret};
use crate::config::node::NodeConfig;
use crate::edge::storage::files::read_start;

/// Maximum size of a service's file.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Endings which suggest that a file is meant to be read.
const MISTAKEN_ENDINGS: [&str; 7] = [".toml", ".toml.txt", ".conf", ".hcl", ".json", ".yaml", ".yml"];

/// Adds the services of the directory to an enabled node, in order of file name.
///
/// # Errors
/// Every problem found, each with its file. A missing directory is one, because it would withdraw all its services.
pub(in crate::edge) fn read(node: &mut NodeConfig) -> Result<(), Vec<String>> {
    let Some(folder) = node.services_dir.as_deref().filter(|_| node.enabled) else { return Ok(()) };
    let paths = fs::read_dir(folder).and_then(|listing| listing.map(|entry| Ok(entry?.path())).collect());
    let place = node.place_of("node.services_dir");
    let mut paths: Vec<_> = paths.map_err(|error| vec![format!("{place} = {:?}: {error}", secret::path(folder))])?;
    paths.sort();
    let mut errors = Vec::new();
    for path in &paths {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        // Locks and temporary files begin so. Backups and the copies of package managers have another ending.
        if name.starts_with(['.', '#', '~']) {
            continue;
        }
        if name.ends_with(".toml") {
            match read_text(path).map(|text| node.add_service_file(path, &text)) {
                Ok(added) => errors.extend(added.err().iter().flatten().map(ToString::to_string)),
                Err(error) => errors.push(error),
            }
        } else if MISTAKEN_ENDINGS.iter().any(|ending| name.to_ascii_lowercase().ends_with(ending)) {
            node.unused_files.push(path.clone());
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

fn read_text(path: &Path) -> Result<String, String> {
    let name = path.display();
    // Opening a pipe would block.
    let meta = fs::metadata(path).map_err(|error| format!("{name}: {error}"))?;
    if !meta.is_file() || meta.len() > FILE_BYTES_MAX {
        return Err(format!("{name}: must be a regular file of at most {FILE_BYTES_MAX} bytes"));
    }
    let bytes = read_start(path, FILE_BYTES_MAX).map_err(|error| format!("{name}: {error}"))?;
    encoding::read(bytes).map_err(|wrong| format!("{name}:{}: {wrong}", wrong.line))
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
        read(&mut node).map_err(|errors| errors.join("\n").replace(&format!("{}/", folder.path().display()), ""))?;
        Ok(node)
    }

    #[test]
    fn leftovers_are_skipped_and_likely_mistakes_are_named() {
        let names = ["a.toml", "a.toml~", ".#a.toml", "#a.toml#", "a.toml.dpkg-old", "a.toml.rpmnew", "a.json"];
        let others = [("0.toml", "\u{feff}name = 'api'\r\nport = 2\r\n[check]\r\ntcp = 'a:1'"), ("b.toml", "# off")];
        let mut node = with(&[&names.map(|name| (name, WEB))[..], &others].concat()).unwrap();
        assert_eq!(node.services.iter().map(|one| &*one.name).collect::<Vec<_>>(), ["db", "api", "web"]);
        assert!(node.unused_files.len() == 2 && node.warning().unwrap().contains("a.json"));
        let missing = read(&mut node).unwrap_err().concat();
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
