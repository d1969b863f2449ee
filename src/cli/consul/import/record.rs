//! The record by which a run tells the work of earlier runs from the writes of others.
//!
//! The record is a variable. For each part of the state, it has the sum of the digests of all objects as the last run
//! has left them. Before each write, a run adds the sum that the write will lead to. So the state matches the record
//! wherever a run is interrupted, and any other write or deletion makes them differ, even one during a run.
//!
//! A forced run records no sum for a part until it has finished that part. If it is interrupted, the next run must be
//! forced too. The record is written with check-and-set, so of two runs at once, the earlier one stops.

use std::collections::BTreeMap;

use crate::cli::Failure;
use crate::client::{Client, Scope, Variables, Written};

use super::Run;
use super::compare::Plan;
use super::survey::Source;

const PATH: &str = "holdfast/consul-import";
const NAMESPACE: &str = "default";
const FORMAT: &str = "1";
/// The number of [`Part`]s.
const PARTS: usize = 4;

/// A part of the state that has a sum of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Acl,
    Keys,
    Nodes,
    Queries,
}

impl Part {
    const ALL: [Part; PARTS] = [Part::Acl, Part::Keys, Part::Nodes, Part::Queries];

    /// Returns the name of the part's item in the variable.
    fn item(self) -> &'static str {
        ["acl", "keys", "nodes", "queries"][self as usize]
    }

    pub(super) fn words(self) -> &'static str {
        ["Consul tokens, roles or policies", "keys", "external nodes", "prepared queries"][self as usize]
    }
}

/// One part as a run finds it in holdfast.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Found {
    pub(super) sum: u128,
    /// Whether the run would replace or delete anything.
    pub(super) destroys: bool,
    /// Whether there is a write of somebody else that the sum does not cover.
    pub(super) is_foreign: bool,
    /// Whether Consul has nothing of this part, as after the loss of its data.
    pub(super) is_absent: bool,
}

impl Found {
    pub(super) fn of<T>(plan: &Plan<T>) -> Found {
        Found { sum: plan.sum, destroys: plan.changes.iter().any(|change| change.old.is_some()), ..Found::default() }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Record {
    /// The datacenter that was imported.
    datacenter: String,
    /// The raft IDs of its servers at the last run.
    servers: Vec<String>,
    /// For each part, the sums that it may have.
    sums: [Vec<u128>; PARTS],
    /// The highest index of a token that an import has left.
    acl_index: u64,
}

impl Record {
    fn parse(items: &BTreeMap<String, String>) -> Option<Record> {
        items.get("format").filter(|format| *format == FORMAT)?;
        let sums = |part: Part| -> Option<Vec<u128>> {
            items.get(part.item())?.split_whitespace().map(|sum| u128::from_str_radix(sum, 16).ok()).collect()
        };
        // The imports of version 0.1.4 have left no prepared query.
        let of_queries = if items.contains_key(Part::Queries.item()) { sums(Part::Queries)? } else { vec![0] };
        Some(Record {
            datacenter: items.get("datacenter")?.clone(),
            servers: items.get("servers")?.split_whitespace().map(str::to_owned).collect(),
            sums: [sums(Part::Acl)?, sums(Part::Keys)?, sums(Part::Nodes)?, of_queries],
            acl_index: items.get("acl_index")?.parse().ok()?,
        })
    }

    fn to_items(&self) -> BTreeMap<String, String> {
        let text = |sums: &[u128]| sums.iter().map(|sum| format!("{sum:x}")).collect::<Vec<_>>().join(" ");
        let sums = Part::ALL.map(|part| (part.item(), text(&self.sums[part as usize])));
        let (datacenter, index) = (self.datacenter.clone(), self.acl_index.to_string());
        let servers = self.servers.join(" ");
        let others =
            [("format", FORMAT.to_owned()), ("datacenter", datacenter), ("servers", servers), ("acl_index", index)];
        sums.into_iter().chain(others).map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// Returns the record with which a run begins, and the reason why it must be forced, if there is one.
    fn begin(
        last: Option<&Record>,
        datacenter: &str,
        servers: &[String],
        found: [Found; PARTS],
    ) -> (Record, Option<String>) {
        let other = last.and_then(|last| last.other_source(datacenter, servers));
        let is_foreign = |part: Part| match (last, found[part as usize]) {
            (None, found) => found.destroys,
            (Some(last), found) => found.is_foreign || !last.sums[part as usize].contains(&found.sum),
        };
        let is_lost = |part: Part| last.is_some() && found[part as usize].is_absent && found[part as usize].destroys;
        let words = |is_meant: &dyn Fn(Part) -> bool| {
            let words: Vec<_> = Part::ALL.into_iter().filter(|part| is_meant(*part)).map(Part::words).collect();
            (!words.is_empty()).then(|| words.join(" and its "))
        };
        let foreign = words(&is_foreign).map(|foreign| match last {
            Some(_) => format!("somebody else has changed holdfast's {foreign} since the last complete import"),
            None => {
                format!("this is the first import, and holdfast's {foreign} include some that differ from Consul's")
            }
        });
        let lost = words(&is_lost).map(|lost| format!("Consul no longer has any of holdfast's {lost}"));
        let sums = Part::ALL.map(|part| match other.is_some() || is_foreign(part) || is_lost(part) {
            true => Vec::new(),
            false => vec![found[part as usize].sum],
        });
        let why = [other, foreign, lost].into_iter().flatten().reduce(|one, next| format!("{one}; {next}"));
        let acl_index = last.map_or(0, |last| last.acl_index);
        (Record { datacenter: datacenter.to_owned(), servers: servers.to_vec(), sums, acl_index }, why)
    }

    /// Returns how a source differs from the recorded one, if it does. Servers are replaced one by one, so one in
    /// common is enough.
    fn other_source(&self, datacenter: &str, servers: &[String]) -> Option<String> {
        if self.datacenter != datacenter {
            return Some(format!(
                "the last import was from the datacenter {:?}, and this is {datacenter:?}",
                self.datacenter
            ));
        }
        let why = "the last import was from another Consul cluster, which has no server in common with this one";
        servers.iter().all(|id| !self.servers.contains(id)).then(|| why.to_owned())
    }
}

/// Keeps the record in step with the writes of one run.
pub(super) struct Journal {
    variables: Variables<Client>,
    /// The record in the cluster, and its index or 0.
    stored: Option<Record>,
    index: u64,
    next: Record,
}

impl Journal {
    pub(super) fn read(run: &Run<'_>) -> Result<Journal, Failure> {
        let (region, token) = (run.context.region.clone(), run.context.token.clone());
        let variables = Variables::new(&run.client, Scope { region, namespace: NAMESPACE.to_owned(), token });
        let variable = variables.get(PATH)?;
        let unknown = || {
            let remedy = "use the version that has written it, or purge it";
            Failure::Other(format!("the variable {PATH} is not a record of format {FORMAT}: {remedy}"))
        };
        let stored = variable.as_ref().map(|it| it.items.as_ref().and_then(Record::parse).ok_or_else(unknown));
        let (stored, index) = (stored.transpose()?, variable.as_ref().map_or(0, |it| it.modify_index));
        Ok(Journal { variables, stored, index, next: Record::default() })
    }

    pub(super) fn acl_index(&self) -> u64 {
        self.stored.as_ref().map_or(0, |record| record.acl_index)
    }

    /// Returns the reason why the run must be forced, if there is one. Writes nothing.
    pub(super) fn begin(&mut self, source: &Source, found: [Found; PARTS]) -> Option<String> {
        let why;
        (self.next, why) = Record::begin(self.stored.as_ref(), &source.datacenter, &source.servers, found);
        why
    }

    /// Announces a write that takes the sum of a part from `before` to `after`.
    pub(super) fn announce(&mut self, part: Part, before: u128, after: u128) -> Result<(), Failure> {
        let sums = &mut self.next.sums[part as usize];
        if !sums.is_empty() {
            *sums = vec![before, after];
        }
        self.save()
    }

    /// Records that a part is finished, and has this sum.
    pub(super) fn finish(&mut self, part: Part, sum: u128) -> Result<(), Failure> {
        self.next.sums[part as usize] = vec![sum];
        self.save()
    }

    /// Like [`Journal::finish`], for the tokens, of which none has a higher index than `index`.
    pub(super) fn finish_acl(&mut self, sum: u128, index: u64) -> Result<(), Failure> {
        self.next.acl_index = index;
        self.finish(Part::Acl, sum)
    }

    /// Writes the record, unless the cluster has it already.
    pub(super) fn save(&mut self) -> Result<(), Failure> {
        if self.stored.as_ref() != Some(&self.next) {
            let Written::Done(index) = self.variables.put_if(PATH, self.index, self.next.to_items())? else {
                return Err(Failure::Other(format!("another import is running: it has changed the variable {PATH}")));
            };
            (self.stored, self.index) = (Some(self.next.clone()), index);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::compare::{Kind, Name};
    use super::*;

    const FORMAT_1: &str = r#"{"format":"1","datacenter":"dc1","servers":"s1 s2","acl":"0","acl_index":"7",
        "keys":"a 2076190cc3f3377500b87144cf87ddf6","nodes":""}"#;

    #[test]
    fn a_record_of_format_1_is_read_and_written_alike() {
        let mut items: BTreeMap<String, String> = serde_json::from_str(FORMAT_1).unwrap();
        let record = Record::parse(&items).unwrap();
        assert_eq!(
            record.sums,
            [vec![0], vec![10, Name::of(Kind::Key, "k").digest([&[0; 8][..], b"v"])], vec![], vec![0]]
        );
        items.insert("queries".to_owned(), "0".to_owned());
        assert_eq!(record.to_items(), items);
        assert_eq!(Record::parse(&items), Some(record));
        assert_eq!(Record::parse(&serde_json::from_str(&FORMAT_1.replace("\"1\"", "\"2\"")).unwrap()), None);
    }

    #[test]
    fn a_run_needs_force_unless_the_state_is_an_imports_own() {
        let none = Found::default();
        let keys = |sum, destroys| [none, Found { sum, destroys, ..none }, none, none];
        let (servers, sums) = (vec!["s1".to_owned()], [vec![0], vec![1, 2], vec![0], vec![0]]);
        let interrupted = Record { datacenter: "dc1".to_owned(), servers: servers.clone(), sums, acl_index: 0 };
        let emptied = |destroys| keys(2, destroys).map(|found| Found { is_absent: true, ..found });
        for (last, datacenter, found, needs_force) in [
            (None, "dc1", keys(5, false), false),
            (None, "dc1", keys(5, true), true),
            (Some(&interrupted), "dc1", keys(1, true), false),
            (Some(&interrupted), "dc1", keys(2, true), false),
            (Some(&interrupted), "dc1", keys(3, false), true),
            (Some(&interrupted), "dc2", keys(2, true), true),
            (Some(&interrupted), "dc1", emptied(true), true),
            (Some(&interrupted), "dc1", emptied(false), false),
        ] {
            let (begun, why) = Record::begin(last, datacenter, &servers, found);
            assert_eq!(why.is_some(), needs_force, "{last:?} {datacenter} {found:?}");
            assert_eq!(
                Record::begin(Some(&begun), datacenter, &servers, found).1.is_some(),
                needs_force,
                "after an interruption"
            );
        }
    }
}
