//! A persistent B+ tree with string keys, in which a search rarely reads the text of a key.
//!
//! In a large table, each text that a search compares is a cache miss. Paths share long prefixes, so a fixed number of
//! leading bytes, which is all that the key of a general map could hold, does not tell them apart. Each node therefore
//! holds the eight bytes of every key that follow the prefix common to that node's keys (Graefe, "Modern B-Tree
//! Techniques", prefix truncation and poor man's normalized keys).
//!
//! **Invariants:** all rows are at the same depth; a node other than the root has at least [`ENTRIES_MIN`] entries; the
//! key of a child is the first key of the rows below it.

#[cfg(test)]
mod tests;

use std::fmt;
use std::iter::Zip;
use std::slice;
use std::sync::Arc;

use smallvec::SmallVec;

/// Number of entries at which a node is split. A write to a shared tree copies one node of each level.
const ENTRIES_MAX: usize = 32;
/// Number of entries below which a node is merged with a neighbour.
const ENTRIES_MIN: usize = ENTRIES_MAX / 3;

/// An ordered map. A clone shares all nodes with the original.
pub(super) struct Tree<T> {
    root: Arc<Node<T>>,
    len: usize,
}

struct Node<T> {
    /// The entries' keys, in order. The copies of a node share them, so the update of a row touches no other key.
    keys: Arc<Vec<Arc<str>>>,
    /// The entries' values: either all rows or all children.
    slots: Vec<Slot<T>>,
    /// Length of a prefix that all keys share.
    shared_bytes: usize,
    /// For each entry, [`head_of`] its key after that prefix.
    heads: [u64; ENTRIES_MAX],
}

enum Slot<T> {
    Row(Arc<T>),
    Child(Arc<Node<T>>),
}

impl<T> Default for Tree<T> {
    fn default() -> Tree<T> {
        Tree { root: Arc::new(Node::of(Vec::new(), Vec::new())), len: 0 }
    }
}

impl<T> Clone for Tree<T> {
    fn clone(&self) -> Tree<T> {
        Tree { root: Arc::clone(&self.root), len: self.len }
    }
}

impl<T: fmt::Debug> fmt::Debug for Tree<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.range("")).finish()
    }
}

impl<T> Clone for Node<T> {
    fn clone(&self) -> Node<T> {
        let copy = |slot: &Slot<T>| match slot {
            Slot::Row(row) => Slot::Row(Arc::clone(row)),
            Slot::Child(child) => Slot::Child(Arc::clone(child)),
        };
        Node { keys: Arc::clone(&self.keys), slots: self.slots.iter().map(copy).collect(), ..*self }
    }
}

impl<T> Tree<T> {
    /// Returns the number of rows.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns a row, and the tree's own copy of its key.
    pub(super) fn get(&self, key: &str) -> Option<(&Arc<str>, &Arc<T>)> {
        let mut node = &*self.root;
        loop {
            let at = node.count_through(key.as_bytes()).checked_sub(1)?;
            match &node.slots[at] {
                Slot::Child(child) => node = child,
                Slot::Row(row) => return (*node.keys[at] == *key).then_some((&node.keys[at], row)),
            }
        }
    }

    /// Returns a row for modification.
    pub(super) fn get_mut(&mut self, key: &str) -> Option<&mut Arc<T>> {
        let mut node = Arc::make_mut(&mut self.root);
        loop {
            let at = node.count_through(key.as_bytes()).checked_sub(1)?;
            match &mut node.slots[at] {
                Slot::Child(child) => node = Arc::make_mut(child),
                Slot::Row(row) => return (*node.keys[at] == *key).then_some(row),
            }
        }
    }

    /// Adds a row, or replaces a row and its key.
    pub(super) fn insert(&mut self, key: Arc<str>, row: Arc<T>) {
        let root = Arc::make_mut(&mut self.root);
        self.len += usize::from(root.insert(key, row));
        if root.slots.len() == ENTRIES_MAX {
            let upper = root.split();
            let lower = std::mem::replace(root, Node::of(Vec::new(), Vec::new()));
            root.add_entry(0, lower.into_child());
            root.add_entry(1, upper);
        }
    }

    /// Removes and returns a row.
    pub(super) fn remove(&mut self, key: &str) -> Option<Arc<T>> {
        // A key that is absent must not make the tree copy shared nodes.
        let removed = Arc::clone(self.get(key)?.1);
        self.remove_present(key);
        Some(removed)
    }

    /// Removes a row that exists.
    pub(super) fn remove_present(&mut self, key: &str) {
        Arc::make_mut(&mut self.root).remove(key.as_bytes());
        self.len -= 1;
        if let [Slot::Child(only)] = self.root.slots.as_slice() {
            self.root = Arc::clone(only);
        }
    }

    /// Returns all rows in key order.
    pub(super) fn rows(&self) -> Rows<'_, T> {
        Rows { range: self.range(""), left: self.len }
    }

    /// Returns the rows whose keys are at least `from`, in key order.
    pub(super) fn range(&self, from: &str) -> Range<'_, T> {
        self.range_of_bytes(from.as_bytes())
    }

    /// Returns the rows whose keys have `prefix` and are at least `from`, in key order. Reads no key on the way.
    pub(super) fn under<'a>(&'a self, prefix: &str, from: &str) -> impl Iterator<Item = &'a Arc<T>> + use<'a, T> {
        // No text contains the byte 0xff, so this is above all keys with the prefix and below all later ones.
        let above: SmallVec<u8, 64> = prefix.bytes().chain([0xff]).collect();
        self.between(from.max(prefix).as_bytes().min(&above), &above)
    }

    /// Returns the rows whose keys are at least `from` and less than `below`, which must not be less than `from`.
    pub(super) fn between<'a>(&'a self, from: &[u8], below: &[u8]) -> impl Iterator<Item = &'a Arc<T>> + use<'a, T> {
        let end = self.range_of_bytes(below).next().map_or(std::ptr::null(), |(key, _)| std::ptr::from_ref(key));
        self.range_of_bytes(from).take_while(move |(key, _)| !std::ptr::eq(*key, end)).map(|(_, row)| row)
    }

    /// Like [`Tree::between`], in descending order.
    pub(super) fn between_descending<'a>(
        &'a self,
        from: &[u8],
        below: &[u8],
    ) -> impl Iterator<Item = &'a Arc<T>> + use<'a, T> {
        let end = self.range_below(from).next_back().map_or(std::ptr::null(), |(key, _)| std::ptr::from_ref(key));
        self.range_below(below).rev().take_while(move |(key, _)| !std::ptr::eq(*key, end)).map(|(_, row)| row)
    }

    /// Returns the rows whose keys are less than `below`.
    fn range_below(&self, below: &[u8]) -> Range<'_, T> {
        let (mut node, mut runs) = (&*self.root, SmallVec::new());
        loop {
            let count = node.count_through(below);
            let Some(Slot::Child(child)) = node.slots[..count].last() else {
                let is_exact = node.keys[..count].last().is_some_and(|key| key.as_bytes() == below);
                runs.insert(0, node.keys.iter().zip(&node.slots[..count - usize::from(is_exact)]));
                return Range { runs };
            };
            runs.insert(0, node.keys.iter().zip(&node.slots[..count - 1]));
            node = child;
        }
    }

    fn range_of_bytes(&self, from: &[u8]) -> Range<'_, T> {
        let (mut node, mut runs) = (&*self.root, SmallVec::new());
        loop {
            let count = node.count_through(from);
            let Some(Slot::Child(child)) = node.slots[..count].last() else {
                let is_exact = node.keys[..count].last().is_some_and(|key| key.as_bytes() == from);
                runs.push(node.run_from(count - usize::from(is_exact)));
                return Range { runs };
            };
            runs.push(node.run_from(count));
            node = child;
        }
    }
}

impl<T> Node<T> {
    /// Creates a node of at most [`ENTRIES_MAX`] sorted entries.
    fn of(keys: Vec<Arc<str>>, slots: Vec<Slot<T>>) -> Node<T> {
        let mut node = Node { keys: Arc::new(keys), slots, shared_bytes: 0, heads: [0; ENTRIES_MAX] };
        node.compute_heads();
        node
    }

    /// Returns a parent's entry for a node that is not empty.
    fn into_child(self) -> (Arc<str>, Slot<T>) {
        (Arc::clone(&self.keys[0]), Slot::Child(Arc::new(self)))
    }

    fn run_from(&self, at: usize) -> Run<'_, T> {
        self.keys[at..].iter().zip(&self.slots[at..])
    }

    fn compute_heads(&mut self) {
        let (Some(first), Some(last)) = (self.keys.first(), self.keys.last()) else { return };
        self.shared_bytes = first.bytes().zip(last.bytes()).take_while(|(a, b)| a == b).count();
        for (head, key) in self.heads.iter_mut().zip(&*self.keys) {
            *head = head_of(&key.as_bytes()[self.shared_bytes..]);
        }
    }

    /// Returns the number of entries whose keys are at most `key`.
    fn count_through(&self, key: &[u8]) -> usize {
        let Some(first) = self.keys.first() else { return 0 };
        let Some(rest) = key.strip_prefix(&first.as_bytes()[..self.shared_bytes]) else {
            return if key < first.as_bytes() { 0 } else { self.slots.len() };
        };
        let (head, heads) = (head_of(rest), &self.heads[..self.slots.len()]);
        let below = heads.iter().filter(|other| **other < head).count();
        let equal = heads[below..].iter().take_while(|other| **other == head).count();
        let (mut low, mut high) = (below, below + equal);
        while low < high {
            let middle = low.midpoint(high);
            if self.keys[middle].as_bytes() <= key { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Adds an entry to a node that is not full.
    fn add_entry(&mut self, at: usize, (key, slot): (Arc<str>, Slot<T>)) {
        let prefix = self.keys.first().map(|first| &first.as_bytes()[..self.shared_bytes]);
        let head = prefix.and_then(|prefix| key.as_bytes().strip_prefix(prefix)).map(head_of);
        self.heads.copy_within(at..self.slots.len(), at + 1);
        insert_at(Arc::make_mut(&mut self.keys), at, key);
        insert_at(&mut self.slots, at, slot);
        match head {
            Some(head) => self.heads[at] = head,
            None => self.compute_heads(),
        }
    }

    fn remove_entry(&mut self, at: usize) -> Slot<T> {
        self.heads.copy_within(at + 1.., at);
        Arc::make_mut(&mut self.keys).remove(at);
        self.slots.remove(at)
    }

    /// Adds or replaces a row below this node, which may leave it full. Returns whether the key is new.
    fn insert(&mut self, key: Arc<str>, row: Arc<T>) -> bool {
        let count = self.count_through(key.as_bytes());
        let at = count.saturating_sub(1);
        match self.slots.get_mut(at) {
            Some(Slot::Child(child)) => {
                let child = Arc::make_mut(child);
                let is_new = child.insert(key, row);
                let upper = (child.slots.len() == ENTRIES_MAX).then(|| child.split());
                self.follow_first_key(at);
                if let Some(upper) = upper {
                    self.add_entry(at + 1, upper);
                }
                is_new
            }
            Some(slot) if self.keys[at] == key => {
                *slot = Slot::Row(row);
                if !Arc::ptr_eq(&self.keys[at], &key) {
                    Arc::make_mut(&mut self.keys)[at] = key;
                }
                false
            }
            _ => {
                self.add_entry(count, (key, Slot::Row(row)));
                true
            }
        }
    }

    /// Moves the upper half of the entries to a new node, and returns the parent's entry for it.
    fn split(&mut self) -> (Arc<str>, Slot<T>) {
        let upper = Node::of(take_upper_half(Arc::make_mut(&mut self.keys)), take_upper_half(&mut self.slots));
        self.compute_heads();
        upper.into_child()
    }

    /// Removes a row that exists below this node, which may leave it with too few entries.
    fn remove(&mut self, key: &[u8]) {
        let at = self.count_through(key) - 1;
        let Slot::Child(child) = &mut self.slots[at] else {
            self.remove_entry(at);
            return;
        };
        let child = Arc::make_mut(child);
        child.remove(key);
        let is_sparse = child.slots.len() < ENTRIES_MIN;
        self.follow_first_key(at);
        if is_sparse {
            self.merge(at.saturating_sub(1));
        }
    }

    /// Replaces the child at `at` and the next one by one child, or by two of equal size if one would be full.
    fn merge(&mut self, at: usize) {
        let (Slot::Child(lower), Slot::Child(upper)) = (self.remove_entry(at), self.remove_entry(at)) else {
            unreachable!("the neighbour of a child is a child")
        };
        let (lower, upper) = (Arc::unwrap_or_clone(lower), Arc::unwrap_or_clone(upper));
        let mut keys: Vec<_> =
            Arc::unwrap_or_clone(lower.keys).into_iter().chain(Arc::unwrap_or_clone(upper.keys)).collect();
        let mut slots: Vec<_> = lower.slots.into_iter().chain(upper.slots).collect();
        if slots.len() >= ENTRIES_MAX {
            self.add_entry(at, Node::of(take_upper_half(&mut keys), take_upper_half(&mut slots)).into_child());
        }
        self.add_entry(at, Node::of(keys, slots).into_child());
    }

    /// Updates the key of the child at `at`, if the first row below it has changed.
    fn follow_first_key(&mut self, at: usize) {
        if let Slot::Child(child) = &self.slots[at]
            && let Some(first) = child.keys.first()
            && !Arc::ptr_eq(&self.keys[at], first)
        {
            let (first, slot) = (Arc::clone(first), self.remove_entry(at));
            self.add_entry(at, (first, slot));
        }
    }
}

/// Inserts into a node's list, which never gets room for more than [`ENTRIES_MAX`] items.
fn insert_at<I>(list: &mut Vec<I>, at: usize, item: I) {
    if list.len() == list.capacity() {
        list.reserve_exact(ENTRIES_MAX - list.len());
    }
    list.insert(at, item);
}

fn take_upper_half<I>(list: &mut Vec<I>) -> Vec<I> {
    let upper = list.split_off(list.len() / 2);
    list.shrink_to_fit();
    upper
}

/// Returns the first eight bytes, padded with zeros. Heads that differ are in the order of their texts.
fn head_of(text: &[u8]) -> u64 {
    match text.first_chunk() {
        Some(head) => u64::from_be_bytes(*head),
        None => text.iter().rev().fold(0, |head, byte| head >> 8 | u64::from(*byte) << 56),
    }
}

/// The remaining entries of one node.
type Run<'a, T> = Zip<slice::Iter<'a, Arc<str>>, slice::Iter<'a, Slot<T>>>;

/// An iterator over keys and rows.
pub(super) struct Range<'a, T> {
    /// The remaining rows, as runs of entries in descending key order.
    runs: SmallVec<Run<'a, T>, 6>,
}

impl<'a, T> Iterator for Range<'a, T> {
    type Item = (&'a Arc<str>, &'a Arc<T>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.runs.last_mut()?.next() {
                Some((key, Slot::Row(row))) => return Some((key, row)),
                Some((_, Slot::Child(child))) => self.runs.push(child.run_from(0)),
                None => self.runs.truncate(self.runs.len() - 1),
            }
        }
    }

    /// Skips the rows of a leaf in one step.
    fn nth(&mut self, mut skipped: usize) -> Option<Self::Item> {
        loop {
            let row = self.next()?;
            let Some(more) = skipped.checked_sub(1) else { return Some(row) };
            let leaf = self.runs.last_mut()?;
            let passed = more.min(leaf.len());
            if let Some(last) = passed.checked_sub(1) {
                leaf.nth(last);
            }
            skipped = more - passed;
        }
    }
}

impl<T> DoubleEndedIterator for Range<'_, T> {
    fn next_back(&mut self) -> Option<Self::Item> {
        loop {
            match self.runs.first_mut()?.next_back() {
                Some((key, Slot::Row(row))) => return Some((key, row)),
                Some((_, Slot::Child(child))) => self.runs.insert(0, child.run_from(0)),
                None => drop(self.runs.remove(0)),
            }
        }
    }
}

/// An iterator over all rows, which knows their number.
pub(super) struct Rows<'a, T> {
    range: Range<'a, T>,
    left: usize,
}

impl<'a, T> Iterator for Rows<'a, T> {
    type Item = &'a Arc<T>;

    fn next(&mut self) -> Option<&'a Arc<T>> {
        self.left = self.left.checked_sub(1)?;
        self.range.next().map(|(_, row)| row)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<T> DoubleEndedIterator for Rows<'_, T> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        self.range.next_back().map(|(_, row)| row)
    }
}

impl<T> ExactSizeIterator for Rows<'_, T> {}
