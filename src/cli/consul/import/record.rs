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

const PATH: &str = "holdfast/consul-import";
const NAMESPACE: &str = "default";
const FORMAT: &str = "1";

/// A part of the state that has a sum of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Acl,
    Keys,
    Nodes,
}

impl Part {
    const ALL: [Part; 3] = [Part::Acl, Part::Keys, Part::Nodes];

    /// Returns the name of the part's item in the variable.
    fn item(self) -> &'static str {
        ["acl", "keys", "nodes"][self as usize]
    }

    pub(super) fn words(self) -> &'static str {
        ["Consul tokens, roles or policies", "keys", "external nodes"][self as usize]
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
}

impl Found {
    pub(super) fn of<T>(plan: &Plan<T>) -> Found {
        Found { sum: plan.sum, destroys: plan.changes.iter().any(|change| change.old.is_some()), is_foreign: false }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Record {
    /// The datacenter that was imported.
    datacenter: String,
    /// For each part, the sums that it may have.
    sums: [Vec<u128>; 3],
    /// The highest index of a token that an import has left.
    acl_index: u64,
}

impl Record {
    fn parse(items: &BTreeMap<String, String>) -> Option<Record> {
        items.get("format").filter(|format| *format == FORMAT)?;
        let sums = |part: Part| -> Option<Vec<u128>> {
            items.get(part.item())?.split_whitespace().map(|sum| u128::from_str_radix(sum, 16).ok()).collect()
        };
        Some(Record {
            datacenter: items.get("datacenter")?.clone(),
            sums: [sums(Part::Acl)?, sums(Part::Keys)?, sums(Part::Nodes)?],
            acl_index: items.get("acl_index")?.parse().ok()?,
        })
    }

    fn to_items(&self) -> BTreeMap<String, String> {
        let text = |sums: &[u128]| sums.iter().map(|sum| format!("{sum:x}")).collect::<Vec<_>>().join(" ");
        let sums = Part::ALL.map(|part| (part.item(), text(&self.sums[part as usize])));
        let (datacenter, index) = (self.datacenter.clone(), self.acl_index.to_string());
        let others = [("format", FORMAT.to_owned()), ("datacenter", datacenter), ("acl_index", index)];
        sums.into_iter().chain(others).map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// Returns the record with which a run begins, and the reason why it must be forced, if there is one.
    fn begin(last: Option<&Record>, datacenter: &str, found: [Found; 3]) -> (Record, Option<String>) {
        let other = last.map(|last| last.datacenter.as_str()).filter(|last| *last != datacenter);
        let is_foreign = |part: &Part| match (last, found[*part as usize]) {
            (None, found) => found.destroys,
            (Some(last), found) => {
                other.is_some() || found.is_foreign || !last.sums[*part as usize].contains(&found.sum)
            }
        };
        let foreign = Part::ALL.into_iter().filter(is_foreign).map(Part::words).collect::<Vec<_>>().join(" and its ");
        let why = (!foreign.is_empty()).then(|| match (last, other) {
            (_, Some(other)) => {
                format!("the last import was from the datacenter {other:?}, and this is {datacenter:?}")
            }
            (Some(_), _) => format!("somebody else has changed holdfast's {foreign} since the last complete import"),
            (None, _) => {
                format!("this is the first import, and holdfast's {foreign} include some that differ from Consul's")
            }
        });
        let sums = Part::ALL.map(|part| if is_foreign(&part) { Vec::new() } else { vec![found[part as usize].sum] });
        (Record { datacenter: datacenter.to_owned(), sums, acl_index: last.map_or(0, |last| last.acl_index) }, why)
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
    pub(super) fn begin(&mut self, datacenter: &str, found: [Found; 3]) -> Option<String> {
        let why;
        (self.next, why) = Record::begin(self.stored.as_ref(), datacenter, found);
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

    const FORMAT_1: &str = r#"{"format":"1","datacenter":"dc1","acl":"0","acl_index":"7",
        "keys":"a 2076190cc3f3377500b87144cf87ddf6","nodes":""}"#;

    #[test]
    fn a_record_of_format_1_is_read_and_written_alike() {
        let items: BTreeMap<String, String> = serde_json::from_str(FORMAT_1).unwrap();
        let record = Record::parse(&items).unwrap();
        assert_eq!(record.sums, [vec![0], vec![10, Name::of(Kind::Key, "k").digest([&[0; 8][..], b"v"])], vec![]]);
        assert_eq!(record.to_items(), items);
        assert_eq!(Record::parse(&serde_json::from_str(&FORMAT_1.replace("\"1\"", "\"2\"")).unwrap()), None);
    }

    #[test]
    fn a_run_needs_force_unless_the_state_is_an_imports_own() {
        let keys = |sum, destroys| [Found::default(), Found { sum, destroys, is_foreign: false }, Found::default()];
        let interrupted = Record { datacenter: "dc1".to_owned(), sums: [vec![0], vec![1, 2], vec![0]], acl_index: 0 };
        for (last, datacenter, found, needs_force) in [
            (None, "dc1", keys(5, false), false),
            (None, "dc1", keys(5, true), true),
            (Some(&interrupted), "dc1", keys(1, true), false),
            (Some(&interrupted), "dc1", keys(2, true), false),
            (Some(&interrupted), "dc1", keys(3, false), true),
            (Some(&interrupted), "dc2", keys(2, true), true),
        ] {
            let (begun, why) = Record::begin(last, datacenter, found);
            assert_eq!(why.is_some(), needs_force, "{last:?} {datacenter} {found:?}");
            assert_eq!(
                Record::begin(Some(&begun), datacenter, found).1.is_some(),
                needs_force,
                "after an interruption"
            );
        }
    }
}
