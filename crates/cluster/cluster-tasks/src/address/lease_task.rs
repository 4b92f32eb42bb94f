//! Lease task of one floating IP. It renews the lease with the leader, holds the address while the
//! lease is valid, and releases it on expiry. The pure [`LeaseClient`] makes the decisions; this
//! module executes them.

use super::owner_watches::OwnerWatch;
use super::renewal_batch::RenewalBatch;
use crate::leader::controller_task::ControllerHandle;
use crate::peer::margins::Margins;
use crate::peer::peers::PeerRpc;
use crate::peer::quorum::QuorumWatch;
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use twinsite_consensus::Consensus;
use twinsite_controller::{
    LeaseClient, LeaseClientAction, LeaseClientInput, LeaseStopReason, Release, ReleaseSource,
    Renewal, RenewalAnswer, RenewalRefusal,
};
use twinsite_model::{BootTime, ClusterSpec, FloatingIpName, Incarnation, NodeId, Timing, Token};

#[cfg(test)]
mod tests;

/// Capacity of the lease client's input queue.
const INPUTS_MAX: usize = 256;
/// The longest wait of a stopping node for the next owner. It fits into the time for the whole
/// shutdown.
const REASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// The same wait in a reload, once the leader knows the release. Perhaps only the successor can
/// take the address.
const RELOAD_REASSIGNMENT_TIMEOUT: Duration = Duration::from_millis(300);

/// Driver that holds an address on this host.
pub trait FloatingIpDriver: Send + Sync + 'static {
    /// Serves the address under this token, no longer than `until`. Called again for every grant.
    fn hold(&self, token: Token, until: BootTime);
    /// Notes that a renewal was granted, which was sent at this time.
    fn confirm(&self, _token: Token, _sent_at: BootTime) {}
    /// Stops serving, as quickly as the reason requires. Completes when every socket of the token
    /// is closed and verified to be gone.
    fn stop(&self, token: Token, why: LeaseStopReason) -> BoxFuture<'static, ()>;
    /// Watches the last granted token that could not be held.
    fn failed(&self) -> watch::Receiver<Option<Token>>;
}

/// The driver to use; `None` while this node must not hold the address.
pub type AssignedDriver = Option<Arc<dyn FloatingIpDriver>>;

/// Identifies a lease: the address, the node and its incarnation.
#[derive(Clone)]
pub(crate) struct LeaseIdentity {
    pub(crate) ip: FloatingIpName,
    pub(crate) node: NodeId,
    /// This node's incarnation.
    pub(crate) incarnation: Incarnation,
    /// Whether a successor follows this incarnation.
    pub(crate) is_reloading: Arc<AtomicBool>,
}

/// Runs the lease client of one address until the node stops and the address is released. There is
/// one task per name and incarnation, even if the address is removed and added again. An
/// incarnation must never renew a token that it has given up.
pub(crate) struct LeaseTask<M: NodeRuntime, P: PeerRpc> {
    identity: LeaseIdentity,
    raft: Consensus<M>,
    /// The local controller, which handles renewals and releases while this node is the leader.
    controller_task: ControllerHandle,
    peers: P,
    renewal_batch: RenewalBatch,
    assigned_driver: watch::Receiver<AssignedDriver>,
    quorum: QuorumWatch,
    /// The current driver. It is replaced by `assigned_driver` once the old driver has released
    /// everything.
    ip_driver: AssignedDriver,
    /// Watches the tokens that the current driver could not hold.
    failed: Option<watch::Receiver<Option<Token>>>,
    timing: Timing,
    /// Whether a reload has waited long enough after the leader learnt of its release.
    is_reload_settled: Arc<AtomicBool>,
    margins: Margins,
}

impl<M: NodeRuntime, P: PeerRpc> LeaseTask<M, P> {
    /// Creates a task that does not hold the address yet.
    pub(crate) fn new(
        identity: LeaseIdentity,
        raft: Consensus<M>,
        controller_task: ControllerHandle,
        peers: P,
        assigned_driver: watch::Receiver<AssignedDriver>,
        timing: Timing,
        margins: Margins,
    ) -> Self {
        Self {
            identity,
            raft,
            controller_task,
            peers,
            renewal_batch: RenewalBatch::default(),
            quorum: QuorumWatch::default(),
            assigned_driver,
            ip_driver: None,
            failed: None,
            timing,
            is_reload_settled: Arc::default(),
            margins,
        }
    }

    /// Lets this task's renewals join those of the node's other addresses.
    pub(super) fn with_batch(mut self, renewal_batch: RenewalBatch) -> Self {
        self.renewal_batch = renewal_batch;
        self
    }

    /// Lets the confirmations of a long lease extend the short one, and tells the node of each lease.
    pub(super) fn with_quorum(mut self, quorum: QuorumWatch) -> Self {
        self.quorum = quorum;
        self
    }

    /// Turns each event into an input of the lease client: responses, timers, and changes of owner,
    /// leader or driver. `watch` supplies the address's committed owner and the current leader.
    ///
    /// `FloatingIpSupervisor` starts this task with a driver. It replaces the driver when the
    /// specification changes the address, its interface or its provider. It withdraws the driver
    /// while this node may not own the address.
    ///
    /// Cancelling `stop` begins the shutdown, in which the task releases the address. The task
    /// returns once the sockets are closed, and the cluster has reassigned the address or the wait
    /// for that has ended.
    pub(crate) async fn run(mut self, mut watch: OwnerWatch, stop: CancellationToken) {
        let LeaseIdentity {
            ip,
            node,
            incarnation,
            ..
        } = self.identity.clone();
        let mut client = LeaseClient::new(ip, node, incarnation, self.timing);
        let (results, mut inputs) = mpsc::channel(INPUTS_MAX);
        self.switch_driver();

        let owner = watch.owner.borrow_and_update().clone();
        self.step(&mut client, LeaseClientInput::State { owner }, &results);

        let mut shutdown_began_at: Option<BootTime> = None;
        // A new driver takes over only after the old one has released the address.
        let mut is_replacing_driver = false;
        // A `Stop` action orders the driver to close the address's sockets, and the client numbers
        // these actions. This is the newest number, until the driver has completed that stop. Both
        // a change of driver and the end of this task wait for that completion.
        let mut pending_stop = None;

        loop {
            let now = M::boot_now();
            let wake = client.next_wake();
            let tick = async {
                match wake {
                    Some(at) => M::sleep(at.since(now)).await,
                    None => std::future::pending().await,
                }
            };

            let input = tokio::select! {
                biased;
                () = stop.cancelled(), if shutdown_began_at.is_none() => {
                    shutdown_began_at = Some(M::boot_now());
                    LeaseClientInput::Shutdown
                }
                Some(input) = inputs.recv() => input,
                Ok(()) = self.assigned_driver.changed(), if !is_replacing_driver => {
                    if self.ip_driver.is_some() {
                        // `Release` makes the client give up its token, and stop the old driver.
                        is_replacing_driver = true;
                        LeaseClientInput::Release
                    } else {
                        self.switch_driver();
                        LeaseClientInput::State { owner: watch.owner.borrow_and_update().clone() }
                    }
                }
                token = cannot_hold(&mut self.failed) => {
                    // The driver could not hold this token. That matters only for the current one.
                    if client.token() != Some(token) {
                        continue;
                    }
                    LeaseClientInput::Release
                }
                Ok(()) = watch.owner.changed() => {
                    // The client must not see a token before the driver arrives, or the `Release`
                    // below would give it up. The branch that receives the driver passes it on.
                    if self.awaits_driver() {
                        continue;
                    }
                    LeaseClientInput::State { owner: watch.owner.borrow_and_update().clone() }
                }
                Ok(()) = watch.leader.changed() => {
                    // `NewLeader` makes the client renew at once. During an election, there is no
                    // leader to renew with.
                    if watch.leader.borrow_and_update().is_none() {
                        continue;
                    }
                    LeaseClientInput::NewLeader
                }
                () = tick => LeaseClientInput::Tick,
            };

            self.follow_timing(&mut client);
            if let LeaseClientInput::Stopped { number, .. } = input
                && pending_stop == Some(number)
            {
                pending_stop = None;
            }
            if let Some(number) = self.step(&mut client, input, &results) {
                pending_stop = Some(number);
            }

            // The ticks of the renewals also repeat this check.
            let started = self.follow_long_lease(&mut client, &results);
            pending_stop = started.or(pending_stop);

            if is_replacing_driver || self.ip_driver.is_none() {
                // Without a usable driver, any token assigned meanwhile must be given up.
                // `Release` gives up nothing if the client has no token, or has already ended it.
                let started = self.step(&mut client, LeaseClientInput::Release, &results);
                pending_stop = started.or(pending_stop);
            }

            if is_replacing_driver && pending_stop.is_none() {
                self.switch_driver();
                is_replacing_driver = false;
            }

            record_task_progress();
            // The wait has no timer of its own. The ticks that repeat the release also repeat this
            // check.
            if let Some(began_at) = shutdown_began_at
                && pending_stop.is_none()
                && self.is_release_settled(began_at)
            {
                return;
            }
        }
    }

    /// Passes the newest confirmation of a long lease to the client, as [`Self::step`] does.
    fn follow_long_lease(
        &self,
        client: &mut LeaseClient,
        results: &mpsc::Sender<LeaseClientInput>,
    ) -> Option<u64> {
        let confirmation = self.quorum.long_leases.of(&self.identity.ip)?;
        let input = LeaseClientInput::Confirmed {
            token: confirmation.token,
            at: confirmation.at,
        };
        self.step(client, input, results)
    }

    fn switch_driver(&mut self) {
        self.ip_driver
            .clone_from(&self.assigned_driver.borrow_and_update());
        self.failed = self.ip_driver.as_ref().map(|ip_driver| ip_driver.failed());
    }

    /// Whether this node may own the address again, and has no driver yet. A token can arrive
    /// before the driver. It is then neither renewed nor given up.
    fn awaits_driver(&self) -> bool {
        let LeaseIdentity { ip, node, .. } = &self.identity;
        let may_own = |spec: &ClusterSpec| {
            spec.floating_ip(ip)
                .is_some_and(|ip| spec.is_candidate(ip, *node))
        };
        self.ip_driver.is_none() && self.raft.state().spec.as_deref().is_some_and(may_own)
    }

    /// Whether the cluster has reassigned the address, or has had enough time to. Until then the
    /// lease client repeats its release.
    fn is_release_settled(&self, shutdown_at: BootTime) -> bool {
        let state = self.raft.state();
        let owns = state.owner(&self.identity.ip).is_some_and(|owner| {
            owner.node == self.identity.node && owner.incarnation == self.identity.incarnation
        });
        let is_late =
            M::boot_now().since(shutdown_at) >= REASSIGNMENT_TIMEOUT.min(2 * self.timing.lease);
        // A spare often has no other node to go to, and no client waits for it.
        let is_spare = state.is_spare(&self.identity.ip);
        !owns || is_spare || is_late || self.is_reload_settled.load(Ordering::Relaxed)
    }

    /// Passes the committed timing and the number of addresses to the client. With many addresses,
    /// the clients align their renewals to share packets and quorum rounds.
    fn follow_timing(&mut self, client: &mut LeaseClient) {
        let state = self.raft.state();
        let Some(spec) = &state.spec else { return };
        client.set_address_count(spec.service_ips().count());
        let timing = spec.timing();
        if timing != self.timing {
            self.timing = timing;
            client.set_timing(timing);
        }
    }

    /// Steps the lease client and executes its actions. Returns the number of the stop that it
    /// started, if any. An action that takes time runs in its own task, and its result returns
    /// through `results` as a later input.
    fn step(
        &self,
        client: &mut LeaseClient,
        input: LeaseClientInput,
        results: &mpsc::Sender<LeaseClientInput>,
    ) -> Option<u64> {
        let lease_length = match input {
            LeaseClientInput::Granted { lease, .. } => lease,
            _ => self.timing.lease,
        };

        let mut stop = None;
        for output in client.step(M::boot_now(), input) {
            match output {
                LeaseClientAction::SendRenew(renewal) => {
                    let soon = M::boot_now() + self.timing.lease * 2 / 3;
                    let is_overdue = renewal.holding && client.holding(soon).is_none();
                    if is_overdue {
                        self.search_leader(&renewal, results);
                    }

                    let batch = client.is_aligned().then(|| self.renewal_batch.clone());
                    self.renew(renewal, batch, results.clone());
                }
                LeaseClientAction::Hold { token, until } => {
                    self.quorum.record_lease(until);

                    // Without a driver, `run` gives the token up after this step.
                    if let Some(ip_driver) = &self.ip_driver {
                        ip_driver.confirm(token, until - lease_length);
                        ip_driver.hold(token, until);
                    }
                }
                LeaseClientAction::Stop { token, number, why } => {
                    stop = Some(number);
                    if why == LeaseStopReason::Planned {
                        self.quorum.long_leases.give_up(&self.identity.ip, token);
                    }
                    tracing::info!(ip = %self.identity.ip, %token, ?why, "releasing a floating IP");

                    // Without a driver the address was not held, and earlier drivers have verified
                    // their release.
                    let stopped = self
                        .ip_driver
                        .as_ref()
                        .map(|ip_driver| ip_driver.stop(token, why));

                    let results = results.clone();
                    drop(M::spawn(async move {
                        if let Some(stopped) = stopped {
                            stopped.await;
                        }
                        drop(
                            results
                                .send(LeaseClientInput::Stopped { token, number })
                                .await,
                        );
                    }));
                }
                LeaseClientAction::SendReleased(release) => self.release(release, results.clone()),
            }
        }

        // A delay counts from the time at which a renewal was due, normally until the next grant.
        // The delays show how close the renewals come to the end of the lease.
        if let Some(delay) = client.take_renewal_delay() {
            self.margins.record_renewal(delay);
            if let Some(spec) = &self.raft.state().spec {
                self.margins.week().note_owner_delay(delay, spec.profile);
            }
        }
        stop
    }

    /// Sends a renewal to the leader in the background, and passes the grant or refusal to
    /// `results`. A missing leader, an error or a whole lease without a response produces no input.
    /// The lease client sends the next renewal on its own timer.
    fn renew(
        &self,
        renewal: Renewal,
        batch: Option<RenewalBatch>,
        results: mpsc::Sender<LeaseClientInput>,
    ) {
        let controller_task = self.controller_task.clone();
        let peers = self.peers.clone();
        let leader = self.leader();
        let me = self.identity.node;
        // A lease counts from the sending of its renewal, so a later grant would have expired.
        let timeout = self.timing.lease;

        drop(M::spawn(async move {
            let token = renewal.token;
            let seq = renewal.seq;
            let answer = match (leader, batch) {
                (None, _) => return,
                (Some(leader), _) if leader == me => {
                    match M::timeout(timeout, controller_task.renew(renewal)).await {
                        Ok(Ok(answer)) => answer,
                        Ok(Err(_)) | Err(_) => return,
                    }
                }
                (Some(leader), Some(batch)) => {
                    match batch.renew::<M>(&peers, leader, renewal, timeout).await {
                        Some(answer) => answer,
                        None => return,
                    }
                }
                (Some(leader), None) => match peers.renew(leader, renewal, timeout).await {
                    Ok(answer) => answer,
                    Err(error) => {
                        tracing::debug!(%error, "lease renewal failed");
                        return;
                    }
                },
            };

            let input = match answer {
                RenewalAnswer::Granted { lease, .. } => {
                    LeaseClientInput::Granted { token, seq, lease }
                }
                RenewalAnswer::Refused { why, .. } => {
                    // `NotLeader` is normal while the leadership changes.
                    if why != RenewalRefusal::NotLeader {
                        tracing::debug!(%token, %why, "lease renewal rejected");
                    }
                    LeaseClientInput::Refused { token, seq, why }
                }
            };
            drop(results.send(input).await);
        }));
    }

    /// Sends a renewal to the other voters too, and passes a grant to `results`. While this node's
    /// disk is slow, it learns of a new leader only after its lease has ended.
    fn search_leader(&self, renewal: &Renewal, results: &mpsc::Sender<LeaseClientInput>) {
        let is_asked =
            |voter: &NodeId| *voter == self.identity.node || Some(*voter) == self.leader();
        let voters: Vec<_> = self.raft.status().borrow().voters().collect();

        for voter in voters.into_iter().filter(|voter| !is_asked(voter)) {
            let peers = self.peers.clone();
            let renewal = renewal.clone();
            let results = results.clone();
            let timeout = self.timing.lease;
            drop(M::spawn(async move {
                let token = renewal.token;
                let answer = peers.renew(voter, renewal, timeout).await;
                if let Ok(RenewalAnswer::Granted { seq, lease }) = answer {
                    let granted = LeaseClientInput::Granted { token, seq, lease };
                    drop(results.send(granted).await);
                }
            }));
        }
    }

    /// Sends a release to the leader in the background. The lease client repeats the release until
    /// the state shows another owner. In a reload, the successor starts only after this task has
    /// ended. The leader's acknowledgement therefore shortens the wait for another owner.
    fn release(&self, mut release: Release, results: mpsc::Sender<LeaseClientInput>) {
        let controller_task = self.controller_task.clone();
        let peers = self.peers.clone();
        let me = self.identity.node;
        let leader = self.leader();
        let timeout = self.timing.lease;

        // `ReloadingHolder` lets the leader wait a limited time for the successor, if no other node
        // is fit for the address.
        let is_reloading = self.identity.is_reloading.load(Ordering::Relaxed);
        if is_reloading {
            release.by = ReleaseSource::ReloadingHolder;
        }

        // The network keeps bringing a routed address's packets to this host. The successor can
        // thus serve it without a call to the provider, so this process waits for no other owner.
        let stays_here = is_reloading && self.is_routed(&release.ip);

        let is_settled = Arc::clone(&self.is_reload_settled);
        drop(M::spawn(async move {
            // Only a receiver that still leads can acknowledge a release over the network. For the
            // local controller, queueing the release is enough.
            let is_acknowledged = match leader {
                Some(leader) if leader == me => controller_task.released(release).await.is_ok(),
                Some(leader) => match peers.release(leader, &release, timeout).await {
                    Ok(response) => response.leads,
                    Err(error) => {
                        tracing::debug!(%error, "release notice failed");
                        false
                    }
                },
                None => false,
            };

            if is_reloading && is_acknowledged {
                let delay = if stays_here {
                    Duration::ZERO
                } else {
                    RELOAD_REASSIGNMENT_TIMEOUT
                };
                M::sleep(delay).await;

                // The tick wakes the task, which may now end.
                is_settled.store(true, Ordering::Relaxed);
                drop(results.send(LeaseClientInput::Tick).await);
            }
        }));
    }

    /// Whether an address stays bound at all its possible owners, and a route selects one of them.
    fn is_routed(&self, ip: &FloatingIpName) -> bool {
        let state = self.raft.state();
        let ip = state.spec.as_ref().and_then(|spec| spec.floating_ip(ip));
        ip.is_some_and(|ip| ip.reach().is_routed())
    }

    fn leader(&self) -> Option<NodeId> {
        self.raft.status().borrow().leader
    }
}

/// Waits for the next granted token that cannot be held.
async fn cannot_hold(failed: &mut Option<watch::Receiver<Option<Token>>>) -> Token {
    let Some(failed) = failed else {
        return std::future::pending().await;
    };

    loop {
        if failed.changed().await.is_err() {
            // The driver task has ended, and the node will stop.
            std::future::pending::<()>().await;
        }
        if let Some(token) = *failed.borrow_and_update() {
            return token;
        }
    }
}
