//! The file in `node.state_dir` with the services that programs have registered, and the facts about Consul's files.
//!
//! Format 1 has one optional `check` for each service, and format 2 a list `checks`. Format 3 is a
//! file of format 2 that is followed by changes, each on a line of its own. A crash can leave the last line incomplete.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::spare::{self, write_json};
use super::state_dir::{read_stored, unwritable};
use crate::agent::changes::Amendment;
use crate::agent::io::{FileMemory, Permissions};
use crate::edge::sys::clock;
use crate::server::io::Registrations;
use crate::wire::body::registration::Registration;

const FILE: &str = "registrations.json";
const FORMAT: u32 = 2;
const AMENDED_FORMAT: u32 = 3;
const FILE_BYTES_MAX: u64 = 512 << 20;

/// The contents of the file. It has no `Debug`, because it contains tokens.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Stored {
    format: u32,
    node_id: String,
    services: Vec<Registration>,
    #[serde(default, skip_serializing_if = "FileMemory::is_empty")]
    files: FileMemory,
}

/// A line of changes.
#[derive(Serialize, Deserialize)]
struct Line {
    format: u32,
    #[serde(flatten)]
    amendment: Amendment,
}

fn parse(bytes: &[u8]) -> Option<Stored> {
    let mut values = serde_json::Deserializer::from_slice(bytes).into_iter();
    let Stored { format, node_id, services, files } =
        serde_json::from_value(from_format_1(values.next()?.ok()?)).ok()?;
    let mut all = Registrations::new(services.into_iter().map(Arc::new).collect(), None).with_files(files);
    let mut lines =
        bytes[values.byte_offset()..].split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).peekable();
    while let Some(line) = lines.next() {
        match serde_json::from_slice(line) {
            Ok(value) => {
                let line = serde_json::from_value(value).ok().filter(|line: &Line| line.format == AMENDED_FORMAT)?;
                line.amendment.apply(&mut all);
            }
            // No caller has been told that such a change was saved.
            Err(error) if error.is_eof() || lines.peek().is_none() => {}
            Err(_) => return None,
        }
    }
    let services = all.0.services.into_iter().map(Arc::unwrap_or_clone).collect();
    (1..=FORMAT).contains(&format).then_some(Stored { format, node_id, services, files: all.0.files })
}

/// Reads the file, if there is one. An empty one belongs to no node.
///
/// # Errors
/// The file is unreadable, damaged or too new. Programs would not notice if it were ignored.
pub(super) fn read(state_dir: &Path) -> Result<Option<Stored>, String> {
    let remedy = "delete it, and restart the programs that register services";
    read_stored((&state_dir.join(FILE), FILE_BYTES_MAX), parse, Some(Stored::default()), remedy)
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
    let permissions = super::own_permissions::read(state_dir).map(Box::new).map(Permissions);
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

/// Reserves the file's space, if it exists.
pub(super) fn reserve(state_dir: &Path) {
    spare::reserve(&state_dir.join(FILE));
}

/// The inode and the length of the file after this process's last write.
#[derive(Clone, Default)]
pub(super) struct LastWrite(Arc<Mutex<Option<(u64, u64)>>>);

impl LastWrite {
    /// Runs a write of the file. One that `amends` it is refused if somebody else has changed the file, because the
    /// earlier changes may be gone. After any failure, the agent writes the whole file.
    pub(super) fn guard(
        &self,
        state_dir: &Path,
        amends: bool,
        write: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        let (path, mut last) = (state_dir.join(FILE), self.0.lock().unwrap_or_else(PoisonError::into_inner));
        let present = || std::fs::metadata(&path).ok().map(|meta| (meta.ino(), meta.len()));
        if amends && last.is_some() && *last != present() {
            return Err(format!("another program has changed {}; try again", path.display()));
        }
        write().map(|()| *last = present())
    }
}

/// Appends changes to the file and syncs it.
pub(super) fn amend(state_dir: &Path, amendment: Amendment) -> Result<(), String> {
    let (path, mut line) = (state_dir.join(FILE), b"\n".to_vec());
    serde_json::to_writer(&mut line, &Line { format: AMENDED_FORMAT, amendment }).map_err(|error| error.to_string())?;
    // A crash during the next append must not leave its remains on this line.
    line.push(b'\n');
    let append = |mut file: File| file.write_all(&line).and_then(|()| file.sync_data());
    File::options().append(true).open(&path).and_then(append).map_err(|error| unwritable("writing", &path, &error))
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
        assert!(["", "\n", "\0\0"].iter().all(|empty| loaded(empty, "n").unwrap().0.services.is_empty()));
        for text in ["{", &FORMAT_1.replacen('1', "3", 1)] {
            assert!(loaded(text, "n").unwrap_err().contains("registrations.json is damaged or from a newer version"));
        }
    }

    #[test]
    fn a_file_that_somebody_has_replaced_is_not_amended() {
        let (folder, last) = (tempfile::tempdir().unwrap(), LastWrite::default());
        let write = |amends, text: &str| {
            last.guard(folder.path(), amends, || std::fs::write(folder.path().join(FILE), text).map_err(|_| "".into()))
        };
        assert_eq!([write(false, "a"), write(true, "ab")], [Ok(()), Ok(())]);
        std::fs::write(folder.path().join(FILE), "a").unwrap();
        assert!(write(true, "abc").unwrap_err().contains("another program"));
        assert_eq!([write(false, "abc"), write(true, "abcd")], [Ok(()), Ok(())]);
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
    fn an_instance_keeps_its_locality_and_a_check_its_shown_times_and_size_of_output() {
        let folder = tempfile::tempdir().unwrap();
        let fixture = include_bytes!("../../../tests/released/node/registrations-2-locality");
        std::fs::write(folder.path().join(FILE), fixture).unwrap();
        save(folder.path(), "n".to_owned(), load(folder.path(), "n", false).unwrap()).unwrap();
        let saved: Value = serde_json::from_slice(&std::fs::read(folder.path().join(FILE)).unwrap()).unwrap();
        let (service, check) = (&saved["services"][0], &saved["services"][0]["checks"][0]);
        assert_eq!(service["locality"], serde_json::json!(["eu", "eu-1"]));
        assert_eq!([&check["shown_interval"], &check["shown_timeout"]], ["10ms", "0s"]);
        assert_eq!(check["output_bytes_max"], 100);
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
    fn format_3_has_every_complete_change() {
        let folder = tempfile::tempdir().unwrap();
        let fixture = include_str!("../../../tests/released/node/registrations-3");
        let loaded = |text: &str| {
            std::fs::write(folder.path().join(FILE), text).unwrap();
            let all = load(folder.path(), "n", false)?.0.services;
            Ok::<_, String>(Vec::from_iter(all.iter().map(|one| format!("{}:{}", one.id, one.port))).join(" "))
        };
        assert_eq!(loaded(fixture).unwrap(), "b:4 c:3");
        assert_eq!(loaded(&fixture[..fixture.len() - 9]).unwrap(), "b:2 c:3");
        amend(folder.path(), serde_json::from_str(r#"{"remove":["c"]}"#).unwrap()).unwrap();
        assert_eq!(load(folder.path(), "n", false).unwrap().0.services.len(), 1);
        let amended = std::fs::read_to_string(folder.path().join(FILE)).unwrap();
        for torn in ["\0\0\0", "\0\0\0}\n"] {
            assert_eq!(loaded(&format!("{amended}{torn}")).unwrap(), "b:2");
        }
        for damaged in [fixture.replacen("\n{", "\n?", 1), fixture.replace(r#""format":3"#, r#""format":4"#)] {
            assert!(loaded(&damaged).unwrap_err().contains("damaged or from a newer version"));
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
