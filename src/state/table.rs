//! An ordered persistent map with string keys that tracks the index of its last change.
//!
//! A clone is cheap and shares its rows with the original.
//!
//! **Invariant:** the index never decreases, except when a restored snapshot replaces the whole state.

mod span;
mod tree;

use std::sync::Arc;

pub(crate) use self::span::{Span, SpanRows, first_after_all_under};
use self::tree::Tree;
use crate::base::id::Index;
use crate::state::restore::Restoring;
use crate::state::weight::Weight;

/// Index, time and date of the entry that is being applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryPosition {
    /// The API index.
    pub(super) index: Index,
    /// Log time in nanoseconds, for deadlines.
    pub(super) time_unix_nanos: i64,
    /// Calendar time in nanoseconds since the Unix epoch, for dates.
    pub(super) date_unix_nanos: i64,
}

/// Rows by key, and the index of the last change to any of them.
#[derive(Clone, Debug)]
pub(crate) struct Table<T> {
    rows: Tree<T>,
    index: Index,
    /// Gives the weight of a row, in a table that keeps the sum of these.
    weigh: Option<fn(&T) -> usize>,
    weight: usize,
}

impl<T> Default for Table<T> {
    fn default() -> Table<T> {
        Table { rows: Tree::default(), index: Index(0), weigh: None, weight: 0 }
    }
}

impl<T> Table<T> {
    /// Returns an empty table that keeps the sum of its rows' weights.
    pub(super) fn weighed() -> Table<T>
    where
        T: Weight,
    {
        Table { weigh: Some(T::weight), ..Table::default() }
    }

    /// Returns the weight of all rows, or 0 unless the table is [`Table::weighed`].
    pub(super) fn weight(&self) -> usize {
        self.weight
    }

    fn insert(&mut self, key: Arc<str>, row: Arc<T>) {
        if let Some(weigh) = self.weigh {
            self.weight = self.weight + weigh(&row) - self.row(&key).map_or(0, |old| weigh(old));
        }
        self.rows.insert(key, row);
    }

    /// Returns the row with this key.
    pub(crate) fn row(&self, key: &str) -> Option<&Arc<T>> {
        self.rows.get(key).map(|(_, row)| row)
    }

    /// Returns the last row and its key.
    pub(super) fn last(&self) -> Option<(&Arc<str>, &Arc<T>)> {
        self.rows.range("").next_back()
    }

    /// Returns the table's own copy of a key, so that the caller can share it.
    pub(super) fn key(&self, key: &str) -> Option<&Arc<str>> {
        self.rows.get(key).map(|(key, _)| key)
    }

    /// Returns a row for modification. The caller must call [`Table::touch`] if the modification counts as a change.
    pub(super) fn row_mut(&mut self, key: &str) -> Option<&mut Arc<T>> {
        debug_assert!(self.weigh.is_none(), "the row's weight could change unnoticed");
        self.rows.get_mut(key)
    }

    /// Adds or replaces a row.
    pub(crate) fn put(&mut self, index: Index, key: Arc<str>, row: Arc<T>) {
        self.insert(key, row);
        self.touch(index);
    }

    /// Removes and returns a row, if it exists.
    pub(crate) fn remove(&mut self, index: Index, key: &str) -> Option<Arc<T>> {
        let removed = self.rows.remove(key)?;
        self.weight -= self.weigh.map_or(0, |weigh| weigh(&removed));
        self.touch(index);
        Some(removed)
    }

    /// Removes a row that has just been read from this table, which saves a search.
    pub(in crate::state) fn remove_row(&mut self, index: Index, key: &str, row: &T) {
        self.rows.remove_present(key);
        self.weight -= self.weigh.map_or(0, |weigh| weigh(row));
        self.touch(index);
    }

    /// Records a change at `index`.
    pub(crate) fn touch(&mut self, index: Index) {
        self.index = self.index.max(index);
    }

    /// Returns the index of the last change, or 0 if the table was never written.
    pub(crate) fn index(&self) -> Index {
        self.index
    }

    /// Replaces each row for which `lowered` returns a new one, and sets the table's index to `most`. Only restores use
    /// this: it is the one operation that can decrease the index.
    pub(super) fn lower(&mut self, most: Index, lowered: impl Fn(&T) -> Option<T>) {
        self.rewrite(|_, row| lowered(row));
        self.index = most;
    }

    /// Caps each row's create and modify index, which `indexes` selects, at `most`, and sets the table's index to it.
    pub(super) fn lower_indexes(&mut self, most: Index, indexes: fn(&mut T) -> [&mut u64; 2])
    where
        T: Clone,
    {
        self.lower(most, |row| {
            let mut row = row.clone();
            let [create, modify] = indexes(&mut row);
            let was_above = *create > most.0 || *modify > most.0;
            (*create, *modify) = ((*create).min(most.0), (*modify).min(most.0));
            was_above.then_some(row)
        });
    }

    /// Replaces each row for which `changed`, given its key, returns a new one.
    pub(super) fn rewrite(&mut self, mut changed: impl FnMut(&str, &T) -> Option<T>) {
        for (key, row) in self.rows.clone().range("") {
            if let Some(new) = changed(key, row) {
                self.insert(Arc::clone(key), Arc::new(new));
            }
        }
    }

    /// Gives the index of a restore to each row that clients may have seen with other contents, so that blocking
    /// queries return it and a check-and-set against its earlier contents fails.
    pub(super) fn mark_restored(&mut self, current: &Table<T>, restore: Restoring, modify_index: fn(&mut T) -> &mut u64)
    where
        T: Clone + PartialEq,
    {
        self.rewrite(|key, row| restore.marked(row, current.row(key).map(Arc::as_ref), modify_index));
    }

    /// Returns the number of rows.
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns whether the table has no rows.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns all rows in key order.
    pub(super) fn rows(&self) -> impl ExactSizeIterator<Item = &Arc<T>> + DoubleEndedIterator {
        self.rows.rows()
    }

    /// Returns all rows in key order, each with its key.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<T>)> {
        self.rows.range("")
    }

    /// Returns the rows in key order, starting at the first key at or after `from`.
    pub(crate) fn rows_from<'a>(&'a self, from: &str) -> impl DoubleEndedIterator<Item = &'a Arc<T>> + use<'a, T> {
        self.rows.range(from).map(|(_, row)| row)
    }

    /// Returns the rows whose keys have this prefix, in key order, starting at the first key at or after `from`.
    pub(super) fn rows_under<'a>(&'a self, prefix: &str, from: &str) -> impl Iterator<Item = &'a Arc<T>> + use<'a, T> {
        self.rows.under(prefix, from)
    }

    /// Returns the rows of a span in its order.
    pub(crate) fn rows_in<'a>(&'a self, span: &Span) -> SpanRows<'a, &'a Arc<T>> {
        // No text has this byte.
        let (from, below) = (span.from.as_bytes(), span.below.as_ref().map_or(&[0xff][..], String::as_bytes));
        match span.is_reversed {
            true => Box::new(self.rows.between_descending(from, below)),
            false => Box::new(self.rows.between(from, below)),
        }
    }

    /// Returns whether more than `most` keys have this prefix. Reads no row.
    pub(super) fn has_more_under(&self, prefix: &str, most: usize) -> bool {
        self.rows.range(prefix).nth(most).is_some_and(|(key, _)| key.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(table: &Table<u32>, from: &str) -> Vec<u32> {
        table.rows_from(from).map(|row| **row).collect()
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

    impl Weight for u32 {
        fn weight(&self) -> usize {
            *self as usize
        }
    }

    #[test]
    fn the_weight_follows_every_change() {
        let mut table = Table::weighed();
        for (key, row) in [("a", 1_u32), ("b", 20), ("c", 300), ("a", 4)] {
            table.put(Index(1), key.into(), Arc::new(row));
        }
        table.remove(Index(2), "c");
        table.rewrite(|key, row| (key == "b").then_some(row * 2));
        assert_eq!(table.weight(), 44);
    }

    #[test]
    fn table_clone_is_unaffected_by_later_writes() {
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
