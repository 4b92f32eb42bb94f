//! Gives the committed state to the parts of this process: peer connections, probes, routing and
//! the public API. The reconciler and its decisions are in `twinsite-cluster-tasks`.

use super::address::connections::inherited_connections;
use super::address::floating_ip_deps;
use super::address::providers::ProviderCallRunners;
use super::shared::NodeShared;
use super::traffic::announcing::AnnouncementHandle;
use super::traffic::media::{MediaForwarder, RoomReconnector};
use super::traffic::moved_calls::MovedCalls;
use crate::incident::IncidentSender;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use twinsite_api::WatchHub;
use twinsite_cluster_tasks::{Arrivals, FloatingIpDeps, NodeHooks, StaleConnections};
use twinsite_consensus::StateChange;
use twinsite_floating_ip::{abort_connections, local_address, tickle_clients};
use twinsite_health::UpstreamTarget;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{ClusterSpec, Event, State, Token};
use twinsite_node_config::config::NodeConfig;

/// The components of this process that depend on the committed state.
pub(super) struct NodeComponents {
    /// State shared by the node's tasks.
    pub shared: Arc<NodeShared>,
    /// This host's local configuration.
    pub config: NodeConfig,
    /// Delivery of `announcedIp`.
    pub announced: AnnouncementHandle,
    /// Forwarding of media sent to floating IPs.
    pub media: MediaForwarder,
    /// Reconnects rooms whose announced address has changed.
    pub rejoining: RoomReconnector,
    pub moved_calls: MovedCalls,
    /// Publishes changes to the public API.
    pub hub: WatchHub,
    /// Passes changes to the incident reports.
    pub incidents: IncidentSender,
    /// Tasks that call the providers of routed addresses.
    pub providers: ProviderCallRunners,
}

impl NodeComponents {
    /// Logs the events of drills on every node. Only the leader counts an end, so that the sum over
    /// all nodes is the number of drills.
    fn log_drill(&self, event: &Event) {
        match event {
            Event::DrillBegan {
                drill,
                name,
                by,
                runner,
                until,
            } => {
                tracing::warn!(%drill, name, by, %runner, %until, "drill started");
            }
            Event::DrillStopped { drill, by, reason } => {
                tracing::warn!(%drill, by, reason, "drill abort requested");
            }
            Event::DrillEnded {
                drill,
                name,
                outcome,
            } => {
                let outcome = outcome.as_str();
                tracing::warn!(%drill, name, outcome, "drill ended");
                if self.shared.node.raft.status().borrow().is_leader {
                    metrics::counter!("twinsite_drills_total", "outcome" => outcome).increment(1);
                }
            }
            _ => {}
        }
    }

    /// Installs the rules of an address that this node may hold on an interface.
    fn prepare_address(&self, ip: &FloatingIpSpec, state: &State) {
        let is_candidate = state.spec.as_ref().is_some_and(|spec| {
            spec.candidates(ip)
                .any(|node| node.id == self.shared.node.me)
        });
        if is_candidate
            && !ip.reach().is_routed()
            && let Some(interface) = self.config.interface(ip)
        {
            floating_ip_deps::prepare_address(ip, interface);
        }
    }
}

impl NodeHooks for NodeComponents {
    fn begin(&mut self, state: &Arc<State>) {
        self.hub.reset(Arc::clone(state));
    }

    fn publish(&mut self, change: &StateChange) {
        let revision = change.revision;
        let wall = change.state.wall;
        self.hub.publish(
            revision,
            wall,
            change.events.clone(),
            Arc::clone(&change.state),
        );
        self.incidents.send_change(change);
        super::traffic::acme::report(&change.events);
        change.events.iter().for_each(|event| self.log_drill(event));
    }

    fn configure(&mut self, spec: &ClusterSpec) {
        self.shared.node.peers.update(spec);
        if let Some(transit) = &self.shared.transit {
            transit.configure(spec, &self.shared.node.raft.state());
        }
        if let Some(host) = &self.shared.relay {
            host.configure(spec);
            self.shared.probes.configure(
                &spec.health,
                spec.upstreams.iter().map(UpstreamTarget::of).collect(),
            );
        }

        self.announced.configure(spec);
        self.providers.follow(spec, &self.shared.node);
        self.media.configure(spec);
        self.media.choose_targets(&self.shared.node.raft.state());
    }

    fn follow(&mut self, before: &State, state: &State, arrivals: &Arrivals) {
        if let Some(proxy) = &self.shared.proxy {
            proxy.publish(state);
            self.shared
                .published
                .store(state.revision.0, Ordering::Release);
        }

        self.rejoining
            .follow(before, state, arrivals, self.shared.proxy.as_ref());
        if let Some(host) = &self.shared.relay {
            self.moved_calls
                .follow(state, arrivals, host, self.shared.node.me);
        }
        if before.moves != state.moves {
            self.media.moved(state);
        }

        if (before.format, &before.stranded) != (state.format, &state.stranded)
            && let (Some(transit), Some(spec)) = (&self.shared.transit, &state.spec)
        {
            transit.configure(spec, state);
        }
    }

    fn driver_deps(&mut self, ip: &FloatingIpSpec) -> Option<FloatingIpDeps> {
        let (Some(host), Some(guard)) = (&self.shared.relay, &self.shared.guard) else {
            return None;
        };
        if ip.reach().is_routed() {
            let interface = self.config.permanent_interface(ip);
            return Some(floating_ip_deps::routed_deps(
                ip,
                interface,
                host,
                guard,
                &self.shared,
            ));
        }

        self.prepare_address(ip, &self.shared.node.raft.state());
        Some(floating_ip_deps::leased_deps(
            ip,
            ip.address?,
            self.config.interface(ip),
            host,
            guard,
            &self.shared,
        ))
    }

    fn reset_earlier_clients(&mut self, ip: &FloatingIpSpec, token: Token) {
        let Some(address) = ip.address else { return };
        let earlier = inherited_connections(&ip.name, address, &self.shared);
        tokio::task::spawn_blocking(move || {
            if let Err(error) = tickle_clients(address, move || earlier(token), &|| true) {
                tracing::warn!(
                    ip = %address,
                    %error,
                    "sending tickle ACKs failed; they need CAP_NET_RAW"
                );
            }
        });
    }

    fn abort_connections(&mut self, mut stale: StaleConnections) {
        let state = self.shared.node.raft.state();
        let me = state
            .spec
            .as_ref()
            .and_then(|it| it.node(self.shared.node.me));
        let peer = me.map(|me| me.peer);

        tokio::task::spawn_blocking(move || {
            // With transit, those connections end at the peer port, which passes the reset on.
            let local =
                |peer: SocketAddr| Some(SocketAddr::new(local_address(peer.ip())?, peer.port()));
            stale.servers.extend(peer.and_then(local));

            match abort_connections(&stale.servers, &stale.clients) {
                Ok(0) => {}
                Ok(count) => tracing::info!(
                    count,
                    "connections of a lost owner to local upstreams aborted"
                ),
                Err(error) => {
                    tracing::warn!(%error, "aborting the connections of a lost owner failed");
                }
            }
        });
    }
}
