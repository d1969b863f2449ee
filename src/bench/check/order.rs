//! Linearizability check for the calls on one variable (Wing and Gong 1993; Lowe 2017). A call takes effect at one
//! moment between its request and its reply; a write of unknown outcome at any moment after its request, or never.
//! A read that allows stale data takes effect at any moment: it only has to return a state that the variable once had.
//! Variables are independent, so each is searched separately.
//!
//! Acknowledged writes are ordered by their indexes, and calls that change nothing are placed as soon as they fit. The
//! search therefore branches only on writes of unknown outcome and on restores. A restore is two calls: one saves the
//! variable's value in the snapshot, and the other puts it back.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::bench::check::history::{Kind, Outcome, Record};
use crate::bench::check::restores::Restores;
use crate::bench::check::values::Values;

/// Search budget for one variable, in calls examined: `LOOKS_MIN` plus `LOOKS_A_CALL` for each of its calls.
const LOOKS_MIN: usize = 1_000_000;
const LOOKS_A_CALL: usize = 200;

/// The result of the search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// A valid order exists.
    Fits,
    /// No valid order exists. The text says where the search got stuck.
    None(String),
    /// The search exceeded its budget.
    Undecided,
}

/// ID of an interned list of elements; equal lists have equal IDs.
type List = u32;
/// The list of a variable that does not exist.
const NOTHING: List = 0;

/// Interns elements and lists.
#[derive(Default)]
struct Lists<'a> {
    elements: BTreeMap<&'a str, u32>,
    longer: BTreeMap<(List, u32), List>,
    values: Values<'a, List>,
    /// Elements of values that were read.
    seen: BTreeSet<u32>,
}

impl<'a> Lists<'a> {
    fn element(&mut self, element: &'a str) -> u32 {
        let next = u32::try_from(self.elements.len()).unwrap_or(u32::MAX);
        *self.elements.entry(element).or_insert(next)
    }

    /// Interns the list that a read returned.
    fn value(&mut self, value: &'a str) -> List {
        let (known, rest) = self.values.split(value);
        let mut list = known.unwrap_or(NOTHING);
        for element in rest {
            let element = self.element(element);
            self.seen.insert(element);
            list = self.with(list, element);
        }
        self.values.insert(value, list);
        list
    }

    fn with(&mut self, list: List, element: u32) -> List {
        let next = u32::try_from(self.longer.len()).unwrap_or(u32::MAX - 1) + 1;
        *self.longer.entry((list, element)).or_insert(next)
    }
}

/// The change that a call makes to the variable, or the state it observes.
#[derive(Clone, Copy, Debug)]
enum Effect {
    Append {
        element: u32,
        base: Option<u64>,
    },
    Set {
        element: u32,
    },
    /// An append that was refused because the index did not match.
    Conflict {
        base: Option<u64>,
    },
    Read {
        list: List,
        index: u64,
        /// Whether the read tells the index of a write of unknown outcome. A stale read may instead show the index
        /// that a later restore gave to the same value.
        tells_index: bool,
    },
    /// The snapshot of the restore with this number is taken.
    Save(usize),
    /// The restore with this number takes effect.
    Restore(usize),
}

struct Call<'a> {
    record: &'a Record,
    effect: Effect,
    /// The earliest and the latest time at which the call can take effect.
    from: u64,
    until: u64,
    /// For an acknowledged write, the number of acknowledged writes with a lower index.
    rank: Option<usize>,
}

impl Call<'_> {
    fn is_passive(&self) -> bool {
        matches!(self.effect, Effect::Conflict { .. } | Effect::Read { .. })
    }
}

/// The modelled state of the variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Variable {
    list: List,
    /// The modify index; `None` after a write of unknown outcome, until the variable is read.
    index: Option<u64>,
    /// The highest index that was known.
    last: u64,
}

/// A search state: the calls placed so far and the resulting variable.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    /// All calls of known outcome before this position are placed.
    first: usize,
    /// Placed calls after `first`, sorted.
    ahead: Vec<usize>,
    /// Number of acknowledged writes placed.
    rank: usize,
    /// Placed writes of unknown outcome that could otherwise be placed again.
    used: BTreeSet<usize>,
    /// The values that each snapshot can contain, by the number of its restore. Choosing among them only at the
    /// restore, where the next read tells which is right, keeps the search short.
    saved: BTreeMap<usize, BTreeSet<List>>,
    variable: Variable,
}

impl Position {
    fn place(&mut self, at: usize) {
        if let Err(slot) = self.ahead.binary_search(&at) {
            self.ahead.insert(slot, at);
        }
        let gone = self.ahead.iter().enumerate().take_while(|(nth, at)| **at == self.first + nth).count();
        self.ahead.drain(..gone);
        self.first += gone;
    }

    /// Notes the current value in each snapshot that can be taken now, and returns the states reached by placing one of
    /// `steps` next, the most urgent last. A step is its latest time, its position and its effect.
    fn after_restore_steps(&mut self, mut steps: Vec<(u64, usize, Effect)>) -> Vec<Position> {
        for (_, _, effect) in &steps {
            if let Effect::Save(nth) = effect {
                self.saved.entry(*nth).or_default().insert(self.variable.list);
            }
        }
        steps.sort_by_key(|(until, ..)| Reverse(*until));
        steps.into_iter().flat_map(|(_, at, effect)| self.after_restore_step(at, effect)).collect()
    }

    /// Returns the states reached by placing the snapshot or the restore at `at` next.
    fn after_restore_step(&self, at: usize, effect: Effect) -> Vec<Position> {
        let mut next = self.clone();
        next.place(at);
        let Effect::Restore(nth) = effect else { return vec![next] };
        let lists = next.saved.remove(&nth).unwrap_or_default();
        let restored = |list: &List| Variable { list: *list, index: (*list == NOTHING).then_some(0), ..self.variable };
        // A value that stays the same may keep its index. Any other needs a higher one.
        let kept = lists.contains(&self.variable.list).then_some(self.variable);
        lists.iter().map(restored).chain(kept).map(|variable| Position { variable, ..next.clone() }).collect()
    }
}

/// The search over the calls on one variable.
struct Search<'a> {
    lists: Lists<'a>,
    /// Calls of known outcome, ordered by start time.
    sure: Vec<Call<'a>>,
    /// Writes of unknown outcome, ordered by start time.
    unsure: Vec<Call<'a>>,
    /// Positions in `unsure` of the conditional appends, by expected index. The other writes are in `free`.
    by_base: BTreeMap<u64, Vec<usize>>,
    free: Vec<usize>,
    looks: usize,
}

/// Looks for an order of the calls on one variable.
pub(crate) fn find(records: &[&Record], restores: &Restores<'_>) -> Order {
    let first_tries: Vec<Record> = records
        .iter()
        .filter(|record| restores.may_repeat(record))
        .map(|write| Record { outcome: Outcome::Unknown, ..(*write).clone() })
        .collect();
    let records: Vec<&Record> = records.iter().copied().chain(&first_tries).collect();
    Search::new(&records, &restores.0).run()
}

impl<'a> Search<'a> {
    fn new(records: &[&'a Record], restores: &[&'a Record]) -> Search<'a> {
        let (mut lists, mut sure, mut unsure) = (Lists::default(), Vec::new(), Vec::new());
        let written: BTreeMap<&str, u64> =
            records.iter().filter_map(|record| Some((record.element()?, record.call_ns))).collect();
        let mut stale_states = BTreeSet::new();
        for record in records {
            let element = record.element().map(|element| lists.element(element)).unwrap_or_default();
            let effect = match (record.kind, record.outcome) {
                (Kind::Append, Outcome::Fail) if record.is_conflict() => Effect::Conflict { base: record.base },
                (_, Outcome::Fail) => continue,
                (Kind::Append, _) => Effect::Append { element, base: record.base },
                (Kind::Set, _) => Effect::Set { element },
                (Kind::Read, _) => {
                    let list = lists.value(record.value.as_deref().unwrap_or_default());
                    let tells_index = restores.is_empty() || !record.allows_stale();
                    Effect::Read { list, index: record.index, tells_index }
                }
                _ => continue,
            };
            let mut from = record.call_ns;
            if let (true, Effect::Read { list, index, .. }) = (record.allows_stale(), effect) {
                if !stale_states.insert((list, index)) {
                    continue;
                }
                // The value cannot have existed before its newest element was sent. This bound keeps the search short.
                from = record.elements().next_back().and_then(|newest| written.get(newest)).copied().unwrap_or(0);
            }
            let is_sure = record.outcome != Outcome::Unknown;
            let until = if is_sure && !record.allows_stale() { record.return_ns } else { u64::MAX };
            let into = if is_sure { &mut sure } else { &mut unsure };
            into.push(Call { record, effect, from, until, rank: None });
        }
        for (nth, record) in restores.iter().enumerate() {
            let call = |effect, [from, until]: [u64; 2]| Call { record, effect, from, until, rank: None };
            sure.push(call(Effect::Save(nth), record.snapshot_ns));
            sure.push(call(Effect::Restore(nth), [record.call_ns, record.return_ns]));
        }
        sure.sort_by_key(|call| (call.from, call.until));
        unsure.sort_by_key(|call| call.from);
        let mut writes: Vec<(u64, usize)> = sure
            .iter()
            .enumerate()
            .filter(|(_, call)| matches!(call.effect, Effect::Append { .. } | Effect::Set { .. }))
            .map(|(at, call)| (call.record.index, at))
            .collect();
        writes.sort_unstable();
        for (rank, (_, at)) in writes.into_iter().enumerate() {
            if let Some(call) = sure.get_mut(at) {
                call.rank = Some(rank);
            }
        }
        let mut search = Search { lists, sure, unsure, by_base: BTreeMap::new(), free: Vec::new(), looks: LOOKS_MIN };
        search.looks += LOOKS_A_CALL * records.len();
        search.sort_out();
        search
    }

    /// Fills `by_base` and `free`. An unconditional write that no read observed matters only if some call expects an
    /// index.
    fn sort_out(&mut self) {
        let names_index = |call: &Call<'_>| {
            matches!(call.effect, Effect::Append { base: Some(_), .. } | Effect::Conflict { base: Some(_) })
        };
        let is_checked = self.sure.iter().chain(&self.unsure).any(names_index);
        for (at, call) in self.unsure.iter().enumerate() {
            match call.effect {
                Effect::Append { base: Some(base), .. } => self.by_base.entry(base).or_default().push(at),
                Effect::Append { element, .. } | Effect::Set { element }
                    if is_checked || self.lists.seen.contains(&element) =>
                {
                    self.free.push(at);
                }
                _ => {}
            }
        }
    }

    fn run(&mut self) -> Order {
        let variable = Variable { list: NOTHING, index: Some(0), last: 0 };
        let (used, saved) = (BTreeSet::new(), BTreeMap::new());
        let start = Position { first: 0, ahead: Vec::new(), rank: 0, used, saved, variable };
        let (mut stack, mut tried) = (vec![start], BTreeSet::new());
        let mut furthest: Option<Position> = None;
        while let Some(mut position) = stack.pop() {
            let Some(nexts) = self.nexts(&mut position) else { return Order::Undecided };
            if position.first >= self.sure.len() {
                return Order::Fits;
            }
            let placed = |position: &Position| position.first + position.ahead.len();
            if furthest.as_ref().is_none_or(|furthest| placed(furthest) < placed(&position)) {
                furthest = Some(position);
            }
            // Without a choice there is nothing to remember.
            let is_forced = nexts.len() == 1 && stack.is_empty();
            for next in nexts {
                let size = 1 + next.ahead.len() + next.used.len();
                let Some(left) = self.looks.checked_sub(size) else { return Order::Undecided };
                self.looks = left;
                if is_forced || tried.insert(next.clone()) {
                    stack.push(next);
                }
            }
        }
        Order::None(furthest.map(|position| self.describe(&position)).unwrap_or_default())
    }

    /// Places every call that fits and changes nothing, then returns the successor states, the likeliest last. Returns
    /// `None` if the budget runs out.
    fn nexts(&mut self, position: &mut Position) -> Option<Vec<Position>> {
        loop {
            let (mut earliest_end, mut acknowledged, mut passive) = (u64::MAX, None, None);
            let mut restore_steps = Vec::new();
            let mut ahead = position.ahead.iter().peekable();
            for (at, call) in self.sure.iter().enumerate().skip(position.first) {
                self.looks = self.looks.checked_sub(1)?;
                if ahead.next_if(|placed| **placed == at).is_some() {
                    continue;
                }
                if call.from > earliest_end {
                    break;
                }
                earliest_end = earliest_end.min(call.until);
                if call.is_passive() {
                    passive = after(&mut self.lists, call, position.variable).map(|variable| (at, variable));
                    if passive.is_some() {
                        break;
                    }
                } else if call.rank == Some(position.rank) {
                    acknowledged = Some(at);
                } else if call.record.kind == Kind::Restore {
                    restore_steps.push((call.until, at, call.effect));
                }
            }
            if let Some((at, variable)) = passive {
                position.variable = variable;
                position.place(at);
                continue;
            }
            let mut nexts = self.unsure_nexts(position, earliest_end)?;
            nexts.extend(position.after_restore_steps(restore_steps));
            if let Some(at) = acknowledged
                && let Some(call) = self.sure.get(at)
                && let Some(variable) = after(&mut self.lists, call, position.variable)
            {
                let mut next = Position { variable, rank: position.rank + 1, ..position.clone() };
                next.place(at);
                nexts.push(next);
            }
            return Some(nexts);
        }
    }

    /// Returns the states reached by placing a write of unknown outcome next.
    fn unsure_nexts(&mut self, position: &Position, earliest_end: u64) -> Option<Vec<Position>> {
        let named = position.variable.index.and_then(|index| self.by_base.get(&index));
        let mut nexts = Vec::new();
        for (at, is_free) in
            named.into_iter().flatten().map(|at| (*at, false)).chain(self.free.iter().map(|at| (*at, true)))
        {
            self.looks = self.looks.checked_sub(1)?;
            let Some(call) = self.unsure.get(at) else { continue };
            if call.from > earliest_end || position.used.contains(&at) {
                continue;
            }
            if let Some(variable) = after(&mut self.lists, call, position.variable) {
                let mut next = Position { variable, ..position.clone() };
                // A conditional write cannot be placed twice, because indexes only rise. A restore that removes the
                // variable is the exception, and then nothing remains of the first time.
                if is_free {
                    next.used.insert(at);
                }
                nexts.push(next);
            }
        }
        Some(nexts)
    }

    fn describe(&self, position: &Position) -> String {
        let mut left: Vec<&Call<'_>> = self
            .sure
            .iter()
            .enumerate()
            .skip(position.first)
            .filter(|(at, _)| position.ahead.binary_search(at).is_err())
            .map(|(_, call)| call)
            .take(64)
            .collect();
        left.sort_by_key(|call| call.until);
        let index =
            position.variable.index.map_or("an index that nobody was told".to_owned(), |index| index.to_string());
        let next = left.first().map(|call| call.record).map(|record| {
            let what = match record.kind {
                Kind::Read if record.allows_stale() => "stale read",
                Kind::Read => "read",
                Kind::Append if record.is_conflict() => "refused append",
                Kind::Append => "append",
                Kind::Set => "set",
                Kind::Restore => "restore",
                _ => "call",
            };
            let value: String = record.value.as_deref().unwrap_or("nothing").chars().rev().take(60).collect();
            let value: String = value.chars().rev().collect();
            format!(
                "the {what} of {value:?} at index {} by process {}, from {} to {} ns",
                record.index, record.process, record.call_ns, record.return_ns
            )
        });
        format!("at {index}, {} does not fit", next.unwrap_or_default())
    }
}

/// Returns the variable after a call, or `None` if the call does not fit.
fn after(lists: &mut Lists<'_>, call: &Call<'_>, now: Variable) -> Option<Variable> {
    let named = |base: Option<u64>| base.is_none() || base == now.index;
    let written = |list: List| {
        let index = (call.record.outcome == Outcome::Ok).then_some(call.record.index);
        index.is_none_or(|index| index > now.last).then(|| Variable { list, index, last: index.unwrap_or(now.last) })
    };
    match call.effect {
        Effect::Append { base, .. } if !named(base) => None,
        Effect::Append { element, .. } => written(lists.with(now.list, element)),
        Effect::Set { element } => written(lists.with(NOTHING, element)),
        Effect::Conflict { base } => (base.is_none() || base != now.index).then_some(now),
        Effect::Read { list, index, tells_index } => {
            let fits = list == now.list && now.index.map_or(index > now.last, |known| known == index);
            fits.then_some(if tells_index {
                Variable { list, index: Some(index), last: index.max(now.last) }
            } else {
                now
            })
        }
        Effect::Save(_) | Effect::Restore(_) => None,
    }
}
