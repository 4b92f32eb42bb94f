//! Whether the committed owner of an address can still serve under its token.
//!
//! A token belongs to one incarnation, so a restarted node cannot use its former token. An owner is
//! *gone* after a release, after a restart, or when its lease has ended.

use crate::evidence::view::View;
use crate::lease::messages::ReleaseSource;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{BootTime, Owner, Reason};

pub(crate) enum OwnerState {
    Alive {
        /// The time at which the owner counts as gone, unless it renews its lease.
        silent_at: BootTime,
    },
    Gone(OwnerLoss),
}

/// The way in which an owner was lost.
pub(crate) struct OwnerLoss {
    pub(crate) reason: Reason,
    /// The observation, as one line for the move's journal.
    pub(crate) evidence: String,
}

impl OwnerState {
    pub(crate) const fn is_gone(&self) -> bool {
        matches!(self, Self::Gone(_))
    }
}

/// Judges an owner. The owner is gone after a release, after a restart, or when its lease has
/// ended.
pub(crate) fn of(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> OwnerState {
    let name = view.name(owner.node);
    let token = owner.token;
    let released_by = view.leader_term.lease_manager.released_by(&ip.name, owner);
    let silent_at = view.silent_at(&ip.name, owner);

    // The reason affects the next move. For example, an operator's pause of automatic moves does
    // not apply after `OwnerStopped`, and `OwnerRestarted` prefers the same node.
    let (reason, evidence) = match released_by {
        Some(ReleaseSource::Holder) => (
            Reason::OwnerStopped,
            format!("{name} has released the address (token {token})"),
        ),
        Some(ReleaseSource::ReloadingHolder) => (
            Reason::OwnerStopped,
            format!("{name} has replaced its process in a reload"),
        ),
        // The holder has exited without a release of its own, so `OwnerReleased` stands for a
        // crash.
        Some(ReleaseSource::Guardian) => (
            Reason::OwnerReleased,
            format!("the guardian of {name} reports that its node has exited (token {token})"),
        ),
        None if has_successor(view, owner) => {
            (Reason::OwnerRestarted, format!("{name} has restarted"))
        }
        None if view.now >= silent_at => (
            Reason::OwnerSilent,
            format!("the lease of {name} has expired: it is down, or cut off from the leader"),
        ),
        None => return OwnerState::Alive { silent_at },
    };

    OwnerState::Gone(OwnerLoss { reason, evidence })
}

/// Whether the owner's guardian has seen its process exit, and no later one runs yet.
pub(crate) fn has_crashed(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> bool {
    let released_by = view.leader_term.lease_manager.released_by(&ip.name, owner);
    released_by == Some(ReleaseSource::Guardian) && !has_successor(view, owner)
}

/// Whether the owner's node runs as a later incarnation.
pub(crate) fn has_successor(view: &View<'_>, owner: &Owner) -> bool {
    view.state
        .nodes
        .get(&owner.node)
        .is_some_and(|recorded| recorded.incarnation > owner.incarnation)
}
