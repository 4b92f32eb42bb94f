//! Hashes of replicated states, for the comparison between nodes.

use std::collections::VecDeque;
use std::sync::Arc;
use twinsite_model::{State, WallTime, encoding};
use xxhash_rust::xxh64::xxh64;

/// Number of states in the cache.
const RECENT_MAX: usize = 16;

/// Cache of recent hashes. Every node reaches the same states, and a comparison costs much less
/// than an encoding.
#[derive(Default)]
pub(super) struct Fingerprints(VecDeque<(Arc<State>, u64)>);

impl Fingerprints {
    /// Hashes a state without its wall clock, which even no-op commands advance.
    pub(super) fn of(&mut self, state: &Arc<State>) -> u64 {
        if let Some((_, hash)) = self.0.iter().find(|(recent, _)| recent == state) {
            return *hash;
        }
        let timeless = State {
            wall: WallTime::default(),
            ..State::clone(state)
        };
        let hash = xxh64(&encoding::encode_state(&timeless), 0);
        self.0.truncate(RECENT_MAX - 1);
        self.0.push_front((Arc::clone(state), hash));
        hash
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::Epoch;

    #[test]
    fn the_hash_covers_content_but_not_the_clock() {
        let mut fingerprints = Fingerprints::default();
        let first = fingerprints.of(&Arc::default());
        assert_eq!(
            fingerprints.of(&Arc::new(State {
                wall: WallTime(7),
                ..State::default()
            })),
            first
        );

        assert_ne!(
            fingerprints.of(&Arc::new(State {
                moves: Epoch(7),
                ..State::default()
            })),
            first
        );
    }
}
