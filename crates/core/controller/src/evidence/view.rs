//! A read-only view of all inputs to a decision.

use super::contact::Contact;
use super::index::{Index, SiteHealth};
use super::leader_term::LeaderTerm;
use super::long_leases;
use super::partial_partition;
use super::verdicts::Observers;
use crate::report::{FloatingIpView, NodeReport};
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{
    BootTime, ClusterSpec, FloatingIpName, NodeId, Operation, Owner, SiteName, State, Timing,
    WallTime,
};

/// Longest time that a new leader gives nodes to probe their upstreams.
const FIRST_PROBES_WAIT_MAX: Duration = Duration::from_secs(10);

/// The inputs that a decision may read.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    /// This node. The view of a follower has no evidence.
    pub(crate) leader: NodeId,
    pub(crate) leader_term: &'a LeaderTerm,
    pub(crate) index: &'a Index,
    pub(crate) state: &'a State,
    pub(crate) spec: &'a ClusterSpec,
    pub(crate) timing: &'a Timing,
    pub(crate) now: BootTime,
    pub(crate) wall: WallTime,
}

impl<'a> View<'a> {
    pub(crate) fn contact(&self, node: NodeId) -> Contact<&'a NodeReport> {
        if let Some(recorded) = self.state.nodes.get(&node) {
            if self
                .leader_term
                .reports
                .has_ended(node, recorded.incarnation)
            {
                return Contact::Silent;
            }

            if let Some(report) = self.report_of_any_incarnation(node)
                && recorded.incarnation == report.incarnation
            {
                return Contact::Heard(report);
            }
        }

        if let Some(partition) = partial_partition::around(self, node)
            && partition.delays_failover
        {
            return Contact::Awaited {
                until: partition.deadline,
            };
        }

        if self.settled() {
            Contact::Silent
        } else {
            Contact::Awaited {
                until: self.settled_at(),
            }
        }
    }

    /// Returns a node's fresh report, even if the state does not have its incarnation yet.
    pub(crate) fn report_of_any_incarnation(&self, node: NodeId) -> Option<&'a NodeReport> {
        let (arrived, report) = self.leader_term.reports.latest(node)?;
        let is_fresh = self.now < arrived + crate::report::report_freshness(self.timing);
        is_fresh.then_some(report)
    }

    /// Returns the reports of the nodes that are heard. They may be incomplete: see
    /// [`Self::awaits_first_reports`].
    pub(crate) fn heard_reports(&self) -> impl Iterator<Item = &'a NodeReport> + use<'a> {
        let view = *self;
        self.spec
            .nodes
            .iter()
            .filter_map(move |node| view.contact(node.id).heard())
    }

    /// Returns the end of the wait, if the first report of any of these nodes may still arrive.
    pub(crate) fn awaits_first_reports<'n>(
        &self,
        nodes: impl IntoIterator<Item = &'n NodeSpec>,
    ) -> Option<BootTime> {
        nodes
            .into_iter()
            .find_map(|node| self.contact(node.id).awaited_until())
    }

    /// Returns the nodes that serve clients. Only they probe the upstreams.
    pub(crate) fn serving_nodes(&self) -> impl Iterator<Item = &'a NodeSpec> + use<'a> {
        self.spec.nodes.iter().filter(|node| node.kind.serves())
    }

    /// Returns a node's fresh observations of an address.
    pub(crate) fn observed(&self, node: NodeId, ip: &FloatingIpName) -> Option<&'a FloatingIpView> {
        self.contact(node).heard()?.floating_ips.get(ip)
    }

    /// Whether a node reports, but lacks a revision that was committed a lease before its report.
    /// Such a node is not receiving from the leader.
    pub(crate) fn lags(&self, node: NodeId) -> bool {
        self.contact(node).is_heard() && self.leader_term.lags(node, self.timing)
    }

    /// Returns the serving nodes with a fresh report. Only their votes count.
    pub(crate) fn observers(&self) -> BTreeSet<NodeId> {
        let serving = self.serving_nodes().map(|node| node.id);
        serving
            .filter(|node| self.contact(*node).is_heard())
            .collect()
    }

    /// Returns the observers, and those whose votes come first. These are the `receivers`, the nodes
    /// that get the clients' packets, if all are at one site.
    pub(crate) fn voting_observers(&self, receivers: impl Iterator<Item = NodeId>) -> Observers {
        let receivers: BTreeSet<_> = receivers.collect();
        let sites: BTreeSet<_> = receivers.iter().map(|node| self.site_of(*node)).collect();

        // A node that reaches no upstream is at fault itself, and loses the address.
        let decides = |node: &&NodeId| sites.len() == 1 && self.has_good_vote(**node) == Some(true);
        let all = self.observers();
        let deciding = all.intersection(&receivers).filter(decides);
        let deciding = deciding.copied().collect();

        // A cut that has closed an entrance has lasted that long already.
        let mut closures = self
            .spec
            .floating_ips
            .with_spares()
            .iter()
            .filter_map(|ip| self.state.closure(&ip.name));
        let dissent_delay = if closures.any(|closure| !closure.is_manual) {
            Duration::ZERO
        } else {
            self.long_delay()
        };

        let servers = self.spec.primary_routes().flat_map(|it| &it.upstreams);
        Observers {
            all,
            deciding,
            by_majority: servers.cloned().collect(),
            dissent_delay,
        }
    }

    /// Returns the time for which a doubtful fault must last before the cluster acts on it.
    pub(crate) fn long_delay(&self) -> Duration {
        self.timing.detection_time().max(self.index.probe_round())
    }

    /// Returns the nodes that have a vote. An added node has none until it has caught up.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &'a NodeSpec> + Clone + use<'a> {
        let voters = &self.index.voters;
        self.spec
            .nodes
            .iter()
            .filter(|node| node.kind.votes() && (voters.is_empty() || voters.contains(&node.id)))
    }

    pub(crate) fn node(&self, node: NodeId) -> Option<&'a NodeSpec> {
        self.index.node(self.spec, node)
    }

    pub(crate) fn name(&self, node: NodeId) -> String {
        self.node(node)
            .map_or_else(|| self.state.node_name(node), |spec| spec.name.to_string())
    }

    pub(crate) fn site_of(&self, node: NodeId) -> Option<&'a SiteName> {
        self.node(node).map(|node| &node.site)
    }

    pub(crate) fn ip(&self, name: &FloatingIpName) -> Option<&'a FloatingIpSpec> {
        self.spec
            .floating_ips
            .with_spares()
            .get(self.index.ip(name)?)
    }

    pub(crate) fn owner(&self, ip: &FloatingIpName) -> Option<&'a Owner> {
        self.state.owner(ip)
    }

    pub(crate) fn operation(&self, ip: &FloatingIpName) -> Option<&'a Operation> {
        self.state.floating_ips.get(ip)?.operation.as_ref()
    }

    pub(crate) fn health(&self, site: &SiteName) -> SiteHealth {
        self.index.health(site)
    }

    /// Returns the minimum number of healthy upstreams for a site to count as healthy.
    pub(crate) fn healthy_min(&self) -> u32 {
        if self.index.has_http_upstreams() {
            self.spec.policy.healthy_upstreams_min
        } else {
            0
        }
    }

    /// Whether a node finds any upstream healthy; `None` if it has no votes. TCP upstreams count
    /// only if there are no others.
    fn has_good_vote(&self, node: NodeId) -> Option<bool> {
        let votes = &self.leader_term.health_votes;
        if self.index.has_http_upstreams() {
            votes.has_good_vote(node, self.index.tcp_upstreams.iter())
        } else {
            votes.has_good_vote(node, std::iter::empty())
        }
    }

    /// Whether an entrance is closed, or has opened so recently that its probes still fail.
    pub(crate) fn refuses_probes(&self, ip: &FloatingIpName) -> bool {
        let closure = self
            .state
            .floating_ips
            .get(ip)
            .and_then(|known| known.closure.as_ref());
        let is_recent =
            |ended| self.wall().since(ended) < crate::report::report_freshness(self.timing);
        closure.is_some_and(|closure| closure.ended.is_none_or(is_recent))
    }

    /// Returns the time by which every live node can have reported since the election.
    pub(crate) fn settled_at(&self) -> BootTime {
        self.leader_term.elected_at + crate::report::report_freshness(self.timing)
    }

    /// Whether every live node has had time to report since the election.
    ///
    /// The alarms and their readers wait for this time, because a node's health votes may need
    /// several reports. A decision about a node uses [`Self::contact`].
    pub(crate) fn settled(&self) -> bool {
        self.now >= self.settled_at()
    }

    /// Returns the time by which a node that started with this term can have probed its upstreams.
    pub(crate) fn ready_at(&self) -> BootTime {
        let health = &self.spec.health;
        let probes = health.rise.max(health.fall) + 1;
        let time = health
            .interval
            .0
            .saturating_mul(probes)
            .saturating_add(health.timeout.0);
        self.leader_term.elected_at + time.min(FIRST_PROBES_WAIT_MAX)
    }

    /// Returns the time at which the owner counts as silent.
    pub(crate) fn silent_at(&self, ip: &FloatingIpName, owner: &Owner) -> BootTime {
        let seen = self
            .leader_term
            .timeline
            .owner_seen(ip, owner.token)
            .unwrap_or(self.now);
        let leases = &self.leader_term.lease_manager;
        let silent_at = leases.silent_at(ip, owner, seen, self.timing);
        if silent_at <= self.now && long_leases::serves_on_own_lease(self, ip, owner) {
            return self.now + self.timing.renew;
        }

        // While this leader was isolated, a silence said nothing about the owner. The owner of a
        // routed address may have served all the time.
        let is_routed = || self.ip(ip).is_some_and(|ip| ip.reach().is_routed());
        match self.leader_term.isolated_at.filter(|_| is_routed()) {
            Some(isolated_at) => silent_at.max(isolated_at + self.timing.lease),
            None => silent_at,
        }
    }

    /// Returns the time at which every lease of an address has expired on every clock within the
    /// drift bound, assuming no further grants.
    pub(crate) fn fence_at(&self, ip: &FloatingIpName) -> BootTime {
        let granted = self.leader_term.lease_manager.fence_at(ip);
        let wait = self.state.lease_bound().wait;
        long_leases::last_renewal(self, ip).map_or(granted, |at| granted.max(at + wait))
    }

    /// Whether most voters neither report to this leader nor answer its pings.
    pub(crate) fn is_isolated(&self) -> bool {
        let Some(own) = self.report_of_any_incarnation(self.leader) else {
            return false;
        };
        let in_contact = self.voters().filter(|voter| {
            own.peers_heard.contains(&voter.id)
                || self.report_of_any_incarnation(voter.id).is_some()
        });
        self.settled() && in_contact.count() <= self.voters().count() / 2
    }

    /// Returns the cluster's time at an earlier instant.
    pub(crate) fn wall_at(&self, at: BootTime) -> WallTime {
        self.wall().minus(self.now.since(at))
    }

    /// Returns the wall clock, clamped as the state will clamp it.
    pub(crate) fn wall(&self) -> WallTime {
        self.wall.max(self.state.wall)
    }
}
