//! The order in which Caddy runs the directives of a block. It differs from the written order.

use super::directive::Item;
use super::unsupported::ORDER;

/// Sorts the directives of a block. Among those of one name, longer paths come first, and a matcher
/// comes before no matcher. Ties keep the written order.
pub(super) fn sort(items: &mut [Item<'_>]) {
    items.sort_by_key(|item| {
        ORDER
            .iter()
            .position(|name| *name == item.name)
            .unwrap_or(ORDER.len())
    });

    for same in items.chunk_by_mut(|a, b| a.name == b.name) {
        // `comes_before` is not a total order: a named matcher ties with two paths that do not tie
        // with each other. The result therefore depends on the algorithm. Caddy also uses insertion
        // sort for lists of usual length.
        for end in 1..same.len() {
            let mut at = end;
            while at > 0 && comes_before(&same[at], &same[at - 1]) {
                same.swap(at, at - 1);
                at -= 1;
            }
        }
    }
}

fn comes_before(one: &Item<'_>, other: &Item<'_>) -> bool {
    match (path(one), path(other)) {
        (Some(one), Some(other)) => {
            let begin = one.trim_end_matches('*');
            let other_begin = other.trim_end_matches('*');
            if begin == other_begin {
                // The exact path, without `*`, comes first.
                one.len() < other.len()
            } else if begin.len() == other_begin.len() {
                begin < other_begin
            } else {
                begin.len() > other_begin.len()
            }
        }
        _ => one.to.matcher().is_some() && other.to.matcher().is_none(),
    }
}

fn path<'i>(item: &'i Item<'_>) -> Option<&'i str> {
    item.to
        .matcher()
        .and_then(|matcher| matcher.only_path.as_deref())
}
