//! The condition of a node, as the liveness audit needs it.

/// Condition of a node, with its guardian and its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeCondition {
    /// The node can serve the address.
    Well,
    /// The node votes but cannot serve the address. Clients do not reach its port, it reaches no
    /// upstream, or its interface or certificate is wrong.
    Unfit,
    /// The node runs but does not meet the timings, because it has just started, its disk is full,
    /// or its large messages are lost.
    Impaired,
    /// The node shut down cleanly and released its address.
    Released,
    /// The node does not run, or no traffic passes to and from its host.
    Gone,
}

impl NodeCondition {
    /// Whether the node counts towards a quorum.
    pub const fn votes(self) -> bool {
        matches!(self, Self::Well | Self::Unfit)
    }

    /// Whether the node's process runs.
    pub const fn runs(self) -> bool {
        matches!(self, Self::Well | Self::Unfit | Self::Impaired)
    }
}
