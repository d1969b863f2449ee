//! Rows of counts by client and method, and their reduction to the heaviest.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::net::IpAddr;

use crate::wire::body::top::{OTHER, TopRow};

/// The client and the method that a row counts. [`TopRow`] describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::server) struct Label {
    pub(in crate::server) address: Option<IpAddr>,
    pub(in crate::server) relay: Option<IpAddr>,
    pub(in crate::server) claimed_address: Option<IpAddr>,
    pub(in crate::server) token: Cow<'static, str>,
    pub(in crate::server) accessor_id: String,
    pub(in crate::server) method: Cow<'static, str>,
}

/// A label with its calls, bytes in, bytes out and refusals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::server) struct Row {
    pub(in crate::server) label: Label,
    pub(super) counts: [u64; 4],
}

impl From<TopRow> for Row {
    fn from(row: TopRow) -> Row {
        let label = Label {
            address: row.address.parse().ok(),
            relay: row.relay.parse().ok(),
            claimed_address: row.claimed_address.parse().ok(),
            token: row.token.into(),
            accessor_id: row.accessor_id,
            method: row.method.into(),
        };
        Row { label, counts: [row.calls, row.bytes_in, row.bytes_out, row.refusals] }
    }
}

impl Row {
    pub(in crate::server) fn into_wire(self) -> TopRow {
        let Row { label, counts: [calls, bytes_in, bytes_out, refusals] } = self;
        let text = |address: Option<IpAddr>, none: &str| address.map_or_else(|| none.to_owned(), |ip| ip.to_string());
        TopRow {
            address: text(label.address, OTHER),
            relay: text(label.relay, ""),
            claimed_address: text(label.claimed_address, ""),
            token: label.token.into_owned(),
            accessor_id: label.accessor_id,
            method: label.method.into_owned(),
            calls,
            bytes_in,
            bytes_out,
            refusals,
        }
    }
}

/// Reduces rows to at most `6 * most + 1` without changing their sums.
///
/// The `most` heaviest by calls, by bytes and by refusals stay as they are. The others are summed up by address, so a
/// client cannot hide by spreading its load over tokens, methods or claims. Of those sums, again the heaviest stay.
pub(in crate::server) fn reduce(mut rows: Vec<Row>, most: usize) -> Vec<Row> {
    let mut kept = Vec::new();
    for keeps_address in [true, false] {
        merge(&mut rows);
        let mut heavy = mark_heaviest(&rows, most).into_iter();
        kept.extend(rows.extract_if(.., |_| heavy.next() == Some(true)));
        for Row { label, .. } in &mut rows {
            let address = label.address.filter(|_| keeps_address);
            *label = Label { address, method: OTHER.into(), ..Label::default() };
        }
    }
    merge(&mut rows);
    kept.append(&mut rows);
    merge(&mut kept);
    kept
}

/// Sorts rows by label, and sums up those with the same.
fn merge(rows: &mut Vec<Row>) {
    rows.sort_unstable_by(|one, other| one.label.cmp(&other.label));
    rows.dedup_by(|next, first| {
        let is_same = next.label == first.label;
        if is_same {
            first.counts.iter_mut().zip(next.counts).for_each(|(sum, count)| *sum = sum.saturating_add(count));
        }
        is_same
    });
}

/// Returns for each row whether it is among the `most` heaviest by any measure.
fn mark_heaviest(rows: &[Row], most: usize) -> Vec<bool> {
    let measures: [fn([u64; 4]) -> u64; 3] = [
        |[calls, ..]| calls,
        |[_, bytes_in, bytes_out, _]| bytes_in.saturating_add(bytes_out),
        |[.., refusals]| refusals,
    ];
    let mut marks = vec![false; rows.len()];
    for measure in measures {
        let weights = rows.iter().map(|row| Reverse(measure(row.counts)));
        let mut ranks: Vec<_> = weights.zip(0_usize..).filter(|(weight, _)| weight.0 > 0).collect();
        if ranks.len() > most {
            ranks.select_nth_unstable(most);
        }
        ranks.iter().take(most).for_each(|(_, at)| marks[*at] = true);
    }
    marks
}
