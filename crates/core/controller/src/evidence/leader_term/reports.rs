//! The latest report of each node, and the times that follow from a series of reports.

use super::restarts::RestartHistory;
use crate::report::{NodeReport, RedisServerView, report_freshness, report_interval};
use std::collections::BTreeMap;
use std::ops::Range;
use twinsite_model::{BootTime, FloatingIpName, Incarnation, NodeId, RedisIncarnation, Timing};

/// The reports that a leader has received in its term.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReportLog {
    /// The latest report of each node, with its arrival time.
    reports: BTreeMap<NodeId, (BootTime, NodeReport)>,
    /// The latest incarnation of each node whose exit its guardian reported.
    ended_incarnations: BTreeMap<NodeId, Incarnation>,
    restarts: BTreeMap<NodeId, RestartHistory>,
    /// Last time at which each node reported open tunnels.
    pub(crate) tunnels_at: BTreeMap<NodeId, BootTime>,
    /// The last observation of each Redis server, with a lower bound on its time.
    redis_servers: BTreeMap<NodeId, (BootTime, RedisServerView)>,
    /// The last period in which each node reported its Redis server as busy.
    pub(crate) redis_busy: BTreeMap<NodeId, Range<BootTime>>,
    /// Start and end of the last gap in each node's reports.
    report_gaps: BTreeMap<NodeId, (BootTime, BootTime)>,
    /// Time at which each node last reported the end of a fault that kept it from serving.
    pub(crate) repaired: BTreeMap<NodeId, BootTime>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReportChange {
    /// The report was stale.
    None,
    /// Only observations changed, not the node's fitness as an owner.
    Observations,
    /// The node's fitness as an owner changed, or it had no fresh report before.
    Fitness,
}

impl ReportLog {
    /// Stores a report that is newer than the node's latest report.
    pub(super) fn insert(
        &mut self,
        now: BootTime,
        timing: &Timing,
        report: NodeReport,
    ) -> ReportChange {
        let mut change = ReportChange::Fitness;
        if let Some((arrived, previous)) = self.reports.get(&report.node) {
            let was_fresh = now < *arrived + report_freshness(timing);
            if was_fresh && has_same_fitness(previous, &report) {
                change = ReportChange::Observations;
            }

            if unable(previous).count() > unable(&report).count() {
                self.repaired.insert(report.node, now);
            }

            let is_late = now.since(*arrived) > report_interval(timing) + timing.round_trip_max();
            if is_late {
                self.report_gaps.insert(report.node, (*arrived, now));
            }
        }

        let previous = self.reports.get(&report.node).map(|(_, previous)| previous);
        let restarts = self.restarts.entry(report.node).or_default();
        restarts.record(now, previous, &report);

        if report.load.tunnels > 0 {
            self.tunnels_at.insert(report.node, now);
        }
        if let Some(server) = report.redis.server {
            let observed_at = self.earliest_send_time(now, timing, report.node) - server.age;
            let before = self
                .redis_servers
                .insert(report.node, (observed_at, server));

            let was_busy = before.is_some_and(|(_, before)| before.is_busy());
            if was_busy && let Some(period) = self.redis_busy.get_mut(&report.node) {
                period.end = now;
            } else if server.is_busy() {
                self.redis_busy.insert(report.node, now..now);
            }
        }

        self.reports.insert(report.node, (now, report));
        change
    }

    /// Returns a lower bound on the time at which a node sent the report that arrives now.
    fn earliest_send_time(&self, now: BootTime, timing: &Timing, node: NodeId) -> BootTime {
        // Reports queue up while this node is frozen or the network stalls. A report right after a
        // gap may be as old as the gap.
        if let Some((gap_start, gap_end)) = self.report_gaps.get(&node)
            && now <= *gap_end + timing.round_trip_max()
        {
            return *gap_start - timing.round_trip_max();
        }

        now - timing.round_trip_max()
    }

    /// Records that a guardian reported the exit of an incarnation.
    pub(crate) fn record_exit(&mut self, node: NodeId, incarnation: Incarnation) {
        let newest = self.ended_incarnations.entry(node).or_insert(incarnation);
        *newest = incarnation.max(*newest);
    }

    /// Whether a guardian reported the exit of this incarnation.
    pub(crate) fn has_ended(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.ended_incarnations
            .get(&node)
            .is_some_and(|ended| incarnation <= *ended)
    }

    /// Returns the fault with which a node has stopped, until the node runs stably again.
    pub(crate) fn fatal_fault(&self, node: NodeId) -> Option<&str> {
        self.restarts.get(&node)?.fatal_fault.as_deref()
    }

    /// Whether a node keeps crashing soon after its start.
    pub(crate) fn is_in_crash_loop(&self, node: NodeId) -> bool {
        self.restarts
            .get(&node)
            .is_some_and(RestartHistory::is_crash_loop)
    }

    /// Returns the latest report of a node, with its arrival time.
    pub(crate) fn latest(&self, node: NodeId) -> Option<(BootTime, &NodeReport)> {
        self.reports.get(&node).map(|(at, report)| (*at, report))
    }

    /// Returns the latest report of every node, with its arrival time.
    pub(crate) fn all(&self) -> impl Iterator<Item = (BootTime, &NodeReport)> {
        self.reports.values().map(|(at, report)| (*at, report))
    }

    /// Returns the last observation of this incarnation of a Redis server, with a lower bound on
    /// its time.
    pub(crate) fn redis_last_seen(
        &self,
        node: NodeId,
        incarnation: RedisIncarnation,
    ) -> Option<(BootTime, RedisServerView)> {
        self.redis_servers
            .get(&node)
            .copied()
            .filter(|(_, server)| server.incarnation == incarnation)
    }
}

/// Whether two reports of a node agree on every fact that makes a node fit to own an address.
fn has_same_fitness(previous: &NodeReport, report: &NodeReport) -> bool {
    previous.incarnation == report.incarnation
        && previous.not_ready.is_some() == report.not_ready.is_some()
        && unable(previous).eq(unable(report))
        && previous.draining == report.draining
        && previous.store == report.store
        && previous.peers_heard == report.peers_heard
}

/// Returns the addresses that a node reports it could not serve.
fn unable(report: &NodeReport) -> impl Iterator<Item = &FloatingIpName> {
    report
        .floating_ips
        .iter()
        .filter(|(_, view)| view.unable.is_some())
        .map(|(ip, _)| ip)
}
