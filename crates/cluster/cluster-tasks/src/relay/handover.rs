//! Hands the connections of an address to the relay, before a planned move.
//!
//! 1. The next owner confirms that it diverts the connections. Until then, the sockets are
//!    unchanged.
//! 2. Their sockets are bound. The owner now relays for itself, and repeats this for each new
//!    connection.
//! 3. When the address leaves, the data plane detaches the connections from the lease. It does so
//!    only if all are bound.
//! 4. The address stays until the next owner has confirmed the last connections too. Its kernel
//!    would reset them.
//!
//! A *sweep* binds the sockets that are still unbound.
//!
//! Each change gives the keeper's list of connections a new version.

use super::Relay;
use super::keeper::{KeptSocket, Peer};
use crate::address::arrivals::{Arrival, Arrivals, assignment};
use crate::runtime::NodeRuntime;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use twinsite_controller::keeps_connections;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{
    DisabledRule, FloatingIpName, Incarnation, NodeId, Operation, OperationId, Reason, State, Step,
};

/// Interval at which new connections are bound. A provider's switch resets those that are newer.
const SWEEP_INTERVAL: Duration = Duration::from_millis(20);
/// Each sweep visits all unbound sockets. With more of them it waits longer, or it would starve the
/// link that confirms them.
const SOCKETS_PER_INTERVAL: usize = 500;
/// Pause while a connection is between its accept and its first read, or between its close and its
/// end.
const DETACH_RETRY_DELAY: Duration = Duration::from_millis(1);

/// The data plane, as a handover uses it.
pub trait ClientSockets: Send + Sync {
    /// Returns the open sockets of an address that are not bound to the relay.
    fn unbound(&self, ip: &FloatingIpName) -> Vec<Arc<dyn KeptSocket>>;
    /// Lets the connections of an address outlive its lease, if all their sockets are bound.
    /// Returns whether it did.
    fn detach(&self, ip: &FloatingIpName) -> bool;
}

/// Why connections cannot be kept.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandoverError {
    #[error("node {0} does not relay connections")]
    Refused(NodeId),
    #[error("this host's relay failed: {0}")]
    Local(String),
    #[error("the handover did not end in time")]
    TimedOut,
}

/// The result of the first two steps; `None` while they run.
type Readiness = Option<Result<(), HandoverError>>;

pub(super) struct Handover {
    /// `None` for a reload.
    operation: Option<OperationId>,
    sweep: Sweep,
    readiness: watch::Receiver<Readiness>,
    /// Cancels the task that binds the sockets when the handover is dropped.
    _stop: DropGuard,
}

pub(super) type Handovers = BTreeMap<FloatingIpName, Handover>;

#[derive(Clone)]
struct Sweep {
    ip: FloatingIpName,
    address: IpAddr,
    is_routed: bool,
    /// The nodes that may get the address.
    targets: Vec<NodeId>,
}

impl Relay {
    /// Drops the handovers of ended moves, and begins one for each move from this node that can
    /// keep its connections. Dropping only stops the sweeps; `finish_handover` runs steps 3 and 4.
    pub(super) fn follow_moves<M: NodeRuntime>(
        &self,
        state: &State,
        incarnation: Incarnation,
        arrivals: &Arrivals,
    ) {
        let mut handovers = self.0.handovers.lock();
        handovers.retain(|ip, handover| {
            // A reload's handover belongs to no move, so the state does not end it.
            let Some(operation) = handover.operation else {
                return true;
            };

            // An arrival is completed once the packets reach the new owner, and this node has dealt
            // with its connections. Until then, the handover outlasts its move.
            let may_be_routed_here =
                handover.sweep.is_routed && arrivals.of(ip) != Arrival::Completed;
            let next = next_owner(state, ip, operation, may_be_routed_here);
            // A later move may have changed the next owner. If that is this node again, the target
            // stays, because the provider may still complete the move away. Only `finish_handover`
            // sees a new target, because the binding task has its own copy.
            if let Some(node) = next.filter(|node| *node != self.0.me) {
                handover.sweep.targets = vec![node];
            }
            next.is_some()
        });

        for ip in state.spec.iter().flat_map(|spec| spec.service_ips()) {
            let needs_handover =
                |operation: &&Operation| self.needs_handover(operation, ip, incarnation);

            // An address is known if this node may own it, and its connections can be kept.
            if let Some(operation) = move_to_prepare(state, ip, arrivals).filter(needs_handover)
                && let Some(address) = ip.address.filter(|it| self.0.roles.is_known(*it))
            {
                let start =
                    || self.start::<M>(ip, address, vec![operation.target], Some(operation.id));
                handovers.entry(ip.name.clone()).or_insert_with(start);
            }
        }
    }

    /// Whether a move takes an address to another node, while this process has connections to keep.
    fn needs_handover(
        &self,
        operation: &Operation,
        ip: &FloatingIpSpec,
        incarnation: Incarnation,
    ) -> bool {
        let Some(from) = &operation.from else {
            return false;
        };
        let leaves_this_node = from.node == self.0.me && operation.target != from.node;
        if !leaves_this_node {
            return false;
        }

        let is_planned = keeps_connections(operation.kind, operation.reason);
        // These faults ended with the process that had them. Any other fault may last, and kept
        // connections would stay with it.
        let was_process_lost = matches!(
            operation.reason,
            Reason::OwnerStopped
                | Reason::OwnerReleased
                | Reason::OwnerRestarted
                | Reason::OwnerSilent
        );
        match from.incarnation.cmp(&incarnation) {
            // The move takes the address from this very process.
            Ordering::Equal => is_planned,
            // The move takes it from an earlier process of this node. After that reload or restart,
            // this process accepts clients until the provider has changed the route.
            Ordering::Less => ip.reach().is_routed() && (is_planned || was_process_lost),
            // A later process of this node was the owner.
            Ordering::Greater => false,
        }
    }

    /// Begins a handover for a reload, after which any of `targets` may get the address.
    pub fn begin_handover<M: NodeRuntime>(&self, ip: &FloatingIpSpec, targets: Vec<NodeId>) {
        let Some(address) = ip.address else { return };
        let handover = self.start::<M>(ip, address, targets, None);
        self.0.handovers.lock().insert(ip.name.clone(), handover);
    }

    /// Ends the handovers of a reload. Sockets that are bound already keep using the relay.
    pub fn cancel_handovers(&self) {
        self.0
            .handovers
            .lock()
            .retain(|_, handover| handover.operation.is_some());
    }

    fn start<M: NodeRuntime>(
        &self,
        ip: &FloatingIpSpec,
        address: IpAddr,
        targets: Vec<NodeId>,
        operation: Option<OperationId>,
    ) -> Handover {
        let sweep = Sweep {
            ip: ip.name.clone(),
            address,
            is_routed: ip.reach().is_routed(),
            targets,
        };

        let (ready, readiness) = watch::channel(None);
        let stop = CancellationToken::new();
        let relay = self.clone();
        let own = sweep.clone();
        drop(M::spawn(stop.clone().run_until_cancelled_owned(
            async move {
                let Err(error) = relay.keep_binding::<M>(&own, &ready).await;
                warn_not_kept(&own.ip, &error);
                ready.send_replace(Some(Err(error)));
            },
        )));

        Handover {
            operation,
            sweep,
            readiness,
            _stop: stop.drop_guard(),
        }
    }

    /// Runs steps 1 and 2 of the module's list, and reports success on `ready`. Then binds new
    /// sockets until the future is dropped. The caller reports an error on `ready`.
    async fn keep_binding<M: NodeRuntime>(
        &self,
        sweep: &Sweep,
        ready: &watch::Sender<Readiness>,
    ) -> Result<std::convert::Infallible, HandoverError> {
        // Earlier failures of links and of packets do not count.
        self.0.refusals.lock().clear();
        self.0
            .keeper
            .lock()
            .forget_evidence(sweep.address, M::boot_now());

        // Binding no sockets opens the links, and shows that all targets relay before any
        // connection is listed.
        self.bind::<M>(sweep, Vec::new(), &sweep.targets).await?;
        let sockets = self.0.sockets.unbound(&sweep.ip);
        let interval =
            SWEEP_INTERVAL * (1 + u32::try_from(sockets.len() / SOCKETS_PER_INTERVAL).unwrap_or(0));

        // Connections that open while `bind` waits are listed at the targets too. Otherwise a quick
        // provider may switch the route before the targets know them. The first sweep afterwards
        // binds their sockets.
        let list_newer = async {
            loop {
                M::sleep(interval).await;
                let sockets = self.0.sockets.unbound(&sweep.ip);
                self.0
                    .keeper
                    .lock()
                    .list(sweep.address, sweep.is_routed, &sockets, M::boot_now());
            }
        };

        tokio::select! {
            biased;
            bound = self.bind::<M>(sweep, sockets, &sweep.targets) => bound?,
            never = list_newer => never,
        };

        // The keeper asks some clients for a TCP acknowledgement. If they answer now, their silence
        // after the move is evidence of a fault.
        self.0
            .keeper
            .lock()
            .probe_before_move(sweep.address, M::boot_now());
        ready.send_replace(Some(Ok(())));

        self.sweep_until_dropped::<M>(sweep).await
    }

    /// Keeps binding new sockets. They wait only for this host's confirmation, because step 4 gets
    /// that of the next owner.
    ///
    /// Each sweep also sends the new ICE checks of running calls to the other possible owners. The
    /// next owner repeats them, to keep the calls' media flowing.
    async fn sweep_until_dropped<M: NodeRuntime>(
        &self,
        sweep: &Sweep,
    ) -> Result<std::convert::Infallible, HandoverError> {
        self.0.forwarder.lock().own_checks.expire(M::boot_now());

        // `since` advances the cursor, so that each check is sent once.
        let mut cursor = 0;
        loop {
            let checks = self
                .0
                .forwarder
                .lock()
                .own_checks
                .since(sweep.address, &mut cursor);
            self.0.keeper.lock().send_ice_checks(&checks);
            M::sleep(SWEEP_INTERVAL).await;
            self.bind::<M>(sweep, self.0.sockets.unbound(&sweep.ip), &[])
                .await?;
        }
    }

    /// Binds sockets once this host and `targets` divert them. A packet that missed its bound
    /// socket would cause a reset. Returns the version of the list.
    async fn bind<M: NodeRuntime>(
        &self,
        sweep: &Sweep,
        sockets: Vec<Arc<dyn KeptSocket>>,
        targets: &[NodeId],
    ) -> Result<u64, HandoverError> {
        let version =
            self.0
                .keeper
                .lock()
                .list(sweep.address, sweep.is_routed, &sockets, M::boot_now());
        self.0.busy.notify_one();
        self.confirmed::<M>(version, targets).await?;

        for socket in &sockets {
            let bound = self.0.keeper.lock().bind(socket.flow());
            bound.map_err(|error| HandoverError::Local(error.to_string()))?;
        }
        Ok(version)
    }

    /// Waits until this host and `targets` divert the connections of this version.
    async fn confirmed<M: NodeRuntime>(
        &self,
        version: u64,
        targets: &[NodeId],
    ) -> Result<(), HandoverError> {
        let mut changes = self.0.links_changed.subscribe();
        let deadline = M::boot_now() + self.timeout();
        for peer in std::iter::once(Peer::Local).chain(targets.iter().copied().map(Peer::Node)) {
            while !self.0.keeper.lock().is_confirmed(peer, version) {
                let is_refused = self.0.refusals.lock().contains(&peer);
                if is_refused
                    || M::timeout(deadline.since(M::boot_now()), changes.changed())
                        .await
                        .is_err()
                {
                    return Err(match peer {
                        Peer::Local => {
                            HandoverError::Local("it diverts no packets; see its log".to_owned())
                        }
                        Peer::Node(node) => HandoverError::Refused(node),
                    });
                }
            }
        }
        Ok(())
    }

    /// Waits until the connections of an address are bound. Returns `None` if it has no handover.
    pub fn prepared(&self, ip: &FloatingIpName) -> impl Future<Output = Readiness> + Send + use<> {
        let readiness = self
            .0
            .handovers
            .lock()
            .get(ip)
            .map(|handover| handover.readiness.clone());
        async move { readiness?.wait_for(Option::is_some).await.ok()?.clone() }
    }

    /// Ends the handover of an address that leaves now. Returns whether its connections are kept.
    /// It runs steps 3 and 4 of the module's list, provided that the first two have succeeded. The
    /// call itself removes the handover and stops its sweeps, before the future is polled.
    /// `timeout` covers both steps. The caller then closes the connections that are not kept.
    pub fn finish_handover<M: NodeRuntime>(
        &self,
        ip: &FloatingIpName,
        timeout: Duration,
    ) -> impl Future<Output = bool> + Send + use<M> {
        let handover = self
            .0
            .handovers
            .lock()
            .remove(ip)
            .filter(|it| *it.readiness.borrow() == Some(Ok(())));

        let relay = self.clone();
        let sweep = handover.map(|handover| handover.sweep);

        async move {
            let Some(sweep) = sweep else { return false };
            let mut is_kept = false;
            let finish = async {
                let version = relay.detach::<M>(&sweep).await?;

                // Detached connections stay kept, even if the confirmation fails or times out.
                is_kept = true;
                if DisabledRule::LastConnectionsUnconfirmed.is_seeded() {
                    return Ok(());
                }
                relay.confirmed::<M>(version, &sweep.targets).await
            };

            let ended = M::timeout(timeout, finish)
                .await
                .unwrap_or(Err(HandoverError::TimedOut));
            match ended {
                Ok(()) => {
                    tracing::info!(
                        ip = %sweep.ip,
                        connections = relay.carried(),
                        "connections are kept"
                    );
                }
                Err(error) if is_kept => {
                    tracing::warn!(
                        ip = %sweep.ip,
                        %error,
                        "connections are kept, but the newest may be reset"
                    );
                }
                Err(error) => warn_not_kept(&sweep.ip, &error),
            }
            is_kept
        }
    }

    /// Binds the last sockets, and detaches all connections from the lease. Returns the version of
    /// the list.
    async fn detach<M: NodeRuntime>(&self, sweep: &Sweep) -> Result<u64, HandoverError> {
        // Without the next owner, a close frame serves the clients better.
        let is_linked = |node| self.0.keeper.lock().is_confirmed(Peer::Node(node), 0);
        if let Some(node) = sweep.targets.iter().find(|node| !is_linked(**node)) {
            return Err(HandoverError::Refused(*node));
        }

        loop {
            let version = self
                .bind::<M>(sweep, self.0.sockets.unbound(&sweep.ip), &[])
                .await?;
            if self.0.sockets.detach(&sweep.ip) {
                return Ok(version);
            }
            M::sleep(DETACH_RETRY_DELAY).await;
        }
    }
}

/// Returns the move of an address whose packets still go to its former owner.
fn move_to_prepare<'a>(
    state: &'a State,
    ip: &FloatingIpSpec,
    arrivals: &Arrivals,
) -> Option<&'a Operation> {
    let running = state.floating_ips.get(&ip.name)?.operation.as_ref();
    if let Some(draining) = running.filter(|operation| operation.current() == Some(Step::Drain)) {
        return Some(draining);
    }

    // A provider takes its time, so a node that has missed the drain can still hand over.
    if ip.reach().is_routed() && arrivals.of(&ip.name) == Arrival::Pending {
        return assignment(state, &ip.name);
    }
    None
}

/// Returns the node that gets the connections of a handover; `None` if its move is over. A move of
/// a routed address lasts while the provider may still route it here, also after its timeout.
fn next_owner(
    state: &State,
    ip: &FloatingIpName,
    operation: OperationId,
    is_routed_here: bool,
) -> Option<NodeId> {
    let entry = state.floating_ips.get(ip)?;
    match &entry.operation {
        Some(running) if running.id == operation => Some(running.target),
        _ if is_routed_here => entry.owner.as_ref().map(|owner| owner.node),
        _ => None,
    }
}

fn warn_not_kept(ip: &FloatingIpName, error: &HandoverError) {
    tracing::warn!(%ip, %error, "connections cannot be kept; their clients will reconnect");
}

#[cfg(test)]
mod tests;
