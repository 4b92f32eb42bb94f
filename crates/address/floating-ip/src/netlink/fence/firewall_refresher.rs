//! The thread that keeps an address unblocked, one short window at a time, while its lease is
//! valid.
//!
//! The windows are short, so this is a dedicated thread that other work cannot delay. The address
//! is blocked as soon as the thread stops running. Calls that may wait long in the kernel run on
//! two other threads, for the address's lifetime and for announcements. They wait for the lock over
//! all interfaces, or for a grace period when a raw socket closes. That took seconds on a busy
//! machine.
//!
//! Between two commands, the thread leaves the refreshes to the group of all addresses
//! (`refresh_group.rs`).
//!
//! A *window* is the time for which one refresh lets traffic pass; the kernel then blocks the
//! address by itself. The address is *protected* while its rules are known to be in place, whether
//! or not they let traffic pass.

use super::firewall::{Firewall, UnblockError};
use super::layers::Layers;
use super::refresh_group::{self, Member, Membership, REFRESH_INTERVAL};
use super::rule_set::RuleSet;
use super::{second_gate, stale_sockets};
use crate::clock::Lease;
use crate::connection::ConnectionTuple;
use crate::hardware_addresses::HardwareAddresses;
use crate::netlink::address::AddressHandle;
use crate::netlink::interface_address::InterfaceAddress;
use crate::netlink::neighbours::announce::{AddressAnnouncer, LinkWatch, SendPermission};
use crate::pause::look_for_pause;
use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use twinsite_model::{HardwareAddress, Token};
use twinsite_scheduling::raise_thread_priority;

/// Interval between refreshes of the address's lifetime, which may be as short as a second.
const LIFETIME_REFRESH_INTERVAL: Duration = Duration::from_millis(250);

/// The name, address and interface of a floating IP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InterfaceBinding {
    pub(crate) name: String,
    pub(crate) address: IpAddr,
    pub(crate) interface: String,
}

/// Returns the connections that were open under tokens older than the given one.
pub(crate) type EarlierConnections = Arc<dyn Fn(Token) -> Vec<ConnectionTuple> + Send + Sync>;

type ResultSender = oneshot::Sender<io::Result<()>>;

enum WorkerCommand {
    /// Rebuilds the rules if they are incomplete, then adds the address for the duration of this
    /// lease.
    Prepare(Lease, ResultSender),
    /// Unblocks the address for the duration of this lease.
    Unblock(Lease, ResultSender),
    /// Blocks the address, and takes it off the interface.
    Block(ResultSender),
    /// Does the same, and verifies that no interface has the address.
    Remove(ResultSender),
    /// Refreshes the window, because the group has returned the address.
    Refresh,
}

/// Handle of the thread. Dropping it releases the address; the rules remain in the blocked state.
pub(crate) struct FirewallRefresher {
    commands: Arc<Sender<WorkerCommand>>,
    /// Passes requests for an extra announcement to the announcer's thread.
    link: LinkWatch,
    shared: Arc<RefresherState>,
}

/// State shared between the handle and the threads.
#[derive(Default)]
struct RefresherState {
    unblocked: AtomicBool,
    /// Whether the rules are in place.
    is_protected: Arc<AtomicBool>,
    /// Whether the thread has exited, for any reason.
    ended: AtomicBool,
    /// The current firewall error and the current address error. Each is cleared on recovery.
    errors: Mutex<[Option<String>; 2]>,
    /// Conflict state of the current holding period.
    conflict: Mutex<AddressConflict>,
}

/// Another host that answers for the address, as detected during one holding period.
#[derive(Default)]
struct AddressConflict {
    /// Number of the holding period. Reports from an earlier one are ignored: its thread may still
    /// be in the kernel, closing a socket.
    holding: u64,
    known: Option<HardwareAddress>,
}

#[derive(Clone, Copy)]
enum ErrorSource {
    Unblock,
    Address,
}

/// Installs the blocking rules and removes the address, replacing any state of an earlier
/// incarnation.
pub(crate) fn take_over(place: &InterfaceBinding) -> io::Result<(AddressHandle, Firewall)> {
    let mut address = AddressHandle::open(place.address, &place.interface)?;
    address.interface()?;
    let firewall = Firewall::establish(&place.name, place.address, &place.interface)?;
    address.clear()?;

    // A standby must know this too, because `status` reports it.
    second_gate::has_owner_flag(&mut RuleSet::of_this_namespace()?.lock())?;
    Ok((address, firewall))
}

/// Cleans up after an exited process: blocks the address, removes it, and verifies the removal.
pub(crate) fn clear(place: &InterfaceBinding) -> io::Result<()> {
    let blocked = Firewall::block_existing(&place.name, place.address, &place.interface);
    // Remove the address even if blocking failed.
    AddressHandle::open(place.address, &place.interface)?.clear()?;
    blocked
}

impl FirewallRefresher {
    /// Blocks and removes the address, whatever an earlier process left, and starts the thread that
    /// executes the commands.
    ///
    /// `layers` selects the kernel timers that silence the address if this process freezes. They
    /// are the window's timeout, a wall-clock deadline in the rules, and the address's lifetime.
    /// Only tests disable any of them.
    ///
    /// After the address is unblocked, the announcer makes their clients notice that those
    /// connections are gone.
    pub(crate) async fn start(
        place: InterfaceBinding,
        layers: Layers,
        earlier: EarlierConnections,
        nodes: HardwareAddresses,
    ) -> io::Result<Self> {
        let (report_start, started) = oneshot::channel();

        // The takeover waits for the kernel's lock over all interfaces. It runs on the new thread,
        // because the caller's thread must keep renewing leases meanwhile.
        let run = move || {
            raise_thread_priority();
            let (commands, receiver) = channel();
            match Worker::start(place, layers, earlier, nodes, commands) {
                Ok((worker, handle)) => {
                    drop(report_start.send(Ok(handle)));
                    worker.run(&receiver);
                }
                Err(error) => drop(report_start.send(Err(error))),
            }
        };
        thread::Builder::new()
            .name("floating-ip".to_owned())
            .spawn(run)?;

        started.await.map_err(|_| thread_exited())?
    }

    pub(crate) async fn prepare(&self, lease: Lease) -> io::Result<()> {
        self.command(|done| WorkerCommand::Prepare(lease, done))
            .await
    }

    pub(crate) async fn unblock(&self, lease: Lease) -> io::Result<()> {
        self.command(|done| WorkerCommand::Unblock(lease, done))
            .await
    }

    pub(crate) async fn block(&self) -> io::Result<()> {
        self.command(WorkerCommand::Block).await
    }

    /// Blocks the address without waiting for the result.
    pub(crate) fn block_in_background(&self) {
        let (done, _) = oneshot::channel();
        drop(self.commands.send(WorkerCommand::Block(done)));
    }

    pub(crate) async fn remove(&self) -> io::Result<()> {
        self.command(WorkerCommand::Remove).await
    }

    pub(crate) fn announce_again(&self) {
        self.link.request_announcement();
    }

    /// Whether the last attempt to unblock succeeded.
    pub(crate) fn is_unblocked(&self) -> bool {
        self.shared.unblocked.load(Ordering::Acquire)
    }

    /// Whether the thread has exited because of a bug, leaving the address unmanaged.
    pub(crate) fn has_ended(&self) -> bool {
        self.shared.ended.load(Ordering::Acquire)
    }

    /// Another host that answers for the address too.
    pub(crate) fn conflicting_host(&self) -> Option<HardwareAddress> {
        self.shared.conflict().known
    }

    /// The current error, if any.
    pub(crate) fn error(&self) -> Option<String> {
        self.shared.errors().iter().flatten().next().cloned()
    }

    async fn command(&self, command: impl FnOnce(ResultSender) -> WorkerCommand) -> io::Result<()> {
        let (done, answered) = oneshot::channel();
        self.commands
            .send(command(done))
            .map_err(|_| thread_exited())?;
        answered.await.map_err(|_| thread_exited())?
    }
}

fn thread_exited() -> io::Error {
    io::Error::other("the thread that maintains the address has exited")
}

struct Worker {
    place: InterfaceBinding,
    layers: Layers,
    earlier: EarlierConnections,
    nodes: HardwareAddresses,
    interface_address: Arc<Mutex<InterfaceAddress>>,
    firewall: Firewall,
    shared: Arc<RefresherState>,
    /// Weak, so that the thread ends with its handle.
    commands: Weak<Sender<WorkerCommand>>,
    holding: Option<ActiveLease>,
    /// Present while the group refreshes the window.
    membership: Option<Membership>,
    announcing: Option<JoinHandle<()>>,
    /// Whether the address has not been added since its last removal. The node may then have
    /// deleted the rules, and another program may use the address.
    is_removed: bool,
}

/// The current lease, and the time of the last refresh.
struct ActiveLease {
    lease: Lease,
    unblocked_at: Instant,
}

/// Marks the thread as exited on drop, including after a panic.
struct ExitGuard(Arc<RefresherState>);

impl Drop for ExitGuard {
    fn drop(&mut self) {
        self.0.unblocked.store(false, Ordering::Release);
        self.0.ended.store(true, Ordering::Release);
    }
}

impl Worker {
    /// Takes the address over, and returns the worker with its handle.
    fn start(
        place: InterfaceBinding,
        layers: Layers,
        earlier: EarlierConnections,
        nodes: HardwareAddresses,
        commands: Sender<WorkerCommand>,
    ) -> io::Result<(Self, FirewallRefresher)> {
        let (address, firewall) = take_over(&place)?;
        let shared = Arc::new(RefresherState::default());

        // `InterfaceAddress` adds the address to the interface only while the address is protected.
        // It also maintains `is_protected`, for threads that must not wait for its lock.
        let interface_address =
            InterfaceAddress::new(address, layers, Arc::clone(&shared.is_protected))?;

        let handle = FirewallRefresher {
            commands: Arc::new(commands),
            link: interface_address.link_watch(),
            shared: Arc::clone(&shared),
        };
        let worker = Self {
            place,
            layers,
            earlier,
            nodes,
            interface_address: Arc::new(Mutex::new(interface_address)),
            firewall,
            shared,
            commands: Arc::downgrade(&handle.commands),
            holding: None,
            membership: None,
            announcing: None,
            is_removed: true,
        };
        Ok((worker, handle))
    }

    fn run(mut self, commands: &Receiver<WorkerCommand>) {
        let _ended = ExitGuard(Arc::clone(&self.shared));
        loop {
            let command = if self.membership.is_none()
                && let Some(holding) = &self.holding
            {
                // Outside the group, this thread refreshes the window itself.
                let due = holding.unblocked_at + REFRESH_INTERVAL;
                commands.recv_timeout(due.saturating_duration_since(Instant::now()))
            } else {
                commands.recv().map_err(|_| RecvTimeoutError::Disconnected)
            };

            // The group must not write a window while this thread changes the rules.
            self.membership = None;
            match command {
                Ok(command) => self.execute(command),
                Err(RecvTimeoutError::Timeout) => self.refresh(),
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }

        if let Err(error) = self.remove() {
            tracing::error!(ip = %self.place.address, %error, "removing a floating IP failed");
        }
    }

    fn execute(&mut self, command: WorkerCommand) {
        let (done, result) = match command {
            WorkerCommand::Prepare(lease, done) => (done, self.prepare(lease)),
            WorkerCommand::Unblock(lease, done) => (done, self.unblock(lease)),
            WorkerCommand::Block(done) => (done, self.block()),
            WorkerCommand::Remove(done) => (done, self.remove()),
            WorkerCommand::Refresh => return self.refresh(),
        };
        if let Err(error) = &result {
            self.set_error(ErrorSource::Unblock, Some(error.to_string()));
        }
        let _gone = done.send(result);
    }

    /// Adds the address to its interface for the duration of a lease, ready for [`Self::unblock`].
    /// The rules come first, because they block the address in time if this process freezes.
    ///
    /// The call rebuilds incomplete rules, and destroys the connections of earlier holders. It
    /// fails if the interface is down.
    fn prepare(&mut self, lease: Lease) -> io::Result<()> {
        // This comes first, so that `block` and `remove` also clean up after a failure below.
        self.is_removed = false;

        // If a previous lease is still recorded, the address may have gained connections under it.
        // `destroy_stale_connections` would miss them in the cached list of sockets.
        if self.holding.is_some() {
            stale_sockets::invalidate_connection_cache();
        }

        // The address must not be on the interface while its rules are incomplete.
        if !self.firewall.verify()? {
            self.interface_address
                .lock()
                .mark_unprotected_and_remove()?;
            self.firewall.rebuild()?;
        }

        if self.layers.second_gate {
            self.firewall.add_second_gate()?;
        }

        // The rules are complete now. Without this mark, `add_under_lease` would skip an address
        // that was unprotected.
        let mut interface_address = self.interface_address.lock();
        interface_address.mark_protected()?;

        destroy_stale_connections(self.place.address);

        // The kernel removes the address when its lifetime ends, so a thread keeps extending that.
        interface_address.add_under_lease(lease.clone())?;
        let refreshed = Arc::clone(&self.interface_address);
        let shared = Arc::clone(&self.shared);
        thread::Builder::new()
            .name("address".to_owned())
            .spawn(move || refresh_lifetime(&refreshed, &lease, &shared))?;

        // `unblock` announces the address, and the kernel must accept its packets by then.
        interface_address.wait_for_local_route()
    }

    /// Lets the traffic of a prepared address pass for a first window, and leaves the next windows
    /// to the group. A new thread announces the address, and watches for other hosts that answer
    /// for it.
    fn unblock(&mut self, lease: Lease) -> io::Result<()> {
        if !self.unblock_once(&lease)? {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the lease expired before the address could be unblocked",
            ));
        }

        // The first window has shown that the rules are in place. This call also reads the
        // interface for the announcer, and fails if it is down.
        let interface = self.interface_address.lock().mark_protected()?;
        let link = self.interface_address.lock().link_watch();
        self.holding = Some(ActiveLease {
            lease: lease.clone(),
            unblocked_at: Instant::now(),
        });
        self.join_group(&lease);

        let announcer = AddressAnnouncer::new(self.place.address, &interface, link);
        self.start_announcing(announcer, lease)
    }

    /// Runs the announcer on a new thread until the lease ends. It also makes the clients of
    /// earlier owners notice that their connections are gone, and reports a conflicting host.
    fn start_announcing(&mut self, announcer: AddressAnnouncer, lease: Lease) -> io::Result<()> {
        let earlier = Arc::clone(&self.earlier);
        let token = lease.token();
        let earlier_connections = Arc::new(move || earlier(token));
        let shared = Arc::clone(&self.shared);
        let conflict_state = Arc::clone(&self.shared);
        let ip = self.place.address;

        // The number keeps late reports of this announcer from counting under a later lease.
        let holding_period = self.shared.reset_conflict();

        // A stranger must not be able to block the address. Another node claims it only as owner.
        let (nodes, claimed) = (self.nodes.clone(), lease.clone());
        let on_claim = move |claimant| {
            if nodes.contains(claimant) {
                claimed.doubt();
            }
        };

        let permission = move || {
            if !lease.holds() {
                SendPermission::Ended
            } else if shared.unblocked.load(Ordering::Acquire) && !lease.is_in_doubt() {
                SendPermission::Granted
            } else {
                SendPermission::Paused
            }
        };

        let announcing = thread::Builder::new()
            .name("announcements".to_owned())
            .spawn(move || {
                announcer.run(permission, earlier_connections, on_claim, |foreign_host| {
                    conflict_state.record_conflict(holding_period, foreign_host, ip);
                });
            })?;
        self.announcing = Some(announcing);
        Ok(())
    }

    /// Unblocks the address for another window if the lease is valid. Returns whether it did.
    fn unblock_once(&mut self, lease: &Lease) -> io::Result<bool> {
        if !self.shared.is_protected.load(Ordering::Acquire) {
            self.restore_rules()?;
        }

        let layers = self.layers;
        let unblocked = match self.firewall.unblock(|| layers.window(lease)) {
            Err(UnblockError::Unprotected) => {
                self.shared.unblocked.store(false, Ordering::Release);
                self.restore_rules()?;
                self.firewall.unblock(|| layers.window(lease))
            }
            unblocked => unblocked,
        };
        self.shared
            .unblocked
            .store(matches!(unblocked, Ok(true)), Ordering::Release);

        let unblocked = unblocked.map_err(io::Error::other)?;
        self.set_error(ErrorSource::Unblock, None);
        Ok(unblocked)
    }

    /// Restores the rules. Removes the address first, because without rules a freeze would leave it
    /// unblocked.
    fn restore_rules(&mut self) -> io::Result<()> {
        let mut interface_address = self.interface_address.lock();
        interface_address.mark_unprotected_and_remove()?;
        tracing::error!(
            ip = %self.place.address,
            interface = %self.place.interface,
            "{}: the address was removed until they were restored; do not flush them (`nft \
             flush ruleset`, a firewall restart)",
            UnblockError::Unprotected
        );
        self.firewall.rebuild()?;
        interface_address.mark_protected()?;
        interface_address.refresh().map(drop)
    }

    /// Refreshes the window, or blocks the address permanently once the lease has expired.
    fn refresh(&mut self) {
        let Some(holding) = &mut self.holding else {
            return;
        };

        holding.unblocked_at = Instant::now();
        let lease = holding.lease.clone();
        look_for_pause();

        let unblocked = if !lease.holds() {
            self.block().map(|()| false)
        } else if lease.is_in_doubt() {
            self.close_window().map(|()| false)
        } else {
            self.unblock_once(&lease)
        };
        match unblocked {
            Ok(true) => self.join_group(&lease),
            Ok(false) => {}
            Err(error) => self.set_error(ErrorSource::Unblock, Some(error.to_string())),
        }
    }

    /// Blocks the address until the next window. Its lease and its connections stay.
    fn close_window(&self) -> io::Result<()> {
        if !self.shared.unblocked.swap(false, Ordering::AcqRel) {
            return Ok(());
        }

        let blocked = self.firewall.block();
        tracing::warn!(
            ip = %self.place.address,
            "this machine was paused, or another node claims the floating IP; it is blocked until \
             the next renewal of its lease"
        );
        blocked
    }

    /// Leaves the next refreshes to the group. This thread keeps them if the group cannot start.
    fn join_group(&mut self, lease: &Lease) {
        let lease = lease.clone();
        let layers = self.layers;
        let is_protected = Arc::clone(&self.shared.is_protected);
        let window = Box::new(move || {
            let window = layers.window(&lease)?;
            is_protected.load(Ordering::Acquire).then_some(window)
        });

        let commands = Weak::clone(&self.commands);
        let on_return = Box::new(move || {
            if let Some(commands) = commands.upgrade() {
                drop(commands.send(WorkerCommand::Refresh));
            }
        });

        self.membership = refresh_group::join(Member {
            firewall: self.firewall.clone(),
            window,
            on_return,
        })
        .ok();
    }

    /// Ends the lease, blocks the address with the rules, and takes it off the interface.
    ///
    /// The rules alone would not suffice. Only the refreshes notice missing rules, and they stop
    /// here. After `nft flush ruleset`, an address on the interface would thus answer again.
    ///
    /// The address counts as unprotected afterwards, so the lifetime's thread cannot add it again.
    /// A failure to block is only logged. A failure to remove the address or to rebuild incomplete
    /// rules is returned.
    fn block(&mut self) -> io::Result<()> {
        // Another program may use a removed address by now, so neither it nor its rules are
        // touched.
        if self.is_removed {
            return Ok(());
        }

        let held = self.holding.take();
        if let Some(holding) = &held {
            // All clones of the lease end too, which stops all code that answers under it.
            holding.lease.end();
            self.shared.reset_conflict();
        }
        self.shared.unblocked.store(false, Ordering::Release);

        // The announcer wakes, sees that the lease has ended, and exits.
        if let Some(announcing) = &self.announcing {
            announcing.thread().unpark();
        }

        let has_complete_rules = self
            .firewall
            .block()
            .and_then(|()| self.firewall.is_complete());

        // The address may have gained connections, which the next `prepare` must find.
        if held.is_some() {
            stale_sockets::invalidate_connection_cache();
        }
        self.interface_address
            .lock()
            .mark_unprotected_and_remove()?;

        let restored = match has_complete_rules {
            Ok(true) => Ok(()),
            // Without the rules, sockets that close now would send packets: an IPv6 socket does so
            // even without its address.
            Ok(false) => self.firewall.rebuild(),
            // The removal above has succeeded, so this host no longer answers for the address.
            Err(error) => {
                tracing::warn!(
                    ip = %self.place.address,
                    %error,
                    "blocking failed; the address was removed instead"
                );
                Ok(())
            }
        };
        self.firewall.remove_second_gate().and(restored)
    }

    /// Blocks the address, removes it even if blocking failed, and verifies the removal.
    fn remove(&mut self) -> io::Result<()> {
        if self.is_removed {
            return Ok(());
        }

        let blocked = self.block();
        self.interface_address.lock().clear()?;
        blocked?;

        let announcing = self.announcing.take();
        if !self.firewall.blocks_raw_frames()
            && let Some(announcing) = announcing
        {
            // Without the egress rule, only the announcer's own lease check stops its next frame.
            drop(announcing.join());
        }

        self.set_error(ErrorSource::Unblock, None);
        self.set_error(ErrorSource::Address, None);
        self.is_removed = true;
        Ok(())
    }

    fn set_error(&self, about: ErrorSource, error: Option<String>) {
        self.shared.set_error(about, error, self.place.address);
    }
}

impl RefresherState {
    fn errors(&self) -> MutexGuard<'_, [Option<String>; 2]> {
        self.errors.lock()
    }

    fn conflict(&self) -> MutexGuard<'_, AddressConflict> {
        self.conflict.lock()
    }

    /// Clears the conflict state when a holding period starts or ends. Returns the new period's
    /// number.
    fn reset_conflict(&self) -> u64 {
        let mut conflict = self.conflict();
        *conflict = AddressConflict {
            holding: conflict.holding + 1,
            known: None,
        };
        conflict.holding
    }

    /// Records the conflicting host, and logs changes.
    fn record_conflict(&self, holding: u64, foreign_host: Option<HardwareAddress>, ip: IpAddr) {
        let mut conflict = self.conflict();
        if conflict.holding != holding || conflict.known == foreign_host {
            return;
        }

        conflict.known = foreign_host;
        drop(conflict);
        match foreign_host {
            Some(hardware) => tracing::error!(
                %ip,
                %hardware,
                "another host answers for a floating IP, so clients may reach either; find it \
                 by this hardware address (the switch knows its port) and remove the address \
                 from it"
            ),
            None => tracing::info!(%ip, "address conflict resolved"),
        }
    }

    /// Records an error, and logs it if it is new.
    fn set_error(&self, about: ErrorSource, error: Option<String>, ip: IpAddr) {
        let mut errors = self.errors();
        let known = &mut errors[about as usize];
        if *known != error {
            if let Some(error) = &error {
                tracing::error!(%ip, %error, "maintaining a floating IP failed");
            }
            *known = error;
        }
    }
}

/// Destroys the connections that earlier holders left at an address. They would send under an old
/// token once the address is unblocked.
fn destroy_stale_connections(ip: IpAddr) {
    match stale_sockets::destroy_connections(ip) {
        Ok(0) => {}
        Ok(count) => {
            tracing::info!(%ip, count, "stale connections of an earlier incarnation destroyed");
        }
        // The takeover continues, because an outage would be worse than a late response.
        Err(error) => tracing::warn!(
            %ip,
            %error,
            "kernel cannot destroy stale connections; they may still send data"
        ),
    }
}

/// Refreshes the address's lifetime while the lease is valid.
fn refresh_lifetime(
    interface_address: &Mutex<InterfaceAddress>,
    lease: &Lease,
    shared: &RefresherState,
) {
    while lease.holds() {
        thread::sleep(LIFETIME_REFRESH_INTERVAL);
        let mut interface_address = interface_address.lock();
        // A later lease has its own thread.
        if !lease.holds() {
            return;
        }
        let error = interface_address
            .refresh_periodically()
            .err()
            .map(|error| error.to_string());
        shared.set_error(ErrorSource::Address, error, interface_address.ip());
    }
}
