//! The results of an address's moves and rehearsals, for each candidate.
//!
//! No probe of a standby takes the way of a provider's route. Only a move tests that way, so its
//! result outlives the history of moves.

use super::{FloatingIpState, State};
use crate::ids::{FloatingIpName, NodeId};
use crate::operation::{Operation, Reason};
use crate::spec::FloatingIpSpec;
use crate::time::WallTime;
use std::time::Duration;

/// The result of the last move of an address to one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveResult {
    /// Time at which the result was recorded.
    pub at: WallTime,
    /// The time from the assignment until the clients arrived, in the last move that measured it.
    pub took: Option<Duration>,
    /// Why the clients did not arrive; `None` if they did.
    pub failure: Option<String>,
    /// Time of the last result without a failure.
    pub passed_at: Option<WallTime>,
    /// For a spare: whether an operator or a change of the hosts calls for another rehearsal.
    pub is_outdated: bool,
}

impl State {
    pub fn move_result(&self, ip: &FloatingIpName, node: NodeId) -> Option<&MoveResult> {
        self.floating_ips.get(ip)?.move_results.get(&node)
    }

    /// Whether the specification in force has this address as a spare.
    pub fn is_spare(&self, ip: &FloatingIpName) -> bool {
        let ip = self.spec.as_ref().and_then(|spec| spec.floating_ip(ip));
        ip.is_some_and(FloatingIpSpec::is_spare)
    }

    /// Whether a move has moved no client. It may be that of a spare which no longer exists.
    pub fn is_move_of_spare(&self, operation: &Operation) -> bool {
        operation.reason == Reason::Rehearsal || self.is_spare(&operation.ip)
    }

    /// Returns the records of all addresses but the spares. That includes removed addresses.
    pub fn service_ips(&self) -> impl Iterator<Item = (&FloatingIpName, &FloatingIpState)> {
        let ips = self.floating_ips.iter();
        ips.filter(|(ip, _)| !self.is_spare(ip))
    }

    /// Returns why the last move of an address to a node has failed, if it has.
    pub fn move_failure(&self, ip: &FloatingIpName, node: NodeId) -> Option<&str> {
        self.move_result(ip, node)?.failure.as_deref()
    }
}
