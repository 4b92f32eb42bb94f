//! An ordered map whose copies share their unchanged parts.
//!
//! Every revision publishes a copy of the state, and several tasks look for the differences. With
//! these maps, both cost as much as the change.

use imbl::ordmap::DiffItem;

/// An ordered map. A copy takes constant time, and a change takes logarithmic time.
pub type SharedMap<K, V> = imbl::OrdMap<K, V>;

/// Returns the keys whose entries differ, in order. It skips the parts that both maps share.
pub fn changed_keys<'a, K: Ord, V: PartialEq>(
    before: &'a SharedMap<K, V>,
    after: &'a SharedMap<K, V>,
) -> impl Iterator<Item = &'a K> {
    before.diff(after).map(|item| match item {
        DiffItem::Add(key, _)
        | DiffItem::Remove(key, _)
        | DiffItem::Update { new: (key, _), .. } => key,
    })
}

/// Removes the entries that `keeps` rejects. The other entries stay shared.
pub fn retain<K: Ord + Clone, V: Clone>(map: &mut SharedMap<K, V>, keeps: impl Fn(&K, &V) -> bool) {
    for (key, _) in map.clone().iter().filter(|(key, value)| !keeps(key, value)) {
        map.remove(key);
    }
}

/// Changes every value.
pub(crate) fn change_all<K: Ord + Clone, V: Clone>(
    map: &mut SharedMap<K, V>,
    change: impl Fn(&mut V),
) {
    map.clone().keys().for_each(|key| change(&mut map[key]));
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::cell::Cell;
    use std::collections::{BTreeMap, BTreeSet};

    /// A value that counts its comparisons.
    #[derive(Clone)]
    struct Counted<'a>(u8, &'a Cell<usize>);

    impl PartialEq for Counted<'_> {
        fn eq(&self, other: &Self) -> bool {
            self.1.set(self.1.get() + 1);
            self.0 == other.0
        }
    }

    #[test]
    fn one_change_among_ten_thousand_compares_few_entries() {
        let comparisons = Cell::new(0);
        let before: SharedMap<u32, Counted<'_>> = (0..10_000_u32)
            .map(|key| (key, Counted(0, &comparisons)))
            .collect();
        let after = before.update(7_000, Counted(1, &comparisons));
        assert!(changed_keys(&before, &after).eq([&7_000]));
        assert!(comparisons.get() <= 64, "{}", comparisons.get());
    }

    proptest! {
        #[test]
        fn changed_keys_equal_those_of_a_full_comparison(
            size in 0..2_000_u16,
            edits in prop::collection::vec((0..2_200_u16, prop::option::of(0..2_u8)), 0..300),
        ) {
            let old: BTreeMap<_, _> = (0..size).map(|key| (key, 0_u8)).collect();
            let before: SharedMap<u16, u8> = old.clone().into_iter().collect();
            let mut new = old.clone();
            let mut after = before.clone();
            for (key, value) in edits {
                let _former = match value {
                    Some(value) => (new.insert(key, value), after.insert(key, value)),
                    None => (new.remove(&key), after.remove(&key)),
                };
            }
            let expected: BTreeSet<_> = old.keys().chain(new.keys()).filter(|key| old.get(key) != new.get(key)).collect();
            prop_assert!(changed_keys(&before, &after).eq(expected));
        }
    }
}
