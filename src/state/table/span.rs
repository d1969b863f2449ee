//! The keys that a page of a list may have, and their order.

use std::ops::Bound;
use std::sync::Arc;

/// Rows in the order of a [`Span`].
pub(crate) type SpanRows<'a, T> = Box<dyn Iterator<Item = T> + 'a>;

/// A range of keys, and the direction in which to read it.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    pub(super) from: String,
    /// The least key above the range; `None` if the range has no end. It is never below `from`.
    pub(super) below: Option<String>,
    pub(super) is_reversed: bool,
}

impl Span {
    /// Returns the keys that have this prefix, from the key `first` on. An empty `first` stands for the start of the list.
    pub(crate) fn new(prefix: &str, first: &str, is_reversed: bool) -> Span {
        let from = if is_reversed { prefix } else { prefix.max(first) }.to_owned();
        let after_first = (is_reversed && !first.is_empty()).then(|| [first, "\0"].concat());
        let below = first_after_all_under(prefix).into_iter().chain(after_first).min();
        Span { below: below.map(|below| if below < from { from.clone() } else { below }), from, is_reversed }
    }

    /// Reads the span from an ordered collection, of which `range` returns a part.
    pub(crate) fn read<'a, I: DoubleEndedIterator + 'a>(
        &self,
        range: impl FnOnce((Bound<Arc<str>>, Bound<Arc<str>>)) -> I,
    ) -> SpanRows<'a, I::Item> {
        let end = self.below.as_deref().map_or(Bound::Unbounded, |below| Bound::Excluded(below.into()));
        let rows = range((Bound::Included(self.from.as_str().into()), end));
        if self.is_reversed { Box::new(rows.rev()) } else { Box::new(rows) }
    }

    /// Reads the span from a few ascending rows, each of which it visits.
    pub(crate) fn select<'a, T: 'a, K: AsRef<str>>(
        &self,
        rows: impl Iterator<Item = T>,
        key: impl Fn(&T) -> K,
    ) -> SpanRows<'a, T> {
        let contains = |key: &str| *key >= *self.from && self.below.as_deref().is_none_or(|below| key < below);
        self.read(|_| Vec::from_iter(rows.filter(|row| contains(key(row).as_ref()))).into_iter())
    }
}

/// Returns the least text that sorts after all texts with this prefix, or `None` if there is none.
pub(crate) fn first_after_all_under(prefix: &str) -> Option<String> {
    let mut text = prefix.to_owned();
    // UTF-8 sorts like the code points, and a range of characters skips the surrogates.
    while let Some(last) = text.pop() {
        if let Some(next) = (last..=char::MAX).nth(1) {
            text.push(next);
            return Some(text);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use imbl::OrdSet;

    use super::*;
    use crate::base::id::Index;
    use crate::state::table::Table;

    #[test]
    fn every_collection_gives_the_keys_of_a_span_in_its_order() {
        let keys: OrdSet<Arc<str>> = (0..3000).map(|nth| Arc::<str>::from((nth * 7).to_string())).collect();
        let mut table = Table::default();
        keys.iter().for_each(|key| table.put(Index(1), Arc::clone(key), Arc::new(Arc::clone(key))));
        let texts = ["", "0", "1", "14", "140", "1401", "2", "20993", "7", "9996", "9997", ":", "\u{10ffff}"];
        for (prefix, first) in texts.iter().flat_map(|prefix| texts.map(|first| (*prefix, first))) {
            for is_reversed in [false, true] {
                let has_begun = |key: &str| first.is_empty() || if is_reversed { key <= first } else { key >= first };
                let mut expected = Vec::from_iter(keys.iter().filter(|key| key.starts_with(prefix) && has_begun(key)));
                expected.sort_by(|one, other| if is_reversed { other.cmp(one) } else { one.cmp(other) });
                let span = Span::new(prefix, first, is_reversed);
                assert_eq!(Vec::from_iter(table.rows_in(&span).map(Arc::as_ref)), expected, "{span:?}");
                assert_eq!(Vec::from_iter(span.read(|range| keys.range::<_, Arc<str>>(range))), expected, "{span:?}");
                assert_eq!(Vec::from_iter(span.select(keys.iter(), |key| Arc::clone(key))), expected, "{span:?}");
            }
        }
    }
}
