//! The shadow cluster: the real controller, with nodes that carry out its decisions immediately.
//! Host and instance health comes from the probes. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_controller::in_memory::{InMemoryCluster, Output, ProviderCalls, release};
use twinsite_controller::{
    ControllerEffect, Input, NodeReport, Notice, OutsideView, ReleaseSource, RenewalAnswer,
    StoreView, UpstreamView, election_order,
};
use twinsite_model::spec::SessionStoreKind;
use twinsite_model::{
    BootTime, ClusterSpec, Event, FloatingIpName, NodeId, OperationId, Outcome,
    ProviderCallOutcome, State, Token, WallTime,
};

/// Assumed time for a provider to reroute an address. The providers document up to about a minute.
const ROUTING_TAKES: Duration = Duration::from_mins(1);

/// Probe results from one location.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ProbeSnapshot {
    /// Hosts that answer.
    pub hosts: BTreeSet<NodeId>,
    /// Health of the instances that have been probed often enough.
    pub upstreams: Vec<UpstreamView>,
    /// Whether each address accepts connections in the existing setup.
    pub addresses: BTreeMap<FloatingIpName, bool>,
}

/// An event that the cluster would report.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ShadowEvent {
    /// A notice of the controller.
    Notice(Notice),
    /// A move would have ended.
    Ended {
        ip: FloatingIpName,
        /// The move.
        operation: OperationId,
        outcome: Outcome,
    },
}

/// A simulated cluster driven by real probe results.
pub(super) struct ShadowCluster {
    cluster: InMemoryCluster,
    leadership: Leadership,
    hosts: BTreeSet<NodeId>,
    granted: BTreeMap<FloatingIpName, (Token, BootTime)>,
    routes: BTreeMap<FloatingIpName, Route>,
    pending_events: Vec<ShadowEvent>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Leadership {
    Of(NodeId),
    Vacant { since: BootTime },
}

/// Simulated routing of an address at its provider.
#[derive(Debug, Clone, Default)]
struct Route {
    to: Option<NodeId>,
    /// Target and completion time of the pending routing change.
    under_way: Option<(NodeId, BootTime)>,
    calls: ProviderCalls,
}

impl ShadowCluster {
    /// Creates a cluster without a leader or owners.
    pub(super) fn new(mut spec: ClusterSpec, now: BootTime, wall: WallTime) -> Self {
        // The simulation must carry out its decisions.
        spec.policy.observe_only = false;
        Self {
            cluster: InMemoryCluster::new(spec, wall),
            leadership: Leadership::Vacant { since: now },
            hosts: BTreeSet::new(),
            granted: BTreeMap::new(),
            routes: BTreeMap::new(),
            pending_events: Vec::new(),
        }
    }

    /// Returns the simulated committed state.
    pub(super) const fn state(&self) -> &State {
        &self.cluster.state
    }

    /// Advances the simulation to `now` with the latest probe results.
    pub(super) fn step(
        &mut self,
        now: BootTime,
        wall: WallTime,
        seen: &ProbeSnapshot,
    ) -> Vec<ShadowEvent> {
        self.hosts.clone_from(&seen.hosts);
        self.update_leadership(now, wall);
        if let Leadership::Of(_) = self.leadership {
            for node in seen.hosts.clone() {
                let report = self.report(now, node, seen);
                self.process(now, wall, Input::Report(Box::new(report)));
            }
            self.renew(now, wall);
            self.process(now, wall, Input::Tick);
        }
        std::mem::take(&mut self.pending_events)
    }

    /// Whether a majority of the voters is reachable.
    pub(super) fn reaches_quorum(&self) -> bool {
        let voters = self
            .cluster
            .state
            .spec
            .iter()
            .flat_map(|spec| &spec.nodes)
            .filter(|node| node.kind.votes());
        let (heard, all) = voters.fold((0, 0), |(heard, all), node| {
            (heard + usize::from(self.hosts.contains(&node.id)), all + 1)
        });
        heard > all / 2
    }

    /// Whether the address would serve clients.
    pub(super) fn answers(&self, now: BootTime, ip: &FloatingIpName) -> bool {
        let Some(owner) = self.cluster.state.owner(ip).filter(|owner| !owner.revoked) else {
            return false;
        };

        let lease = self
            .cluster
            .state
            .spec
            .as_ref()
            .map(|spec| spec.timing().lease)
            .unwrap_or_default();
        let granted = self.granted.get(ip);
        let may =
            granted.is_some_and(|(token, at)| *token == owner.token && now.since(*at) < lease);
        may && self.hosts.contains(&owner.node) && self.arrives_at(ip, owner.node)
    }

    fn arrives_at(&self, ip: &FloatingIpName, node: NodeId) -> bool {
        !self.is_routed(ip)
            || self
                .routes
                .get(ip)
                .is_some_and(|route| route.to == Some(node))
    }

    fn is_routed(&self, ip: &FloatingIpName) -> bool {
        let named = self
            .cluster
            .state
            .spec
            .as_ref()
            .and_then(|spec| spec.floating_ip(ip));
        named.is_some_and(|ip| ip.reach().needs_calls())
    }

    /// Updates the leadership. A leader steps down if it loses its quorum or its host; a successor
    /// needs one election timeout.
    fn update_leadership(&mut self, now: BootTime, wall: WallTime) {
        let quorum = self.reaches_quorum();
        match self.leadership {
            Leadership::Of(node) if quorum && self.hosts.contains(&node) => {}
            Leadership::Of(_) => {
                self.process(now, wall, Input::LostLeadership);
                self.leadership = Leadership::Vacant { since: now };
            }
            Leadership::Vacant { since } => {
                let election_timeout = self
                    .cluster
                    .state
                    .spec
                    .as_ref()
                    .map(|spec| spec.timing().election_max);
                let elected = election_order(&self.cluster.state)
                    .into_iter()
                    .find(|node| self.hosts.contains(node));
                if let Some(node) = elected
                    && quorum
                    && now.since(since) >= election_timeout.unwrap_or_default()
                {
                    self.elect(now, wall, node);
                }
            }
        }
    }

    fn elect(&mut self, now: BootTime, wall: WallTime, node: NodeId) {
        self.leadership = Leadership::Of(node);
        let input = self.cluster.begin_term(node);
        self.process(now, wall, input);
    }

    /// Processes an input with all its consequences. Returns whether a lease was granted.
    fn process(&mut self, now: BootTime, wall: WallTime, input: Input) -> bool {
        let mut successor = None;
        let mut is_granted = false;

        let effects = self.cluster.decide(now, wall, input);
        for output in self.cluster.execute(now, wall, effects) {
            match output {
                Output::Commit(_, events) => {
                    self.pending_events.extend(events.into_iter().filter_map(
                        |event| match event {
                            Event::OperationEnded {
                                ip,
                                operation,
                                outcome,
                            } => Some(ShadowEvent::Ended {
                                ip,
                                operation,
                                outcome,
                            }),
                            _ => None,
                        },
                    ));
                }
                Output::Effect(ControllerEffect::Notice(notice)) => {
                    self.pending_events.push(ShadowEvent::Notice(notice));
                }
                Output::Effect(ControllerEffect::TransferLeadership { to, .. }) => {
                    successor = Some(to);
                }
                Output::Effect(ControllerEffect::AnswerRenewal {
                    answer: RenewalAnswer::Granted { .. },
                    ..
                }) => {
                    is_granted = true;
                }
                Output::Effect(_) => {}
            }
        }

        if let Some(node) = successor.filter(|node| self.hosts.contains(node)) {
            self.elect(now, wall, node);
        }
        is_granted
    }

    /// Renews the leases of reachable owners, and releases revoked ones.
    fn renew(&mut self, now: BootTime, wall: WallTime) {
        for (ip, owner) in self.cluster.owners() {
            let input = if owner.revoked {
                release(&ip, &owner, ReleaseSource::Holder)
            } else {
                self.cluster.renewal(&ip, &owner)
            };
            if self.hosts.contains(&owner.node) && self.process(now, wall, input) {
                self.granted.insert(ip, (owner.token, now));
            }
        }
    }

    /// Returns the report that a node would send.
    fn report(&mut self, now: BootTime, node: NodeId, seen: &ProbeSnapshot) -> NodeReport {
        let mut report = self.cluster.basic_report(node);
        report.peers_heard.clone_from(&seen.hosts);
        let Some(spec) = self.cluster.state.spec.clone() else {
            return report;
        };

        if spec.sessions.store != SessionStoreKind::Embedded {
            report.store = StoreView::Reachable;
        }
        if spec.node(node).is_some_and(|node| node.kind.serves()) {
            report.upstreams = Some(seen.upstreams.clone());
        }

        for (ip, entry) in &self.cluster.state.floating_ips {
            let view = report.floating_ips.entry(ip.clone()).or_default();
            let Some(owner) = &entry.owner else { continue };
            if self.is_routed(ip) {
                let route = self.routes.entry(ip.clone()).or_default();
                // The real routing is unknown, so the address starts at its first owner.
                route.to.get_or_insert(owner.node);
                if let Some((to, _)) = route.under_way.take_if(|(_, done)| now >= *done) {
                    route.to = Some(to);
                }
                if let Some(to) = route.calls.make(node, entry, ProviderCallOutcome::Accepted) {
                    route.under_way = Some((to, now + ROUTING_TAKES));
                }
                route
                    .calls
                    .report(node, entry, route.to, route.under_way.is_some(), view);
            }

            if owner.node != node
                && self.hosts.contains(&owner.node)
                && self.arrives_at(ip, owner.node)
            {
                view.outside = Some(OutsideView::Answered {
                    node: owner.node,
                    token: owner.token,
                });
            }
        }

        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::spec::from_toml;

    const GRA: [NodeId; 2] = [NodeId(1), NodeId(2)];

    struct ShadowFixture {
        shadow_cluster: ShadowCluster,
        seen: ProbeSnapshot,
        now: Duration,
    }

    impl ShadowFixture {
        fn new(change: impl FnOnce(&mut ClusterSpec)) -> Self {
            let mut spec =
                from_toml(include_str!("../../../../../deploy/example/cluster.toml")).unwrap();
            change(&mut spec);
            let well = |upstream: &twinsite_model::spec::UpstreamSpec| UpstreamView {
                failed: twinsite_controller::report::FailedProbes::default(),
                age: Duration::ZERO,
                upstream: upstream.name.clone(),
                healthy: true,
                detail: String::new(),
            };
            let seen = ProbeSnapshot {
                hosts: spec.nodes.iter().map(|node| node.id).collect(),
                upstreams: spec.upstreams.iter().map(well).collect(),
                addresses: BTreeMap::new(),
            };

            let now = Duration::from_secs(1_000);
            let shadow_cluster = ShadowCluster::new(spec, BootTime(now), wall(now));
            let mut watch = Self {
                shadow_cluster,
                seen,
                now,
            };
            watch.until(Duration::from_mins(2), ShadowFixture::answers);
            watch
        }

        /// Steps until the condition holds, and returns the elapsed time.
        #[track_caller]
        fn until(&mut self, timeout: Duration, holds: impl Fn(&Self) -> bool) -> Duration {
            let began = self.now;
            while !holds(self) {
                assert!(self.now < began + timeout, "in vain");
                self.now += Duration::from_millis(50);
                self.shadow_cluster
                    .step(BootTime(self.now), wall(self.now), &self.seen);
            }
            self.now.saturating_sub(began)
        }

        fn answers(&self) -> bool {
            self.shadow_cluster
                .answers(BootTime(self.now), &"public".parse().unwrap())
        }

        fn owner(&self) -> NodeId {
            self.shadow_cluster
                .state()
                .owner(&"public".parse().unwrap())
                .unwrap()
                .node
        }
    }

    fn wall(now: Duration) -> WallTime {
        WallTime(1_800_000_000_000).plus(now)
    }

    #[test]
    fn a_lost_site_fails_over_after_one_lease() {
        let mut watch = ShadowFixture::new(|_| {});
        assert!(
            GRA.contains(&watch.owner()),
            "the preferred site has it first"
        );

        watch.seen.hosts.retain(|node| !GRA.contains(node));
        watch.until(Duration::from_secs(1), |watch| !watch.answers());
        let away = watch.until(Duration::from_secs(20), ShadowFixture::answers);
        assert!(!GRA.contains(&watch.owner()));

        let wait = watch
            .shadow_cluster
            .state()
            .spec
            .as_ref()
            .unwrap()
            .timing()
            .wait();
        assert!(away <= wait + Duration::from_secs(1), "{away:?}");
    }

    #[test]
    fn a_site_without_healthy_instances_loses_the_address() {
        let mut watch = ShadowFixture::new(|_| {});
        for upstream in &mut watch.seen.upstreams {
            upstream.healthy = !upstream.upstream.as_str().starts_with("gra");
        }
        watch.until(Duration::from_mins(1), |watch| {
            !GRA.contains(&watch.owner()) && watch.answers()
        });
    }

    #[test]
    fn no_decisions_are_made_without_a_quorum() {
        let mut watch = ShadowFixture::new(|_| {});
        let owner = watch.owner();
        watch.seen.hosts = BTreeSet::from([NodeId(5)]);
        let end = watch.now + Duration::from_mins(5);
        watch.until(Duration::from_mins(6), |watch| watch.now >= end);
        assert!(!watch.shadow_cluster.reaches_quorum());
        assert_eq!(watch.owner(), owner);
        watch.seen.hosts = (1..=5).map(NodeId).collect();
        watch.until(Duration::from_mins(1), ShadowFixture::answers);
    }

    #[test]
    fn provider_routing_delays_the_failover() {
        let mut watch = ShadowFixture::new(|spec| {
            let routed = include_str!("../../../../../deploy/example/cluster.toml").replace(
                "provider = \"netlink\"\ninterface = \"eth0\" ",
                "provider = \"ovh\"\ninterface = \"lo\" ",
            );
            let text = (1..=4).fold(routed, |text, node| {
                let id = format!("id = {node}\n");
                text.replace(&id, &format!("{id}server = \"ns{node}.example\"\n"))
            });
            *spec = from_toml(&text).unwrap();
        });
        watch.seen.hosts.retain(|node| !GRA.contains(node));
        watch.until(Duration::from_secs(1), |watch| !watch.answers());

        let away = watch.until(Duration::from_mins(2), ShadowFixture::answers);
        assert!(away > ROUTING_TAKES, "{away:?}");
        assert!(!GRA.contains(&watch.owner()));
    }
}
