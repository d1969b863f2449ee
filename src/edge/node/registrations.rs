//! The file in `node.state_dir` with the services that programs have registered, and the facts about Consul's files.
//!
//! Format 1 has one optional `check` for each service, and format 2 a list `checks`. Only format 2 is written.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::state_dir::{unwritable, write_json};
use crate::agent::io::{FileMemory, Permissions};
use crate::edge::storage::files::unusable;
use crate::edge::sys::{clock, service_file};
use crate::server::io::Registrations;
use crate::wire::body::registration::Registration;

const FILE: &str = "registrations.json";
const FORMAT: u32 = 2;
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The contents of the file. It has no `Debug`, because it contains tokens.
#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    format: u32,
    node_id: String,
    services: Vec<Registration>,
    #[serde(default, skip_serializing_if = "FileMemory::is_empty")]
    files: FileMemory,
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
    let stored = serde_json::from_slice(&bytes).ok().map(from_format_1).and_then(|it| serde_json::from_value(it).ok());
    let stored = stored.filter(|stored: &Stored| (1..=FORMAT).contains(&stored.format));
    let remedy = "delete it, and restart the programs that register services";
    stored.map(Some).ok_or_else(|| format!("{} is damaged or from a newer version; {remedy}", path.display()))
}

fn from_format_1(mut file: Value) -> Value {
    let services = file.get_mut("services").and_then(Value::as_array_mut).into_iter().flatten();
    for service in services.filter_map(Value::as_object_mut) {
        if let Some(check) = service.remove("check") {
            service.insert("checks".to_owned(), [check].into_iter().filter(|check| !check.is_null()).collect());
        }
    }
    file
}

/// Returns the registrations of a node, each TTL check with its last renewal. Those of another node, as on a clone, are
/// deleted with their tokens. For a successor, each TTL has just been renewed, since its predecessor is still taking
/// renewals.
pub(in crate::edge) fn load(state_dir: &Path, node_id: &str, is_successor: bool) -> Result<Registrations, String> {
    let permissions = super::own_rights::read(state_dir).map(Box::new).map(Permissions);
    let mut renewals = super::renewals::read(state_dir);
    let Some(stored) = read(state_dir)? else { return Ok(Registrations::new(Vec::new(), permissions)) };
    if stored.node_id == node_id {
        let ids = stored.services.iter().flat_map(|service| &service.checks).map(|check| &check.id);
        let ids = ids.chain(stored.files.ttls.iter().map(|ttl| &ttl.id)).filter(|_| is_successor);
        renewals.extend(ids.map(|id| (id.clone(), clock::wall().unix_nanos() / 1_000_000)));
        let all = stored.services.into_iter().map(Arc::new).collect();
        return Ok(Registrations::new(all, permissions).with_files(stored.files).with_renewals(&renewals));
    }
    let path = state_dir.join(FILE);
    std::fs::remove_file(&path)
        .map(|()| Registrations::new(Vec::new(), permissions))
        .map_err(|error| unwritable("deleting", &path, &error))
}

/// Replaces the file and syncs it.
pub(super) fn save(state_dir: &Path, node_id: String, all: Registrations) -> Result<(), String> {
    let services: Vec<_> = all.0.services.into_iter().map(Arc::unwrap_or_clone).collect();
    write_json(&state_dir.join(FILE), &Stored { format: FORMAT, node_id, services, files: all.0.files })
}

/// Gives the registrations that were made with the secret `old` another token: a secret and its accessor.
///
/// # Errors
/// The file cannot be read or written.
pub(crate) fn replace_token(state_dir: &Path, old: &str, (secret, accessor): (&str, &str)) -> Result<(), String> {
    let Some(Stored { node_id, mut services, files, .. }) = read(state_dir)? else { return Ok(()) };
    for service in services.iter_mut().filter(|service| service.token == old && !old.is_empty()) {
        (service.token, service.accessor) = (secret.to_owned(), accessor.to_owned());
    }
    let checks = services.iter_mut().flat_map(|service| &mut service.checks);
    for check in checks.filter(|check| check.alias_token == old && !old.is_empty()) {
        (check.alias_token, check.alias_readable) = (secret.to_owned(), None);
    }
    save(state_dir, node_id, Registrations::new(services.into_iter().map(Arc::new).collect(), None).with_files(files))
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
        let all = loaded(FORMAT_1, "n").unwrap().0.services;
        assert_eq!((&*all[0].id, &*all[0].token, all[0].checks[0].ttl_millis), ("a/1", "s", 5000));
        assert_eq!(all[0].extras.host, "h");
        assert!(loaded(FORMAT_1, "clone").unwrap().0.services.is_empty() && !folder.path().join(FILE).exists());
        for text in ["", &FORMAT_1.replacen('1', "3", 1)] {
            assert!(loaded(text, "n").unwrap_err().contains("registrations.json is damaged or from a newer version"));
        }
    }

    #[test]
    fn aliases_keep_their_callers_and_verdicts() {
        let folder = tempfile::tempdir().unwrap();
        let fixture = include_bytes!("../../../tests/released/node/registrations-2-aliases");
        std::fs::write(folder.path().join(FILE), fixture).unwrap();
        save(folder.path(), "n".to_owned(), load(folder.path(), "n", false).unwrap()).unwrap();
        let all = load(folder.path(), "n", false).unwrap().0.services;
        let found =
            all[0].checks.iter().map(|it| (&*it.alias_token, it.alias_is_anonymous, it.alias_readable.as_deref()));
        assert_eq!(Vec::from_iter(found), [("", false, None), ("", true, None), ("t", false, Some("db"))]);
        replace_token(folder.path(), "t", ("new", "y")).unwrap();
        let replaced = &load(folder.path(), "n", false).unwrap().0.services[0].checks[2];
        assert_eq!((&*replaced.alias_token, &replaced.alias_readable), ("new", &None));
    }

    #[test]
    fn checks_of_the_node_keep_their_registrants() {
        let folder = tempfile::tempdir().unwrap();
        let fixture = include_bytes!("../../../tests/released/node/registrations-2-registrants");
        std::fs::write(folder.path().join(FILE), fixture).unwrap();
        save(folder.path(), "n".to_owned(), load(folder.path(), "n", false).unwrap()).unwrap();
        let node = &load(folder.path(), "n", false).unwrap().0.services[0];
        assert_eq!(
            [&node.checks[0].registrant, &node.checks[1].registrant, &node.maintenance_registrant],
            ["", "a", "m"]
        );
    }

    #[test]
    fn an_instance_keeps_its_tie_to_the_default_token() {
        let folder = tempfile::tempdir().unwrap();
        let fixture = include_bytes!("../../../tests/released/node/registrations-2-default-token");
        std::fs::write(folder.path().join(FILE), fixture).unwrap();
        save(folder.path(), "n".to_owned(), load(folder.path(), "n", false).unwrap()).unwrap();
        assert_eq!(load(folder.path(), "n", false).unwrap().0.services[0].has_default_token, Some(true));
    }

    #[test]
    fn only_a_local_alias_without_a_caller_gets_a_token() {
        let folder = tempfile::tempdir().unwrap();
        for (fixture, expected) in [
            (include_str!("../../../tests/released/node/registrations-2-aliases"), ["s", "", "t"]),
            (include_str!("../../../tests/released/node/registrations-2"), ["agent", "t", ""]),
        ] {
            std::fs::write(folder.path().join(FILE), fixture).unwrap();
            let of_agent = crate::base::secret::Token("agent".into());
            let all = load(folder.path(), "n", false).unwrap().with_alias_tokens(Some(&of_agent)).0.services;
            assert_eq!(Vec::from_iter(all.last().unwrap().checks.iter().map(|it| &*it.alias_token)), expected);
        }
    }

    #[test]
    fn format_2_is_read_and_written() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE);
        std::fs::write(&path, include_bytes!("../../../tests/released/node/registrations-2")).unwrap();
        let all = load(folder.path(), "n", false).unwrap();
        assert_eq!(
            (all.0.services[0].checks.len(), all.0.services[0].extras.weights, &*all.0.services[1].id),
            (2, Some([3, 1]), "")
        );
        let of_node = &all.0.services[1].checks;
        assert_eq!((&*of_node[1].alias_token, of_node[2].tcp_uses_tls), ("t", true));
        save(folder.path(), "n".to_owned(), all.clone()).unwrap();
        assert!(load(folder.path(), "n", false).unwrap() == all);
        assert_eq!(serde_json::from_slice::<Value>(&std::fs::read(&path).unwrap()).unwrap()["format"], 2);
    }
}
