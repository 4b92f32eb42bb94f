//! Moves the node's own listeners when its `peer`, `api`, `http` or `https` changes. Open
//! connections stay.

use super::SpecWatch;
use crate::tasks::shared::NodeShared;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::watch;
use twinsite_cluster_tasks::urgent_runtime;
use twinsite_connector::source::listening_address;
use twinsite_consensus::grpc::listen_with_small_segments;
use twinsite_controller::FaultKind;
use twinsite_model::spec::NodeSpec;

/// A listener that its server gives up for a newer one.
pub(in crate::tasks) type MovableListener = watch::Sender<Arc<TcpListener>>;

/// The listeners of the servers for peers and for the API.
pub(in crate::tasks) struct ServerListeners {
    pub(in crate::tasks) peer: MovableListener,
    pub(in crate::tasks) api: MovableListener,
}

/// Listens at the agreed addresses, or reports a fault and tries again. Never returns.
pub(in crate::tasks) async fn keep_current(listeners: ServerListeners, shared: Arc<NodeShared>) {
    let mut watch = SpecWatch::new(Arc::clone(&shared));
    loop {
        let (_, me) = watch.next().await;
        let mut problems = Vec::new();

        if has_moved(&listeners.peer, me.peer) {
            // Leases depend on this socket, so the urgent runtime must poll it.
            let runtime = urgent_runtime();
            let _entered = runtime.enter();
            let bound = listen_with_small_segments(listening_address(me.peer));
            problems.extend(replace(&listeners.peer, me.peer, bound));
        }
        if has_moved(&listeners.api, me.api) {
            let bound = TcpListener::bind(listening_address(me.api)).await;
            problems.extend(replace(&listeners.api, me.api, bound));
        }
        if let Some(proxy) = &shared.proxy {
            let (http, https) = proxy_addresses(&me);
            let listening = proxy.listen_at(&http, &https).await;
            problems.extend(listening.err().map(|error| error.to_string()));
        }

        let fault = problems.into_iter().next();
        shared.node.faults.set(FaultKind::Listener, fault);
    }
}

/// Returns the addresses at which the proxy listens for the node's `http` and for its `https`.
pub(in crate::tasks) fn proxy_addresses(me: &NodeSpec) -> (Vec<SocketAddr>, Vec<SocketAddr>) {
    let local = |all: &[SocketAddr]| all.iter().map(|it| local_address(me, *it)).collect();
    (local(&me.http), local(&me.https))
}

/// Only the address of `peer` or `api` may be behind NAT. A host must have any other one.
pub fn local_address(node: &NodeSpec, address: SocketAddr) -> SocketAddr {
    if [node.peer.ip(), node.api.ip()].contains(&address.ip()) {
        listening_address(address)
    } else {
        address
    }
}

fn has_moved(listener: &MovableListener, wanted: SocketAddr) -> bool {
    // Behind NAT, a listener has all addresses of the host.
    let serves = |at: SocketAddr| {
        let has_address = at.ip() == wanted.ip() || at.ip().is_unspecified();
        has_address && at.port() == wanted.port()
    };
    listener.borrow().local_addr().is_ok_and(|at| !serves(at))
}

/// Returns the problem if the new address could not be bound. The former listener then stays.
fn replace(
    listener: &MovableListener,
    address: SocketAddr,
    bound: io::Result<TcpListener>,
) -> Option<String> {
    match bound {
        Ok(new) => {
            tracing::info!(%address, "listener moved");
            listener.send_replace(Arc::new(new));
            None
        }
        Err(error) => Some(cannot_listen(address, &error)),
    }
}

fn cannot_listen(address: SocketAddr, error: &io::Error) -> String {
    format!("cannot listen on {address}: {error}; free that address, or choose another")
}

/// Returns a line for each new address of a node at which this host cannot listen.
pub(in crate::tasks) fn obstacles(now: &NodeSpec, wanted: &NodeSpec) -> Vec<String> {
    let addresses = |node: &NodeSpec| -> Vec<SocketAddr> {
        let own = node.http.iter().chain(&node.https).copied();
        own.chain([node.peer, node.api]).collect()
    };

    // At a port that the node uses now, the test could meet the node's own listener.
    let used = addresses(now);
    let mut new = addresses(wanted);
    new.retain(|address| used.iter().all(|it| it.port() != address.port()));

    let obstacle = |address| {
        let error = std::net::TcpListener::bind(local_address(wanted, address)).err()?;
        Some(cannot_listen(address, &error))
    };
    new.into_iter().filter_map(obstacle).collect()
}
