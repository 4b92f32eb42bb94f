//! The reasons for which the leader delays a needed move.

/// Reason why a needed move has not begun yet. Each wait has a deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitReason {
    /// The leader is new, and a candidate's first report may still arrive.
    FirstReports,
    /// An operator has aborted the last move, and the address is still served.
    RecentAbort,
    /// One version has crashed on successive owners, and a candidate with another version may
    /// return.
    OtherVersion,
    /// The owner of a routed address has crashed, and may restart.
    OwnerRestart,
    /// The owner of a name is gone, and may return sooner than the clients would follow a record.
    OwnerReturn,
    /// The owner is reloading, and its next process is not ready yet.
    OwnerReload,
    /// The best target has just given up the address.
    RetryDelay,
    /// Nodes that have just started have not probed their upstreams yet.
    FirstProbes,
    /// The owner is silent, and may still serve under its long lease.
    LongLease,
}

impl WaitReason {
    /// Returns the words that follow "the leader waits" in `explain`.
    pub const fn description(self) -> &'static str {
        match self {
            Self::FirstReports => "for the first reports of the nodes after its election",
            Self::RecentAbort => "because an operator has aborted the last move",
            Self::OtherVersion => {
                "for a node with another version, after successive owners crashed"
            }
            Self::OwnerRestart => "for the crashed owner to restart, which is quicker than a move",
            Self::OwnerReturn => "for the owner to return, because a changed record is slower",
            Self::OwnerReload => "for the owner to finish its reload",
            Self::RetryDelay => "before it retries a node that has just given up the address",
            Self::FirstProbes => "for starting nodes to probe their upstreams",
            Self::LongLease => "for the long lease of a silent owner to end",
        }
    }
}
