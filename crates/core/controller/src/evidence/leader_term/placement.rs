//! The timers and the operators' statements that placement decisions need besides the latest
//! reports.

use crate::evidence::grade::{Evidence, Grade};
use crate::evidence::long_leases::NEEDED_FOR;
use std::collections::{BTreeMap, BTreeSet};
use twinsite_model::SiteName;
use twinsite_model::{BootTime, FloatingIpName, NodeId, OperationId, ProviderCallId, Token};

/// The leader's memory about the owners and candidates of the addresses.
#[derive(Debug, Clone, Default)]
pub(crate) struct PlacementMemory {
    /// Time since which an owner with a lease has been reporting that it does not hold the address.
    pub(crate) unattached: BTreeMap<FloatingIpName, (Token, BootTime)>,
    /// The grade of each candidate at the last evaluation of the alarms, and its start.
    pub(crate) grades: BTreeMap<(FloatingIpName, NodeId), (Grade, BootTime)>,
    /// The addresses whose owner has a fault.
    pub(crate) differences: BTreeMap<FloatingIpName, DifferenceTimers>,
    /// For each address, how long its owner has been free of faults.
    pub(crate) service_records: BTreeMap<FloatingIpName, ServiceRecord>,
    /// For each routed address, the provider's last task that has failed.
    pub(crate) failed_tasks: BTreeMap<FloatingIpName, FailedTask>,
    /// For each name, the nodes to which it has pointed.
    pub(crate) names: BTreeMap<FloatingIpName, NameHistory>,
    /// The addresses that their owners should announce again.
    pub(crate) unreached: BTreeSet<FloatingIpName>,
    /// The sites that every quorum needs, each with the time from which its owners get a long lease.
    pub(crate) needed_sites: BTreeMap<SiteName, BootTime>,
    /// Last time at which the Redis of the upstreams was seen to be down.
    pub(crate) redis_down_at: Option<BootTime>,
    /// Addresses whose old owner an operator attested to be powered off, with the operation.
    pub(crate) attested: BTreeMap<FloatingIpName, OperationId>,
    /// Times at which an operator aborted a move. Non-urgent moves are suppressed for a while
    /// afterwards.
    pub(crate) aborted_at: BTreeMap<FloatingIpName, BootTime>,
    /// The last notice for each address, used to suppress duplicates.
    last_notices: BTreeMap<FloatingIpName, String>,
}

impl PlacementMemory {
    /// Records the sites that every quorum needs now.
    pub(crate) fn record_needed_sites(&mut self, now: BootTime, sites: BTreeSet<SiteName>) {
        self.needed_sites.retain(|site, _| sites.contains(site));
        for site in sites {
            self.needed_sites.entry(site).or_insert(now + NEEDED_FOR);
        }
    }

    /// Records that these sites have a long lease, so an earlier leader has needed them long enough.
    /// If a switch of the primary Redis interrupts that lease, the next one follows without a wait.
    pub(crate) fn record_leased_sites(&mut self, now: BootTime, sites: BTreeSet<SiteName>) {
        for site in sites {
            self.needed_sites.entry(site).or_insert(now);
        }
    }

    /// Records a notice for an address. Returns whether it differs from the last one.
    pub(crate) fn record_notice(&mut self, ip: &FloatingIpName, what: String) -> bool {
        if self.last_notices.get(ip) == Some(&what) {
            return false;
        }
        self.last_notices.insert(ip.clone(), what);
        true
    }

    /// Records a failed task, unless its call is known already.
    pub(crate) fn record_failed_task(&mut self, ip: &FloatingIpName, task: FailedTask) {
        let is_known = |known: &FailedTask| known.call == task.call;
        if !self.failed_tasks.get(ip).is_some_and(is_known) {
            self.failed_tasks.insert(ip.clone(), task);
        }
    }

    /// Clears the last notice of an address.
    pub(crate) fn clear_notice(&mut self, ip: &FloatingIpName) {
        self.last_notices.remove(ip);
    }
}

/// The nodes to which this leader has seen a name point. That includes changes without a move, such
/// as those of a late call.
#[derive(Debug, Clone, Default)]
pub(crate) struct NameHistory {
    pub(crate) present: Option<NodeId>,
    /// The time at which the name was first seen elsewhere, for each former node.
    pub(crate) left_at: BTreeMap<NodeId, BootTime>,
}

impl NameHistory {
    pub(crate) fn record(&mut self, node: NodeId, now: BootTime) {
        if let Some(former) = self.present.replace(node).filter(|former| *former != node) {
            self.left_at.insert(former, now);
        }
    }
}

/// A move that the provider has accepted, and then not carried out.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FailedTask {
    pub(crate) call: ProviderCallId,
    /// The owner's token when this leader learnt of the failure.
    pub(crate) token: Token,
    pub(crate) noticed_at: BootTime,
}

/// The record of the owner with this token, in this term.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ServiceRecord {
    pub(crate) token: Token,
    /// Time of its last fault, or of the first look at it.
    pub(crate) well_since: BootTime,
    /// Whether it has ever been without a fault for long enough to show that its move helped.
    pub(crate) is_proven: bool,
}

/// A timer for each fault of the owner with this token, and each candidate.
#[derive(Debug, Clone)]
pub(crate) struct DifferenceTimers {
    pub(crate) token: Token,
    pub(crate) timers: BTreeMap<(Evidence, NodeId), DifferenceTimer>,
}

impl DifferenceTimers {
    pub(crate) fn is_about(&self, evidence: Evidence) -> bool {
        self.timers.keys().any(|(timed, _)| *timed == evidence)
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct DifferenceTimer {
    /// The time at which the candidate may replace the owner; `None` if it is no better.
    pub(crate) due: Option<BootTime>,
    /// Time since which the evidence is missing. The timer stands still meanwhile.
    pub(crate) paused_at: Option<BootTime>,
}
