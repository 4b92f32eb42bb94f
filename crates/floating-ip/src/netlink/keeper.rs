//! The thread that keeps an address unblocked, one short window at a time, while its lease is valid.
//!
//! The windows are short, so this is a dedicated thread that other work cannot delay. The address is blocked
//! as soon as the thread stops running. Calls that may wait long in the kernel run on two other threads, for
//! the address's lifetime and for announcements. They wait for the lock over all interfaces, or for a grace
//! period when a raw socket closes. That took seconds on a busy machine.

use super::address::Address;
use super::announce::Announcing;
use super::firewall::{Firewall, NotLit};
use super::layers::Layers;
use super::orphans;
use super::presence::Presence;
use crate::clock::Lease;
use crate::connection::Connection;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use twinsite_machine::raise_thread_priority;
use twinsite_model::{HardwareAddress, Token};

/// Longest window for which an address is unblocked. A frozen holder's kernel keeps answering for this long.
pub const LIT_AT_MOST: Duration = Duration::from_millis(160);
/// Interval between refreshes of the window. Several may be late before the window expires.
const LIT_EVERY: Duration = Duration::from_millis(40);
/// Interval between refreshes of the address's lifetime.
const ADDRESS_EVERY: Duration = Duration::from_millis(500);

/// The name, address and interface of a floating IP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) name: String,
    pub(super) address: IpAddr,
    pub(super) interface: String,
}

/// Returns the connections that were open under tokens older than the given one.
pub(super) type Earlier = Arc<dyn Fn(Token) -> Vec<Connection> + Send + Sync>;

type Done = oneshot::Sender<io::Result<()>>;

enum Order {
    /// Installs the rules in the blocked state, then adds the address for the duration of this lease.
    Prepare(Lease, Done),
    /// Unblocks the address for the duration of this lease.
    Light(Lease, Done),
    /// Blocks the address.
    Darken(Done),
    /// Blocks and removes the address.
    Remove(Done),
}

/// Handle of the thread. Dropping it releases the address; the rules remain in the blocked state.
pub(super) struct Keeper {
    orders: Sender<Order>,
    shared: Arc<Shared>,
}

/// State shared between the handle and the threads.
#[derive(Default)]
struct Shared {
    lit: AtomicBool,
    /// Whether the rules are in place.
    guarded: Arc<AtomicBool>,
    /// Whether the thread has exited, for any reason.
    ended: AtomicBool,
    /// The current firewall error and the current address error. Each is cleared on recovery.
    errors: Mutex<[Option<String>; 2]>,
    /// Conflict state of the current holding period.
    strangers: Mutex<Strangers>,
}

/// Another host that answers for the address, as detected during one holding period.
#[derive(Default)]
struct Strangers {
    /// Number of the holding period. Reports from an earlier one are ignored: its thread may still be in the
    /// kernel, closing a socket.
    holding: u64,
    known: Option<HardwareAddress>,
}

/// The source of an error.
#[derive(Clone, Copy)]
enum About {
    Light,
    Address,
}

/// Installs the blocking rules and removes the address, replacing any state of an earlier incarnation.
pub(super) fn take_over(place: &Place) -> io::Result<(Address, Firewall)> {
    let mut address = Address::open(place.address, &place.interface)?;
    address.interface()?;
    let firewall = Firewall::establish(&place.name, place.address, &place.interface)?;
    address.clear()?;
    Ok((address, firewall))
}

/// Cleans up after an exited process: blocks the address, removes it, and verifies the removal.
pub(super) fn clear(place: &Place) -> io::Result<()> {
    let darkened = Firewall::over(&place.name, place.address, &place.interface)
        .and_then(|mut firewall| firewall.darken());
    // Remove the address even if blocking failed.
    Address::open(place.address, &place.interface)?.clear()?;
    darkened
}

impl Keeper {
    /// Takes over the address and starts the thread.
    pub(super) fn start(place: Place, layers: Layers, earlier: Earlier) -> io::Result<Self> {
        let (address, firewall) = take_over(&place)?;
        let (orders, given) = channel();
        let shared = Arc::new(Shared::default());
        let presence = Presence::new(address, layers, Arc::clone(&shared.guarded))?;
        let presence = Arc::new(Mutex::new(presence));
        let (holding, announcing) = (None, None);
        let of_worker = Arc::clone(&shared);
        let worker =
            Worker { place, layers, earlier, presence, firewall, shared: of_worker, holding, announcing };
        thread::Builder::new().name("floating-ip".to_owned()).spawn(move || worker.run(&given))?;
        Ok(Self { orders, shared })
    }

    pub(super) async fn prepare(&self, lease: Lease) -> io::Result<()> {
        self.order(|done| Order::Prepare(lease, done)).await
    }

    pub(super) async fn light(&self, lease: Lease) -> io::Result<()> {
        self.order(|done| Order::Light(lease, done)).await
    }

    pub(super) async fn darken(&self) -> io::Result<()> {
        self.order(Order::Darken).await
    }

    /// Blocks the address without waiting for the result.
    pub(super) fn begin_to_darken(&self) {
        let (done, _) = oneshot::channel();
        drop(self.orders.send(Order::Darken(done)));
    }

    pub(super) async fn remove(&self) -> io::Result<()> {
        self.order(Order::Remove).await
    }

    /// Whether the last attempt to unblock succeeded.
    pub(super) fn is_lit(&self) -> bool {
        self.shared.lit.load(Ordering::Acquire)
    }

    /// Whether the thread has exited because of a bug, leaving the address unmanaged.
    pub(super) fn has_ended(&self) -> bool {
        self.shared.ended.load(Ordering::Acquire)
    }

    /// Another host that answers for the address too.
    pub(super) fn stranger(&self) -> Option<HardwareAddress> {
        self.shared.strangers().known
    }

    /// The current error, if any.
    pub(super) fn error(&self) -> Option<String> {
        self.shared.errors().iter().flatten().next().cloned()
    }

    async fn order(&self, order: impl FnOnce(Done) -> Order) -> io::Result<()> {
        let (done, answered) = oneshot::channel();
        let gone = || io::Error::other("the thread that keeps the address has ended");
        self.orders.send(order(done)).map_err(|_| gone())?;
        answered.await.map_err(|_| gone())?
    }
}

struct Worker {
    place: Place,
    layers: Layers,
    earlier: Earlier,
    presence: Arc<Mutex<Presence>>,
    firewall: Firewall,
    shared: Arc<Shared>,
    holding: Option<Holding>,
    announcing: Option<JoinHandle<()>>,
}

/// The current lease, and the time of the last refresh.
struct Holding {
    lease: Lease,
    lit_at: Instant,
}

/// Marks the thread as exited on drop, including after a panic.
struct Ended(Arc<Shared>);

impl Drop for Ended {
    fn drop(&mut self) {
        self.0.lit.store(false, Ordering::Release);
        self.0.ended.store(true, Ordering::Release);
    }
}

impl Worker {
    fn run(mut self, orders: &Receiver<Order>) {
        let _ended = Ended(Arc::clone(&self.shared));
        raise_thread_priority();
        loop {
            let due = self.holding.as_ref().map(|holding| holding.lit_at + LIT_EVERY);
            let order = match due {
                Some(due) => orders.recv_timeout(due.saturating_duration_since(Instant::now())),
                None => orders.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            match order {
                Ok(order) => self.carry_out(order),
                Err(RecvTimeoutError::Timeout) => self.keep(),
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        if let Err(error) = self.remove() {
            tracing::error!(ip = %self.place.address, %error, "removing a floating IP failed");
        }
    }

    fn carry_out(&mut self, order: Order) {
        let (done, result) = match order {
            Order::Prepare(lease, done) => (done, self.prepare(lease)),
            Order::Light(lease, done) => (done, self.light(lease)),
            Order::Darken(done) => (done, self.darken()),
            Order::Remove(done) => (done, self.remove()),
        };
        if let Err(error) = &result {
            self.say(About::Light, Some(error.to_string()));
        }
        let _gone = done.send(result);
    }

    /// Installs the rules before it adds the address.
    fn prepare(&mut self, lease: Lease) -> io::Result<()> {
        if !self.firewall.is_complete()? {
            locked(&self.presence).unguard()?;
            self.firewall.rebuild()?;
        }
        let mut presence = locked(&self.presence);
        presence.guard()?;
        match orphans::break_off(self.place.address) {
            Ok(0) => {}
            Ok(count) => {
                tracing::info!(ip = %self.place.address, count, "stale connections of an earlier incarnation destroyed");
            }
            // An outage would be worse than a late response.
            Err(error) => tracing::warn!(
                ip = %self.place.address, %error,
                "kernel cannot destroy stale connections; they may still send data"
            ),
        }
        presence.begin(lease)?;
        presence.wait_delivered()
    }

    fn light(&mut self, lease: Lease) -> io::Result<()> {
        if !self.lit(&lease)? {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "its lease was over before it could be lit"));
        }
        let interface = locked(&self.presence).guard()?;
        self.holding = Some(Holding { lease: lease.clone(), lit_at: Instant::now() });
        let (presence, shared) = (Arc::clone(&self.presence), Arc::clone(&self.shared));
        let lifetime = lease.clone();
        thread::Builder::new()
            .name("address".to_owned())
            .spawn(move || keep_address(&presence, &lifetime, &shared))?;
        let announcing = Announcing::new(self.place.address, &self.place.interface, &interface);
        let (earlier, token) = (Arc::clone(&self.earlier), lease.token());
        let orphans = Arc::new(move || earlier(token));
        let (shared, noted, ip) = (Arc::clone(&self.shared), Arc::clone(&self.shared), self.place.address);
        let holding = self.shared.listen_anew();
        let is_lit = move || lease.holds().then(|| shared.lit.load(Ordering::Acquire));
        let announcing = thread::Builder::new().name("announcements".to_owned()).spawn(move || {
            announcing.run(is_lit, orphans, |stranger| noted.note_stranger(holding, stranger, ip));
        })?;
        self.announcing = Some(announcing);
        Ok(())
    }

    /// Unblocks the address for another window if the lease is valid. Returns whether it did.
    fn lit(&mut self, lease: &Lease) -> io::Result<bool> {
        if !self.shared.guarded.load(Ordering::Acquire) {
            self.protect_again()?;
        }
        let layers = self.layers;
        let lit = match self.firewall.lighten(|| layers.moment(lease)) {
            Err(NotLit::Unprotected) => {
                self.shared.lit.store(false, Ordering::Release);
                self.protect_again()?;
                self.firewall.lighten(|| layers.moment(lease))
            }
            lit => lit,
        };
        self.shared.lit.store(matches!(lit, Ok(true)), Ordering::Release);
        let lit = lit.map_err(io::Error::other)?;
        self.say(About::Light, None);
        Ok(lit)
    }

    /// Restores the rules. Removes the address first, because without rules a freeze would leave it unblocked.
    fn protect_again(&mut self) -> io::Result<()> {
        let mut presence = locked(&self.presence);
        presence.unguard()?;
        tracing::error!(
            ip = %self.place.address, interface = %self.place.interface,
            "{}: the address was removed until they were restored; do not flush them (`nft flush ruleset`, a firewall restart)",
            NotLit::Unprotected
        );
        self.firewall.rebuild()?;
        presence.guard()?;
        presence.keep().map(drop)
    }

    /// Refreshes the window, or blocks the address permanently once the lease has expired.
    fn keep(&mut self) {
        let Some(holding) = &mut self.holding else { return };
        holding.lit_at = Instant::now();
        let lease = holding.lease.clone();
        let kept = if lease.holds() { self.lit(&lease).map(drop) } else { self.darken() };
        if let Err(error) = kept {
            self.say(About::Light, Some(error.to_string()));
        }
    }

    /// Blocks the address with the rules. Removes the address instead if that fails or the rules are incomplete.
    fn darken(&mut self) -> io::Result<()> {
        if let Some(holding) = self.holding.take() {
            holding.lease.end();
            self.shared.listen_anew();
        }
        self.shared.lit.store(false, Ordering::Release);
        let darkened = self.firewall.darken().and_then(|()| self.firewall.is_complete());
        match darkened {
            Ok(true) => Ok(()),
            Ok(false) => {
                locked(&self.presence).unguard()?;
                // Otherwise sockets closed now would send packets: an IPv6 socket does so even without its address.
                self.firewall.rebuild()
            }
            Err(error) => {
                locked(&self.presence).unguard()?;
                tracing::warn!(ip = %self.place.address, %error, "blocking failed; the address was removed instead");
                Ok(())
            }
        }
    }

    /// Blocks the address, removes it even if blocking failed, and verifies the removal.
    fn remove(&mut self) -> io::Result<()> {
        let darkened = self.darken();
        locked(&self.presence).clear()?;
        darkened?;
        if let Some(announcing) = self.announcing.take().filter(|_| !self.firewall.holds_frames_back()) {
            // Without the egress rule, only the announcer's own lease check stops its next frame.
            drop(announcing.join());
        }
        self.say(About::Light, None);
        self.say(About::Address, None);
        Ok(())
    }

    fn say(&self, about: About, error: Option<String>) {
        self.shared.say(about, error, self.place.address);
    }
}

impl Shared {
    fn errors(&self) -> MutexGuard<'_, [Option<String>; 2]> {
        self.errors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn strangers(&self) -> MutexGuard<'_, Strangers> {
        self.strangers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Clears the conflict state when a holding period starts or ends. Returns the new period's number.
    fn listen_anew(&self) -> u64 {
        let mut strangers = self.strangers();
        *strangers = Strangers { holding: strangers.holding + 1, known: None };
        strangers.holding
    }

    /// Records the conflicting host, and logs changes.
    fn note_stranger(&self, holding: u64, stranger: Option<HardwareAddress>, ip: IpAddr) {
        let mut strangers = self.strangers();
        if strangers.holding != holding || strangers.known == stranger {
            return;
        }
        strangers.known = stranger;
        drop(strangers);
        match stranger {
            Some(hardware) => tracing::error!(
                %ip, %hardware,
                "another host answers for a floating IP, so clients may reach either; find it by this hardware address (the switch knows its port) and remove the address from it"
            ),
            None => tracing::info!(%ip, "address conflict resolved"),
        }
    }

    /// Records an error, and logs it if it is new.
    fn say(&self, about: About, error: Option<String>, ip: IpAddr) {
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

/// Refreshes the address's lifetime while the lease is valid.
fn keep_address(presence: &Mutex<Presence>, lease: &Lease, shared: &Shared) {
    while lease.holds() {
        thread::sleep(ADDRESS_EVERY);
        let mut presence = locked(presence);
        // A later lease has its own thread.
        if !lease.holds() {
            return;
        }
        let error = presence.keep().err().map(|error| error.to_string());
        shared.say(About::Address, error, presence.ip());
    }
}

fn locked(presence: &Mutex<Presence>) -> MutexGuard<'_, Presence> {
    presence.lock().unwrap_or_else(PoisonError::into_inner)
}
