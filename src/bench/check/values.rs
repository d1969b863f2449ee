//! An index of the values that reads returned: lists of elements, most of which extend an earlier one.

use std::collections::BTreeMap;

/// Maps the values seen so far to associated data.
#[derive(Default)]
pub(crate) struct Values<'a, T>(BTreeMap<&'a str, T>);

impl<'a, T: Copy> Values<'a, T> {
    /// Returns the data of a stored value that is a prefix of `value`, if one is found, and the remaining elements,
    /// which are usually few.
    pub(crate) fn split(&self, value: &'a str) -> (Option<T>, impl Iterator<Item = &'a str> + use<'a, T>) {
        let nearest = self.0.range(..=value).next_back();
        let known = nearest.and_then(|(known, stands)| {
            goes_on(known, value).then(|| (*stands, value.get(known.len()..).unwrap_or_default()))
        });
        let (stands, rest) = known.map_or((None, value), |(stands, rest)| (Some(stands), rest));
        (stands, elements(rest))
    }

    pub(crate) fn insert(&mut self, value: &'a str, stands: T) {
        self.0.insert(value, stands);
    }

    /// Returns the values that are not a prefix of another value, and possibly a few more.
    pub(crate) fn last_ones(&self) -> impl Iterator<Item = &'a str> {
        let nexts = self.0.keys().skip(1).map(Some).chain([None]);
        self.0
            .keys()
            .zip(nexts)
            .filter(|(value, next)| !next.is_some_and(|next| goes_on(value, next)))
            .map(|(value, _)| *value)
    }
}

/// Whether `value` begins with all elements of `known`.
fn goes_on(known: &str, value: &str) -> bool {
    // Otherwise it could end within an element.
    value.strip_prefix(known).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}

/// The elements of a value.
pub(crate) fn elements(value: &str) -> impl DoubleEndedIterator<Item = &str> {
    value.split(' ').filter(|element| !element.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_splits_into_a_known_prefix_and_new_elements() {
        let mut values = Values::default();
        for (value, stands, rest) in [
            ("a bc", None, vec!["a", "bc"]),
            ("a bc", Some(0), vec![]),
            ("a bc d e", Some(1), vec!["d", "e"]),
            // The nearest one ends within an element.
            ("a bcd", None, vec!["a", "bcd"]),
            ("a bc d", Some(1), vec!["d"]),
            ("", None, vec![]),
        ] {
            let (found, elements) = values.split(value);
            assert_eq!((found, elements.collect()), (stands, rest), "{value}");
            values.insert(value, values.0.len());
        }
        assert_eq!(values.last_ones().collect::<Vec<_>>(), ["", "a bc d e", "a bcd"]);
    }
}
