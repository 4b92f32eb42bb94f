//! The host's side of an address that a provider may route to it.
//!
//! Every possible owner always has the address, and serves all traffic that arrives. No second host
//! can answer, because the provider sends packets to one server only. A move thus takes only as
//! long as the provider's change, and a restart interrupts service only while it lasts. An owner
//! without lease or quorum keeps serving the clients that still reach it. Only the claim to hold
//! the address follows the lease.
//!
//! The host's network configuration assigns the address, or this program adds it to an interface
//! and leaves it there. With failover by DNS, the host serves in the same way at its own addresses.

use crate::clock::Lease;
use crate::host_networks::local_address;
use crate::netlink;
use crate::ports::{self, PortListeners};
use crate::provider::{
    AddressProvider, AddressProviderError, ConnectionAcceptor, Fencing, Observation, ProviderFuture,
};
use parking_lot::{Mutex, MutexGuard};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use twinsite_model::{BootTime, FloatingIpName, InterfaceName, Token};

const ADMISSION_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Time after which a changed admission has taken effect.
pub const ADMISSION_DELAY: Duration =
    ADMISSION_CHECK_INTERVAL.saturating_add(Duration::from_millis(20));
/// Number of admission checks between checks that the address is assigned.
const CHECKS_PER_ASSIGNMENT_CHECK: u32 = 10;

/// The clients that a host serves at a routed address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Admission {
    /// All clients.
    Open = 0,
    /// Existing connections only.
    NothingNew = 1,
    /// No clients.
    Closed = 2,
}

/// The addresses at which the clients arrive.
pub enum Entrance {
    /// An address that every candidate has. `interface` receives it if the host lacks it, which
    /// needs `CAP_NET_ADMIN`.
    Shared {
        address: IpAddr,
        interface: Option<InterfaceName>,
    },
    /// This host's own public addresses, as the function returns them. They may change.
    Own(Box<dyn Fn() -> Vec<IpAddr> + Send + Sync>),
}

impl Entrance {
    /// Returns the local addresses to listen at. It may block briefly.
    fn prepare(&self) -> Result<Vec<IpAddr>, AddressProviderError> {
        match self {
            Self::Shared { address, interface } => {
                match interface {
                    Some(interface) => netlink::ensure_assigned(*address, interface)?,
                    None => netlink::check_assigned(*address)?,
                }
                Ok(vec![*address])
            }
            Self::Own(public_addresses) => {
                // A missing IP version must not stop the other one.
                let public = public_addresses();
                let local: Vec<_> = public.iter().copied().filter_map(local_address).collect();
                match public.first() {
                    Some(address) if local.is_empty() => {
                        Err(AddressProviderError::NoWayTo(*address))
                    }
                    _ => Ok(local),
                }
            }
        }
    }

    /// Returns a public address whose packets cannot arrive at this host.
    fn missing_address(&self) -> Option<IpAddr> {
        let Self::Own(public_addresses) = self else {
            return None;
        };
        let mut public = public_addresses().into_iter();
        public.find(|address| local_address(*address).is_none())
    }
}

/// Permission to answer at a routed address, valid while this host serves there.
#[derive(Clone)]
pub struct ServePermit(Arc<State>);

impl ServePermit {
    /// The newest token under which this host has held the address; generation and epoch zero if it
    /// never did.
    pub fn token(&self) -> Token {
        self.0
            .lease()
            .as_ref()
            .map_or(Token::new(0, 0), Lease::token)
    }

    /// Whether data may be sent.
    pub fn holds(&self) -> bool {
        self.0.admission.load(Ordering::Acquire) != Admission::Closed as u8
    }
}

struct State {
    ip: FloatingIpName,
    entrance: Entrance,
    /// The local addresses of the entrance, as of the last check.
    hosts: Mutex<Vec<IpAddr>>,
    ports: Mutex<Vec<u16>>,
    /// Notified when `ports` changes.
    ports_changed: Notify,
    admission: AtomicU8,
    /// The lease that allows this node to claim the address.
    lease: Mutex<Option<Lease>>,
    /// Why the address cannot be served. Holds a placeholder until the first check.
    failure: Mutex<Option<String>>,
    /// Why one of its ports is not open while others are.
    closed_port: Mutex<Option<String>>,
}

impl State {
    fn lease(&self) -> MutexGuard<'_, Option<Lease>> {
        self.lease.lock()
    }

    fn error(&self) -> MutexGuard<'_, Option<String>> {
        self.failure.lock()
    }

    /// Returns the socket addresses to serve.
    fn addresses(&self) -> Vec<SocketAddr> {
        let ports = self.ports.lock().clone();
        let hosts = self.hosts.lock();
        hosts
            .iter()
            .flat_map(|host| ports::at(*host, &ports))
            .collect()
    }

    fn closed_port(&self) -> MutexGuard<'_, Option<String>> {
        self.closed_port.lock()
    }

    /// Records the error, and logs failures and recoveries.
    fn set_error(&self, failure: Option<String>) {
        let before = std::mem::replace(&mut *self.error(), failure.clone());
        match failure {
            Some(why) if before.as_ref() != Some(&why) => {
                tracing::error!(ip = %self.ip, %why, "routed floating IP cannot be served");
            }
            None if before.is_some() => {
                tracing::info!(ip = %self.ip, "routed floating IP is served");
            }
            Some(_) | None => {}
        }
    }

    fn ensure_assigned(&self) -> Result<(), AddressProviderError> {
        let hosts = self.entrance.prepare()?;
        *self.hosts.lock() = hosts;
        Ok(())
    }
}

/// Checks that this host has a routed address, or could add it to the interface. Read-only.
///
/// # Errors
///
/// The missing address or interface, with the remedy.
pub fn preflight_check_routed(
    address: IpAddr,
    interface: Option<&InterfaceName>,
) -> Result<(), AddressProviderError> {
    match interface {
        Some(interface) => netlink::check_assignable(address, interface),
        None => netlink::check_assigned(address),
    }
}

/// One routed address on this host, with its ports.
pub struct RoutedAddress {
    state: Arc<State>,
    _stop: DropGuard,
}

impl RoutedAddress {
    /// Starts to serve as far as `admission` allows; it is polled several times a second.
    /// `accepted` creates the connection handler.
    pub fn start(
        ip: &FloatingIpName,
        entrance: Entrance,
        ports: &[u16],
        accepted: impl FnOnce(ServePermit) -> Arc<dyn ConnectionAcceptor>,
        admission: impl Fn() -> Admission + Send + 'static,
    ) -> Self {
        let hosts = match &entrance {
            Entrance::Shared { address, .. } => vec![*address],
            Entrance::Own(public_addresses) => public_addresses(),
        };
        let state = Arc::new(State {
            ip: ip.clone(),
            entrance,
            hosts: Mutex::new(hosts),
            ports: Mutex::new(ports.to_vec()),
            ports_changed: Notify::new(),
            admission: AtomicU8::new(Admission::Closed as u8),
            lease: Mutex::default(),
            failure: Mutex::new(Some("the address has not been checked yet".to_owned())),
            closed_port: Mutex::default(),
        });

        let acceptor = accepted(ServePermit(Arc::clone(&state)));
        let stop = CancellationToken::new();
        let address_listeners = AddressListeners {
            state: Arc::clone(&state),
            acceptor,
            listening: PortListeners::default(),
        };
        tokio::spawn(address_listeners.run(admission, stop.clone()));
        Self {
            state,
            _stop: stop.drop_guard(),
        }
    }
}

struct AddressListeners {
    state: Arc<State>,
    acceptor: Arc<dyn ConnectionAcceptor>,
    listening: PortListeners,
}

impl AddressListeners {
    async fn run(mut self, admission: impl Fn() -> Admission + Send, stop: CancellationToken) {
        let mut check_count = 0_u32;
        loop {
            let wanted = admission();
            self.state.admission.store(wanted as u8, Ordering::Release);
            if wanted != Admission::Open {
                self.close().await;
                // Closed on purpose, so this is not logged.
                *self.state.error() =
                    Some("no quorum is known, or this node is stopping".to_owned());
                check_count = 0;
            } else if check_count.is_multiple_of(CHECKS_PER_ASSIGNMENT_CHECK) || !self.are_open() {
                let served = self.open().await;
                self.state
                    .set_error(served.err().map(|error| error.to_string()));
            }

            check_count = check_count.wrapping_add(1);
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                () = self.state.ports_changed.notified() => {}
                () = sleep(ADMISSION_CHECK_INTERVAL) => {}
            }
        }

        self.close().await;
        self.state
            .admission
            .store(Admission::Closed as u8, Ordering::Release);
    }

    fn are_open(&self) -> bool {
        self.listening.are_at(&self.state.addresses())
    }

    /// Opens missing ports and closes unwanted ones, while the others keep serving.
    async fn open(&mut self) -> Result<(), AddressProviderError> {
        let state = Arc::clone(&self.state);
        // The netlink request may block briefly.
        let assigned = tokio::task::spawn_blocking(move || state.ensure_assigned()).await;
        assigned.unwrap_or(Ok(()))?; // the process is shutting down

        let addresses = self.state.addresses();
        let opened = self
            .listening
            .open(&addresses, &self.acceptor, &Handle::current());
        let missing = self.state.entrance.missing_address();
        let missing = missing.map(|address| AddressProviderError::NoWayTo(address).to_string());
        *self.state.closed_port() = self.listening.error().or(missing);
        opened?;
        for unwanted in self.listening.take_others(&addresses) {
            unwanted.stop().await;
        }
        Ok(())
    }

    async fn close(&mut self) {
        for listening in self.listening.take_all() {
            listening.stop().await;
        }
    }
}

impl AddressProvider for RoutedAddress {
    fn fencing(&self) -> Fencing {
        Fencing::RoutedToOne
    }

    fn hold(
        &self,
        token: Token,
        until: BootTime,
    ) -> ProviderFuture<'_, Result<(), AddressProviderError>> {
        let failure = self.state.error().clone();
        if failure.is_none() {
            let mut lease = self.state.lease();
            // An ended lease has the deadline zero, and cannot be extended.
            match lease
                .as_ref()
                .filter(|lease| lease.token() == token && lease.until() > BootTime::default())
            {
                Some(lease) => lease.extend(until),
                None => *lease = Some(Lease::new(token, until)),
            }
        }

        let host = self.state.hosts.lock().first().copied();
        let port = self.state.ports.lock().first().copied();
        let address = SocketAddr::new(
            host.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
            port.unwrap_or(0),
        );
        let held = match failure {
            Some(why) => Err(AddressProviderError::Refused { address, why }),
            None => Ok(()),
        };
        Box::pin(std::future::ready(held))
    }

    fn set_ports(&self, ports: &[u16]) {
        if std::mem::replace(&mut *self.state.ports.lock(), ports.to_vec()) != ports {
            self.state.ports_changed.notify_one();
        }
    }

    fn end(&self, token: Token) {
        if let Some(lease) = self
            .state
            .lease()
            .as_ref()
            .filter(|lease| lease.token() == token)
        {
            lease.end();
        }
    }

    fn until(&self, token: Token) -> Option<BootTime> {
        let lease = self.state.lease();
        lease
            .as_ref()
            .filter(|lease| lease.token() == token && lease.holds())
            .map(Lease::until)
    }

    /// Keeps serving, because traffic arrives only while the provider routes it here.
    fn close(&self) -> ProviderFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Releases only the claim to hold the address.
    fn release(&self) -> ProviderFuture<'_, Result<(), AddressProviderError>> {
        if let Some(lease) = self.state.lease().as_ref() {
            lease.end();
        }
        Box::pin(std::future::ready(Ok(())))
    }

    fn observe(&self) -> Observation {
        let error = self.state.error().clone();
        let held = self
            .state
            .lease()
            .as_ref()
            .filter(|lease| lease.holds())
            .map(Lease::token);
        let attached = if error.is_none() { held } else { None };
        Observation {
            attached,
            error: error.or_else(|| self.state.closed_port().clone()),
            foreign_host: None,
        }
    }
}

#[cfg(test)]
mod tests;
