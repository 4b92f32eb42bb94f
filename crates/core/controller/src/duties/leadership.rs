//! Leader placement. The Raft leader should be outside the owner's site, so that the owner's
//! failure needs no election. A leader with a faulty disk, a wrong clock or no free file
//! descriptors steps down. So does one that is no sound voter, that no majority can call, or that
//! lacks a link which clients depend on.

mod reach;

use crate::evidence::callers;
use crate::evidence::view::View;
use crate::evidence::voters::{self, VoterCount, VoterFault};
use crate::moves::difference;
use crate::report::{FaultKind, NodeReport, report_interval};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::spec::{NodeKind, NodeSpec};
use twinsite_model::{BootTime, Incarnation, NodeId, State};

/// Time after the end of a node's fault in which it gets no leadership. An intermittent fault then
/// moves it only once.
const QUARANTINE_AFTER_FAULT: Duration = Duration::from_mins(2);
/// Time in which a node steps down only once for its descriptors. A client can cause that fault at
/// each leader in turn.
const DESCRIPTORS_INTERVAL: Duration = Duration::from_hours(1);
/// Time within which all voters notice a slow disk or link that they share with the leader. Until
/// then they only look better.
const SHARED_FAULT_DELAY: Duration = Duration::from_secs(10);
/// Time in which a node hands over only once in search of a standby. That standby may be no better,
/// and its leader would then search too.
const SEARCH_INTERVAL: Duration = Duration::from_mins(2);

impl NodeReport {
    /// Returns the reported fault that hinders a leader, if any. One that no client can cause comes
    /// first.
    pub fn leader_fault(&self) -> Option<(FaultKind, &str)> {
        let kinds = [FaultKind::Disk, FaultKind::Clock, FaultKind::Descriptors];
        kinds
            .into_iter()
            .find_map(|kind| Some((kind, self.faults.get(&kind)?.as_str())))
    }

    /// Whether the node may be unable to store a vote, or to accept a new leader's connection.
    pub fn may_miss_elections(&self) -> bool {
        self.faults.contains_key(&FaultKind::Disk)
            || self.faults.contains_key(&FaultKind::Descriptors)
    }
}

/// Returns the order in which voters stand for election. Nodes with the same state compute the same
/// order, which only affects speed. Empty without a specification.
pub fn election_order(state: &State) -> Vec<NodeId> {
    let Some(spec) = &state.spec else {
        return Vec::new();
    };

    let owned = |node: &NodeSpec| {
        let sites = spec
            .service_ips()
            .filter_map(|ip| state.owner_site(&ip.name));
        sites.filter(|site| **site == node.site).count()
    };
    let mut voters: Vec<_> = spec.nodes.iter().filter(|node| node.kind.votes()).collect();

    // A witness comes last, because it would transfer the leadership immediately.
    voters.sort_by_key(|node| (node.kind == NodeKind::Witness, owned(node), node.id));
    voters.iter().map(|voter| voter.id).collect()
}

/// Minimum age of a term before a transfer, minimum time between attempts, and time for which the
/// target must have been well. A failed transfer costs an election.
pub(crate) fn transfer_interval(view: &View<'_>) -> Duration {
    (5 * view.timing.lease).max(Duration::from_secs(5))
}

/// Whether the leadership moves now.
pub(crate) enum TransferDecision {
    Transfer(Transfer),
    Stay {
        /// The time at which the decision may change without new input.
        check_at: Option<BootTime>,
    },
}

/// A better leader, with the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub(crate) to: NodeId,
    pub(crate) why: String,
    /// Whether clients depend on the transfer.
    pub(crate) is_urgent: bool,
}

/// A node's cost as leader. The fields are compared in this order, and lower is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LeaderCost {
    /// Number of addresses whose failover would need an election if the node's site were lost.
    owned_at_site: u32,
    /// Decides a tie in favour of a node that serves traffic.
    is_witness: bool,
}

fn leader_cost(view: &View<'_>, node: &NodeSpec) -> LeaderCost {
    LeaderCost {
        owned_at_site: view.index.owned(&node.site),
        is_witness: node.kind == NodeKind::Witness,
    }
}

/// Decides when the leadership moves. It remembers this node's earlier terms.
#[derive(Debug, Clone, Default)]
pub(crate) struct TransferPlanner {
    /// The term of the observations in `well_since`, `own_fault_since` and `unfit_since`.
    term: u64,
    /// Time since which each voter has reported without a gap or a fault, with its incarnation.
    well_since: BTreeMap<NodeId, (Incarnation, BootTime)>,
    /// Time since which this leader has had a fault.
    own_fault_since: Option<BootTime>,
    /// Time since which this leader's commits or links have not been sound.
    unfit_since: Option<BootTime>,
    /// Last time at which each voter had a fault.
    faulty_at: BTreeMap<NodeId, BootTime>,
    /// Time of the last attempt.
    tried_at: Option<BootTime>,
    /// Term and time of the last attempt in search of a standby.
    tried_for_standby: Option<(u64, BootTime)>,
    /// Term and time of the last attempt because of descriptors.
    tried_for_descriptors: Option<(u64, BootTime)>,
}

impl TransferPlanner {
    /// Decides whether another node should take over the leadership now, and records the attempt.
    pub(crate) fn next(&mut self, view: &View<'_>, me: NodeId) -> TransferDecision {
        self.observe(view, me);

        let has_just_tried = self
            .tried_at
            .is_some_and(|at| view.now < at + view.timing.lease);
        if !has_just_tried && let Some(transfer) = self.urgent_transfer(view) {
            self.tried_at = Some(view.now);
            return TransferDecision::Transfer(transfer);
        }

        // Routine reports cause no evaluation of the leadership.
        if reach::suspects_partition(view) || callers::is_leader_uncallable(view) {
            let check_at = Some(view.now + view.timing.renew / 2);
            return TransferDecision::Stay { check_at };
        }
        if self.unfit_since.is_some() {
            let check_at = Some(view.now + report_interval(view.timing));
            return TransferDecision::Stay { check_at };
        }
        self.orderly_transfer(view, me)
    }

    /// Returns a transfer that clients depend on. It waits for no quiet moment, because this leader
    /// may be the reason why none comes.
    fn urgent_transfer(&mut self, view: &View<'_>) -> Option<Transfer> {
        let transfer = reach::to_locked_out_voter(view)
            .or_else(|| self.step_down(view))
            .or_else(|| reach::towards_owner(view));
        if let Some(transfer) = transfer {
            return Some(transfer);
        }

        if self.has_tried(view, self.tried_for_standby, SEARCH_INTERVAL) {
            return None;
        }
        let transfer = reach::towards_standby(view)?;
        self.tried_for_standby = Some((self.term, view.now));
        Some(transfer)
    }

    /// Returns a transfer to a sound voter, if this leader's commits or links are not sound.
    fn step_down(&self, view: &View<'_>) -> Option<Transfer> {
        let unfit_for = view.now.since(self.unfit_since?);
        let fault = voters::unfit_to_lead(view, view.leader)?;

        // Bad links can cost an owner its lease, and a slow disk cannot. In a hurry, a lease is
        // enough for the other voters' pings to show whether their links are bad too.
        let own_fault = VoterCount::of(view, view.leader)
            .unsound
            .remove(&view.leader);
        let has_slow_disk = matches!(own_fault, Some(VoterFault::SlowDisk(_)));
        let can_wait = has_slow_disk || owners_are_healthy(view);
        let delay = if can_wait {
            SHARED_FAULT_DELAY
        } else {
            view.timing.lease
        };
        if unfit_for < delay {
            return None;
        }

        // While no client suffers, only a voter that has been well for a while will do. Otherwise a
        // network at the limit would pass the leadership around.
        let is_proven = |node| {
            self.eligible_at(view, node)
                .is_some_and(|at| view.now >= at)
        };
        let best = view
            .voters()
            .filter(|node| can_take_over(view, node.id) && (is_proven(node.id) || !can_wait))
            .min_by_key(|node| {
                let out_of_reach = reach::owners_out_of_reach(view, node.id);
                (out_of_reach, !is_proven(node.id), leader_cost(view, node))
            })?;

        Some(Transfer {
            to: best.id,
            why: format!("{} steps down: {fault}", view.name(view.leader)),
            is_urgent: true,
        })
    }

    /// Decides on a transfer that can wait for a quiet moment.
    fn orderly_transfer(&mut self, view: &View<'_>, me: NodeId) -> TransferDecision {
        let timing = view.timing;
        let interval = transfer_interval(view);

        // A failed transfer leaves the cluster leaderless for up to two elections, which must fit
        // into a lease. Otherwise the owners could not renew in time, and would stop serving.
        let leaderless_max = 2 * timing.election_max + timing.renew + timing.slack;
        if leaderless_max >= timing.lease {
            return TransferDecision::Stay { check_at: None };
        }

        let last_attempt = self.tried_at.unwrap_or_default();
        let next_attempt = last_attempt.max(view.leader_term.elected_at) + interval;
        if view.now < next_attempt {
            return TransferDecision::Stay {
                check_at: Some(next_attempt),
            };
        }

        let fault = fault_of(view, me).filter(|(kind, _)| self.may_step_down(view, *kind));
        // A transfer waits for a quiet moment, in which all owners renew and no proposal is
        // pending. But the leader's fault may itself keep an owner from renewing, so a faulty
        // leader waits only until a deadline.
        let deadline = fault
            .and(self.own_fault_since)
            .map(|since| since + interval);
        let is_quiet = view.leader_term.proposals.is_idle() && owners_are_healthy(view);
        let is_overdue = deadline.is_some_and(|deadline| view.now >= deadline);
        if !is_quiet && !is_overdue {
            return TransferDecision::Stay { check_at: deadline };
        }

        // Without a spare voter, one late vote would leave the cluster without a leader.
        if fault.is_none() && VoterCount::of(view, me).tolerated_failures() == 0 {
            return TransferDecision::Stay { check_at: None };
        }
        self.transfer_to_best(view, me, fault)
    }

    /// Chooses the eligible successor with the lowest cost, and records the attempt. `fault` is
    /// this leader's reason to step down, if it has one.
    fn transfer_to_best(
        &mut self,
        view: &View<'_>,
        me: NodeId,
        fault: Option<(FaultKind, &str)>,
    ) -> TransferDecision {
        let Some(own_node) = view.node(me) else {
            return TransferDecision::Stay { check_at: None };
        };
        let own_cost = leader_cost(view, own_node);

        // A faulty leader yields to any able voter. A healthy leader yields only to a voter of
        // lower cost, such as one whose site owns fewer addresses.
        let mut successors = self.successors(view, me);
        successors.retain(|(node, _)| fault.is_some() || leader_cost(view, node) < own_cost);
        let best = successors
            .iter()
            .filter(|(_, eligible_at)| view.now >= *eligible_at)
            .min_by_key(|(node, _)| (leader_cost(view, node), node.id));
        let Some((best, _)) = best else {
            let check_at = successors.iter().map(|(_, eligible_at)| *eligible_at).min();
            return TransferDecision::Stay { check_at };
        };

        self.tried_at = Some(view.now);
        // `may_step_down` reads this record, to limit how often a lack of descriptors moves the
        // leadership.
        if let Some((FaultKind::Descriptors, _)) = fault {
            self.tried_for_descriptors = Some((self.term, view.now));
        }

        let why = match fault {
            Some((_, fault)) => format!("{} steps down: {fault}", view.name(me)),
            None => format!(
                "{} addresses are owned at the leader's site, {} at the site of {}",
                own_cost.owned_at_site,
                leader_cost(view, best).owned_at_site,
                best.name
            ),
        };
        TransferDecision::Transfer(Transfer {
            to: best.id,
            why,
            is_urgent: false,
        })
    }

    /// Records which voters are well. A full evaluation runs whenever a report goes stale, so no
    /// gap is missed.
    fn observe(&mut self, view: &View<'_>, me: NodeId) {
        if self.term != view.leader_term.term {
            self.term = view.leader_term.term;
            self.own_fault_since = None;
            self.unfit_since = None;
            self.well_since.clear();
        }
        self.own_fault_since = fault_of(view, me).map(|_| self.own_fault_since.unwrap_or(view.now));

        // A fault that the node reports itself has its own pace, in `orderly_transfer`.
        let is_unfit = self.own_fault_since.is_none() && voters::unfit_to_lead(view, me).is_some();
        self.unfit_since = is_unfit.then(|| self.unfit_since.unwrap_or(view.now));

        for voter in view.voters() {
            let Some(report) = view.contact(voter.id).heard() else {
                self.well_since.remove(&voter.id);
                continue;
            };
            if report.leader_fault().is_some() {
                self.faulty_at.insert(voter.id, view.now);
                self.well_since.remove(&voter.id);
                continue;
            }
            if voters::unfit_to_lead(view, voter.id).is_some() {
                self.well_since.remove(&voter.id);
                continue;
            }

            let was_well = self
                .well_since
                .get(&voter.id)
                .is_some_and(|(incarnation, _)| *incarnation == report.incarnation);
            if !was_well {
                self.well_since
                    .insert(voter.id, (report.incarnation, view.now));
            }
        }
    }

    /// Whether this kind of fault may move the leadership now.
    fn may_step_down(&self, view: &View<'_>, kind: FaultKind) -> bool {
        kind != FaultKind::Descriptors
            || !self.has_tried(view, self.tried_for_descriptors, DESCRIPTORS_INTERVAL)
    }

    /// Whether an attempt has ended a term of this node within `time`. An attempt in the current
    /// term has failed, and does not count.
    fn has_tried(&self, view: &View<'_>, attempt: Option<(u64, BootTime)>, time: Duration) -> bool {
        attempt.is_some_and(|(term, at)| term != self.term && view.now < at + time)
    }

    /// Returns the other voters that are well and could lead, each with the time from which the
    /// voter is eligible.
    fn successors<'a>(&self, view: &View<'a>, me: NodeId) -> Vec<(&'a NodeSpec, BootTime)> {
        view.voters()
            .filter(|node| can_lead(view, me, node.id))
            .filter_map(|node| Some((node, self.eligible_at(view, node.id)?)))
            .collect()
    }

    /// Returns the time from which a node may get the leadership; `None` while it is not well.
    fn eligible_at(&self, view: &View<'_>, node: NodeId) -> Option<BootTime> {
        let (_, since) = self.well_since.get(&node)?;
        let after_fault = self
            .faulty_at
            .get(&node)
            .map(|at| *at + QUARANTINE_AFTER_FAULT);
        Some((*since + transfer_interval(view)).max(after_fault.unwrap_or_default()))
    }
}

fn fault_of<'a>(view: &View<'a>, node: NodeId) -> Option<(FaultKind, &'a str)> {
    view.contact(node).heard()?.leader_fault()
}

/// Whether every owner has a fresh grant, no address is moving, and no difference is being timed. A
/// new leader would restart that timer. Addresses removed from the specification are skipped,
/// because their owners do not renew.
fn owners_are_healthy(view: &View<'_>) -> bool {
    if difference::is_timing(view) {
        return false;
    }

    let named = view.spec.service_ips().map(|ip| &ip.name);
    named
        .filter_map(|ip| Some((ip, view.state.floating_ips.get(ip)?)))
        .all(|(ip, entry)| {
            let recently = |owner: &twinsite_model::Owner| {
                let last = view.leader_term.lease_manager.last_grant(ip, owner.token);
                last.is_some_and(|last| view.now.since(last) < 4 * view.timing.renew)
            };
            entry.operation.is_none() && entry.owner.as_ref().is_none_or(recently)
        })
}

/// Whether another voter is sound, and reaches a quorum now. A voter with a fault does not count
/// for that quorum, because it may be unable to store its vote or to accept the connection.
fn can_take_over(view: &View<'_>, node: NodeId) -> bool {
    let Some(report) = view.contact(node).heard() else {
        return false;
    };
    if node == view.leader || report.draining || report.leader_fault().is_some() {
        return false;
    }

    let supporters = view
        .voters()
        .filter(|voter| hears(report, voter.id) && fault_of(view, voter.id).is_none());
    let reaches_quorum = supporters.count() > view.voters().count() / 2;
    reaches_quorum && voters::unfit_to_lead(view, node).is_none()
}

/// Whether a voter can take over, has caught up, and reaches every voter that this leader reaches.
/// In a partial partition, a leader that reaches fewer nodes would consider the others dead.
fn can_lead(view: &View<'_>, me: NodeId, node: NodeId) -> bool {
    let Some(report) = view.contact(node).heard() else {
        return false;
    };

    let leader_hears = |voter: &NodeSpec| voter.id == me || !view.contact(voter.id).is_silent();
    let hears_no_less = view
        .voters()
        .all(|voter| !leader_hears(voter) || hears(report, voter.id));

    let has_caught_up = report.applied >= view.state.revision;
    has_caught_up
        && hears_no_less
        && can_take_over(view, node)
        && reach::reaches_owners_of_leader(view, node)
}

fn hears(report: &NodeReport, node: NodeId) -> bool {
    node == report.node || report.peers_heard.contains(&node)
}
