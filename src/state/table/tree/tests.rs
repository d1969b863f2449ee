//! Compares the tree with the standard library's map under seeded random changes.

use std::collections::BTreeMap;

use super::*;
use crate::base::rng::Rng;

type Model = BTreeMap<String, u64>;

/// Checks the invariants of a node and of all below it, and returns its height.
fn checked_height(node: &Node<u64>, entries_min: usize) -> usize {
    assert!((entries_min..ENTRIES_MAX).contains(&node.slots.len()));
    assert_eq!(node.keys.len(), node.slots.len());
    assert!(node.keys.is_sorted_by(|a, b| a < b));
    let mut heights = Vec::new();
    for ((key, slot), head) in node.run_from(0).zip(node.heads) {
        let rest = key.as_bytes().strip_prefix(&node.keys[0].as_bytes()[..node.shared_bytes]).unwrap();
        assert_eq!(head, head_of(rest));
        heights.push(match slot {
            Slot::Row(_) => 1,
            Slot::Child(child) => {
                assert!(Arc::ptr_eq(key, &child.keys[0]));
                1 + checked_height(child, ENTRIES_MIN)
            }
        });
    }
    heights.dedup();
    assert!(heights.len() <= 1);
    heights.pop().unwrap_or(1)
}

/// Checks that the tree has the model's rows from `from` on, taking them from both ends at random.
fn check_range(tree: &Tree<u64>, model: &Model, from: &str, rng: &mut Rng) {
    let (mut found, mut expected) = (tree.range(from), model.range(from.to_owned()..));
    loop {
        let (found, expected) =
            if rng.chance(1, 2) { (found.next(), expected.next()) } else { (found.next_back(), expected.next_back()) };
        assert_eq!(found.map(|(key, row)| (&**key, **row)), expected.map(|(key, row)| (key.as_str(), *row)));
        if found.is_none() {
            return;
        }
    }
}

/// Returns a key with long and short shared prefixes, with NULs, and with characters that share their first byte.
fn random_key(rng: &mut Rng) -> String {
    const PARTS: [&str; 8] = ["a", "b", "\0", "\0\0\0\0\0\0\0", "é", "è", "a/long/shared/part/", "a/long/shared/path/"];
    (0..rng.below(8)).map(|_| PARTS[rng.below(8) as usize]).collect()
}

#[test]
fn the_tree_and_its_clones_behave_like_a_map() {
    const STEPS: u64 = 12_000;
    for seed in 0..6 {
        let rng = &mut Rng::from_seed(seed);
        let (mut tree, mut model) = (Tree::default(), Model::new());
        let (mut earlier, mut height) = ((tree.clone(), model.clone()), 0);
        for step in 0..STEPS {
            let mut key = match seed % 3 {
                0 => random_key(rng),
                1 => format!("default\0app/{:06}", step % (STEPS / 3)),
                _ => format!("{:06}/{}", STEPS - step, random_key(rng)),
            };
            assert_eq!(tree.get(&key).map(|(_, row)| **row), model.get(&key).copied(), "seed {seed}, step {step}");
            // The tree grows for a third of the steps, and then shrinks until it is empty.
            if rng.chance(if step < STEPS / 3 { 9 } else { 1 }, 10) {
                tree.insert(key.as_str().into(), Arc::new(step));
                model.insert(key.clone(), step);
            } else {
                if rng.chance(3, 4) {
                    let existing = model.range(key.clone()..).next().or(model.last_key_value());
                    key = existing.map_or(key, |(key, _)| key.clone());
                }
                let changed = tree.get_mut(&key).map(|row| *row = Arc::new(step));
                assert_eq!(changed, model.get_mut(&key).map(|row| *row = step));
                if rng.chance(9, 10) {
                    assert_eq!(tree.remove(&key).map(|row| *row), model.remove(&key));
                }
            }
            assert_eq!(tree.len(), model.len());
            assert_eq!(tree.range(&key).next().map(|(_, row)| **row), model.range(key.clone()..).next().map(|x| *x.1));
            if step % 250 == 0 {
                height = height.max(checked_height(&tree.root, 0));
                check_range(&tree, &model, &key, rng);
                check_range(&earlier.0, &earlier.1, "", rng);
                assert!(
                    tree.rows().len() == model.len() && tree.rows().rev().map(|row| &**row).eq(model.values().rev())
                );
                earlier = (tree.clone(), model.clone());
            }
        }
        assert_eq!((height, checked_height(&tree.root, 0)), (3, 1), "seed {seed}");
    }
}

#[test]
fn rows_under_a_prefix_and_skipped_rows_are_those_of_a_map() {
    let rng = &mut Rng::from_seed(1);
    let (mut tree, mut model) = (Tree::default(), Model::new());
    for step in 0..3_000 {
        let (key, prefix) = (random_key(rng), random_key(rng));
        let prefix: String = prefix.chars().take(rng.below(4) as usize).collect();
        let from = if rng.chance(1, 2) { format!("{prefix}{}", random_key(rng)) } else { random_key(rng) };
        let expected = model.range(from.clone()..).filter(|(key, _)| key.starts_with(&prefix)).map(|(_, row)| *row);
        assert!(tree.under(&prefix, &from).map(|row| **row).eq(expected), "{prefix:?} from {from:?}");
        let (mut found, mut expected) = (tree.range(&from), model.range(from..));
        for skipped in [rng.below(3), rng.below(300), 0].map(|count| count as usize) {
            assert_eq!(found.nth(skipped).map(|(_, row)| **row), expected.nth(skipped).map(|(_, row)| *row));
        }
        drop(found);
        tree.insert(key.as_str().into(), Arc::new(step));
        model.insert(key, step);
    }
}

#[test]
fn the_update_of_a_row_in_a_shared_tree_copies_no_key() {
    let keys: Vec<Arc<str>> = (0..1000).map(|nth| format!("k{nth}").into()).collect();
    let mut tree = Tree::default();
    keys.iter().for_each(|key| tree.insert(Arc::clone(key), Arc::new(0)));
    let references = || keys.iter().map(Arc::strong_count).sum::<usize>();
    let (earlier, before) = (tree.clone(), references());
    tree.insert(Arc::clone(&keys[7]), Arc::new(1));
    assert_eq!(references(), before);
    assert_eq!([&earlier, &tree].map(|tree| **tree.get("k7").unwrap().1), [0, 1]);
}
