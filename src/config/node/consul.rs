//! Combines Consul's files in `node.services_dir` into instances and checks, and says what becomes of each definition.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use crate::base::service::{
    CONFIGURED_CHECKS_MAX, CheckDefinition, CheckKind, Definition, SERVICES_PER_NODE_MAX, Usage, claim_id,
};

/// One thing that a file defines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// An instance, without its checks.
    Service(Box<Definition>),
    /// A check, after the ID of its instance, which is empty for the node.
    Check(String, Box<CheckDefinition>),
    /// The subject of something that is left out, and the reason.
    Lost(String, String),
}

/// The parts of a file, each after its line.
pub(crate) type Parts = Arc<[(usize, Part)]>;

/// A file that cannot be used.
#[derive(Debug)]
pub(crate) struct Unusable {
    pub(crate) why: String,
    /// The IDs of the instances to which the file seems to give a check. The node's is empty.
    pub(crate) checked: Vec<String>,
}

/// The fate of a part or of a whole file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Served,
    /// A check is served if `node.allow_commands` is set.
    Command,
    /// The part is left out, for this reason.
    Lost(String),
    /// A file is skipped, or a check does not run, for this reason.
    Fault(String),
}

/// A definition or a setting, and where it stands.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    /// The name of the file without its directory, or a flag.
    pub(crate) file: String,
    /// `None` for the whole file.
    pub(crate) line: Option<usize>,
    pub(crate) subject: String,
}

impl Place {
    pub(crate) fn whole(file: String) -> Place {
        Place { file, line: None, subject: "the file".to_owned() }
    }

    pub(crate) fn position(&self) -> String {
        self.line.map_or_else(|| self.file.clone(), |line| format!("{}:{line}", self.file))
    }

    /// Returns a message with the position, the subject and a reason.
    pub(crate) fn message(&self, why: &str) -> String {
        match self.line {
            Some(_) => format!("{}: {}: {why}", self.position(), self.subject),
            None => format!("{}: {why}", self.file),
        }
    }
}

/// The fate of a part, with its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Note {
    pub(crate) place: Place,
    pub(crate) fate: Fate,
}

/// All that Consul's files define.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConsulFiles {
    /// The version of each file that is in use.
    in_use: BTreeMap<PathBuf, Parts>,
    pub(crate) services: Vec<Definition>,
    /// The checks of the node.
    pub(crate) checks: Vec<CheckDefinition>,
    /// For each instance that has a check which the agent cannot give it, by its ID, the reason.
    pub(crate) unchecked: BTreeMap<String, String>,
    /// For each of Consul's files that has checks for the node or for instances outside of it, the IDs of these owners.
    /// A skipped file has `None`.
    pub(crate) checked_by_file: BTreeMap<String, Option<BTreeSet<String>>>,
    /// In the order of files and lines.
    pub(crate) notes: Vec<Note>,
}

/// The numbers of instances and checks, and the size of the instances, which have limits.
struct Totals(usize, usize, Usage);

impl Totals {
    /// Adds a file, unless that exceeds a limit.
    fn add(&mut self, parts: &Parts) -> Result<(), String> {
        let services =
            parts.iter().filter_map(|(_, part)| if let Part::Service(one) = part { Some(&**one) } else { None });
        let count = self.0 + services.clone().count();
        let checks = self.1 + parts.iter().filter(|(_, part)| matches!(part, Part::Check(..))).count();
        let usage: Usage = services.map(Usage::of).chain([self.2]).sum();
        let limits = [(count, SERVICES_PER_NODE_MAX, "services"), (checks, CONFIGURED_CHECKS_MAX, "checks")];
        let mut limits = limits.into_iter().chain(usage.against(Usage::OF_FILES_MAX));
        if let Some((_, most, what)) = limits.find(|(count, most, _)| count > most) {
            return Err(format!("a node has at most {most} {what} in its files"));
        }
        *self = Totals(count, checks, usage);
        Ok(())
    }
}

/// Returns the IDs of the instances that these parts give a check.
fn owners_of_checks(parts: &Parts) -> Vec<String> {
    parts
        .iter()
        .filter_map(|(_, part)| if let Part::Check(owner, _) = part { Some(owner.clone()) } else { None })
        .collect()
}

/// Like [`owners_of_checks`], without the instances that these parts define.
fn owners_outside(parts: &Parts) -> BTreeSet<String> {
    let is_defined =
        |id: &str| parts.iter().any(|(_, part)| matches!(part, Part::Service(one) if one.registered_id() == Some(id)));
    owners_of_checks(parts).into_iter().filter(|id| !is_defined(id)).collect()
}

impl ConsulFiles {
    /// Returns the message about the first file that could not be read.
    pub(crate) fn unread_file(&self) -> Option<String> {
        self.notes.iter().find_map(|note| match &note.fate {
            Fate::Fault(why) if note.place.line.is_none() => Some(note.place.message(why)),
            _ => None,
        })
    }

    /// Combines the files as they were read, in their order. One with an error keeps the version that `self` has.
    /// `beside` are the instances from TOML, and `node_checks` the checks of the node from there.
    pub(crate) fn updated(
        &self,
        read: Vec<(PathBuf, Result<Parts, Unusable>)>,
        (beside, node_checks): (&[Definition], &[CheckDefinition]),
    ) -> ConsulFiles {
        let mut new = ConsulFiles::default();
        let mut usage = Totals(beside.len(), beside.iter().map(|one| one.checks.len()).sum(), Usage::default());
        let mut all = Vec::new();
        for (path, parts) in read {
            let file = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let fitting = parts.and_then(|parts| match usage.add(&parts) {
                Ok(()) => Ok(parts),
                Err(why) => Err(Unusable { why, checked: owners_of_checks(&parts) }),
            });
            let parts = match fitting {
                Ok(parts) => parts,
                Err(Unusable { why, checked }) => {
                    let kept = self.in_use.get(&path).filter(|old| usage.add(old).is_ok());
                    let result = if kept.is_some() { "its last good version stays in use" } else { "it is skipped" };
                    let fate = Fate::Fault(format!("{why}; {result}"));
                    new.notes.push(Note { place: Place::whole(file.clone()), fate });
                    let Some(kept) = kept else {
                        let why = format!("the file {file} has this check, but cannot be used");
                        new.unchecked.extend(checked.into_iter().map(|id| (id, why.clone())));
                        new.checked_by_file.insert(file, None);
                        continue;
                    };
                    Arc::clone(kept)
                }
            };
            all.extend(parts.iter().map(|(line, part)| (file.clone(), *line, part.clone())));
            let outside = owners_outside(&parts);
            if !outside.is_empty() {
                new.checked_by_file.insert(file, Some(outside));
            }
            new.in_use.insert(path, parts);
        }
        new.combine(&all, node_checks);
        new.checks.extend(new.unchecked.remove("").map(|why| CheckDefinition::stand_in("", why)));
        new.notes.sort_by_key(|note| (note.place.file.clone(), note.place.line));
        new
    }

    /// Adds the parts. As in Consul 1.7.3, the last definition with an ID counts.
    fn combine(&mut self, all: &[(String, usize, Part)], node_checks: &[CheckDefinition]) {
        let (mut service_at, mut check_at) = (BTreeMap::new(), BTreeMap::new());
        for (at, (_, _, part)) in all.iter().enumerate() {
            match part {
                Part::Service(one) => _ = service_at.insert(one.registered_id().unwrap_or_default(), at),
                Part::Check(owner, check) => _ = check_at.insert((owner.as_str(), check.id.as_str()), at),
                Part::Lost(..) => {}
            }
        }
        let is_last =
            |at: usize, one: &Definition| service_at.get(one.registered_id().unwrap_or_default()) == Some(&at);
        self.services.extend(all.iter().enumerate().filter_map(|(at, (_, _, part))| match part {
            Part::Service(one) if is_last(at, one) => Some(Definition::clone(one)),
            _ => None,
        }));
        let replaced = || Fate::Lost("a later definition has the same ID".to_owned());
        let mut ids: BTreeSet<String> = node_checks.iter().map(|check| check.name.clone()).collect();
        for (at, (file, line, part)) in all.iter().enumerate() {
            let (subject, fate) = match part {
                Part::Service(one) => {
                    let subject = format!("service {:?}", one.registered_id().unwrap_or_default());
                    (subject, if is_last(at, one) { Fate::Served } else { replaced() })
                }
                Part::Check(owner, check) if check_at.get(&(owner.as_str(), check.id.as_str())) != Some(&at) => {
                    (format!("check {:?}", check.id), replaced())
                }
                Part::Check(owner, check) => {
                    let (subject, mut check) = (format!("check {:?}", check.id), CheckDefinition::clone(check));
                    // Consul would leave one of the owners unchecked.
                    if !ids.insert(check.id.clone()) {
                        let suffix = if owner.is_empty() { "node" } else { owner };
                        check.id = claim_id(&format!("{}:{suffix}", check.id), &mut ids);
                    }
                    if check.alias().is_some_and(|id| !id.is_empty() && id == owner) {
                        check = check.unserved("alias_service: a service cannot follow itself");
                    }
                    (subject, self.add_check(owner, check))
                }
                Part::Lost(subject, why) => (subject.clone(), Fate::Lost(why.clone())),
            };
            self.notes.push(Note { place: Place { file: file.clone(), line: Some(*line), subject }, fate });
        }
    }

    fn add_check(&mut self, owner: &str, check: CheckDefinition) -> Fate {
        let checks = match self.services.iter_mut().find(|one| one.registered_id() == Some(owner)) {
            Some(service) => &mut service.checks,
            None if owner.is_empty() => &mut self.checks,
            None => {
                let why =
                    format!("a file has the check {:?} for this instance; define the instance there too", check.id);
                self.unchecked.insert(owner.to_owned(), why);
                return Fate::Fault(format!("none of these files defines its service {owner:?}"));
            }
        };
        let fate = match &check.kind {
            CheckKind::Unserved(why) => Fate::Fault(format!("{why}; the check is always critical")),
            _ if check.command().is_some() => Fate::Command,
            _ => Fate::Served,
        };
        checks.push(check);
        fate
    }
}
