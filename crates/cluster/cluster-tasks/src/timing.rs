//! Access to the current timing.

use crate::runtime::NodeRuntime;
use twinsite_consensus::Consensus;
use twinsite_model::{Profile, Timing};

/// Returns the timing of the specification, or the default timing if there is none yet.
pub fn timing<M: NodeRuntime>(raft: &Consensus<M>) -> Timing {
    let state = raft.state();
    state
        .spec
        .as_ref()
        .map_or_else(|| Timing::of(Profile::default()), |spec| spec.timing())
}
