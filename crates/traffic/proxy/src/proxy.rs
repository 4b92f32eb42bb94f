//! The proxy of a node: its cores, its table, its connections.

mod faults;
mod floating;
mod kept;
mod own_addresses;
mod publication;
mod sessions;
mod shutdown;
mod statistics;

pub use kept::{AdoptedTunnel, TunnelPlace};

use crate::accept::admission::Admission;
use crate::accept::connection_tracker::{ConnectionChanges, ConnectionTracker};
use crate::accept::group::Group;
use crate::accept::last_clients::{ClientAges, LastClients, OwnNetworks};
use crate::accept::tls::{CertificatesState, Tls};
use crate::balance::live_rooms::{LiveRooms, RoomTunnels};
use crate::balance::rooms::RoomDirectory;
use crate::balance::sticky::SidTable;
use crate::error::ProxyError;
use crate::observe::access_log::AccessLog;
use crate::observe::outcomes::OutcomeMonitor;
use crate::options::ProxyOptions;
use crate::route::basic_auth::PasswordChecker;
use crate::route::table::{RoutingTable, TableStats, UpstreamLoad};
use crate::runtime::cores::Cores;
use crate::runtime::descriptors::Descriptors;
use crate::runtime::worker::{self, WorkerConfig};
use arc_swap::ArcSwap;
use floating::AddressGroups;
use kept::KeptGroup;
use own_addresses::OwnAddresses;
use parking_lot::{Mutex, MutexGuard};
use publication::ReviewQueue;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{broadcast, mpsc};
use tokio_util::sync::CancellationToken;
use twinsite_model::{FloatingIpName, RoomKey, Token, UpstreamName};

/// Number of failure reports that are buffered for a slow subscriber.
const FAILURES_KEPT: usize = 256;

/// The proxy. Clones share it.
#[derive(Clone)]
pub struct Proxy {
    inner: Arc<Inner>,
}

struct Inner {
    table: Arc<ArcSwap<RoutingTable>>,
    /// The upstreams to check next for being gone or hung.
    reviews: Mutex<ReviewQueue>,
    /// The servers that have left the routes with `primary_only`, and may still have sessions.
    removed_primaries: Mutex<Vec<Arc<UpstreamLoad>>>,
    cores: Cores,
    own: Arc<Group>,
    floating: Mutex<FloatingGroups>,
    /// Limits the connections, by the specification and by the process's file descriptors.
    admission: Arc<Admission>,
    /// Reports the upstreams at which requests fail, so that the node probes them early.
    failures: broadcast::Sender<UpstreamName>,
    /// The request results of all cores, for the alarm about failing clients.
    outcomes: Arc<OutcomeMonitor>,
    live: Arc<LiveRooms>,
    sids: Arc<SidTable>,
    passwords: Arc<PasswordChecker>,
    tls: Arc<Tls>,
    stats: TableStats,
    /// The connections opened and closed at floating IPs, of which the next owner must learn.
    connections: Arc<ConnectionTracker>,
    clients: LastClients,
    own_addresses: Mutex<OwnAddresses>,
    stop: CancellationToken,
}

/// Connection state of the floating IPs.
#[derive(Default)]
struct FloatingGroups {
    /// Connections by their address; the groups of an earlier token are replaced.
    groups: BTreeMap<FloatingIpName, AddressGroups>,
    /// The connections that have outlived their token.
    kept: Vec<KeptGroup>,
    /// The draining addresses. Includes addresses without connections.
    drains: BTreeSet<FloatingIpName>,
}

impl Proxy {
    /// Starts the threads and listeners. No request is routed until a state is published.
    ///
    /// It listens only at the node's own addresses. Connections to floating IPs arrive through
    /// [`Self::accept_floating`]. `rooms` tells which upstream hosts each meeting.
    pub fn start(
        mut options: ProxyOptions,
        rooms: Arc<dyn RoomDirectory>,
    ) -> Result<Self, ProxyError> {
        let core_count = options.cores.max(1);

        // Each core gets its own listener at each address.
        let channels = (0..core_count).map(|_| mpsc::unbounded_channel());
        let (senders, new_listeners): (_, Vec<_>) = channels.unzip();
        let mut own_addresses = OwnAddresses::new(senders);
        own_addresses.open_all(&options.own, &options.own_tls)?;

        let tls = Arc::new(Tls::start(options.key_directory.clone())?);
        let start_log = |path: &PathBuf| {
            AccessLog::start(path).map_err(|source| ProxyError::AccessLog {
                path: path.clone(),
                source,
            })
        };
        let access_log = options.access_log.as_ref().map(start_log).transpose()?;

        // The node's private files must never be served. A requested file is compared by its real
        // path, so the symbolic links in these paths must be resolved too.
        options.private_paths = crate::respond::files::real_paths(&options.private_paths);

        let options = Arc::new(options);
        let passwords = Arc::default();
        let table = Arc::new(ArcSwap::from_pointee(RoutingTable::empty()));
        let (failures, _) = broadcast::channel(FAILURES_KEPT);

        // The group of the node's own addresses needs no lease.
        let own = Group::new(None);
        let live = Arc::new(LiveRooms::default());
        let sids = Arc::<SidTable>::default();
        let outcomes = Arc::<OutcomeMonitor>::default();
        let admission = Admission::new(Descriptors::now());
        let stop = CancellationToken::new();

        // Each core has a channel on which it receives the connections that other threads accept
        // for it.
        let (cores, receivers) = Cores::new(core_count);
        let channels = receivers.into_iter().zip(new_listeners);
        for (number, (assigned, listeners)) in channels.enumerate() {
            let config = WorkerConfig {
                options: Arc::clone(&options),
                rooms: Arc::clone(&rooms),
                table: Arc::clone(&table),
                failures: failures.clone(),
                monitor: Arc::clone(&outcomes),
                live: Arc::clone(&live),
                sids: Arc::clone(&sids),
                tls: Arc::clone(&tls),
                passwords: Arc::clone(&passwords),
                listeners,
                own: Arc::clone(&own),
                assigned,
                cores: cores.clone(),
                admission: Arc::clone(&admission),
                number,
                access_log: access_log.clone(),
                stop: stop.clone(),
            };

            std::thread::Builder::new()
                .name(format!("proxy-{number}"))
                .spawn(move || {
                    if let Err(error) = worker::run(config) {
                        tracing::error!(%error, "proxy worker thread failed");
                    }
                })?;
        }

        let inner = Inner {
            table,
            cores,
            own,
            floating: Mutex::default(),
            admission,
            failures,
            outcomes,
            live,
            sids,
            passwords,
            tls,
            reviews: Mutex::default(),
            removed_primaries: Mutex::default(),
            stats: TableStats {
                cores: core_count,
                ..TableStats::default()
            },
            connections: Arc::default(),
            clients: LastClients::default(),
            own_addresses: Mutex::new(own_addresses),
            stop,
        };

        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// The upstream to which this node carries a room's tunnels, or a Socket.IO session.
    pub fn upstream_in_use(&self, key: RoomKey) -> Option<UpstreamName> {
        self.inner
            .live
            .upstream_of(key)
            .or_else(|| self.inner.sids.get(key))
    }

    fn floating(&self) -> MutexGuard<'_, FloatingGroups> {
        self.inner.floating.lock()
    }

    /// Returns the room and upstream of every tunnel on this node.
    pub fn live_rooms(&self) -> Vec<(RoomKey, UpstreamName)> {
        self.inner.live.all()
    }

    /// Closes a room's tunnels to upstreams other than `to`, so that all its members meet there.
    pub fn room_moved(&self, room: RoomKey, to: &UpstreamName) {
        self.inner.live.moved(room, to);
    }

    /// Returns the current tunnels to an upstream by room, so that the caller can make their
    /// clients rejoin.
    pub fn rooms_at(&self, upstream: &UpstreamName) -> Vec<RoomTunnels> {
        self.inner.live.at(upstream)
    }

    /// Takes the connection changes at floating IPs since the last call.
    ///
    /// A closed connection stays listed as open if its client may not have been notified, because
    /// the next owner may have to notify it.
    pub fn changed_connections(&self) -> Vec<ConnectionChanges> {
        self.inner.connections.take()
    }

    /// Sets the addresses by which connections are classified for [`Self::last_clients`].
    pub fn set_networks(&self, networks: OwnNetworks) {
        self.inner.outcomes.set_nodes(networks.cluster.clone());
        self.inner.admission.set_nodes(networks.cluster.clone());
        self.inner.clients.set_networks(networks);
    }

    /// Whether the node has nearly reached its limit of connections or requests.
    pub fn is_nearly_full(&self) -> bool {
        self.inner.admission.is_nearly_full() || self.inner.admission.has_few_streams_left()
    }

    /// Returns the time since a client last connected to each port of a floating IP.
    pub fn last_clients(&self, ip: &FloatingIpName) -> ClientAges {
        self.inner.clients.ages(ip)
    }

    /// Returns the floating IPs that have received connections and are still held, with their
    /// tokens.
    pub fn served(&self) -> Vec<(FloatingIpName, Token)> {
        let floating = self.floating();
        let held = floating.groups.iter().filter_map(|(ip, groups)| {
            let lease = groups
                .keepable
                .lease
                .as_ref()
                .filter(|lease| lease.holds())?;
            Some((ip.clone(), lease.token()))
        });
        held.collect()
    }

    /// Returns this node's state of the certificates in the specification.
    pub fn certificates(&self) -> Arc<CertificatesState> {
        self.inner.tls.certificates()
    }

    /// Returns the chain that a client gets for each name of a valid certificate. Each item costs a
    /// verification.
    pub fn chains(&self) -> impl Iterator<Item = (String, crate::PresentedChain)> {
        self.inner.tls.chains()
    }

    /// Subscribes to the names of upstreams at which client requests fail.
    pub fn upstream_failures(&self) -> broadcast::Receiver<UpstreamName> {
        self.inner.failures.subscribe()
    }
}
