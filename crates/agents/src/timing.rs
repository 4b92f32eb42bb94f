//! The timings in force.

use crate::machine::Machine;
use twinsite_consensus::Consensus;
use twinsite_model::{Profile, Timing};

/// The timing in force, or the default one before there is a specification.
pub fn timing<M: Machine>(raft: &Consensus<M>) -> Timing {
    let state = raft.state();
    state.spec.as_ref().map_or_else(|| Timing::of(Profile::default()), |spec| spec.timing())
}
