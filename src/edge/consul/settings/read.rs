//! Collects the values of Consul's settings from its files and flags, each with its place and its row of the table.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::flags::CommandLine;
use super::table::{Kind, Mode, Setting, Verdict};
use crate::config::consul::{parse_flag, parse_ip};
use crate::config::node::consul::Place;
use crate::edge::consul::template;
use crate::edge::net::interfaces::InterfaceAddress;
use crate::edge::node::services_dir;
use crate::wire::hcl::{self, Value};

/// Maximum number of values of settings in one file. Finding the line of each setting takes a pass over the text.
pub(in crate::edge::consul) const VALUES_MAX: usize = 4096;
/// Maximum length of the path of a setting, which each of its values repeats.
pub(in crate::edge::consul) const PATH_BYTES_MAX: usize = 1024;
/// The definitions, which are no settings.
const DEFINITIONS: [&str; 4] = ["service", "services", "check", "checks"];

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
    pub(super) row: &'static Setting,
}

/// The verdict on a setting or a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) place: Place,
    pub(crate) verdict: Verdict,
    /// The equivalent in holdfast, or the reason.
    pub(crate) detail: String,
}

impl Finding {
    /// Returns the text of a warning or an error, with the place.
    pub(crate) fn message(&self) -> String {
        self.place.message(&match self.verdict {
            Verdict::Replaced => format!("ignored; in its place, holdfast has {}", self.detail),
            Verdict::Lost | Verdict::Unknown => format!("ignored: {}", self.detail),
            _ => self.detail.clone(),
        })
    }
}

/// The values that count, and the losses that their consumers have found.
pub(in crate::edge::consul) struct Reader {
    pub(super) mode: Mode,
    pub(super) is_dev: bool,
    /// The last value of each path, since a later file wins.
    values: BTreeMap<String, Given>,
    /// The paths that the present file has set.
    of_this_file: BTreeSet<String>,
    /// The items of the settings that are lists.
    items: Vec<Given>,
    pub(super) interfaces: Vec<InterfaceAddress>,
    templates: template::Budget,
    losses: Vec<Finding>,
}

/// Adds the path and the text of each value below `path`. Only the keys that the user chooses keep their case.
///
/// # Errors
/// `into` would have more than `room` values, or a path is too long.
pub(in crate::edge::consul) fn flatten(
    path: &str,
    value: &Value,
    room: usize,
    into: &mut Vec<(String, String)>,
) -> Result<(), String> {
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

/// Returns the newer names of a setting. Below `tls`, the name for one port is no synonym of that for all.
fn newer_spellings(given: &Given) -> Vec<&'static str> {
    let Some(nth) = given.row.paths().position(|path| path == given.path) else { return Vec::new() };
    let newer = given.row.paths().take(nth);
    match &*given.path {
        "verify_incoming_rpc" => vec!["tls.internal_rpc.verify_incoming"],
        "verify_incoming_https" => vec!["tls.https.verify_incoming"],
        path if path.starts_with("tls.") => Vec::new(),
        _ if given.row.path.starts_with("tls.") => newer.last().into_iter().collect(),
        _ => newer.collect(),
    }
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
    pub(in crate::edge::consul) fn new(mode: Mode, interfaces: Vec<InterfaceAddress>) -> Reader {
        let (values, of_this_file, items, templates, losses) = Default::default();
        Reader { mode, is_dev: false, values, of_this_file, items, interfaces, templates, losses }
    }

    /// Reads a command line and its `files`, in the order of Consul 1.22.
    pub(super) fn of_agent(line: &CommandLine, files: &[PathBuf], interfaces: Vec<InterfaceAddress>) -> Reader {
        let mut reader = Reader { is_dev: line.is_dev, ..Reader::new(Mode::Agent, interfaces) };
        let (items, others): (Vec<_>, Vec<_>) = line.values.iter().cloned().partition(|it| it.row.kind == Kind::List);
        items.into_iter().for_each(|given| reader.add(given));
        files.iter().for_each(|path| reader.add_file(path, services_dir::read_consul_text(path)));
        others.into_iter().for_each(|given| reader.add(given));
        services_dir::inline_texts(&line.sources).for_each(|(name, text)| reader.add_file(&name, Ok(text.to_owned())));
        reader
    }

    pub(in crate::edge::consul) fn add_file(&mut self, path: &Path, text: Result<String, String>) {
        let file = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if let Err(why) = text.and_then(|text| self.add_text(&file, &text.replace("\r\n", "\n"))) {
            let detail = format!("{why}; correct the file, or its settings would be missing");
            self.losses.push(Finding { place: Place::whole(file), verdict: Verdict::Refused, detail });
        }
    }

    fn add_text(&mut self, file: &str, text: &str) -> Result<(), String> {
        let (mut count, lines) = (0, hcl::Lines::of(text));
        self.of_this_file.clear();
        for item in hcl::read_consul_file(text)? {
            let name = item.keys.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
            if DEFINITIONS.contains(&&*name) {
                continue;
            }
            let mut values = Vec::new();
            flatten(&extended("", &item.keys)?, &item.value, VALUES_MAX - count, &mut values)?;
            count += values.len().max(1);
            if count > VALUES_MAX {
                return Err(too_many_values());
            }
            let line = Some(lines.get(&item));
            for (path, text) in values {
                self.add(Given { file: file.to_owned(), line, row: Setting::of(&path).0, path, text });
            }
        }
        Ok(())
    }

    fn add(&mut self, given: Given) {
        if given.row.kind == Kind::List {
            return self.items.push(given);
        }
        // Consul converts old spellings in each file, so they replace the newer ones of earlier files.
        for newer in newer_spellings(&given).into_iter().filter(|path| !self.of_this_file.contains(*path)) {
            self.values.remove(newer);
        }
        self.of_this_file.insert(given.path.clone());
        self.values.insert(given.path.clone(), given);
    }

    /// Whether the table lets a value be read in this mode. Any other yields its verdict.
    fn takes(&self, given: &Given) -> bool {
        given.row.ruling(self.mode).0 == Verdict::Taken
    }

    /// Returns the values of the setting with this present path that are not empty. The one that applies is first.
    pub(super) fn all(&self, path: &str) -> Vec<Given> {
        let (row, _) = Setting::of(path);
        debug_assert_eq!(row.path, path);
        let items = self.items.iter().filter(|given| given.row.path == path);
        let all = row.paths().filter_map(|path| self.values.get(path)).chain(items);
        all.filter(|given| self.takes(given) && !given.text.is_empty()).cloned().collect()
    }

    pub(super) fn get(&self, path: &str) -> Option<Given> {
        self.all(path).into_iter().next()
    }

    /// Returns the values of a map, each after its key.
    pub(super) fn entries(&self, path: &str) -> Vec<(String, Given)> {
        let all = self.values.values().filter(|given| given.row.path == path && self.takes(given));
        all.map(|given| (given.path[path.len() + 1..].to_owned(), given.clone())).collect()
    }

    /// Returns the texts of the settings whose present paths begin with `start`, whatever their verdicts.
    pub(super) fn mentioned(&self, start: &'static str) -> impl Iterator<Item = &str> {
        let all = self.values.values().filter(move |given| given.row.path.starts_with(start));
        all.map(|given| given.text.as_str()).filter(|text| !text.is_empty())
    }

    /// Converts a value, or refuses it as not being `wanted`.
    pub(super) fn value<T>(&mut self, path: &str, wanted: &str, convert: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let given = self.get(path)?;
        convert(&given.text).or_else(|| {
            self.lose(&given, Verdict::Refused, &format!("must be {wanted}"));
            None
        })
    }

    pub(super) fn switch(&mut self, path: &str) -> Option<bool> {
        self.value(path, "true or false", parse_flag)
    }

    pub(super) fn is_on(&mut self, path: &str) -> bool {
        self.switch(path) == Some(true)
    }

    /// Returns a value after evaluating its templates. A failure gets this verdict.
    pub(super) fn evaluated(&mut self, given: &Given, verdict: Verdict) -> Option<String> {
        let text = template::evaluate(&given.text, &self.interfaces, &mut self.templates);
        let text =
            text.and_then(|text| if text.trim().is_empty() { Err("the template finds no address") } else { Ok(text) });
        let names: BTreeSet<&str> = self.interfaces.iter().map(|one| one.name.as_str()).take(32).collect();
        let text = text.map_err(|why| format!("{why}; the interfaces are: {}", Vec::from_iter(names).join(", ")));
        text.map_err(|why| self.lose(given, verdict, &why)).ok()
    }

    /// Returns the one address that a setting stands for. A join can do without it.
    pub(super) fn address(&mut self, path: &str) -> Option<IpAddr> {
        let verdict = if self.mode == Mode::Join { Verdict::Changed } else { Verdict::Refused };
        let given = self.get(path)?;
        let address = parse_ip(&self.evaluated(&given, verdict)?);
        if address.is_none() {
            self.lose(&given, verdict, "must be one IP address, or a template that finds one");
        }
        address
    }

    /// Notes that a value of a setting that is taken does not carry over.
    pub(super) fn lose(&mut self, given: &Given, verdict: Verdict, why: &str) {
        let Given { file, line, path: subject, .. } = given.clone();
        let finding = Finding { place: Place { file, line, subject }, verdict, detail: why.to_owned() };
        // Both ports may take their addresses from one setting.
        if !self.losses.contains(&finding) {
            self.losses.push(finding);
        }
    }

    /// Returns the table's verdict on each setting, unless its value is among the losses, which follow.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let lost: BTreeSet<&str> = self.losses.iter().map(|loss| loss.place.subject.as_str()).collect();
        let mut found: BTreeMap<&str, (bool, Finding)> = BTreeMap::new();
        for given in self.values.values().chain(&self.items).filter(|given| !lost.contains(&*given.path)) {
            let (subject, is_off) = (Setting::of(&given.path).1, given.row.is_off(&given.text));
            let (verdict, detail) = match given.row.ruling(self.mode) {
                (verdict, _) if is_off && verdict != Verdict::Taken => {
                    (Verdict::Unneeded, "the value turns nothing on")
                }
                ruling => ruling,
            };
            // A block or a list has one verdict, which is that of its first value that turns something on.
            if found.get(subject).is_none_or(|(was_off, _)| *was_off && !is_off) {
                let place = Place { file: given.file.clone(), line: given.line, subject: subject.to_owned() };
                found.insert(subject, (is_off, Finding { place, verdict, detail: detail.to_owned() }));
            }
        }
        found.into_values().map(|(_, finding)| finding).chain(self.losses.iter().cloned()).collect()
    }
}
