//! This process's relay of kept connections. It has its own thread, which outlives the node after a
//! reload.
//!
//! Each relay is both a keeper and a forwarder.

mod calls;
mod clients;
mod dialer;
mod kernel;

use super::floating_ip_deps::may_hold;
use super::listening::local_ports;
use crate::peer::relay_stream;
use crate::tasks::servers::incoming::AdmittedConnection;
use crate::tasks::shared::NodeShared;
use arc_swap::ArcSwap;
use dialer::{PeerDialer, prefer_latency};
use kernel::{HostKernel, ProxySockets};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::{
    ClientTraffic, Connections, NodeRuntime, Relay, RelayKernel, Supervisor, can_keep,
    record_task_progress,
};
use twinsite_consensus::TokioRuntime;
use twinsite_controller::FaultKind;
use twinsite_floating_ip::{HandshakeHold, IceCheckReader, boot_now};
use twinsite_membership::{CheckedStream, credential};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::spec::Reach;
use twinsite_model::{ClusterSpec, FloatingIpName, NodeId, Reason, State};
use twinsite_node_config::config::HostConfig;
use twinsite_node_config::live_credentials::LiveCredentials;
use twinsite_proxy::Proxy;

/// Interval at which the time limit of kept connections is checked.
const LIMIT_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which idle connections stay open after their address has left. Active clients reconnect
/// by then.
const IDLE_GRACE: Duration = Duration::from_secs(3);
/// Interval at which a node without media forwarding checks whether that has changed.
const FORWARDING_POLL_INTERVAL: Duration = Duration::from_secs(1);
const ICE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time for the last packets of closed connections.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for new links after a renewal. The caller waits 1.5 s for the whole installation.
const RENEWAL_TIMEOUT: Duration = Duration::from_millis(800);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The longest time for which new clients wait for the listeners of a successor.
const HOLD_MAX: Duration = Duration::from_secs(15);
/// Time without a new connection after which the clients of a name count as gone.
const STALE_CLIENT_PAUSE: Duration = Duration::from_secs(10);

/// Clones share the relay.
#[derive(Clone)]
pub(crate) struct HostRelay {
    pub(crate) relay: Relay,
    pub(crate) proxy: Proxy,
    /// Time for which connections are kept: `keep_connections` of `node.toml`. Zero keeps none.
    pub(crate) limit: Duration,
    /// Why this host cannot relay, with the remedy.
    pub(crate) obstacle: Option<Arc<str>>,
    /// The connections of earlier processes of this node, by their PID.
    pub(crate) predecessors: Arc<Mutex<BTreeMap<u32, u32>>>,
    pub(crate) credentials: LiveCredentials,
    /// Cancelled when routed addresses must stop accepting new connections.
    pub(crate) closing: CancellationToken,
    connections: Connections,
    /// Set while new clients of routed addresses wait for a successor.
    hold: Arc<Mutex<Option<HandshakeHold>>>,
    me: NodeId,
    spec: Arc<ArcSwap<ClusterSpec>>,
    runtime: Handle,
}

/// Returns the addresses whose connections this host should be able to keep.
pub fn relayed_addresses(loaded: &HostConfig) -> impl Iterator<Item = IpAddr> {
    let is_enabled = !loaded.node.keep_connections.0.is_zero();
    let ips = loaded.spec.service_ips();
    ips.filter(move |ip| is_enabled && can_keep(ip) && may_hold(loaded, ip))
        .filter_map(|ip| ip.address)
}

/// Returns the addresses that `switchover --close` has moved to another node, and the closed
/// entrances that keep no connections.
pub(in crate::tasks) fn closed_addresses(state: &State, me: NodeId) -> Vec<FloatingIpName> {
    let closed = state.floating_ips.iter().filter(|(ip, entry)| {
        let owner = entry
            .owner
            .as_ref()
            .filter(|owner| owner.node != me && entry.operation.is_none());
        let last_move = owner.and_then(|owner| state.move_to(ip, owner));
        let is_closed_by_move = last_move.is_some_and(|made| made.reason == Reason::OperatorClose);
        let is_closed_entrance = state.closure(ip).is_some() && !state.is_entrance_draining(ip);
        is_closed_by_move || is_closed_entrance
    });
    closed.map(|(ip, _)| ip.clone()).collect()
}

impl HostRelay {
    /// Starts the relay's tasks on `runtime`. The relay carries the packets of connections that
    /// stay at this host after their address has moved.
    ///
    /// The node exits if a `permanent` task ends, and continues without an `optional` one.
    pub(crate) fn start(
        loaded: &HostConfig,
        proxy: Proxy,
        connections: Connections,
        credentials: LiveCredentials,
        supervisor: &Supervisor,
        runtime: &Handle,
    ) -> Self {
        let kernel = Arc::new(HostKernel::new(runtime.clone()));

        // A trial for each address family shows now, and not during a move, whether the kernel can
        // relay.
        let of_each_family =
            [IpAddr::is_ipv4, IpAddr::is_ipv6].map(|is| relayed_addresses(loaded).find(is));
        let tried = of_each_family
            .into_iter()
            .flatten()
            .try_for_each(|address| kernel.prepare(address));
        kernel.release();

        let obstacle = tried.err().map(|error| Arc::from(error.to_string()));
        if let Some(why) = &obstacle {
            tracing::warn!(%why, "planned moves will close this host's connections");
        }

        // A failed trial does not stop the node, which can still serve. The relay starts all the
        // same, but stays idle: with an `obstacle`, `traffic` and `accept` give it no connections.
        let sockets = Arc::new(ProxySockets {
            proxy: proxy.clone(),
            kernel: Arc::clone(&kernel),
        });
        let relay = Relay::new(
            loaded.me.id,
            Arc::clone(&kernel) as Arc<dyn RelayKernel>,
            sockets,
        );

        // The specification loaded at the start applies until `Self::configure` replaces it.
        let spec = Arc::new(ArcSwap::from_pointee(loaded.spec.clone()));
        let dialer = PeerDialer {
            spec: Arc::clone(&spec),
            credentials: credentials.clone(),
            dial: loaded.node.dial.clone(),
        };
        relay.configure(&loaded.spec);

        // A link keeps the certificate of its handshake, so a new certificate needs new links.
        let renewing = relay.clone();
        let mut renewals = credentials.subscribe();
        runtime.spawn(
            supervisor.optional("the relay's renewal of links", async move {
                while renewals.changed().await.is_ok() {
                    renewing.renew_links(boot_now());
                    record_task_progress();
                }
            }),
        );

        // This task opens the links, and aborts the connections whose packets do not arrive.
        // Without it their clients would hang, so the node exits instead. The exit closes the
        // links, and the address's owner then resets those clients.
        runtime.spawn(supervisor.permanent(
            "the relay's timers",
            relay.clone().run::<TokioRuntime>(Arc::new(dialer)),
        ));

        // The reader ends if the relay's network device is gone. That harms only kept connections,
        // which their keepers' timers then abort. So the node goes on serving its other clients.
        runtime.spawn(supervisor.optional(
            "the relay's reader of packets",
            kernel.read_packets(relay.clone()),
        ));

        let limit = loaded.node.keep_connections.0;
        Self {
            relay,
            proxy,
            limit,
            obstacle,
            predecessors: Arc::default(),
            credentials,
            closing: CancellationToken::new(),
            connections,
            hold: Arc::default(),
            me: loaded.me.id,
            spec,
            runtime: runtime.clone(),
        }
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.obstacle.is_none() && !self.limit.is_zero()
    }

    /// Returns the connections and the relay, as the reconciler and the shutdown use them.
    pub(crate) fn traffic(&self) -> ClientTraffic {
        let relay = match &self.obstacle {
            Some(obstacle) => Err(Arc::clone(obstacle)),
            None if self.limit.is_zero() => Err("keep_connections is 0".into()),
            None => Ok(self.relay.clone()),
        };
        ClientTraffic {
            connections: Arc::new(self.clone()),
            relay,
        }
    }

    pub(crate) fn configure(&self, spec: &ClusterSpec) {
        self.spec.store(Arc::new(spec.clone()));
        self.relay.configure(spec);
    }

    /// Returns the number of connections that a reboot of this host would close, apart from those
    /// that it serves as an owner.
    pub(crate) fn carried(&self, state: &State) -> u32 {
        let is_elsewhere =
            |ip: &&FloatingIpSpec| state.owner(&ip.name).is_some_and(|it| it.node != self.me);
        let names = state.spec.iter().flat_map(|spec| spec.names());
        let at_names = names
            .filter(is_elsewhere)
            .map(|ip| self.stale_clients(&ip.name));

        let relayed = u32::try_from(self.relay.carried()).unwrap_or(u32::MAX);
        let own = at_names.fold(relayed, u32::saturating_add);
        self.predecessors
            .lock()
            .values()
            .fold(own, |sum, count| sum.saturating_add(*count))
    }

    /// Counts the clients of a name that still come to this host. One with short requests counts
    /// between them too.
    fn stale_clients(&self, name: &FloatingIpName) -> u32 {
        let load = self.proxy.in_flight(name);
        let ages = self.proxy.last_clients(name).any;
        let has_recent_client = ages.values().any(|age| *age < STALE_CLIENT_PAUSE);
        load.tunnels
            .saturating_add(load.requests)
            .max(has_recent_client.into())
    }

    /// Forwards for the keeper at the other end of a connection, until it is excluded.
    pub(crate) fn accept(&self, mut stream: TlsStream<AdmittedConnection>, keeper: NodeId) {
        if !self.is_enabled() {
            return;
        }

        let (connection, session) = stream.get_ref();
        let began = connection.accepted_at;
        let Some(peer) = credential(session.peer_certificates().unwrap_or_default()) else {
            return;
        };

        let relay = self.relay.clone();
        let check = self.credentials.membership().clone();
        self.runtime.spawn(async move {
            let (connection, _) = stream.get_mut();
            let registered = connection.register_here().and_then(prefer_latency);
            if registered.is_ok()
                && let Ok(stream) = CheckedStream::new(stream, peer, &check)
            {
                relay
                    .serve::<TokioRuntime>(relay_stream::channel(stream), keeper, Some(began))
                    .await;
            }
        });
    }

    /// Waits briefly until no link of this host has the former certificate, because a withdrawal
    /// may follow a renewal.
    pub(crate) async fn wait_for_renewed_links(&self) {
        // The links of former processes are unknown here, so these get the whole time.
        let has_predecessors = !self.predecessors.lock().is_empty();
        self.relay.renew_links(boot_now());
        let renewed = async {
            while has_predecessors || self.relay.has_outdated_links() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _late = tokio::time::timeout(RENEWAL_TIMEOUT, renewed).await;
    }

    /// Makes new clients of the routed addresses wait, until [`Self::end_hold`] has found a
    /// successor's listeners.
    fn hold_handshakes(&self) {
        let spec = self.spec.load();
        let routed = spec.service_ips().filter(|ip| match ip.reach() {
            Reach::Name => true,
            Reach::Routed | Reach::Fixed => can_keep(ip),
            Reach::Leased => false,
        });
        let own = routed.filter(|ip| spec.candidates(ip).any(|node| node.id == self.me));
        let ports: Vec<_> = own.flat_map(|ip| local_ports(&spec, ip, self.me)).collect();

        if !ports.is_empty() {
            let warn = |error: &std::io::Error| {
                tracing::warn!(
                    %error,
                    "new clients are refused until the reload ends"
                );
            };
            *self.hold.lock() = HandshakeHold::begin(ports).inspect_err(warn).ok();
        }
    }

    /// Lets new clients in as soon as the successor listens. This process's listeners must have
    /// closed.
    pub(in crate::tasks) async fn end_hold(&self) {
        let Some(hold) = self.hold.lock().take() else {
            return;
        };
        let listens = async {
            while !hold.is_over() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _late = tokio::time::timeout(HOLD_MAX, listens).await;
    }

    /// Reports the relay's fault, and closes the kept connections that must end: by an operator's
    /// order, or at the time limit while their address is elsewhere. Never returns.
    pub(in crate::tasks) async fn review(self, shared: Arc<NodeShared>) {
        loop {
            TokioRuntime::next_round(LIMIT_INTERVAL).await;
            self.proxy.close_kept_idle(IDLE_GRACE);
            let state = shared.node.raft.state();
            let is_here = |ip: &_| {
                state
                    .owner(ip)
                    .is_some_and(|owner| owner.node == shared.node.me)
            };

            let closed = closed_addresses(&state, self.me);
            let is_closed = |ip: &_| closed.contains(ip);
            self.proxy
                .close_kept(|ip, age| {
                    let has_expired = age > self.limit && !ip.is_some_and(is_here);
                    has_expired || ip.is_some_and(is_closed)
                })
                .await;

            shared
                .node
                .faults
                .set(FaultKind::Relay, self.relay.fault().map(str::to_owned));
            record_task_progress();
        }
    }

    /// Records the connectivity checks of forwarded calls. It ends with the node, because a host
    /// has only one reader.
    pub(in crate::tasks) async fn read_ice_checks(self) {
        let forwards = |spec: &ClusterSpec| {
            spec.media.forward && spec.floating_ips.with_spares().iter().any(can_keep)
        };
        while !(self.is_enabled() && forwards(&self.spec.load())) {
            TokioRuntime::next_round(FORWARDING_POLL_INTERVAL).await;
        }

        let reader = match IceCheckReader::open() {
            Ok(reader) => reader,
            Err(error) => {
                return tracing::warn!(
                    %error,
                    "planned moves will interrupt forwarded calls; load the module \
                     nfnetlink_log, and reload the node"
                );
            }
        };

        loop {
            for check in reader.read() {
                self.relay.record_ice_check(check, boot_now());
            }
            record_task_progress();
            tokio::time::sleep(ICE_POLL_INTERVAL).await;
        }
    }

    /// Closes all kept connections, and waits until their clients have been told.
    pub(crate) async fn close_all(&self) {
        if self.proxy.kept(false).connections + self.proxy.kept(true).connections == 0 {
            return;
        }
        self.proxy.close_kept(|_, _| true).await;
        let flushed = async {
            while self.relay.carried() > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _late = tokio::time::timeout(FLUSH_TIMEOUT, flushed).await;
    }
}
