//! Applies the committed state to this process: peer connections, probes, routing, rooms and the public API.
//! The reconcile loop itself is in `twinsite-cluster-tasks`.

use super::address::connections::inherited_connections;
use super::address::drain::drain_address;
use super::address::floating_ip_deps;
use super::address::providers::ProviderCallRunners;
use super::shared::NodeShared;
use super::traffic::announcing::AnnouncementHandle;
use super::traffic::media::{MediaForwarder, RoomReconnector};
use crate::incident::IncidentSender;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use twinsite_api::WatchHub;
use twinsite_cluster_tasks::{FloatingIpDeps, NodeHooks};
use twinsite_consensus::{StateChange, TokioRuntime};
use twinsite_floating_ip::{abort_connections, tickle_clients};
use twinsite_health::{ExternalProber, ProbePace, UpstreamTarget};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{
    ClusterSpec, DrillId, DrillOutcome, Event, FloatingIpName, Reason, State, Step, StepResult, Verdict,
};
use twinsite_node_config::config::NodeConfig;
use twinsite_proxy::CloseMode;

/// Time allowed for closing client connections after an address is routed elsewhere.
const GOODBYE: Duration = Duration::from_millis(500);

/// The components of this process that depend on the committed state.
pub(super) struct NodeComponents {
    /// State shared by the node's tasks.
    pub shared: Arc<NodeShared>,
    /// This host's local configuration.
    pub config: NodeConfig,
    /// Probes of floating IPs from outside.
    pub outside: Arc<ExternalProber>,
    /// Delivery of `announcedIp`.
    pub announced: AnnouncementHandle,
    /// Forwarding of media sent to floating IPs.
    pub media: MediaForwarder,
    /// Reconnects rooms whose announced address has changed.
    pub rejoining: RoomReconnector,
    /// Publishes changes to the public API.
    pub hub: WatchHub,
    /// Passes changes to the incident reports.
    pub incidents: IncidentSender,
    /// Tasks that call the providers of routed addresses.
    pub providers: ProviderCallRunners,
    /// Stops the provider tasks.
    pub stop: CancellationToken,
}

impl NodeComponents {
    /// Logs a drill's end on every node. Only the leader counts it, so that the sum over all nodes is the number of drills.
    fn drill_ended(&self, drill: DrillId, name: &str, outcome: DrillOutcome) {
        let outcome = outcome.as_str();
        tracing::warn!(%drill, name, outcome, "drill ended");
        if self.shared.raft.status().borrow().is_leader {
            metrics::counter!("twinsite_drills_total", "outcome" => outcome).increment(1);
        }
    }
}

impl NodeComponents {
    /// Installs the rules of an address that this node may hold on an interface.
    fn prepare_address(&self, ip: &FloatingIpSpec, state: &State) {
        let is_candidate =
            state.spec.as_ref().is_some_and(|spec| spec.candidates(ip).any(|node| node.id == self.shared.me));
        if let Some(interface) =
            self.config.interface(ip).filter(|_| is_candidate && !ip.provider.is_routed())
        {
            floating_ip_deps::prepare_address(ip, interface, state.format);
        }
    }

    /// Resets the clients of earlier owners. A provider that filters sources drops their own close frames.
    fn routed_here(&self, state: &State, name: &FloatingIpName) {
        let ip =
            state.spec.as_ref().and_then(|spec| spec.floating_ip(name)).filter(|ip| ip.provider.is_routed());
        let Some((ip, owner)) = ip.zip(state.owner(name).filter(|owner| owner.node == self.shared.me)) else {
            return;
        };
        let earlier = inherited_connections(ip, &self.shared);
        let (address, token) = (ip.address, owner.token);
        tokio::task::spawn_blocking(move || {
            if let Err(error) = tickle_clients(address, move || earlier(token), &|| true) {
                tracing::warn!(ip = %address, %error, "sending tickle ACKs failed; they need CAP_NET_RAW");
            }
        });
    }

    /// Aborts a lost owner's connections to the instances on this host. An instance that keeps them would take a
    /// returning participant for an intruder. A node that responds, or that still has an address, is spared.
    fn abort_lost_owner(&self, state: &State, ip: &FloatingIpName) {
        let Some(spec) = &state.spec else { return };
        let operation = state.floating_ips.get(ip).and_then(|entry| entry.operation.as_ref());
        let lost = operation
            .filter(|it| it.reason == Reason::OwnerSilent)
            .and_then(|it| spec.node(it.from.as_ref()?.node));
        let Some(lost) = lost.filter(|node| !self.shared.reachable_nodes().contains(&node.id)) else {
            return;
        };
        if spec.floating_ips.iter().filter_map(|ip| state.owner(&ip.name)).any(|owner| owner.node == lost.id)
        {
            return;
        }
        let mut hosts: Vec<_> = lost.http.iter().chain([&lost.peer]).map(SocketAddr::ip).collect();
        hosts.retain(|host| {
            !host.is_loopback() && spec.nodes.iter().all(|it| it.id == lost.id || it.peer.ip() != *host)
        });
        let servers: Vec<_> =
            spec.upstreams.iter().filter_map(|upstream| upstream.address.parse().ok()).collect();
        tokio::task::spawn_blocking(move || match abort_connections(&servers, &hosts) {
            Ok(0) => {}
            Ok(count) => tracing::info!(count, "connections of a lost owner to local upstreams aborted"),
            Err(error) => tracing::warn!(%error, "aborting the connections of a lost owner failed"),
        });
    }

    /// Keeps or closes local connections after the provider has routed an address to its new owner. Without the relay, client
    /// packets no longer arrive here. The close may still reach the clients, which then reconnect immediately.
    fn routed_away(&self, state: &State, ip: &FloatingIpName) {
        let is_routed = |ip| state.spec.as_ref()?.floating_ip(ip).map(|ip| ip.provider.is_routed());
        let is_mine = state.owner(ip).is_some_and(|owner| owner.node == self.shared.me);
        let Some(host) = self.shared.relay.clone().filter(|_| is_routed(ip) == Some(true) && !is_mine) else {
            return;
        };
        let (ip, handover) = (ip.clone(), host.relay.finish_handover::<TokioRuntime>(ip, GOODBYE));
        let close = async move {
            handover.await;
            host.proxy.close_floating(&ip, CloseMode::Planned, GOODBYE).await;
        };
        tokio::spawn(close.boxed());
    }
}

impl NodeHooks for NodeComponents {
    fn begin(&mut self, state: &Arc<State>) {
        self.hub.reset(Arc::clone(state));
        self.rejoining.begin(state);
        // Any upstream may have been down meanwhile, and other nodes may have moved its rooms.
        for upstream in state.spec.iter().flat_map(|spec| &spec.upstreams) {
            self.shared.sessions.upstream_lost(&upstream.name);
        }
    }

    fn publish(&mut self, change: &StateChange) {
        let (revision, wall) = (change.revision, change.state.wall);
        self.hub.publish(revision, wall, change.events.clone(), Arc::clone(&change.state));
        self.incidents.send_change(change);
    }

    fn configure(&mut self, spec: &ClusterSpec) {
        self.shared.peers.update(spec);
        self.shared.relay.iter().for_each(|host| host.configure(spec));
        let timing = spec.timing();
        if self.shared.proxy.is_some() {
            self.shared
                .probes
                .configure(&spec.health, spec.upstreams.iter().map(UpstreamTarget::of).collect());
        }
        // Skip routed addresses that are bound on this host, because the probe would only reach this host.
        let is_here = |ip: &FloatingIpSpec| {
            ip.provider.is_routed() && spec.candidates(ip).any(|node| node.id == self.shared.me)
        };
        let targets = spec.floating_ips.iter().filter(|ip| !is_here(ip)).filter_map(|ip| {
            let port = ip.probe_port()?;
            let address = SocketAddr::new(ip.address, port);
            // A translating network may not forward the other ports.
            let is_direct = self.config.dial.resolve(address) == address;
            let others = ip.ports.iter().copied().filter(|other| is_direct && *other != port).collect();
            Some((ip.name.clone(), address, others))
        });
        // Only a regular probe notices that a provider has completed a route, so routed addresses keep the full pace.
        let has_routed = spec.floating_ips.iter().any(|ip| ip.provider.is_routed());
        let pace = ProbePace::of_lease(timing.lease);
        let pace = if has_routed { pace } else { pace.shared_by(spec.floating_ips.len()) };
        self.outside.configure(pace, targets.collect());
        self.announced.configure(spec);
        self.providers.follow(spec, &self.shared, &self.stop);
        self.media.configure(spec);
        self.media.choose_targets(&self.shared.raft.state());
    }

    fn follow(&mut self, state: &State, events: &[Event]) {
        if let Some(proxy) = &self.shared.proxy {
            proxy.publish(state);
            self.shared.published.store(state.revision.0, Ordering::Release);
        }
        super::traffic::acme::report(events);
        self.rejoining.follow_moves(state);
        for event in events {
            match event {
                Event::VerdictChanged { upstream, to: Verdict::Unhealthy, .. } => {
                    self.shared.sessions.upstream_lost(upstream);
                }
                Event::OwnerChanged { ip, owner } => {
                    self.outside.owner_changed(ip, owner.node == self.shared.me);
                    self.media.moved(state);
                }
                Event::StepFinished { ip, step: Step::Observe, result: StepResult::Done, .. } => {
                    self.routed_away(state, ip);
                    self.abort_lost_owner(state, ip);
                    self.routed_here(state, ip);
                }
                Event::AnnouncedChanged { upstream, address, .. } => {
                    self.rejoining.announced(state, upstream, *address, self.shared.proxy.as_ref());
                }
                Event::FormatRaised(_) => {
                    for ip in state.spec.iter().flat_map(|spec| &spec.floating_ips) {
                        self.prepare_address(ip, state);
                    }
                }
                Event::DrillBegan { drill, name, by, runner, until } => {
                    tracing::warn!(%drill, name, by, %runner, %until, "drill started");
                }
                Event::DrillStopped { drill, by, reason } => {
                    tracing::warn!(%drill, by, reason, "drill abort requested");
                }
                Event::DrillEnded { drill, name, outcome } => self.drill_ended(*drill, name, *outcome),
                _ => {}
            }
        }
        // After the events, because the end of a move also ends its handover.
        self.shared.relay.iter().for_each(|host| host.follow(state, &self.shared));
        let drains = state.drains.iter().map(|(upstream, drain)| (upstream.clone(), drain.since)).collect();
        self.shared.sessions.put_drains(drains);
        self.announced.again.notify_one();
    }

    fn driver_deps(&mut self, ip: &FloatingIpSpec) -> Option<FloatingIpDeps> {
        let (Some(host), Some(guard)) = (&self.shared.relay, &self.shared.guard) else { return None };
        if ip.provider.is_routed() {
            return Some(floating_ip_deps::routed_deps(
                ip,
                self.config.permanent_interface(ip),
                &host.proxy,
                guard,
                &self.shared,
            ));
        }
        self.prepare_address(ip, &self.shared.raft.state());
        let interface = self.config.interface(ip);
        Some(floating_ip_deps::leased_deps(ip, interface, host, guard, &self.shared))
    }

    fn drain(&mut self, ip: &FloatingIpName) -> BoxFuture<'static, ()> {
        let Some(host) = &self.shared.relay else { return Box::pin(std::future::pending()) };
        let state = self.shared.raft.state();
        // The clients of a routed address would reconnect to this same node until the provider has changed its routes.
        match state.spec.as_ref().and_then(|spec| spec.floating_ip(ip)).filter(|ip| !ip.provider.is_routed())
        {
            Some(ip) => Box::pin(drain_address(host, ip)),
            None => Box::pin(host.relay.prepared(ip).map(drop)),
        }
    }

    fn undrain(&mut self, ip: &FloatingIpName) {
        if let Some(proxy) = &self.shared.proxy {
            proxy.undrain_floating(ip);
        }
    }
}
