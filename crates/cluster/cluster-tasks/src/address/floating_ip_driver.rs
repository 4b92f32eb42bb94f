//! Driver that holds a floating IP on this node. It first notifies the guardian, then has the
//! provider listen, and the proxy serves the connections. A release runs in reverse order.
//!
//! One task performs all operations on an address in sequence, so that a late grant can never
//! overtake a stop.

use super::lease_task::FloatingIpDriver;
use crate::runtime::NodeRuntime;
use crate::supervise::{Supervisor, record_task_progress};
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use twinsite_controller::LeaseStopReason;
use twinsite_floating_ip::{
    AddressProvider, AddressProviderError, Fencing, Observation, ProviderFuture, is_fence_removable,
};
use twinsite_guardian::{GuardianError, HeldAddress};
use twinsite_model::{BootTime, DisabledRule, FloatingIpName, InterfaceName, Timing, Token};

/// Retry delay after an incomplete release.
const RELEASE_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Time in which a fenced holder must close at least one more connection. Otherwise it hangs, and
/// its guardian kills it.
const CLOSE_STALL_MAX: Duration = Duration::from_secs(2);
/// Interval at which a fenced holder counts its remaining connections.
const CLOSE_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Client for the guardian, which kills this process if it hangs while holding an address.
pub trait GuardianApi: Send + Sync {
    /// Registers that an address is held until `until`. An address must not be held without this
    /// registration.
    fn holding(
        &self,
        holding: HeldAddress,
        until: BootTime,
        slack: Duration,
    ) -> Result<(), GuardianError>;

    /// Registers that an address was released.
    fn released(&self, ip: &FloatingIpName, token: Token) -> Result<(), GuardianError>;
}

/// Serves the connections that arrive at an address.
pub trait DataPlane: Send + Sync {
    /// Closes all connections of an address. Aborts those that do not end gracefully within
    /// `timeout`. Completes when no socket is left.
    fn close<'a>(
        &'a self,
        ip: &'a FloatingIpName,
        why: LeaseStopReason,
        timeout: Duration,
    ) -> ProviderFuture<'a, ()>;

    /// Returns the number of connections that [`Self::close`] still has to close.
    fn open_connections(&self, ip: &FloatingIpName) -> u32;
}

/// Dependencies of the driver of one address.
#[derive(Clone)]
pub struct FloatingIpDeps {
    /// Acquires and releases the address itself.
    pub provider: Arc<dyn AddressProvider>,
    /// Serves the connections to the address.
    pub data_plane: Arc<dyn DataPlane>,
    /// Client for the guardian.
    pub guard: Arc<dyn GuardianApi>,
    /// Interface that the address is assigned to, if any. The guardian removes it from there.
    pub interface: Option<InterfaceName>,
}

/// Driver handles of all floating IPs that this node may hold. Clones share the map.
#[derive(Clone, Default)]
pub struct FloatingIpHandles(Arc<Mutex<BTreeMap<FloatingIpName, Arc<FloatingIpHandle>>>>);

impl FloatingIpHandles {
    pub fn lock(&self) -> MutexGuard<'_, BTreeMap<FloatingIpName, Arc<FloatingIpHandle>>> {
        self.0.lock()
    }

    /// Returns the handle for one address.
    pub fn of(&self, ip: &FloatingIpName) -> Option<Arc<FloatingIpHandle>> {
        self.lock().get(ip).cloned()
    }
}

/// Handle to the driver task of one address.
pub struct FloatingIpHandle {
    commands: Arc<CommandQueue>,
    provider: Arc<dyn AddressProvider>,
    /// The token under which the worker has taken the address.
    held: Arc<Mutex<Option<Token>>>,
    drained: Mutex<Option<Token>>,
    timing: watch::Sender<Timing>,
    failed: watch::Receiver<Option<Token>>,
}

/// Ports at which an address is served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServedPorts {
    /// All served ports.
    pub ports: Vec<u16>,
    /// Socket addresses that must be free before a guardian reports the address as free.
    pub to_be_free: Vec<SocketAddr>,
}

/// Pending commands for the worker. Only the latest grant is kept, and a stop cancels earlier
/// grants. The queue therefore stays bounded however busy the worker is.
#[derive(Default)]
struct CommandQueue {
    waiting: Mutex<PendingCommands>,
    changed: Notify,
}

#[derive(Default)]
struct PendingCommands {
    stop: Option<StopRequest>,
    ports: Option<ServedPorts>,
    /// The latest grant, received after any pending stop.
    hold: Option<(Token, BootTime)>,
    /// Number of involuntary stops so far. A grant in progress is cancelled if this has increased
    /// since it was taken.
    cancel_count: u64,
    is_closed: bool,
}

struct StopRequest {
    token: Token,
    why: LeaseStopReason,
    done: Vec<oneshot::Sender<()>>,
}

enum DriverCommand {
    Hold {
        token: Token,
        until: BootTime,
        cancel_count: u64,
    },
    Serve {
        ports: ServedPorts,
        cancel_count: u64,
    },
    Stop(StopRequest),
    End,
}

impl CommandQueue {
    fn pending(&self) -> MutexGuard<'_, PendingCommands> {
        self.waiting.lock()
    }

    fn hold(&self, token: Token, until: BootTime) {
        self.pending().hold = Some((token, until));
        self.changed.notify_one();
    }

    fn serve(&self, ports: ServedPorts) {
        self.pending().ports = Some(ports);
        self.changed.notify_one();
    }

    fn stop(&self, token: Token, why: LeaseStopReason, done: oneshot::Sender<()>) {
        let mut waiting = self.pending();
        waiting.hold = None;
        if why == LeaseStopReason::Involuntary {
            waiting.cancel_count += 1;
        }

        // Pending stops merge into one, with the newest token and the more urgent reason.
        let stop = waiting.stop.get_or_insert_with(|| StopRequest {
            token,
            why,
            done: Vec::new(),
        });
        stop.token = stop.token.max(token);
        if why == LeaseStopReason::Involuntary {
            stop.why = why;
        }
        stop.done.push(done);
        drop(waiting);
        self.changed.notify_one();
    }

    fn take(&self) -> Option<DriverCommand> {
        let mut waiting = self.pending();
        if let Some(stop) = waiting.stop.take() {
            return Some(DriverCommand::Stop(stop));
        }
        if let Some(ports) = waiting.ports.take() {
            return Some(DriverCommand::Serve {
                ports,
                cancel_count: waiting.cancel_count,
            });
        }

        if let Some((token, until)) = waiting.hold.take() {
            return Some(DriverCommand::Hold {
                token,
                until,
                cancel_count: waiting.cancel_count,
            });
        }

        waiting.is_closed.then_some(DriverCommand::End)
    }

    async fn next(&self) -> DriverCommand {
        loop {
            if let Some(command) = self.take() {
                return command;
            }
            self.changed.notified().await;
        }
    }
}

impl FloatingIpHandle {
    /// Starts the driver without holding the address. `changed` is notified whenever the held state
    /// may have changed.
    pub fn start<M: NodeRuntime>(
        ip: FloatingIpName,
        ports: ServedPorts,
        timing: Timing,
        deps: FloatingIpDeps,
        changed: Arc<Notify>,
        supervisor: &Supervisor,
    ) -> Arc<Self> {
        let commands = Arc::new(CommandQueue::default());
        let timing = watch::Sender::new(timing);
        let (failing, failed) = watch::channel(None);
        let provider = Arc::clone(&deps.provider);
        let held = Arc::default();
        let name = format!("the driver of {ip}");
        let worker = Worker {
            ip,
            ports,
            timing: timing.subscribe(),
            deps,
            changed,
            held: Arc::clone(&held),
            commands: Arc::clone(&commands),
            failing_since: None,
            failing,
        };
        drop(M::spawn_urgent(
            supervisor.transient(name, worker.run::<M>()),
        ));

        Arc::new(Self {
            commands,
            provider,
            held,
            drained: Mutex::default(),
            timing,
            failed,
        })
    }

    /// Sets the timing, effective from the next grant.
    pub fn set_timing(&self, timing: Timing) {
        self.timing.send_replace(timing);
    }

    /// Changes the served ports. A held address stays held, and unchanged ports are not
    /// interrupted.
    pub fn serve(&self, ports: ServedPorts) {
        self.commands.serve(ports);
    }

    /// See [`AddressProvider::announce_again`].
    pub fn announce_again(&self) {
        self.provider.announce_again();
    }

    /// Reads the actual state back from the provider.
    pub fn observe(&self) -> Observation {
        self.provider.observe()
    }

    /// Whether this node answers for the address now. It is cheap enough for each packet.
    pub fn answers(&self) -> bool {
        let held = *self.held.lock();
        held.is_some_and(|token| self.provider.until(token).is_some())
    }

    /// Returns the token for which the drain has completed.
    pub fn drained(&self) -> Option<Token> {
        *self.drained.lock()
    }

    /// Marks the drain of a token as complete, or clears the mark.
    pub fn set_drained(&self, token: Option<Token>) {
        *self.drained.lock() = token;
    }
}

impl Drop for FloatingIpHandle {
    fn drop(&mut self) {
        self.commands.pending().is_closed = true;
        self.commands.changed.notify_one();
    }
}

impl FloatingIpDriver for FloatingIpHandle {
    fn hold(&self, token: Token, until: BootTime) {
        self.commands.hold(token, until);
    }

    fn confirm(&self, token: Token, sent_at: BootTime) {
        self.provider.confirm(token, sent_at);
    }

    fn stop(&self, token: Token, why: LeaseStopReason) -> BoxFuture<'static, ()> {
        let (done, stopped) = oneshot::channel();
        self.commands.stop(token, why, done);
        if why == LeaseStopReason::Involuntary {
            // Stop responding immediately, even if the worker is busy.
            self.provider.end(token);
        }

        if DisabledRule::StopNotWaitedFor.is_seeded() {
            return Box::pin(std::future::ready(()));
        }

        Box::pin(async move {
            if stopped.await.is_err() {
                // Never report a release that may not have happened.
                std::future::pending::<()>().await;
            }
        })
    }

    fn failed(&self) -> watch::Receiver<Option<Token>> {
        self.failed.clone()
    }
}

struct Worker {
    ip: FloatingIpName,
    ports: ServedPorts,
    timing: watch::Receiver<Timing>,
    deps: FloatingIpDeps,
    changed: Arc<Notify>,
    held: Arc<Mutex<Option<Token>>>,
    commands: Arc<CommandQueue>,
    /// The granted token that cannot be held, and the time of the first failure.
    failing_since: Option<(Token, BootTime)>,
    /// Publishes the last token that this worker has given up because its holds kept failing.
    failing: watch::Sender<Option<Token>>,
}

impl Worker {
    /// Executes the queued commands one at a time, until the handle is dropped.
    async fn run<M: NodeRuntime>(mut self) {
        loop {
            record_task_progress();
            match self.commands.next().await {
                DriverCommand::Hold {
                    token,
                    until,
                    cancel_count,
                } => {
                    let result = self.hold(token, until, cancel_count).await;
                    self.handle_hold_result(M::boot_now(), token, result);
                }
                DriverCommand::Serve {
                    ports,
                    cancel_count,
                } => self.change_ports::<M>(ports, cancel_count).await,
                DriverCommand::Stop(StopRequest { token, why, done }) => {
                    self.stop::<M>(token, why).await;
                    for done in done {
                        let _gone = done.send(());
                    }
                    self.changed.notify_one();
                }
                DriverCommand::End => return,
            }
        }
    }

    /// Changes the served ports, and applies them at once if the address is held under a valid
    /// lease.
    async fn change_ports<M: NodeRuntime>(&mut self, ports: ServedPorts, cancel_count: u64) {
        tracing::info!(ip = %self.ip, ports = ?ports.ports, "floating IP ports changed");
        self.deps.provider.set_ports(&ports.ports);
        self.ports = ports;

        // Repeats the current hold, as a grant does, so that the guardian learns the ports before
        // they open.
        let held_token = *self.held.lock();
        if let Some(token) = held_token
            && let Some(lease_end) = self.deps.provider.until(token)
        {
            let result = self.hold(token, lease_end, cancel_count).await;
            self.handle_hold_result(M::boot_now(), token, result);
        }
    }

    /// Holds the address. The guardian is notified first, because an unwatched owner that hangs
    /// could keep responding indefinitely.
    async fn hold(
        &mut self,
        token: Token,
        until: BootTime,
        cancel_count: u64,
    ) -> Result<(), HoldError> {
        let is_cancelled = || self.commands.pending().cancel_count > cancel_count;
        if is_cancelled() {
            return Ok(());
        }

        let notifies_first = DisabledRule::HoldBeforeGuardian.hook(true, false);
        if notifies_first && let Err(error) = self.notify_guardian(token, until) {
            // The provider fences a routed address, so its holder outlasts a restart of the guardian.
            // The node exits if the guardian stays away.
            let is_routed = self.deps.provider.fencing() == Fencing::RoutedToOne;
            if !is_routed || *self.held.lock() != Some(token) {
                return Err(error.into());
            }
        }

        let held = self.deps.provider.hold(token, until).await;
        if is_cancelled() {
            // A stop arrived during the call, and this hold must not undo it.
            self.deps.provider.end(token);
        }
        held?;
        if !notifies_first {
            self.notify_guardian(token, until)?;
        }

        let previous = self.held.lock().replace(token);
        if previous != Some(token) {
            tracing::info!(ip = %self.ip, %token, "holding a floating IP");
            self.changed.notify_one();
        }
        Ok(())
    }

    fn notify_guardian(&self, token: Token, until: BootTime) -> Result<(), GuardianError> {
        let addresses = self.ports.to_be_free.clone();
        let interface = self.deps.interface.clone();
        let holding = HeldAddress {
            ip: self.ip.clone(),
            addresses,
            interface,
            token,
        };
        let (until, slack) =
            guardian_deadline(self.deps.provider.fencing(), until, &self.timing.borrow());
        self.deps.guard.holding(holding, until, slack)
    }

    /// Gives a token up once its holds have failed for half a lease. Each grant retries the hold,
    /// which bridges brief failures such as a restarting guardian or a previous holder being
    /// killed. A lasting failure leaves the address unreachable, and no other node may take the
    /// address while this node keeps the token.
    fn handle_hold_result(&mut self, now: BootTime, token: Token, result: Result<(), HoldError>) {
        let Err(error) = result else {
            self.failing_since = None;
            return;
        };

        let since = match self.failing_since {
            Some((failing, since)) if failing == token => since,
            _ => {
                // Log only once, because every renewal retries, many times a second.
                tracing::warn!(
                    ip = %self.ip,
                    %token,
                    %error,
                    "cannot hold a floating IP: end whatever else listens there; the node \
                     retries automatically"
                );
                now
            }
        };
        self.failing_since = Some((token, since));

        if now.since(since) >= self.timing.borrow().lease / 2 {
            tracing::error!(
                ip = %self.ip,
                %token,
                %error,
                "giving up a floating IP that cannot be held"
            );
            self.failing_since = None;

            // The lease task watches this channel, and releases the token.
            self.failing.send_replace(Some(token));
        }
    }

    /// Releases the address, and only then tells the guardian to stop watching it.
    async fn stop<M: NodeRuntime>(&self, token: Token, why: LeaseStopReason) {
        let mut release = pin!(self.close_and_release::<M>(token, why));
        tokio::select! {
            biased;
            () = self.report_progress_after_lease::<M>() => release.await,
            () = &mut release => {}
        }

        *self.held.lock() = None;

        if let Err(error) = self.deps.guard.released(&self.ip, token) {
            // Harmless: the guardian checks the kernel's list when this process exits and reaches
            // the same result.
            tracing::debug!(%error, "guardian release notification failed");
        }
    }

    /// Closes the listeners and the connections, and then releases the address. The time grows with
    /// the connections.
    async fn close_and_release<M: NodeRuntime>(&self, token: Token, why: LeaseStopReason) {
        self.deps.provider.close().await;

        tracing::debug!(ip = %self.ip, ?why, "closing connections");
        self.deps
            .data_plane
            .close(&self.ip, why, self.grace_period(M::boot_now(), token))
            .await;
        tracing::debug!(ip = %self.ip, "connections are closed");

        while let Err(error) = self.deps.provider.release().await {
            tracing::error!(ip = %self.ip, %token, %error, "floating IP release failed; retrying");
            M::sleep(RELEASE_RETRY_DELAY).await;
        }
    }

    /// Fences the address when its lease ends, and then postpones the guardian's kill while
    /// connections keep closing.
    ///
    /// Only the fence must meet the lease's deadline, and its time does not depend on the
    /// connections. Returns if there is nothing to fence, or if the fence fails. The guardian's
    /// deadline then stands.
    async fn report_progress_after_lease<M: NodeRuntime>(&self) {
        let Some(token) = *self.held.lock() else {
            return;
        };
        if let Some(lease_end) = self.deps.provider.until(token) {
            M::sleep(lease_end.since(M::boot_now())).await;
        }

        if let Err(error) = self.deps.provider.fence(token).await {
            tracing::error!(ip = %self.ip, %token, %error, "fencing a floating IP failed");
            return;
        }

        // The count can also rise once, when a closing listener hands over its queue.
        let mut last_count = None;
        loop {
            let count = Some(self.deps.data_plane.open_connections(&self.ip));
            if count != last_count
                && let Err(error) = self.notify_guardian(token, M::boot_now() + CLOSE_STALL_MAX)
            {
                tracing::debug!(%error, "guardian progress notification failed");
            }

            last_count = count;
            M::sleep(CLOSE_PROGRESS_INTERVAL).await;
        }
    }

    /// Returns the grace period for closing connections. It is half of the time left before the
    /// guardian would act, which leaves time to abort the rest and release the address.
    fn grace_period(&self, now: BootTime, token: Token) -> Duration {
        let rest = self
            .deps
            .provider
            .until(token)
            .map_or(Duration::ZERO, |until| until.since(now));
        rest.saturating_sub(self.timing.borrow().slack) / 2
    }
}

/// Returns the deadline and the slack by which the guardian judges the holder of a lease that ends
/// at `until`.
///
/// The guardian kills a holder one slack before the deadline, if it has been silent for half a
/// slack. The owner of a routed address keeps serving after its lease, so a kill for a short stall
/// would only cause an outage. Its slack is therefore a whole lease. If it is frozen, it is killed
/// at the same time as any other holder.
///
/// If the kernel keeps the address blocked in any case, the successor needs no kill. A stall then
/// costs the process only after the detection unit. That matters under a long lease, which would
/// end with the process.
fn guardian_deadline(fencing: Fencing, until: BootTime, timing: &Timing) -> (BootTime, Duration) {
    match fencing {
        Fencing::KernelDeadline if !is_fence_removable() => {
            (until + timing.detection_unit() - timing.lease, timing.slack)
        }
        Fencing::KernelDeadline | Fencing::ExclusiveByGuardian => (until, timing.slack),
        Fencing::RoutedToOne => (until + timing.lease - timing.slack, timing.lease),
    }
}

/// Reason why a granted address is not held.
#[derive(Debug, thiserror::Error)]
enum HoldError {
    #[error("the guardian is unavailable: {0}")]
    Unguarded(#[from] GuardianError),
    #[error(transparent)]
    Provider(#[from] AddressProviderError),
}

#[cfg(test)]
mod tests;
