//! Unfinished work of a simulated life: repairs, answers to operators, replacements and recoveries.

use crate::clock::{MS, TrueTime};
use std::collections::BTreeSet;
use twinsite_agents::RecoveryNote;
use twinsite_consensus::TransferError;
use twinsite_model::{Generation, NodeId, RequestId, Revision};

/// How long a stopped node lies there before its supervisor starts it again, at most.
pub(super) const RESTART_MAX: TrueTime = 2_000 * MS;

#[derive(Debug, Clone, Copy)]
pub(super) enum Undo {
    Start,
    Thaw,
    GoOn,
    CutOne(NodeId, NodeId),
    Rejoin,
    FastDisk,
    ReachProvider,
    StartRedis,
    ThawRedis,
    Serve,
}

/// What people hear, put down by their tasks and read by the simulation.
pub(super) enum Heard {
    Acknowledged(Generation, RequestId, Revision),
    Late,
    Unknown,
    Refused,
    Read { node: NodeId, floor: (Generation, Revision), revision: (Generation, Revision) },
    NotRead,
    Granted(&'static str, u64),
    WishRefused,
    DrillRefused,
    NotAnswered,
    Replaced(bool),
    Transferred(Result<(), TransferError>),
    Recovered(Result<(usize, RecoveryNote, Option<usize>), String>),
}

/// A replacement under way. At most one at a time, as for a careful operator.
#[derive(Debug, Clone, Copy)]
pub(super) struct Replacement {
    pub(super) old: NodeId,
    pub(super) new: NodeId,
}

/// What became of the cluster.
#[derive(Debug, Default)]
pub(super) struct Disaster {
    /// The machines that are gone.
    pub(super) lost: BTreeSet<usize>,
    /// One of them that comes back.
    pub(super) returns: Option<usize>,
    /// Whose disk a person is working on.
    pub(super) recovering: Option<usize>,
    /// What the survivor's next starts find.
    pub(super) note: Option<(usize, RecoveryNote)>,
}

impl Disaster {
    /// Whether a machine may be started.
    pub(super) fn allows(&self, node: usize) -> bool {
        self.recovering != Some(node) && (!self.lost.contains(&node) || self.returns == Some(node))
    }
}
