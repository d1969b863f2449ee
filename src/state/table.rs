//! A persistent map that knows the index of its last change.
//!
//! Rows are kept by their key, a text. A clone shares everything with what it was cloned from and costs nothing.
//!
//! **Invariant:** the index never falls, but when a snapshot takes the place of the whole state.

use std::cmp::Ordering;
use std::sync::Arc;

use equivalent::{Comparable, Equivalent};
use imbl::OrdMap;

use crate::base::id::Index;

/// A key, in the order of its text. Most comparisons of ids end at the head, without fetching the text from memory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    head: u64,
    text: Arc<str>,
}

/// A key that is looked for.
struct Wanted<'a> {
    head: u64,
    text: &'a str,
}

impl Wanted<'_> {
    fn new(text: &str) -> Wanted<'_> {
        Wanted { head: head_of(text), text }
    }
}

impl Equivalent<Key> for Wanted<'_> {
    fn equivalent(&self, key: &Key) -> bool {
        self.compare(key).is_eq()
    }
}

impl Comparable<Key> for Wanted<'_> {
    #[inline]
    fn compare(&self, key: &Key) -> Ordering {
        self.head.cmp(&key.head).then_with(|| self.text.cmp(&key.text))
    }
}

/// The first eight bytes, filled up with zeros.
fn head_of(text: &str) -> u64 {
    let filled = || std::array::from_fn(|at| text.as_bytes().get(at).copied().unwrap_or(0));
    u64::from_be_bytes(text.as_bytes().first_chunk().copied().unwrap_or_else(filled))
}

/// Rows by key, and the index of the last change of any.
#[derive(Clone, Debug)]
pub struct Table<T> {
    rows: OrdMap<Key, Arc<T>>,
    index: Index,
}

impl<T> Default for Table<T> {
    fn default() -> Table<T> {
        Table { rows: OrdMap::new(), index: Index(0) }
    }
}

impl<T> Table<T> {
    /// The row of a key.
    pub fn row(&self, key: &str) -> Option<&Arc<T>> {
        self.rows.get(&Wanted::new(key))
    }

    /// The last row, with its key.
    pub(super) fn last(&self) -> Option<(&Arc<str>, &Arc<T>)> {
        self.rows.get_max().map(|(key, row)| (&key.text, row))
    }

    /// A key as it is kept here, to be shared.
    pub(super) fn key(&self, key: &str) -> Option<&Arc<str>> {
        self.rows.get_key_value(&Wanted::new(key)).map(|(key, _)| &key.text)
    }

    /// The row of a key, to be changed. Whoever changes it calls [`Table::touch`] too, if it counts as a change.
    pub(super) fn row_mut(&mut self, key: &str) -> Option<&mut Arc<T>> {
        self.rows.get_mut(&Wanted::new(key))
    }

    /// Adds or replaces a row.
    pub fn put(&mut self, index: Index, key: Arc<str>, row: Arc<T>) {
        self.rows.insert(Key { head: head_of(&key), text: key }, row);
        self.touch(index);
    }

    /// Removes a row, if it is there, and hands it back.
    pub fn remove(&mut self, index: Index, key: &str) -> Option<Arc<T>> {
        let removed = self.rows.remove(&Wanted::new(key))?;
        self.touch(index);
        Some(removed)
    }

    /// Notes a change at `index`.
    pub fn touch(&mut self, index: Index) {
        self.index = self.index.max(index);
    }

    /// The index of the last change; 0 when it was never written.
    pub fn index(&self) -> Index {
        self.index
    }

    /// Makes of each row what `lowered` makes of it, if it makes something of it, and sets the table's own index: the
    /// one change that may let it fall, when a snapshot takes the place of the state.
    pub(super) fn lower(&mut self, most: Index, lowered: impl Fn(&T) -> Option<T>) {
        let changed: Vec<(Key, Arc<T>)> =
            self.rows.iter().filter_map(|(key, row)| Some((key.clone(), Arc::new(lowered(row)?)))).collect();
        self.rows.extend(changed);
        self.index = most;
    }

    /// How many rows there are.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// True when there is no row.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// All rows in the order of their keys; knows how many they are.
    pub(super) fn rows(&self) -> impl ExactSizeIterator<Item = &Arc<T>> + DoubleEndedIterator {
        self.rows.values()
    }

    /// Rows in the order of their keys, from the first key at or after `from`.
    pub fn rows_from<'a>(&'a self, from: &str) -> impl DoubleEndedIterator<Item = &'a Arc<T>> + use<'a, T> {
        self.rows.range(Wanted::new(from)..).map(|(_, row)| row)
    }
}

/// Brings the indexes of a row down to `most`. Whether one was above it.
pub(super) fn lowered(most: Index, create: &mut u64, modify: &mut u64) -> bool {
    let was_above = *create > most.0 || *modify > most.0;
    (*create, *modify) = ((*create).min(most.0), (*modify).min(most.0));
    was_above
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn texts(table: &Table<u32>, from: &str) -> Vec<u32> {
        table.rows_from(from).map(|row| **row).collect()
    }

    proptest::proptest! {
        #[test]
        fn keys_are_in_the_order_of_their_texts(a in "a{0,9}[\0aé]{0,3}", b in "a{0,9}[\0aé]{0,3}") {
            let key = |text: &str| Key { head: head_of(text), text: text.into() };
            assert_eq!((key(&a).cmp(&key(&b)), Wanted::new(&a).compare(&key(&b))), (a.cmp(&b), a.cmp(&b)));
        }
    }

    #[test]
    fn rows_come_in_the_order_of_keys() {
        let mut table = Table::default();
        assert_eq!((table.index(), table.is_empty()), (Index(0), true));
        for (n, key) in ["c", "a", "b"].into_iter().enumerate() {
            table.put(Index(5 + n as u64), key.into(), Arc::new(n as u32));
        }
        assert_eq!(texts(&table, ""), [1, 2, 0]);
        assert_eq!(texts(&table, "aa"), [2, 0]);
        assert!(texts(&table, "d").is_empty());
        assert_eq!(table.rows_from("").next_back().map(|row| **row), Some(0));
        assert_eq!((table.index(), table.len()), (Index(7), 3));
    }

    #[test]
    fn a_clone_keeps_what_it_saw() {
        let mut table = Table::default();
        table.put(Index(1), "a".into(), Arc::new(1));
        let before = table.clone();
        assert_eq!(table.remove(Index(2), "x"), None);
        assert_eq!(table.index(), Index(1), "nothing was there, nothing changed");
        assert_eq!(table.remove(Index(2), "a"), Some(Arc::new(1)));
        assert_eq!((texts(&before, ""), before.index()), (vec![1], Index(1)));
        assert_eq!((texts(&table, ""), table.index()), (vec![], Index(2)));
        table.touch(Index(1));
        assert_eq!(table.index(), Index(2));
    }
}
