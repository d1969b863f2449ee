//! The file in `node.state_dir` with the services that programs have registered.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::state_dir::{unwritable, write_json};
use crate::edge::storage::files::unusable;
use crate::edge::sys::{clock, service_file};
use crate::server::io::Registrations;
use crate::wire::body::registration::Registration;

const FILE: &str = "registrations.json";
const FORMAT: u32 = 1;
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The contents of the file. It has no `Debug`, because it contains tokens.
#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    format: u32,
    node_id: String,
    services: Vec<Registration>,
}

/// Reads the file, if there is one.
///
/// # Errors
/// The file is unreadable, damaged or too new. Programs would not notice if it were ignored.
pub(super) fn read(state_dir: &Path) -> Result<Option<Stored>, String> {
    let path = state_dir.join(FILE);
    let bytes = match service_file::read(&path, FILE_BYTES_MAX) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| unusable("reading", &path, &error))?,
    };
    let stored = serde_json::from_slice(&bytes).ok().filter(|stored: &Stored| stored.format == FORMAT);
    let remedy = "delete it, and restart the programs that register services";
    stored.map(Some).ok_or_else(|| format!("{} is damaged or from a newer version; {remedy}", path.display()))
}

/// Returns the registrations of a node, each TTL check with its last renewal. Those of another node, as on a clone, are
/// deleted with their tokens. For a successor, each TTL has just been renewed, since its predecessor is still taking
/// renewals.
pub(in crate::edge) fn load(state_dir: &Path, node_id: &str, is_successor: bool) -> Result<Registrations, String> {
    let Some(stored) = read(state_dir)? else { return Ok(Registrations::default()) };
    if stored.node_id == node_id {
        let mut renewals = super::renewals::read(state_dir);
        let checks = stored.services.iter().filter_map(|service| service.check.as_ref()).filter(|_| is_successor);
        renewals.extend(checks.map(|check| (check.id.clone(), clock::wall().unix_nanos() / 1_000_000)));
        return Ok(Registrations(stored.services.into_iter().map(Arc::new).collect()).with_renewals(&renewals));
    }
    let path = state_dir.join(FILE);
    std::fs::remove_file(&path)
        .map(|()| Registrations::default())
        .map_err(|error| unwritable("deleting", &path, &error))
}

/// Replaces the file and syncs it.
pub(super) fn save(state_dir: &Path, node_id: String, all: Registrations) -> Result<(), String> {
    let services = all.0.into_iter().map(Arc::unwrap_or_clone).collect();
    write_json(&state_dir.join(FILE), &Stored { format: FORMAT, node_id, services })
}

/// Gives the registrations that were made with the secret `old` another token: a secret and its accessor.
///
/// # Errors
/// The file cannot be read or written.
pub(crate) fn replace_token(state_dir: &Path, old: &str, (secret, accessor): (&str, &str)) -> Result<(), String> {
    let Some(Stored { node_id, mut services, .. }) = read(state_dir)? else { return Ok(()) };
    for service in services.iter_mut().filter(|service| service.token == old && !old.is_empty()) {
        (service.token, service.accessor) = (secret.to_owned(), accessor.to_owned());
    }
    save(state_dir, node_id, Registrations(services.into_iter().map(Arc::new).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &str = r#"{"format":1,"node_id":"n","services":[{"id":"a/1","name":"a","address":"192.0.2.1",
        "host":"h","port":1,"tags":["t"],"meta":{"k":"v"},"maintenance":"m","namespace":"default","token":"s",
        "accessor":"x","check":{"id":"c","ttl_millis":5000,"http":"","tcp":"","interval_millis":0,"timeout_millis":0,
        "failures":1,"successes":1,"headers":{"A":["b"]},"tls_server_name":"","tls_skip_verify":false,
        "remove_after_millis":60000,"is_passing":true}}]}"#;

    #[test]
    fn format_1_is_read_for_its_own_node_only() {
        let folder = tempfile::tempdir().unwrap();
        let loaded = |text: &str, node_id| {
            std::fs::write(folder.path().join(FILE), text).unwrap();
            load(folder.path(), node_id, false)
        };
        let all = loaded(FORMAT_1, "n").unwrap().0;
        assert_eq!((&*all[0].id, &*all[0].token, all[0].check.as_ref().unwrap().ttl_millis), ("a/1", "s", 5000));
        assert!(loaded(FORMAT_1, "clone").unwrap().0.is_empty() && !folder.path().join(FILE).exists());
        for text in ["", &FORMAT_1.replacen('1', "2", 1)] {
            assert!(loaded(text, "n").unwrap_err().contains("registrations.json is damaged or from a newer version"));
        }
    }
}
