//! Decides which second entrances this node keeps closed.

use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_model::{FloatingIpName, State};

/// Time without a quorum after which a closed entrance opens. The first may be lost, and no leader
/// could order it.
const QUORUM_AGE_MAX: Duration = Duration::from_mins(1);

/// Whether the state has a running closure.
pub(super) fn has_closure(state: &State) -> bool {
    state
        .floating_ips
        .keys()
        .any(|ip| state.closure(ip).is_some())
}

/// Returns the entrances that refuse clients. `quorum_age` is the time since this node last knew of
/// a quorum.
pub(super) fn closed_entrances(state: &State, quorum_age: Duration) -> BTreeSet<FloatingIpName> {
    if quorum_age >= QUORUM_AGE_MAX {
        return BTreeSet::new();
    }

    state
        .floating_ips
        .keys()
        .filter(|ip| state.closure(ip).is_some())
        .cloned()
        .collect()
}
