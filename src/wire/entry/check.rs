//! The results of checks, as agents publish them and as the log and the state keep them.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::fmt;
use std::sync::Arc;

use crate::base::service::{CHECKS_PER_OWNER_MAX, CheckStatus, ID_BYTES_MAX, OUTPUT_BYTES_MAX, REASON_BYTES_MAX};
use crate::wire::body::health::HealthCondition;
use crate::wire::class::client::IN_MAINTENANCE;
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result, shared};
use crate::wire_structs;

/// The values of [`CheckRecord::kind`], which are Consul's. Later versions may add others.
pub(crate) mod kind {
    pub(crate) const HTTP: &str = "http";
    pub(crate) const TCP: &str = "tcp";
    pub(crate) const GRPC: &str = "grpc";
    pub(crate) const ALIAS: &str = "alias";
    pub(crate) const SCRIPT: &str = "script";
    /// A check that cannot run. Consul has no such kind.
    pub(crate) const UNSERVED: &str = "unserved";
    pub(crate) const TTL: &str = "ttl";
    pub(crate) const MAINTENANCE: &str = "maintenance";
}

/// Number of values in an encoded record, apart from its notes, its definition and its times.
/// A reader skips those that a later version has appended.
const RECORD_VALUES: usize = 7;
/// The code of a status that is [presumed](CheckRecord::is_presumed). A reader that lacks a code takes it as critical.
const PRESUMED_CODE: u64 = 3;
/// The number of the only record in a list whose checks are [omitted](CheckList::omitted). No check has it.
const OMITTED_NUMBER: u64 = 0xffff;
/// Size of that list, which is less than that of any check of an agent.
const OMITTED_BYTES: usize = 10;
/// Maximum length of a kind, of a time and of a target.
const KIND_BYTES_MAX: usize = 16;
const TIME_BYTES_MAX: usize = 32;
const TARGET_BYTES_MAX: usize = 128;

/// One check of an instance or of a node, with its result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckRecord<'a> {
    /// The ID and the name; each is empty for the default, which saves memory.
    pub(crate) id: &'a str,
    pub(crate) name: &'a str,
    /// The position, from 1, among several checks without an ID; otherwise 0.
    pub(crate) number: u64,
    pub(crate) kind: &'a str,
    /// The target of the check, without secrets. For a maintenance, who has begun it.
    pub(crate) target: &'a str,
    /// `None` while the agent has no result. The servers store none such.
    pub(crate) status: Option<CheckStatus>,
    /// Whether the status is critical only because the agent has no result yet.
    pub(crate) is_presumed: bool,
    /// Text from the checked program, or the reason for a maintenance.
    pub(crate) output: &'a str,
    /// The words of whoever has registered the check.
    pub(crate) notes: &'a str,
    /// A JSON object that describes a check which no agent runs; empty for none.
    pub(crate) definition: &'a str,
    /// The interval and the timeout as Consul shows them.
    pub(crate) times: [&'a str; 2],
}

impl<'a> CheckRecord<'a> {
    pub(crate) fn is_maintenance(&self) -> bool {
        self.kind == kind::MAINTENANCE
    }

    pub(crate) fn is_critical(&self) -> bool {
        self.status == Some(CheckStatus::Critical)
    }

    /// Returns the ID that the check was given, or the one that Consul would give it. `owner` is Consul's ID of the
    /// check's instance, or `None` for the node. The state finds the checks of sessions by it, so it must never change.
    pub(crate) fn consul_id(&self, owner: Option<&str>) -> Cow<'a, str> {
        match owner {
            _ if !self.id.is_empty() => self.id.into(),
            None => self.name.into(),
            Some(owner) if self.is_maintenance() => ["_service_maintenance:", owner].concat().into(),
            Some(owner) if self.number > 0 => format!("service:{owner}:{}", self.number).into(),
            Some(owner) => ["service:", owner].concat().into(),
        }
    }

    /// Whether both records are results of the same check.
    pub(crate) fn is_of_same_check(&self, other: &CheckRecord<'_>) -> bool {
        (self.id, self.number, self.kind, self.target) == (other.id, other.number, other.kind, other.target)
    }

    /// Returns the output as a reason, which leaves out the body of an HTTP response.
    pub(crate) fn summary(&self) -> &'a str {
        if self.kind == kind::HTTP { self.output.lines().next().unwrap_or_default() } else { self.output }
    }

    fn encode(&self, e: &mut Encoder) {
        let optional = [self.notes, self.definition, self.times[0], self.times[1]];
        let later = optional.iter().rposition(|text| !text.is_empty()).map_or(0, |last| last + 1);
        e.array(RECORD_VALUES + later);
        e.str(&printable(self.id, ID_BYTES_MAX));
        e.str(&printable(self.name, ID_BYTES_MAX));
        e.u64(self.number);
        e.str(&printable(self.kind, KIND_BYTES_MAX));
        e.str(&printable(self.target, TARGET_BYTES_MAX));
        self.status.map(|status| if self.is_presumed { PRESUMED_CODE } else { status as u64 }).encode(e);
        e.str(&printable_output(self.output));
        if later > 0 {
            e.str(&printable_output(self.notes));
        }
        if later > 1 {
            e.str(self.definition);
        }
        self.times.iter().take(later.saturating_sub(2)).for_each(|time| e.str(&printable(time, TIME_BYTES_MAX)));
    }

    fn decode(d: &mut Decoder<'a>) -> Result<CheckRecord<'a>> {
        let short = d.error("the record of a check lacks a field");
        let later = d.array()?.and_then(|count| count.checked_sub(RECORD_VALUES)).ok_or(short)?;
        let (id, name, number, kind, target) = (d.str()?, d.str()?, d.u64()?, d.str()?, d.str()?);
        let known = |code: u64| CheckStatus::ALL.into_iter().find(|status| *status as u64 == code);
        let code = Option::<u64>::decode(d)?;
        let status = code.map(|code| known(code).unwrap_or(CheckStatus::Critical));
        let output = d.str()?;
        let mut optional = [""; 4];
        for text in optional.iter_mut().take(later) {
            *text = d.str()?;
        }
        (optional.len()..later).try_for_each(|_| d.skip())?;
        let ([notes, definition, times @ ..], is_presumed) = (optional, code == Some(PRESUMED_CODE));
        Ok(CheckRecord { id, name, number, kind, target, status, is_presumed, output, notes, definition, times })
    }
}

/// Returns a text as one line of limited length.
pub(crate) fn printable(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].replace(char::is_control, " ")
}

/// Returns the output of a check as it is stored: short, and with no control character but the line feed.
pub(crate) fn printable_output(text: &str) -> String {
    text[..text.floor_char_boundary(OUTPUT_BYTES_MAX)].replace(|one: char| one.is_control() && one != '\n', " ")
}

/// The checks of one instance or node. They stay encoded, because a server holds a list for each instance.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct CheckList {
    /// The records, one after the other; `None` if there is none.
    packed: Option<Arc<[u8]>>,
    worst: CheckStatus,
}

impl CheckList {
    /// Returns the list of these records, which are cut to the limits. Of too many, the worst stay, so the list has the
    /// status of all.
    pub(crate) fn of<'a>(records: impl IntoIterator<Item = CheckRecord<'a>>) -> CheckList {
        let (mut records, mut worst) = (Vec::from_iter(records), CheckStatus::Passing);
        if records.len() > CHECKS_PER_OWNER_MAX {
            records.sort_by_key(|it| Reverse((it.is_maintenance(), it.is_critical(), it.status.is_none(), it.status)));
            records.truncate(CHECKS_PER_OWNER_MAX);
        }
        let packed = shared(|e| {
            for record in records {
                worst = worst.max(record.status.unwrap_or_default());
                record.encode(e);
            }
        });
        CheckList { packed: Some(packed).filter(|bytes| !bytes.is_empty()), worst }
    }

    /// Returns the list that the servers store for an instance if they have no room for its checks.
    pub(crate) fn omitted(worst: CheckStatus) -> CheckList {
        CheckList::of([CheckRecord { number: OMITTED_NUMBER, status: Some(worst), ..CheckRecord::default() }])
    }

    pub(crate) fn is_omitted(&self) -> bool {
        self.bytes() == OMITTED_BYTES && self.iter().all(|record| record.number == OMITTED_NUMBER)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = CheckRecord<'_>> {
        let mut d = Decoder::new(self.packed.as_deref().unwrap_or_default());
        std::iter::from_fn(move || if d.at_end() { None } else { CheckRecord::decode(&mut d).ok() })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.packed.is_none()
    }

    /// Returns the size of the encoded records.
    pub(crate) fn bytes(&self) -> usize {
        self.packed.as_ref().map_or(0, |packed| packed.len())
    }

    /// Returns the worst status. A check without a result does not count.
    pub(crate) fn worst(&self) -> CheckStatus {
        self.worst
    }

    /// Whether the lists differ in more than the outputs of passing checks.
    pub(crate) fn differs_from(&self, other: &CheckList) -> bool {
        fn significant(record: CheckRecord<'_>) -> CheckRecord<'_> {
            CheckRecord {
                output: if record.status == Some(CheckStatus::Passing) { "" } else { record.output },
                ..record
            }
        }
        self != other && self.iter().map(significant).ne(other.iter().map(significant))
    }

    /// Returns the reason why a check is critical, if one is. A maintenance comes first.
    pub(crate) fn failure(&self, is_of_node: bool) -> Option<String> {
        let first = self.iter().filter(CheckRecord::is_critical).min_by_key(|record| !record.is_maintenance())?;
        Some(self.reason_of(first, is_of_node))
    }

    /// Returns the reason why an agent's node fails its instances. Their readers may not see a maintenance's text.
    pub(crate) fn node_failure(&self) -> Option<String> {
        let has_maintenance = self.iter().any(|record| record.is_maintenance() && record.is_critical());
        if has_maintenance { Some(IN_MAINTENANCE.to_owned()) } else { self.failure(true) }
    }

    /// Returns the output of one of the checks as a reason. It names the check unless that is an instance's only one. Of
    /// a node's check it has only the name, because readers of a service may lack `node:read`.
    pub(crate) fn reason_of(&self, record: CheckRecord<'_>, is_of_node: bool) -> String {
        let label = [record.name, record.id].into_iter().find(|text| !text.is_empty()).unwrap_or(record.target);
        let subject = match () {
            () if record.is_maintenance() => IN_MAINTENANCE.to_owned(),
            () if is_of_node => return printable(&format!("node check {label}"), REASON_BYTES_MAX),
            () if self.iter().filter(|one| !one.is_maintenance()).count() > 1 => label.to_owned(),
            () => String::new(),
        };
        let parts = [subject.as_str(), record.summary()];
        let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        printable(&parts.join(": "), REASON_BYTES_MAX)
    }
}

impl fmt::Debug for CheckList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl Msg for CheckList {
    fn encode(&self, e: &mut Encoder) {
        e.bytes(self.packed.as_deref().unwrap_or_default());
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        let (bytes, mut worst) = (d.bytes()?, CheckStatus::Passing);
        d.charge(bytes.len())?;
        let mut records = Decoder::new(bytes);
        while !records.at_end() {
            worst = worst.max(CheckRecord::decode(&mut records)?.status.unwrap_or_default());
        }
        Ok(CheckList { packed: (!bytes.is_empty()).then(|| bytes.into()), worst })
    }
}

wire_structs! {
    /// An agent's report about its node as a whole.
    pub struct NodeReport {
        /// The node's checks, which count for each of its instances.
        checks: CheckList = "c",
        /// The health conditions of the agent's process, which count for no instance.
        conditions: Vec<HealthCondition> = "h",
    }
}

impl NodeReport {
    pub(crate) fn is_empty(&self) -> bool {
        self.checks.is_empty() && self.conditions.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record(name: &'static str, status: CheckStatus, output: &'static str) -> CheckRecord<'static> {
        CheckRecord { name, kind: kind::HTTP, target: "http://a/", status: Some(status), output, ..Default::default() }
    }

    #[test]
    fn failure_names_one_of_several_checks_and_prefers_a_maintenance() {
        let (up, down) =
            (record("up", CheckStatus::Warning, ""), record("", CheckStatus::Critical, "status 503\nbody"));
        let maintenance = CheckRecord { kind: kind::MAINTENANCE, ..record("", CheckStatus::Critical, "why") };
        for (records, is_of_node, reason) in [
            (vec![up], false, None),
            (vec![down], false, Some("status 503")),
            (vec![up, down], false, Some("http://a/: status 503")),
            (vec![CheckRecord { name: "disk", ..down }], true, Some("node check disk")),
            (vec![down, maintenance], false, Some("in maintenance: why")),
        ] {
            assert_eq!(CheckList::of(records).failure(is_of_node).as_deref(), reason);
        }
    }

    #[test]
    fn a_list_of_too_many_checks_keeps_the_worst() {
        let passing = [record("up", CheckStatus::Passing, ""); CHECKS_PER_OWNER_MAX];
        let list = CheckList::of(passing.into_iter().chain([record("last", CheckStatus::Critical, "")]));
        assert_eq!((list.iter().count(), list.failure(true).as_deref()), (passing.len(), Some("node check last")));
    }

    #[test]
    fn only_the_output_of_a_passing_check_is_no_difference() {
        let differs = CheckStatus::ALL.map(|status| {
            CheckList::of([record("a", status, "1")]).differs_from(&CheckList::of([record("a", status, "2")]))
        });
        assert_eq!(differs, [false, true, true]);
    }

    proptest! {
        #[test]
        fn any_output_is_stored_as_short_text(output in "(.|\\p{Cc}){0,600}") {
            let list = CheckList::of([CheckRecord { output: &output, ..record("a", CheckStatus::Warning, "") }]);
            let stored = list.iter().next().unwrap().output;
            prop_assert!(stored.len() <= OUTPUT_BYTES_MAX && !stored.contains(|one: char| one.is_control() && one != '\n'));
            prop_assert_eq!(CheckList::from_bytes(&list.to_bytes()).unwrap(), list);
        }

        #[test]
        fn a_damaged_list_is_refused_or_readable(at: usize, byte: u8) {
            let mut bytes = CheckList::of([record("a", CheckStatus::Critical, "b"); 2]).to_bytes();
            let at = at % bytes.len();
            bytes[at] = byte;
            if let Ok(list) = CheckList::from_bytes(&bytes) {
                prop_assert_eq!(list.iter().filter_map(|one| one.status).max().unwrap_or_default(), list.worst());
            }
        }
    }
}
