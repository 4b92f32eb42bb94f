//! The running node's side of the control socket: admits a reload, lists the tasks, and adopts the
//! tunnels of earlier processes.
//!
//! The successor *adopts* a tunnel by counting it as its own, and tells the former process when to
//! close it.

use super::container;
use super::protocol::{ControlStream, Place, Request, Response, socket_path};
use crate::tasks::address::relay::{HostRelay, closed_addresses};
use crate::tasks::shared::NodeShared;
use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::sync::{Mutex, mpsc};
use twinsite_cluster_tasks::{admit_reload, timing};
use twinsite_consensus::TokioRuntime;
use twinsite_model::{State, UpstreamName};
use twinsite_proxy::{AdoptedTunnel, TunnelPlace};

/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A reload that the node has admitted. Its connections are bound to the relay.
pub(in crate::tasks) struct ReloadOrder {
    /// The executable of the successor.
    pub(super) program: PathBuf,
    /// The command that waits for the result.
    pub(super) caller: ControlStream,
    /// The agreed state before the addresses were released.
    pub(super) state: Arc<State>,
}

/// Listens on the control socket, which tells an earlier process that this one is ready. Returns
/// the admitted reloads.
pub(in crate::tasks) fn serve(
    data: &Path,
    shared: Arc<NodeShared>,
) -> io::Result<mpsc::Receiver<ReloadOrder>> {
    let path = socket_path(data);
    drop(std::fs::remove_file(&path)); // left by an earlier incarnation, if there was one
    let listener = UnixListener::bind(&path)?;
    std::fs::set_permissions(&path, Permissions::from_mode(0o600))?;

    let (orders, admitted) = mpsc::channel(1);
    let orders = Arc::new(Mutex::new(Some(orders)));
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(respond(
                    ControlStream::new(stream),
                    Arc::clone(&shared),
                    Arc::clone(&orders),
                ))),
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
    });
    Ok(admitted)
}

/// Serves one connection to the control socket. The tunnels that it reports count until it ends.
///
/// A process reloads only once, so an admitted reload takes the sender out of `orders`. Its order
/// makes the node stop, and start a successor.
async fn respond(
    mut stream: ControlStream,
    shared: Arc<NodeShared>,
    orders: Arc<Mutex<Option<mpsc::Sender<ReloadOrder>>>>,
) {
    let pid = stream.peer_pid().unwrap_or_default();
    let mut adopted = BTreeMap::new();

    while let Ok(request) = stream.receive().await {
        let response = match request {
            Request::Reload { program } => {
                let mut orders = orders.lock().await;
                match orders.take() {
                    None => Response::Failed("a reload is running".to_owned()),
                    Some(sender) => match admit(&shared).await {
                        Ok(state) => {
                            // The stream goes with the order, and gets its response once a
                            // successor has started or failed. The channel has room for this only
                            // order, so sending fails only if the node no longer awaits one.
                            return drop(sender.try_send(ReloadOrder {
                                program,
                                caller: stream,
                                state,
                            }));
                        }
                        Err(why) => {
                            // A refused reload has changed nothing, so a later one may try again.
                            *orders = Some(sender);
                            Response::Failed(why)
                        }
                    },
                }
            }
            Request::Tasks => Response::Tasks(shared.node.supervisor.tasks()),
            // An earlier process of this node reports the connections that it still serves.
            Request::Carrying {
                connections,
                tunnels,
                silences,
            } => {
                // Only a node with a proxy has a relay, and can adopt connections.
                let Some(host) = &shared.relay else { return };
                // The node counts these among the connections that a reboot would close.
                host.predecessors.lock().insert(pid, connections);

                review(&shared, host, &mut adopted, tunnels, silences)
            }
        };

        if stream.send(&response).await.is_err() {
            break;
        }
    }

    if let Some(host) = &shared.relay {
        host.predecessors.lock().remove(&pid);
    }
}

/// Adopts the report of an earlier process, and returns what that process must close.
fn review(
    shared: &NodeShared,
    host: &HostRelay,
    adopted: &mut BTreeMap<TunnelPlace, Vec<AdoptedTunnel>>,
    tunnels: Vec<(Place, u32)>,
    silences: Vec<(UpstreamName, Duration)>,
) -> Response {
    // A starting node has an outdated state, in which an upstream may be missing.
    let node = &shared.node;
    let is_current = node.quorum.is_known::<TokioRuntime>(&timing(&node.raft));
    if !is_current {
        // The orders for writers hold without a quorum too.
        let places = tunnels
            .into_iter()
            .map(|(place, _)| TunnelPlace::from(place));
        let deposed = places.filter(|(upstream, _)| host.proxy.is_deposed(upstream));
        return Response::Close(deposed.map(Place::from).collect());
    }

    let close = adopt(host, adopted, tunnels);
    let in_use = silences.iter().map(|(upstream, _)| upstream);
    let standbys = in_use.filter(|it| host.proxy.is_standby(it));
    let standbys = standbys.cloned().collect();

    let mut lost = Vec::new();
    for (upstream, silence) in silences {
        let is_lost = host.proxy.adopt_activity(&upstream, silence);
        if is_lost {
            lost.push(upstream);
        }
    }

    Response::Review {
        close,
        lost,
        closed: closed_addresses(&node.raft.state(), node.me),
        standbys,
    }
}

/// Makes `adopted` equal to the reported tunnels. Returns the places whose tunnels must close.
fn adopt(
    host: &HostRelay,
    adopted: &mut BTreeMap<TunnelPlace, Vec<AdoptedTunnel>>,
    reported: Vec<(Place, u32)>,
) -> Vec<Place> {
    let mut known = std::mem::take(adopted);
    let mut closing = Vec::new();
    for (place, count) in reported {
        let place = TunnelPlace::from(place);
        let mut tunnels = known.remove(&place).unwrap_or_default();
        tunnels.truncate(count as usize);
        while tunnels.len() < count as usize
            && let Some(tunnel) = host.proxy.adopt_tunnel(&place)
        {
            tunnels.push(tunnel);
        }

        // No tunnel is adopted if the upstream has left the specification.
        if tunnels.first().is_none_or(AdoptedTunnel::must_close) || host.proxy.is_deposed(&place.0)
        {
            closing.push(place.clone().into());
        }
        adopted.insert(place, tunnels);
    }
    closing
}

/// Checks that this host can reload without harm, and hands the connections to the relay.
async fn admit(shared: &NodeShared) -> Result<Arc<State>, String> {
    if container::ends_with_this_process() {
        return Err(
            "the node runs in a container without a service manager, which would end with the \
             former process; switch over, and replace the container"
                .to_owned(),
        );
    }
    let traffic = shared.relay.as_ref().map(HostRelay::traffic);
    admit_reload(&shared.node, traffic.as_ref())
        .await
        .map_err(|refusal| refusal.to_string())
}
