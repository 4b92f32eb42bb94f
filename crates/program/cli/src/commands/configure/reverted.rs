//! Finds changes that undo an earlier one. A file that predates a colleague's change lacks that
//! change, so applying the file reverts it. The history of the specification shows this, regardless
//! of the file's age.

use std::collections::{BTreeMap, BTreeSet};
use twinsite_model::spec::diff::{Change, changes};
use twinsite_model::state::trial::TRIAL_AUTHOR;
use twinsite_model::{ClusterSpec, WallTime};

/// A specification that was in force before.
#[derive(Debug, Clone)]
pub(super) struct SpecHistoryEntry {
    pub spec: ClusterSpec,
    /// Name of the person who replaced it.
    pub replaced_by: String,
    /// Time at which it was replaced.
    pub until: WallTime,
}

/// An applied specification with at least one change that is undone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RevertedChange {
    /// Name of the person who applied it.
    pub by: String,
    /// Time at which it was applied.
    pub at: WallTime,
    /// Keys that go back to their values before it.
    pub keys: Vec<String>,
}

/// Returns the earlier changes that `wanted` reverts, newest first. `wanted` holds the changes to
/// the current specification, and `earlier` is ordered oldest first.
pub(super) fn find(
    earlier: &[SpecHistoryEntry],
    current: &ClusterSpec,
    wanted: &[Change],
) -> Vec<RevertedChange> {
    let mut left: Vec<&Change> = wanted.iter().collect();
    let changed_keys: BTreeSet<_> = wanted.iter().map(|change| &change.key).collect();
    let mut found = BTreeMap::new();
    for (age, earlier) in earlier.iter().rev().enumerate() {
        if left.is_empty() {
            break;
        }

        // A file that keeps a part of what came after this version is newer than this version. A
        // second attempt after a failed trial reverts no person's change.
        let back = changes(current, &earlier.spec);
        let is_file_newer = back.iter().any(|it| !changed_keys.contains(&it.key));
        if is_file_newer || earlier.replaced_by == TRIAL_AUTHOR {
            continue;
        }

        for change in left.extract_if(.., |change| back.contains(change)) {
            let by = earlier.replaced_by.clone();
            let at = earlier.until;
            let reverted = found.entry(age).or_insert_with(|| RevertedChange {
                by,
                at,
                keys: Vec::new(),
            });
            reverted.keys.push(change.key.clone());
        }
    }
    found.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::spec;

    const SPEC: &str = include_str!("../../../../../../deploy/example/cluster.toml");

    fn with(change: impl FnOnce(&mut ClusterSpec)) -> ClusterSpec {
        let mut spec = spec::from_toml(SPEC).unwrap();
        change(&mut spec);
        spec
    }

    fn replaced(spec: ClusterSpec, by: &str, at: u64) -> SpecHistoryEntry {
        SpecHistoryEntry {
            spec,
            replaced_by: by.to_owned(),
            until: WallTime(at),
        }
    }

    /// Bob adds an upstream. Ada's file is older than that, and has a change of her own.
    #[test]
    fn a_stale_file_reverts_a_colleagues_change() {
        let old = with(|_| ());
        let current = with(|spec| {
            let mut new = spec.upstreams[0].clone();
            new.name = "new".parse().unwrap();
            spec.upstreams.push(new);
        });
        let file = with(|spec| spec.health.rise += 1);
        let earlier = [
            replaced(with(|spec| spec.health.fall += 1), "ada", 10),
            replaced(old, "bob", 20),
        ];

        let reverted = find(&earlier, &current, &changes(&current, &file));
        let keys = vec!["upstream (new)".to_owned()];
        assert_eq!(
            reverted,
            [RevertedChange {
                by: "bob".to_owned(),
                at: WallTime(20),
                keys
            }]
        );
    }

    #[test]
    fn a_new_value_is_not_a_revert() {
        let old = with(|_| ());
        let current = with(|spec| spec.health.rise = 7);
        let earlier = [replaced(old, "bob", 20)];
        let file = with(|spec| spec.health.rise = 8);
        assert!(find(&earlier, &current, &changes(&current, &file)).is_empty());
        let same = with(|spec| {
            spec.health.rise = 7;
            spec.health.fall = 9;
        });
        assert!(find(&earlier, &current, &changes(&current, &same)).is_empty());
    }

    #[test]
    fn neither_a_second_attempt_nor_an_edit_of_a_newer_file_is_a_revert() {
        let current = with(|spec| {
            spec.health.rise = 7;
            spec.health.fall = 9;
        });
        let file = with(|spec| spec.health.rise = 7);
        for earlier in [
            replaced(file.clone(), TRIAL_AUTHOR, 20),
            replaced(with(|_| ()), "bob", 20),
        ] {
            assert!(find(&[earlier], &current, &changes(&current, &file)).is_empty());
        }
    }
}
