//! Collects the values of Consul's settings from its files and flags, each with its place.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::flags::{CommandLine, FlagValue, parse_flag};
use super::template;
use super::values::Loss;
use crate::config::consul::parse_ip;
use crate::config::node::consul::{Fate, Note};
use crate::edge::net::interfaces::InterfaceAddress;
use crate::edge::node::services_dir;
use crate::wire::hcl::{self, Value};

/// Maximum number of values of settings in one file. Finding the line of each setting takes a pass over the text.
pub(super) const VALUES_MAX: usize = 4096;
/// Maximum length of the path of a setting, which each of its values repeats.
pub(super) const PATH_BYTES_MAX: usize = 1024;
/// The settings whose values matter to a join.
const READ: [&str; 32] = [
    "connect",
    "node_name",
    "node_meta",
    "datacenter",
    "domain",
    "dns_config",
    "recursors",
    "recursor",
    "bind_addr",
    "advertise_addr",
    "client_addr",
    "addresses",
    "ports",
    "enable_script_checks",
    "enable_local_script_checks",
    "server",
    "data_dir",
    "acl",
    "acl_datacenter",
    "acl_default_policy",
    "acl_token",
    "acl_agent_token",
    "acl_enable_key_list_policy",
    "auto_config",
    "http_config",
    "tls",
    "cert_file",
    "key_file",
    "ca_file",
    "ca_path",
    "verify_incoming",
    "verify_incoming_https",
];

/// The definitions, which are no settings.
const DEFINITIONS: [&str; 4] = ["service", "services", "check", "checks"];
/// The lists to which each file adds its items.
const LISTS: [&str; 4] = ["recursors", "recursor", "retry_join", "start_join"];

/// One value, and the place of its setting.
#[derive(Clone)]
pub(super) struct Given {
    /// The name of the file, or the flag.
    pub(super) file: String,
    /// `None` for a flag.
    pub(super) line: Option<usize>,
    /// The names that lead to the value, joined by dots.
    pub(super) path: String,
    pub(super) text: String,
}

/// The last value of each path, since a later file wins.
#[derive(Default)]
pub(super) struct Reader {
    values: BTreeMap<String, Given>,
    /// The items of [`LISTS`].
    items: Vec<Given>,
    /// Whether all settings are read, and not only [`READ`].
    pub(super) reads_all: bool,
    interfaces: Vec<InterfaceAddress>,
    pub(super) losses: Vec<Loss>,
}

/// Adds the path and the text of each value below `path`. Only the keys that the user chooses keep their case.
///
/// # Errors
/// `into` would have more than `room` values, or a path is too long.
pub(super) fn flatten(path: &str, value: &Value, room: usize, into: &mut Vec<(String, String)>) -> Result<(), String> {
    match value {
        Value::Null => {}
        Value::Text(_) | Value::Bool(_) if into.len() >= room => return Err(too_many_values()),
        Value::Text(text) => into.push((path.to_owned(), text.clone())),
        Value::Bool(flag) => into.push((path.to_owned(), flag.to_string())),
        // Programs that turn HCL into JSON write each block as a list.
        Value::List(values) => values.iter().try_for_each(|value| flatten(path, value, room, into))?,
        Value::Object(items) => {
            items.iter().try_for_each(|item| flatten(&extended(path, &item.keys)?, &item.value, room, into))?;
        }
    }
    Ok(())
}

fn too_many_values() -> String {
    format!("a file has at most {VALUES_MAX} values of settings")
}

fn extended(path: &str, keys: &[String]) -> Result<String, String> {
    keys.iter().try_fold(path.to_owned(), |path, key| match &*path {
        _ if path.len() + key.len() >= PATH_BYTES_MAX => {
            Err(format!("the name of a setting has at most {PATH_BYTES_MAX} bytes"))
        }
        "" => Ok(key.to_ascii_lowercase()),
        "node_meta" => Ok(format!("{path}.{key}")),
        _ => Ok(format!("{path}.{}", key.to_ascii_lowercase())),
    })
}

impl Reader {
    /// Creates a reader for a join.
    pub(super) fn new(interfaces: Vec<InterfaceAddress>) -> Reader {
        Reader { interfaces, ..Reader::default() }
    }

    /// Reads a command line and its `files`, in the order of Consul 1.22.
    pub(super) fn of_agent(line: &CommandLine, files: &[PathBuf], interfaces: Vec<InterfaceAddress>) -> Reader {
        let mut reader = Reader { reads_all: true, ..Reader::new(interfaces) };
        let given = |value: &FlagValue| Given {
            file: format!("-{}", value.flag),
            line: None,
            path: value.path.clone(),
            text: value.text.clone(),
        };
        line.values.iter().filter(|value| value.is_item).for_each(|value| reader.add(given(value)));
        files.iter().for_each(|path| reader.add_file(path, services_dir::read_consul_text(path)));
        line.values.iter().filter(|value| !value.is_item).for_each(|value| reader.add(given(value)));
        services_dir::inline_texts(&line.sources).for_each(|(name, text)| reader.add_file(&name, Ok(text.to_owned())));
        reader
    }

    pub(super) fn add_file(&mut self, path: &Path, text: Result<String, String>) {
        let file = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if let Err(why) = text.and_then(|text| self.add_text(&file, &text.replace("\r\n", "\n"))) {
            let fate = Fate::Lost(format!("{why}; correct the file, or its settings would be missing"));
            let note = Note { file, line: None, subject: "the file".to_owned(), fate };
            self.losses.push(Loss { note, is_fatal: true });
        }
    }

    fn add_text(&mut self, file: &str, text: &str) -> Result<(), String> {
        let mut count = 0;
        for item in hcl::read_consul(text)? {
            let name = item.keys.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
            if DEFINITIONS.contains(&&*name) || !(self.reads_all || READ.contains(&&*name)) {
                continue;
            }
            let mut values = Vec::new();
            flatten(&extended("", &item.keys)?, &item.value, VALUES_MAX - count, &mut values)?;
            count += values.len().max(1);
            if count > VALUES_MAX {
                return Err(too_many_values());
            }
            let line = Some(hcl::line_of(text, &item));
            values.into_iter().for_each(|(path, text)| self.add(Given { file: file.to_owned(), line, path, text }));
        }
        Ok(())
    }

    fn add(&mut self, given: Given) {
        if LISTS.contains(&&*given.path) {
            self.items.push(given)
        } else {
            _ = self.values.insert(given.path.clone(), given)
        }
    }

    /// Returns a value, unless it is missing or empty.
    pub(super) fn get(&self, path: &str) -> Option<Given> {
        self.values.get(path).filter(|given| !given.text.is_empty()).cloned()
    }

    /// Returns the first of these settings that has a value. The later names are those of older versions.
    pub(super) fn first(&self, paths: &[&str]) -> Option<Given> {
        paths.iter().find_map(|path| self.get(path))
    }

    /// Returns all values but the items of [`LISTS`].
    pub(super) fn all(&self) -> Vec<Given> {
        self.values.values().cloned().collect()
    }

    /// Returns the items of these lists that are not empty.
    pub(super) fn items(&self, paths: &[&str]) -> Vec<Given> {
        self.items.iter().filter(|given| paths.contains(&&*given.path) && !given.text.is_empty()).cloned().collect()
    }

    /// Returns the values whose paths begin with `start`, each after the rest of its path.
    pub(super) fn below(&self, start: &str) -> Vec<(String, Given)> {
        let keyed = |given: &Given| Some((given.path.strip_prefix(start)?.to_owned(), given.clone()));
        self.values.values().filter_map(keyed).collect()
    }

    /// Returns a flag if it is on.
    pub(super) fn flag(&self, path: &str) -> Option<Given> {
        self.get(path).filter(|given| parse_flag(&given.text) == Some(true))
    }

    /// Returns a value after evaluating its templates, or notes the loss.
    pub(super) fn evaluated(&mut self, given: &Given, is_fatal: bool) -> Option<String> {
        let text = template::evaluate(&given.text, &self.interfaces);
        let text =
            text.and_then(|text| if text.trim().is_empty() { Err("the template finds no address") } else { Ok(text) });
        let names: std::collections::BTreeSet<&str> =
            self.interfaces.iter().map(|one| one.name.as_str()).take(32).collect();
        let text = text.map_err(|why| format!("{why}; the interfaces are: {}", Vec::from_iter(names).join(", ")));
        text.map_err(|why| self.lose(given, &why, is_fatal)).ok()
    }

    /// Returns the one address that a setting stands for. A join can do without it.
    pub(super) fn address(&mut self, path: &str) -> Option<IpAddr> {
        let given = self.get(path)?;
        let address = parse_ip(&self.evaluated(&given, self.reads_all)?);
        if address.is_none() {
            self.lose(&given, "must be one IP address, or a template that finds one", self.reads_all);
        }
        address
    }

    pub(super) fn lose(&mut self, given: &Given, why: &str, is_fatal: bool) {
        let Given { file, line, path: subject, .. } = given.clone();
        let note = Note { file, line, subject, fate: Fate::Lost(why.to_owned()) };
        // Both ports may take their addresses from one setting.
        if self.losses.iter().all(|loss| loss.note != note) {
            self.losses.push(Loss { note, is_fatal });
        }
    }
}
