//! Probes hosts, addresses and instances from this host by opening and closing connections.

use super::shadow_cluster::ProbeSnapshot;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use twinsite_controller::UpstreamView;
use twinsite_health::{HealthStatuses, UpstreamProbes, UpstreamTarget};
use twinsite_model::dial::DialMap;
use twinsite_model::{ClusterSpec, FloatingIpName, NodeId};

/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(250);
/// Failed attempts before a target counts as down. A lost first packet is retransmitted only after
/// a second.
const ATTEMPTS: u32 = 2;

/// The probes of all hosts, addresses and instances.
pub(super) struct HostProbes {
    hosts: BTreeMap<NodeId, ProbeState>,
    addresses: BTreeMap<FloatingIpName, ProbeState>,
    opinions: watch::Receiver<HealthStatuses>,
    _upstreams: UpstreamProbes,
    _tasks: JoinSet<()>,
}

/// Whether a target responds; `None` until that is known.
type ProbeState = watch::Receiver<Option<bool>>;

/// The kind of response that counts as success.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ProbeCriterion {
    /// A refused connection counts too, because it shows that the host is up.
    Any,
    /// Only an accepted connection counts.
    Connection,
}

impl HostProbes {
    /// Starts probing the targets in the specification.
    pub(super) fn start(spec: &ClusterSpec) -> Self {
        let timeout =
            (spec.timing().lease / 4).clamp(Duration::from_millis(150), Duration::from_millis(750));
        let mut tasks = JoinSet::new();
        let mut listen = |address, answer| {
            let (known, listen) = watch::channel(None);
            tasks.spawn(probe(address, timeout, answer, known));
            listen
        };
        let hosts = spec
            .nodes
            .iter()
            .map(|node| (node.id, listen(node.peer, ProbeCriterion::Any)))
            .collect();

        let addresses = spec.service_ips().filter_map(|ip| {
            let port = ip.ports.first()?;
            Some((
                ip.name.clone(),
                listen(
                    SocketAddr::new(ip.address?, *port),
                    ProbeCriterion::Connection,
                ),
            ))
        });

        let addresses = addresses.collect();
        let upstreams = UpstreamProbes::start(DialMap::default(), u64::from(std::process::id()));
        upstreams.configure(
            &spec.health,
            spec.upstreams.iter().map(UpstreamTarget::of).collect(),
        );

        Self {
            hosts,
            addresses,
            opinions: upstreams.opinions(),
            _upstreams: upstreams,
            _tasks: tasks,
        }
    }

    /// Returns the current results, or `None` until every host and address has one.
    pub(super) fn snapshot(&mut self) -> Option<ProbeSnapshot> {
        let hosts: Option<BTreeMap<_, _>> = self
            .hosts
            .iter()
            .map(|(node, listen)| Some((*node, (*listen.borrow())?)))
            .collect();
        let addresses = self
            .addresses
            .iter()
            .map(|(ip, listen)| Some((ip.clone(), (*listen.borrow())?)));

        let opinions = self.opinions.borrow();
        let upstreams = opinions.iter().map(|(upstream, opinion)| UpstreamView {
            failed: twinsite_controller::report::FailedProbes::default(),
            upstream: upstream.clone(),
            healthy: opinion.healthy,
            detail: opinion.detail.clone(),
            age: opinion.probed_at.elapsed(),
        });

        Some(ProbeSnapshot {
            hosts: hosts?
                .into_iter()
                .filter(|(_, is_running)| *is_running)
                .map(|(node, _)| node)
                .collect::<BTreeSet<_>>(),
            upstreams: upstreams.collect(),
            addresses: addresses.collect::<Option<_>>()?,
        })
    }
}

async fn probe(
    address: SocketAddr,
    timeout: Duration,
    answer: ProbeCriterion,
    known: watch::Sender<Option<bool>>,
) {
    let mut unanswered = 0;
    while !known.is_closed() {
        let there = match tokio::time::timeout(timeout, TcpStream::connect(address)).await {
            Ok(Ok(_)) => true,
            Ok(Err(error)) => {
                answer == ProbeCriterion::Any && error.kind() == io::ErrorKind::ConnectionRefused
            }
            Err(_) => false,
        };
        unanswered = if there { 0 } else { unanswered + 1 };
        if there || unanswered >= ATTEMPTS {
            known.send_if_modified(|known| known.replace(there) != Some(there));
        }
        sleep(PAUSE).await;
    }
}
