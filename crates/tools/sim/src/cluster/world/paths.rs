//! A node's measurements of the paths between clients and the hosts. The nodes' real code judges the large probes.

use super::external_probes::WAY_MAX;
use super::kernel::Kernel;
use super::net::Net;
use super::probe_model::{ProbeModel, ProbeResults};
use crate::cluster::faults::obstacles::Obstacle;
use crate::runtime::{Raft, SimRuntime};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use twinsite_cluster_tasks::{
    PATH_CHECK_INTERVAL, PATH_PROBE_INTERVAL, PATH_PROBE_TIMEOUT, ProbeOutcome, ProbeSize, probe_path,
};
use twinsite_consensus::AsyncRuntime;
use twinsite_controller::{ObserverView, PathFault, PathQuality, PathView};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{ClusterSpec, FloatingIpName, NodeId, State, Token};

/// The results of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SimPaths {
    pub(crate) own: PathView,
    pub(crate) observed: BTreeMap<FloatingIpName, ObserverView>,
    pub(crate) reaches_no_upstream: bool,
}

/// The way in which the candidates' own public addresses respond to probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostProbes {
    /// Not at all, as behind a NAT.
    None,
    /// Not at all, but the candidates have a probe target.
    OnlyTarget,
    /// With a refusal, which is a small packet.
    Refused,
    /// With the padded page.
    Answered,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Floating(FloatingIpName, Token),
    Host(NodeId),
}

/// The inputs of one node's measurements.
#[derive(Clone)]
pub(crate) struct PathMonitor {
    pub(crate) me: NodeId,
    pub(crate) sight: ProbeModel,
    pub(crate) net: Net,
    pub(crate) kernel: Kernel,
    pub(crate) host_probes: HostProbes,
    pub(crate) peers_heard: Arc<Mutex<BTreeSet<NodeId>>>,
}

type Series = BTreeMap<Target, (watch::Receiver<PathQuality>, DropGuard)>;

impl PathMonitor {
    /// Measures until the node's process ends.
    pub(crate) fn start(
        self,
        raft: Raft,
        outside: watch::Receiver<ProbeResults>,
    ) -> watch::Receiver<SimPaths> {
        let (found, receiver) = watch::channel(SimPaths::default());
        drop(SimRuntime::spawn(async move {
            let (mut series, mut has_reached, mut had_route) = (Series::new(), BTreeSet::new(), false);
            loop {
                let obstacle = self.kernel.obstacle();
                let broken = |fault: PathFault| PathView::Broken { fault, why: fault.as_str().to_owned() };
                let own = match obstacle {
                    Some(Obstacle::NoCarrier) => broken(PathFault::NoCarrier),
                    Some(Obstacle::NoRoute) if had_route => broken(PathFault::LostRoute),
                    Some(Obstacle::NoRoute) => broken(PathFault::NoRoute),
                    Some(Obstacle::GatewayDrops) if self.host_probes == HostProbes::OnlyTarget => {
                        broken(PathFault::TargetSilent)
                    }
                    Some(Obstacle::TargetDead) => broken(PathFault::TargetSilent),
                    Some(Obstacle::Unmeasured) => PathView::Unknown,
                    _ => PathView::Good,
                };
                had_route |= own == PathView::Good;
                has_reached.extend(
                    outside.borrow().iter().filter(|(_, it)| it.token().is_some()).map(|(ip, _)| ip.clone()),
                );
                let observed = self.observe(&raft.state(), &mut series, &has_reached);
                let now =
                    SimPaths { own, observed, reaches_no_upstream: obstacle == Some(Obstacle::NoUpstreams) };
                found.send_if_modified(|known| std::mem::replace(known, now) != *known);
                SimRuntime::sleep(PATH_CHECK_INTERVAL).await;
            }
        }));
        receiver
    }

    fn observe(
        &self,
        state: &State,
        series: &mut Series,
        has_reached: &BTreeSet<FloatingIpName>,
    ) -> BTreeMap<FloatingIpName, ObserverView> {
        let (mut before, mut views) = (std::mem::take(series), BTreeMap::new());
        for (spec, ip) in
            state.spec.iter().flat_map(|spec| spec.floating_ips.iter().map(move |ip| (spec, ip)))
        {
            let beyond_router = Some(self.sight.is_far(self.me));
            let mut view = ObserverView {
                beyond_router,
                has_reached: has_reached.contains(&ip.name),
                ..ObserverView::default()
            };
            for target in self.targets(state, spec, ip) {
                let running = || before.remove(&target).unwrap_or_else(|| self.start_series(target.clone()));
                let quality = *series.entry(target.clone()).or_insert_with(running).0.borrow();
                match target {
                    Target::Floating(..) => view.quality = quality,
                    Target::Host(node) => view.candidates.extend([(node, quality)]),
                }
            }
            views.insert(ip.name.clone(), view);
        }
        views
    }

    fn targets(&self, state: &State, spec: &ClusterSpec, ip: &FloatingIpSpec) -> Vec<Target> {
        let owner = state.owner(&ip.name);
        let is_here = owner.is_some_and(|owner| owner.node == self.me)
            || (ip.provider.is_routed() && spec.candidates(ip).any(|node| node.id == self.me));
        if is_here || spec.node(self.me).is_none_or(|node| !node.kind.votes()) {
            return Vec::new();
        }
        let heard = self.peers_heard.lock();
        let hosts = spec.candidates(ip).filter(|node| {
            heard.contains(&node.id) && matches!(self.host_probes, HostProbes::Refused | HostProbes::Answered)
        });
        let floating = owner.map(|owner| Target::Floating(ip.name.clone(), owner.token));
        hosts.map(|node| Target::Host(node.id)).chain(floating).collect()
    }

    fn start_series(&self, target: Target) -> (watch::Receiver<PathQuality>, DropGuard) {
        let ((publish, quality), stop) = (watch::channel(PathQuality::Unknown), CancellationToken::new());
        let (this, stopped) = (self.clone(), stop.clone());
        drop(SimRuntime::spawn(async move {
            let publish = |quality| publish.send_modify(|known| *known = quality);
            let series =
                probe_path::<SimRuntime, _>(|| PATH_PROBE_INTERVAL, |size| this.send(&target, size), publish);
            stopped.run_until_cancelled(series).await;
        }));
        (quality, stop.drop_guard())
    }

    async fn send(&self, target: &Target, size: ProbeSize) -> ProbeOutcome {
        let is_open = |host| self.net.is_open(self.me, host);
        let (host, is_small) = match target {
            Target::Floating(ip, _) => {
                (self.sight.answers(ip, self.me, is_open).map(|(node, _)| node), false)
            }
            Target::Host(host) => (
                Some(*host).filter(|host| is_open(*host) && self.sight.connects(self.me, *host)),
                self.host_probes == HostProbes::Refused,
            ),
        };
        let outcome = match host {
            None => ProbeOutcome::Unconnected,
            Some(_) if is_small || size == ProbeSize::Small => ProbeOutcome::Complete,
            Some(host) if self.sight.carries_large_packets([self.me, host]) => ProbeOutcome::Complete,
            Some(_) => ProbeOutcome::Connected,
        };
        let took: Duration = if outcome == ProbeOutcome::Complete { 4 * WAY_MAX } else { PATH_PROBE_TIMEOUT };
        SimRuntime::sleep(took).await;
        outcome
    }
}
