//! The caller's side of a transit connection.

use super::protocol::{FIRST_BYTE, Reply, Request};
use super::{Link, Route, Settings};
use crate::connector::{ConnectError, Purpose};
use crate::half_open::connect_for_request;
use crate::shortage::{LocalShortage, disambiguate, transit_is_unavailable};
use crate::source::Source;
use futures_util::FutureExt;
use futures_util::future::select_ok;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use twinsite_model::NodeId;

/// Time for which a node that refuses links may be restarting. Its targets are not blamed meanwhile.
pub(super) const RESTART_TIME: Duration = Duration::from_secs(4);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Time after which the next node of a site is tried in parallel.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of spare links of one client to one node.
const SPARES_MAX: usize = 8;
/// It is shorter than the node's wait for a request, and than the memory of a NAT.
const SPARE_AGE_MAX: Duration = Duration::from_secs(20);

/// Keeps a burst within the node's limit of handshakes for one source.
static HANDSHAKES: Semaphore = Semaphore::const_new(200);

/// A caller's behaviour while the node restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Patience {
    /// A request waits, because its room is at that target.
    Waits,
    /// A probe gives up. Its failure does not count against the target.
    GivesUp,
}

/// Opens transit connections. A link belongs to the runtime that has opened it, so each runtime needs
/// its own client.
#[derive(Clone)]
pub(crate) struct TransitClient {
    patience: Patience,
    spares_max: usize,
    nodes: Arc<Mutex<BTreeMap<NodeId, NodeLinks>>>,
}

/// A client's spare links to one node, and the result of its last attempt.
#[derive(Default)]
struct NodeLinks {
    /// Links without a request yet, the oldest first. With one, a connection takes one round trip, as a
    /// direct one does.
    spares: VecDeque<(Instant, Link)>,
    opening_spares: usize,
    /// Whether the last attempt has failed. Other nodes then come first.
    is_doubted: bool,
}

/// Opens one transit connection, without spare links and without a wait for a restart.
pub async fn connect(route: &Route, timeout: Duration) -> Result<Link, ConnectError> {
    let client = TransitClient {
        spares_max: 0,
        ..TransitClient::new(Patience::GivesUp)
    };
    client.connect(route, Purpose::Tunnel, timeout).await
}

impl TransitClient {
    pub(crate) fn new(patience: Patience) -> Self {
        Self {
            patience,
            spares_max: SPARES_MAX,
            nodes: Arc::default(),
        }
    }

    /// `timeout` applies to each round trip, so that transit reaches as far as a direct connection.
    pub(crate) async fn connect(
        &self,
        route: &Route,
        purpose: Purpose,
        timeout: Duration,
    ) -> Result<Link, ConnectError> {
        if route.transit.nodes.is_empty() {
            let why = "its host has no node any more, and it must not get clear text";
            return Err(io::Error::new(ErrorKind::PermissionDenied, why).into());
        }

        let request = Request {
            purpose,
            address: route.address.clone(),
        };

        let began = Instant::now();
        loop {
            let attempt = self.attempt(route, &request, timeout).await;
            let shortage = attempt.as_ref().err().and_then(ConnectError::shortage);
            let may_wait = self.patience == Patience::Waits && began.elapsed() < RESTART_TIME;
            if shortage != Some(LocalShortage::Transit) || !may_wait {
                let mut link = attempt?;
                link.is_same_host = route.transit.is_same_host;
                link.leads_to_target = true;
                return Ok(link);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn attempt(
        &self,
        route: &Route,
        request: &Request,
        timeout: Duration,
    ) -> Result<Link, ConnectError> {
        loop {
            let spare = self.take_spare(&route.transit.nodes);
            let is_spare = spare.is_some();
            let (node, mut link) = match spare {
                Some(spare) => spare,
                None => self.open_any(route, timeout).await?,
            };
            self.add_spare(&route.settings, node, timeout);

            match tokio::time::timeout(timeout, exchange(&mut link, request)).await {
                Ok(Ok(reply)) => return reply.result(&request.address, timeout).map(|()| link),
                // The node has restarted since this link was opened.
                Ok(Err(_)) if is_spare => {}
                Ok(Err(error)) => {
                    return Err(self.record_down(&route.settings, node, error.into()));
                }
                Err(_) => {
                    self.with_node(node, |links| links.is_doubted = true);
                    return Err(ConnectError::Late(timeout));
                }
            }
        }
    }

    fn with_node<T>(&self, node: NodeId, work: impl FnOnce(&mut NodeLinks) -> T) -> T {
        work(self.nodes.lock().entry(node).or_default())
    }

    fn take_spare(&self, nodes: &[NodeId]) -> Option<(NodeId, Link)> {
        let take = |links: &mut NodeLinks| {
            let is_usable = |opened_at: &Instant| opened_at.elapsed() < SPARE_AGE_MAX;
            links
                .spares
                .retain(|(at, _)| !links.is_doubted && is_usable(at));
            links.spares.pop_front()
        };
        let mut nodes = nodes.iter().copied();
        nodes.find_map(|node| Some((node, self.with_node(node, take)?.1)))
    }

    /// Opens a link in the background. Each connection adds one, so their number follows the bursts.
    fn add_spare(&self, settings: &Arc<Settings>, node: NodeId, timeout: Duration) {
        let has_room = self.with_node(node, |links| {
            let has_room = links.spares.len() + links.opening_spares < self.spares_max;
            links.opening_spares += usize::from(has_room);
            has_room
        });
        if !has_room {
            return;
        }

        let (client, settings) = (self.clone(), Arc::clone(settings));
        tokio::spawn(async move {
            let opened = client.open(&settings, node, timeout).await;
            client.with_node(node, |links| {
                links.opening_spares -= 1;
                links
                    .spares
                    .extend(opened.map(|link| (Instant::now(), link)));
            });
        });
    }

    /// Races the nodes with staggered starts, so that a lost one delays no connection by a timeout.
    async fn open_any(
        &self,
        route: &Route,
        timeout: Duration,
    ) -> Result<(NodeId, Link), ConnectError> {
        let mut nodes = route.transit.nodes.clone();
        nodes.sort_by_cached_key(|node| self.with_node(*node, |links| links.is_doubted));

        let attempts = nodes.into_iter().zip(0..).map(|(node, position)| {
            let attempt = async move {
                if position > 0 {
                    sleep(ATTEMPT_DELAY * position).await;
                }
                Ok((node, self.open(&route.settings, node, timeout).await?))
            };
            attempt.boxed()
        });
        select_ok(attempts).await.map(|(opened, _)| opened)
    }

    async fn open(
        &self,
        settings: &Settings,
        node: NodeId,
        limit: Duration,
    ) -> Result<Link, ConnectError> {
        let peer = settings.plan.peers.get(&node);
        let peer = peer.ok_or_else(|| io::Error::from(ErrorKind::NotFound))?;
        let peer = settings.dial.resolve(*peer);
        let _turn = timeout(limit, HANDSHAKES.acquire())
            .await
            .map_err(|_| transit_is_unavailable())?;

        let connecting = timeout(limit, connect_for_request(peer, Source::Admitted));
        let mut stream = match connecting.await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
                return Err(self.record_down(settings, node, error.into()));
            }
            Ok(Err(error)) => return Err(self.record_doubt(node, disambiguate(error, peer).into())),
            Err(_) => return Err(self.record_doubt(node, ConnectError::Late(limit))),
        };

        let handshake = async {
            stream.set_nodelay(true)?;
            stream.write_all(&[FIRST_BYTE]).await?;
            settings.securer.secure(node, stream).await
        };
        let link = match timeout(limit, handshake).await {
            Ok(Ok(link)) => link,
            Ok(Err(error)) => return Err(self.record_down(settings, node, error.into())),
            Err(_) => {
                return Err(self.record_down(
                    settings,
                    node,
                    ConnectError::HandshakeTimeout(limit),
                ));
            }
        };

        self.with_node(node, |links| links.is_doubted = false);
        settings.down_since.lock().remove(&node);
        Ok(link)
    }

    /// Records a failure that the target's host may share, and returns it.
    fn record_doubt(&self, node: NodeId, error: ConnectError) -> ConnectError {
        self.with_node(node, |links| links.is_doubted = true);
        error
    }

    /// Records a failure of the node alone. Returns it only after the time for a restart.
    fn record_down(&self, settings: &Settings, node: NodeId, error: ConnectError) -> ConnectError {
        self.with_node(node, |links| links.is_doubted = true);
        let mut times = settings.down_since.lock();
        let down_since = times.entry(node).or_insert_with(Instant::now);

        if down_since.elapsed() < RESTART_TIME {
            transit_is_unavailable()
        } else {
            error
        }
    }
}

impl fmt::Debug for TransitClient {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.patience.fmt(formatter)
    }
}

/// The target has received no data before the reply, so a failed exchange may be repeated.
async fn exchange(link: &mut Link, request: &Request) -> io::Result<Reply> {
    link.write_all(&request.encode()).await?;
    link.flush().await?;
    link.read_u8().await.map(Reply::decode)
}
