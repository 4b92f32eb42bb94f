//! Summaries of repeated measurements.

use std::cmp::Ordering;

/// Returns the middle value, or the greater of the two middle values. Returns `None` without
/// values.
pub fn median<T: PartialOrd>(values: impl IntoIterator<Item = T>) -> Option<T> {
    let mut values: Vec<_> = values.into_iter().collect();

    // A ratio of two failed measurements is not a number. Such a value sorts last.
    let is_nan = |value: &T| value.partial_cmp(value) != Some(Ordering::Equal);
    values.sort_unstable_by(|left, right| {
        left.partial_cmp(right)
            .unwrap_or_else(|| is_nan(left).cmp(&is_nan(right)))
    });

    let middle = values.len() / 2;
    values.into_iter().nth(middle)
}
