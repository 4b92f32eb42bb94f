//! Decides which second entrances this node keeps closed.

use crate::observe::isolation::closable_entrances;
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_model::{DisabledRule, FloatingIpName, NodeId, State};

/// Time without a quorum after which an order to close ends. The first may be lost, and no leader
/// could order it.
const QUORUM_AGE_MAX: Duration = Duration::from_mins(1);

/// Whether an entrance may open or close without a change of the state.
pub(super) fn may_change(state: &State, me: NodeId) -> bool {
    let has_closure = state
        .floating_ips
        .keys()
        .any(|ip| state.closure(ip).is_some());
    let has_entrance = state
        .spec
        .as_ref()
        .is_some_and(|spec| closable_entrances(spec, me).next().is_some());
    has_closure || has_entrance
}

/// Returns the entrances that the leader has closed. `quorum_age` is the time since this node last
/// knew of a quorum.
pub(super) fn ordered(state: &State, quorum_age: Duration) -> BTreeSet<FloatingIpName> {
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

/// Returns the entrances that this node closes without an order: it has known of no quorum for the
/// long delay, while the first entrance serves. A pause forbids that, like every automatic action.
pub(super) fn isolated(
    state: &State,
    me: NodeId,
    quorum_age: Duration,
    first_serves: impl Fn(&FloatingIpName) -> bool,
) -> Vec<FloatingIpName> {
    let Some(spec) = &state.spec else {
        return Vec::new();
    };

    let is_automatic = state.pause.is_none() && !spec.policy.observe_only;
    let is_due = is_automatic && quorum_age >= spec.timing().detection_time();
    if !DisabledRule::IsolatedEntranceStaysOpen.hook(is_due, false) {
        return Vec::new();
    }

    let entrances = closable_entrances(spec, me).map(|ip| ip.name.clone());
    entrances.filter(first_serves).collect()
}
