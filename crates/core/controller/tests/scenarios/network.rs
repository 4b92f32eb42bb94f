//! The network between clients and the candidates, as the nodes of the in-memory cluster report it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_controller::report::{FailedProbes, RouteViews};
use twinsite_controller::{
    FaultKind, FloatingIpView, NodeReport, ObserverView, OutsideView, PathFault, PathQuality,
    PathView,
};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{NodeId, State};

/// Partial failures. The default is a network that no node measures.
#[derive(Debug, Default)]
pub(crate) struct Network {
    /// The node that probes through a router; `None` if no node measures the network.
    pub(crate) far_observer: Option<NodeId>,
    /// Hosts that no other host reaches.
    pub(crate) cut_off: BTreeSet<NodeId>,
    /// Ports that a host's firewall closes.
    pub(crate) closed: BTreeSet<(NodeId, u16)>,
    /// Hosts whose firewall admits only the floating IP.
    pub(crate) tightened: BTreeSet<NodeId>,
    /// Whether the faults existed before the nodes started.
    pub(crate) is_from_start: bool,
    /// Whether the far observer's own link loses many packets.
    pub(crate) has_lossy_observer: bool,
    /// Nodes that lack the files of a route.
    pub(crate) without_files: BTreeSet<NodeId>,
    pub(crate) failing_programs: BTreeSet<NodeId>,
    /// The upstreams that fail the probes of all nodes.
    pub(crate) replicas: Vec<twinsite_model::UpstreamName>,
    /// Upstreams that single nodes do not reach.
    pub(crate) unreached_upstreams: BTreeSet<(NodeId, &'static str)>,
    /// How the probes of all unhealthy upstreams fail.
    pub(crate) failed_probes: FailedProbes,
    /// Each node's views of routes.
    pub(crate) routes: BTreeMap<NodeId, RouteViews>,
    /// Time until which open connections carry data.
    pub(crate) traffic_until: Option<Duration>,
    /// Time of a single visit from beyond the router.
    pub(crate) visit_at: Option<Duration>,
    silent_since: BTreeMap<NodeId, Duration>,
    /// The faults that hosts find themselves.
    pub(crate) faults: BTreeMap<NodeId, PathFault>,
    /// Hosts whose packets the router drops.
    pub(crate) dropped: BTreeSet<NodeId>,
    /// Hosts whose link loses many packets.
    pub(crate) lossy: BTreeSet<NodeId>,
    /// Nodes that reach no upstream.
    pub(crate) without_upstreams: BTreeSet<NodeId>,
    /// Whether each node reaches only the upstreams of its own site.
    pub(crate) are_sites_apart: bool,
    /// Nodes that clients have filled.
    pub(crate) full: BTreeSet<NodeId>,
    /// Nodes that carry much traffic.
    pub(crate) busy: BTreeSet<NodeId>,
    /// Whether clients from beyond the router keep arriving at the owner.
    pub(crate) has_routed_clients: bool,
}

impl Network {
    /// Adds a node's observations to its report.
    pub(crate) fn observe(&mut self, state: &State, now: Duration, report: &mut NodeReport) {
        let me = report.node;
        let spec = state.spec.as_ref().unwrap();
        for vote in report.upstreams.iter_mut().flatten() {
            let is_local =
                spec.upstream(&vote.upstream).unwrap().site == spec.node(me).unwrap().site;
            vote.healthy &= !self.replicas.contains(&vote.upstream);
            vote.healthy &=
                !self.without_upstreams.contains(&me) && (is_local || !self.are_sites_apart);
            vote.healthy &= !self
                .unreached_upstreams
                .contains(&(me, vote.upstream.as_str()));
            vote.failed = self.failed_probes;
        }
        *report.routes = self.routes.get(&me).cloned().unwrap_or_default();

        if self.far_observer.is_none() {
            return;
        }

        report.load.is_full = self.full.contains(&me);
        report.load.is_busy = self.busy.contains(&me);
        if self.without_files.contains(&me) {
            report
                .faults
                .insert(FaultKind::Files, "files.root is missing".to_owned());
        }

        if self.failing_programs.contains(&me) {
            report
                .faults
                .insert(FaultKind::Program, "program.check fails".to_owned());
        }

        for ip in spec.floating_ips.with_spares() {
            let seen = report.floating_ips.entry(ip.name.clone()).or_default();
            let broken = |fault: &PathFault| PathView::Broken {
                fault: *fault,
                why: fault.as_str().to_owned(),
            };
            seen.path = self.faults.get(&me).map_or(PathView::Good, broken);
            seen.observer.beyond_router = Some(self.far_observer == Some(me));
            seen.observer.has_reached = true;
            let Some(owner) = state.owner(&ip.name) else {
                continue;
            };

            if owner.node == me {
                seen.outside = Some(OutsideView::Answered {
                    node: me,
                    token: owner.token,
                });

                // Clients use the last port.
                let port = *ip.ports.last().unwrap();
                seen.last_routed_clients
                    .extend(self.has_routed_clients.then_some((port, Duration::ZERO)));
                seen.last_routed_clients
                    .extend(self.visit_at.map(|at| (port, now.saturating_sub(at))));
                seen.last_clients.extend(&seen.last_routed_clients);
                seen.last_traffic.extend(
                    self.traffic_until
                        .map(|end| (port, now.saturating_sub(end))),
                );
            } else {
                self.probe_owner(ip, (me, owner.node), now, seen);
                for host in spec
                    .candidates(ip)
                    .map(|node| node.id)
                    .filter(|node| *node != me)
                {
                    self.probe_host(ip, (me, host), &mut seen.observer);
                }
            }
        }
    }

    fn silence(&self) -> PathQuality {
        if self.is_from_start {
            PathQuality::Unreached
        } else {
            PathQuality::Silent
        }
    }

    fn quality(&self, (me, host): (NodeId, NodeId), port: u16) -> PathQuality {
        let is_far = self.far_observer == Some(me);
        let is_cut = self.cut_off.contains(&host) || self.cut_off.contains(&me);
        if is_cut || (is_far && self.dropped.contains(&host)) || self.closed.contains(&(host, port))
        {
            self.silence()
        } else if self.lossy.contains(&host) || (is_far && self.has_lossy_observer) {
            PathQuality::Lossy
        } else {
            PathQuality::Good
        }
    }

    fn probe_host(
        &self,
        ip: &FloatingIpSpec,
        (me, host): (NodeId, NodeId),
        observer: &mut ObserverView,
    ) {
        let quality = |port| {
            if self.tightened.contains(&host) {
                self.silence()
            } else {
                self.quality((me, host), port)
            }
        };
        observer.candidates.insert(host, quality(ip.ports[0]));
        observer.candidate_ports.extend(
            ip.ports[1..]
                .iter()
                .map(|port| ((host, *port), quality(*port))),
        );
    }

    fn probe_owner(
        &mut self,
        ip: &FloatingIpSpec,
        (me, owner): (NodeId, NodeId),
        now: Duration,
        seen: &mut FloatingIpView,
    ) {
        let Some(outside) = &seen.outside else { return };
        let is_gone = outside.token().is_none();
        let quality = |port| {
            if is_gone {
                PathQuality::Silent
            } else {
                self.quality((me, owner), port)
            }
        };

        let small = |port| {
            if quality(port) == PathQuality::Lossy {
                PathQuality::Good
            } else {
                quality(port)
            }
        };
        seen.observer.quality = quality(ip.ports[0]);
        seen.observer.ports = ip.ports.iter().map(|port| (*port, small(*port))).collect();

        let counts = |port: &u16| {
            small(*port) == PathQuality::Silent
                || (*port == ip.ports[0] && small(*port) != PathQuality::Good)
        };
        if let Some(port) = ip.ports.iter().copied().find(counts) {
            seen.outside = Some(OutsideView::Silent {
                port: Some(port),
                detail: "no response".to_owned(),
            });
            seen.observer.silent_for = now.checked_sub(*self.silent_since.entry(me).or_insert(now));
        } else {
            self.silent_since.remove(&me);
        }
    }
}
