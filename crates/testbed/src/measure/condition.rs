//! The condition of a node, as the liveness audit needs it.

/// Condition of a node, with its guardian and its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeCondition {
    /// It can serve the address.
    Well,
    /// It votes, and cannot serve the address: clients do not reach its port, or its interface or certificate is wrong.
    Unfit,
    /// It runs outside of the timings: it has just started, or its disk is full.
    Impaired,
    /// It ended in good order and released what it held.
    Released,
    /// The node does not run, or no traffic passes to and from its host.
    Gone,
}

impl NodeCondition {
    /// Whether it counts for a quorum.
    pub const fn votes(self) -> bool {
        matches!(self, Self::Well | Self::Unfit)
    }

    /// Whether the node's process runs.
    pub const fn runs(self) -> bool {
        matches!(self, Self::Well | Self::Unfit | Self::Impaired)
    }
}
