//! Unfinished work of a run: repairs, responses to operators, replacements and recoveries.

use crate::clock::{MS, TrueTime};
use std::collections::BTreeSet;
use twinsite_cluster_tasks::RecoveryNote;
use twinsite_consensus::TransferError;
use twinsite_model::{Generation, NodeId, RequestId, Revision};

/// Maximum delay before the service manager restarts a stopped node.
pub(super) const RESTART_MAX: TrueTime = 2_000 * MS;

#[derive(Debug, Clone, Copy)]
pub(super) enum FaultRepair {
    Start,
    Thaw,
    GoOn,
    CutOne(NodeId, NodeId),
    OpenPort(NodeId),
    Rejoin,
    FastDisk,
    FastLink(NodeId),
    ReachProvider,
    StartRedis,
    ThawRedis,
    Serve,
    Renew,
}

/// The result of a client or operator request, queued by its task for the simulation loop.
pub(super) enum RequestOutcome {
    Acknowledged(Generation, RequestId, Revision),
    Late,
    Unknown,
    Refused,
    Read {
        node: NodeId,
        floor: (Generation, Revision),
        revision: (Generation, Revision),
    },
    NotRead,
    Granted(&'static str, u64),
    WishRefused,
    DrillRefused,
    NotAnswered,
    Replaced(bool),
    Transferred(Result<(), TransferError>),
    Recovered(Result<(usize, RecoveryNote, Option<usize>), String>),
}

/// A node replacement in progress. A careful operator runs at most one at a time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Replacement {
    pub(super) old: NodeId,
    pub(super) new: NodeId,
}

/// The state of a disaster and its recovery.
#[derive(Debug, Default)]
pub(super) struct Disaster {
    /// The machines that are gone.
    pub(super) lost: BTreeSet<usize>,
    /// The lost machine that returns.
    pub(super) returns: Option<usize>,
    /// The machine whose disk an operator is recovering.
    pub(super) recovering: Option<usize>,
    /// The survivor, and the recovery note that it finds at every start.
    pub(super) note: Option<(usize, RecoveryNote)>,
}

impl Disaster {
    /// Whether a machine may be started.
    pub(super) fn allows(&self, node: usize) -> bool {
        self.recovering != Some(node) && (!self.lost.contains(&node) || self.returns == Some(node))
    }
}
