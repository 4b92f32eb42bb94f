//! Ends the wait for the leases of earlier specifications, so that a shorter lease also counts
//! after an election.

use crate::evidence::leader_term::Subject;
use crate::evidence::long_leases;
use crate::evidence::view::View;
use twinsite_model::{Command, LeaseBound};

/// Returns the command once no lease, of this leader or an earlier one, outlasts one that would be
/// granted now. A leader that knows the command was elected after this moment, and waits at least
/// that long.
pub(crate) fn expiry(view: &View<'_>) -> Option<(Subject, Command)> {
    // Under a long lease, an owner may still renew by the former timings.
    let bound = view.state.lease_bound();
    let is_due = bound != LeaseBound::of(view.timing)
        && long_leases::last_permit(view).is_none_or(|at| at + bound.wait <= view.now)
        && view.leader_term.lease_manager.all_fenced_at() <= view.now + view.timing.wait();
    let command = Command::ForgetLongerLeases {
        spec_changed: view.state.spec_changed(),
    };
    is_due.then_some((Subject::LongerLeases, command))
}
