//! A part of the reserve, from which small writes go on while the data is full, and the account of who has used it.
//!
//! The account charges the growth of single rows. A charge therefore ends when its row shrinks or goes, whoever has
//! caused that: a session that expires gives its room back like one that is destroyed.

use std::sync::Arc;

use imbl::OrdMap;

use crate::base::id::CallId;
use crate::state::State;
use crate::state::weight::Row;
use crate::wire::entry::Command;

use super::Ctx;
use super::auth::access::{Authorization, Identity, identify};
use super::auth::owner::Owner;
use super::auth::site::{label_of, link_of};
use super::outcome::Finish;

/// The most that a small write adds, in bytes.
pub(crate) const SMALL_BYTES: usize = 16 * 1024;
/// The least that a grown row is charged, in bytes. It covers the row's entry in the account.
const CHARGE_BYTES_MIN: usize = 256;

/// The change that a write makes to the size of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) row: Row,
    /// The token that may take at most half of the part, if any.
    pub(crate) owner: Option<Arc<str>>,
    pub(crate) before: usize,
    pub(crate) after: usize,
}

impl Claim {
    pub(crate) fn growth(&self) -> usize {
        self.after.saturating_sub(self.before)
    }
}

/// The growth of a row since the data became full.
#[derive(Clone, Debug)]
struct Charge {
    owner: Option<Arc<str>>,
    /// The size of the row before it grew.
    base: usize,
    bytes: usize,
    /// The last call that has enlarged the row. The state does not show that until the call's proposal is resolved.
    call: CallId,
}

/// The reason why the reserve does not cover a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lack {
    TooLarge,
    OwnHalf,
    UsedUp,
}

/// A part of the reserve. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct Part {
    /// The part's purpose, as errors and health name it.
    pub(crate) purpose: &'static str,
    pub(crate) bytes_max: usize,
    pub(crate) used_bytes: usize,
    by_owner: OrdMap<Arc<str>, usize>,
    charges: OrdMap<Row, Charge>,
    /// The former sizes of rows that were removed. Such a row may come back once for nothing.
    removed: OrdMap<Row, usize>,
}

impl Part {
    pub(crate) fn new(purpose: &'static str, bytes_max: usize) -> Part {
        Part { purpose, bytes_max, ..Part::default() }
    }

    /// Charges all claims of a write, or none. The write may fill the part up to `level_bytes`.
    ///
    /// # Errors
    /// The claims do not fit.
    pub(crate) fn take(&mut self, claims: &[Claim], level_bytes: usize, call: CallId) -> Result<(), Lack> {
        let mut next = self.clone();
        for claim in claims {
            next.record(claim, call);
        }
        let has_too_much = |owner: &Arc<str>| next.used_by(owner) > self.used_by(owner).max(self.bytes_max / 2);
        if claims.iter().filter_map(|claim| claim.owner.as_ref()).any(has_too_much) {
            return Err(Lack::OwnHalf);
        }
        if next.used_bytes > self.used_bytes.max(level_bytes) {
            return Err(Lack::UsedUp);
        }
        *self = next;
        Ok(())
    }

    /// Checks that a write is small. Rows that return with their former size count as nothing.
    ///
    /// # Errors
    /// The write adds too much.
    pub(crate) fn check_small(&self, claims: &[Claim]) -> Result<(), Lack> {
        let added: usize = claims.iter().map(|claim| claim.after.saturating_sub(self.free_up_to(claim))).sum();
        if added > SMALL_BYTES { Err(Lack::TooLarge) } else { Ok(()) }
    }

    /// Makes the rows that were removed pay for their return.
    pub(crate) fn forget_removed(&mut self) {
        self.removed.clear();
    }

    /// Whether a row has grown at the expense of this part.
    pub(crate) fn is_charged(&self, row: &Row) -> bool {
        self.charges.contains_key(row)
    }

    /// Whether the part may be too full for a small write.
    pub(crate) fn is_used_up(&self) -> bool {
        self.used_bytes + SMALL_BYTES > self.bytes_max
    }

    /// Gives back the room of the rows that have shrunk, or whose write was not applied.
    pub(crate) fn settle(&mut self, state: &State, is_unresolved: impl Fn(CallId) -> bool) {
        for (row, charge) in self.charges.clone().iter().filter(|(_, charge)| !is_unresolved(charge.call)) {
            let bytes = chargeable(row.bytes(state), charge.base);
            if bytes < charge.bytes {
                self.put(row, Charge { bytes, ..charge.clone() });
            }
        }
    }

    /// Returns the clause that follows the cause of the shortage in an error.
    pub(crate) fn explain(&self, lack: Lack) -> String {
        let purpose = self.purpose;
        match lack {
            Lack::TooLarge => format!("a write that adds over {} KiB cannot use the reserve", SMALL_BYTES >> 10),
            Lack::OwnHalf => format!("this token has used up its half of the reserve for {purpose}"),
            Lack::UsedUp => format!("the reserve for {purpose} is used up"),
        }
    }

    fn used_by(&self, owner: &str) -> usize {
        self.by_owner.get(owner).copied().unwrap_or(0)
    }

    /// Returns the size that a row can take without a new charge.
    fn free_up_to(&self, claim: &Claim) -> usize {
        claim.before.max(self.removed.get(&claim.row).copied().unwrap_or(0))
    }

    fn record(&mut self, claim: &Claim, call: CallId) {
        let (old, before) = (self.charges.get(&claim.row), self.free_up_to(claim));
        let base = old.map_or(before, |old| old.base);
        if claim.after == 0 && base > 0 {
            self.removed.insert(claim.row.clone(), base);
        } else {
            self.removed.remove(&claim.row);
        }
        if claim.after <= before {
            return;
        }
        let paid = old.map_or(0, |old| old.bytes);
        let sum = paid + chargeable(claim.after, before);
        // Writes to the settings or to a node without an agent add up. Any other write replaces the one before.
        let adds_up = matches!(claim.row, Row::Settings | Row::Agentless(_));
        let bytes = if adds_up { sum } else { sum.min(chargeable(claim.after, base)).max(paid) };
        self.put(&claim.row, Charge { owner: claim.owner.clone(), base, bytes, call });
    }

    /// Replaces the charge of a row.
    fn put(&mut self, row: &Row, new: Charge) {
        if let Some(old) = self.charges.remove(row) {
            self.used_bytes -= old.bytes;
            if let Some(owner) = old.owner {
                match self.used_by(&owner) - old.bytes {
                    0 => self.by_owner.remove(&owner),
                    left => self.by_owner.insert(owner, left),
                };
            }
        }
        if new.bytes > 0 {
            self.used_bytes += new.bytes;
            new.owner.iter().for_each(|owner| *self.by_owner.entry(Arc::clone(owner)).or_default() += new.bytes);
            self.charges.insert(row.clone(), new);
        }
    }
}

/// Returns the charge of a row that has grown from `base` to `bytes`.
fn chargeable(bytes: usize, base: usize) -> usize {
    if bytes > base { CHARGE_BYTES_MIN.max(bytes - base) } else { 0 }
}

/// The part for nodes and instances, as the handler of a publication gets it.
#[derive(Clone, Debug)]
pub struct InstanceReserve {
    /// The error for a write that the reserve does not cover.
    pub(crate) refusal: Arc<str>,
    pub(crate) part: Part,
    /// Whether new instances may take the place of removed ones without a charge.
    pub(crate) allows_exchange: bool,
}

/// A publication that its handler has fitted into the reserve.
#[derive(Clone, Debug, PartialEq)]
pub struct ReservedWrite {
    pub(crate) command: Command,
    pub(crate) finish: Finish,
    pub(crate) claims: Vec<Claim>,
}

/// The caller of a write, as the reserve tells callers apart.
pub(crate) enum Writer {
    /// A management token.
    Administrator,
    /// Any caller while ACLs are off.
    Anybody,
    /// Another token, or all nodes and callers without a valid token together.
    Other(Arc<str>),
}

impl Writer {
    pub(crate) fn of(auth_token: &str, state: &State, ctx: &Ctx) -> Writer {
        // The rules that another site sends may be long.
        if let Some((row, _)) = link_of(auth_token, state) {
            return Writer::Other(Owner::Token(&label_of(&row.link)).to_string().into());
        }
        identify(auth_token, state, ctx).as_ref().map_or_else(|_| Writer::stranger(), Writer::with)
    }

    pub(super) fn with(access: &Authorization) -> Writer {
        match access.identity {
            Identity::AclsOff => Writer::Anybody,
            // A stranger may have any number of nodes.
            Identity::Anonymous | Identity::Node(_) => Writer::stranger(),
            _ if access.acl.management && access.acl.local().is_some() => Writer::Administrator,
            _ => Writer::Other(access.owner().to_string().into()),
        }
    }

    fn stranger() -> Writer {
        Writer::Other("".into())
    }

    /// Returns the owner of this caller's claims.
    pub(crate) fn owner(&self) -> Option<Arc<str>> {
        if let Writer::Other(name) = self { Some(Arc::clone(name)) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALL: CallId = CallId(1);

    fn claim(key: &str, owner: &str, before: usize, after: usize) -> [Claim; 1] {
        [Claim { row: Row::Key(key.into()), owner: Some(owner.into()), before, after }]
    }

    #[test]
    fn a_token_takes_half_and_all_take_no_more_than_the_part() {
        let mut part = Part::new("tests", 4000);
        let mut take = |key, owner, before, after| part.take(&claim(key, owner, before, after), 4000, CALL);
        assert_eq!([take("a", "x", 0, 2000), take("b", "x", 0, 1)], [Ok(()), Err(Lack::OwnHalf)]);
        assert_eq!([take("b", "y", 100, 2100), take("c", "z", 0, 1)], [Ok(()), Err(Lack::UsedUp)]);
        // A row that has shrunk may take its size again, and a removed one may return.
        assert_eq!([take("a", "x", 1000, 2000), take("d", "z", 900, 0), take("d", "z", 0, 900)], [Ok(()); 3]);
        assert_eq!(take("d", "z", 0, 901), Err(Lack::UsedUp));
    }

    #[test]
    fn a_charge_ends_with_its_row_but_not_while_its_write_is_in_flight() {
        let mut part = Part::new("tests", 4000);
        part.take(&claim("a", "x", 0, 2000), 4000, CALL).unwrap();
        part.settle(&State::new(), |_| true);
        assert_eq!(part.used_bytes, 2000);
        part.settle(&State::new(), |_| false);
        assert!(part.used_bytes == 0 && part.by_owner.is_empty() && part.charges.is_empty());
    }
}
