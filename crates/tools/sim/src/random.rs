//! Random choices that several parts of the simulation make.

/// Draws once for each item, in order, and returns the items whose draw succeeded.
pub(crate) fn random_subset<T>(
    items: impl IntoIterator<Item = T>,
    mut draw: impl FnMut() -> bool,
) -> Vec<T> {
    let mut chosen = Vec::new();
    for item in items {
        if draw() {
            chosen.push(item);
        }
    }
    chosen
}
